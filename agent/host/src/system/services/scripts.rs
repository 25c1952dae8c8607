//! Services controlled by commands: SysV init scripts, and custom start, stop and status commands.
//!
//! Both use the LSB status exit codes: 0 means running, 1 and 2 mean dead with a stale pid or lock file, 3 means
//! stopped, and 4 means unknown. Any other code counts as unknown, never as stopped. A broken status command also exits
//! with 1 or 2, so for a custom command only 3 means stopped. If a script prints its usage message, the state is
//! unknown.
//!
//! Many init scripts exit with 0 from `status` in every state. If systemd sees no process of the service, exit code 0
//! is therefore trusted only if the output also says that the service is running.
//!
//! A daemon that has left its cgroup is no longer tracked by systemd. If the script's pid file names a live process,
//! that takes precedence over the script's result.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use baton_model::{action::exec::CommandSpec, outcome::Fault};

use super::{ManagedServiceState, ServiceManager, ServiceStartOutcome, systemd_of, untracked_processes_error, upstart};
use crate::{
    action::{ActionContext, ActionFailure},
    secrets::Secret,
    system::{
        processes,
        program::{OutputCaptureMode, ProgramOutput, ProgramSpec, line},
    },
};

/// Environment variable that stops Debian and Red Hat init scripts from redirecting to systemd. Without it, `status`
/// would only repeat systemd's result.
const SKIP_SYSTEMD_REDIRECT: (&str, &str) = ("SYSTEMCTL_SKIP_REDIRECT", "1");

pub struct SysvServiceManager {
    pub scripts: PathBuf,
    /// The error from connecting to systemd, if it did not respond. In that case, a service without an init script may
    /// still exist as a systemd unit.
    pub systemd_error: Option<Fault>,
    /// Whether starts and stops run the init script directly instead of going through systemd.
    pub(super) bypass_systemd: bool,
    /// The path of Upstart's `initctl` program. It controls services that have an Upstart job but no init script.
    pub(super) initctl: PathBuf,
}

/// Controls a service through custom start, stop and status commands.
pub struct CustomCommandServiceManager {
    pub start: CommandSpec,
    pub stop: CommandSpec,
    pub status: CommandSpec,
}

/// Maps an exit code to a service state. `stopped` holds the codes that mean stopped.
fn state_from_exit(
    output: &ProgramOutput,
    stopped: std::ops::RangeInclusive<i32>,
    label: &str,
    context: &ActionContext,
) -> ManagedServiceState {
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let lines = || stdout.lines().chain(stderr.lines()).map(str::trim).filter(|line| !line.is_empty());
    let first: String = context.redact(lines().next().unwrap_or_default()).chars().take(200).collect();
    let text = format!("{label}: {}{}{first}", output.format_status(), if first.is_empty() { "" } else { ", " });
    match output.code() {
        Some(0) => ManagedServiceState::Running(text),
        Some(code) if stopped.contains(&code) && !lines().any(is_usage) => ManagedServiceState::Stopped(text),
        _ => ManagedServiceState::Unknown(text),
    }
}

/// Whether a line is a usage message. An init script that does not support `status` prints its usage and exits with 1,
/// 2 or 3.
fn is_usage(line: &str) -> bool {
    let words = line.trim_start_matches(|character: char| !character.is_alphanumeric());
    words.get(..5).is_some_and(|begin| begin.eq_ignore_ascii_case("usage"))
}

/// Whether the status command exited with code 1 or 2 because it could not run properly, for example because a program
/// or a permission is missing. With any other message, those codes mean that the service is down.
fn status_command_failed(output: &ProgramOutput) -> bool {
    let stderr = String::from_utf8_lossy(&output.stderr).to_lowercase();
    matches!(output.code(), Some(1 | 2)) && stderr.lines().any(is_failure)
}

/// Matches the error messages of shells and `su`. The line must be in lower case.
fn is_failure(line: &str) -> bool {
    let parts: Vec<&str> = line.trim().split(": ").collect();
    // Match dash's error format, such as `/etc/init.d/pomd: 12: pomctl: not found`.
    let is_of_dash = matches!(parts[..], [.., number, _, "not found"] if number.parse::<u32>().is_ok());
    // Ignore "does not exist" if it refers to a pid file, because that is normal for a stopped service.
    let is_missing = line.contains("does not exist") && !line.contains("pid");
    is_of_dash || is_missing || line.contains("command not found") || line.contains("permission denied")
}

/// Tolerance for comparing a process's start time with the modification time of its pid file. A process writes the file
/// right after it starts, so the start may appear to be slightly later than the write.
const PID_FILE_TOLERANCE: Duration = Duration::from_secs(2);

/// A live process found through a pid file, and whether it is certain to be the service's own.
enum ProcessFromPidFile {
    Alive(String),
    /// The process seems to have started after the file was written: either the pid was reused or the clock was
    /// changed.
    Uncertain(String),
}

/// Returns the live process named by an init script's pid file, if any. The script declares the file in a line such as
/// `# pidfile: /run/pomd.pid`, which systemd reads too.
fn pid_file_process(script: &Path) -> Option<ProcessFromPidFile> {
    let script = fs::read(script).ok()?;
    let script = String::from_utf8_lossy(&script);
    let mut notes = script.lines().filter_map(|line| line.strip_prefix('#')?.trim_start().strip_prefix("pidfile:"));
    let file = Path::new(notes.next()?.trim());
    let pid = fs::read_to_string(file).ok()?.trim().parse().ok()?;
    let written = fs::metadata(file).ok()?.modified().ok()?;
    let age = processes::age(pid)?;
    let is_confirmed = format!("process {pid} from {} is alive", file.display());
    if age + PID_FILE_TOLERANCE >= SystemTime::now().duration_since(written).unwrap_or_default() {
        return Some(ProcessFromPidFile::Alive(is_confirmed));
    }
    (!predates_boot(written)).then(|| {
        ProcessFromPidFile::Uncertain(format!(
            "{is_confirmed} but started after that file was written: the pid was reused or the clock was changed"
        ))
    })
}

/// Whether a file with this modification time was written before the current boot.
///
/// The boot time is the earlier of two estimates: the current time minus the uptime, and the mtime of `/proc`. The
/// first estimate alone can be too late if the clock was changed after the boot.
fn predates_boot(written: SystemTime) -> bool {
    let by_now = SystemTime::now().checked_sub(processes::uptime());
    let by_then = fs::metadata("/proc").and_then(|processes| processes.modified()).ok();
    by_now.into_iter().chain(by_then).min().is_some_and(|begun| written + PID_FILE_TOLERANCE < begun)
}

/// Whether an output line says that the service is running, such as `pomd is running`. A line such as `pomd: pid 123`
/// counts only if that process is alive.
fn reports_running(line: &str) -> bool {
    let line = line.to_lowercase();
    let denies = |word: &str| {
        let word = word.trim_matches(|character: char| !character.is_alphanumeric());
        matches!(word, "no" | "not") || word.ends_with("n't")
    };
    let says_running = line.split_once("running").is_some_and(|(before, _)| !before.split_whitespace().any(denies));
    let mut words = line.split(|character: char| !character.is_alphanumeric());
    let is_named = words.any(|word| word == "pid")
        && words.filter_map(|word| word.parse().ok()).any(|pid| processes::start_ticks(pid).is_some());
    says_running || is_named
}

fn check_exit_status(
    output: &ProgramOutput,
    label: &str,
    verb: &str,
    context: &ActionContext,
) -> Result<(), ActionFailure> {
    if output.is_success() {
        return Ok(());
    }
    let code = match verb {
        "start" => btn::SERVICE_NOT_STARTED,
        "reload" => btn::RELOAD_FAILED,
        _ => btn::SERVICE_NOT_STOPPED,
    };
    Err(ActionFailure::Failed(Fault::new(
        code,
        format!("service command {label} ended with {}{}", output.format_status(), output.last_line_suffix(context)),
        "Fix the cause, then retry the step.",
    )))
}

impl SysvServiceManager {
    pub fn new(scripts: &Path) -> Self {
        let initctl = upstart::INITCTL.into();
        Self { scripts: scripts.to_owned(), systemd_error: None, bypass_systemd: false, initctl }
    }

    /// Creates a manager whose scripts do not redirect to systemd. Used by the systemd manager itself.
    pub fn bypassing_systemd(scripts: &Path) -> Self {
        Self { bypass_systemd: true, ..Self::new(scripts) }
    }

    fn is_upstart_job(&self, name: &str) -> bool {
        !self.scripts.join(name).is_file() && upstart::has_job(&self.scripts, name)
    }

    /// Builds the command line that controls the service. It calls the init script directly, because `service` would go
    /// through systemd. For an upstart job without a script, it calls `initctl`.
    fn command_line(&self, name: &str, verb: &str) -> Vec<String> {
        match self.is_upstart_job(name) {
            true => vec![self.initctl.display().to_string(), verb.to_owned(), name.to_owned()],
            false => vec![self.scripts.join(name).display().to_string(), verb.to_owned()],
        }
    }

    fn program(&self, name: &str, verb: &str) -> ProgramSpec {
        let mut program = ProgramSpec::new(self.command_line(name, verb));
        if self.bypass_systemd || verb == "status" {
            let (name, value) = SKIP_SYSTEMD_REDIRECT;
            program.environment.push((name.to_owned(), Secret::new(value.to_owned())));
        }
        program
    }

    /// Runs the init script's `start` command. Succeeds if the script says that the service is already running,
    /// although many scripts exit with an error in that case.
    pub(super) async fn start_if_not_running(&self, name: &str, context: &ActionContext) -> Result<(), ActionFailure> {
        let output = self.program(name, "start").run(context).await?;
        let line = output.last_line(context).unwrap_or_default().to_lowercase();
        if line.contains("already running") || line.contains("already started") {
            return Ok(());
        }
        check_exit_status(&output, &self.command_line(name, "start").join(" "), "start", context)
    }

    async fn run_script(&self, name: &str, verb: &str, context: &ActionContext) -> Result<(), ActionFailure> {
        let output = self.program(name, verb).run(context).await?;
        check_exit_status(&output, &self.command_line(name, verb).join(" "), verb, context)
    }

    /// Asks the init script for the state of a service for which systemd sees no process. Such a service was started
    /// manually, has left its control group, or is down.
    pub(super) async fn state_outside_systemd(
        &self,
        name: &str,
        context: &ActionContext,
    ) -> Result<ManagedServiceState, Fault> {
        let (state, is_confirmed) = self.status(name, context).await?;
        Ok(match state {
            ManagedServiceState::Running(text) if !is_confirmed => ManagedServiceState::Unknown(text),
            state => state,
        })
    }

    /// Runs the status command. Returns the service's state, and whether the command's output or a live process
    /// confirms that the service is running.
    async fn status(&self, name: &str, context: &ActionContext) -> Result<(ManagedServiceState, bool), Fault> {
        let (script, is_job) = (self.scripts.join(name), self.is_upstart_job(name));
        if !script.is_file() && !is_job {
            let missing = ManagedServiceState::Missing(format!("init script {} does not exist", script.display()));
            return self.systemd_error.clone().map_or(Ok((missing, false)), Err);
        }
        let program = ProgramSpec { capture: OutputCaptureMode::Response, ..self.program(name, "status") };
        Ok(match program.run(context).await {
            Ok(output) => {
                let label = self.command_line(name, "status").join(" ");
                let is_empty = output.stdout.trim_ascii().is_empty() && output.stderr.trim_ascii().is_empty();
                if is_empty && output.is_success() && is_masked(name, context).await {
                    let reason = "its unit is masked, which disables the script";
                    return Ok((
                        ManagedServiceState::Unknown(format!(
                            "{label} printed nothing: {reason} (run \"systemctl unmask\")"
                        )),
                        false,
                    ));
                }
                let state = state_from_exit(&output, 1..=3, &label, context);
                if let Some(state) = upstart::parse_status(&String::from_utf8_lossy(&output.stdout), name, state.text())
                {
                    let is_confirmed = matches!(state, ManagedServiceState::Running(_));
                    return Ok((state, is_confirmed));
                }
                if is_job {
                    return Ok((ManagedServiceState::Unknown(state.text().to_owned()), false));
                }
                let daemon =
                    if matches!(state, ManagedServiceState::Running(_)) { None } else { pid_file_process(&script) };
                match (state, daemon) {
                    (state, Some(ProcessFromPidFile::Alive(is_confirmed))) => {
                        (ManagedServiceState::Running(format!("{}; but {is_confirmed}", state.text())), true)
                    }
                    (state, Some(ProcessFromPidFile::Uncertain(reason))) => {
                        (ManagedServiceState::Unknown(format!("{}; but {reason}", state.text())), false)
                    }
                    // The status command could not run properly, so the service's state is unknown. If systemd has a
                    // unit for the service, the caller uses systemd's answer instead.
                    (ManagedServiceState::Stopped(text), None) if status_command_failed(&output) => {
                        (ManagedServiceState::Unknown(text), false)
                    }
                    (ManagedServiceState::Stopped(text), None) => (ManagedServiceState::Stopped(text), false),
                    (state, None) => (state, String::from_utf8_lossy(&output.stdout).lines().any(reports_running)),
                }
            }
            Err(error) => (ManagedServiceState::Unknown(error.to_string()), false),
        })
    }
}

#[async_trait]
impl ServiceManager for SysvServiceManager {
    async fn state(&self, name: &str, context: &ActionContext) -> Result<ManagedServiceState, Fault> {
        Ok(self.status(name, context).await?.0)
    }
    async fn start(&self, name: &str, context: &ActionContext) -> Result<ServiceStartOutcome, ActionFailure> {
        self.run_script(name, "start", context).await?;
        Ok(ServiceStartOutcome::LongRunning)
    }
    async fn stop(&self, name: &str, context: &ActionContext) -> Result<Option<String>, ActionFailure> {
        let stopped = self.run_script(name, "stop", context).await;
        ignore_already_stopped(stopped, self.state(name, context).await)
    }
    /// Only running the script shows whether it supports `reload`.
    async fn check_reloadable(&self, _: &str, _: &ActionContext) -> Result<(), Fault> {
        Ok(())
    }
    async fn reload_service(&self, name: &str, context: &ActionContext) -> Result<(), ActionFailure> {
        self.run_script(name, "reload", context).await
    }
    async fn kill(&self, name: &str, _: &ActionContext) -> Result<(), Fault> {
        // If systemd is not responding, a service without an init script may still exist as a systemd unit, so report
        // systemd's error.
        let systemd_error = self.systemd_error.clone().filter(|_| !self.scripts.join(name).is_file());
        Err(systemd_error.unwrap_or_else(|| untracked_processes_error(name)))
    }
}

/// Whether systemd has masked the service's unit. If so, Debian's init scripts exit with 0 immediately (see
/// `init-functions.d/40-systemd`), whether or not the service is running.
async fn is_masked(name: &str, context: &ActionContext) -> bool {
    let Ok(Some(systemd)) = systemd_of(context.host()).await else { return false };
    systemd.is_masked(name.strip_suffix(".sh").unwrap_or(name)).await.unwrap_or(false)
}

/// Ignores a failed stop command if the service is stopped anyway. Many init scripts fail when asked to stop a service
/// that is already stopped.
fn ignore_already_stopped(
    stopped: Result<(), ActionFailure>,
    state: Result<ManagedServiceState, Fault>,
) -> Result<Option<String>, ActionFailure> {
    match (stopped, state) {
        (Err(ActionFailure::Failed(_)), Ok(ManagedServiceState::Stopped(_))) => Ok(None),
        (stopped, _) => stopped.map(|()| None),
    }
}

async fn run(command: &CommandSpec, verb: &str, context: &ActionContext) -> Result<(), ActionFailure> {
    let output = ProgramSpec::from_command(command, context).await?.run(context).await?;
    check_exit_status(&output, &line::short(&command.argv), verb, context)
}

#[async_trait]
impl ServiceManager for CustomCommandServiceManager {
    async fn state(&self, _: &str, context: &ActionContext) -> Result<ManagedServiceState, Fault> {
        let program = ProgramSpec {
            capture: OutputCaptureMode::Response,
            ..ProgramSpec::from_command(&self.status, context).await?
        };
        match program.run(context).await {
            Ok(output) => Ok(state_from_exit(&output, 3..=3, &line::short(&self.status.argv), context)),
            Err(error) => Ok(ManagedServiceState::Unknown(error.to_string())),
        }
    }
    async fn start(&self, _: &str, context: &ActionContext) -> Result<ServiceStartOutcome, ActionFailure> {
        run(&self.start, "start", context).await?;
        Ok(ServiceStartOutcome::LongRunning)
    }
    async fn stop(&self, name: &str, context: &ActionContext) -> Result<Option<String>, ActionFailure> {
        let stopped = run(&self.stop, "stop", context).await;
        ignore_already_stopped(stopped, self.state(name, context).await)
    }
}

#[cfg(test)]
mod tests;
