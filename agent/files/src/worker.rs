//! Runs file operations on a separate thread, so that an unresponsive network share or a large file does not block
//! heartbeats, leases or other tasks. Nothing is written once the task is cancelled or has timed out.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Instant,
};

use baton_agent_host::{
    action::ActionContext,
    policy::Policy,
    secrets::SecretRedactor,
    system::blocking::{self, BlockingCallHandle, hung_path_fault},
};
use baton_model::outcome::Fault;
use tokio_util::sync::CancellationToken;

use super::{
    original::FileSnapshot,
    replace_file::{DirEntryHandle, FileOwner, FileWriteResult, NewFileAttributes},
    undo_store::FileUndoStore,
};

/// Performs file operations for a task on a separate thread. It holds the parts of the task's context that those
/// operations need.
pub struct FileOperationWorker<'a> {
    call: &'a BlockingCallHandle,
    policy: Arc<Policy>,
    pub redactor: Arc<SecretRedactor>,
    pub originals: FileUndoStore,
    cancel: CancellationToken,
    deadline: Instant,
}

/// Runs `work` on a separate thread. Fails with `BTN-0467` if a network share does not respond.
pub async fn run_file_operation<T: Send + 'static>(
    context: &ActionContext,
    work: impl FnOnce(&FileOperationWorker<'_>) -> Result<T, Fault> + Send + 'static,
) -> Result<T, Fault> {
    let (policy, redactor) = (context.policy().clone(), context.redactor().clone());
    let originals = FileUndoStore::of(context);
    let (cancel, deadline) = (context.cancel_token().clone(), context.deadline().into_std());
    let call = move |call: &BlockingCallHandle| {
        work(&FileOperationWorker { call, policy, redactor, originals, cancel, deadline })
    };
    blocking::run_blocking_call(context.lookup_timeout(), call).await?
}

impl FileOperationWorker<'_> {
    /// Returns the canonical path if the policy allows it. All symlinks are resolved, so the path that was checked is
    /// the one that is used.
    pub fn allowed_path(&self, path: &str) -> Result<PathBuf, Fault> {
        self.policy.check_path_with_hook(path, &|entry| self.call.enter(entry))
    }

    pub fn read(&self, path: &Path) -> Result<FileSnapshot, Fault> {
        let original = FileSnapshot::read(path, self.call);
        self.call.leave();
        original
    }

    /// Checks that the task is still active. Must be called immediately before changing a file.
    pub fn check_task_active(&self, path: &Path) -> Result<(), Fault> {
        let allowed = match self.cancel.is_cancelled() || Instant::now() >= self.deadline {
            true => Err(io::Error::other("the task was cancelled or timed out before the write")),
            false => self.call.write(path),
        };
        allowed.map_err(|error| {
            let message = format!("file {} was not changed: {error}.", path.display());
            hung_path_fault(&error, &message)
                .unwrap_or_else(|| Fault::new(btn::FILE_WRITE_ABANDONED, message, "Retry the step."))
        })
    }

    /// Checks that the file is writable, as far as a dry run can determine.
    pub fn check_writable(&self, path: &Path) -> Result<(), Fault> {
        let writable =
            self.call.enter(path).and_then(|()| DirEntryHandle::of(path)).and_then(|entry| entry.check_writable());
        self.call.leave();
        writable.map_err(|error| write_error(path, &error))
    }

    /// The owner of the directory in which a new file is created.
    pub fn directory_owner(&self, path: &Path) -> Result<FileOwner, Fault> {
        let owner = DirEntryHandle::of(path).and_then(|entry| entry.directory_owner());
        owner.map(|(user, group)| FileOwner::IfAllowed(user, group)).map_err(|error| write_error(path, &error))
    }

    /// Writes the file. If `expected` is given, writes only if the file has not changed since that snapshot was read.
    pub fn write(
        &self,
        path: &Path,
        bytes: &[u8],
        attributes: &NewFileAttributes<'_>,
        expected: Option<&FileSnapshot>,
    ) -> Result<FileWriteResult, Fault> {
        self.check_task_active(path)?;
        let entry = DirEntryHandle::of(path).map_err(|error| write_error(path, &error))?;
        let allowed = || expected.map_or(Ok(true), |expected| expected.is_unmodified(&entry));
        entry.replace(bytes, attributes, allowed).map_err(|error| write_refused_error(path, &error.to_string()))
    }
}

fn write_error(path: &Path, error: &io::Error) -> Fault {
    let reason = match (error.kind(), path.parent()) {
        (io::ErrorKind::NotFound, Some(directory)) => format!("directory {} does not exist", directory.display()),
        _ => error.to_string(),
    };
    let timeout_error = hung_path_fault(error, &format!("cannot write {}: {reason}.", path.display()));
    timeout_error.unwrap_or_else(|| write_refused_error(path, &reason))
}

/// Builds the error for a write that failed without changing the file.
pub fn write_refused_error(path: &Path, reason: &str) -> Fault {
    Fault::new(
        btn::FILE_UNWRITABLE,
        format!("cannot write {}: {reason}; the file is unchanged.", path.display()),
        "Check that the directory exists, has free space, and is writable by the agent's user.",
    )
}

/// Builds the error for a file that cannot be edited because another process keeps modifying it.
pub fn concurrent_write_error(path: &Path) -> Fault {
    let message =
        format!("cannot edit {}: another process keeps modifying it; the file was not changed.", path.display());
    Fault::new(btn::FILE_KEEPS_CHANGING, message, "Stop the process that writes to the file, then retry the step.")
}
