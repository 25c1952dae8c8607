//! The contents of an instance's `msdb` system database: backup and restore history, and the log shipping configuration
//! and jobs.
//!
//! History entries remain after their database is dropped. As in SQL Server, a restore copies the backup's header rows
//! into the `msdb` of the restoring instance.

use super::log::Guid;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct MsdbDatabaseState {
    pub backups: Vec<BackupSet>,
    pub restores: Vec<RestoreHistoryEntry>,
    pub shipped_from: Vec<LogShippingPrimary>,
    /// The log shipping configuration for which this instance is the secondary. Each entry names one source primary,
    /// and the local databases that its log backups are restored to.
    pub shipped_to: Vec<LogShippingSecondary>,
    pub history: Vec<LogShippingHistoryEntry>,
    pub jobs: Vec<SqlAgentJob>,
    /// The job that raises log shipping's alerts.
    pub alert_job: Option<Guid>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BackupSet {
    pub id: i32,
    pub set: Guid,
    pub media_set: i32,
    pub position: i32,
    pub first: i128,
    pub last: i128,
    pub checkpoint: i128,
    pub database_backup: i128,
    pub started: i64,
    pub finished: i64,
    /// The backup type: `D` (full), `I` (differential) or `L` (log).
    pub kind: char,
    pub database: String,
    pub server: String,
    pub copy_only: bool,
    pub begins_log_chain: bool,
    pub force_offline: bool,
    pub first_fork: Guid,
    pub last_fork: Guid,
    pub fork_point: Option<i128>,
    pub family: Guid,
    pub recovery_model: String,
    pub size: i64,
    pub device: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RestoreHistoryEntry {
    pub id: i32,
    pub at: i64,
    pub database: String,
    pub user: String,
    pub backup: Option<i32>,
    pub kind: char,
    pub replace: bool,
    pub recovery: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LogShippingPrimary {
    pub id: Guid,
    pub database: String,
    pub backup_directory: String,
    pub backup_share: String,
    pub retention_minutes: i32,
    pub backup_job: Guid,
    pub backup_job_name: String,
    pub monitor: String,
    pub last_backup_file: Option<String>,
    pub last_backup: Option<i64>,
    pub threshold_minutes: i32,
    #[serde(default)]
    pub is_alert_disabled: bool,
    pub history_retention_minutes: i32,
    pub secondaries: Vec<(String, String)>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LogShippingSecondary {
    pub id: Guid,
    pub primary_server: String,
    pub primary_database: String,
    pub source_directory: String,
    pub destination_directory: String,
    pub retention_minutes: i32,
    pub copy_job: Guid,
    pub restore_job: Guid,
    pub copy_job_name: String,
    pub restore_job_name: String,
    pub monitor: String,
    pub last_copied_file: Option<String>,
    pub last_copied: Option<i64>,
    pub databases: Vec<LogShippingSecondaryDatabase>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LogShippingSecondaryDatabase {
    pub name: String,
    pub restore_delay_minutes: i32,
    pub restore_all: bool,
    pub standby: bool,
    pub disconnect_users: bool,
    pub restore_threshold_minutes: i32,
    #[serde(default)]
    pub is_alert_disabled: bool,
    pub history_retention_minutes: i32,
    pub last_restored_file: Option<String>,
    pub last_restored: Option<i64>,
    pub last_restored_latency_minutes: i32,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LogShippingHistoryEntry {
    pub agent: Guid,
    /// The kind of log shipping job: 0 for backup, 1 for copy, 2 for restore.
    pub kind: u8,
    pub session: i32,
    pub database: String,
    pub status: u8,
    pub at: i64,
    pub message: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SqlAgentJob {
    pub id: Guid,
    pub name: String,
    pub enabled: bool,
    pub what: LogShippingJobKind,
    pub created: i64,
    /// The ids of the job's schedules. Schedules never trigger a run in the simulator.
    pub schedules: Vec<i32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogShippingJobKind {
    /// The backup job of a log shipping primary, identified by database name.
    Backup(String),
    /// The copy job of a log shipping secondary, identified by the secondary's id.
    Copy(Guid),
    Restore(Guid),
}

impl MsdbDatabaseState {
    /// Ids follow the last row and not the number of rows, because the history of a database can be deleted.
    pub fn next_backup_id(&self) -> i32 {
        self.backups.last().map_or(0, |last| last.id) + 1
    }

    pub fn next_restore_id(&self) -> i32 {
        self.restores.last().map_or(0, |last| last.id) + 1
    }

    pub fn secondary_of(&self, database: &str) -> Option<(&LogShippingSecondary, &LogShippingSecondaryDatabase)> {
        self.shipped_to.iter().find_map(|secondary| {
            let found = secondary.databases.iter().find(|one| one.name.eq_ignore_ascii_case(database))?;
            Some((secondary, found))
        })
    }
}
