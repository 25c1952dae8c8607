//! Ends runs, or their waits, without an operator: in a group that repairs itself, and for a run that supersedes them.

use baton_model::{
    action::{Capability, ReplicaOperation},
    author::ChangeAuthor,
    ids::{RunId, StepId},
    outcome::TaskOutcome,
    plan::{PlanStep, RunbookKind, StepFailurePolicy, UnreachableHostPolicy},
};

use super::{
    finish_run,
    postponement::{can_postpone, has_returned},
    undo::{describe_leftovers, skip_undo},
};
use crate::{
    level::GatedClusterFeature,
    state::{Group, ReplicatedState, Run, RunPhase, TaskState, TaskStatus},
};

/// Whether the run ends instead of halting. Repairs then take the group from wherever the run has left it.
pub fn is_unattended(state: &ReplicatedState, run: &Run) -> bool {
    let repairs_itself = state.groups.get(&run.id.group).is_some_and(|group| {
        let definition = &group.definition;
        definition.replication.is_some() && definition.automatic.as_ref().is_some_and(|rule| !rule.repairs.is_empty())
    });
    let is_retried_by_repairs =
        run.retry_of.is_some() && state.groups.get(&run.id.group).is_some_and(Group::has_active_repairs);
    run.repair.is_some() || run.plan.is_rehearsal() || is_retried_by_repairs || (run.cause.is_some() && repairs_itself)
}

/// Whether an operator's run may end because it has halted at a postponed step, which the `catch-up` repair will retry.
pub fn can_leave_rest_to_repairs(state: &ReplicatedState, run: &Run) -> bool {
    let has_repairs = state.groups.get(&run.id.group).is_some_and(Group::has_active_repairs);
    has_repairs && run.transferred && has_returned(run) && matches!(run.phase, RunPhase::Halted { .. })
}

/// Whether the run has moved the role, and now works on an independent sequence such as the `after_promote` hook. Its
/// remaining steps would not repair a failure of the new primary.
pub fn is_in_hook_after_move(run: &Run) -> bool {
    let awaits_promotion = run.planned_tasks().any(|(_, task)| {
        matches!(task.spec().replica, Some(ReplicaOperation::Promote | ReplicaOperation::ForcePromote))
            && !task.status.is_finished()
    });
    let is_in_sequence = run.plan.stages.get(run.stage).is_some_and(|stage| stage.sequence().is_some());
    run.transferred && run.phase == RunPhase::Running && is_in_sequence && !awaits_promotion
}

/// Whether a run may end in its hook, so that repairs can restore the service. Its remaining steps are then owed.
pub fn can_end_in_hook(state: &ReplicatedState, run: &Run) -> bool {
    state.level.has(GatedClusterFeature::UnfinishedWork) && is_managed(state, run) && is_in_hook_after_move(run)
}

/// Whether the group has a `replication` section and repairs that run.
fn is_managed(state: &ReplicatedState, run: &Run) -> bool {
    let group = state.groups.get(&run.id.group);
    group.is_some_and(|group| group.definition.replication.is_some() && group.has_active_repairs())
}

/// Whether an operator's maintenance run ends when a host that it waits for is lost. The step would end the run when it
/// fails, there is nothing to undo, and no repair can start meanwhile.
pub fn can_end_for_lost_host(state: &ReplicatedState, run: &Run) -> bool {
    let mut open = run.planned_tasks().filter(|(_, task)| task.status.is_open());
    state.level.has(GatedClusterFeature::UnreachableHostDecision)
        && is_managed(state, run)
        && run.plan.kind == RunbookKind::Maintenance
        && run.phase == RunPhase::Running
        && run.plan.steps().all(|step| step.undo.is_empty())
        && open.all(|(step, _)| step.on_failure == StepFailurePolicy::Rollback)
}

/// Whether a run may stop waiting for a task on a lost host, and continue.
///
/// After a switchover's role transfer, commits may be blocked until a later step removes that host from the synchronous
/// standbys. Its optional tasks only concern a standby, which a repair rejoins later. Those of an automatic failover
/// on the old primary are made pointless by its loss. A task of an independent sequence is owed afterwards.
pub fn can_expire_early(state: &ReplicatedState, run: &Run, step: &StepId, task: &TaskState) -> bool {
    let Some(step) = run.source_step(step).filter(|_| task.status.is_open()) else { return false };
    let is_skippable = step.unreachable == UnreachableHostPolicy::Skip;
    if step.independent.is_some() && run.phase == RunPhase::Running && can_postpone(run) {
        return task.dispatched || !is_skippable;
    }
    let starts_standby =
        state.level.has(GatedClusterFeature::Supersession) && task.spec().has(Capability::StartsServer);
    let is_dispensable = match (run.transferred, is_unattended(state, run)) {
        (true, false) => task.spec().has(Capability::ConcernsStandby) || starts_standby,
        (false, true) => {
            state.level.has(GatedClusterFeature::UnreachableHostDecision)
                && run.plan.member_of(&task.host).as_ref() == Some(&run.plan.old)
                && run.plan.transfer_stage().is_some()
        }
        (true, true) | (false, false) => false,
    };
    is_optional(state, run, step) && task.dispatched && is_dispensable
}

/// Whether no later step relies on this one, or on the fencing of a host that it skips. With a `replication` section,
/// nothing is promoted before the role transfer, which does its own fencing.
pub fn is_optional(state: &ReplicatedState, run: &Run, step: &PlanStep) -> bool {
    state.groups.get(&run.id.group).is_some_and(|group| group.definition.replication.is_some())
        && step.unreachable == UnreachableHostPolicy::Skip
        && step.on_failure == StepFailurePolicy::Continue
}

/// Whether a switchover rolls back when the database host of its target is lost. The primary may be stopped already, or
/// its commits may depend on that host. With a `replication` section, nothing is promoted before the role transfer, so
/// the rollback is safe.
pub fn can_roll_back_for_lost_target(state: &ReplicatedState, run: &Run) -> bool {
    state.level.has(GatedClusterFeature::UnreachableHostDecision)
        && is_managed(state, run)
        && run.plan.kind == RunbookKind::Planned
        && run.plan.transfer_stage().is_some()
        && !run.transferred
        && matches!(run.phase, RunPhase::Running | RunPhase::Halted { .. })
        && state.moved_dependency(run).is_none()
}

/// Ends the run at once, for a run that takes over from it. Its final message lists what it leaves behind.
pub(crate) fn supersede(state: &ReplicatedState, run: &mut Run, author: &ChangeAuthor, index: u64, by: &RunId) {
    end_open_tasks(run);
    // Hosts reject the run's tasks once they know this fencing token.
    run.mark = index;
    if run.undo.is_none() {
        skip_undo(run, state.level);
    }
    run.undo = Some(Vec::new());
    let left = describe_leftovers(run, state.level).filter(|_| !run.transferred);
    let note = [Some(format!("superseded by {by}")), left].into_iter().flatten().collect::<Vec<_>>().join("; ");
    run.record_event(author, note.clone());
    finish_run(run, author, RunPhase::Aborted { note }, state.level);
}

fn end_open_tasks(run: &mut Run) {
    for task in run.steps.values_mut().flat_map(|step| &mut step.tasks).filter(|task| task.status.is_open()) {
        task.set(TaskStatus::Ended { outcome: TaskOutcome::Unknown });
    }
}

/// Ends the run at once. Its unfinished tasks get an unknown outcome, and nothing is undone.
pub(crate) fn abandon(state: &mut ReplicatedState, run: &mut Run, author: &ChangeAuthor, note: String) {
    end_open_tasks(run);
    if run.plan.is_rehearsal() {
        // No later run may need its host, so this fencing token cancels its task.
        run.mark = state.index;
    }
    // The group may still have no working primary, so it must be able to fail over again after the cooldown.
    if let Some(group) = state.groups.get_mut(&run.id.group) {
        group.automatic.limited.take_if(|lockout| lockout.by == run.id);
    }
    run.settled = true;
    finish_run(run, author, RunPhase::Aborted { note }, state.level);
}
