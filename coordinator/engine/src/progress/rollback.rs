//! Starts the rollback of a run: on an operator's abort, or automatically when a step with `on_failure: rollback`
//! fails.

use std::collections::BTreeSet;

use baton_model::{
    author::ChangeAuthor,
    ids::HostName,
    outcome::TaskOutcome,
    plan::{PlanStep, StepFailurePolicy},
    time::Moment,
};

use super::{attempt::fence, blockers, unknown_outcome};
use crate::{
    level::{FeatureLevel, GatedClusterFeature},
    state::{Run, RunPhase, StepState, TaskState, TaskStatus, run::ActionAfterTaskCancellation},
};

/// Returns whether a run with failed steps should roll back automatically instead of halting.
///
/// It should not if a task's outcome is unknown, because an operator must then decide. An unknown outcome is ignored if
/// the action is read-only, or if it is idempotent and the agent has killed it.
pub(super) fn is_automatic(run: &Run, steps: &[PlanStep], level: FeatureLevel) -> bool {
    if !level.has(GatedClusterFeature::AutomaticRollback) || run.transferred {
        return false;
    }
    let rolls_back = |id| steps.iter().any(|step| step.id == id && step.on_failure == StepFailurePolicy::Rollback);
    let is_unknown = |task: &TaskState| {
        task.status == TaskStatus::Ended { outcome: TaskOutcome::Unknown } && !unknown_outcome::is_harmless(task, level)
    };
    let mut tasks = steps.iter().filter_map(|step| run.steps.get(&step.id)).flat_map(|step| &step.tasks);
    !tasks.any(is_unknown) && blockers(run, level).into_iter().all(|blocker| rolls_back(blocker.step))
}

pub(crate) fn begin(run: &mut Run, cause: String, author: &ChangeAuthor, index: u64) {
    let suffix = run.cancel_failback();
    run.record_event(author, format!("rolling back: {cause}{suffix}"));
    fence_open_tasks(run, author.when, index);
    run.rollback_cause = Some(cause);
    run.gates.clear();
    run.phase = RunPhase::Aborting;
}

/// Asks the hosts to cancel every task that may still be running, so that no task runs at the same time as its undo
/// action.
pub(crate) fn fence_open_tasks(run: &mut Run, now: Moment, index: u64) {
    // Fence all hosts of a step in one call, because there may be thousands.
    let open = |state: &StepState| -> BTreeSet<HostName> {
        state.tasks.iter().filter(|task| task.status.may_be_running()).map(|task| task.host.clone()).collect()
    };
    let open: Vec<_> = run.steps.iter().map(|(step, state)| (step.clone(), open(state))).collect();
    for (step, hosts) in open {
        fence(run, &step, &hosts, &ActionAfterTaskCancellation::Abort, now, index);
    }
}
