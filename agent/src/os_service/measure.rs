//! `baton-agent self-test windows` measures how quickly the Windows service manager restarts a crashed agent. That time
//! matters because only a running agent can stop components when a lease expires. The self-test also lists the software
//! that runbooks need.
//!
//! The measurement kills the agent. It is therefore refused while a runbook is running on this host, or if killing the
//! agent would stop a service. The result stays valid until the next measurement.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use baton_model::group::STOP_DELAY_MAX;
use baton_platform::{atomic_file, private_files};
use serde::{Deserialize, Serialize};
use tokio::{process::Command, time::timeout};
use windows_sys::Win32::Globalization::{GetACP, GetOEMCP};

use super::NAME;
use crate::{
    commands::restart_check,
    state::journal,
    system::{
        processes::{self, ProcessHandle, Signal},
        services::{LocalScm, scm::api::ScmApi as _},
    },
};

/// Name of the result file in the agent's state directory.
const FILE: &str = "measured.json";
const POWERSHELL: &str = r"C:\Windows\System32\WindowsPowerShell\v1.0\powershell.exe";
const VERSION_SCRIPT: &str =
    "$PSVersionTable.PSVersion.ToString(); Get-Module -ListAvailable Lync,SkypeForBusiness | ForEach-Object Name";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout for the agent to restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
const POWERSHELL_TIMEOUT: Duration = Duration::from_secs(120);

/// The result of the last restart measurement.
#[derive(Debug, Serialize, Deserialize)]
struct AgentRestartDuration {
    /// Time from killing the agent until the new process has opened the journal.
    restart_ms: u64,
}

impl AgentRestartDuration {
    fn is_within_limit(&self) -> bool {
        self.restart_ms <= STOP_DELAY_MAX.0
    }
}

/// If the agent's restart time has not been measured or is too long, returns a message that explains why this host must
/// not hold a lease. `state` is the agent's state directory.
pub fn restart_time_problem(state: &Path) -> Option<String> {
    let known =
        fs::read(state.join(FILE)).ok().and_then(|text| serde_json::from_slice::<AgentRestartDuration>(&text).ok());
    match known {
        Some(measured) if measured.is_within_limit() => None,
        Some(AgentRestartDuration { restart_ms }) => {
            Some(format!("the agent took {restart_ms} ms to restart after a crash; the limit is {STOP_DELAY_MAX}"))
        }
        None => Some("the agent's restart time has not been measured".to_owned()),
    }
}

/// Measures the host and returns a short report.
pub async fn measure(state: &Path) -> Result<String> {
    restart_check::may_restart(state)?;
    let measured = AgentRestartDuration { restart_ms: restart(state).await? };
    let text = serde_json::to_vec(&measured).context("serialize the measurement")?;
    atomic_file::write(&state.join(FILE), &text, &atomic_file::AtomicWriteOptions::default())?;
    let verdict = match measured.is_within_limit() {
        true => "this host can be primary for groups with a lease after the next agent restart",
        false => {
            "too slow: this host cannot be primary for a group with a lease. Check what delays process \
             startup, typically a virus scanner"
        }
    };
    let others = private_files::writer(state, true).ok().flatten();
    let others = others.map_or_else(|| "not writable by other users".to_owned(), |sid| format!("writable by {sid}"));
    // SAFETY: the calls take no arguments.
    let (console, programs) = unsafe { (GetOEMCP(), GetACP()) };
    Ok(format!(
        "agent killed    restarted after {} ms; {verdict}\n{}  {others}\ncode pages      {console} on the console, {programs} in programs\n\
         PowerShell      {}\nuser            {}",
        measured.restart_ms,
        state.display(),
        powershell().await,
        private_files::own_user()?,
    ))
}

/// Kills the agent and returns the milliseconds until it is back.
async fn restart(state: &Path) -> Result<u64> {
    // The agent runs as SYSTEM, so an administrator needs an extra privilege to kill it.
    processes::enable_debug_privilege().context(
        "BTN-0567 cannot acquire the privilege to kill the agent, which is needed to measure its restart time",
    )?;
    let pid = LocalScm
        .status(NAME)
        .with_context(|| format!("BTN-0567 cannot query the service {NAME} in the Windows service manager"))?
        .pid;
    let Some(process) = pid.and_then(processes::read_process) else {
        bail!("BTN-0567 the service {NAME} is not running. Start it, then run the self-test again");
    };
    let started = Instant::now();
    ProcessHandle::open(&process)?
        .context("BTN-0567 cannot measure the restart time: the agent has already exited")?
        .signal(Signal::KILL)?;
    loop {
        let now = LocalScm.status(NAME)?.pid;
        if now.is_some() && now != pid && journal::is_open(&state.join(journal::FILE)) {
            return Ok(started.elapsed().as_millis() as u64);
        }
        if started.elapsed() > RESTART_TIMEOUT {
            bail!(
                "BTN-0567 the service manager did not restart {NAME}. Check its recovery actions: sc.exe qfailure {NAME}"
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The version of PowerShell, and the installed modules that the shipped runbooks need.
async fn powershell() -> String {
    let mut shell = Command::new(POWERSHELL);
    shell.args(["-NoProfile", "-NonInteractive", "-Command", VERSION_SCRIPT]).kill_on_drop(true);
    match timeout(POWERSHELL_TIMEOUT, shell.output()).await {
        Ok(Ok(finished)) => String::from_utf8_lossy(&finished.stdout).split_whitespace().collect::<Vec<_>>().join(", "),
        Ok(Err(error)) => format!("cannot be started: {error}"),
        Err(_) => format!("timed out after {POWERSHELL_TIMEOUT:?}"),
    }
}
