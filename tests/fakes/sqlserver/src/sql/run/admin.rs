//! Executes CREATE, ALTER and DROP for availability groups and databases.

use super::super::batch::{SqlBatchExecutor, SqlExecutionContext, done};
use super::super::syntax::{AlterAvailabilityGroupAction, AlterDatabaseAction};
use crate::interface::{SqlResponsePart, SqlValue};
use crate::world::SqlError;
use crate::world::access::DatabaseAccessIntent;
use crate::world::database::{
    DatabaseRecoveryModel, DatabaseState, DatabaseUserAccessMode, SimulatedDatabase, default_owner,
};
use crate::world::failover::ExternalFailoverAllowed;
use crate::world::lifecycle::AvailabilityGroupDefinition;
use crate::world::log::TransactionLog;
use crate::world::lsn::Lsn;
use crate::world::server::ServerPermission;

fn check_outside_transaction(
    batch: &SqlBatchExecutor,
    host: &SqlExecutionContext<'_>,
    statement: &str,
) -> Result<(), SqlError> {
    if batch.reader(host).session().in_transaction() {
        return Err(SqlError::new(574, &[statement]));
    }
    Ok(())
}

/// Checks the permission, current database and transaction state that every availability group statement requires.
fn check_can_alter_group(
    batch: &SqlBatchExecutor,
    host: &SqlExecutionContext<'_>,
    group: &str,
) -> Result<(), SqlError> {
    let reader = batch.reader(host);
    if !reader.session().database.eq_ignore_ascii_case("master") {
        return Err(SqlError::new(35208, &[]));
    }
    check_outside_transaction(batch, host, "ALTER AVAILABILITY GROUP")?;
    if !reader.server().hadr_enabled {
        return Err(SqlError::new(35221, &[]));
    }
    if !reader.has_permission(ServerPermission::AlterAnyAvailabilityGroup) {
        return Err(SqlError::new(15151, &["alter", "availability group", group]));
    }
    Ok(())
}

fn external_context(batch: &SqlBatchExecutor, host: &SqlExecutionContext<'_>) -> ExternalFailoverAllowed {
    let session = batch.reader(host).session().context.get("external_cluster").cloned();
    ExternalFailoverAllowed(matches!(session, Some(SqlValue::Text(text)) if text.eq_ignore_ascii_case("yes")))
}

pub fn alter_group(
    batch: &SqlBatchExecutor,
    host: &mut SqlExecutionContext<'_>,
    group: &str,
    action: &AlterAvailabilityGroupAction,
    line: i32,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    check_can_alter_group(batch, host, group)?;
    let context = external_context(batch, host);
    let (instance, alive) = (host.instance, host.alive);
    let mut messages = Vec::new();
    match action {
        AlterAvailabilityGroupAction::FailOver => host.world.fail_over(instance, group, context, alive)?,
        AlterAvailabilityGroupAction::Force => host.world.force_failover(instance, group, context, alive)?,
        AlterAvailabilityGroupAction::RoleSecondary => host.world.set_role_secondary(instance, group)?,
        AlterAvailabilityGroupAction::Offline => host.world.take_offline(instance, group)?,
        AlterAvailabilityGroupAction::Modify { replica, options } => {
            messages.extend(host.world.modify_replica(instance, group, replica, options)?);
        }
        AlterAvailabilityGroupAction::Set(options) => {
            for option in options {
                host.world.set_group_option(instance, group, option)?;
            }
        }
        AlterAvailabilityGroupAction::AddDatabases(names) => {
            for name in names {
                host.world.add_database(instance, group, name)?;
            }
        }
        AlterAvailabilityGroupAction::RemoveDatabases(names) => {
            for name in names {
                host.world.remove_database(instance, group, name)?;
            }
        }
        AlterAvailabilityGroupAction::Join(cluster) => host.world.join_group(instance, group, *cluster, alive)?,
    }
    let messages = messages.iter().flat_map(|message| message.messages(line)).map(SqlResponsePart::Message);
    Ok(messages.chain([done(None)]).collect())
}

pub fn drop_group(
    batch: &SqlBatchExecutor,
    host: &mut SqlExecutionContext<'_>,
    group: &str,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    check_can_alter_group(batch, host, group)?;
    host.world.drop_group(host.instance, group)?;
    Ok(vec![done(None)])
}

pub fn create_group(
    batch: &SqlBatchExecutor,
    host: &mut SqlExecutionContext<'_>,
    definition: &AvailabilityGroupDefinition,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    check_can_alter_group(batch, host, &definition.name)?;
    host.world.create_group(host.instance, definition)?;
    Ok(vec![done(None)])
}

pub fn alter_database(
    batch: &SqlBatchExecutor,
    host: &mut SqlExecutionContext<'_>,
    name: &str,
    action: &AlterDatabaseAction,
    line: i32,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    let name = if name.eq_ignore_ascii_case("current") {
        batch.reader(host).session().database.clone()
    } else {
        name.to_owned()
    };
    if host.world.database(host.instance, &name).is_none()
        || !batch.reader(host).has_permission(ServerPermission::AlterAnyDatabase)
    {
        return Err(SqlError::new(5011, &[&name]).then(SqlError::new(5069, &[])));
    }
    let (instance, alive) = (host.instance, host.alive);
    let hadr = matches!(
        action,
        AlterDatabaseAction::Suspend
            | AlterDatabaseAction::Resume
            | AlterDatabaseAction::Join(_)
            | AlterDatabaseAction::Leave
    );
    if hadr {
        check_outside_transaction(batch, host, "ALTER DATABASE")?;
        match action {
            AlterDatabaseAction::Suspend => host.world.suspend_movement(instance, &name)?,
            AlterDatabaseAction::Resume => host.world.resume_movement(instance, &name)?,
            AlterDatabaseAction::Leave => host.world.leave_group(instance, &name)?,
            AlterDatabaseAction::Join(group) => match host.world.join_database(instance, &name, group, alive) {
                // Severity 10 or below is informational (for example, message 41145). Send the message to the client
                // and let the statement succeed.
                Err(messages) if messages.class <= 10 => {
                    return Ok(messages
                        .messages(line)
                        .into_iter()
                        .map(SqlResponsePart::Message)
                        .chain([done(None)])
                        .collect());
                }
                joined => joined?,
            },
            _ => {}
        }
        return Ok(vec![done(None)]);
    }
    set_options(host, &name, action).map_err(|error| error.then(SqlError::new(5069, &[])))?;
    Ok(vec![done(None)])
}

fn set_options(host: &mut SqlExecutionContext<'_>, name: &str, action: &AlterDatabaseAction) -> Result<(), SqlError> {
    let single_user_on_standby = host.world.doubts.single_user_on_standby;
    let database = host.world.database(host.instance, name).expect("the caller checked that the database exists");
    let own_name = database.name.clone();
    if database.state == DatabaseState::Restoring {
        return Err(SqlError::new(5052, &["ALTER DATABASE", "Restoring"]));
    }
    if database.hadr.is_some() {
        return Err(SqlError::new(1468, &[&own_name]));
    }
    if database.standby.is_some() {
        let allowed = matches!(action, AlterDatabaseAction::Access { .. }) && single_user_on_standby;
        if !allowed {
            return Err(SqlError::new(5063, &[&own_name]));
        }
    }
    let others = host.sessions.using_database(&own_name, Some(host.spid));
    let single = database.access == DatabaseUserAccessMode::Single;
    match action {
        AlterDatabaseAction::Access { access, rollback } => {
            if single && !others.is_empty() && !rollback {
                return Err(SqlError::new(5064, &[&own_name]));
            }
            if *access != DatabaseUserAccessMode::Multi && !others.is_empty() {
                if !rollback {
                    return Err(SqlError::new(5061, &[&own_name]));
                }
                host.to_disconnect.extend(others);
            }
            host.world.database_mut(host.instance, name).expect("the caller checked that the database exists").access =
                *access;
        }
        AlterDatabaseAction::Recovery(model) => {
            let database =
                host.world.database_mut(host.instance, name).expect("the caller checked that the database exists");
            database.recovery = *model;
            if *model == DatabaseRecoveryModel::Simple {
                database.log_backed_up_to = None;
            }
        }
        AlterDatabaseAction::ReadOnly(read_only) => {
            host.world
                .database_mut(host.instance, name)
                .expect("the caller checked that the database exists")
                .read_only = *read_only;
        }
        AlterDatabaseAction::Online(online) => {
            let database =
                host.world.database_mut(host.instance, name).expect("the caller checked that the database exists");
            database.state = if *online { DatabaseState::Online } else { DatabaseState::Offline };
            database.epoch += 1;
            host.to_disconnect.extend(others);
        }
        _ => {}
    }
    Ok(())
}

pub fn create_database(
    batch: &SqlBatchExecutor,
    host: &mut SqlExecutionContext<'_>,
    name: &str,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    check_outside_transaction(batch, host, "CREATE DATABASE")?;
    if !batch.reader(host).has_permission(ServerPermission::AlterAnyDatabase) {
        return Err(SqlError::new(262, &["CREATE DATABASE", "master"]));
    }
    if host.world.database(host.instance, name).is_some() {
        return Err(SqlError::new(1801, &[name]));
    }
    let login = batch.reader(host).session().user.clone();
    host.world.create_database(host.instance, name);
    host.world.set_owner(host.instance, name, &login);
    Ok(vec![done(None)])
}

/// Executes ALTER AUTHORIZATION, which needs IMPERSONATE on the new owner. Only sysadmin has that in the simulator.
pub fn change_owner(
    batch: &SqlBatchExecutor,
    host: &mut SqlExecutionContext<'_>,
    name: &str,
    login: &str,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    let reader = batch.reader(host);
    if !reader.has_permission(ServerPermission::Sysadmin) || !reader.server().logins.contains_key(&login.to_lowercase())
    {
        return Err(SqlError::new(15151, &["find", "principal", login]));
    }
    host.world.check_access(host.instance, name, DatabaseAccessIntent::Write)?;

    host.world.set_owner(host.instance, name, login);
    Ok(vec![done(None)])
}

pub fn drop_database(
    batch: &SqlBatchExecutor,
    host: &mut SqlExecutionContext<'_>,
    names: &[String],
    if_exists: bool,
) -> Result<Vec<SqlResponsePart>, SqlError> {
    check_outside_transaction(batch, host, "DROP DATABASE")?;
    for name in names {
        let Some(database) = host.world.database(host.instance, name) else {
            if if_exists {
                continue;
            }
            return Err(SqlError::new(3701, &["drop", "database", name]));
        };
        if database.id <= 4 || !batch.reader(host).has_permission(ServerPermission::AlterAnyDatabase) {
            return Err(SqlError::new(3701, &["drop", "database", name]));
        }
        if database.hadr.is_some() {
            return Err(SqlError::new(3752, &[name]));
        }
        if !host.sessions.using_database(name, None).is_empty() {
            return Err(SqlError::new(3702, &[name]));
        }
        let server = host.world.servers.get_mut(host.instance).expect("the current instance exists");
        server.databases.remove(&name.to_lowercase());
    }
    Ok(vec![done(None)])
}

impl crate::world::SimulationState {
    fn set_owner(&mut self, instance: &str, name: &str, login: &str) {
        let database = self.database_mut(instance, name).expect("the caller checked that the database exists");
        login.clone_into(&mut database.owner);
        let family = database.family;
        login.clone_into(&mut self.logs.get_mut(&family).expect("every database has the log of its family").dbo);
    }

    /// Creates an empty, writable database.
    pub fn create_database(&mut self, instance: &str, name: &str) {
        let (family, fork) = (self.guid(), self.guid());
        let at = self.clock;
        self.logs.insert(family, TransactionLog::new(family, fork, at));
        let server = self.servers.get_mut(instance).expect("the instance exists");
        let id = match name {
            "master" => 1,
            "tempdb" => 2,
            "model" => 3,
            "msdb" => 4,
            _ => server.next_database_id(),
        };
        let database = SimulatedDatabase {
            name: name.to_owned(),
            id,
            created: at,
            owner: default_owner(),
            lacks_file: false,
            mirror_of: None,
            added: Vec::new(),
            family,
            fork: 0,
            end: Lsn::START,
            redone: Lsn::START,
            state: DatabaseState::Online,
            standby: None,
            ready_to_roll_forward: false,
            read_only: false,
            access: DatabaseUserAccessMode::Multi,
            recovery: if id <= 4 { DatabaseRecoveryModel::Simple } else { DatabaseRecoveryModel::Full },
            log_backed_up_to: None,
            last_full_backup: None,
            hadr: None,
            epoch: 0,
            owed: 0,
            redo_owed: 0,
        };
        server.databases.insert(name.to_lowercase(), database);
    }
}
