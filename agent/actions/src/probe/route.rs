//! Probes a route to the primary by observing the action that sets it.

use baton_agent_host::probe_result::ProbeResult;
use baton_model::outcome::{DryRunObservation, Fault};

/// Also records whether the action would put a failure right.
pub(super) fn judge(observed: Result<DryRunObservation, Fault>, is_repairable: &mut bool) -> ProbeResult {
    *is_repairable = matches!(observed, Ok(DryRunObservation::Differs { .. }));
    match observed {
        Ok(DryRunObservation::InPlace { note }) => ProbeResult::Healthy(note),
        Ok(DryRunObservation::Differs { change }) => ProbeResult::Unhealthy(change),
        Ok(DryRunObservation::CannotTell { why }) => ProbeResult::Unknown(why),
        // The host's policy or a missing secret says nothing about the route.
        Err(fault) if fault.is_refusal() => ProbeResult::Unknown(fault.to_string()),
        Err(fault) => ProbeResult::Unhealthy(fault.to_string()),
    }
}
