//! The `mssql.restore` action, which restores a database from a full backup and the log backups that follow it.
//!
//! The log chain is checked before anything is restored. A database that may be in use is replaced only if the runbook
//! allows it and no session is connected. A database that was restored from these same files and then brought online is
//! never replaced, because later writes would be lost.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, BindAction, HostAction};
use baton_model::{
    action::mssql::{MssqlRestoreParams, RestoreRecoveryMode},
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};

use super::{
    chain::{
        BackupFileContents, BackupSetHeader, DatabaseRestorePosition, LogBackupChainStatus, SkippedBackup,
        SqlServerLsn, newest_full_backup, plan_log_restore,
    },
    database_copy::SqlServerDatabaseState,
    instance::{MultiStatementProgress, SqlServerInstanceSession},
    log_shipping::{apply::gap_error, format_skipped, skipped_json},
    owner::{self, OwnedDatabases},
    restoring,
    sessions::KilledSessions,
};
use crate::SqlServer;

impl BindAction<SqlServer> for MssqlRestoreParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        if self.paths.is_empty() {
            return Err(Fault::new(
                btn::INVALID_PARAMS,
                "invalid parameters for mssql.restore: \"paths\" is empty",
                "List the backup files in \"paths\".",
            ));
        }
        if self.leave_out_unproven && self.then == RestoreRecoveryMode::Recovery {
            let message = "mssql.restore: \"leave_out_unproven\" cannot be combined with \"then: recovery\", because the \
         database could come online with data missing and no error";
            return Err(Fault::new(
                btn::INVALID_PARAMS,
                message,
                "Use \"leave_out_unproven\" only with \"then: norecovery\".",
            ));
        }
        Ok(Box::new(SqlServerRestoreAction(self.clone())))
    }
}

struct SqlServerRestoreAction(MssqlRestoreParams);

impl std::ops::Deref for SqlServerRestoreAction {
    type Target = MssqlRestoreParams;
    fn deref(&self) -> &MssqlRestoreParams {
        &self.0
    }
}

/// The verified backup chain, and how far the database has been restored along it.
struct RestoreChainProgress {
    full: BackupSetHeader,
    logs: Vec<BackupSetHeader>,
    /// The log backups that are left out because they cannot be verified to continue the chain.
    skipped: Vec<SkippedBackup>,
    copy: Option<SqlServerDatabaseState>,
    restored: Option<DatabaseRestorePosition>,
    /// Whether the existing database was restored from the full backup that starts this chain.
    from_same_backup: bool,
}

impl RestoreChainProgress {
    fn end_lsn(&self) -> SqlServerLsn {
        self.logs.last().map_or(self.full.last, |header| header.last)
    }
    fn applied(&self) -> Option<SqlServerLsn> {
        self.restored.as_ref().filter(|_| self.from_same_backup).map(|current| current.applied)
    }
    /// Whether the database was restored from these files and accepts further log restores.
    fn can_continue(&self) -> bool {
        self.from_same_backup && self.copy.as_ref().is_some_and(|copy| copy.accepts_log_restores() && !copy.in_group)
    }
}

impl SqlServerRestoreAction {
    async fn read_snapshot(&self, instance: &mut SqlServerInstanceSession<'_>) -> Result<RestoreChainProgress, Fault> {
        let mut files = Vec::with_capacity(self.paths.len());
        for path in &self.paths {
            match instance.headers(path, path).await? {
                Some(BackupFileContents::Sets(sets)) => files.push(BackupFileContents::Sets(sets)),
                Some(BackupFileContents::Unreadable { reason, .. }) => {
                    return Err(unusable_file_error(instance, path, &reason));
                }
                None => return Err(unusable_file_error(instance, path, "the server cannot open it (3201)")),
            }
        }
        let full =
            newest_full_backup(&self.database, &files).cloned().ok_or_else(|| self.no_full_backup_error(&files))?;
        let start = DatabaseRestorePosition {
            database: self.database.clone(),
            family: full.family.clone(),
            fork: full.fork.clone(),
            applied: full.last,
        };
        let mut skipped = Vec::new();
        let logs = loop {
            let gap = match plan_log_restore(&start, &files, None).verdict {
                LogBackupChainStatus::UpToDate => break Vec::new(),
                LogBackupChainStatus::Apply(headers) => break headers,
                LogBackupChainStatus::Gap(gap) => gap,
                LogBackupChainStatus::Damaged(header) => {
                    let message = format!(
                        "cannot restore database {}: {} is damaged; nothing was restored",
                        self.database,
                        header.location()
                    );
                    return Err(Fault::new(btn::BACKUP_DAMAGED, message, "Use another copy of the backup file."));
                }
            };
            let unproven = gap.other_fork().filter(|log| self.leave_out_unproven && !log.damaged);
            let Some(unproven) = unproven else {
                let mut fault = gap_error(&self.database, &gap);
                fault.message.push_str(&format_skipped(&skipped));
                return Err(fault);
            };
            let fork = unproven.first_fork.as_deref().unwrap_or_default();
            let reason = format!(
                "it begins in recovery fork {fork}, and cannot be verified to continue from LSN {}",
                gap.needed
            );
            skipped.push(SkippedBackup { place: unproven.location(), why: reason });
            for contents in &mut files {
                if let BackupFileContents::Sets(sets) = contents {
                    sets.retain(|header| header != unproven);
                }
            }
        };
        let copy = instance.read_database_state(&self.database).await?;
        let (current, from) = match &copy {
            Some(_) => {
                (instance.restore_state(&self.database).await?, instance.restored_full_backup_id(&self.database).await?)
            }
            // The database does not exist, so ignore any restore history that msdb kept from a dropped database of the
            // same name.
            None => (None, None),
        };
        let from_same_backup = match (&from, &full.set) {
            (Some(from), Some(set)) => from == set,
            _ => false,
        };
        Ok(RestoreChainProgress { full, logs, skipped, copy, restored: current, from_same_backup })
    }

    /// Reads the database's state again, and returns a new snapshot with the same backup chain.
    async fn refresh_snapshot(
        &self,
        snapshot: RestoreChainProgress,
        instance: &mut SqlServerInstanceSession<'_>,
    ) -> Result<RestoreChainProgress, Fault> {
        let copy = instance.read_database_state(&self.database).await?;
        let current = instance.restore_state(&self.database).await?;
        let from_same_backup =
            snapshot.full.set.is_some() && instance.restored_full_backup_id(&self.database).await? == snapshot.full.set;
        Ok(RestoreChainProgress { copy, restored: current, from_same_backup, ..snapshot })
    }

    fn no_full_backup_error(&self, files: &[BackupFileContents]) -> Fault {
        let sets = files.iter().flat_map(|contents| match contents {
            BackupFileContents::Sets(sets) => sets.as_slice(),
            BackupFileContents::Unreadable { .. } => &[],
        });
        let descriptions: Vec<String> = sets
            .map(|header| {
                let damaged = if header.damaged { ", damaged" } else { "" };
                format!("{} ({:?} of {}{damaged})", header.location(), header.kind, header.database)
            })
            .collect();
        let message = format!(
            "none of the files contains an undamaged full backup of {}: {}",
            self.database,
            descriptions.join(", ")
        );
        Fault::new(btn::NO_FULL_BACKUP, message, "Add a full backup of that database to \"paths\".")
    }

    /// Whether the database is in the desired state.
    fn is_restored(&self, snapshot: &RestoreChainProgress) -> bool {
        let Some(copy) = &snapshot.copy else { return false };
        let complete = snapshot.applied().is_some_and(|applied| applied >= snapshot.end_lsn());
        complete
            && match self.then {
                // A database that has joined an availability group after its restore also counts as restored, although
                // it is no longer RESTORING.
                RestoreRecoveryMode::Norecovery => copy.accepts_log_restores() || copy.in_group,
                RestoreRecoveryMode::Recovery => copy.is_writable(),
            }
    }

    /// Checks that the existing database may be overwritten.
    async fn check_overwrite(
        &self,
        snapshot: &RestoreChainProgress,
        instance: &mut SqlServerInstanceSession<'_>,
    ) -> Result<(), Fault> {
        let Some(copy) = snapshot.copy.as_ref().filter(|_| !snapshot.can_continue()) else { return Ok(()) };
        let (label, database) = (instance.label(), &self.database);
        if copy.in_group {
            let message = format!(
                "SQL Server instance {label}: cannot overwrite {database}: it has joined an availability \
                 group (error 3104)"
            );
            return Err(Fault::new(
                btn::DATABASE_IN_AG,
                message,
                "To overwrite this replica, remove it from the availability group first (mssql.ag.leave).",
            ));
        }
        if snapshot.from_same_backup && !copy.accepts_log_restores() {
            let message = format!(
                "{label}: cannot overwrite {database}: it is {} and was restored from this same backup \
                 ({}). Any writes since that restore would be lost",
                copy.format_state(),
                snapshot.full.location()
            );
            return Err(Fault::new(
                btn::RESTORE_DISCARDS_WRITES,
                message,
                "Drop the database manually if it is no longer needed, or take a newer backup.",
            ));
        }
        let other = snapshot.restored.as_ref().is_some_and(|current| {
            current.family.is_some() && snapshot.full.family.is_some() && current.family != snapshot.full.family
        });
        // Check whether the database has already been restored to a later LSN than these backup files reach.
        // Overwriting it would lose those later transactions.
        let further =
            snapshot.restored.as_ref().map(|current| current.applied).filter(|applied| *applied > snapshot.end_lsn());
        if !self.replace && (!copy.accepts_log_restores() || other || further.is_some()) {
            let beyond = further
                .map(|applied| format!(", restored to LSN {applied}, but the files only reach {}", snapshot.end_lsn()))
                .unwrap_or_default();
            let message = format!("{label}: database {database} already exists and is {}{beyond}", copy.format_state());
            return Err(Fault::new(
                btn::DATABASE_EXISTS,
                message,
                "Set \"replace: true\" to overwrite it with the backup.",
            ));
        }
        let sessions = instance.connected_sessions(database).await?;
        if !sessions.is_empty() {
            return Err(restoring::in_use_error(&label, database, &sessions));
        }
        Ok(())
    }

    fn describe_plan(&self, snapshot: &RestoreChainProgress) -> String {
        let then = match self.then {
            RestoreRecoveryMode::Norecovery => "left restoring",
            RestoreRecoveryMode::Recovery => "brought online",
        };
        let current = snapshot.copy.as_ref().map_or("absent".to_owned(), |copy| copy.format_state());
        format!(
            "restore {} ({current}) from {} and {} log backups to LSN {}, {then}{}",
            self.database,
            snapshot.full.location(),
            snapshot.logs.len(),
            snapshot.end_lsn(),
            format_skipped(&snapshot.skipped)
        )
    }

    fn describe_restored(&self, snapshot: &RestoreChainProgress) -> String {
        format!("{} is restored to LSN {}{}", self.database, snapshot.end_lsn(), format_skipped(&snapshot.skipped))
    }

    fn result_data(&self, snapshot: &RestoreChainProgress) -> Value {
        json!({ "full": snapshot.full.location(), "logs": snapshot.logs.len(), "left_out": skipped_json(&snapshot.skipped), "lsn": snapshot.end_lsn(), "finished": snapshot.full.finished })
    }
}

fn unusable_file_error(instance: &SqlServerInstanceSession<'_>, path: &str, reason: &str) -> Fault {
    let message = format!("{}: cannot use backup file {path}: {reason}", instance.label());
    Fault::new(
        btn::BACKUP_UNREADABLE,
        message,
        "Check that the file exists, is complete, and is readable by the SQL Server service account.",
    )
}

/// The action is safe to retry, because a retry continues from the restore position recorded in msdb.
#[async_trait]
impl HostAction for SqlServerRestoreAction {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        let snapshot = self.read_snapshot(&mut instance).await?;
        if self.is_restored(&snapshot) {
            return Ok(DryRunObservation::InPlace { note: self.describe_restored(&snapshot) });
        }
        let refused = self.check_overwrite(&snapshot, &mut instance).await.err();
        let refused = refused.map(|fault| format!("; this will be refused: {}", fault.message)).unwrap_or_default();
        Ok(DryRunObservation::Differs { change: format!("{}{refused}", self.describe_plan(&snapshot)) })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        let snapshot = self.read_snapshot(&mut instance).await?;
        if self.is_restored(&snapshot) {
            return Ok(ActionSuccess::unchanged(self.describe_restored(&snapshot), self.result_data(&snapshot)));
        }
        self.check_overwrite(&snapshot, &mut instance).await?;
        for skipped_file in &snapshot.skipped {
            context.output().line(format!("skipped {}: {}", skipped_file.place, skipped_file.why));
        }
        let all = 1 + snapshot.logs.len();
        let mut killed = KilledSessions::default();
        if !snapshot.can_continue() {
            let part = MultiStatementProgress { done: 0, total: all };
            restoring::restore_full(
                &mut instance,
                &self.database,
                &snapshot.full.file,
                &snapshot.full,
                self.replace,
                part,
            )
            .await?;
        }
        for (number, header) in snapshot.logs.iter().enumerate() {
            let applied = instance.restore_state(&self.database).await?.map(|current| current.applied);
            if applied.is_some_and(|applied| applied >= header.last) {
                continue;
            }
            if context.is_cancelled() {
                let message = format!(
                    "database {}: the step was interrupted after restoring {number} of {} log backups",
                    self.database,
                    snapshot.logs.len()
                );
                return Err(restoring::interrupted_failure(message));
            }
            let part = MultiStatementProgress { done: number + 1, total: all };
            restoring::restore_log(&mut instance, &self.database, &header.file, header, part, &mut killed).await?;
        }
        if self.then == RestoreRecoveryMode::Recovery {
            restoring::recover(&mut instance, &self.database, &mut killed).await?;
        }
        let snapshot = self.refresh_snapshot(snapshot, &mut instance).await.map_err(ActionFailure::UnknownOutcome)?;
        let state = snapshot.copy.as_ref().map_or("absent".to_owned(), |copy| copy.format_state());
        let summary = format!(
            "{} was restored from {} and {} log backups to LSN {}, and is {state}{}",
            self.database,
            snapshot.full.location(),
            snapshot.logs.len(),
            snapshot.end_lsn(),
            format_skipped(&snapshot.skipped)
        );
        if !self.is_restored(&snapshot) {
            let applied =
                snapshot.restored.as_ref().map_or("unknown".to_owned(), |current| current.applied.to_string());
            let message = format!(
                "{}: the database is not in the expected state after the restore ({summary}); the last applied \
             LSN is {applied}",
                instance.label()
            );
            return Err(
                Fault::new(btn::RESTORE_NOT_RECORDED, message, "Check msdb.dbo.restorehistory, then retry.").into()
            );
        }

        let owner = match self.then {
            RestoreRecoveryMode::Recovery => {
                owner::restore(&self.connection, OwnedDatabases::Named(&self.database), context).await
            }
            RestoreRecoveryMode::Norecovery => String::new(),
        };
        Ok(ActionSuccess { summary: summary + &owner, data: self.result_data(&snapshot), changed: None })
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        let mut instance = SqlServerInstanceSession::open(&self.connection, context).await?;
        let snapshot = self.read_snapshot(&mut instance).await?;
        Ok(self.result_data(&snapshot))
    }
}
