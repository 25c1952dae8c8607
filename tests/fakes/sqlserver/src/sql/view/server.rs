//! Instance-level views: databases, files, logins and services.

use super::{GUID, SYSNAME, nvarchar};
use crate::interface::{SqlType, SqlValue};
use crate::sql::reader::SqlQueryContext;
use crate::sql::rows::{SqlResultSet, nullable, text};
use crate::world::SqlError;
use crate::world::database::SimulatedDatabase;
use crate::world::server::ServerPermission;

/// Whether a primary database has log that a joined secondary has not replayed yet, for whatever reason.
fn is_log_needed_by_secondary(reader: &SqlQueryContext<'_>, database: &SimulatedDatabase) -> bool {
    let Some(hadr) = &database.hadr else { return false };
    let primary = reader.world.replica(reader.instance, &hadr.group).filter(|replica| replica.is_primary());
    let members = primary.into_iter().flat_map(|primary| primary.known.members.keys());
    members
        .filter(|member| *member != reader.instance)
        .filter_map(|member| reader.world.copy(member, &hadr.group, &database.name))
        .any(|copy| copy.fork != database.fork || copy.redone < database.end)
}

pub fn databases(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    let mut rows = SqlResultSet::of(&[
        ("name", SYSNAME),
        ("database_id", SqlType::Int),
        ("source_database_id", SqlType::Int),
        ("owner_sid", SqlType::VarBinary { length: 85 }),
        ("create_date", SqlType::DateTime),
        ("compatibility_level", SqlType::TinyInt),
        ("collation_name", SYSNAME),
        ("user_access", SqlType::TinyInt),
        ("user_access_desc", nvarchar(60)),
        ("is_read_only", SqlType::Bit),
        ("is_auto_close_on", SqlType::Bit),
        ("state", SqlType::TinyInt),
        ("state_desc", nvarchar(60)),
        ("is_in_standby", SqlType::Bit),
        ("is_cleanly_shutdown", SqlType::Bit),
        ("recovery_model", SqlType::TinyInt),
        ("recovery_model_desc", nvarchar(60)),
        ("log_reuse_wait", SqlType::TinyInt),
        ("log_reuse_wait_desc", nvarchar(60)),
        ("replica_id", GUID),
        ("group_database_id", GUID),
    ]);
    for database in reader.server().databases.values() {
        // Every login can see master (id 1) and tempdb (id 2). Seeing any other database requires the VIEW ANY DATABASE
        // permission.
        if database.id > 2 && !reader.can_view_databases() {
            continue;
        }
        let hadr = database.hadr.as_ref();
        let member = hadr
            .and_then(|hadr| reader.world.replica(reader.instance, &hadr.group))
            .and_then(|replica| replica.known.members.get(reader.instance));
        let standby = database.standby.is_some();
        let waits_for_replica = is_log_needed_by_secondary(reader, database);
        rows.push(vec![
            text(&database.name),
            SqlValue::Int(database.id),
            SqlValue::Null,
            SqlValue::Binary(database.owner.as_bytes().to_vec()),
            SqlValue::DateTime(database.created),
            SqlValue::TinyInt(u8::try_from(reader.server().version * 10).unwrap_or(160)),
            text("SQL_Latin1_General_CP1_CI_AS"),
            SqlValue::TinyInt(database.access.code()),
            text(database.access.sql_name()),
            SqlValue::Bit(standby || database.read_only),
            SqlValue::Bit(false),
            SqlValue::TinyInt(database.state.code()),
            text(database.state.sql_name()),
            SqlValue::Bit(standby),
            SqlValue::Bit(false),
            SqlValue::TinyInt(database.recovery.code()),
            text(database.recovery.sql_name()),
            // 9 is `LogReuseWaitStatus.AvailabilityReplica` in Microsoft's SMO.
            SqlValue::TinyInt(if waits_for_replica { 9 } else { 0 }),
            text(if waits_for_replica { "AVAILABILITY_REPLICA" } else { "NOTHING" }),
            nullable(member, |member| SqlValue::Guid(member.id)),
            nullable(hadr, |hadr| SqlValue::Guid(hadr.database)),
        ]);
    }
    Ok(rows)
}

pub fn files(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    let mut rows = SqlResultSet::of(&[
        ("database_id", SqlType::Int),
        ("file_id", SqlType::Int),
        ("type", SqlType::TinyInt),
        ("type_desc", nvarchar(60)),
        ("name", SYSNAME),
        ("physical_name", nvarchar(260)),
        ("state", SqlType::TinyInt),
        ("state_desc", nvarchar(60)),
        ("size", SqlType::Int),
    ]);
    for database in reader.server().databases.values() {
        let name = &database.name;
        let first = [(0, "ROWS", name.clone(), "mdf"), (1, "LOG", format!("{name}_log"), "ldf")];
        let added = database.added.iter().map(|file| (0, "ROWS", file.clone(), "ndf"));
        for (id, (kind, description, logical, extension)) in (1..).zip(first.into_iter().chain(added)) {
            let path = format!("{}/{logical}.{extension}", reader.server().data_directory);
            rows.push(vec![
                SqlValue::Int(database.id),
                SqlValue::Int(id),
                SqlValue::TinyInt(kind),
                text(description),
                text(logical),
                text(path),
                SqlValue::TinyInt(database.state.code()),
                text(database.state.sql_name()),
                SqlValue::Int(1024),
            ]);
        }
    }
    Ok(rows)
}

/// Returns the database mirroring view. The simulator models only the role of a mirror.
pub fn mirroring(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    let mut rows = SqlResultSet::of(&[
        ("database_id", SqlType::Int),
        ("mirroring_guid", GUID),
        ("mirroring_state", SqlType::TinyInt),
        ("mirroring_state_desc", nvarchar(60)),
        ("mirroring_role", SqlType::TinyInt),
        ("mirroring_role_desc", nvarchar(60)),
        ("mirroring_partner_name", SYSNAME),
    ]);
    for database in reader.server().databases.values() {
        let mut row = vec![SqlValue::Int(database.id)];
        if let Some(principal) = &database.mirror_of {
            row.extend([SqlValue::Guid(database.family), SqlValue::TinyInt(4), text("SYNCHRONIZED")]);
            row.extend([SqlValue::TinyInt(2), text("MIRROR"), text(principal)]);
        }
        row.resize(rows.columns.len(), SqlValue::Null);
        rows.push(row);
    }
    Ok(rows)
}

pub fn principals(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    let mut rows = SqlResultSet::of(&[
        ("name", SYSNAME),
        ("principal_id", SqlType::Int),
        ("sid", SqlType::VarBinary { length: 85 }),
        ("type", SqlType::Char { length: 1 }),
        ("type_desc", nvarchar(60)),
        ("is_disabled", SqlType::Bit),
        ("default_database_name", SYSNAME),
    ]);
    let all = reader.has_permission(ServerPermission::ViewAnyDefinition);
    let own = reader.session().user.to_lowercase();
    for (at, (key, account)) in reader.server().logins.iter().enumerate() {
        if !all && *key != own {
            continue;
        }
        rows.push(vec![
            text(&account.name),
            SqlValue::Int(i32::try_from(256 + at).unwrap_or(i32::MAX)),
            SqlValue::Binary(account.name.as_bytes().to_vec()),
            text("S"),
            text("SQL_LOGIN"),
            SqlValue::Bit(account.disabled),
            text(&account.default_database),
        ]);
    }
    Ok(rows)
}

pub fn services(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    reader.require_view_server_state()?;
    let mut rows = SqlResultSet::of(&[
        ("servicename", nvarchar(256)),
        ("startup_type", SqlType::Int),
        ("startup_type_desc", nvarchar(256)),
        ("status", SqlType::Int),
        ("status_desc", nvarchar(256)),
        ("process_id", SqlType::Int),
        ("last_startup_time", SqlType::DateTime),
        ("service_account", nvarchar(256)),
        ("filename", nvarchar(256)),
        ("is_clustered", nvarchar(1)),
    ]);
    let instance = reader.instance.split_once('\\').map_or("MSSQLSERVER", |(_, name)| name);
    let all = [("SQL Server", true), ("SQL Server Agent", reader.server().agent_running)];
    for (service, running) in all {
        rows.push(vec![
            text(format!("{service} ({instance})")),
            SqlValue::Int(2),
            text("Automatic"),
            SqlValue::Int(if running { 4 } else { 1 }),
            text(if running { "Running" } else { "Stopped" }),
            SqlValue::Null,
            if running { SqlValue::DateTime(reader.server().started_at) } else { SqlValue::Null },
            text(format!("NT Service\\{instance}")),
            SqlValue::Null,
            text("N"),
        ]);
    }
    Ok(rows)
}
