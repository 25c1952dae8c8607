//! Tells whether a log shipping secondary was brought online by Baton or manually.
//!
//! In both cases the database is online and has no log backups left to apply. A manually recovered database, however,
//! has missed every change since its recovery and may contain test data. To tell the two apart,
//! `mssql.log_shipping.recover` writes a marker file with the restore position to the failover group's directory.

use std::path::PathBuf;

use baton_agent_host::system::files::{read_json, write_json};
use baton_model::outcome::Fault;

use super::{
    super::{
        chain::DatabaseRestorePosition, database_copy::SqlServerDatabaseState, instance::SqlServerInstanceSession,
    },
    record,
};

fn path(instance: &SqlServerInstanceSession<'_>, database: &str) -> Option<PathBuf> {
    Some(record::path(instance.context(), instance, database)?.with_extension("recovered.json"))
}

/// Writes a marker file, which records that this run is about to recover the database.
///
/// A write error is only logged, because a full disk must not stop a failover. At worst, a later step mistakes the
/// recovery for a manual one and refuses to run.
pub fn write(instance: &SqlServerInstanceSession<'_>, restored: &DatabaseRestorePosition) {
    let Some(path) = path(instance, &restored.database) else { return };
    if let Err(error) = write_json(&path, restored) {
        instance.context().output().line(format!("cannot write {}: {error}", path.display()));
    }
}

/// Fails if the database was brought online manually. Every writable database is assumed to have been, unless a marker
/// file shows that Baton recovered it at this LSN. A dry run cannot read the marker, so it fails for every writable
/// database.
pub fn reject_manual_recovery(
    instance: &SqlServerInstanceSession<'_>,
    copy: &SqlServerDatabaseState,
    restored: &DatabaseRestorePosition,
) -> Result<(), Fault> {
    let marker = || read_json::<DatabaseRestorePosition>(&path(instance, &restored.database)?).ok()?;
    if !copy.is_writable() || marker().as_ref() == Some(restored) {
        return Ok(());
    }
    Err(Fault::new(
        btn::RECOVERED_EXTERNALLY,
        format!(
            "SQL Server instance {}: database {} is open for writing: it was recovered at LSN {} outside \
             this run. The database lacks the primary's later changes and may hold test data",
            instance.label(),
            restored.database,
            restored.applied
        ),
        "Restore it from a full backup WITH NORECOVERY, then retry. To use the database as it is, skip the \
         steps that copy and apply log backups.",
    ))
}
