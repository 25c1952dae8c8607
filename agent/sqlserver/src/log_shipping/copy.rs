//! The `mssql.log_shipping.copy` action, which copies missing log backups from the network share to the secondary's
//! directory.
//!
//! Backups are compared by header and LSN, because file names and dates are unreliable. Each file is first copied to a
//! name that ends in `.baton-copy`. It is renamed once it is synced to disk and its content and header match the
//! source. If SQL Server cannot access the share, the headers are read from the copied files instead.

use std::collections::BTreeSet;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::mssql::LogShippingCopyParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};

use super::{
    super::{
        chain::{
            BackupFileContents, BackupSetHeader, DatabaseRestorePosition, SkippedBackup, SqlServerLsn, check_log_backup,
        },
        instance::{SqlServerInstanceSession, server_path},
        restoring,
    },
    directory::{self, BackupDirectoryEntry, PARTIAL_COPY_SUFFIX, skip_reason},
    format_skipped,
    record::{self, SavedLogShippingSecondary},
    recovery_marker::reject_manual_recovery,
    skipped_json, truncated_list_json,
};
use crate::SqlServer;

mod transfer;

use transfer::BackupTransferPaths;

/// Identifies a log backup independently of its file name.
type LogBackupId = (Option<String>, SqlServerLsn, SqlServerLsn);

fn log_backup_id(header: &BackupSetHeader) -> LogBackupId {
    (header.set.clone(), header.first, header.last)
}

/// The backup files on the network share and in the secondary's local directory.
struct LogBackupInventory {
    restored: DatabaseRestorePosition,
    /// The backup sets in the secondary's directory.
    present: BTreeSet<LogBackupId>,
    destination: Vec<(BackupDirectoryEntry, BackupFileContents)>,
    /// The files on the share, or why it cannot be read.
    source: Result<Vec<BackupDirectoryEntry>, String>,
    record: Option<SavedLogShippingSecondary>,
}

/// Whether the secondary needs a file from the share.
enum LogBackupCopyDecision {
    Needed(Vec<BackupSetHeader>),
    Applied,
    Present,
    Skip(String),
}

impl LogBackupInventory {
    fn decide_copy(&self, contents: &BackupFileContents) -> LogBackupCopyDecision {
        let sets = match contents {
            BackupFileContents::Unreadable { reason, .. } => return LogBackupCopyDecision::Skip(reason.clone()),
            BackupFileContents::Sets(sets) => sets,
        };
        let (ours, foreign): (Vec<_>, Vec<_>) =
            sets.iter().partition(|header| check_log_backup(&self.restored, header).is_ok());
        if ours.is_empty() {
            let reason = foreign.first().and_then(|header| check_log_backup(&self.restored, header).err());
            return LogBackupCopyDecision::Skip(reason.unwrap_or_else(|| "it contains no backup set".to_owned()));
        }
        let open: Vec<BackupSetHeader> =
            ours.into_iter().filter(|header| header.last > self.restored.applied).cloned().collect();
        match () {
            () if open.is_empty() => LogBackupCopyDecision::Applied,
            () if open.iter().all(|header| self.present.contains(&log_backup_id(header))) => {
                LogBackupCopyDecision::Present
            }
            () => LogBackupCopyDecision::Needed(open),
        }
    }

    fn entry(&self, name: &str) -> Option<&(BackupDirectoryEntry, BackupFileContents)> {
        self.destination.iter().find(|(entry, _)| entry.name == name)
    }

    /// Describes which backups the secondary lacks, according to SQL Server's log shipping tables. Used when the
    /// network share cannot be read.
    fn describe_missing(&self) -> Vec<String> {
        let Some(record) = &self.record else {
            return vec!["cannot determine which backups are missing: no log shipping record remains".to_owned()];
        };
        let base = |path: &str| path.rsplit(['\\', '/']).next().unwrap_or(path).to_owned();
        let mut notes = Vec::new();
        match (&record.last_backup_file, &record.last_copied_file) {
            (Some(backup), Some(copied)) if base(backup) == base(copied) => {
                notes.push(format!("the last backup that the primary reported, {}, was copied", base(backup)));
            }
            (Some(backup), copied) => notes.push(format!(
                "the primary's last known backup is {} from {}; the last copied backup is {}",
                base(backup),
                record.last_backup.as_deref().unwrap_or("an unknown time"),
                copied.as_deref().map_or("unknown".to_owned(), base)
            )),
            (None, copied) => notes.push(format!(
                "cannot determine which backups the primary took after {} ({})",
                copied.as_deref().map_or("the last copied one".to_owned(), base),
                record.last_copied.as_deref().unwrap_or("time unknown")
            )),
        }
        notes
    }
}

struct LogBackupCopier<'a> {
    parameters: &'a LogShippingCopyParams,
    context: &'a ActionContext,
    instance: SqlServerInstanceSession<'a>,
    paths: BackupTransferPaths,
}

/// The result of checking every log backup on the network share: which files were copied, already present, already
/// applied or skipped.
#[derive(Default)]
struct BackupCopyOutcome {
    copied: Vec<Value>,
    already_present: usize,
    applied: usize,
    skipped: Vec<SkippedBackup>,
    /// Files that must be copied before their backup headers can be read, because SQL Server cannot access the network
    /// share.
    unidentified: Vec<String>,
    needed: Vec<BackupSetHeader>,
}

impl<'a> LogBackupCopier<'a> {
    async fn open(parameters: &'a LogShippingCopyParams, context: &'a ActionContext) -> Result<Self, Fault> {
        let instance = SqlServerInstanceSession::open(&parameters.connection, context).await?;
        let paths = BackupTransferPaths {
            source: context.allowed_path(&parameters.source).await?,
            destination: context.allowed_path(&parameters.destination).await?,
        };
        Ok(Self { parameters, context, instance, paths })
    }

    fn server_destination(&self) -> &'a str {
        self.parameters.destination_at_server.as_deref().unwrap_or(&self.parameters.destination)
    }

    async fn read_inventory(&mut self) -> Result<LogBackupInventory, Fault> {
        let database = &self.parameters.database;
        let copy = self.instance.require_database(database).await?;
        let restored = self.instance.require_restore_state(database).await?;
        // Fail if the database was brought online manually. During a failover this action runs before log shipping is
        // removed, so the error stops the run while log shipping is still configured.
        reject_manual_recovery(&self.instance, &copy, &restored)?;
        let here = self.paths.destination.to_string_lossy().into_owned();
        let entries = directory::list(&here, self.context).await.map_err(|reason| {
            let message = format!("cannot read directory {}: {reason}", self.parameters.destination);
            Fault::new(
                btn::AGENT_LACKS_DIRECTORY,
                message,
                "Correct \"destination\", or give the agent's user read and write access to it.",
            )
        })?;
        let (at_server, context) = (self.server_destination(), self.context);
        let contents = directory::read_headers(&mut self.instance, at_server, &entries, context).await?;
        let present = contents.iter().flat_map(|contents| match contents {
            BackupFileContents::Sets(sets) => sets.iter().map(log_backup_id).collect(),
            BackupFileContents::Unreadable { .. } => Vec::new(),
        });
        let record = match record::read(&mut self.instance, database).await? {
            Some(record) => Some(record),
            None => record::load_saved(context, &self.instance, database)?,
        };
        Ok(LogBackupInventory {
            restored,
            present: present.collect(),
            destination: entries.into_iter().zip(contents).collect(),
            source: directory::list(&self.paths.source.to_string_lossy(), context).await,
            record,
        })
    }

    fn share_unavailable_error(&self, reason: &str, inventory: &LogBackupInventory) -> Fault {
        let message = format!(
            "cannot read share {}: {reason}; {}",
            self.parameters.source,
            inventory.describe_missing().join("; ")
        );
        let remedy = "Restore access to the share and retry. If the site that hosts the share is lost, set \
         \"source_may_be_down: true\" to continue without the missing backups.";
        Fault::new(btn::SHARE_UNREADABLE, message, remedy)
    }

    /// Checks which files on the network share the secondary needs. Also copies those files if `copy` is true.
    async fn process_files(
        &mut self,
        inventory: &mut LogBackupInventory,
        entries: &[BackupDirectoryEntry],
        copy: bool,
    ) -> Result<BackupCopyOutcome, ActionFailure> {
        let mut outcome = BackupCopyOutcome::default();
        let mut server_sees_share = true;
        for (number, entry) in entries.iter().enumerate() {
            if self.context.is_cancelled() {
                let message = format!(
                    "cannot finish copying log backups: the step was interrupted after checking {} of {} files",
                    number,
                    entries.len()
                );
                return Err(restoring::interrupted_failure(message));
            }
            let file = &entry.name;
            if let Some(reason) = skip_reason(file) {
                outcome.skipped.push(SkippedBackup { place: file.clone(), why: reason.to_owned() });
                continue;
            }
            let mut contents = None;
            if server_sees_share {
                contents = self.instance.headers(&server_path(&self.parameters.source, file), file).await?;
                server_sees_share = contents.is_some();
            }
            // If the server cannot access the share, use the header of an identical file in the secondary's directory.
            if contents.is_none()
                && let Some((present, header)) = inventory.entry(file)
                && present.bytes == entry.bytes
                && self.paths.same_bytes(file, self.context).await?
            {
                contents = Some(header.clone());
            }
            let decision = match &contents {
                Some(contents) => inventory.decide_copy(contents),
                None if copy => {
                    self.copy_and_inspect(inventory, file, &mut outcome).await?;
                    continue;
                }
                None => {
                    outcome.unidentified.push(file.clone());
                    continue;
                }
            };
            match decision {
                LogBackupCopyDecision::Applied => outcome.applied += 1,
                LogBackupCopyDecision::Present => outcome.already_present += 1,
                LogBackupCopyDecision::Skip(reason) => {
                    outcome.skipped.push(SkippedBackup { place: file.clone(), why: reason })
                }
                LogBackupCopyDecision::Needed(headers) if copy => {
                    self.context.progress(
                        format!("{file}: {} of {}", number + 1, entries.len()),
                        Some((number * 100 / entries.len()) as u8),
                    );
                    let hash = self.paths.copy(file, self.context).await?;
                    self.finish(inventory, file, headers, &hash, &mut outcome).await?;
                }
                LogBackupCopyDecision::Needed(headers) => outcome.needed.extend(headers),
            }
        }
        Ok(outcome)
    }

    /// Reads the headers of a copy that still has its temporary name.
    async fn read_copy_headers(&mut self, file: &str) -> Result<Option<BackupFileContents>, Fault> {
        let path = server_path(self.server_destination(), &format!("{file}{PARTIAL_COPY_SUFFIX}"));
        self.instance.headers(&path, file).await
    }

    /// Copies a file under a temporary name to read its header.
    async fn copy_and_inspect(
        &mut self,
        inventory: &mut LogBackupInventory,
        file: &str,
        outcome: &mut BackupCopyOutcome,
    ) -> Result<(), ActionFailure> {
        self.context.progress(format!("{file}: copied to read its header"), None);
        let hash = self.paths.copy(file, self.context).await?;
        let decision = match self.read_copy_headers(file).await? {
            Some(contents) => inventory.decide_copy(&contents),
            None => {
                self.paths.discard(file, self.context).await?;
                let message = format!(
                    "SQL Server instance {} cannot open {file}{PARTIAL_COPY_SUFFIX} in {}",
                    self.instance.label(),
                    self.server_destination()
                );
                let remedy = "Set \"destination_at_server\" to the directory's path on the server, and give the SQL \
                 Server service account read access.";
                return Err(Fault::new(btn::SERVER_LACKS_DIRECTORY, message, remedy).into());
            }
        };
        match decision {
            LogBackupCopyDecision::Needed(headers) => {
                return self.finish(inventory, file, headers, &hash, outcome).await;
            }
            LogBackupCopyDecision::Applied => outcome.applied += 1,
            LogBackupCopyDecision::Present => outcome.already_present += 1,
            LogBackupCopyDecision::Skip(reason) => {
                outcome.skipped.push(SkippedBackup { place: file.to_owned(), why: reason })
            }
        }
        self.paths.discard(file, self.context).await?;
        Ok(())
    }

    /// Checks that the copied file has the same backup headers as its source, and then gives it its final name.
    async fn finish(
        &mut self,
        inventory: &mut LogBackupInventory,
        file: &str,
        headers: Vec<BackupSetHeader>,
        hash: &str,
        outcome: &mut BackupCopyOutcome,
    ) -> Result<(), ActionFailure> {
        let read = self.read_copy_headers(file).await?;
        let same = match &read {
            Some(BackupFileContents::Sets(sets)) => {
                headers.iter().all(|header| sets.iter().any(|other| log_backup_id(other) == log_backup_id(header)))
            }
            _ => false,
        };
        if !same {
            self.paths.discard(file, self.context).await?;
            let message = format!(
                "SQL Server instance {}: the copy of {file} matches the source byte for byte, but its \
                 backup header differs: {}",
                self.instance.label(),
                match read {
                    Some(BackupFileContents::Unreadable { reason, .. }) => reason,
                    Some(BackupFileContents::Sets(_)) => "it contains different backup sets".to_owned(),
                    None => "the server cannot open it (error 3201)".to_owned(),
                }
            );
            return Err(Fault::new(
                btn::SERVER_SEES_OTHER_COPY,
                message,
                "Check for other writers to the share and verify \"destination_at_server\", then retry.",
            )
            .into());
        }
        // A file with the copy's final name may already exist. If that file is unreadable, it is left over from a crash
        // and is replaced. Otherwise it is kept, and the copy gets a different name.
        let taken = inventory
            .entry(file)
            .map(|(_, contents)| matches!(contents, BackupFileContents::Sets(sets) if !sets.is_empty()));
        let name = match taken {
            Some(true) => format!("{}-{file}", headers[0].first),
            Some(false) | None => file.to_owned(),
        };
        let bytes = self.paths.finalize(file, &name, self.context).await?;
        for header in &headers {
            inventory.present.insert(log_backup_id(header));
        }
        let last = headers.last().expect("at least one backup set is needed");
        self.context.output().line(format!(
            "copied {file} as {name}: {bytes} bytes, sha256 {hash}, LSN {} to {}",
            headers[0].first, last.last
        ));
        outcome.copied.push(json!({
            "file": name, "bytes": bytes, "sha256": hash, "first_lsn": headers[0].first, "last_lsn": last.last,
        }));
        Ok(())
    }

    fn result_data(&self, inventory: &LogBackupInventory, outcome: &BackupCopyOutcome) -> Value {
        json!({
            "copied": truncated_list_json(outcome.copied.clone()), "already": outcome.already_present, "applied": outcome.applied,
            "left_out": skipped_json(&outcome.skipped), "source_down": Value::Null, "missing": [],
            "applied_lsn": inventory.restored.applied,
        })
    }

    fn share_unavailable_data(&self, inventory: &LogBackupInventory, reason: &str) -> Value {
        json!({
            "copied": truncated_list_json(Vec::new()), "already": 0, "applied": 0, "left_out": skipped_json(&[]),
            "source_down": reason, "missing": inventory.describe_missing(), "applied_lsn": inventory.restored.applied,
        })
    }

    fn share_unavailable_summary(&self, inventory: &LogBackupInventory, reason: &str) -> String {
        format!(
            "cannot read share {} ({reason}), so nothing was copied; {}",
            self.parameters.source,
            inventory.describe_missing().join("; ")
        )
    }
}

#[async_trait]
impl HostAction<SqlServer> for LogShippingCopyParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut copier = LogBackupCopier::open(self, context).await?;
        let mut inventory = copier.read_inventory().await?;
        let entries = match &inventory.source {
            Ok(entries) => entries.clone(),
            Err(reason) if self.source_may_be_down => {
                return Ok(DryRunObservation::InPlace { note: copier.share_unavailable_summary(&inventory, reason) });
            }
            Err(reason) => return Err(copier.share_unavailable_error(reason, &inventory)),
        };
        let outcome = copier.process_files(&mut inventory, &entries, false).await.map_err(ActionFailure::into_fault)?;
        let skipped = format_skipped(&outcome.skipped);
        if !outcome.unidentified.is_empty() {
            let reason = format!(
                "{} files on {} can only be identified by copying them, because {} cannot access the share",
                outcome.unidentified.len(),
                self.source,
                copier.instance.label()
            );
            return Ok(DryRunObservation::CannotTell { why: reason });
        }
        Ok(match (outcome.needed.first(), outcome.needed.last()) {
            (Some(first), Some(last)) => DryRunObservation::Differs {
                change: format!(
                    "copy {} log backups from {} to {}: {} (LSN {}) to {} (LSN {}){skipped}",
                    outcome.needed.len(),
                    self.source,
                    self.destination,
                    first.location(),
                    first.first,
                    last.location(),
                    last.last
                ),
            },
            _ => DryRunObservation::InPlace {
                note: format!(
                    "all log backups of {} beyond LSN {} on {} are already in {}{skipped}",
                    self.database, inventory.restored.applied, self.source, self.destination
                ),
            },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut copier = LogBackupCopier::open(self, context).await?;
        // Remove incomplete copies left by a crash.
        copier.paths.remove_incomplete(context).await?;
        let mut inventory = copier.read_inventory().await?;
        let entries = match &inventory.source {
            Ok(entries) => entries.clone(),
            Err(reason) if self.source_may_be_down => {
                let (summary, data) = (
                    copier.share_unavailable_summary(&inventory, reason),
                    copier.share_unavailable_data(&inventory, reason),
                );
                return Ok(ActionSuccess::unchanged(summary, data));
            }
            Err(reason) => return Err(copier.share_unavailable_error(reason, &inventory).into()),
        };
        let outcome = copier.process_files(&mut inventory, &entries, true).await?;
        for skipped_file in &outcome.skipped {
            context.output().line(format!("skipped {}: {}", skipped_file.place, skipped_file.why));
        }
        let summary = format!(
            "{}: {} log backups were copied, {} were already present, {} were already applied{}",
            self.database,
            outcome.copied.len(),
            outcome.already_present,
            outcome.applied,
            format_skipped(&outcome.skipped)
        );
        Ok(ActionSuccess::changed_if(!outcome.copied.is_empty(), summary, copier.result_data(&inventory, &outcome)))
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        let mut copier = LogBackupCopier::open(self, context).await?;
        let mut inventory = copier.read_inventory().await?;
        match &inventory.source {
            Err(reason) => Ok(copier.share_unavailable_data(&inventory, reason)),
            Ok(entries) => {
                let entries = entries.clone();
                let outcome =
                    copier.process_files(&mut inventory, &entries, false).await.map_err(ActionFailure::into_fault)?;
                Ok(copier.result_data(&inventory, &outcome))
            }
        }
    }

    /// Rerunning is always safe, because files that are already present are not copied again.
    fn repeatable_without_check(&self) -> bool {
        true
    }
}
