//! Simulates the BACKUP and RESTORE statements: their preconditions, duration and effects.
//!
//! Whether a log backup can be restored depends on its LSNs and recovery path, never on its file name. A cancelled
//! restore leaves the database in the RESTORING state. The file format is in [`media`].

mod headers;
pub mod media;
mod recover;

use super::batch::{PendingSqlOperation, SqlBatchExecutor, SqlExecutionContext, SqlStatementResult, done};
use super::syntax::{
    BackupStatement, RestoreRecoveryOption, RestoreStatement, RestoreStatementKind, SqlExpression, SqlNameOrVariable,
};
use super::value::format_value;
use crate::disk;
use crate::interface::SqlResponsePart;
use crate::world::database::{DatabaseRecoveryModel, DatabaseState, SimulatedDatabase};
use crate::world::log::RecoveryFork;
use crate::world::lsn::Lsn;
use crate::world::msdb::BackupSet;
use crate::world::{SimulationState, SqlError};
use media::{SqlBackupFile, StoredBackupSet};

pub use recover::{
    DatabaseStateAfterRestore, RunningSqlRestore, SqlRestoreRequest, apply, begin_full_restore, begin_restore,
};

/// A backup or restore takes one extra millisecond per this many log records.
const RECORDS_PER_MS: usize = 50;

pub fn restore_command_name(kind: RestoreStatementKind) -> &'static str {
    match kind {
        RestoreStatementKind::Database => "RESTORE DATABASE",
        RestoreStatementKind::Log => "RESTORE LOG",
        RestoreStatementKind::HeaderOnly => "RESTORE HEADERONLY",
        RestoreStatementKind::FileListOnly => "RESTORE FILELIST",
        RestoreStatementKind::VerifyOnly => "RESTORE VERIFYONLY",
    }
}

pub struct RunningSqlBackup {
    pub until: i64,
    database: String,
    device: String,
    user: String,
    options: BackupStatement,
    started: i64,
}

fn resolve_name(
    batch: &SqlBatchExecutor,
    host: &SqlExecutionContext<'_>,
    name: &SqlNameOrVariable,
) -> Result<String, SqlError> {
    match name {
        SqlNameOrVariable::Plain(name) => Ok(name.clone()),
        SqlNameOrVariable::Variable(variable) => Ok(format_value(&batch.reader(host).variable(variable)?.1)),
    }
}

fn resolve_device(
    batch: &SqlBatchExecutor,
    host: &SqlExecutionContext<'_>,
    device: &SqlExpression,
) -> Result<String, SqlError> {
    Ok(format_value(&batch.evaluate(host, device)?))
}

fn check_not_in_transaction(host: &SqlExecutionContext<'_>, command: &str) -> Result<(), SqlError> {
    if host.sessions.all[&host.spid].in_transaction() {
        return Err(SqlError::new(3021, &[]).terminating(command));
    }
    Ok(())
}

pub fn begin_backup(
    batch: &SqlBatchExecutor,
    host: &mut SqlExecutionContext<'_>,
    backup: &BackupStatement,
) -> Result<SqlStatementResult, SqlError> {
    let command = if backup.log { "BACKUP LOG" } else { "BACKUP DATABASE" };
    let name = resolve_name(batch, host, &backup.database)?;
    let device = resolve_device(batch, host, &backup.device)?;
    check_not_in_transaction(host, command)?;
    check_backup_allowed(host.world, host.instance, &name, backup).map_err(|error| error.terminating(command))?;
    if !batch.reader(host).can_back_up(&name) {
        return Err(SqlError::new(262, &[command, &name]).terminating(command));
    }
    if backup.no_recovery || backup.standby.is_some() {
        if host.sessions.all[&host.spid].database.eq_ignore_ascii_case(&name) {
            return Err(SqlError::new(3102, &[&name]).terminating(command));
        }
        if !host.sessions.using_database(&name, None).is_empty() {
            return Err(SqlError::new(3101, &[]).terminating(command));
        }
    }
    let database = host.world.database(host.instance, &name).expect("the database exists, as checked above");
    let log = host.world.log_of(database);
    let records: usize = log.forks.iter().map(|fork| fork.records.iter().count()).sum();
    let started = host.world.clock;
    let until = started + host.world.options.backup_ms + i64::try_from(records / RECORDS_PER_MS).unwrap_or(0);
    let user = host.sessions.all[&host.spid].user.clone();
    let job =
        RunningSqlBackup { until, database: database.name.clone(), device, user, options: backup.clone(), started };
    Ok(SqlStatementResult::Pending(PendingSqlOperation::Backup(Box::new(job))))
}

fn check_backup_allowed(
    world: &SimulationState,
    instance: &str,
    name: &str,
    backup: &BackupStatement,
) -> Result<(), SqlError> {
    let database = world.database(instance, name).ok_or_else(|| SqlError::new(911, &[name]))?;
    match database.state {
        DatabaseState::Online => {}
        DatabaseState::Restoring => return Err(SqlError::new(927, &[name])),
        DatabaseState::Offline => return Err(SqlError::new(942, &[name])),
        _ => return Err(SqlError::new(922, &[name])),
    }
    if database.standby.is_some() {
        return Err(SqlError::new(3036, &[name]));
    }
    let is_primary = database.hadr.as_ref().is_none_or(|hadr| {
        world.replica(instance, &hadr.group).is_some_and(crate::world::group::AvailabilityReplica::is_primary)
    });
    let allowed = is_primary || backup.copy_only || backup.log;
    if !allowed || (database.hadr.is_some() && backup.no_recovery) {
        return Err(SqlError::new(3059, &[]));
    }
    if backup.log && database.recovery == DatabaseRecoveryModel::Simple {
        return Err(SqlError::new(4208, &["BACKUP LOG"]));
    }
    if backup.log && database.last_full_backup.is_none() {
        return Err(SqlError::new(4214, &[]));
    }
    Ok(())
}

impl RunningSqlBackup {
    pub fn finish(self, host: &mut SqlExecutionContext<'_>) -> Result<Vec<SqlResponsePart>, SqlError> {
        let command = if self.options.log { "BACKUP LOG" } else { "BACKUP DATABASE" };
        let result = take_backup(
            host.world,
            host.instance,
            &SqlBackupRequest {
                database: &self.database,
                device: &self.device,
                user: &self.user,
                started: self.started,
                options: &self.options,
            },
        );
        let set = result.map_err(|error| error.terminating(command))?;
        let pages = (set.size / 8192).max(1).to_string();
        let seconds = format!("{}.{:03}", (set.finished - set.started) / 1000, (set.finished - set.started) % 1000);
        let message = SqlError::new(3014, &[command, &pages, &seconds, "1.000"]);
        Ok(message.messages(1).into_iter().map(SqlResponsePart::Message).chain([done(None)]).collect())
    }
}

/// The parameters of one simulated BACKUP statement.
pub struct SqlBackupRequest<'a> {
    pub database: &'a str,
    pub device: &'a str,
    pub user: &'a str,
    pub started: i64,
    pub options: &'a BackupStatement,
}

/// Takes the backup now: writes the file, extends the log chain, and records the backup in msdb.
pub fn take_backup(
    world: &mut SimulationState,
    instance: &str,
    request: &SqlBackupRequest<'_>,
) -> Result<BackupSet, SqlError> {
    let options = request.options;
    check_backup_allowed(world, instance, request.database, options)?;
    let now = world.clock;
    let (set_id, own) = (world.guid(), request.database);
    let is_primary = world.accepts_writes(instance, own);
    // Taking a backup itself writes a log record, so the next log backup is never empty.
    if is_primary {
        let database = world.database(instance, own).expect("the database exists, as checked above");
        let (family, fork) = (database.family, database.fork);
        let end = world.logs.get_mut(&family).expect("every database has the log of its family").append(
            fork,
            now,
            1,
            Vec::new(),
        );
        let database = world.database_mut(instance, own).expect("the database exists, as checked above");
        database.end = end;
        database.redone = end;
    }
    let database = world.database(instance, own).expect("the database exists, as checked above").clone();
    let log = world.log_of(&database);
    let first = if options.log { database.log_backed_up_to.unwrap_or(Lsn::START) } else { database.end };
    let begins = options.log && database.log_backed_up_to == database.last_full_backup;
    let pieces = log.path(database.fork, database.end);
    let mut forks: Vec<RecoveryFork> = Vec::new();
    for (at, (piece, limit)) in pieces.iter().enumerate() {
        let fork = &log.forks[*piece];
        let records = fork
            .records
            .iter()
            .filter(|record| record.end <= *limit && (!options.log || record.end > first))
            .cloned()
            .collect();
        let parent = fork.parent.map(|(_, left)| (at.saturating_sub(1), left));
        forks.push(RecoveryFork { id: fork.id, parent, records });
    }
    let fork_of = |lsn: Lsn| pieces.iter().find(|(_, limit)| lsn <= *limit).map_or(database.fork, |(piece, _)| *piece);
    let first_fork = log.forks[fork_of(first)].id;
    let last_fork = log.forks[database.fork].id;
    let fork_point =
        (first_fork != last_fork).then(|| log.forks[database.fork].parent.map(|(_, at)| at.block())).flatten();
    let existing = if options.init { None } else { SqlBackupFile::read(request.device).ok() };
    let position = existing.as_ref().map_or(1, |media| i32::try_from(media.sets.len()).unwrap_or(0) + 1);
    let msdb = &world.servers[instance].msdb;
    let header = BackupSet {
        id: msdb.next_backup_id(),
        set: set_id,
        media_set: msdb.next_backup_id(),
        position,
        first: first.block(),
        last: database.end.block(),
        checkpoint: database.end.block(),
        database_backup: database.last_full_backup.unwrap_or(database.end).block(),
        started: request.started,
        finished: now,
        kind: if options.log { 'L' } else { 'D' },
        database: database.name.clone(),
        server: instance.to_owned(),
        copy_only: options.copy_only,
        begins_log_chain: begins,
        force_offline: options.no_recovery,
        first_fork,
        last_fork,
        fork_point,
        family: database.family,
        recovery_model: database.recovery.sql_name().to_owned(),
        size: database.end.kilobytes_since(first).max(8) * 1024,
        device: request.device.to_owned(),
    };
    let set = StoredBackupSet {
        header: header.clone(),
        created: database.created,
        backup_name: options.name.clone(),
        user: request.user.to_owned(),
        directory: world.servers[instance].data_directory.clone(),
        added: database.added.clone(),
        base: log.base.clone(),
        base_at: log.base_at,
        forks,
    };
    let mut media = existing.unwrap_or_default();
    media.sets.push(set);
    media.write(request.device)?;
    record_backup(world, instance, &database, &header, options);
    Ok(header)
}

fn record_backup(
    world: &mut SimulationState,
    instance: &str,
    database: &SimulatedDatabase,
    header: &BackupSet,
    options: &BackupStatement,
) {
    if let Some(server) = world.servers.get_mut(instance) {
        server.msdb.backups.push(header.clone());
    }
    let members: Vec<String> = match &database.hadr {
        Some(hadr) => {
            world.groups.get(&hadr.group).map(|group| group.replicas.keys().cloned().collect()).unwrap_or_default()
        }
        None => vec![instance.to_owned()],
    };
    let end = database.end;
    if !options.copy_only {
        for member in members {
            let Some(copy) = world.database_mut(&member, &database.name).filter(|copy| copy.family == database.family)
            else {
                continue;
            };
            if options.log {
                copy.log_backed_up_to = Some(end);
            } else {
                copy.last_full_backup = Some(end);
                copy.log_backed_up_to.get_or_insert(end);
            }
        }
    } else if !options.log
        && let Some(copy) = world.database_mut(instance, &database.name)
    {
        copy.last_full_backup.get_or_insert(end);
        copy.log_backed_up_to.get_or_insert(end);
    }
    if (options.no_recovery || options.standby.is_some())
        && let Some(copy) = world.database_mut(instance, &database.name)
    {
        copy.ready_to_roll_forward = true;
        copy.epoch += 1;
        match &options.standby {
            Some(file) => copy.standby = Some(file.clone()),
            None => copy.state = DatabaseState::Restoring,
        }
    }
}

/// Returns the path of the undo file for `RESTORE … WITH STANDBY`, after checking that it is writable. Returns `None`
/// for other restores.
fn standby_file(
    batch: &SqlBatchExecutor,
    host: &SqlExecutionContext<'_>,
    restore: &RestoreStatement,
) -> Result<Option<String>, SqlError> {
    let RestoreRecoveryOption::Standby(file) = &restore.recovery else { return Ok(None) };
    let file = resolve_device(batch, host, file)?;
    if std::fs::write(disk::local_path(&file), b"undo").is_err() {
        return Err(SqlError::new(3170, &[]).terminating(restore_command_name(restore.kind)));
    }
    Ok(Some(file))
}
