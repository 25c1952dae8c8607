//! Retries the stop of a component that keeps running, and kills it once the stop timeout has expired.
//!
//! A graceful stop is always tried first. `SharedHostState::is_stop_overdue` decides when to kill.

use std::time::Duration;

use baton_model::{
    action::Action,
    outcome::{DryRunObservation, Fault},
};
use tokio::{sync::watch, time::Instant};

use super::{ComponentSupervisor, EXIT_POLL_INTERVAL, EXIT_TIMEOUT, RETRY_MAX, UnverifiedComponentStop, is_changed};
use crate::{
    action::HostAction,
    assignments::ComponentHostResources,
    fencing::supervisor::{ComponentSupervisorInput, kill::ComponentKillTarget},
    host_state::{ComponentKey, RequiredComponentStop},
    sanitize::sanitize_fault,
    state::shared_state::SharedHostState,
};

/// Timeout for killing a component. A process that is stuck in the kernel is not waited for.
const KILL_TIMEOUT: Duration = Duration::from_secs(6);
/// Interval between checks of the stop timeout.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Completes when the stop timeout expires. Never completes after the supervisor has received a new action, because the
/// component may be allowed to run again.
pub(super) async fn wait_for_stop_timeout(
    host_state: &SharedHostState,
    key: &ComponentKey,
    stopping: &RequiredComponentStop,
    since_ms: u64,
    duties: &watch::Receiver<ComponentSupervisorInput>,
) {
    while is_changed(duties) || !host_state.is_stop_overdue(&key.0, stopping, since_ms) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl ComponentSupervisor {
    /// Returns the systemd unit or processes to kill. Returns `None` if the health probe sees a running process that
    /// the stop action does not find, because that process may belong to another service.
    pub(super) fn kill_target(&self) -> Option<ComponentKillTarget> {
        if self.probe_disagrees {
            return None;
        }
        let stop = self.watched.stop.as_ref().and_then(|stop| Action::parse(&stop.action, &stop.params).ok());
        ComponentKillTarget::for_component(
            stop.as_ref(),
            self.watched.probe.as_ref().ok(),
            self.other_groups_components(),
        )
    }

    /// The components that other groups may run on this host.
    pub(super) fn other_groups_components(&self) -> Vec<(ComponentKey, ComponentHostResources)> {
        self.host_state.other_groups_components(&self.recorder.key.0)
    }

    pub(super) fn is_stop_overdue(&self, stopping: &RequiredComponentStop) -> bool {
        self.stop_required_since_ms
            .is_some_and(|since_ms| self.host_state.is_stop_overdue(&self.recorder.key.0, stopping, since_ms))
    }

    /// Kills the component and verifies that it has exited.
    pub(super) async fn kill(
        &mut self,
        stopping: &RequiredComponentStop,
        target: &ComponentKillTarget,
        host_action: Option<&dyn HostAction>,
    ) -> Result<String, Fault> {
        // Record the stop before killing the component, because the history must show that the stop was not graceful.
        self.recorder.record_stop_started(stopping).await;
        let context = self.performer.context(KILL_TIMEOUT);
        let killed = match (target.kill(&context).await, host_action) {
            (Ok(killed), _) => killed,
            (Err(fault), None) => return Err(sanitize_fault(&context, fault)),
            // The component may have just exited on its own.
            (Err(fault), Some(host_action)) => match self.observe(host_action, EXIT_TIMEOUT).await {
                Ok(DryRunObservation::InPlace { note }) => return Ok(note),
                _ => return Err(sanitize_fault(&context, fault)),
            },
        };
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while let Some(detail) = self.running_evidence(host_action).await {
            if Instant::now() >= deadline {
                let message = format!(
                    "component {} was killed ({killed}), but is still running: {detail}",
                    self.watched.component
                );
                return Err(Fault::new(
                    btn::COMPONENT_SURVIVED,
                    message,
                    "Find the process on the host that keeps the component running, and stop that process.",
                ));
            }
            tokio::time::sleep(EXIT_POLL_INTERVAL).await;
        }
        self.unverified_stop = Some(UnverifiedComponentStop { index: stopping.index, seen_running_since: false });
        Ok(format!("by force, after the graceful stop timed out: {killed}"))
    }

    /// Records a failed stop and returns the delay before the next attempt. The delay never extends past the stop
    /// timeout. `was_overdue` is whether that timeout had already expired before this attempt.
    pub(super) fn record_stop_failure(
        &mut self,
        stopping: &RequiredComponentStop,
        fault: &Fault,
        was_overdue: bool,
    ) -> Duration {
        self.recorder.record_failure(fault);
        self.host_state.set_preflight_result(&self.recorder.key, Some(fault.to_string()));
        if !was_overdue && self.is_stop_overdue(stopping) {
            return Duration::ZERO;
        }
        let elapsed_ms =
            self.stop_required_since_ms.map_or(0, |since_ms| self.host_state.now_ms().saturating_sub(since_ms));
        let remaining = stopping.within.map(|within| Duration::from_millis(within.0.saturating_sub(elapsed_ms)));
        let pause = self.probe_interval().min(RETRY_MAX);
        remaining.filter(|remaining| !remaining.is_zero()).map_or(pause, |remaining| remaining.min(pause))
    }
}
