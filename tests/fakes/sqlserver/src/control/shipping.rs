//! Sets up log shipping in a new simulation, and lets tests trigger its jobs.

use super::SqlServerSimulationController;
use crate::directory::SimulationStateError;
use crate::disk;
use crate::sql::backup::media::SqlBackupFile;
use crate::sql::backup::{self, SqlBackupRequest};
use crate::sql::shipping::jobs;
use crate::sql::syntax::RestoreStatementKind;
use crate::world::log::Guid;
use crate::world::msdb::{
    LogShippingJobKind, LogShippingPrimary, LogShippingSecondary, LogShippingSecondaryDatabase, SqlAgentJob,
};
use crate::world::{SimulationState, SqlError};
use serde::{Deserialize, Serialize};

/// The log shipping configuration of one database between two instances.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LogShippingSpec {
    pub primary: String,
    pub secondary: String,
    pub database: String,
    /// The directory that the primary writes log backups to and the secondary copies from.
    pub share: String,
    /// The directory that the secondary copies log backups to.
    pub destination: String,
    /// Whether the secondary restores logs WITH STANDBY rather than WITH NORECOVERY.
    #[serde(default)]
    pub standby: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogShippingJobType {
    Backup,
    Copy,
    Restore,
}

fn add_job(world: &mut SimulationState, instance: &str, name: &str, kind: LogShippingJobKind) -> Guid {
    let id = world.guid();
    let created = world.clock;
    let job = SqlAgentJob { id, name: name.to_owned(), enabled: true, what: kind, created, schedules: vec![1] };
    if let Some(server) = world.servers.get_mut(instance) {
        server.msdb.jobs.push(job);
    }
    id
}

/// Sets up log shipping: restores a full backup on the secondary, and writes the log shipping metadata on both
/// instances. Panics if `plan` does not match the simulation.
pub(super) fn establish(world: &mut SimulationState, plan: &LogShippingSpec) {
    for directory in [&plan.share, &plan.destination] {
        std::fs::create_dir_all(disk::local_path(directory)).expect("the log shipping directories can be created");
    }
    if world.database(&plan.primary, &plan.database).is_none() {
        world.create_database(&plan.primary, &plan.database);
    }
    let full = disk::join_path(&plan.share, &format!("{}_full.bak", plan.database));
    let started = world.clock;
    let options = jobs::plain_backup(false);
    let taken = SqlBackupRequest { database: &plan.database, device: &full, user: "sa", started, options: &options };
    backup::take_backup(world, &plan.primary, &taken).expect("the primary can be backed up");
    let media = SqlBackupFile::read(&full).expect("the backup was just written");
    let set = media.set(None, &full).expect("the backup file contains one backup set");
    backup::begin_full_restore(world, &plan.secondary, &plan.database, set);
    let undo = disk::join_path(&plan.destination, &format!("{}.tuf", plan.database));
    let end = if plan.standby {
        backup::DatabaseStateAfterRestore::Standby(undo)
    } else {
        backup::DatabaseStateAfterRestore::NoRecovery
    };
    let applied = backup::SqlRestoreRequest {
        database: &plan.database,
        user: "sa",
        what: RestoreStatementKind::Database,
        end: &end,
        replace: true,
        set,
    };
    backup::apply(world, &plan.secondary, &applied).expect("a full backup can be restored as a new database");
    let database = plan.database.clone();
    let backup_name = format!("LSBackup_{database}");
    let backup_job = add_job(world, &plan.primary, &backup_name, LogShippingJobKind::Backup(database.clone()));
    let (primary_id, id) = (world.guid(), world.guid());
    let copy_name = format!("LSCopy_{}_{database}", plan.primary);
    let restore_name = format!("LSRestore_{}_{database}", plan.primary);
    let copy_job = add_job(world, &plan.secondary, &copy_name, LogShippingJobKind::Copy(id));
    let restore_job = add_job(world, &plan.secondary, &restore_name, LogShippingJobKind::Restore(id));
    if let Some(server) = world.servers.get_mut(&plan.primary) {
        server.msdb.shipped_from.push(LogShippingPrimary {
            id: primary_id,
            database: database.clone(),
            backup_directory: plan.share.clone(),
            backup_share: plan.share.clone(),
            retention_minutes: 4320,
            backup_job,
            backup_job_name: backup_name,
            monitor: plan.secondary.clone(),
            last_backup_file: None,
            last_backup: None,
            threshold_minutes: 60,
            is_alert_disabled: false,
            history_retention_minutes: 5760,
            secondaries: vec![(plan.secondary.clone(), database.clone())],
        });
    }
    if let Some(server) = world.servers.get_mut(&plan.secondary) {
        server.msdb.shipped_to.push(LogShippingSecondary {
            id,
            primary_server: plan.primary.clone(),
            primary_database: database.clone(),
            source_directory: plan.share.clone(),
            destination_directory: plan.destination.clone(),
            retention_minutes: 4320,
            copy_job,
            restore_job,
            copy_job_name: copy_name,
            restore_job_name: restore_name,
            monitor: plan.secondary.clone(),
            last_copied_file: None,
            last_copied: None,
            databases: vec![LogShippingSecondaryDatabase {
                name: database,
                restore_delay_minutes: 0,
                restore_all: true,
                standby: plan.standby,
                disconnect_users: false,
                restore_threshold_minutes: 45,
                is_alert_disabled: false,
                history_retention_minutes: 5760,
                last_restored_file: None,
                last_restored: None,
                last_restored_latency_minutes: 0,
            }],
        });
    }
}

/// Runs one of a database's log shipping jobs on the given instance.
pub fn run_job(
    world: &mut SimulationState,
    instance: &str,
    database: &str,
    kind: LogShippingJobType,
) -> Result<(), SqlError> {
    let msdb = &world.servers[instance].msdb;
    let secondary = msdb.secondary_of(database).map(|(entry, _)| entry);
    let job = match kind {
        LogShippingJobType::Backup => msdb
            .shipped_from
            .iter()
            .find(|entry| entry.database.eq_ignore_ascii_case(database))
            .map(|entry| entry.backup_job),
        LogShippingJobType::Copy => secondary.map(|entry| entry.copy_job),
        LogShippingJobType::Restore => secondary.map(|entry| entry.restore_job),
    };
    let job = job.ok_or_else(|| SqlError::new(14262, &["@job_name", database]))?;
    jobs::run(world, instance, None, job);
    let msdb = &world.servers[instance].msdb;
    match msdb.history.last() {
        Some(outcome) if outcome.status == 3 => Err(SqlError::new(50000, &[&outcome.message])),
        _ => Ok(()),
    }
}

impl SqlServerSimulationController {
    /// Runs a log shipping job now, as its schedule would.
    pub fn run_shipping_job(
        &self,
        instance: &str,
        database: &str,
        kind: LogShippingJobType,
    ) -> Result<Result<(), SqlError>, SimulationStateError> {
        self.change(|world| run_job(world, instance, database, kind))
    }
}
