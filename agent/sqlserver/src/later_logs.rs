//! `mssql.ag.apply_logs`: restores the log backups that the replicas have taken since a secondary database was restored,
//! as Microsoft's "Prepare a secondary database" requires before it joins.

use std::collections::BTreeMap;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::{mssql::AgApplyLogsParams, sql::Connection},
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use super::{
    chain::{
        BackupFileContents, BackupSetHeader, DatabaseRestorePosition, LogBackupChainStatus, SqlServerLsn,
        plan_log_restore,
    },
    instance::{MultiStatementProgress, SqlServerInstanceSession, read_guid},
    restoring::restore_log,
    sessions::KilledSessions,
};
use crate::SqlServer;

#[async_trait]
impl HostAction<SqlServer> for AgApplyLogsParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        Ok(match find_later_logs(&mut instance, &self.replicas, &self.database).await?.len() {
            0 => DryRunObservation::InPlace { note: format!("{} needs no further log backup", self.database) },
            count => DryRunObservation::Differs { change: format!("{}: restore {count} log backups", self.database) },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let applied = apply(&self.connection, &self.replicas, &self.database, context).await?;
        let summary = format!("{}: {applied} later log backups were restored", self.database);
        Ok(ActionSuccess::changed_if(applied > 0, summary, json!({ "applied": applied })))
    }
}

/// Returns the number of restored backups.
pub async fn apply(
    connection: &Connection,
    replicas: &[Connection],
    database: &str,
    context: &ActionContext,
) -> Result<usize, ActionFailure> {
    let mut instance = SqlServerInstanceSession::open(connection, context).await?;
    let logs = find_later_logs(&mut instance, replicas, database).await?;

    for (done, header) in logs.iter().enumerate() {
        let part = MultiStatementProgress { done, total: logs.len() };
        restore_log(&mut instance, database, &header.file, header, part, &mut KilledSessions::default()).await?;
    }
    Ok(logs.len())
}

async fn find_later_logs(
    instance: &mut SqlServerInstanceSession<'_>,
    replicas: &[Connection],
    database: &str,
) -> Result<Vec<BackupSetHeader>, Fault> {
    let copy = instance.read_database_state(database).await?;
    if !copy.is_some_and(|copy| copy.accepts_log_restores() && !copy.in_group) {
        return Ok(Vec::new());
    }
    let Some(restored) = instance.restore_state(database).await? else { return Ok(Vec::new()) };

    let mut recorded = BTreeMap::new();
    for replica in replicas {
        // If an unreachable replica has a backup that is needed, the chain has a gap, or the join fails.
        match read_history(replica, &restored, instance.context()).await {
            Ok(found) => recorded.extend(found),
            Err(fault) => instance.context().output().line(format!("backup history skipped: {}", fault.message)),
        }
    }

    let mut files = Vec::new();
    for path in recorded.keys() {
        let unreadable = || BackupFileContents::Unreadable { file: path.clone(), reason: String::new() };
        files.push(instance.headers(path, path).await?.unwrap_or_else(unreadable));
    }

    let problem = match plan_log_restore(&restored, &files, recorded.into_values().max()).verdict {
        LogBackupChainStatus::UpToDate => return Ok(Vec::new()),
        LogBackupChainStatus::Apply(logs) => return Ok(logs),
        LogBackupChainStatus::Gap(gap) => gap.to_string(),
        LogBackupChainStatus::Damaged(header) => format!("{} is damaged", header.location()),
    };
    Err(Fault::new(
        btn::LOG_CHAIN_BROKEN,
        format!("{}: {database} needs the log backups that were taken since its restore: {problem}", instance.label()),
        "Make that backup readable at the same path on this instance, and retry. Or suspend the scheduled log \
         backups, and start the run again.",
    ))
}

/// Returns the path and last LSN of each log backup that continues the restored database's recovery fork.
async fn read_history(
    replica: &Connection,
    restored: &DatabaseRestorePosition,
    context: &ActionContext,
) -> Result<Vec<(String, SqlServerLsn)>, Fault> {
    let sql = format!(
        "SELECT m.physical_device_name, b.last_lsn, b.last_recovery_fork_guid FROM msdb.dbo.backupset b \
         JOIN msdb.dbo.backupmediafamily m ON m.media_set_id = b.media_set_id \
         WHERE b.database_name = @P1 AND b.type = 'L' AND b.last_lsn > {} ORDER BY b.last_lsn",
        restored.applied
    );
    let mut instance = SqlServerInstanceSession::open(replica, context).await?;
    let rows = instance.rows(&sql, &[restored.database.as_str().into()]).await?;

    let same_fork = rows.iter().filter(|row| read_guid(row, "last_recovery_fork_guid") == restored.fork);
    Ok(same_fork
        .filter_map(|row| Some((row.text("physical_device_name")?, SqlServerLsn(row.lsn("last_lsn")?))))
        .collect())
}
