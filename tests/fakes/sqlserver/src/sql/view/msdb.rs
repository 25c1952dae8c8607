//! Simulates the tables in SQL Server's msdb database that record backups, restores and Agent jobs.

use super::{GUID, LSN, SYSNAME, nvarchar};
use crate::interface::{SqlType, SqlValue};
use crate::sql::reader::SqlQueryContext;
use crate::sql::rows::{SqlResultSet, nullable, text};
use crate::world::SqlError;
use crate::world::msdb::MsdbDatabaseState;
use crate::world::server::ServerPermission;

pub(super) fn msdb<'a>(reader: &'a SqlQueryContext<'_>) -> &'a MsdbDatabaseState {
    &reader.server().msdb
}

/// Fails unless the login is a sysadmin, which is required to read the log shipping and SQL Server Agent tables.
pub(super) fn require_sysadmin_for_table(reader: &SqlQueryContext<'_>, table: &str) -> Result<(), SqlError> {
    if reader.has_permission(ServerPermission::Sysadmin) {
        return Ok(());
    }
    Err(SqlError::new(229, &["SELECT", table, "msdb", "dbo"]))
}

pub(super) fn optional_datetime(at: Option<i64>) -> SqlValue {
    nullable(at, SqlValue::DateTime)
}

pub(super) fn file(name: &Option<String>) -> SqlValue {
    nullable(name.as_deref(), text)
}

pub fn backups(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    let mut rows = SqlResultSet::of(&[
        ("backup_set_id", SqlType::Int),
        ("backup_set_uuid", GUID),
        ("media_set_id", SqlType::Int),
        ("name", SYSNAME),
        ("position", SqlType::Int),
        ("first_lsn", LSN),
        ("last_lsn", LSN),
        ("checkpoint_lsn", LSN),
        ("database_backup_lsn", LSN),
        ("backup_start_date", SqlType::DateTime),
        ("backup_finish_date", SqlType::DateTime),
        ("type", SqlType::Char { length: 1 }),
        ("backup_size", SqlType::Numeric { precision: 20 }),
        ("database_name", SYSNAME),
        ("server_name", SYSNAME),
        ("machine_name", SYSNAME),
        ("recovery_model", nvarchar(60)),
        ("is_copy_only", SqlType::Bit),
        ("begins_log_chain", SqlType::Bit),
        ("is_force_offline", SqlType::Bit),
        ("is_damaged", SqlType::Bit),
        ("has_incomplete_metadata", SqlType::Bit),
        ("first_recovery_fork_guid", GUID),
        ("last_recovery_fork_guid", GUID),
        ("fork_point_lsn", LSN),
        ("family_guid", GUID),
        ("user_name", SYSNAME),
    ]);
    for set in &msdb(reader).backups {
        rows.push(vec![
            SqlValue::Int(set.id),
            SqlValue::Guid(set.set),
            SqlValue::Int(set.media_set),
            SqlValue::Null,
            SqlValue::Int(set.position),
            SqlValue::Numeric(set.first),
            SqlValue::Numeric(set.last),
            SqlValue::Numeric(set.checkpoint),
            SqlValue::Numeric(set.database_backup),
            SqlValue::DateTime(set.started),
            SqlValue::DateTime(set.finished),
            text(set.kind.to_string()),
            SqlValue::Numeric(i128::from(set.size)),
            text(&set.database),
            text(&set.server),
            text(&set.server),
            text(&set.recovery_model),
            SqlValue::Bit(set.copy_only),
            SqlValue::Bit(set.begins_log_chain),
            SqlValue::Bit(set.force_offline),
            SqlValue::Bit(false),
            SqlValue::Bit(false),
            SqlValue::Guid(set.first_fork),
            SqlValue::Guid(set.last_fork),
            nullable(set.fork_point, SqlValue::Numeric),
            SqlValue::Guid(set.family),
            text("sa"),
        ]);
    }
    Ok(rows)
}

pub fn media(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    let mut rows = SqlResultSet::of(&[
        ("media_set_id", SqlType::Int),
        ("family_sequence_number", SqlType::TinyInt),
        ("physical_device_name", nvarchar(260)),
        ("device_type", SqlType::TinyInt),
    ]);
    let mut seen = Vec::new();
    for set in &msdb(reader).backups {
        if !seen.contains(&set.media_set) {
            seen.push(set.media_set);
            rows.push(vec![
                SqlValue::Int(set.media_set),
                SqlValue::TinyInt(1),
                text(&set.device),
                SqlValue::TinyInt(2),
            ]);
        }
    }
    Ok(rows)
}

pub fn restores(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    let mut rows = SqlResultSet::of(&[
        ("restore_history_id", SqlType::Int),
        ("restore_date", SqlType::DateTime),
        ("destination_database_name", SYSNAME),
        ("user_name", SYSNAME),
        ("backup_set_id", SqlType::Int),
        ("restore_type", SqlType::Char { length: 1 }),
        ("replace", SqlType::Bit),
        ("recovery", SqlType::Bit),
        ("restart", SqlType::Bit),
        ("stop_at", SqlType::DateTime),
        ("device_count", SqlType::TinyInt),
        ("stop_at_mark_name", SYSNAME),
        ("stop_before", SqlType::Bit),
    ]);
    for restore in &msdb(reader).restores {
        rows.push(vec![
            SqlValue::Int(restore.id),
            SqlValue::DateTime(restore.at),
            text(&restore.database),
            text(&restore.user),
            nullable(restore.backup, SqlValue::Int),
            text(restore.kind.to_string()),
            SqlValue::Bit(restore.replace),
            SqlValue::Bit(restore.recovery),
            SqlValue::Bit(false),
            SqlValue::Null,
            SqlValue::TinyInt(1),
            SqlValue::Null,
            SqlValue::Null,
        ]);
    }
    Ok(rows)
}

pub fn jobs(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    require_sysadmin_for_table(reader, "sysjobs")?;
    let mut rows = SqlResultSet::of(&[
        ("job_id", GUID),
        ("name", SYSNAME),
        ("enabled", SqlType::TinyInt),
        ("description", nvarchar(512)),
        ("date_created", SqlType::DateTime),
        ("date_modified", SqlType::DateTime),
    ]);
    for job in &msdb(reader).jobs {
        rows.push(vec![
            SqlValue::Guid(job.id),
            text(&job.name),
            SqlValue::TinyInt(u8::from(job.enabled)),
            text("Log Shipping job"),
            SqlValue::DateTime(job.created),
            SqlValue::DateTime(job.created),
        ]);
    }
    Ok(rows)
}

pub fn job_schedules(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    require_sysadmin_for_table(reader, "sysjobschedules")?;
    let mut rows = SqlResultSet::of(&[
        ("schedule_id", SqlType::Int),
        ("job_id", GUID),
        ("next_run_date", SqlType::Int),
        ("next_run_time", SqlType::Int),
    ]);
    for job in &msdb(reader).jobs {
        for schedule in &job.schedules {
            rows.push(vec![SqlValue::Int(*schedule), SqlValue::Guid(job.id), SqlValue::Int(0), SqlValue::Int(0)]);
        }
    }
    Ok(rows)
}

/// Returns the rows of the msdb table `log_shipping_monitor_alert`.
pub fn alert(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    require_sysadmin_for_table(reader, "log_shipping_monitor_alert")?;
    let mut rows = SqlResultSet::of(&[("alert_job_id", GUID)]);
    rows.rows.extend(reader.server().msdb.alert_job.map(|id| vec![SqlValue::Guid(id)]));
    Ok(rows)
}
