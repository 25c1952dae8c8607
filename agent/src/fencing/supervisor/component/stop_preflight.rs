//! Read-only checks that find configuration problems early: whether the agent could stop a running component, and
//! whether the host's policy allows its health probe.
//!
//! The policy may forbid the stop, or the stop command may be missing. Discovering that when the lease expires is too
//! late, because a partitioned host cannot report it. A forbidden probe could also go unnoticed, because a standby
//! might not run it until it becomes primary.

use std::{path::PathBuf, sync::Arc, time::Duration};

use baton_model::{
    action::{
        Action,
        service::{self, ServiceManagerSpec},
    },
    group::ComponentProbe,
    outcome::{DryRunObservation, Fault},
};

use super::ComponentSupervisor;
use crate::{policy::Policy, probe::HealthProbe, system::blocking::run_blocking_call};

/// How long a passed preflight check is cached, unless the policy changes.
const CACHE_TTL_MS: u64 = 60_000;
const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(5);

/// The time and host policy of the last successful check that the component can be stopped.
#[derive(Default)]
pub(super) struct StopPreflightCache {
    last_success: Option<(u64, Arc<Policy>)>,
}

impl ComponentSupervisor {
    /// Logs a warning if the host policy forbids the health probe.
    /// The check runs once each time the policy is loaded.
    pub(super) fn check_probe_against_policy(&mut self) {
        let policy = self.performer.policy.load_full();
        let is_checked = self.checked_policy.as_ref().is_some_and(|last| Arc::ptr_eq(last, &policy));
        // Skip the check if this policy was already checked, or on a simulated host, which cannot start threads.
        if is_checked || self.performer.host.simulator.is_some() {
            return;
        }
        self.checked_policy = Some(policy.clone());
        let Ok(probe) = &self.watched.probe else { return };
        let needs = HealthProbe::policy_requirements(probe);
        let (group, component) = self.recorder.key.clone();
        // Check in the background, so that a hung disk cannot block the supervisor.
        tokio::spawn(async move {
            if let Err(fault) = policy.check_with_timeout(needs, PREFLIGHT_TIMEOUT).await {
                tracing::warn!(
                    "BTN-0412 the policy does not allow the health probe of {component} in group {group}, \
                     so the probe cannot run on this host: {fault}"
                );
            }
        });
    }

    /// Checks in advance that the component can be stopped. This applies only to exclusive components in groups with a
    /// lease, which the agent must stop on its own initiative.
    pub(super) async fn run_preflight(&mut self) {
        let group = &self.recorder.key.0;
        let has_lease = self.host_state.read(|state, _| state.assigned().lease(group).is_some());
        let (now_ms, policy) = (self.host_state.now_ms(), self.performer.policy.load_full());
        let is_cached = self.probe_error.is_none()
            && self.preflight.last_success.as_ref().is_some_and(|(last_success_ms, checked_policy)| {
                now_ms.saturating_sub(*last_success_ms) < CACHE_TTL_MS && Arc::ptr_eq(checked_policy, &policy)
            });
        if !self.watched.exclusive || !has_lease || is_cached {
            return;
        }
        let error = self.preflight_error().await;
        self.preflight.last_success = error.is_none().then_some((now_ms, policy));
        self.host_state.set_preflight_result(&self.recorder.key, error);
    }

    async fn preflight_error(&mut self) -> Option<String> {
        let (action, host_action) = match self.prepare_stop_action().await {
            Ok(known) => known,
            Err(fault) => return Some(fault.to_string()),
        };
        let timeout = self.watched.timeout.to_std().min(PREFLIGHT_TIMEOUT);
        match self.performer.observe(host_action.as_ref(), timeout).await {
            Err(fault) => return Some(fault.to_string()),
            Ok(DryRunObservation::InPlace { note }) => {
                // The stop action's check found nothing running. If the health probe disagrees, repeat that check
                // before reporting a problem, because the component may have just started.
                if let Some(change) = self.cross_check_with_probe(&note).await
                    && let Ok(DryRunObservation::InPlace { .. }) =
                        self.performer.observe(host_action.as_ref(), timeout).await
                {
                    return Some(format!("{change}. {}", self.stray_process_remedy()));
                }
            }
            // If `process.stop` cannot tell whether the component is running, report a problem. The action would miss a
            // process that is hung or runs in a container.
            Ok(DryRunObservation::CannotTell { why: reason })
                if matches!(action, Action::ProcessStop(_)) && !self.only_container_processes_remain(&action) =>
            {
                return Some(reason);
            }
            Ok(DryRunObservation::Differs { .. }) => {
                if let Err(fault) = self.performer.check_permitted(host_action.as_ref(), timeout).await {
                    return Some(fault.to_string());
                }
                // The stop action's `unless` command indicates that the component is running. That result is unreliable
                // if the server rejected the health probe, because the server may have rejected the `unless` command
                // too.
                if let Some(fault) = self.rejected_client_fault(&action) {
                    return Some(fault.to_string());
                }
            }
            Ok(DryRunObservation::CannotTell { .. }) => {
                if let Some(fault) = self.rejected_client_fault(&action) {
                    return Some(fault.to_string());
                }
            }
        }
        missing_program(&action).await
    }

    /// Returns an error if the stop command is likely to be rejected by the server. That is assumed if the stop action
    /// is a command, and the server has already rejected a command probe or a SQL probe.
    fn rejected_client_fault(&self, action: &Action) -> Option<Fault> {
        let probe_is_client = matches!(self.watched.probe, Ok(ComponentProbe::Command(_) | ComponentProbe::Sql(_)));
        let reason = self.probe_error.as_ref().filter(|_| probe_is_client && matches!(action, Action::ExecRun(_)))?;
        let message =
            format!("the probe cannot check the component ({reason}), so the server may reject the stop command too");
        Some(Fault::new(btn::STOP_MAY_FAIL, message, "Check on the host why the server rejects the probe."))
    }
}

async fn missing_program(action: &Action) -> Option<String> {
    let program = match action {
        Action::ExecRun(run) => run.argv.first()?,
        Action::ServiceStop(service::ServiceStopParams {
            manager: ServiceManagerSpec::Commands { stop, .. }, ..
        }) => stop.argv.first()?,
        _ => return None,
    };
    let path = PathBuf::from(program);
    // Report the program as missing only on a definite answer. A file system timeout or error proves nothing.
    let exists =
        run_blocking_call(PREFLIGHT_TIMEOUT, move |call| call.enter(&path).and_then(|()| path.try_exists())).await;
    matches!(exists, Ok(Ok(false))).then(|| format!("the stop command {program} does not exist"))
}
