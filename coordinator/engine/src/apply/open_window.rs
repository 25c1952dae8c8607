//! Starts the steps that were waiting for a maintenance window to open.
//!
//! The leader's proposal alone is not trusted, because its clock may be wrong. Every node checks that the log entry's
//! timestamp and a majority of the coordinators' clocks fall within the maintenance window.

use std::{collections::BTreeMap, sync::Arc};

use baton_model::{
    ids::{RunId, StepId},
    outcome::Fault,
    plan::StepMaintenanceWindow,
    time::Moment,
};

use crate::{
    command::ProposalResult,
    progress,
    state::{ReplicatedState, RunPhase, run::StepStatus},
};

use super::{LogApplyContext, with_run_if_known};

pub(super) fn open(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
    stage: usize,
    clocks: &BTreeMap<String, Moment>,
    coordinators: u32,
) -> Result<ProposalResult, Fault> {
    with_run_if_known(state, id, |state, run| {
        if run.phase != RunPhase::Running || run.stage != stage {
            return Ok(ProposalResult::Already);
        }
        let plan = Arc::clone(&run.plan);
        let waiting: Vec<(&StepId, &StepMaintenanceWindow)> = run.awaited_windows(&plan);
        let now = context.author.when;
        // Parallel steps start together, so all their maintenance windows must be open.
        let open = |window: &StepMaintenanceWindow| {
            window.is_open(now) && window.is_open_for_majority(clocks.values(), coordinators)
        };
        if waiting.is_empty() || !waiting.iter().all(|(_, window)| open(window)) {
            return Ok(ProposalResult::Already);
        }
        for (step, window) in waiting {
            let Some(current) = run.steps.get_mut(step) else { continue };
            current.verdict = StepStatus::Open;
            current.window_opened = Some(now);
            let agreeing = clocks.iter().filter(|(_, clock)| window.is_open(**clock)).map(|(name, _)| name.as_str());
            let agreeing: Vec<&str> = agreeing.collect();
            let message = format!(
                "window {window} is open according to {count} of {coordinators} coordinators ({names}): \
                 starting step {step}",
                window = window.name,
                count = agreeing.len(),
                names = agreeing.join(", ")
            );
            run.record_event(context.author, message);
        }
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}
