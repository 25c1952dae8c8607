//! Reads a database's state and restore position from the master and msdb databases of one SQL Server instance. Restore
//! actions use these read-only queries before and after each change.

use baton_model::outcome::Fault;
use serde::Serialize;

use super::{
    chain::{DatabaseRestorePosition, SqlServerLsn},
    instance::{SqlServerInstanceSession, read_guid},
};

/// The state of a database on one SQL Server instance, read from `sys.databases`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SqlServerDatabaseState {
    /// The `state_desc` value of the database, such as `ONLINE`, `RESTORING` or `RECOVERING`.
    pub state: String,
    /// Whether the database is in STANDBY mode, in which it is readable and accepts further log restores.
    pub standby: bool,
    /// Whether the database has joined an availability group.
    pub in_group: bool,
}

impl SqlServerDatabaseState {
    /// Whether further log backups can be restored.
    pub fn accepts_log_restores(&self) -> bool {
        self.state == "RESTORING" || (self.state == "ONLINE" && self.standby)
    }
    /// Whether the database is online and writable.
    pub fn is_writable(&self) -> bool {
        self.state == "ONLINE" && !self.standby
    }
    /// Formats the state for display.
    pub fn format_state(&self) -> String {
        match (self.standby, self.in_group) {
            (true, _) => format!("{} (standby)", self.state),
            (_, true) => format!("{} in an availability group", self.state),
            _ => self.state.clone(),
        }
    }
}

impl SqlServerInstanceSession<'_> {
    /// The database's state; `None` if the instance has no database of that name.
    pub async fn read_database_state(&mut self, database: &str) -> Result<Option<SqlServerDatabaseState>, Fault> {
        const SQL: &str = "SELECT state_desc, is_in_standby, replica_id FROM sys.databases WHERE name = @P1";
        let rows = self.rows(SQL, &[database.into()]).await?;
        Ok(rows.first().map(|row| SqlServerDatabaseState {
            state: row.text("state_desc").unwrap_or_default(),
            standby: row.flag("is_in_standby").unwrap_or(false),
            in_group: read_guid(row, "replica_id").is_some(),
        }))
    }

    /// As [`Self::read_database_state`], but a missing database is an error.
    pub async fn require_database(&mut self, database: &str) -> Result<SqlServerDatabaseState, Fault> {
        self.read_database_state(database).await?.ok_or_else(|| {
            let message = format!("SQL Server instance {} has no database {database}", self.label());
            Fault::new(
                btn::NO_SUCH_DATABASE,
                message,
                "Correct the database name or the connection, or restore the database first.",
            )
        })
    }

    /// Like [`Self::require_database`], but waits while the database is RECOVERING. A newly started instance recovers
    /// its databases one by one.
    pub async fn wait_until_recovered(&mut self, database: &str) -> Result<SqlServerDatabaseState, Fault> {
        const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(200);
        loop {
            let copy = self.require_database(database).await?;
            if copy.state != "RECOVERING" {
                return Ok(copy);
            }
            self.context().progress(format!("{database} is recovering"), None);
            if !self.context().sleep(POLL_INTERVAL).await {
                return Ok(copy);
            }
        }
    }

    /// Reads from msdb how far a database has been restored. Returns `None` if it was never restored or the restore
    /// history was deleted.
    ///
    /// The records of the log shipping jobs are not used, because they omit manual restores.
    pub async fn restore_state(&mut self, database: &str) -> Result<Option<DatabaseRestorePosition>, Fault> {
        const SQL: &str = "SELECT TOP (1) b.last_lsn, b.family_guid, b.last_recovery_fork_guid \
            FROM msdb.dbo.restorehistory r JOIN msdb.dbo.backupset b ON b.backup_set_id = r.backup_set_id \
            WHERE r.destination_database_name = @P1 AND r.restore_type IN ('D', 'I', 'L') \
            ORDER BY r.restore_history_id DESC";
        let rows = self.rows(SQL, &[database.into()]).await?;
        Ok(rows.first().and_then(|row| {
            Some(DatabaseRestorePosition {
                database: database.to_owned(),
                family: read_guid(row, "family_guid"),
                fork: read_guid(row, "last_recovery_fork_guid"),
                applied: SqlServerLsn(row.lsn("last_lsn")?),
            })
        }))
    }

    /// Like [`Self::restore_state`], but an unknown position is an error, because the log chain cannot be verified
    /// without it.
    pub async fn require_restore_state(&mut self, database: &str) -> Result<DatabaseRestorePosition, Fault> {
        self.restore_state(database).await?.ok_or_else(|| {
            let message = format!(
                "SQL Server instance {}: the last applied LSN of {database} is unknown: msdb has no restore \
                 history for it",
                self.label()
            );
            Fault::new(
                btn::NO_RESTORE_HISTORY,
                message,
                "Restore the database from a full backup (mssql.restore). The log chain cannot be verified \
                 without a known LSN.",
            )
        })
    }

    /// The GUID of the full backup that the database was last restored from.
    pub async fn restored_full_backup_id(&mut self, database: &str) -> Result<Option<String>, Fault> {
        const SQL: &str = "SELECT TOP (1) b.backup_set_uuid \
            FROM msdb.dbo.restorehistory r JOIN msdb.dbo.backupset b ON b.backup_set_id = r.backup_set_id \
            WHERE r.destination_database_name = @P1 AND r.restore_type = 'D' ORDER BY r.restore_history_id DESC";
        let rows = self.rows(SQL, &[database.into()]).await?;
        Ok(rows.first().and_then(|row| read_guid(row, "backup_set_uuid")))
    }

    /// Returns the finish time of the most recently restored backup, according to the clock of the server that took the
    /// backup.
    pub async fn restored_backup_finished(&mut self, database: &str) -> Result<Option<String>, Fault> {
        const SQL: &str = "SELECT TOP (1) b.backup_finish_date \
            FROM msdb.dbo.restorehistory r JOIN msdb.dbo.backupset b ON b.backup_set_id = r.backup_set_id \
            WHERE r.destination_database_name = @P1 ORDER BY r.restore_history_id DESC";
        let rows = self.rows(SQL, &[database.into()]).await?;
        Ok(rows.first().and_then(|row| row.text("backup_finish_date")))
    }
}
