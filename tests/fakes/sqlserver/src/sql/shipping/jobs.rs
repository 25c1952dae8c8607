//! The log shipping backup, copy and restore jobs. Each job runs to completion synchronously. There is no scheduler, so
//! a stored procedure or a test must start them.

use crate::disk::{join_path, local_path};
use crate::interface::SqlSessionId;
use crate::sql::backup::media::SqlBackupFile;
use crate::sql::backup::{self, SqlBackupRequest};
use crate::sql::session::SqlSessionRegistry;
use crate::sql::syntax::{BackupStatement, RestoreStatementKind, SqlExpression, SqlNameOrVariable};
use crate::sql::value::format_file_timestamp;
use crate::world::log::Guid;
use crate::world::msdb::{LogShippingHistoryEntry, LogShippingJobKind};
use crate::world::{SimulationState, SqlError};

/// Runs a job and records its outcome in msdb, as SQL Server Agent does. Returns the sessions that the job disconnects.
pub fn run(
    world: &mut SimulationState,
    instance: &str,
    sessions: Option<&SqlSessionRegistry>,
    job: Guid,
) -> Vec<SqlSessionId> {
    let now = world.clock;
    let Some(job_kind) = world
        .servers
        .get(instance)
        .and_then(|server| server.msdb.jobs.iter().find(|entry| entry.id == job))
        .map(|entry| entry.what.clone())
    else {
        return Vec::new();
    };
    let mut disconnected = Vec::new();
    let (agent, kind, database, outcome) = match &job_kind {
        LogShippingJobKind::Backup(database) => {
            let agent = world.servers[instance]
                .msdb
                .shipped_from
                .iter()
                .find(|entry| entry.database == *database)
                .map(|entry| entry.id);
            (agent.unwrap_or(job), 0, database.clone(), back_up(world, instance, database))
        }
        LogShippingJobKind::Copy(id) => {
            let database = primary_database(world, instance, *id);
            (*id, 1, database, copy(world, instance, *id))
        }
        LogShippingJobKind::Restore(id) => {
            let database = primary_database(world, instance, *id);
            (*id, 2, database, restore(world, instance, *id, sessions, &mut disconnected))
        }
    };
    let Some(server) = world.servers.get_mut(instance) else { return disconnected };
    let session = i32::try_from(server.msdb.history.len()).unwrap_or(0) + 1;
    let (status, message) = match &outcome {
        Ok(message) => (2, message.clone()),
        Err(error) => (3, format!("*** Error: {} ({})", error.text, error.number)),
    };
    server.msdb.history.push(LogShippingHistoryEntry { agent, kind, session, database, status, at: now, message });
    disconnected
}

fn primary_database(world: &SimulationState, instance: &str, id: Guid) -> String {
    let found = world.servers[instance].msdb.shipped_to.iter().find(|entry| entry.id == id);
    found.map(|entry| entry.primary_database.clone()).unwrap_or_default()
}

/// Returns the default options for a log backup if `log` is true, and for a full backup otherwise.
pub fn plain_backup(log: bool) -> BackupStatement {
    BackupStatement {
        database: SqlNameOrVariable::Plain(String::new()),
        log,
        device: SqlExpression::Global(String::new()),
        copy_only: false,
        no_recovery: false,
        standby: None,
        init: true,
        name: None,
    }
}

fn back_up(world: &mut SimulationState, instance: &str, database: &str) -> Result<String, SqlError> {
    let shipped = world.servers[instance].msdb.shipped_from.iter().find(|entry| entry.database == database);
    let directory =
        shipped.map(|entry| entry.backup_directory.clone()).ok_or_else(|| SqlError::new(32009, &[database]))?;
    // Find an unused file name. The name contains a timestamp in seconds, so start at the current time and count
    // upwards.
    let mut at = world.clock;
    let file = loop {
        let file = join_path(&directory, &format!("{database}_{}.trn", format_file_timestamp(at)));
        if !local_path(&file).exists() {
            break file;
        }
        at += 1000;
    };
    let started = world.clock;
    let options = plain_backup(true);
    backup::take_backup(
        world,
        instance,
        &SqlBackupRequest { database, device: &file, user: "LSAgent", started, options: &options },
    )?;
    let now = world.clock;
    if let Some(entry) = world
        .servers
        .get_mut(instance)
        .and_then(|server| server.msdb.shipped_from.iter_mut().find(|entry| entry.database == database))
    {
        entry.last_backup_file = Some(file.clone());
        entry.last_backup = Some(now);
    }
    Ok(format!("The backup operation was successful. Backup file: {file}"))
}

/// Returns the sorted names of a database's log backup files (`<database>_*.trn`) in a directory.
fn log_files(directory: &str, database: &str) -> Result<Vec<String>, SqlError> {
    let unreadable = |error: std::io::Error| SqlError::new(3201, &[directory, &error.to_string()]);
    let prefix = format!("{}_", database.to_lowercase());
    let mut names: Vec<String> = std::fs::read_dir(local_path(directory))
        .map_err(unreadable)?
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|name| {
            let name = name.to_lowercase();
            name.starts_with(&prefix) && name.ends_with(".trn")
        })
        .collect();
    names.sort();
    Ok(names)
}

fn copy(world: &mut SimulationState, instance: &str, id: Guid) -> Result<String, SqlError> {
    let now = world.clock;
    let Some(secondary) = world
        .servers
        .get_mut(instance)
        .and_then(|server| server.msdb.shipped_to.iter_mut().find(|entry| entry.id == id))
    else {
        return Err(SqlError::new(14262, &["@job_name", ""]));
    };
    let mut copied = 0;
    for name in log_files(&secondary.source_directory, &secondary.primary_database)? {
        let target = join_path(&secondary.destination_directory, &name);
        let (from, to) = (local_path(&join_path(&secondary.source_directory, &name)), local_path(&target));
        if to.exists() {
            continue;
        }
        let work = to.with_extension("wrk");
        let failed = |error: std::io::Error| SqlError::new(3202, &[&target, &error.to_string()]);
        std::fs::copy(&from, &work).and_then(|_| std::fs::rename(&work, &to)).map_err(failed)?;
        secondary.last_copied_file = Some(target);
        secondary.last_copied = Some(now);
        copied += 1;
    }
    Ok(format!("The copy operation was successful. Number of log backup files copied: {copied}"))
}

fn restore(
    world: &mut SimulationState,
    instance: &str,
    id: Guid,
    sessions: Option<&SqlSessionRegistry>,
    disconnected: &mut Vec<SqlSessionId>,
) -> Result<String, SqlError> {
    let Some(secondary) = world.servers[instance].msdb.shipped_to.iter().find(|entry| entry.id == id).cloned() else {
        return Err(SqlError::new(14262, &["@job_name", ""]));
    };
    let names = log_files(&secondary.destination_directory, &secondary.primary_database)?;
    let mut restored = 0;
    for database in &secondary.databases {
        let active_sessions =
            sessions.map(|sessions| sessions.using_database(&database.name, None)).unwrap_or_default();
        if !active_sessions.is_empty() && !database.disconnect_users {
            return Err(SqlError::new(3101, &[]));
        }
        disconnected.extend(active_sessions);
        let undo = join_path(&secondary.destination_directory, &format!("{}.tuf", database.name));
        let end = if database.standby {
            backup::DatabaseStateAfterRestore::Standby(undo)
        } else {
            backup::DatabaseStateAfterRestore::NoRecovery
        };
        for name in &names {
            let device = join_path(&secondary.destination_directory, name);
            let media = SqlBackupFile::read(&device)?;
            let set = media.set(None, &device)?;
            let applied = backup::SqlRestoreRequest {
                database: &database.name,
                user: "LSAgent",
                what: RestoreStatementKind::Log,
                end: &end,
                replace: false,
                set,
            };
            match backup::apply(world, instance, &applied) {
                Ok(()) => {}
                // Error 4326 means that this log backup has already been applied, so skip it.
                Err(error) if error.number == 4326 => continue,
                Err(error) => return Err(error),
            }
            restored += 1;
            record_restore(world, instance, id, &database.name, &device, set.header.finished);
        }
    }
    Ok(format!("The restore operation was successful. Number of log backup files restored: {restored}"))
}

fn record_restore(
    world: &mut SimulationState,
    instance: &str,
    id: Guid,
    database: &str,
    device: &str,
    backup_time: i64,
) {
    let now = world.clock;
    let all = world.servers.get_mut(instance).into_iter().flat_map(|server| &mut server.msdb.shipped_to);
    for entry in all.filter(|entry| entry.id == id).flat_map(|entry| &mut entry.databases) {
        if entry.name == database {
            entry.last_restored_file = Some(device.to_owned());
            entry.last_restored = Some(now);
            entry.last_restored_latency_minutes = i32::try_from((now - backup_time) / 60_000).unwrap_or(i32::MAX);
        }
    }
}
