//! The log shipping tables in msdb.

use super::msdb::{file, msdb, optional_datetime, require_sysadmin_for_table};
use super::{GUID, SYSNAME, nvarchar};
use crate::interface::{SqlType, SqlValue};
use crate::sql::reader::SqlQueryContext;
use crate::sql::rows::{SqlResultSet, text};
use crate::world::SqlError;
use crate::world::msdb::{LogShippingSecondary, LogShippingSecondaryDatabase};

const FILE: SqlType = nvarchar(500);

pub fn secondary(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    require_sysadmin_for_table(reader, "log_shipping_secondary")?;
    let mut rows = SqlResultSet::of(&[
        ("secondary_id", GUID),
        ("primary_server", SYSNAME),
        ("primary_database", SYSNAME),
        ("backup_source_directory", FILE),
        ("backup_destination_directory", FILE),
        ("file_retention_period", SqlType::Int),
        ("copy_job_id", GUID),
        ("restore_job_id", GUID),
        ("monitor_server", SYSNAME),
        ("monitor_server_security_mode", SqlType::Bit),
        ("last_copied_file", FILE),
        ("last_copied_date", SqlType::DateTime),
    ]);
    for entry in &msdb(reader).shipped_to {
        rows.push(vec![
            SqlValue::Guid(entry.id),
            text(&entry.primary_server),
            text(&entry.primary_database),
            text(&entry.source_directory),
            text(&entry.destination_directory),
            SqlValue::Int(entry.retention_minutes),
            SqlValue::Guid(entry.copy_job),
            SqlValue::Guid(entry.restore_job),
            text(&entry.monitor),
            SqlValue::Bit(true),
            file(&entry.last_copied_file),
            optional_datetime(entry.last_copied),
        ]);
    }
    Ok(rows)
}

fn secondary_database_entries<'a>(
    reader: &'a SqlQueryContext<'_>,
) -> impl Iterator<Item = (&'a LogShippingSecondary, &'a LogShippingSecondaryDatabase)> {
    msdb(reader).shipped_to.iter().flat_map(|entry| entry.databases.iter().map(move |database| (entry, database)))
}

pub fn secondary_databases(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    require_sysadmin_for_table(reader, "log_shipping_secondary_databases")?;
    let mut rows = SqlResultSet::of(&[
        ("secondary_database", SYSNAME),
        ("secondary_id", GUID),
        ("restore_delay", SqlType::Int),
        ("restore_all", SqlType::Bit),
        ("restore_mode", SqlType::Bit),
        ("disconnect_users", SqlType::Bit),
        ("block_size", SqlType::Int),
        ("buffer_count", SqlType::Int),
        ("max_transfer_size", SqlType::Int),
        ("last_restored_file", FILE),
        ("last_restored_date", SqlType::DateTime),
    ]);
    for (entry, database) in secondary_database_entries(reader) {
        rows.push(vec![
            text(&database.name),
            SqlValue::Guid(entry.id),
            SqlValue::Int(database.restore_delay_minutes),
            SqlValue::Bit(database.restore_all),
            SqlValue::Bit(database.standby),
            SqlValue::Bit(database.disconnect_users),
            SqlValue::Int(-1),
            SqlValue::Int(-1),
            SqlValue::Int(-1),
            file(&database.last_restored_file),
            optional_datetime(database.last_restored),
        ]);
    }
    Ok(rows)
}

pub fn monitor_secondary(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    require_sysadmin_for_table(reader, "log_shipping_monitor_secondary")?;
    let mut rows = SqlResultSet::of(&[
        ("secondary_server", SYSNAME),
        ("secondary_database", SYSNAME),
        ("secondary_id", GUID),
        ("primary_server", SYSNAME),
        ("primary_database", SYSNAME),
        ("restore_threshold", SqlType::Int),
        ("threshold_alert", SqlType::Int),
        ("threshold_alert_enabled", SqlType::Bit),
        ("last_copied_file", FILE),
        ("last_copied_date", SqlType::DateTime),
        ("last_copied_date_utc", SqlType::DateTime),
        ("last_restored_file", FILE),
        ("last_restored_date", SqlType::DateTime),
        ("last_restored_date_utc", SqlType::DateTime),
        ("last_restored_latency", SqlType::Int),
        ("history_retention_period", SqlType::Int),
    ]);
    for (entry, database) in secondary_database_entries(reader) {
        rows.push(vec![
            text(reader.instance),
            text(&database.name),
            SqlValue::Guid(entry.id),
            text(&entry.primary_server),
            text(&entry.primary_database),
            SqlValue::Int(database.restore_threshold_minutes),
            SqlValue::Int(14421),
            SqlValue::Bit(!database.is_alert_disabled),
            file(&entry.last_copied_file),
            optional_datetime(entry.last_copied),
            optional_datetime(entry.last_copied),
            file(&database.last_restored_file),
            optional_datetime(database.last_restored),
            optional_datetime(database.last_restored),
            SqlValue::Int(database.last_restored_latency_minutes),
            SqlValue::Int(database.history_retention_minutes),
        ]);
    }
    Ok(rows)
}

pub fn primary_databases(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    require_sysadmin_for_table(reader, "log_shipping_primary_databases")?;
    let mut rows = SqlResultSet::of(&[
        ("primary_id", GUID),
        ("primary_database", SYSNAME),
        ("backup_directory", FILE),
        ("backup_share", FILE),
        ("backup_retention_period", SqlType::Int),
        ("backup_job_id", GUID),
        ("monitor_server", SYSNAME),
        ("monitor_server_security_mode", SqlType::Bit),
        ("last_backup_file", FILE),
        ("last_backup_date", SqlType::DateTime),
        ("user_specified_monitor", SqlType::Bit),
        ("backup_compression", SqlType::TinyInt),
    ]);
    for entry in &msdb(reader).shipped_from {
        rows.push(vec![
            SqlValue::Guid(entry.id),
            text(&entry.database),
            text(&entry.backup_directory),
            text(&entry.backup_share),
            SqlValue::Int(entry.retention_minutes),
            SqlValue::Guid(entry.backup_job),
            text(&entry.monitor),
            SqlValue::Bit(true),
            file(&entry.last_backup_file),
            optional_datetime(entry.last_backup),
            SqlValue::Bit(false),
            SqlValue::TinyInt(2),
        ]);
    }
    Ok(rows)
}

pub fn primary_secondaries(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    require_sysadmin_for_table(reader, "log_shipping_primary_secondaries")?;
    let mut rows =
        SqlResultSet::of(&[("primary_id", GUID), ("secondary_server", SYSNAME), ("secondary_database", SYSNAME)]);
    for entry in &msdb(reader).shipped_from {
        for (server, database) in &entry.secondaries {
            rows.push(vec![SqlValue::Guid(entry.id), text(server), text(database)]);
        }
    }
    Ok(rows)
}

pub fn monitor_primary(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    require_sysadmin_for_table(reader, "log_shipping_monitor_primary")?;
    let mut rows = SqlResultSet::of(&[
        ("primary_id", GUID),
        ("primary_server", SYSNAME),
        ("primary_database", SYSNAME),
        ("backup_threshold", SqlType::Int),
        ("threshold_alert", SqlType::Int),
        ("threshold_alert_enabled", SqlType::Bit),
        ("last_backup_file", FILE),
        ("last_backup_date", SqlType::DateTime),
        ("last_backup_date_utc", SqlType::DateTime),
        ("history_retention_period", SqlType::Int),
    ]);
    for entry in &msdb(reader).shipped_from {
        rows.push(vec![
            SqlValue::Guid(entry.id),
            text(reader.instance),
            text(&entry.database),
            SqlValue::Int(entry.threshold_minutes),
            SqlValue::Int(14420),
            SqlValue::Bit(!entry.is_alert_disabled),
            file(&entry.last_backup_file),
            optional_datetime(entry.last_backup),
            optional_datetime(entry.last_backup),
            SqlValue::Int(entry.history_retention_minutes),
        ]);
    }
    Ok(rows)
}

pub fn history(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    require_sysadmin_for_table(reader, "log_shipping_monitor_history_detail")?;
    let mut rows = SqlResultSet::of(&[
        ("agent_id", GUID),
        ("agent_type", SqlType::TinyInt),
        ("session_id", SqlType::Int),
        ("database_name", SYSNAME),
        ("session_status", SqlType::TinyInt),
        ("log_time", SqlType::DateTime),
        ("log_time_utc", SqlType::DateTime),
        ("message", nvarchar(0)),
    ]);
    for entry in &msdb(reader).history {
        rows.push(vec![
            SqlValue::Guid(entry.agent),
            SqlValue::TinyInt(entry.kind),
            SqlValue::Int(entry.session),
            text(&entry.database),
            SqlValue::TinyInt(entry.status),
            SqlValue::DateTime(entry.at),
            SqlValue::DateTime(entry.at),
            text(&entry.message),
        ]);
    }
    Ok(rows)
}
