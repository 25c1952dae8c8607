//! `mssql.log_shipping.apply`: restores all available log backups in LSN order.
//!
//! The whole chain is checked before the first RESTORE, and a gap fails the task with nothing restored. Progress is not
//! stored here: the last applied LSN is always read from msdb, also after a crash or an error.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, BindAction, HostAction};
use baton_model::{
    action::mssql::LogShippingApplyParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};

use super::{
    super::{
        chain::{
            BackupSetHeader, DatabaseRestorePosition, LogBackupChainStatus, LogChainGap, LogRestorePlan, SqlServerLsn,
            plan_log_restore,
        },
        database_copy::SqlServerDatabaseState,
        instance::{MultiStatementProgress, SqlServerInstanceSession, server_path},
        restoring,
        sessions::KilledSessions,
    },
    directory, format_skipped,
    recovery_marker::reject_manual_recovery,
    skipped_json, truncated_list_json,
};
use crate::SqlServer;

impl BindAction<SqlServer> for LogShippingApplyParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        let until = match self.until_lsn.as_deref().map(str::trim).filter(|text| !text.is_empty()) {
            Some(text) => Some(SqlServerLsn::parse(text).ok_or_else(|| {
                Fault::new(
                    btn::INVALID_UNTIL_LSN,
                    format!("invalid parameter until_lsn: {text:?} is not a valid LSN"),
                    "Use digits only, as RESTORE HEADERONLY prints it.",
                )
            })?),
            None => None,
        };
        Ok(Box::new(ApplyLogBackupsAction { parameters: self.clone(), until }))
    }
}

struct ApplyLogBackupsAction {
    parameters: LogShippingApplyParams,
    until: Option<SqlServerLsn>,
}

struct LogRestoreStateAndPlan {
    copy: SqlServerDatabaseState,
    restored: DatabaseRestorePosition,
    plan: LogRestorePlan,
}

impl ApplyLogBackupsAction {
    fn server_directory(&self) -> &str {
        self.parameters.directory_at_server.as_deref().unwrap_or(&self.parameters.directory)
    }

    async fn read_snapshot(
        &self,
        instance: &mut SqlServerInstanceSession<'_>,
        context: &ActionContext,
    ) -> Result<LogRestoreStateAndPlan, Fault> {
        let LogShippingApplyParams { database, directory, .. } = &self.parameters;
        let copy = instance.require_database(database).await?;
        let restored = instance.require_restore_state(database).await?;
        reject_manual_recovery(instance, &copy, &restored)?;
        let directory_path = context.allowed_path(directory).await?.to_string_lossy().into_owned();
        let entries = directory::list(&directory_path, context).await.map_err(|reason| {
            let message = format!("cannot read directory {directory}: {reason}");
            Fault::new(
                btn::AGENT_LACKS_DIRECTORY,
                message,
                "Correct \"directory\", or give the agent's user read access to it.",
            )
        })?;
        let files = directory::read_headers(instance, self.server_directory(), &entries, context).await?;
        Ok(LogRestoreStateAndPlan { copy, plan: plan_log_restore(&restored, &files, self.until), restored })
    }

    /// Returns the log backups to restore, in order. Fails if the chain has a gap or a damaged backup, or if the
    /// database accepts no more log restores.
    fn backups_to_apply(&self, snapshot: &LogRestoreStateAndPlan, label: &str) -> Result<Vec<BackupSetHeader>, Fault> {
        let database = &self.parameters.database;
        match &snapshot.plan.verdict {
            LogBackupChainStatus::UpToDate => Ok(Vec::new()),
            LogBackupChainStatus::Apply(_) if !snapshot.copy.accepts_log_restores() => {
                let message = format!(
                    "cannot apply log backups on {label}: {database} is {} and accepts no further log \
                     restores; backups not applied: {}",
                    snapshot.copy.format_state(),
                    self.describe_plan(snapshot)
                );
                Err(Fault::new(
                    btn::RECOVERED_TOO_EARLY,
                    message,
                    "The database was recovered before all log backups were applied. Restore it again from \
                     a full backup.",
                ))
            }
            LogBackupChainStatus::Apply(headers) => Ok(headers.clone()),
            LogBackupChainStatus::Gap(gap) => Err(gap_error(database, gap)),
            LogBackupChainStatus::Damaged(header) => {
                let message = format!(
                    "cannot apply log backups to database {database}: {} (LSN {} to {}) is damaged",
                    header.location(),
                    header.first,
                    header.last
                );
                Err(Fault::new(
                    btn::BACKUP_DAMAGED,
                    format!("{message}; nothing was restored"),
                    "Copy the file again from its source.",
                ))
            }
        }
    }

    fn describe_plan(&self, snapshot: &LogRestoreStateAndPlan) -> String {
        match &snapshot.plan.verdict {
            LogBackupChainStatus::UpToDate => format!("no log backups beyond LSN {}", snapshot.restored.applied),
            LogBackupChainStatus::Apply(headers) => {
                let (first, last) = (headers.first().expect("not empty"), headers.last().expect("not empty"));
                format!(
                    "{} log backups, {} to {} (LSN {} to {})",
                    headers.len(),
                    first.location(),
                    last.location(),
                    snapshot.restored.applied,
                    last.last
                )
            }
            LogBackupChainStatus::Gap(gap) => format!("gap in the log chain: {gap}"),
            LogBackupChainStatus::Damaged(header) => format!("{} is damaged", header.location()),
        }
    }

    fn result_data(
        &self,
        from: SqlServerLsn,
        to: SqlServerLsn,
        applied: &[BackupSetHeader],
        plan: &LogRestorePlan,
    ) -> Value {
        let to_json = |header: &BackupSetHeader| json!({ "file": header.location(), "first_lsn": header.first, "last_lsn": header.last });
        json!({
            "from_lsn": from, "lsn": to, "applied": truncated_list_json(applied.iter().map(to_json).collect()),
            "applied_before": plan.applied_before, "left_out": skipped_json(&plan.skipped),
        })
    }
}

/// Builds the error for a gap in the log backup chain. It names the files and LSNs before and after the gap.
pub fn gap_error(database: &str, gap: &LogChainGap) -> Fault {
    let message = format!(
        "cannot apply log backups to database {database}: {gap}. A log backup that includes LSN {} is \
         needed; nothing was restored",
        gap.needed
    );
    let remedy = match gap.other_fork() {
        Some(_) => {
            "Find the log backup that begins in the restored database's recovery fork. If there is none, \
             start again from a full backup taken after the primary's last recovery. If the primary is \
             lost, you can bring the database online only by losing the later transactions."
        }
        None => {
            "Find the missing backup (in the primary's backup directory, on the share or on tape), put it \
             in the directory, and retry. Manually restoring a later differential backup WITH NORECOVERY \
             also closes the gap. Otherwise the database can only be brought online by losing the log after \
             the gap."
        }
    };
    Fault::new(btn::LOG_CHAIN_BROKEN, message, remedy)
}

/// The action is safe to retry, because a retry continues from the last applied LSN.
#[async_trait]
impl HostAction for ApplyLogBackupsAction {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut instance = SqlServerInstanceSession::open(&self.parameters.connection, context).await?;
        let snapshot = self.read_snapshot(&mut instance, context).await?;
        let skipped = format_skipped(&snapshot.plan.skipped);
        Ok(if self.backups_to_apply(&snapshot, &instance.label())?.is_empty() {
            let (database, applied) = (&self.parameters.database, snapshot.restored.applied);
            DryRunObservation::InPlace {
                note: format!("{database}: all log backups are applied, up to LSN {applied}{skipped}"),
            }
        } else {
            DryRunObservation::Differs { change: format!("apply {}{skipped}", self.describe_plan(&snapshot)) }
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut instance = SqlServerInstanceSession::open(&self.parameters.connection, context).await?;
        let snapshot = self.read_snapshot(&mut instance, context).await?;
        for skipped in &snapshot.plan.skipped {
            context.output().line(format!("skipped {}: {}", skipped.place, skipped.why));
        }
        // This call detects any gap in the log backup chain, before the first RESTORE is run.
        let headers = self.backups_to_apply(&snapshot, &instance.label())?;
        let database = &self.parameters.database;
        let mut killed = KilledSessions::default();
        if !headers.is_empty() && snapshot.copy.standby {
            instance.kill_sessions_once(database, &mut killed).await?;
        }
        for (done, header) in headers.iter().enumerate() {
            if context.is_cancelled() {
                let message = format!(
                    "database {database}: the step was interrupted after applying {done} of {} log backups",
                    headers.len()
                );
                return Err(restoring::interrupted_failure(message));
            }
            let (path, part) = (
                server_path(self.server_directory(), &header.file),
                MultiStatementProgress { done, total: headers.len() },
            );
            restoring::restore_log(&mut instance, database, &path, header, part, &mut killed).await?;
        }
        let now = instance.require_restore_state(database).await?.applied;
        let readers = killed.format_suffix("reader sessions killed");
        Ok(ActionSuccess::changed_if(
            !headers.is_empty(),
            format!(
                "{database}: {} log backups were applied, LSN {} to {now}{}{readers}",
                headers.len(),
                snapshot.restored.applied,
                format_skipped(&snapshot.plan.skipped)
            ),
            self.result_data(snapshot.restored.applied, now, &headers, &snapshot.plan),
        ))
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        let mut instance = SqlServerInstanceSession::open(&self.parameters.connection, context).await?;
        let snapshot = self.read_snapshot(&mut instance, context).await?;
        Ok(self.result_data(snapshot.restored.applied, snapshot.restored.applied, &[], &snapshot.plan))
    }
}
