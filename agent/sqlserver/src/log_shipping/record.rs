//! Saves a secondary's log shipping settings and progress to a file. SQL Server deletes this information when log
//! shipping is removed, so the file is synced to disk before the removal. The file is never overwritten with less
//! information.

use std::path::{Path, PathBuf};

use baton_agent_host::{
    action::ActionContext,
    system::files::{read_json, write_json},
};
use baton_model::{action::mssql::LogShippingSecondarySettings, outcome::Fault};
use serde::{Deserialize, Serialize};

use super::super::instance::SqlServerInstanceSession;
use crate::client::SqlServerRow;

/// A snapshot of `log_shipping_secondary`, `log_shipping_secondary_databases` and the monitor tables for one database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedLogShippingSecondary {
    pub secondary_id: String,
    pub primary_server: String,
    pub primary_database: String,
    /// The network share from which the secondary copies log backups.
    pub source: String,
    /// The directory on the secondary to which log backups are copied.
    pub destination: String,
    pub retention_minutes: Option<i64>,
    pub restore_delay_minutes: Option<i64>,
    pub standby: bool,
    pub disconnect_users: bool,
    /// Records of earlier releases lack these three.
    pub restore_threshold_minutes: Option<i64>,
    pub alert_enabled: Option<bool>,
    pub history_retention_minutes: Option<i64>,
    pub last_copied_file: Option<String>,
    pub last_copied: Option<String>,
    pub last_restored_file: Option<String>,
    pub last_restored: Option<String>,
    /// The last backup file that the primary reported. It is known only if this instance is the log shipping monitor
    /// server.
    pub last_backup_file: Option<String>,
    pub last_backup: Option<String>,
    pub copy_job: Option<String>,
    pub restore_job: Option<String>,
}

impl SavedLogShippingSecondary {
    pub fn settings(&self) -> LogShippingSecondarySettings {
        let default = LogShippingSecondarySettings::default();
        LogShippingSecondarySettings {
            standby: self.standby,
            disconnect_users: self.disconnect_users,
            restore_delay_minutes: self.restore_delay_minutes.unwrap_or(default.restore_delay_minutes),
            restore_threshold_minutes: self.restore_threshold_minutes.unwrap_or(default.restore_threshold_minutes),
            alert_enabled: self.alert_enabled.unwrap_or(default.alert_enabled),
            history_retention_minutes: self.history_retention_minutes.unwrap_or(default.history_retention_minutes),
            retention_minutes: self.retention_minutes,
        }
    }
}

/// Reads the record from msdb; `None` if the database is not a log shipping secondary on this instance.
pub async fn read(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
) -> Result<Option<SavedLogShippingSecondary>, Fault> {
    const SECONDARY: &str = "SELECT s.secondary_id, s.primary_server, s.primary_database, s.backup_source_directory, s.backup_destination_directory, \
         s.file_retention_period, s.copy_job_id, s.restore_job_id, s.last_copied_file, s.last_copied_date, d.restore_delay, \
         d.restore_mode, d.disconnect_users, d.last_restored_file, d.last_restored_date, \
         m.restore_threshold, m.threshold_alert_enabled, m.history_retention_period \
         FROM msdb.dbo.log_shipping_secondary_databases d \
         JOIN msdb.dbo.log_shipping_secondary s ON s.secondary_id = d.secondary_id \
         LEFT JOIN msdb.dbo.log_shipping_monitor_secondary m \
         ON m.secondary_id = d.secondary_id AND m.secondary_database = d.secondary_database WHERE d.secondary_database = @P1";
    const MONITOR: &str = "SELECT last_backup_file, last_backup_date FROM msdb.dbo.log_shipping_monitor_primary \
                           WHERE primary_server = @P1 AND primary_database = @P2";
    let rows = instance.rows(SECONDARY, &[database.into()]).await?;
    let Some(row) = rows.first() else { return Ok(None) };
    let mut record = SavedLogShippingSecondary {
        secondary_id: row.text("secondary_id").unwrap_or_default(),
        primary_server: row.text("primary_server").unwrap_or_default(),
        primary_database: row.text("primary_database").unwrap_or_default(),
        source: row.text("backup_source_directory").unwrap_or_default(),
        destination: row.text("backup_destination_directory").unwrap_or_default(),
        retention_minutes: row.int("file_retention_period"),
        restore_delay_minutes: row.int("restore_delay"),
        standby: row.flag("restore_mode").unwrap_or(false),
        disconnect_users: row.flag("disconnect_users").unwrap_or(false),
        restore_threshold_minutes: row.int("restore_threshold"),
        alert_enabled: row.flag("threshold_alert_enabled"),
        history_retention_minutes: row.int("history_retention_period"),
        last_copied_file: non_empty_text(row, "last_copied_file"),
        last_copied: non_empty_text(row, "last_copied_date"),
        last_restored_file: non_empty_text(row, "last_restored_file"),
        last_restored: non_empty_text(row, "last_restored_date"),
        last_backup_file: None,
        last_backup: None,
        copy_job: row.text("copy_job_id"),
        restore_job: row.text("restore_job_id"),
    };
    let primary = [record.primary_server.as_str().into(), record.primary_database.as_str().into()];
    if let Some(row) = instance.rows(MONITOR, &primary).await?.first() {
        record.last_backup_file = non_empty_text(row, "last_backup_file");
        record.last_backup = non_empty_text(row, "last_backup_date");
    }
    Ok(Some(record))
}

fn non_empty_text(row: &SqlServerRow, column: &str) -> Option<String> {
    row.text(column).filter(|text| !text.is_empty())
}

/// Loads the log shipping record that an earlier run of the failover group saved on this host. Returns `None` if there
/// is none, or in a dry run.
pub fn load_saved(
    context: &ActionContext,
    instance: &SqlServerInstanceSession<'_>,
    database: &str,
) -> Result<Option<SavedLogShippingSecondary>, Fault> {
    let Some(path) = path(context, instance, database) else { return Ok(None) };
    read_json(&path).map_err(|error| record_file_error(&path, &error.to_string()))
}

/// Saves the record and syncs it to disk.
pub fn save(
    context: &ActionContext,
    instance: &SqlServerInstanceSession<'_>,
    database: &str,
    record: &SavedLogShippingSecondary,
) -> Result<PathBuf, Fault> {
    let path = path(context, instance, database)
        .ok_or_else(|| record_file_error(&PathBuf::from("?"), "files are not available in a dry run"))?;
    write_json(&path, record).map_err(|error| record_file_error(&path, &error.to_string()))?;
    Ok(path)
}

/// Returns the path of the saved log shipping record, or `None` in a dry run.
pub(super) fn path(
    context: &ActionContext,
    instance: &SqlServerInstanceSession<'_>,
    database: &str,
) -> Option<PathBuf> {
    let name = format!("{}-{database}", instance.name());
    let plain: String = name
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() || matches!(c, '-' | '_') { c.to_ascii_lowercase() } else { '_' })
        .collect();
    // Add a digest of the original name to the file name. Otherwise two names could map to the same file once their
    // special characters are replaced.
    let digest = baton_model::digest::Digest::of(&name.to_lowercase()).0;
    Some(context.group_directory()?.join("log-shipping").join(format!("{plain}-{}.json", &digest[..8])))
}

pub(super) fn record_file_error(path: &Path, why: &str) -> Fault {
    Fault::new(
        btn::LOCAL_RECORD_IO,
        format!("cannot read or write the log shipping record {}: {why}", path.display()),
        "Free up disk space or repair the file, and retry.",
    )
}
