//! Graceful stop: runs the component's stop action, then verifies that it has exited. A successful stop is not trusted
//! while any check still sees the component running.

use std::time::Duration;

use baton_model::{
    action::Action,
    group::ComponentProbe,
    outcome::{DryRunObservation, Fault},
};
use tokio::{sync::watch, time::Instant};

use super::{ComponentSupervisor, EXIT_POLL_INTERVAL, EXIT_TIMEOUT, UnverifiedComponentStop, duty_changed};
use crate::{
    action::{ActionFailure, HostAction},
    fencing::supervisor::ComponentSupervisorInput,
    host_state::RequiredComponentStop,
    probe::ProbeResult,
    runner::run_until_abandoned,
    sanitize::sanitize_fault,
};

/// Default stop timeout, for groups without a lease.
const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// A shorter `stop_within` only makes the kill come sooner. A component that cannot be killed needs its stop to finish.
const STOP_TIMEOUT_MIN: Duration = Duration::from_secs(2);

impl ComponentSupervisor {
    /// Runs the stop action, then verifies that the component has exited.
    pub(super) async fn stop_gracefully(
        &mut self,
        stopping: &RequiredComponentStop,
        action: &Action,
        perform: &dyn HostAction,
        duties: &watch::Receiver<ComponentSupervisorInput>,
    ) -> Result<String, Fault> {
        let component = self.watched.component.clone();
        let within = stopping.within.map_or(DEFAULT_STOP_TIMEOUT, |within| within.to_std().max(STOP_TIMEOUT_MIN));
        let context = self.performer.context(within);
        self.host_state.record_evidence(|state, _| state.record_stop_sent(&self.recorder.key));

        // If the group uses a lease (`within` is set), fencing depends on this stop. Use `act_unverified`, which does
        // not rely on a later check by the caller: it succeeds only if the action's own result proves that the
        // component stopped.
        let acting = if stopping.within.is_some() { perform.act_unverified(&context) } else { perform.act(&context) };
        let stop_result = run_until_abandoned(&context, acting).await;
        let stop_result = match stop_result {
            Some(Ok(effect)) => Ok(context.redact(&effect.summary)),
            Some(Err(ActionFailure::Failed(fault) | ActionFailure::UnknownOutcome(fault))) => {
                Err(sanitize_fault(&context, fault))
            }
            None => {
                let message = format!("stop action {} timed out after {within:?}", action.name());
                Err(Fault::new(btn::COMPONENT_NOT_STOPPED, message, "Check on the host what keeps it from stopping."))
            }
        };
        let deadline = Instant::now() + EXIT_TIMEOUT;
        let mut still_runs = false;
        let observed = loop {
            let observed = tokio::select! {
                biased;
                () = duty_changed(duties) => return Err(self.record_superseded_stop(stopping, stop_result)),
                observed = self.observe(perform, self.watched.timeout.to_std()) => observed,
            };
            let runs = matches!(observed, Ok(DryRunObservation::Differs { .. }));
            still_runs |= runs;
            if !runs || stop_result.is_err() || Instant::now() >= deadline {
                break observed;
            }
            tokio::time::sleep(EXIT_POLL_INTERVAL).await;
        };
        match (observed, stop_result) {
            (Ok(DryRunObservation::InPlace { note }), stop_result) => Ok(stop_result.unwrap_or(note)),
            (Ok(DryRunObservation::Differs { change }), Ok(_)) if self.probe_disagrees => {
                self.mark_seen_running();
                Err(Fault::new(btn::PROBE_FINDS_COMPONENT, change, self.stray_process_remedy()))
            }
            (Ok(DryRunObservation::Differs { change }), Ok(summary)) => {
                self.mark_seen_running();
                let message = format!(
                    "component {component} was stopped ({summary}), but is still running or has restarted: {change}"
                );
                Err(Fault::new(
                    btn::COMPONENT_NOT_STOPPED,
                    message,
                    "Check whether another process on the host restarts it.",
                ))
            }
            (Ok(DryRunObservation::CannotTell { .. }) | Err(_), Ok(summary)) => {
                self.verify_stop_with_probe(stopping, summary, still_runs, duties).await
            }
            (Ok(DryRunObservation::CannotTell { .. }) | Err(_), Err(fault)) if fault.code == btn::STOP_UNCONFIRMED => {
                self.verify_unproven_stop(stopping, fault, duties).await
            }
            (_, Err(fault)) => Err(fault),
        }
    }

    /// Uses the health probe to verify a stop action that cannot check its own result. If the probe still sees the
    /// component running, waits briefly for it to exit.
    async fn verify_stop_with_probe(
        &mut self,
        stopping: &RequiredComponentStop,
        summary: String,
        mut still_runs: bool,
        duties: &watch::Receiver<ComponentSupervisorInput>,
    ) -> Result<String, Fault> {
        let component = self.watched.component.clone();
        let index = stopping.index;
        let deadline = Instant::now() + EXIT_TIMEOUT;
        loop {
            // If the component is known to be running, use the short timeout for the probe.
            let timeout = if still_runs { EXIT_TIMEOUT } else { self.watched.timeout.to_std() };
            let probe_result = tokio::select! {
                biased;
                () = duty_changed(duties) => return Err(self.record_superseded_stop(stopping, Ok(summary))),
                probe_result = self.probe_with_timeout(timeout) => probe_result.unwrap_or_else(|| ProbeResult::Unhealthy("no answer".into())),
            };
            let is_gone = match &probe_result {
                ProbeResult::Healthy(_) | ProbeResult::Transitioning(_) => {
                    still_runs = true;
                    false
                }
                ProbeResult::Died(_) | ProbeResult::Stopped(_) => true,
                ProbeResult::Unhealthy(_) | ProbeResult::Unknown(_) => !still_runs && !self.probe_disagrees,
            };
            if is_gone {
                self.unverified_stop = Some(UnverifiedComponentStop { index, seen_running_since: false });
                return Ok(summary);
            }
            if Instant::now() >= deadline {
                self.unverified_stop = Some(UnverifiedComponentStop { index, seen_running_since: true });
                let message = format!(
                    "the stop command for {component} succeeded ({summary}), but its probe does not confirm \
                     that it has exited: {}",
                    probe_result.text()
                );
                return Err(Fault::new(
                    btn::COMPONENT_NOT_STOPPED,
                    message,
                    "Check that the stop action and the probe refer to the same process.",
                ));
            }
            tokio::time::sleep(EXIT_POLL_INTERVAL).await;
        }
    }

    /// Uses the health probe to check whether the component has stopped, after a stop command gave an ambiguous result.
    ///
    /// A failed probe is accepted as proof only if the probe watches a process or a service. A failed command probe is
    /// not, because its exit code or timeout is just as ambiguous as the stop command's.
    async fn verify_unproven_stop(
        &mut self,
        stopping: &RequiredComponentStop,
        fault: Fault,
        duties: &watch::Receiver<ComponentSupervisorInput>,
    ) -> Result<String, Fault> {
        let probe_tracks_process =
            matches!(self.watched.probe, Ok(ComponentProbe::Service(_) | ComponentProbe::Process(_)));
        let probe_result = tokio::select! {
            biased;
            () = duty_changed(duties) => return Err(self.record_superseded_stop(stopping, Err(fault))),
            probe_result = self.probe_with_timeout(self.watched.timeout.to_std()) => probe_result,
        };
        match probe_result {
            Some(ProbeResult::Died(detail) | ProbeResult::Stopped(detail)) => Ok(detail),
            Some(ProbeResult::Unhealthy(detail)) if probe_tracks_process && !self.probe_disagrees => {
                self.unverified_stop =
                    Some(UnverifiedComponentStop { index: stopping.index, seen_running_since: false });
                Ok(detail)
            }
            Some(
                ProbeResult::Healthy(_)
                | ProbeResult::Transitioning(_)
                | ProbeResult::Unhealthy(_)
                | ProbeResult::Unknown(_),
            )
            | None => Err(fault),
        }
    }

    /// Records a stop that was overtaken by a state change: the stop action ran, but the component is now allowed to
    /// run again. The stop is recorded even if the component was never seen running, because an operator may have to
    /// restart it.
    fn record_superseded_stop(
        &mut self,
        stopping: &RequiredComponentStop,
        stop_result: Result<String, Fault>,
    ) -> Fault {
        match stop_result {
            Ok(summary) => self.recorder.record_precautionary_stop(stopping, &summary),
            Err(fault) => self.recorder.record_failure(&fault),
        }
        let message = format!(
            "abandoned the stop of component {}: this host's state changed during the stop, so the \
             component may be allowed to run again",
            self.watched.component
        );
        Fault::new(
            btn::COMPONENT_NOT_STOPPED,
            message,
            "No action is needed. The agent checks the component again automatically.",
        )
    }
}
