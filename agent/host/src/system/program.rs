//! Runs programs, each in its own session that is terminated as a whole.
//!
//! A program gets an argument vector, no shell and a clean environment. Its output is streamed to the task's output. No
//! process survives the task. The caller has checked the policy.
//!
//! If the agent is killed, the program is killed too (`PR_SET_PDEATHSIG`). Its descendants are killed when the agent
//! restarts (see [`orphans`]), before any state is observed.

use std::{
    fs::File,
    io::{self, Read},
    path::PathBuf,
    process::{ExitStatus, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    time::Duration,
};

use baton_model::{action::exec::CommandSpec, outcome::Fault};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    process::{Child, ChildStderr, ChildStdout},
    runtime,
    sync::Semaphore,
};

use super::{
    blocking::{self, BlockingCallHandle},
    resources,
    sandbox::Sandbox,
    users::{self, OsUser},
};
use crate::{
    action::ActionContext,
    output,
    secrets::{SECRET_BYTES_MAX, Secret},
};

pub mod db_client_errors;
#[cfg_attr(unix, path = "program/launch/unix.rs")]
#[cfg_attr(windows, path = "program/launch/windows.rs")]
mod launch;
#[cfg_attr(windows, path = "program/windows/orphans.rs")]
pub mod orphans;
pub mod line;
#[cfg_attr(windows, path = "program/windows/session.rs")]
pub mod session;

pub use launch::{DEFAULT_PATH, bind_to_agent, detach};
pub use session::ProgramProcessSession;

/// Time between TERM and KILL when a task is cancelled.
pub const KILL_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// How long to read output after the program exits, if a background process keeps the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of finished programs whose output pipes are kept open, so that their background processes can keep
/// writing. Beyond this limit a program's pipes are closed, and a background process that writes to them gets SIGPIPE.
const BACKGROUND_DRAINS_MAX: usize = 256;
static BACKGROUND_DRAINS: Semaphore = Semaphore::const_new(BACKGROUND_DRAINS_MAX);

/// A program to run. The caller has checked it against the policy.
#[derive(Debug, Clone, Default)]
pub struct ProgramSpec {
    pub argv: Vec<String>,
    /// Environment variables to set in addition to the defaults. The defaults are `PATH` and `LANG`, plus `HOME`,
    /// `USER` and `LOGNAME` if a user is given.
    pub environment: Vec<(String, Secret)>,
    pub user: Option<String>,
    pub directory: Option<PathBuf>,
    pub stdin: Option<Secret>,
    pub capture: OutputCaptureMode,
    pub sandbox: Option<Sandbox>,
}

/// Which of a program's output streams are returned to the caller, and which are copied to the task's output. At most
/// [`CAPTURE_BYTES_MAX`] is captured per stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OutputCaptureMode {
    /// Capture nothing; all output goes to the task's output.
    #[default]
    Nothing,
    /// Capture both streams and also copy them to the task's output.
    Copy,
    /// Capture both streams, but copy only standard error to the task's output.
    Response,
}

/// Maximum bytes captured per stream.
pub const CAPTURE_BYTES_MAX: usize = 1 << 20;

/// The number of bytes at the end of the captured output that are searched for the last line. This is twice the maximum
/// length of a secret, so that a secret in that line is not cut off before it is redacted.
const TAIL_BYTES_MAX: usize = 2 * SECRET_BYTES_MAX;

/// The exit status and output of a program that exited on its own.
#[derive(Debug)]
pub struct ProgramOutput {
    pub status: ExitStatus,
    /// The captured standard output, if capturing was requested. It may contain secrets.
    pub stdout: Vec<u8>,
    /// The captured standard error, if capturing was requested. It may contain secrets.
    pub stderr: Vec<u8>,
    /// The last line of the task's output.
    pub last_output_line: Option<String>,
}

impl ProgramOutput {
    pub fn code(&self) -> Option<i32> {
        self.status.code()
    }
    pub fn is_success(&self) -> bool {
        self.status.success()
    }
    /// Formats the exit status: `exit code 3` or `signal 9`.
    pub fn format_status(&self) -> String {
        match (self.status.code(), launch::signal_of(self.status)) {
            // On Windows, a crashed program has a negative exit code. Show it in hexadecimal too, because that form
            // identifies the cause.
            (Some(code), _) if code < 0 => format!("exit code {code} ({code:#010X})"),
            (Some(code), _) => format!("exit code {code}"),
            (None, Some(signal)) => format!("signal {signal}"),
            (None, None) => self.status.to_string(),
        }
    }
    /// Returns the last output line, redacted and truncated; `None` if there was no output.
    pub fn last_line(&self, context: &ActionContext) -> Option<String> {
        let captured = [&self.stdout, &self.stderr].into_iter().find_map(|bytes| last_line_of(bytes, context));
        captured.or_else(|| self.last_output_line.clone())
    }
    /// Returns the last captured line in quotes, as a suffix for a message about the exit status. Example: `, "ERR …"
    /// on standard error`. Standard error is preferred if the program failed, and standard output if it succeeded.
    pub fn quoted_last_line(&self, context: &ActionContext) -> String {
        let (out, err) = ((&self.stdout, ""), (&self.stderr, " on standard error"));
        let order = if self.is_success() { [out, err] } else { [err, out] };
        let bytes = order.into_iter().find_map(|(bytes, stream)| Some((last_line_of(bytes, context)?, stream)));
        bytes.map_or_else(String::new, |(line, stream)| format!(", {line:?}{stream}"))
    }
    /// Formats the last output line as a suffix for a message about the exit status.
    pub fn last_line_suffix(&self, context: &ActionContext) -> String {
        self.last_line(context).map_or_else(|| " and printed nothing".to_owned(), |line| format!(": {line}"))
    }
}

fn last_line_of(bytes: &[u8], context: &ActionContext) -> Option<String> {
    let end = &bytes[bytes.len().saturating_sub(TAIL_BYTES_MAX)..];
    output::last_line(&context.redact(&String::from_utf8_lossy(end)))
}

#[cfg(test)]
impl ProgramOutput {
    /// For tests: a program that ended with this code and output.
    pub fn with(code: i32, stdout: &str, stderr: &str) -> Self {
        let status = launch::status_of(code);
        Self { status, stdout: stdout.into(), stderr: stderr.into(), last_output_line: None }
    }
}

/// Why a program produced no exit status.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum ProgramError {
    /// The program was never started.
    #[error(transparent)]
    NotStarted(Fault),
    /// The task was cancelled while the program ran. The program and its descendants were killed.
    #[error(transparent)]
    Killed(Fault),
    /// The program was started, and waiting for it failed.
    #[error(transparent)]
    WaitFailed(Fault),
}

impl From<ProgramError> for crate::action::ActionFailure {
    fn from(error: ProgramError) -> Self {
        match error {
            ProgramError::NotStarted(fault) => Self::Failed(fault),
            ProgramError::Killed(fault) | ProgramError::WaitFailed(fault) => Self::UnknownOutcome(fault),
        }
    }
}

impl ProgramError {
    pub fn fault(self) -> Fault {
        match self {
            Self::NotStarted(fault) | Self::Killed(fault) | Self::WaitFailed(fault) => fault,
        }
    }
}

impl ProgramSpec {
    pub fn new<S: Into<String>>(argv: impl IntoIterator<Item = S>) -> Self {
        Self { argv: argv.into_iter().map(Into::into).collect(), ..Self::default() }
    }

    /// Builds a program from a runbook command, resolving its secrets.
    pub async fn from_command(command: &CommandSpec, context: &ActionContext) -> Result<Self, Fault> {
        let mut environment = Vec::with_capacity(command.environment.len());
        for (name, text) in &command.environment {
            environment.push((name.clone(), context.resolve(text).await?));
        }
        Ok(Self {
            argv: command.argv.clone(),
            environment,
            user: command.user.clone(),
            directory: command.directory.clone().map(PathBuf::from),
            ..Self::default()
        })
    }

    /// Runs the program to completion. If the task is cancelled or times out, the whole [`ProgramProcessSession`] is terminated.
    pub async fn run(&self, context: &ActionContext) -> Result<ProgramOutput, ProgramError> {
        let before = context.output().length();
        let name = self.argv.first().cloned().unwrap_or_default();
        // The start and a cancellation compete for this flag. A program that has started is terminated like any other.
        let is_decided = Arc::new(AtomicBool::new(false));
        let mut start = std::pin::pin!(self.start(context, is_decided.clone()));
        let mut started = tokio::select! {
            biased;
            started = &mut start => started?,
            () = context.cancelled() => {
                if !is_decided.swap(true, Ordering::SeqCst) {
                    let message = format!("program {name:?} had not started yet: {}", cancellation_reason(context));
                    return Err(ProgramError::Killed(Fault::new(btn::PROCESS_TREE_KILLED, message, "")));
                }
                start.await?
            }
        };
        let StartedProgram { session, child } = &mut started;

        let stdin = child.stdin.take();
        let (mut stdout, mut stderr) = (child.stdout.take().expect("piped"), child.stderr.take().expect("piped"));
        let (mut captured, mut captured_stderr) = (Vec::new(), Vec::new());
        let feed = async {
            if let (Some(mut pipe), Some(text)) = (stdin, &self.stdin) {
                // A program that does not read its input is not an error.
                let _ = pipe.write_all(text.expose().as_bytes()).await;
            }
        };
        let both = async {
            let (bytes, stderr_mode) = match self.capture {
                OutputCaptureMode::Nothing => (StreamCaptureMode::Nothing, StreamCaptureMode::Nothing),
                OutputCaptureMode::Copy => (
                    StreamCaptureMode::CaptureAndLog(&mut captured),
                    StreamCaptureMode::CaptureAndLog(&mut captured_stderr),
                ),
                OutputCaptureMode::Response => (
                    StreamCaptureMode::CaptureOnly(&mut captured),
                    StreamCaptureMode::CaptureAndLog(&mut captured_stderr),
                ),
            };
            // Read standard output first, so that if both streams are written at once, the error text appears last.
            tokio::join!(biased; copy(&mut stdout, context, bytes), copy(&mut stderr, context, stderr_mode), feed);
        };
        let mut both = Box::pin(both);
        let mut drained = false;
        let ended = loop {
            tokio::select! {
                biased;
                () = context.cancelled() => break None,
                status = child.wait() => break Some(status),
                () = &mut both, if !drained => drained = true,
            }
        };
        let Some(status) = ended else {
            let survivors = {
                let mut ending = std::pin::pin!(session.terminate());
                // Keep reading output while the program's processes are being terminated, but stop once they are gone.
                // A process outside the program's Unix session may keep the pipe open.
                let listen = async {
                    if !drained {
                        both.as_mut().await;
                    }
                };
                tokio::select! {
                    survivors = &mut ending => survivors,
                    () = listen => ending.await,
                }
            };
            let reason = cancellation_reason(context);
            if !survivors.is_empty() {
                let survivors = survivors.iter().map(i32::to_string).collect::<Vec<_>>().join(", ");
                return Err(ProgramError::Killed(Fault::new(
                    btn::KILL_INCOMPLETE,
                    format!(
                        "program {name:?} was killed ({reason}), but its child processes with pid \
                         {survivors} could not be terminated"
                    ),
                    "Check on the host what the processes are blocked on, and terminate them manually.",
                )));
            }
            let _ = child.wait().await;
            session.mark_reaped();
            let last_line = context.output().last_line(before);
            let last_line = last_line.map_or_else(String::new, |line| format!("; last output: {line}"));
            return Err(ProgramError::Killed(Fault::new(
                btn::PROCESS_TREE_KILLED,
                format!("program {name:?} and all its child processes were killed: {reason}{last_line}"),
                "",
            )));
        };
        session.mark_reaped();
        if !drained {
            // Wait only briefly for the remaining output, because a background process may hold the pipe open forever.
            drained = tokio::time::timeout(DRAIN_TIMEOUT, &mut both).await.is_ok();
        }
        drop(both);
        if !drained {
            drain(stdout, stderr);
        }
        let status = status.map_err(|error| {
            ProgramError::WaitFailed(Fault::new(
                btn::EXIT_STATUS_UNKNOWN,
                format!("cannot wait for {name:?}: {error}"),
                "",
            ))
        })?;
        let last_line = context.output().last_line(before);
        Ok(ProgramOutput { status, stdout: captured, stderr: captured_stderr, last_output_line: last_line })
    }

    /// Starts the program from a dedicated thread, because the start blocks if the program's files are on a hung
    /// network share. The thread must live as long as the program, because the kernel kills the program when its parent
    /// thread exits (see [`ProgramSpec::command`]).
    async fn start(
        &self,
        context: &ActionContext,
        is_decided: Arc<AtomicBool>,
    ) -> Result<StartedProgram, ProgramError> {
        let account = match &self.user {
            None => None,
            Some(name) => {
                let found =
                    users::find(name, context.lookup_timeout()).await.map_err(|error| self.not_started(error))?;
                let unknown =
                    || io::Error::new(io::ErrorKind::NotFound, format!("user {name:?} does not exist on this host"));
                Some(found.ok_or_else(unknown).map_err(|error| self.not_started(error))?)
            }
        };
        let mut command = self.command(context, account).map_err(|error| self.not_started(error))?;
        let program = PathBuf::from(self.argv.first().cloned().unwrap_or_default());
        let (directory, sandbox) = (self.directory.clone(), self.sandbox.clone());
        let runtime = runtime::Handle::current();
        let (thread, until) = mpsc::channel();
        let start = move |call: &BlockingCallHandle| {
            // Access the working directory and the program file before spawning. If they are on a hung network share,
            // this thread then blocks here, before a child process exists.
            for path in directory.iter().chain([&program]) {
                call.enter(path)?;
                if path.metadata().is_ok_and(|found| found.is_file()) {
                    let _ = File::open(path).and_then(|mut file| file.read_exact(&mut [0]));
                }
            }
            call.enter(&program)?;
            // Disable the hung-I/O timeout before spawning, because starting a process may be slow on a busy host.
            call.leave();
            if is_decided.swap(true, Ordering::SeqCst) {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let _runtime = runtime.enter();
            let child = match sandbox {
                Some(sandbox) => sandbox.spawn(&mut command)?,
                None => command.spawn()?,
            };
            Ok(StartedProgram { session: ProgramProcessSession::of(&child, Some(thread))?, child })
        };
        match blocking::run_and_keep_thread(context.lookup_timeout(), until, start).await {
            Ok(started) => started.map_err(|error| self.not_started(error)),
            Err(unresponsive) => Err(ProgramError::NotStarted(unresponsive.into())),
        }
    }

    fn not_started(&self, error: io::Error) -> ProgramError {
        let program = self.argv.first().map(String::as_str).unwrap_or_default();
        ProgramError::NotStarted(cannot_start(program, &error))
    }

    fn command(&self, context: &ActionContext, account: Option<OsUser>) -> io::Result<tokio::process::Command> {
        let (program, arguments) =
            self.argv.split_first().ok_or_else(|| io::Error::other("no program is specified"))?;
        let mut command = tokio::process::Command::new(program);
        command
            .args(arguments)
            .env_clear()
            .current_dir(self.directory.clone().unwrap_or_else(|| PathBuf::from("/")))
            .stdin(if self.stdin.is_some() { Stdio::piped() } else { Stdio::null() })
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        launch::set_base_environment(&mut command, account.as_ref())?;
        for (name, value) in &self.environment {
            command.env(name, value.expose());
        }
        // Set the task's environment variable last, so that nothing overwrites it. The agent uses it later to find
        // processes that the task left behind.
        if let Some(task) = context.task() {
            command.env(orphans::TASK_ENV_VAR, task.to_string());
        }
        if let Some(sandbox) = &self.sandbox {
            sandbox.configure(&mut command);
        }
        launch::configure_child(&mut command, account, context)?;
        Ok(command)
    }
}

/// Checks that the program exists and is executable. If the check itself is inconclusive, for example because a network
/// share hangs, it returns `Ok`.
pub async fn check_executable(program: &str, timeout: Duration) -> Result<(), Fault> {
    let path = PathBuf::from(program);
    let check = move |call: &BlockingCallHandle| call.enter(&path).and_then(|()| launch::is_executable(&path));
    match blocking::run_blocking_call(timeout, check).await {
        Ok(Ok(false)) => Err(cannot_start(program, &io::Error::other("it is not an executable file"))),
        Ok(Err(error)) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Err(cannot_start(program, &error))
        }
        Ok(Ok(true) | Err(_)) | Err(_) => Ok(()),
    }
}

fn cannot_start(program: &str, error: &io::Error) -> Fault {
    Fault::new(btn::PROGRAM_NOT_STARTED, format!("cannot start {program:?}: {error}"), start_error_remedy(error))
}

fn cancellation_reason(context: &ActionContext) -> &'static str {
    if context.is_overdue() { "the task timed out" } else { "the task was cancelled" }
}

/// Returns the remedy for a failed program start. The cause may be the agent's own disk or descriptor limit rather than
/// the program.
fn start_error_remedy(error: &io::Error) -> String {
    let remedy = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::ReadOnlyFilesystem => {
            "Make sure that the agent's state directory is writable and has free space, then retry the step."
        }
        _ if resources::is_out_of_files(&error.to_string()) => {
            return format!("Too many files are open: {}. Then retry the step.", resources::OPEN_FILES_REMEDY);
        }
        io::ErrorKind::TimedOut => {
            "Check the host for an unresponsive network share or directory service, then retry the step."
        }
        _ => "Check that the program exists and that the agent's user may execute it.",
    };
    remedy.to_owned()
}

/// Kills the program's descendants when dropped, even if the caller stopped waiting before it received this value.
struct StartedProgram {
    /// Dropped first. It kills processes by the child's pid, which may be reused once the child has been reaped.
    session: ProgramProcessSession,
    child: Child,
}

/// Keeps reading and discarding the output of a finished program's background processes. Closing the pipes instead
/// would kill those processes with SIGPIPE.
fn drain(mut stdout: ChildStdout, mut stderr: ChildStderr) {
    let Ok(permit) = BACKGROUND_DRAINS.try_acquire() else {
        tracing::warn!(
            "background processes of {BACKGROUND_DRAINS_MAX} programs still hold their output pipes open; closing \
             this program's pipes"
        );
        return;
    };
    tokio::spawn(async move {
        let mut sinks = (tokio::io::sink(), tokio::io::sink());
        let _ = tokio::join!(tokio::io::copy(&mut stdout, &mut sinks.0), tokio::io::copy(&mut stderr, &mut sinks.1));
        drop(permit);
    });
}

/// Whether a stream is captured, copied to the task's output, or both.
enum StreamCaptureMode<'a> {
    Nothing,
    CaptureOnly(&'a mut Vec<u8>),
    CaptureAndLog(&'a mut Vec<u8>),
}

async fn copy(mut pipe: impl AsyncRead + Unpin, context: &ActionContext, mut keep: StreamCaptureMode<'_>) {
    let (mut buffer, mut decoder) = (vec![0; 16 * 1024], launch::ProgramOutputDecoder::new());
    loop {
        let read = pipe.read(&mut buffer).await.unwrap_or(0);
        let bytes = if read == 0 { decoder.finish() } else { decoder.decode(&buffer[..read]) };
        if bytes.is_empty() {
            if read == 0 {
                return;
            }
            continue;
        }
        if let StreamCaptureMode::CaptureOnly(captured) | StreamCaptureMode::CaptureAndLog(captured) = &mut keep {
            // Keep reading past the limit, or the program would block on a full pipe.
            captured.extend_from_slice(&bytes[..bytes.len().min(CAPTURE_BYTES_MAX.saturating_sub(captured.len()))]);
        }
        if let StreamCaptureMode::Nothing | StreamCaptureMode::CaptureAndLog(_) = keep {
            context.output().bytes(&bytes);
        }
    }
}
