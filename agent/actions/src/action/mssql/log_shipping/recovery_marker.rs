//! Tells a secondary that a run of this group recovered from one that was recovered by hand.
//!
//! Both are online and have no log backup left to apply, but the second has missed every change since its recovery and
//! may hold test data. `mssql.log_shipping.recover` therefore records the restore position in the group's directory.

use std::{fs, path::PathBuf};

use baton_model::outcome::Fault;

use super::{
    super::{chain::RestoreState, database_copy::Copy, instance::Instance},
    record,
};

fn path(instance: &Instance<'_>, database: &str) -> Option<PathBuf> {
    Some(record::path(instance.context(), instance, database)?.with_extension("recovered.json"))
}

/// Records that this run is about to recover the database. A full disk must not stop a failover, and a missing marker
/// only causes a refusal later, so an error is merely logged.
pub fn write(instance: &Instance<'_>, restored: &RestoreState) {
    let Some(path) = path(instance, &restored.database) else { return };
    if let Err(error) = record::write_json(&path, restored) {
        instance.context().output().line(format!("cannot write {}: {error}", path.display()));
    }
}

/// Fails if the database is open for writing, unless a run of this group recovered it at this position. A dry run
/// cannot read the marker, and fails for every open database.
pub fn refuse_foreign_recovery(instance: &Instance<'_>, copy: &Copy, restored: &RestoreState) -> Result<(), Fault> {
    let marker = || serde_json::from_slice::<RestoreState>(&fs::read(path(instance, &restored.database)?).ok()?).ok();
    if !copy.is_open() || marker().as_ref() == Some(restored) {
        return Ok(());
    }
    Err(Fault::new(
        "BTN-0689",
        format!(
            "{}: {} is open for writing: it was recovered at LSN {} outside this run. It lacks the primary's later \
             changes and may hold test data",
            instance.label(),
            restored.database,
            restored.applied
        ),
        "Restore it from a full backup WITH NORECOVERY, then retry. To serve it as it is, skip the steps that copy and \
         apply log backups.",
    ))
}
