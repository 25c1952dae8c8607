//! Runs programs: each in a session of its own, and ended as a whole.
//!
//! A program gets an argument vector and no shell, and an environment that inherits nothing. Its output goes into the
//! task's output as it comes. When the task ends, no process is left. The caller has checked the policy.
//!
//! If the agent itself is killed, the program ends too (`PR_SET_PDEATHSIG`). What that had started is killed when the
//! agent comes back (see [`leftovers`]), before anything is observed.

use std::{
    fs::File,
    io::{self, Read},
    path::PathBuf,
    process::{ExitStatus, Stdio},
    sync::mpsc,
    time::Duration,
};

use baton_model::{action::exec::Command, outcome::Fault};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    process::{Child, ChildStderr, ChildStdout},
    runtime,
    sync::Semaphore,
};

use super::{
    blocking::{self, Call},
    room,
    users::{self, User},
};
use crate::{
    action::Context,
    output,
    secrets::{SECRET_BYTES_MAX, Secret},
};

pub mod client;
#[cfg_attr(unix, path = "program/launch/unix.rs")]
#[cfg_attr(windows, path = "program/launch/windows.rs")]
mod launch;
#[cfg_attr(windows, path = "program/windows/leftovers.rs")]
pub mod leftovers;
pub mod line;
#[cfg_attr(windows, path = "program/windows/session.rs")]
pub mod session;

pub use launch::{FOLDERS, bind_to_agent, set_apart};
pub use session::Session;

/// The code of a fault that says that a part of an ended program still runs. No observation can settle what that part
/// will do.
pub const STILL_RUNS: &str = "BTN-0469";
/// The code of a fault that says that nothing of an ended program runs any more. Coordinators rely on it.
pub const ALL_KILLED: &str = "BTN-0442";
/// The time between TERM and KILL when a task is ended.
pub const GRACE: Duration = Duration::from_secs(2);
/// How long output is still read after the program has ended, if a process in the background keeps the pipe open.
const DRAIN: Duration = Duration::from_millis(500);
/// For how many programs this reading goes on in the background. Beyond that the pipe is closed, and the next write to
/// it gets SIGPIPE.
const LEFT_BEHIND_MAX: usize = 256;
static LEFT_BEHIND: Semaphore = Semaphore::const_new(LEFT_BEHIND_MAX);

/// A program to run. The caller has checked it against the policy.
#[derive(Debug, Clone, Default)]
pub struct Program {
    pub argv: Vec<String>,
    /// Variables in addition to `PATH` and `LANG`, and with a user `HOME`, `USER` and `LOGNAME`.
    pub environment: Vec<(String, Secret)>,
    pub user: Option<String>,
    pub directory: Option<PathBuf>,
    pub stdin: Option<Secret>,
    pub capture: Capture,
}

/// Which output is returned to the caller, at most [`CAPTURE_BYTES_MAX`] of each stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Capture {
    /// None: all of it goes into the task's output.
    #[default]
    Nothing,
    /// All of it, and it goes into the task's output too.
    Copy,
    /// Standard output is the answer and does not go into the task's output. Standard error is returned too, and goes
    /// there as well.
    Answer,
}

/// The most that is returned of each captured stream.
pub const CAPTURE_BYTES_MAX: usize = 1 << 20;

/// How much of the end of a captured output is searched for its last line. It is twice the longest secret, so that a
/// secret in that line is seen whole.
const END_BYTES_MAX: usize = 2 * SECRET_BYTES_MAX;

/// A program that has ended by itself.
#[derive(Debug)]
pub struct Ended {
    pub status: ExitStatus,
    /// Filled if [`Capture`] asked for it. It may contain secrets.
    pub stdout: Vec<u8>,
    /// As `stdout`.
    pub stderr: Vec<u8>,
    /// The last line of the task's output.
    told: Option<String>,
}

impl Ended {
    pub fn code(&self) -> Option<i32> {
        self.status.code()
    }
    pub fn is_success(&self) -> bool {
        self.status.success()
    }
    /// How it ended: `exit code 3` or `signal 9`.
    pub fn how(&self) -> String {
        match (self.status.code(), launch::signal_of(self.status)) {
            // Windows ends a crashed program with such a code, whose hexadecimal form names the reason.
            (Some(code), _) if code < 0 => format!("exit code {code} ({code:#010X})"),
            (Some(code), _) => format!("exit code {code}"),
            (None, Some(signal)) => format!("signal {signal}"),
            (None, None) => self.status.to_string(),
        }
    }
    /// The last line that it printed, without secrets and shortened; `None` if it printed nothing.
    pub fn last_line(&self, context: &Context) -> Option<String> {
        let captured = [&self.stdout, &self.stderr].into_iter().find_map(|said| last_line_of(said, context));
        captured.or_else(|| self.told.clone())
    }
    /// The last captured line with its stream, to follow how the program ended: `, "ERR …" on standard error`. After a
    /// failure standard error is preferred, and otherwise standard output.
    pub fn quoted(&self, context: &Context) -> String {
        let (answer, complaint) = ((&self.stdout, ""), (&self.stderr, " on standard error"));
        let order = if self.is_success() { [answer, complaint] } else { [complaint, answer] };
        let said = order.into_iter().find_map(|(said, stream)| Some((last_line_of(said, context)?, stream)));
        said.map_or_else(String::new, |(line, stream)| format!(", {line:?}{stream}"))
    }
    /// The last line as the end of a sentence about how the program ended.
    pub fn last_words(&self, context: &Context) -> String {
        self.last_line(context).map_or_else(|| " and printed nothing".to_owned(), |line| format!(": {line}"))
    }
}

fn last_line_of(said: &[u8], context: &Context) -> Option<String> {
    let end = &said[said.len().saturating_sub(END_BYTES_MAX)..];
    output::last_line(&context.redact(&String::from_utf8_lossy(end)))
}

#[cfg(test)]
impl Ended {
    /// For tests: a program that ended with this code and output.
    pub fn with(code: i32, stdout: &str, stderr: &str) -> Self {
        let status = launch::status_of(code);
        Self { status, stdout: stdout.into(), stderr: stderr.into(), told: None }
    }
}

/// Why a program has no exit status.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum ProgramError {
    /// It was never started.
    #[error(transparent)]
    NotStarted(Fault),
    /// The task was ended while the program ran. The program was ended with all that it had started.
    #[error(transparent)]
    Ended(Fault),
    /// The program was started, and waiting for it failed.
    #[error(transparent)]
    Lost(Fault),
}

impl From<ProgramError> for crate::action::Failure {
    fn from(error: ProgramError) -> Self {
        match error {
            ProgramError::NotStarted(fault) => Self::Failed(fault),
            ProgramError::Ended(fault) | ProgramError::Lost(fault) => Self::Unclear(fault),
        }
    }
}

impl ProgramError {
    pub fn fault(self) -> Fault {
        match self {
            Self::NotStarted(fault) | Self::Ended(fault) | Self::Lost(fault) => fault,
        }
    }
}

impl Program {
    pub fn new<S: Into<String>>(argv: impl IntoIterator<Item = S>) -> Self {
        Self { argv: argv.into_iter().map(Into::into).collect(), ..Self::default() }
    }

    /// A command of the runbook with its secrets filled in.
    pub async fn from_command(command: &Command, context: &Context) -> Result<Self, Fault> {
        let mut environment = Vec::with_capacity(command.environment.len());
        for (name, text) in &command.environment {
            environment.push((name.clone(), context.resolve(text).await?));
        }
        Ok(Self {
            argv: command.argv.clone(),
            environment,
            user: command.user.clone(),
            directory: command.directory.clone().map(PathBuf::from),
            stdin: None,
            capture: Capture::Nothing,
        })
    }

    /// Runs the program to its end. If the task is cancelled or overdue, its whole [`Session`] is ended.
    pub async fn run(&self, context: &Context) -> Result<Ended, ProgramError> {
        let before = context.output().length();
        let shown = self.argv.first().cloned().unwrap_or_default();
        let (thread, until) = mpsc::channel();
        let mut child = tokio::select! {
            biased;
            started = self.start(context, until) => started?,
            () = context.cancelled() => {
                let message = format!("{shown:?} had not started yet: {}", why_ended(context));
                return Err(ProgramError::Ended(Fault::new(ALL_KILLED, message, "")));
            }
        };
        // Declared after `child`, so that it is dropped first: until the leader has been waited for, its pid is the
        // session's number.
        let mut session = Session::of(&child, Some(thread)).map_err(|error| self.not_started(error))?;

        let stdin = child.stdin.take();
        let (mut stdout, mut stderr) = (child.stdout.take().expect("piped"), child.stderr.take().expect("piped"));
        let (mut captured, mut complaints) = (Vec::new(), Vec::new());
        let feed = async {
            if let (Some(mut pipe), Some(text)) = (stdin, &self.stdin) {
                // A program that does not read its input is not an error.
                let _ = pipe.write_all(text.expose().as_bytes()).await;
            }
        };
        let both = async {
            let (said, complained) = match self.capture {
                Capture::Nothing => (Keep::Nothing, Keep::Nothing),
                Capture::Copy => (Keep::Too(&mut captured), Keep::Too(&mut complaints)),
                Capture::Answer => (Keep::Only(&mut captured), Keep::Too(&mut complaints)),
            };
            // Standard output is read first, so that of two streams written at once the error comes last.
            tokio::join!(biased; copy(&mut stdout, context, said), copy(&mut stderr, context, complained), feed);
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
            let left = {
                let mut ending = std::pin::pin!(session.end());
                // Output is still read while the session ends. A process outside of the session that holds the pipe is
                // not waited for.
                let listen = async {
                    if !drained {
                        both.as_mut().await;
                    }
                };
                tokio::select! {
                    left = &mut ending => left,
                    () = listen => ending.await,
                }
            };
            let why = why_ended(context);
            if !left.is_empty() {
                let left = left.iter().map(i32::to_string).collect::<Vec<_>>().join(", ");
                return Err(ProgramError::Ended(Fault::new(
                    STILL_RUNS,
                    format!("{shown:?} was killed ({why}), and of what it had started pid {left} cannot be ended"),
                    "See on the host what it hangs on, and end it by hand.",
                )));
            }
            let _ = child.wait().await;
            session.reaped();
            let told = context.output().last_line(before);
            let told = told.map_or_else(String::new, |line| format!("; it had printed last: {line}"));
            return Err(ProgramError::Ended(Fault::new(
                ALL_KILLED,
                format!("{shown:?} and all that it had started were killed: {why}{told}"),
                "",
            )));
        };
        session.reaped();
        if !drained {
            // A process in the background may hold the pipe for ever. The task is over all the same.
            drained = tokio::time::timeout(DRAIN, &mut both).await.is_ok();
        }
        drop(both);
        if !drained {
            drain(stdout, stderr);
        }
        let status = status.map_err(|error| {
            ProgramError::Lost(Fault::new("BTN-0443", format!("cannot wait for {shown:?}: {error}"), ""))
        })?;
        let told = context.output().last_line(before);
        Ok(Ended { status, stdout: captured, stderr: complaints, told })
    }

    /// Starts the program on a thread that stays as long as the program does, because the kernel kills the program when
    /// that thread ends (see [`Program::command`]). The files needed for the start may be on a share that does not
    /// answer.
    async fn start(&self, context: &Context, until: mpsc::Receiver<()>) -> Result<Child, ProgramError> {
        let account = match &self.user {
            None => None,
            Some(name) => {
                let found = users::find(name, context.patience()).await.map_err(|error| self.not_started(error))?;
                let unknown =
                    || io::Error::new(io::ErrorKind::NotFound, format!("there is no user {name:?} on this host"));
                Some(found.ok_or_else(unknown).map_err(|error| self.not_started(error))?)
            }
        };
        let mut command = self.command(context, account).map_err(|error| self.not_started(error))?;
        let program = PathBuf::from(self.argv.first().cloned().unwrap_or_default());
        let directory = self.directory.clone();
        let runtime = runtime::Handle::current();
        let start = move |call: &Call| {
            // If a share hangs, it should hang here, before there is a process.
            for place in directory.iter().chain([&program]) {
                call.enter(place)?;
                if place.metadata().is_ok_and(|found| found.is_file()) {
                    let _ = File::open(place).and_then(|mut file| file.read_exact(&mut [0]));
                }
            }
            call.enter(&program)?;
            // From here on there is no time limit, since a busy host may be slow.
            call.leave();
            let _runtime = runtime.enter();
            command.spawn()
        };
        match blocking::ask_and_stay(context.patience(), until, start).await {
            Ok(started) => started.map_err(|error| self.not_started(error)),
            Err(silence) => Err(ProgramError::NotStarted(silence.into())),
        }
    }

    fn not_started(&self, error: io::Error) -> ProgramError {
        let program = self.argv.first().map(String::as_str).unwrap_or_default();
        ProgramError::NotStarted(cannot_start(program, &error))
    }

    fn command(&self, context: &Context, account: Option<User>) -> io::Result<tokio::process::Command> {
        let (program, arguments) = self.argv.split_first().ok_or_else(|| io::Error::other("no program is named"))?;
        let mut command = tokio::process::Command::new(program);
        command
            .args(arguments)
            .env_clear()
            .current_dir(self.directory.clone().unwrap_or_else(|| PathBuf::from("/")))
            .stdin(if self.stdin.is_some() { Stdio::piped() } else { Stdio::null() })
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        launch::surround(&mut command, account.as_ref())?;
        for (name, value) in &self.environment {
            command.env(name, value.expose());
        }
        // Set last, so that nothing overwrites it: the program is found again by it.
        if let Some(task) = context.task() {
            command.env(leftovers::MARK, task.to_string());
        }
        launch::bind(&mut command, account, context)?;
        Ok(command)
    }
}

/// Fails if the program certainly cannot be started. A share that does not answer proves nothing.
pub async fn check_executable(program: &str, patience: Duration) -> Result<(), Fault> {
    let path = PathBuf::from(program);
    let look = move |call: &Call| call.enter(&path).and_then(|()| launch::is_executable(&path));
    match blocking::ask(patience, look).await {
        Ok(Ok(false)) => Err(cannot_start(program, &io::Error::other("it is not an executable file"))),
        Ok(Err(error)) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Err(cannot_start(program, &error))
        }
        Ok(Ok(true) | Err(_)) | Err(_) => Ok(()),
    }
}

fn cannot_start(program: &str, error: &io::Error) -> Fault {
    Fault::new("BTN-0441", format!("cannot start {program:?}: {error}"), remedy_of(error))
}

fn why_ended(context: &Context) -> &'static str {
    if context.is_overdue() { "its time was over" } else { "the task was ended" }
}

/// What to do about a program that cannot be started. The cause may be the agent's own disk or a lack of descriptors,
/// and not the program.
fn remedy_of(error: &io::Error) -> String {
    let remedy = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::ReadOnlyFilesystem => {
            "See that the disk of the agent's state directory has room and can be written. Then retry the step."
        }
        _ if room::is_out_of_files(&error.to_string()) => {
            return format!("Too many files are open: {}. Then retry the step.", room::TO_OPEN_MORE);
        }
        io::ErrorKind::TimedOut => {
            "See on the host what does not answer, a share or the directory of accounts. Then retry the step."
        }
        _ => "See that the program is there and that the agent's user may run it.",
    };
    remedy.to_owned()
}

/// Reads on what a process in the background prints, and discards it: a closed pipe would end that process.
fn drain(mut stdout: ChildStdout, mut stderr: ChildStderr) {
    let Ok(place) = LEFT_BEHIND.try_acquire() else {
        tracing::warn!(
            "{LEFT_BEHIND_MAX} programs have left something behind that holds their output; this one is closed"
        );
        return;
    };
    tokio::spawn(async move {
        let mut nowhere = (tokio::io::sink(), tokio::io::sink());
        let _ =
            tokio::join!(tokio::io::copy(&mut stdout, &mut nowhere.0), tokio::io::copy(&mut stderr, &mut nowhere.1));
        drop(place);
    });
}

/// What is returned of a stream, and whether it also goes into the task's output.
enum Keep<'a> {
    Nothing,
    Only(&'a mut Vec<u8>),
    Too(&'a mut Vec<u8>),
}

async fn copy(mut pipe: impl AsyncRead + Unpin, context: &Context, mut keep: Keep<'_>) {
    let (mut buffer, mut decoder) = (vec![0; 16 * 1024], launch::Decoder::new());
    loop {
        let read = pipe.read(&mut buffer).await.unwrap_or(0);
        let said = if read == 0 { decoder.finish() } else { decoder.text(&buffer[..read]) };
        if said.is_empty() {
            if read == 0 {
                return;
            }
            continue;
        }
        if let Keep::Only(kept) | Keep::Too(kept) = &mut keep {
            // Reads on beyond the limit, or the program would hang on a full pipe.
            kept.extend_from_slice(&said[..said.len().min(CAPTURE_BYTES_MAX.saturating_sub(kept.len()))]);
        }
        if let Keep::Nothing | Keep::Too(_) = keep {
            context.output().bytes(&said);
        }
    }
}
