//! The `file.*` actions, which edit or replace files atomically and save the original for `undo`.
//!
//! Each action reads the file, computes the new content and compares the two. If they differ, the action saves the
//! original, writes a temporary file and renames it. A [`FileEdit`] only computes the content. No file is written in
//! place, and no diff shows a secret.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, BindAction, HostAction},
    secrets::Secret,
    system::replace_file,
};
use baton_model::{
    action::file as params,
    outcome::{DryRunObservation, Fault},
};
use replace_file::{FileOwner, FileWriteResult, NewFileAttributes};
use serde_json::json;

mod worker;
mod digest;
mod diff;
mod edits;
mod encoding;
pub mod escapes;
mod undo_store;
mod line;
mod lines;
mod original;
pub mod properties;
mod replace;
mod restore;
pub mod structured;

pub use original::FileSnapshot;
pub use restore::{FileBackupAction, FileRestoreAction};

use diff::DiffRedactions;

/// The `Owner` of this crate's actions.
pub struct Files;
pub use worker::{FileOperationWorker, run_file_operation};

/// Maximum number of attempts when another process modifies the file concurrently.
const EDIT_ATTEMPTS_MAX: usize = 5;
/// The default mode of a new file that contains no secret.
const DEFAULT_MODE: u32 = 0o644;
const SECRET_FILE_MODE: u32 = 0o600;

/// The desired content of a file.
#[derive(Debug, Default)]
pub struct DesiredFileState {
    pub bytes: Vec<u8>,
    /// Mode and owner, used only if the file does not exist yet.
    pub new_file: NewFileOptions,
    pub hidden: DiffRedactions,
    /// The old and the new text to show in the diff, if the edit has already decoded them and hidden values in them.
    pub diff_texts: Option<(String, String)>,
    /// A summary of the edit for the operator.
    pub summary: String,
    /// Explains to the operator why no change is needed, if that is not obvious.
    pub unchanged_reason: Option<String>,
    /// Why a dry run cannot determine whether a change is needed.
    pub unknown_reason: Option<String>,
}

impl DesiredFileState {
    /// Whether the file is already in the desired state. If the file does not exist, this is true only if
    /// `unchanged_reason` is set.
    fn matches(&self, original: &FileSnapshot) -> bool {
        original.bytes.as_ref().map_or(self.unchanged_reason.is_some(), |bytes| *bytes == self.bytes)
    }
}

/// The mode and owner of a file that does not exist yet.
#[derive(Debug, Default)]
pub struct NewFileOptions {
    pub mode: Option<u32>,
    pub owner: Option<FileOwner>,
    pub holds_secret: bool,
}

/// The secret values and the file owner that an edit needs. They are looked up before the file is read.
#[derive(Default)]
pub struct FileEditInputs {
    /// The texts to insert, with secrets substituted.
    pub texts: Vec<Secret>,
    pub owner: Option<FileOwner>,
}

/// Computes the desired content of a file from its current content.
#[async_trait]
pub trait FileEdit: Clone + Send + Sync + 'static {
    fn path(&self) -> &str;
    /// Looks up the secrets and user accounts that the edit refers to.
    async fn resolve_inputs(&self, _context: &ActionContext) -> Result<FileEditInputs, Fault> {
        Ok(FileEditInputs::default())
    }
    /// Computes the content, without side effects.
    fn desired_content(
        &self,
        original: &FileSnapshot,
        given: &FileEditInputs,
        worker: &FileOperationWorker<'_>,
    ) -> Result<DesiredFileState, Fault>;
}

/// Wraps a [`FileEdit`] so that it can run as a [`HostAction`].
pub struct FileEditAction<E>(pub E);

/// Reads the file at the edit's path and computes its desired content.
fn plan_edit<E: FileEdit>(
    edit: &E,
    inputs: &FileEditInputs,
    worker: &FileOperationWorker<'_>,
) -> Result<(PathBuf, FileSnapshot, DesiredFileState), Fault> {
    let path = worker.allowed_path(edit.path())?;
    let original = worker.read(&path)?;
    let desired = edit.desired_content(&original, inputs, worker)?;
    Ok((path, original, desired))
}

/// Edits are idempotent, because they describe the desired content.
#[async_trait]
impl<E: FileEdit> HostAction for FileEditAction<E> {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let (edit, inputs) = (self.0.clone(), self.0.resolve_inputs(context).await?);
        run_file_operation(context, move |worker| observe(&edit, &inputs, worker)).await
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let (edit, inputs) = (self.0.clone(), self.0.resolve_inputs(context).await?);
        Ok(run_file_operation(context, move |worker| act(&edit, &inputs, worker)).await?)
    }
}

fn observe<E: FileEdit>(
    edit: &E,
    inputs: &FileEditInputs,
    worker: &FileOperationWorker<'_>,
) -> Result<DryRunObservation, Fault> {
    let (path, original, desired) = plan_edit(edit, inputs, worker)?;
    if let Some(reason) = &desired.unknown_reason {
        return Ok(DryRunObservation::CannotTell { why: reason.clone() });
    }
    if desired.matches(&original) {
        let reason = desired.unchanged_reason.map(|reason| format!(": {reason}")).unwrap_or_default();
        return Ok(DryRunObservation::InPlace { note: format!("{} is already up to date{reason}", path.display()) });
    }
    if worker.originals.is_dry_run() {
        worker.check_writable(&path)?;
    }
    let (old, new) = match &desired.diff_texts {
        Some((old, new)) => (old.as_bytes(), new.as_bytes()),
        None => (original.bytes.as_deref().unwrap_or_default(), desired.bytes.as_slice()),
    };
    let (old, new) = (encoding::to_display_utf8(old), encoding::to_display_utf8(new));
    let mut change = diff::unified_diff(&path, &old, &new, &desired.hidden, &worker.redactor);
    if !original.exists() && desired.new_file.is_private() {
        change.push_str("; the file is new and readable only by its owner (mode 0600)");
    }
    Ok(DryRunObservation::Differs { change })
}

fn act<E: FileEdit>(
    edit: &E,
    inputs: &FileEditInputs,
    worker: &FileOperationWorker<'_>,
) -> Result<ActionSuccess, Fault> {
    let mut before: Option<FileSnapshot> = None;
    let mut path = PathBuf::new();
    for _ in 0..EDIT_ATTEMPTS_MAX {
        let (at, original, desired) = plan_edit(edit, inputs, worker)?;
        path = at;
        if desired.matches(&original) {
            let summary = format!("{} was already up to date", path.display());
            return Ok(ActionSuccess { summary, changed: Some(false), ..ActionSuccess::default() });
        }
        undo_store::save_original(&worker.originals, &path, &original, &desired.bytes)?;
        let attributes = match original.exists() {
            true => NewFileAttributes {
                mode: original.mode,
                owner: FileOwner::IfAllowed(original.uid, original.gid),
                attributes: Some(&original.attributes),
            },
            false => desired.new_file.file_attributes(&path, worker)?,
        };
        // The write normally fails if the file changed after it was read. Skip that check if this attempt and the
        // previous one read the same content. In that case the other process changes only the file's timestamps.
        let is_unchanged = before.as_ref().is_some_and(|before| before.is_same(&original));
        match worker.write(&path, &desired.bytes, &attributes, (!is_unchanged).then_some(&original))? {
            FileWriteResult::Done { sync_error: sync_warning } => {
                let sync_warning = sync_warning
                    .map(|reason| format!("; the change may not survive a power failure: {reason}"))
                    .unwrap_or_default();
                return Ok(ActionSuccess::changed(
                    format!("{}: {}{sync_warning}", path.display(), desired.summary),
                    json!({ "path": path, "existed": original.exists() }),
                ));
            }
            FileWriteResult::ConcurrentlyModified => before = Some(original),
        }
    }
    Err(worker::concurrent_write_error(&path))
}

impl NewFileOptions {
    /// Whether the new file should be readable only by its owner. This is the case if it holds a secret and the step
    /// specifies no mode.
    fn is_private(&self) -> bool {
        self.holds_secret && self.mode.is_none()
    }

    fn file_attributes(
        &self,
        path: &Path,
        worker: &FileOperationWorker<'_>,
    ) -> Result<NewFileAttributes<'static>, Fault> {
        let owner = match self.owner {
            Some(owner) => owner,
            // A new file that holds a secret gets the same owner as its directory. That user can replace the file
            // anyway, and often runs the program that reads it.
            None if self.is_private() => worker.directory_owner(path)?,
            None => FileOwner::Process,
        };
        let mode = self.mode.unwrap_or(if self.holds_secret { SECRET_FILE_MODE } else { DEFAULT_MODE });
        Ok(NewFileAttributes { mode, owner, attributes: None })
    }
}

impl BindAction<Files> for params::FilePropertiesParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        edits::check_properties(self)?;
        Ok(Box::new(FileEditAction(self.clone())))
    }
}

impl BindAction<Files> for params::edit::FileEditParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        Ok(Box::new(FileEditAction(structured::StructuredFileEdit::new(self)?)))
    }
}

impl BindAction<Files> for params::FileLineParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        Ok(Box::new(FileEditAction(line::FileLineEdit::new(self)?)))
    }
}

impl BindAction<Files> for params::FileReplaceParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        replace::validate(self)?;
        Ok(Box::new(FileEditAction(self.clone())))
    }
}

impl BindAction<Files> for params::FileTemplateParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        edits::parse_mode(self)?;
        Ok(Box::new(FileEditAction(self.clone())))
    }
}

impl BindAction<Files> for params::FileCopyParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        Ok(Box::new(FileEditAction(self.clone())))
    }
}

impl BindAction<Files> for params::FileBackupParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        Ok(Box::new(FileBackupAction(self.clone())))
    }
}

impl BindAction<Files> for params::FileRestoreParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        Ok(Box::new(FileRestoreAction(self.clone())))
    }
}

impl BindAction<Files> for params::FileDigestParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        Ok(Box::new(digest::FileDigestAction::new(self)?))
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod test_binder {
    baton_action_kit::test_binder!(
        FileBackup,
        FileCopy,
        FileDigest,
        FileEdit,
        FileLine,
        FileProperties,
        FileReplace,
        FileRestore,
        FileTemplate
    );
}
