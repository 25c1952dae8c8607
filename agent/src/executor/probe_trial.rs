//! Runs the probe of a group file that has not been applied yet.

use std::time::Duration;

use baton_model::{
    action::Action,
    assignment::{AssignedComponent, ProbeTrial},
    outcome::{DryRunObservation, Fault},
};

use crate::{
    assignments::may_serve_stopped,
    probe::{HealthProbe, ProbeResult},
    runner::ActionRunner,
};

pub(super) async fn run(runner: &ActionRunner, params: &[u8], timeout: Duration) -> Result<ProbeTrial, Fault> {
    let invalid = |reason: String| Fault::new(btn::ORDER_NOT_UNDERSTOOD, reason, "Upgrade baton-agent on this host.");
    let component: AssignedComponent = serde_json::from_slice(params).map_err(|error| invalid(error.to_string()))?;
    let probe = component.probe.clone()?;

    let result = HealthProbe::new(&probe)?.check(&runner.context(timeout)).await;
    let runs = match result {
        ProbeResult::Healthy(_) => Some(true),
        ProbeResult::Unhealthy(_) | ProbeResult::Stopped(_) | ProbeResult::Died(_) => Some(false),
        ProbeResult::Transitioning(_) | ProbeResult::Unknown(_) => None,
    };
    let Some(stop) = component.stop.as_ref().filter(|_| runs == Some(true) && may_serve_stopped(&component)) else {
        return Ok(ProbeTrial { runs, detail: result.text().to_owned() });
    };

    // The probe passes for a standby too. Only the stop action tells them apart.
    let stop = Action::parse(&stop.action, &stop.params).map_err(|error| invalid(error.to_string()))?;
    Ok(match runner.dry_run(&stop, timeout).await {
        Ok(DryRunObservation::Differs { .. }) => ProbeTrial { runs, detail: result.text().to_owned() },
        Ok(DryRunObservation::InPlace { note }) => ProbeTrial { runs: Some(false), detail: note },
        Ok(DryRunObservation::CannotTell { why }) => ProbeTrial { runs: None, detail: why },
        Err(fault) => ProbeTrial { runs: None, detail: fault.to_string() },
    })
}
