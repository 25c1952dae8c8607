//! `file.backup` saves a copy of a file; `file.restore` restores a file that a step of the run replaced. If the file
//! was modified externally in the meantime, that version is saved too.

use std::path::Path;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::file::{FileBackupParams as BackupParameters, FileRestoreParams as RestoreParameters},
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use super::{
    EDIT_ATTEMPTS_MAX,
    diff::{self, DiffRedactions},
    encoding::to_display_utf8,
    original::{FileSnapshot, sha256},
    replace_file::{self, DirEntryHandle, FileWriteResult, NewFileAttributes},
    undo_store::{self, OriginalFileMetadata},
    worker::{self, FileOperationWorker, run_file_operation},
};

pub struct FileBackupAction(pub BackupParameters);

#[async_trait]
impl HostAction for FileBackupAction {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let requested_path = self.0.path.clone();
        run_file_operation(context, move |worker| {
            let path = worker.allowed_path(&requested_path)?;
            let original = worker.read(&path)?;
            let bytes = original.required(&requested_path)?;
            if !worker.originals.is_dry_run()
                && undo_store::find_original(&worker.originals, &path)?
                    .is_some_and(|(saved, _)| saved.original_sha256 == sha256(bytes))
            {
                return Ok(DryRunObservation::InPlace {
                    note: format!("a backup of {} already exists", path.display()),
                });
            }
            Ok(DryRunObservation::Differs { change: format!("back up {} ({} bytes)", path.display(), bytes.len()) })
        })
        .await
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let requested_path = self.0.path.clone();
        let effect = run_file_operation(context, move |worker| {
            let path = worker.allowed_path(&requested_path)?;
            let original = worker.read(&path)?;
            let bytes = original.required(&requested_path)?;
            let saved_path = undo_store::save_original(&worker.originals, &path, &original, bytes)?;
            Ok(ActionSuccess::changed(
                format!("backed up {} to {}", path.display(), saved_path.display()),
                json!({ "path": path, "copy": saved_path, "bytes": bytes.len() }),
            ))
        });
        Ok(effect.await?)
    }
}

pub struct FileRestoreAction(pub RestoreParameters);

fn is_restored(current: &FileSnapshot, saved: &OriginalFileMetadata, bytes: &[u8]) -> bool {
    match &current.bytes {
        None => !saved.existed,
        Some(now) => saved.existed && now == bytes && current.mode == saved.mode,
    }
}

#[async_trait]
impl HostAction for FileRestoreAction {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let params = self.0.clone();
        run_file_operation(context, move |worker| observe_restore(&params, worker)).await
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let params = self.0.clone();
        Ok(run_file_operation(context, move |worker| restore(&params, worker)).await?)
    }
}

fn observe_restore(params: &RestoreParameters, worker: &FileOperationWorker<'_>) -> Result<DryRunObservation, Fault> {
    let path = &worker.allowed_path(&params.path)?;
    let originals = &worker.originals.for_origin(params.origin.as_ref(), path)?;
    if originals.is_dry_run() {
        let reason =
            format!("the content to restore to {} is known only after the run has changed the file", path.display());
        return Ok(DryRunObservation::CannotTell { why: reason });
    }
    let Some((saved, bytes)) = undo_store::find_original(originals, path)? else {
        return Ok(DryRunObservation::InPlace { note: format!("this run has not changed {}", path.display()) });
    };
    let current = worker.read(path)?;
    if is_restored(&current, &saved, &bytes) {
        return Ok(DryRunObservation::InPlace { note: format!("{} already has its original content", path.display()) });
    }
    let now = current.bytes.unwrap_or_default();
    // Hide the whole diff if the file differs from the saved original. The step being undone may have written a secret
    // to the file, and the undo task does not know that secret, so it cannot redact it.
    let hidden = DiffRedactions { whole_file: sha256(&now) != saved.original_sha256, ..DiffRedactions::default() };
    let change = match saved.existed {
        true => diff::unified_diff(path, &to_display_utf8(&now), &to_display_utf8(&bytes), &hidden, &worker.redactor),
        false => format!("remove {}, which did not exist before", path.display()),
    };
    Ok(DryRunObservation::Differs { change })
}

fn restore(params: &RestoreParameters, worker: &FileOperationWorker<'_>) -> Result<ActionSuccess, Fault> {
    let path = &worker.allowed_path(&params.path)?;
    let originals = &worker.originals.for_origin(params.origin.as_ref(), path)?;
    let unchanged = |summary: String| ActionSuccess { summary, changed: Some(false), ..ActionSuccess::default() };
    let Some((saved, bytes)) = undo_store::find_original(originals, path)? else {
        return Ok(unchanged(format!("this run did not change {}", path.display())));
    };
    let mut before: Option<FileSnapshot> = None;
    for _ in 0..EDIT_ATTEMPTS_MAX {
        let current = worker.read(path)?;
        if is_restored(&current, &saved, &bytes) {
            return Ok(unchanged(format!("{} already had its original content", path.display())));
        }
        let mut summary = format!("restored {}", path.display());
        if let Some(now) = &current.bytes
            && !undo_store::is_known_content(originals, path, &sha256(now))?
        {
            let at = undo_store::save_overwritten(originals, path, now)?;
            summary.push_str(&format!(
                "; it had been modified externally, and that version was saved as {}",
                at.display()
            ));
        }
        let is_unchanged = before.as_ref().is_some_and(|before| before.is_same(&current));
        match write_original(path, &saved, &bytes, &current, is_unchanged, worker)? {
            FileWriteResult::Done { sync_error: sync_warning } => {
                summary.extend(
                    sync_warning.map(|reason| format!("; the change may not survive a power failure: {reason}")),
                );
                return Ok(ActionSuccess { summary, changed: Some(true), ..ActionSuccess::default() });
            }
            FileWriteResult::ConcurrentlyModified => before = Some(current),
        }
    }
    Err(worker::concurrent_write_error(path))
}

/// Restores the saved original of a file. The write fails if the file has changed since the snapshot `current` was
/// read, unless `is_unchanged` is true.
fn write_original(
    path: &Path,
    saved: &OriginalFileMetadata,
    bytes: &[u8],
    current: &FileSnapshot,
    is_unchanged: bool,
    worker: &FileOperationWorker<'_>,
) -> Result<FileWriteResult, Fault> {
    if saved.existed && current.bytes.as_deref() != Some(bytes) {
        let attributes = current.exists().then_some(current.attributes.as_slice());
        let file_attributes = NewFileAttributes {
            mode: saved.mode,
            owner: replace_file::restored_owner(saved.uid, saved.gid),
            attributes,
        };
        return worker.write(path, bytes, &file_attributes, (!is_unchanged).then_some(current));
    }
    worker.check_task_active(path)?;
    let change = |dir_entry: DirEntryHandle| {
        if !is_unchanged && !current.is_unmodified(&dir_entry)? {
            return Ok(FileWriteResult::ConcurrentlyModified);
        }
        match saved.existed {
            true => dir_entry.set_mode(saved.mode)?,
            false => dir_entry.remove()?,
        }
        Ok(FileWriteResult::Done { sync_error: None })
    };
    DirEntryHandle::of(path).and_then(change).map_err(|error| worker::write_refused_error(path, &error.to_string()))
}
