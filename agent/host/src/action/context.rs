//! An action's execution context: deadline, output, progress, secrets, policy and host access. This is an action's only
//! interface to the outside; it never sees the session or the journal.

use std::{
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use baton_encoding::to_hex;
use baton_model::{
    ids::TaskId,
    order::TaskOrder,
    outcome::{Fault, TaskAttachment},
    replication::ReplicationPosition,
    text::TextWithSecrets,
};
use baton_platform::private_files;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::{sync::mpsc, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::{
    output::TaskOutputSink,
    policy::Policy,
    secrets::{Secret, SecretProvider, SecretRedactor, redaction::RedactingStream},
    system::{HostServiceEnvironment, blocking, deadline::DeadlineAndCancellation},
};

/// Maximum size of a file that a task attaches to its result. An action whose file would be larger, such as an export
/// of lost rows, must fail instead of silently truncating it.
pub const ATTACHMENT_BYTES_MAX: u64 = 1 << 30;

/// A progress message for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProgressNote {
    pub note: String,
    /// The percentage of the work that is complete, from 0 to 100, if known.
    pub percent: Option<u8>,
}

pub struct ActionContextOptions {
    /// The id of the task that runs the action. It is `None` in a dry run.
    pub task: Option<TaskId>,
    /// The task's own directory (mode 0700) with its attachments; `None` in a dry run. On a full disk, it is also
    /// `None` for an action that needs no directory.
    pub directory: Option<PathBuf>,
    /// The directory on this host that all tasks of the run share. It holds the file backups for undo steps. It is
    /// `None` in a dry run.
    pub run_directory: Option<PathBuf>,
    pub policy: Arc<Policy>,
    pub secrets: Arc<dyn SecretProvider>,
    pub host: HostServiceEnvironment,
    pub timeout: Duration,
    pub cancel: CancellationToken,
    /// Receives progress notes. A note is dropped if the channel is full.
    pub progress: Option<mpsc::Sender<ProgressNote>>,
}

/// Gives a running action access to its deadline, cancellation, secrets, output and the local host.
pub struct ActionContext {
    options: ActionContextOptions,
    limits: DeadlineAndCancellation,
    redactor: Arc<SecretRedactor>,
    output: TaskOutputSink,
    attachments: Arc<Mutex<Vec<TaskAttachment>>>,
    failure_data: Mutex<Value>,
    discard_permits: Option<Vec<ReplicationPosition>>,
    is_planned_move: bool,
}

impl ActionContext {
    /// Creates the context and starts the action's timeout. Also opens the task's output file if the task has a
    /// directory.
    pub fn new(options: ActionContextOptions) -> io::Result<Self> {
        let redactor = Arc::new(SecretRedactor::default());
        let output = TaskOutputSink::open(options.directory.as_deref(), redactor.clone())?;
        let limits =
            DeadlineAndCancellation { cancel: options.cancel.clone(), deadline: Instant::now() + options.timeout };
        Ok(Self {
            options,
            limits,
            redactor,
            output,
            attachments: Arc::default(),
            failure_data: Mutex::default(),
            discard_permits: None,
            is_planned_move: false,
        })
    }

    /// Adds the limits that the order sets.
    pub fn with_order(self, order: &TaskOrder) -> Self {
        Self { discard_permits: order.discard_permits.clone(), is_planned_move: order.is_planned_move, ..self }
    }

    /// See [`TaskOrder::is_planned_move`]. A rollback must stop a server, whatever it holds.
    pub fn is_planned_move(&self) -> bool {
        self.is_planned_move && !self.is_undo()
    }

    /// See [`TaskOrder::discard_permits`].
    pub fn discard_permits(&self) -> Option<&[ReplicationPosition]> {
        self.discard_permits.as_deref()
    }

    /// Returns a context for work that must not be interrupted halfway. It has its own timeout and is not cancelled with
    /// this one, so the caller must limit how long it waits after a cancellation.
    pub fn detach(&self, timeout: Duration) -> io::Result<Self> {
        let ActionContextOptions { task, run_directory, policy, secrets, host, .. } = &self.options;
        Self::new(ActionContextOptions {
            task: task.clone(),
            directory: None,
            run_directory: run_directory.clone(),
            policy: policy.clone(),
            secrets: secrets.clone(),
            host: host.clone(),
            timeout,
            cancel: CancellationToken::new(),
            progress: None,
        })
    }

    /// Returns the id of the task that runs the action, or `None` in a dry run.
    pub fn task(&self) -> Option<&TaskId> {
        self.options.task.as_ref()
    }
    /// Whether this task undoes an earlier step of the run. For example, the task for step `4/undo` undoes step `4`.
    pub fn is_undo(&self) -> bool {
        self.task().is_some_and(|task| task.step.0.ends_with("/undo"))
    }
    /// The task's own directory; `None` in a dry run.
    pub fn directory(&self) -> Option<&Path> {
        self.options.directory.as_deref()
    }
    /// The directory shared by the run's tasks on this host. It outlives the tasks' journal entries. Actions create
    /// their own subdirectories in it. `None` in a dry run.
    pub fn run_directory(&self) -> Option<&Path> {
        self.options.run_directory.as_deref()
    }
    /// Returns the directory on this host that all runs of the failover group share. Removing a run does not delete
    /// this directory. Returns `None` in a dry run.
    pub fn group_directory(&self) -> Option<&Path> {
        self.run_directory().and_then(Path::parent).or(self.options.host.group_directory.as_deref())
    }
    pub fn policy(&self) -> &Arc<Policy> {
        &self.options.policy
    }
    /// Returns the canonical path if the policy allows it. Does not hang on an unresponsive network share.
    pub fn allowed_path<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<PathBuf, Fault>> {
        Box::pin(async move { self.options.policy.check_path_with_timeout(path, self.lookup_timeout()).await })
    }
    /// The timeout for file, account and process lookups on this host.
    pub fn lookup_timeout(&self) -> Duration {
        blocking::io_timeout(self.options.timeout)
    }
    /// Returns the interface through which the action accesses the local host.
    pub fn host(&self) -> &HostServiceEnvironment {
        &self.options.host
    }

    /// Reports progress to clients watching the run, with secrets redacted.
    pub fn progress(&self, note: impl AsRef<str>, percent: Option<u8>) {
        if let Some(sender) = &self.options.progress {
            let note = ProgressNote { note: self.redactor.redact(note.as_ref()), percent };
            // Drop the progress note if the channel is full, so that a slow client cannot delay the action.
            let _ = sender.try_send(note);
        }
    }
    /// The task's output: the text printed by programs and servers, with secrets redacted.
    pub fn output(&self) -> &TaskOutputSink {
        &self.output
    }

    /// Completes when the action must stop: its deadline has passed, an operator cancelled it, or a newer fencing token
    /// superseded it.
    pub async fn cancelled(&self) {
        tokio::select! {
            () = self.limits.cancel.cancelled() => {}
            () = tokio::time::sleep_until(self.limits.deadline) => {}
        }
    }
    /// Sleeps for `time`. Returns false as soon as the task is cancelled or times out.
    pub async fn sleep(&self, time: Duration) -> bool {
        self.limits.sleep(time).await
    }
    /// Whether the action must stop now, because it was cancelled or its deadline has passed.
    pub fn is_cancelled(&self) -> bool {
        self.limits.cancel.is_cancelled() || Instant::now() >= self.limits.deadline
    }
    /// Returns the cancellation token for background work. The token fires when the task is cancelled, but not when the
    /// task's deadline passes.
    pub fn cancel_token(&self) -> &CancellationToken {
        &self.limits.cancel
    }
    /// The task's deadline and cancellation token, for database sessions.
    pub fn limits(&self) -> &DeadlineAndCancellation {
        &self.limits
    }
    pub fn deadline(&self) -> Instant {
        self.limits.deadline
    }
    /// The time until the deadline; zero after it.
    pub fn time_left(&self) -> Duration {
        self.limits.time_left()
    }
    /// Whether the task's deadline has passed. Callers use this to distinguish a timeout from a cancellation.
    pub fn is_overdue(&self) -> bool {
        Instant::now() >= self.limits.deadline
    }

    /// Replaces the secret references in `text` with their values. From then on, each value is redacted as `[secret
    /// NAME]` in the task's output, progress notes, summaries, errors, data and attachments.
    pub fn resolve<'a>(&'a self, text: &'a TextWithSecrets) -> BoxFuture<'a, Result<Secret, Fault>> {
        Box::pin(async move {
            crate::secrets::resolve(text, self.options.secrets.as_ref(), &self.options.policy, &self.redactor).await
        })
    }
    /// Like [`ActionContext::resolve`], for an optional connection password.
    pub async fn password(&self, text: Option<&TextWithSecrets>) -> Result<Option<Secret>, Fault> {
        match text {
            Some(text) => self.resolve(text).await.map(Some),
            None => Ok(None),
        }
    }
    /// Reads a secret that the agent's own configuration names. The policy does not apply, so the secret can be kept
    /// from runbooks.
    pub(crate) async fn configured_secret(&self, name: &str) -> Result<Secret, Fault> {
        let value = self.options.secrets.secret(name).await?;
        self.redactor.remember(name, &value);
        Ok(value)
    }
    /// Redacts the secrets that this task has resolved.
    pub fn redact(&self, text: &str) -> String {
        self.redactor.redact(text)
    }
    pub fn redactor(&self) -> &Arc<SecretRedactor> {
        &self.redactor
    }

    /// Creates an attachment: a file that operators can download after the task, such as `lost-rows-fdb.csv`. The
    /// task's report lists the file only after [`AttachmentFile::finish`] is called. Must not be called from `observe`.
    pub fn attachment(&self, name: &str) -> Result<AttachmentFile, Fault> {
        let write_error = |reason: String| {
            Fault::new(btn::TASK_FILE_UNWRITABLE, format!("cannot write the attachment {name:?}: {reason}"), "")
        };
        if !is_valid_file_name(name) {
            return Err(write_error("its name may contain only letters, digits, '.', '-' and '_'".to_owned()));
        }
        let directory =
            self.directory().ok_or_else(|| write_error("attachments are not available in a dry run".to_owned()))?;
        let file = private_files::options()
            .write(true)
            .create(true)
            .truncate(true)
            .open(directory.join(name))
            .map_err(|error| write_error(error.to_string()))?;
        Ok(AttachmentFile {
            attachments: self.attachments.clone(),
            name: name.to_owned(),
            file: io::BufWriter::new(file),
            stream: RedactingStream::new(self.redactor.clone()),
            hash: Sha256::new(),
            bytes: 0,
        })
    }
    /// Sets the data of the task's report in case the action fails, such as the measurements so far.
    pub fn set_failure_data(&self, data: Value) {
        *self.failure_data.lock() = data;
    }
    pub fn take_failure_data(&self) -> Value {
        self.failure_data.lock().take()
    }
    /// Returns the attachments that the task has finished writing.
    pub fn attachments(&self) -> Vec<TaskAttachment> {
        self.attachments.lock().clone()
    }
}

/// Whether a name is valid for a task's file: letters, digits, `.`, `-` and `_`, no leading dot, at most 100 bytes.
pub fn is_valid_file_name(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= 100
        && !name.starts_with('.')
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_'))
}

/// An attachment being written, with secrets redacted. Write a large one on a separate thread so that heartbeats are
/// not blocked.
pub struct AttachmentFile {
    attachments: Arc<Mutex<Vec<TaskAttachment>>>,
    name: String,
    file: io::BufWriter<File>,
    stream: RedactingStream,
    hash: Sha256,
    bytes: u64,
}

impl AttachmentFile {
    fn write_redacted(&mut self, clean: &[u8]) -> io::Result<()> {
        self.bytes += clean.len() as u64;
        if self.bytes > ATTACHMENT_BYTES_MAX {
            return Err(io::Error::other(format!("the attachment exceeds the limit of {ATTACHMENT_BYTES_MAX} bytes")));
        }
        self.hash.update(clean);
        self.file.write_all(clean)
    }
    /// Syncs the file to the disk and adds it to the report.
    pub fn finish(mut self) -> io::Result<TaskAttachment> {
        let rest = self.stream.finish();
        self.write_redacted(&rest)?;
        self.file.flush()?;
        self.file.get_ref().sync_data()?;
        let sha256 = to_hex(&self.hash.finalize());
        let attachment = TaskAttachment { name: self.name, bytes: self.bytes, sha256 };
        let mut all = self.attachments.lock();
        all.retain(|other| other.name != attachment.name);
        all.push(attachment.clone());
        Ok(attachment)
    }
}

impl Write for AttachmentFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let clean = self.stream.push(bytes);
        self.write_redacted(&clean)?;
        Ok(bytes.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
