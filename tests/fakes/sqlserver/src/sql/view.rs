//! Resolves names in a FROM clause to system views, system tables or user tables.
//!
//! Querying an object that the simulator does not implement raises error 208 instead of returning an empty table.

mod groups;
mod states;
mod security;
mod server;
mod sessions;
mod msdb;
mod shipping;

use super::reader::SqlQueryContext;
use super::rows::SqlResultSet;
use crate::interface::{ResultSetColumn, SqlType};
use crate::world::SqlError;
use crate::world::log::UserTable;

/// A function that produces the rows of a view.
type SystemViewBuilder = fn(&SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError>;

/// The supported `sys` views, by name without the schema prefix, each with the function that produces its rows.
const SYSTEM: &[(&str, SystemViewBuilder)] = &[
    ("availability_databases_cluster", groups::databases),
    ("availability_group_listeners", groups::listeners),
    ("availability_groups", groups::groups),
    ("availability_replicas", groups::replicas),
    ("certificates", security::certificates),
    ("database_mirroring", server::mirroring),
    ("databases", server::databases),
    ("dm_database_encryption_keys", security::encryption_keys),
    ("dm_exec_requests", sessions::requests),
    ("dm_exec_sessions", sessions::sessions),
    ("dm_hadr_availability_group_states", states::group_states),
    ("dm_hadr_availability_replica_states", states::replica_states),
    ("dm_hadr_cluster", groups::cluster),
    ("dm_hadr_cluster_members", groups::cluster_members),
    ("dm_hadr_database_replica_cluster_states", states::database_cluster_states),
    ("dm_hadr_database_replica_states", states::database_states),
    ("dm_server_services", server::services),
    ("dm_tran_locks", sessions::locks),
    ("master_files", server::files),
    ("server_principals", server::principals),
];

/// The supported `msdb.dbo` tables by name, each with the function that produces its rows.
const MSDB: &[(&str, SystemViewBuilder)] = &[
    ("backupmediafamily", msdb::media),
    ("backupset", msdb::backups),
    ("log_shipping_monitor_alert", msdb::alert),
    ("log_shipping_monitor_history_detail", shipping::history),
    ("log_shipping_monitor_primary", shipping::monitor_primary),
    ("log_shipping_monitor_secondary", shipping::monitor_secondary),
    ("log_shipping_primary_databases", shipping::primary_databases),
    ("log_shipping_primary_secondaries", shipping::primary_secondaries),
    ("log_shipping_secondary", shipping::secondary),
    ("log_shipping_secondary_databases", shipping::secondary_databases),
    ("restorehistory", msdb::restores),
    ("sysjobs", msdb::jobs),
    ("sysjobschedules", msdb::job_schedules),
];

pub fn rows(reader: &SqlQueryContext<'_>, name: &[String]) -> Result<SqlResultSet, SqlError> {
    let lower: Vec<String> = name.iter().map(|part| part.to_lowercase()).collect();
    let parts: Vec<&str> = lower.iter().map(String::as_str).collect();
    let unknown = || SqlError::new(208, &[&name.join(".")]);
    let (database, system) = match parts[..] {
        ["sys", view] => (None, Some(view)),
        [database, "sys", view] => (Some(database), Some(view)),
        _ => (None, None),
    };
    if let Some(view) = system {
        if let Some(database) = database
            && reader.world.database(reader.instance, database).is_none()
        {
            return Err(unknown());
        }
        if view == "database_principals" {
            return security::database_principals(reader, database.unwrap_or(&reader.session().database));
        }
        let (_, make) = SYSTEM.iter().find(|(known, _)| *known == view).ok_or_else(unknown)?;
        return make(reader);
    }
    let current = reader.session().database.to_lowercase();
    let (database, table) = match parts[..] {
        [table] | ["dbo", table] => (current, table),
        [database, "dbo" | "", table] => (database.to_owned(), table),
        _ => return Err(unknown()),
    };
    if database == "msdb" {
        let (_, make) = MSDB.iter().find(|(known, _)| *known == table).ok_or_else(unknown)?;
        return make(reader);
    }
    let tables = reader.tables(&database)?;
    Ok(of_table(tables.get(table).ok_or_else(unknown)?))
}

fn of_table(table: &UserTable) -> SqlResultSet {
    let columns = table
        .columns
        .iter()
        .map(|column| ResultSetColumn { name: column.name.clone(), kind: column.kind, nullable: column.nullable })
        .collect();
    SqlResultSet { columns, rows: table.rows.values().cloned().collect() }
}

/// Shorthand for the `uniqueidentifier` column type, which many views use.
const GUID: SqlType = SqlType::UniqueIdentifier;
const LSN: SqlType = SqlType::Numeric { precision: 25 };
const SYSNAME: SqlType = SqlType::NVarChar { length: 128 };
const fn nvarchar(length: u16) -> SqlType {
    SqlType::NVarChar { length }
}
