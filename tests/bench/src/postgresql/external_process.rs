//! Runs the commands and daemons of other HA tools as the postgres user.

use std::{
    fmt, fs,
    io::{Read as _, Seek as _},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    postgresql::servers,
    processes::{TestChildProcess, TestProcessRegistry},
};
use rustix::process::{Pid, Signal, getpgrp, kill_process_group, setpgid, setsid};

/// Number of log lines included in an error message.
const LOG_TAIL_LINES: usize = 8;
pub const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// A command line and its environment for running a third-party HA tool.
#[derive(Debug, Clone)]
pub struct HaToolCommand {
    program: PathBuf,
    arguments: Vec<String>,
    environment: Vec<(&'static str, String)>,
}

impl fmt::Display for HaToolCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.program.display(), self.arguments.join(" "))
    }
}

impl HaToolCommand {
    pub fn new(program: &Path, arguments: &[&str]) -> Self {
        let arguments = arguments.iter().map(|argument| (*argument).to_owned()).collect();
        Self { program: program.to_owned(), arguments, environment: Vec::new() }
    }

    pub fn with_env(mut self, variable: &'static str, value: impl Into<String>) -> Self {
        self.environment.push((variable, value.into()));
        self
    }

    fn command(&self) -> Result<Command> {
        let (uid, gid) = servers::account()?;
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).env("HOME", "/").env("USER", "postgres").env("LOGNAME", "postgres");
        command.envs(self.environment.iter().cloned()).uid(uid).gid(gid).current_dir("/").stdin(Stdio::null());
        Ok(command)
    }

    /// Runs the command to completion and returns its stdout. The output is captured in files rather than pipes. A
    /// server that the command starts would inherit a pipe and keep it open, so reading would never finish.
    pub fn output(&self) -> Result<String> {
        let (mut stdout_file, mut stderr_file) = (tempfile::tempfile()?, tempfile::tempfile()?);
        let mut command = self.command()?;
        command.stdout(stdout_file.try_clone()?).stderr(stderr_file.try_clone()?);
        let status = command.status().with_context(|| format!("start {self}"))?;
        let (mut stdout, mut stderr) = (String::new(), String::new());
        for (file, text) in [(&mut stdout_file, &mut stdout), (&mut stderr_file, &mut stderr)] {
            file.rewind()?;
            file.read_to_string(text)?;
        }
        ensure!(status.success(), "{self}: {status}: {}", tail(&(stdout + &stderr)));
        Ok(stdout)
    }
}

/// Makes a daemon start its own session, as under systemd. The scheduler divides the CPU between sessions, and each
/// PostgreSQL backend has one.
pub fn in_own_session(mut command: Command) -> Command {
    let benchmark = getpgrp();
    // SAFETY: the closure only makes system calls. It first leaves its own process group, whose leader may not call
    // `setsid`.
    unsafe { command.pre_exec(move || Ok(setpgid(None, Some(benchmark)).and_then(|()| setsid()).map(drop)?)) };
    command
}

/// A daemon of a third-party HA tool, such as Patroni or repmgrd, on one host. Dropping it kills the process.
pub struct HaToolDaemonProcess {
    name: String,
    host: String,
    command: HaToolCommand,
    log: PathBuf,
    daemon: Option<TestChildProcess>,
}

impl HaToolDaemonProcess {
    /// Creates the daemon without starting it. `log` is the directory for its log file.
    pub fn new(name: &str, host: &str, call: HaToolCommand, log: &Path) -> Self {
        let log = log.join(format!("{name}-{host}.log"));
        Self { name: name.to_owned(), host: host.to_owned(), command: call, log, daemon: None }
    }

    /// Replaces the command for later starts.
    pub fn set_command(&mut self, command: HaToolCommand) {
        self.command = command;
    }

    pub fn is_running(&mut self) -> bool {
        self.daemon.as_mut().is_some_and(|daemon| daemon.exit_status().is_none())
    }

    /// Starts the daemon unless it is already running.
    pub fn start(&mut self, registry: &TestProcessRegistry) -> Result<()> {
        if !self.is_running() {
            let command = in_own_session(self.command.command()?);
            self.daemon = Some(TestChildProcess::start(registry, &self.name, Some(&self.host), command, &self.log)?);
        }
        Ok(())
    }

    /// Whether the daemon has exited without being stopped or killed.
    pub fn has_crashed(&mut self) -> bool {
        self.daemon.as_mut().is_some_and(|daemon| daemon.exit_status().is_some())
    }

    /// Stops the daemon with SIGTERM, and waits for it to exit.
    pub async fn stop(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            daemon.stop(STOP_TIMEOUT).await;
        }
    }

    pub fn reload(&self) {
        if let Some(daemon) = &self.daemon {
            daemon.signal(Signal::HUP);
        }
    }

    /// Suspends the daemon's whole process group.
    pub fn freeze(&mut self) {
        self.signal_group(Signal::STOP);
    }

    /// Kills the daemon's whole process group with SIGKILL.
    pub fn kill(&mut self) {
        self.signal_group(Signal::KILL);
        self.kill_main_process();
    }

    /// Kills the daemon with SIGKILL, but not its children.
    pub fn kill_main_process(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            daemon.kill();
        }
    }

    fn signal_group(&mut self, signal: Signal) {
        if let Some(daemon) = &mut self.daemon
            && daemon.exit_status().is_none()
            && let Some(group) = Pid::from_raw(daemon.id().pid)
        {
            // This fails only if the process group has just exited.
            let _ = kill_process_group(group, signal);
        }
    }

    /// The last lines of the daemon's log.
    pub fn log_tail(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        format!("last log lines of {} on {}: {}", self.name, self.host, tail(&String::from_utf8_lossy(&log)))
    }
}

impl Drop for HaToolDaemonProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

fn tail(text: &str) -> String {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    if lines.is_empty() {
        "(empty)".to_owned()
    } else {
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join(" | ")
    }
}
