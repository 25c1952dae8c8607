//! `process.stop` and `process.running`: find processes by selector, terminate them, and verify that they do not
//! restart.
//!
//! `process.stop` terminates the listed watchdog processes first. Each process gets SIGTERM, and SIGKILL after a grace
//! period. The action then watches for restarts during the `settle` time. `host/processes.rs` reads and signals
//! processes. A process counts as stopped only once it has exited, not when a signal was sent.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use async_trait::async_trait;
use baton_model::{
    action::process::{ProcessRunningParams, ProcessSelector, ProcessStopParams},
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout, timeout_at};

use super::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use crate::{
    policy::Policy,
    system::{
        HostServiceEnvironment,
        blocking::{BlockingCallHandle, run_skipping_hung_paths},
        processes::{self, ProcessHandle, ProcessInfo, ProcessMatcher, ProcessMatches, ProcessSelectorError, Signal},
        program::line,
        services::{self, systemd::SystemdManager},
    },
};

/// How long a process may take to exit after SIGKILL. After that it is stuck in the kernel.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for reading a process's command line, or resolving its executable on a network share.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for asking systemd whether it would restart a service. On timeout the processes are terminated anyway.
const SYSTEMD_QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How often to look for restarted processes after a stop. A restarted process that lives for less than this interval
/// may be missed.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The advice to show when a service's process probe matches a process that may belong to a different service.
pub const AMBIGUOUS_PROCESS_REMEDY: &str = "If the process belongs to another service, add user or arguments_contain to the probe. Otherwise stop \
     it on the host.";

/// The processes that `process.stop` ended, grouped by whether SIGTERM or SIGKILL was needed.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct StoppedProcesses {
    pub terminated: Vec<String>,
    /// Processes that ignored SIGTERM.
    pub killed: Vec<String>,
}

impl StoppedProcesses {
    pub fn summary(&self) -> String {
        match (self.terminated.len(), self.killed.len()) {
            (0, 0) => "no matching process was running".to_owned(),
            (_, 0) => format!("terminated {}", self.terminated.join(", ")),
            (0, _) => format!("killed {} after the grace period", self.killed.join(", ")),
            _ => format!(
                "terminated {}; killed {} after the grace period",
                self.terminated.join(", "),
                self.killed.join(", ")
            ),
        }
    }
}

/// The processes of this host that match a selector.
pub async fn find_matching(selector: &ProcessSelector) -> Result<Vec<ProcessInfo>, Fault> {
    let matcher = ProcessMatcher::new(selector).map_err(bad_selector)?;
    Ok(processes::find(&matcher).await.map_err(bad_selector)?.matching)
}

/// Reports the processes that `process.stop` would terminate.
pub async fn observe_stop(stop: &ProcessStopParams) -> Result<DryRunObservation, Fault> {
    let (matcher, watchdogs) = matchers(stop)?;
    let running_watchdogs = find_all(&watchdogs).await?;
    let running = find(&matcher).await?;
    if running.matching.is_empty() && running_watchdogs.matching.is_empty() {
        let none = || DryRunObservation::InPlace {
            note: format!("no process {} is running", describe_selector(&stop.selector())),
        };
        let uncertainty = running.uncertainty().or(running_watchdogs.uncertainty()).or(running.container_uncertainty());
        return Ok(uncertainty.map_or_else(none, |reason| DryRunObservation::CannotTell { why: reason }));
    }
    let lines = running_watchdogs.matching.iter().map(|process| ("watchdog", process));
    let lines = lines.chain(running.matching.iter().map(|process| ("process", process)));
    let change: Vec<String> = lines
        .map(|(kind, process)| format!("terminate {kind} {process}: {}", line::long(&process.arguments)))
        .collect();
    Ok(DryRunObservation::Differs { change: change.join("\n") })
}

/// Checks that the policy allows terminating every process that `process.stop` would now select.
pub async fn check_stop_permitted(stop: &ProcessStopParams, policy: &Arc<Policy>) -> Result<(), Fault> {
    let (matcher, watchdogs) = matchers(stop)?;
    let mut found = find_all(&watchdogs).await?.matching;
    found.extend(find(&matcher).await?.matching);
    for process in &found {
        check_terminate_permitted(policy, process).await?;
    }
    Ok(())
}

/// Terminates the watchdog processes, then the selected processes, and verifies that they do not restart. Calls
/// `progress` with one message per phase.
pub async fn stop(
    stop: &ProcessStopParams,
    policy: &Arc<Policy>,
    deadline: Instant,
    progress: &(dyn Fn(String) + Send + Sync),
) -> Result<StoppedProcesses, Fault> {
    let (matcher, watchdogs) = matchers(stop)?;
    let mut stopped = StoppedProcesses::default();
    let running_watchdogs = find_all(&watchdogs).await?;
    terminate_all(running_watchdogs.matching, stop, policy, deadline, progress, &mut stopped).await?;
    // Search for matching processes repeatedly, because they do not all exit at once. A process that starts while
    // others are still exiting is terminated too. A process counts as restarted only if it starts after all the others
    // have exited.
    let found = find(&matcher).await?;
    if let Some(reason) = found.container_uncertainty() {
        let remedy = "Stop containerized processes with a command or a service. If this process is unrelated, add user \
         or arguments_contain to the step.";
        return Err(unconfirmed_stop_fault(&stop.selector(), &reason, remedy));
    }
    let mut targets = found.matching;
    for _ in 0..3 {
        terminate_all(targets, stop, policy, deadline, progress, &mut stopped).await?;
        let stopped_at = processes::now_ticks();
        let settled = Instant::now() + stop.settle.to_std();
        let remaining = loop {
            let found = find(&matcher).await?;
            if !found.matching.is_empty() || Instant::now() >= settled {
                break found;
            }
            tokio::time::sleep(POLL_INTERVAL.min(settled - Instant::now())).await;
        };
        if let Some(reason) = remaining.uncertainty() {
            let remedy = "Check on the host what the process is blocked on, usually an unreachable network share, \
                 then retry.";
            return Err(unconfirmed_stop_fault(&stop.selector(), &reason, remedy));
        }
        if remaining.matching.is_empty() {
            return Ok(stopped);
        }
        if let Some(restarted) = remaining.matching.iter().find(|process| process.started_ticks > stopped_at) {
            return Err(respawned(restarted, stop).await);
        }
        targets = remaining.matching;
    }
    match find(&matcher).await?.matching.first() {
        Some(restarted) => Err(respawned(restarted, stop).await),
        None => Ok(stopped),
    }
}

async fn find(matcher: &ProcessMatcher) -> Result<ProcessMatches, Fault> {
    let started = Instant::now();
    loop {
        let found = processes::find(matcher).await.map_err(bad_selector)?;
        // Retry an inconclusive process search until the timeout: reading a command line can be slow on a busy host,
        // and never completes for a hung process.
        if found.uncertainty().is_none() || started.elapsed() >= INSPECT_TIMEOUT {
            return Ok(found);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn find_all(matchers: &[ProcessMatcher]) -> Result<ProcessMatches, Fault> {
    let mut all = ProcessMatches::default();
    for matcher in matchers {
        let found = find(matcher).await?;
        all.matching.extend(found.matching);
        all.unreadable.extend(found.unreadable);
        all.resolve_errors.extend(found.resolve_errors);
    }
    Ok(all)
}

async fn terminate_all(
    found: Vec<ProcessInfo>,
    stop: &ProcessStopParams,
    policy: &Arc<Policy>,
    deadline: Instant,
    progress: &(dyn Fn(String) + Send + Sync),
    stopped: &mut StoppedProcesses,
) -> Result<(), Fault> {
    // Check the policy for all processes before sending the first signal.
    for observed in &found {
        check_terminate_permitted(policy, observed).await?;
    }
    let mut handles = Vec::new();
    for observed in &found {
        handles.extend(
            ProcessHandle::open(observed).map_err(|error| cannot_terminate_fault(observed, &error.to_string()))?,
        );
    }
    if handles.is_empty() {
        return Ok(());
    }
    progress(format!(
        "sending SIGTERM to {}",
        handles.iter().map(|handles| handles.info.to_string()).collect::<Vec<_>>().join(", ")
    ));
    for process in &handles {
        process.signal(Signal::TERM).map_err(|error| cannot_terminate_fault(&process.info, &error.to_string()))?;
    }
    let grace = (Instant::now() + stop.grace.to_std()).min(deadline);
    let mut survivors = Vec::new();
    for process in handles {
        if exits_by(&process, grace).await {
            stopped.terminated.push(process.info.to_string());
        } else {
            survivors.push(process);
        }
    }
    for process in &survivors {
        progress(format!("sending SIGKILL to {}, which did not exit within {} of SIGTERM", process.info, stop.grace));
        process.signal(Signal::KILL).map_err(|error| cannot_terminate_fault(&process.info, &error.to_string()))?;
    }
    // Wait for the processes to exit even if the task's deadline has passed, so that the result can list which ones
    // were killed.
    let killed = Instant::now() + KILL_TIMEOUT;
    for process in survivors {
        if !exits_by(&process, killed).await {
            return Err(cannot_terminate_fault(
                &process.info,
                "it still exists 5s after SIGKILL, so it is stuck in the kernel",
            ));
        }
        stopped.killed.push(process.info.to_string());
    }
    Ok(())
}

/// Sends SIGKILL without SIGTERM, and waits until the process has exited.
pub async fn kill_at_once(process: &ProcessInfo, policy: &Arc<Policy>) -> Result<(), Fault> {
    check_terminate_permitted(policy, process).await?;
    let cannot_kill = |error: std::io::Error| cannot_terminate_fault(process, &error.to_string());
    let Some(handle) = ProcessHandle::open(process).map_err(cannot_kill)? else { return Ok(()) };

    handle.signal(Signal::KILL).map_err(cannot_kill)?;
    match exits_by(&handle, Instant::now() + KILL_TIMEOUT).await {
        true => Ok(()),
        false => Err(cannot_terminate_fault(process, "it still exists 5s after SIGKILL, so it is stuck in the kernel")),
    }
}

/// The systemd service units that own the processes to be stopped. `process.stop` asks systemd whether it would restart
/// these units. Watching for a restart is not enough, because systemd may restart a unit after the step's `settle` time
/// has ended.
struct OwningSystemdUnits {
    systemd: SystemdManager,
    units: BTreeMap<String, Vec<ProcessInfo>>,
}

impl OwningSystemdUnits {
    /// Finds the systemd units that own the selected processes. Returns `None` if there are none, or if systemd does
    /// not respond.
    async fn find(stop: &ProcessStopParams, host: &HostServiceEnvironment) -> Option<Self> {
        let (matcher, watchdogs) = matchers(stop).ok()?;
        let mut found = find_all(&watchdogs).await.ok()?.matching;
        found.extend(find(&matcher).await.ok()?.matching);
        let mut units: BTreeMap<String, Vec<ProcessInfo>> = BTreeMap::new();
        for process in found {
            if let Some(unit) = processes::unit_of(process.pid) {
                units.entry(unit).or_default().push(process);
            }
        }
        if units.is_empty() {
            return None;
        }
        let Ok(Some(systemd)) = services::systemd_of(host).await else { return None };
        Some(Self { systemd, units })
    }

    /// Fails if systemd would restart one of the processes after it is terminated. Worker processes that are not the
    /// main process of their systemd unit pass this check.
    async fn check_no_auto_restart(&self) -> Result<(), Fault> {
        for (unit, processes) in &self.units {
            let main = self.systemd.auto_restarted_pid(unit).await.ok().flatten();
            if let Some(process) = processes.iter().find(|process| Some(process.pid) == main) {
                return Err(auto_restart_fault(
                    unit,
                    &format!("refusing to terminate {process} ({})", short_command_line(process)),
                ));
            }
        }
        Ok(())
    }

    /// Fails if systemd is about to restart one of the units, for example because its process had to be killed.
    async fn check_no_pending_restart(&self) -> Result<(), Fault> {
        for (unit, processes) in &self.units {
            if self.systemd.is_restart_pending(unit).await.unwrap_or(false) {
                let ended = processes.iter().map(ProcessInfo::to_string).collect::<Vec<_>>().join(", ");
                return Err(auto_restart_fault(unit, &format!("{ended} was terminated but will not stay stopped")));
            }
        }
        Ok(())
    }
}

fn auto_restart_fault(unit: &str, kind: &str) -> Fault {
    let message = format!("{kind}: systemd restarts the service unit {unit} when its process exits.");
    Fault::new(
        btn::SYSTEMD_WOULD_RESTART,
        message,
        format!("Use service.stop with \"name: {unit}\" instead of process.stop."),
    )
}

/// Checks that the policy allows terminating the process. The policy is checked against the real executable, not
/// against the name that the process reports.
async fn check_terminate_permitted(policy: &Arc<Policy>, process: &ProcessInfo) -> Result<(), Fault> {
    let (policy, process) = (policy.clone(), process.clone());
    let ask = move |call: &BlockingCallHandle| {
        let enter = |path: &Path| call.enter(path);
        let runs = process.executed_files(&enter);
        let Some(executable) = runs.first() else {
            return if process.is_alive() {
                Err(cannot_terminate_fault(&process, "its executable cannot be determined"))
            } else {
                Ok(())
            };
        };
        if runs.iter().any(|program| policy.check_executable_with_hook(program, &enter).is_ok()) {
            return Ok(());
        }
        policy.check_executable_with_hook(executable, &enter).map_err(|mut fault| {
            fault.message = format!("refusing to terminate {process}: {}", fault.message);
            fault
        })
    };
    run_skipping_hung_paths(INSPECT_TIMEOUT, ask).await?
}

/// Whether the process exits by the deadline. A zombie counts as exited.
async fn exits_by(process: &ProcessHandle, deadline: Instant) -> bool {
    timeout_at(deadline, process.exit_waiter().wait()).await.is_ok() || !process.info.is_alive()
}

/// Checks whether matching processes are in the state that `running` requires, and returns their pids.
pub async fn observe_running(running: &ProcessRunningParams) -> Result<(DryRunObservation, Value), Fault> {
    let selector = running.selector();
    let found = find(&ProcessMatcher::new(&selector).map_err(bad_selector)?).await?;
    let uncertainty = found.uncertainty().or(found.container_uncertainty());
    let found = found.matching;
    let data = json!({ "count": found.len(), "pids": found.iter().map(|process| process.pid).collect::<Vec<_>>() });
    let names = found.iter().map(ProcessInfo::to_string).collect::<Vec<_>>().join(", ");
    let observation = match (running.running, found.is_empty()) {
        (_, true) if uncertainty.is_some() => DryRunObservation::CannotTell { why: uncertainty.unwrap_or_default() },
        (true, false) => DryRunObservation::InPlace { note: format!("{names} is running") },
        (false, true) => {
            DryRunObservation::InPlace { note: format!("no process {} is running", describe_selector(&selector)) }
        }
        (true, true) => {
            DryRunObservation::Differs { change: format!("no process {} is running", describe_selector(&selector)) }
        }
        (false, false) => DryRunObservation::Differs { change: format!("{names} is running") },
    };
    Ok((observation, data))
}

/// The error for a failed `process.running` check.
pub fn unexpected_state_fault(running: &ProcessRunningParams, process: &str) -> Fault {
    let remedy = match running.running {
        true => "Start the process, or remove the step.",
        false => "Stop the process with process.stop or manually, then retry.",
    };
    Fault::new(btn::WRONG_PROCESS_STATE, format!("the process check failed: {process}."), remedy)
}

fn matchers(stop: &ProcessStopParams) -> Result<(ProcessMatcher, Vec<ProcessMatcher>), Fault> {
    let matcher = ProcessMatcher::new(&stop.selector()).map_err(bad_selector)?;
    let watchdogs = stop.watchdogs.iter().map(ProcessMatcher::new).collect::<Result<_, _>>().map_err(bad_selector)?;
    Ok((matcher, watchdogs))
}

pub fn bad_selector(error: ProcessSelectorError) -> Fault {
    match error {
        ProcessSelectorError::Empty => Fault::new(
            btn::EMPTY_SELECTOR,
            format!("invalid process selector: {error}."),
            "Set \"program\", \"arguments_contain\" or \"user\" in the step.",
        ),
        ProcessSelectorError::NoSuchUser(_) => Fault::new(
            btn::NO_SUCH_USER,
            format!("cannot select processes by user: {error}."),
            "Correct the step's user, or create the user.",
        ),
        ProcessSelectorError::UnknownUser { .. } => Fault::new(
            btn::USER_LOOKUP_FAILED,
            format!("cannot select processes by user: {error}."),
            "Check that the host can reach its user directory service, then retry.",
        ),
        ProcessSelectorError::Unresponsive(timeout_error) => timeout_error.into(),
    }
}

fn unconfirmed_stop_fault(selector: &ProcessSelector, reason: &str, remedy: &str) -> Fault {
    let message = format!("cannot confirm that every process {} has stopped: {reason}.", describe_selector(selector));
    Fault::new(btn::PROCESS_UNIDENTIFIED, message, remedy)
}

fn cannot_terminate_fault(process: &ProcessInfo, reason: &str) -> Fault {
    Fault::new(
        btn::PROCESS_NOT_TERMINATED,
        format!("cannot terminate process {process} ({}): {reason}.", short_command_line(process)),
        "Stop the process manually, then retry the step.",
    )
}

async fn respawned(restarted: &ProcessInfo, stop: &ProcessStopParams) -> Fault {
    let origin = processes::describe_origin(restarted).await;
    Fault::new(
        btn::PROCESS_RESTARTED,
        format!(
            "process {restarted} ({}) was restarted within {}; it was started by {origin}.",
            short_command_line(restarted),
            stop.settle
        ),
        "Add the program that restarts the process to the step's \"watchdogs\" list, so that the step stops \
         it too. Or stop that program's service first. Then retry the step.",
    )
}

pub fn describe_selector(selector: &ProcessSelector) -> String {
    let part = |name: &str, text: &Option<String>| text.as_ref().map(|text| format!("{name} {text:?}"));
    let parts = [
        selector.program.as_ref().map(|program| format!("{program:?}")),
        part("with arguments", &selector.arguments_contain),
        part("of user", &selector.user),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

fn short_command_line(process: &ProcessInfo) -> String {
    line::short(&process.arguments)
}

/// Safe to repeat, because the action only ensures that the selected processes are not running.
#[async_trait]
impl HostAction for ProcessStopParams {
    fn validate(&self) -> Result<(), Fault> {
        matchers(self).map(drop)
    }

    async fn observe(&self, _: &ActionContext) -> Result<DryRunObservation, Fault> {
        observe_stop(self).await
    }

    async fn check_policy(&self, context: &ActionContext) -> Result<(), Fault> {
        check_stop_permitted(self, context.policy()).await
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        // Check systemd's restart policy only in a runbook step. When the agent is fencing the host, it skips the check
        // and simply terminates the process again whenever it restarts.
        let units = match context.task() {
            Some(_) => {
                timeout(SYSTEMD_QUERY_TIMEOUT, OwningSystemdUnits::find(self, context.host())).await.ok().flatten()
            }
            None => None,
        };
        if let Some(units) = &units {
            timeout(SYSTEMD_QUERY_TIMEOUT, units.check_no_auto_restart()).await.unwrap_or(Ok(()))?;
        }
        let end =
            async { stop(self, context.policy(), context.deadline(), &|note| context.progress(note, None)).await };
        let stopped = tokio::select! {
            stopped = end => stopped?,
            () = context.cancelled() => {
                let remaining = observe_stop(self).await?;
                let process = match remaining {
                    DryRunObservation::Differs { change } => change,
                    _ => "no matching process is running now".to_owned(),
                };
                return Err(ActionFailure::UnknownOutcome(Fault::new(
                    btn::PROCESSES_UNCONFIRMED,
                    format!("the step timed out before process {} was confirmed stopped; {process}.", describe_selector(&self.selector())),
                    "Set the step's timeout higher than the sum of its \"grace\" and \"settle\" parameters, \
                     then retry the step.",
                )));
            }
        };
        if let Some(units) = &units {
            timeout(SYSTEMD_QUERY_TIMEOUT, units.check_no_pending_restart()).await.unwrap_or(Ok(()))?;
        }
        let data = json!({ "ended": stopped.terminated, "killed": stopped.killed });
        Ok(ActionSuccess { summary: stopped.summary(), data, changed: None })
    }

    async fn unchanged_data(&self, _: &ActionContext) -> Result<Value, Fault> {
        Ok(json!({ "ended": [], "killed": [] }))
    }
}

#[async_trait]
impl HostAction for ProcessRunningParams {
    fn validate(&self) -> Result<(), Fault> {
        ProcessMatcher::new(&self.selector()).map(drop).map_err(bad_selector)
    }

    async fn observe(&self, _: &ActionContext) -> Result<DryRunObservation, Fault> {
        observe_running(self).await.map(|(observation, _)| observation)
    }

    async fn act(&self, _: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        match observe_running(self).await? {
            (DryRunObservation::InPlace { note }, data) => Ok(ActionSuccess::unchanged(note, data)),
            (DryRunObservation::Differs { change: process } | DryRunObservation::CannotTell { why: process }, _) => {
                Err(unexpected_state_fault(self, &process).into())
            }
        }
    }
}

#[cfg(test)]
mod tests;
