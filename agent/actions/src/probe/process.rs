//! Probes whether a process is alive, and detects its death immediately. Each process is tracked by a handle rather
//! than by pid alone, so a reused pid is not mistaken for it. No signals are sent.

use baton_agent_host::{
    action::process::{bad_selector, describe_selector},
    probe_result::ProbeResult,
    system::processes::{self, ProcessExitWaiter, ProcessHandle, ProcessInfo, ProcessMatcher},
};
use baton_encoding::join_truncated;
use baton_model::{action::process::ProcessSelector, outcome::Fault};
use futures::{FutureExt as _, StreamExt, stream::FuturesUnordered};

/// Maximum number of matching processes to track, because each takes a file descriptor. If more match, the oldest are
/// tracked, and [`ProcessProbe::changed`] returns once those have exited. Periodic checks are not affected.
const TRACKED_MAX: usize = 64;

pub(super) struct ProcessProbe {
    selector: ProcessSelector,
    matcher: ProcessMatcher,
    tracked: Vec<TrackedProcess>,
    /// Whether all tracked processes have exited since the last check.
    all_exited: bool,
    /// Whether all tracked processes have died. If so, the probe ignores other processes whose details it cannot read.
    /// They already existed while the component was running, so they cannot be the component.
    died: bool,
    /// The last time that a matching process was seen alive on the host, in clock ticks since boot. It is used to rule
    /// out matching processes in containers. One that started before this time ran alongside the component, so it
    /// cannot be the component.
    last_alive_ticks: u64,
    /// Whether the last check found matching processes only in containers, and none on the host itself.
    is_down_despite_container_match: bool,
}

struct TrackedProcess {
    info: ProcessInfo,
    exit: ProcessExitWaiter,
}

impl ProcessProbe {
    pub(super) fn new(selector: &ProcessSelector) -> Result<Self, Fault> {
        let matcher = ProcessMatcher::new(selector).map_err(bad_selector)?;
        let selector = selector.clone();
        let (handle, is_down_despite_container_match) = (Vec::new(), false);
        Ok(Self {
            selector,
            matcher,
            tracked: handle,
            all_exited: false,
            died: false,
            last_alive_ticks: 0,
            is_down_despite_container_match,
        })
    }

    pub(super) fn is_down_despite_container_match(&self) -> bool {
        self.is_down_despite_container_match
    }

    pub(super) async fn check(&mut self) -> ProbeResult {
        self.scan().await.unwrap_or_else(|fault| ProbeResult::Unknown(fault.to_string()))
    }

    async fn scan(&mut self) -> Result<ProbeResult, Fault> {
        self.is_down_despite_container_match = false;
        // Clone the list instead of taking it, so that the tracked processes are not lost if this future is cancelled.
        let before: Vec<ProcessInfo> = self.tracked.iter().map(|watched| watched.info.clone()).collect();
        if !self.all_exited && !before.is_empty() {
            // Fast path: usually all tracked processes are still alive, so the rest of /proc need not be scanned.
            let still_match = processes::still_match(&self.matcher, before.clone()).await.map_err(bad_selector)?;
            if still_match && self.tracked.iter().all(|process| process.exit.wait().now_or_never().is_none()) {
                self.last_alive_ticks = processes::now_ticks();
                return Ok(ProbeResult::Healthy(format_running(&before)));
            }
        }
        let found = processes::find(&self.matcher).await.map_err(bad_selector)?;
        let uncertainty = found.uncertainty();
        let ran_concurrently = found.in_containers.iter().any(|process| process.started_ticks <= self.last_alive_ticks);
        let container_uncertainty = found.container_uncertainty().filter(|_| !ran_concurrently);
        let mut found = found.matching;
        // A process that is exiting no longer matches the selector, because its command line can no longer be read.
        // Keep tracking the process until it has fully exited.
        let unmatched = before.iter().filter(|process| !found.contains(process)).cloned().collect();
        let exiting = processes::filter_exiting(unmatched).await?;
        self.tracked.clear();
        self.all_exited = false;
        found.extend(exiting.iter().cloned());
        found.sort_by_key(|process| (process.started_ticks, process.pid));
        for process in &found {
            if self.tracked.len() == TRACKED_MAX {
                break;
            }
            // If no handle can be opened, the process has just exited or the agent is out of file descriptors. Leave
            // that to the next check.
            if let Ok(Some(handle)) = ProcessHandle::open(process) {
                self.tracked.push(TrackedProcess { exit: handle.exit_waiter(), info: handle.info });
            }
        }
        // Collect `alive` before `gone`. A process that exits between the two lines then appears in both lists, instead
        // of in neither.
        let alive: Vec<&ProcessInfo> = found.iter().filter(|process| process.is_alive()).collect();
        let gone: Vec<&ProcessInfo> = before.iter().filter(|process| !process.is_alive()).collect();
        self.died = alive.is_empty() && (self.died || !gone.is_empty());
        self.is_down_despite_container_match = alive.is_empty() && ran_concurrently && uncertainty.is_none();
        if !alive.is_empty() {
            self.last_alive_ticks = processes::now_ticks();
        } else if let Some(reason) = container_uncertainty {
            return Ok(ProbeResult::Unknown(reason));
        }
        Ok(match (alive.is_empty(), gone.is_empty()) {
            (false, _) if alive.iter().all(|process| exiting.contains(process)) => {
                ProbeResult::Transitioning(format!("{} is exiting", format_names(alive)))
            }
            (false, true) => ProbeResult::Healthy(format_running(alive)),
            (false, false) if alive.iter().any(|process| before.contains(process)) => {
                ProbeResult::Healthy(format_running(alive))
            }
            (false, false) => {
                ProbeResult::Healthy(format!("{}; {} exited earlier", format_running(alive), format_names(gone)))
            }
            (true, false) => ProbeResult::Died(format!("{} has exited", format_names(gone))),
            (true, true) => match (before.is_empty(), uncertainty) {
                (true, Some(reason)) if !self.died => ProbeResult::Unknown(reason),
                (true, _) => {
                    ProbeResult::Unhealthy(format!("no process {} is running", describe_selector(&self.selector)))
                }
                (false, _) => {
                    ProbeResult::Unhealthy(format!("{} is now running a different program", format_names(&before)))
                }
            },
        })
    }

    /// Resolves when the last tracked process has exited.
    pub(super) async fn changed(&mut self) {
        if self.all_exited || self.tracked.is_empty() {
            return std::future::pending().await;
        }
        let mut living: FuturesUnordered<_> = self.tracked.iter().map(|watched| watched.exit.wait()).collect();
        while living.next().await.is_some() {}
        drop(living);
        self.all_exited = true;
    }
}

fn format_running<'a>(process: impl IntoIterator<Item = &'a ProcessInfo>) -> String {
    format!("{} is running", format_names(process))
}

fn format_names<'a>(process: impl IntoIterator<Item = &'a ProcessInfo>) -> String {
    /// Maximum number of process names shown in a probe result.
    const SHOWN: usize = 4;
    join_truncated(process, SHOWN)
}
