//! Ends runs that must not wait for an operator: repairs, and automatic failovers of a group that repairs itself.

use baton_model::{
    action::Capability,
    author::ChangeAuthor,
    ids::StepId,
    outcome::TaskOutcome,
    plan::{PlanStep, StepFailurePolicy, UnreachableHostPolicy},
};

use super::finish_run;
use crate::state::{ReplicatedState, Run, RunPhase, TaskState, TaskStatus};

/// Whether the run ends instead of halting. Repairs then take the group from wherever the run has left it.
pub fn is_unattended(state: &ReplicatedState, run: &Run) -> bool {
    let repairs_itself = state.groups.get(&run.id.group).is_some_and(|group| {
        let definition = &group.definition;
        definition.replication.is_some() && definition.automatic.as_ref().is_some_and(|rule| !rule.repairs.is_empty())
    });
    run.repair.is_some() || (run.cause.is_some() && repairs_itself)
}

/// Whether a switchover may stop waiting for a task on a lost host. Commits may be blocked until a later step removes
/// that host from the synchronous standbys. These actions only concern a standby, which a repair rejoins later.
pub fn can_expire_early(state: &ReplicatedState, run: &Run, step: &StepId, task: &TaskState) -> bool {
    let is_optional = |step: &PlanStep| {
        step.unreachable == UnreachableHostPolicy::Skip && step.on_failure == StepFailurePolicy::Continue
    };
    state.groups.get(&run.id.group).is_some_and(|group| group.definition.replication.is_some())
        && run.transferred
        && !is_unattended(state, run)
        && run.source_step(step).is_some_and(is_optional)
        && task.dispatched
        && matches!(task.status, TaskStatus::Due { .. } | TaskStatus::Fencing { .. })
        && task.spec().has(Capability::ConcernsStandby)
}

/// Ends the run at once. Its unfinished tasks get an unknown outcome, and nothing is undone.
pub(crate) fn abandon(state: &mut ReplicatedState, run: &mut Run, author: &ChangeAuthor, note: String) {
    for task in run.steps.values_mut().flat_map(|step| &mut step.tasks) {
        if matches!(task.status, TaskStatus::Due { .. } | TaskStatus::Fencing { .. }) {
            task.set(TaskStatus::Ended { outcome: TaskOutcome::Unknown });
        }
    }
    // The group may still have no working primary, so it must be able to fail over again after the cooldown.
    if let Some(group) = state.groups.get_mut(&run.id.group) {
        group.automatic.limited.take_if(|lockout| lockout.by == run.id);
    }
    run.settled = true;
    finish_run(run, author, RunPhase::Aborted { note }, state.level);
}
