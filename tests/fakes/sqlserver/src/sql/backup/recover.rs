//! RESTORE: checks that a backup set applies to a database, and applies it.

use super::headers::{file_rows, header_rows, incomplete_header_rows};
use super::media::{SqlBackupFile, StoredBackupSet};
use super::{
    RECORDS_PER_MS, check_not_in_transaction, resolve_device, resolve_name, restore_command_name, standby_file,
};
use crate::interface::SqlResponsePart;
use crate::sql::batch::{PendingSqlOperation, SqlBatchExecutor, SqlExecutionContext, SqlStatementResult, done};
use crate::sql::run::{info_message, result_set};
use crate::sql::session::SqlSessionRegistry;
use crate::sql::syntax::{RestoreRecoveryOption, RestoreStatement, RestoreStatementKind};
use crate::world::database::{DatabaseRecoveryModel, DatabaseState, DatabaseUserAccessMode, SimulatedDatabase};
use crate::world::log::{LogRecordsOfRecoveryFork, TransactionLog};
use crate::world::lsn::Lsn;
use crate::world::msdb;
use crate::world::server::ServerPermission;
use crate::world::{SimulationState, SqlError};

pub struct RunningSqlRestore {
    pub until: i64,
    database: String,
    device: String,
    user: String,
    what: RestoreStatementKind,
    end: DatabaseStateAfterRestore,
    replace: bool,
    file: Option<i64>,
    started: i64,
}

/// The state in which a restore leaves the database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DatabaseStateAfterRestore {
    Recovery,
    NoRecovery,
    Standby(String),
}

pub fn begin_restore(
    batch: &SqlBatchExecutor,
    host: &mut SqlExecutionContext<'_>,
    restore: &RestoreStatement,
) -> Result<SqlStatementResult, SqlError> {
    let command = restore_command_name(restore.kind);
    let fail = |error: SqlError| error.terminating(command);
    check_not_in_transaction(host, command)?;
    if !batch.reader(host).has_permission(ServerPermission::AlterAnyDatabase) {
        return Err(fail(SqlError::new(262, &["CREATE DATABASE", "master"])));
    }
    let device = restore.device.as_ref().map(|device| resolve_device(batch, host, device)).transpose()?;
    let Some(name) = &restore.database else {
        return describe_backup_file(restore, &device.unwrap_or_default())
            .map(SqlStatementResult::Answers)
            .map_err(fail);
    };
    let name = resolve_name(batch, host, name)?;
    let Some(device) = device else {
        check_restore_allowed(host, &name).map_err(fail)?;
        return recover_only(host, &name).map(SqlStatementResult::Answers).map_err(fail);
    };
    let media = SqlBackupFile::read(&device).map_err(fail)?;
    let set = media.set(restore.file, &device).map_err(fail)?;
    check_restore_allowed(host, &name).map_err(fail)?;
    check_backup_applies(host.world, host.instance, &name, restore.kind, restore.replace, set).map_err(fail)?;
    check_file_locations(batch, host, restore, &name, set).map_err(fail)?;
    let end = match standby_file(batch, host, restore)? {
        Some(file) => DatabaseStateAfterRestore::Standby(file),
        None if matches!(restore.recovery, RestoreRecoveryOption::NoRecovery) => DatabaseStateAfterRestore::NoRecovery,
        None => DatabaseStateAfterRestore::Recovery,
    };
    let records: usize = set.forks.iter().map(|fork| fork.records.iter().count()).sum();
    let started = host.world.clock;
    let until = started + host.world.options.restore_ms + i64::try_from(records / RECORDS_PER_MS).unwrap_or(0);
    if restore.kind == RestoreStatementKind::Database {
        begin_full_restore(host.world, host.instance, &name, set);
    }
    let user = host.sessions.all[&host.spid].user.clone();
    Ok(SqlStatementResult::Pending(PendingSqlOperation::Restore(Box::new(RunningSqlRestore {
        until,
        database: name,
        device,
        user,
        what: restore.kind,
        end,
        replace: restore.replace,
        file: restore.file,
        started,
    }))))
}

/// Checks that the directory to which each database file will be restored exists on this server. That is the file's
/// original directory, unless a MOVE clause gives another. A log restore skips files that the database already has.
fn check_file_locations(
    batch: &SqlBatchExecutor,
    host: &SqlExecutionContext<'_>,
    restore: &RestoreStatement,
    name: &str,
    set: &StoredBackupSet,
) -> Result<(), SqlError> {
    let own = &host.world.servers[host.instance].data_directory;
    let existing = host.world.database(host.instance, name).filter(|_| restore.kind == RestoreStatementKind::Log);
    for (logical, original_path, _) in set.files() {
        if existing.is_some_and(|database| database.has_file(&logical)) {
            continue;
        }
        let moved = restore.moves.iter().find(|(name, _)| name.eq_ignore_ascii_case(&logical));
        let path = match moved {
            Some((_, to)) => resolve_device(batch, host, to)?,
            None => original_path,
        };
        if path.rsplit_once(['/', '\\']).map(|(directory, _)| directory) != Some(own.as_str()) {
            let missing = SqlError::new(5133, &[&path, "3(The system cannot find the path specified.)"]);
            return Err(missing.then(SqlError::new(3156, &[&logical, &path])));
        }
    }
    Ok(())
}

fn describe_backup_file(restore: &RestoreStatement, device: &str) -> Result<Vec<SqlResponsePart>, SqlError> {
    if restore.kind == RestoreStatementKind::HeaderOnly && SqlBackupFile::is_incomplete(device) {
        return Ok(result_set(incomplete_header_rows()));
    }
    let media = SqlBackupFile::read(device)?;
    let set = media.set(restore.file, device)?;
    Ok(match restore.kind {
        RestoreStatementKind::HeaderOnly => result_set(header_rows(&media)),
        RestoreStatementKind::FileListOnly => result_set(file_rows(set)),
        _ => {
            vec![
                SqlResponsePart::Message(info_message(3262, "The backup set on file 1 is valid.".into(), 1)),
                done(None),
            ]
        }
    })
}

/// Checks that the database is not in use and not in an availability group.
fn check_restore_allowed(host: &SqlExecutionContext<'_>, name: &str) -> Result<(), SqlError> {
    check_exclusive_access(host.world, host.instance, host.sessions, name, Some(host.spid))
}

fn check_exclusive_access(
    world: &SimulationState,
    instance: &str,
    sessions: &SqlSessionRegistry,
    name: &str,
    own: Option<crate::interface::SqlSessionId>,
) -> Result<(), SqlError> {
    let Some(database) = world.database(instance, name) else { return Ok(()) };
    if database.hadr.is_some() {
        return Err(SqlError::new(3104, &[name]));
    }
    let inside = sessions.using_database(name, None);
    if own.is_some_and(|own| inside.contains(&own)) {
        return Err(SqlError::new(3102, &[name]));
    }
    if !inside.is_empty() {
        return Err(SqlError::new(3101, &[]));
    }
    Ok(())
}

/// Executes `RESTORE DATABASE … WITH RECOVERY` without a backup file, which only brings a restoring database online.
fn recover_only(host: &mut SqlExecutionContext<'_>, name: &str) -> Result<Vec<SqlResponsePart>, SqlError> {
    let database = host.world.database(host.instance, name).ok_or_else(|| SqlError::new(911, &[name]))?;
    if !database.can_roll_forward() {
        return Err(match database.state {
            DatabaseState::Restoring => SqlError::new(3117, &[]),
            _ => SqlError::new(3153, &[]),
        });
    }
    recover(host.world, host.instance, name);
    let message = SqlError::new(3014, &["RESTORE DATABASE", "0", "0.100", "0.000"]);
    Ok(message.messages(1).into_iter().map(SqlResponsePart::Message).chain([done(None)]).collect())
}

/// Brings the database online, starting a new recovery fork in its log.
fn recover(world: &mut SimulationState, instance: &str, name: &str) {
    let id = world.guid();
    let Some(database) = world.database(instance, name) else { return };
    let (family, fork, end) = (database.family, database.fork, database.end);
    let new_fork = world.logs.get_mut(&family).map(|log| log.fork(fork, end, id));
    let Some(database) = world.database_mut(instance, name) else { return };
    database.fork = new_fork.unwrap_or(fork);
    database.redone = database.end;
    database.state = DatabaseState::Online;
    database.standby = None;
    database.ready_to_roll_forward = false;
    database.epoch += 1;
}

/// Checks that a backup set applies to the database in its current state.
fn check_backup_applies(
    world: &SimulationState,
    instance: &str,
    name: &str,
    what: RestoreStatementKind,
    replace: bool,
    set: &StoredBackupSet,
) -> Result<(), SqlError> {
    let header = &set.header;
    let encryptor = world.logs.get(&header.family).and_then(|log| log.encryptor.as_ref());
    if let Some(thumbprint) = encryptor.filter(|own| !world.servers[instance].certificates.contains(*own)) {
        let hex: String = thumbprint.iter().map(|byte| format!("{byte:02X}")).collect();
        return Err(SqlError::new(33111, &["certificate", &format!("0x{hex}")]));
    }
    let found = world.database(instance, name);
    if what == RestoreStatementKind::Database {
        if header.kind != 'D' {
            return Err(SqlError::new(3118, &[name]));
        }
        let Some(database) = found else { return Ok(()) };
        if replace {
            return Ok(());
        }
        if database.family != header.family {
            return Err(SqlError::new(3154, &[name]));
        }
        let tail = database.log_backed_up_to.is_none_or(|backed_up| backed_up < database.end);
        if database.is_online()
            && database.standby.is_none()
            && database.recovery != DatabaseRecoveryModel::Simple
            && tail
        {
            return Err(SqlError::new(3159, &[name]));
        }
        return Ok(());
    }
    let database = found.ok_or_else(|| SqlError::new(3118, &[name]))?;
    if !database.can_roll_forward() {
        return Err(SqlError::new(3117, &[]));
    }
    if header.kind != 'L' || database.family != header.family {
        return Err(SqlError::new(3154, &[name]));
    }
    let at = database.end.block();
    if header.first > at {
        return Err(SqlError::new(4305, &[&header.first.to_string(), &at.to_string()]));
    }
    if header.last <= at {
        return Err(SqlError::new(4326, &[&header.last.to_string(), &at.to_string()]));
    }
    // Check that the backup continues from the database's current LSN. It does not if the backup is from a recovery
    // fork (timeline) that branched off before that LSN.
    let own = world.log_of(database).forks[database.fork].id;
    let position = set.forks.iter().position(|fork| fork.id == own);
    let through = position.is_some_and(|position| {
        set.forks.get(position + 1).and_then(|next| next.parent).is_none_or(|(_, left)| database.end <= left)
    });
    if !through {
        return Err(SqlError::new(4330, &[]));
    }
    Ok(())
}

/// Starts a full restore, which makes the database unusable immediately.
pub fn begin_full_restore(world: &mut SimulationState, instance: &str, name: &str, set: &StoredBackupSet) {
    let family = set.header.family;
    world.logs.entry(family).or_insert_with(|| {
        let first = set.forks.first().map_or([0; 16], |fork| fork.id);
        let mut log = TransactionLog::new(family, first, set.created);
        log.forks[0].records = LogRecordsOfRecoveryFork::default();
        log.base = set.base.clone();
        log.base_at = set.base_at;
        log
    });
    let clock = world.clock;
    let forks = world.logs.get_mut(&family).map(|log| log.merge(&set.forks)).unwrap_or_default();
    let Some(server) = world.servers.get_mut(instance) else { return };
    let id = match server.databases.get(&name.to_lowercase()) {
        Some(database) => database.id,
        None => server.next_database_id(),
    };
    let epoch = server.databases.get(&name.to_lowercase()).map_or(0, |database| database.epoch + 1);
    let fork = forks.last().copied().unwrap_or(0);
    let end = Lsn::of_block(set.header.last).unwrap_or(Lsn::START);
    server.databases.insert(
        name.to_lowercase(),
        SimulatedDatabase {
            name: name.to_owned(),
            id,
            created: clock,
            owner: crate::world::database::default_owner(),
            lacks_file: false,
            mirror_of: None,
            added: set.added.clone(),
            family,
            fork,
            end,
            redone: end,
            state: DatabaseState::Restoring,
            standby: None,
            ready_to_roll_forward: false,
            read_only: false,
            access: DatabaseUserAccessMode::Multi,
            recovery: match set.header.recovery_model.as_str() {
                "SIMPLE" => DatabaseRecoveryModel::Simple,
                "BULK_LOGGED" => DatabaseRecoveryModel::BulkLogged,
                _ => DatabaseRecoveryModel::Full,
            },
            log_backed_up_to: Some(end),
            last_full_backup: Some(end),
            hadr: None,
            epoch,
            owed: 0,
            redo_owed: 0,
        },
    );
}

/// The parameters for applying a backup set to a database.
pub struct SqlRestoreRequest<'a> {
    pub database: &'a str,
    pub user: &'a str,
    pub what: RestoreStatementKind,
    pub end: &'a DatabaseStateAfterRestore,
    pub replace: bool,
    pub set: &'a StoredBackupSet,
}

/// Applies a matching backup set and records the restore in msdb.
pub fn apply(world: &mut SimulationState, instance: &str, request: &SqlRestoreRequest<'_>) -> Result<(), SqlError> {
    let (name, set) = (request.database, request.set);
    let header = &set.header;
    match request.what {
        RestoreStatementKind::Database => {
            if let Some(database) = world.database_mut(instance, name) {
                database.ready_to_roll_forward = true;
                request.user.clone_into(&mut database.owner);
            }
        }
        _ => {
            check_backup_applies(world, instance, name, request.what, request.replace, set)?;
            let forks = world.logs.get_mut(&header.family).map(|log| log.merge(&set.forks)).unwrap_or_default();
            if let Some(database) = world.database_mut(instance, name) {
                database.fork = forks.last().copied().unwrap_or(database.fork);
                database.end = Lsn::of_block(header.last).unwrap_or(database.end);
                database.redone = database.end;
                database.log_backed_up_to = Some(database.end);
                database.added.clone_from(&set.added);
            }
        }
    }
    if let Some(database) = world.database_mut(instance, name) {
        match request.end {
            DatabaseStateAfterRestore::NoRecovery | DatabaseStateAfterRestore::Recovery => {
                database.state = DatabaseState::Restoring;
                database.standby = None;
            }
            DatabaseStateAfterRestore::Standby(file) => {
                database.state = DatabaseState::Online;
                database.standby = Some(file.clone());
            }
        }
        database.epoch += 1;
    }
    if *request.end == DatabaseStateAfterRestore::Recovery {
        recover(world, instance, name);
    }
    let now = world.clock;
    if let Some(server) = world.servers.get_mut(instance) {
        let known = server.msdb.backups.iter().find(|backup| backup.set == header.set).map(|backup| backup.id);
        let id = known.unwrap_or_else(|| {
            let id = server.msdb.next_backup_id();
            server.msdb.backups.push(msdb::BackupSet { id, media_set: id, ..header.clone() });
            id
        });
        let history = server.msdb.next_restore_id();
        server.msdb.restores.push(msdb::RestoreHistoryEntry {
            id: history,
            at: now,
            database: name.to_owned(),
            user: request.user.to_owned(),
            backup: Some(id),
            kind: if request.what == RestoreStatementKind::Log { 'L' } else { 'D' },
            replace: request.replace,
            recovery: *request.end == DatabaseStateAfterRestore::Recovery,
        });
    }
    Ok(())
}

impl RunningSqlRestore {
    pub fn finish(self, host: &mut SqlExecutionContext<'_>) -> Result<Vec<SqlResponsePart>, SqlError> {
        let command = restore_command_name(self.what);
        let fail = |error: SqlError| error.terminating(command);
        let media = SqlBackupFile::read(&self.device).map_err(fail)?;
        let set = media.set(self.file, &self.device).map_err(fail)?;
        check_restore_allowed(host, &self.database).map_err(fail)?;
        let request = SqlRestoreRequest {
            database: &self.database,
            user: &self.user,
            what: self.what,
            end: &self.end,
            replace: self.replace,
            set,
        };
        apply(host.world, host.instance, &request).map_err(fail)?;
        let elapsed = host.world.clock - self.started;
        let seconds = format!("{}.{:03}", elapsed / 1000, elapsed % 1000);
        let pages = (set.header.size / 8192).max(1).to_string();
        let message = SqlError::new(3014, &[command, &pages, &seconds, "1.000"]);
        Ok(message.messages(1).into_iter().map(SqlResponsePart::Message).chain([done(None)]).collect())
    }

    /// Cancels a running restore. A full restore leaves the database unusable; a log restore leaves it unchanged.
    pub fn cancel(self, host: &mut SqlExecutionContext<'_>) {
        if let Some(database) = host.world.database_mut(host.instance, &self.database)
            && self.what == RestoreStatementKind::Database
        {
            database.ready_to_roll_forward = false;
        }
    }
}
