//! Probes a component through a TCP port or an HTTP endpoint. `action/wait/probe.rs` performs the check; this file
//! interprets the result for a component.

use baton_agent_host::{
    action::{ActionContext, wait::probe},
    probe_result::ProbeResult,
};
use baton_model::action::wait;

pub(super) struct NetworkProbe(pub(super) wait::ReadinessProbe);

impl NetworkProbe {
    pub(super) async fn check(&self, context: &ActionContext) -> ProbeResult {
        match probe::run_probe_with_timeout(&self.0, context.time_left(), context).await {
            probe::ProbeOutcome::Passed(text) => ProbeResult::Healthy(text),
            // The check was cancelled.
            probe::ProbeOutcome::NotYet(text) if context.cancel_token().is_cancelled() => ProbeResult::Unknown(text),
            probe::ProbeOutcome::Refused(text) | probe::ProbeOutcome::NotYet(text) => ProbeResult::Unhealthy(text),
            probe::ProbeOutcome::NotRun(text) => ProbeResult::Unknown(text),
        }
    }
}
