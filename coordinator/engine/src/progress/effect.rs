//! Decides which tasks may have changed their hosts. This determines what an abort undoes, and how serious a halted run
//! is.

use std::collections::BTreeSet;

use baton_model::{
    action::ActionEffect,
    ids::HostName,
    outcome::TaskOutcome,
    plan::{PlanStep, UnreachableHostPolicy},
};

use super::unknown_outcome;
use crate::{
    level::{FeatureLevel, GatedClusterFeature},
    state::{Run, TaskState, TaskStatus},
};

/// Returns whether any attempt of the task may have changed its host. The last attempt alone is not enough: a retry may
/// report no change because a failed earlier attempt already made it.
pub(super) fn may_have_had_an_effect(step: &PlanStep, task: &TaskState, level: FeatureLevel) -> bool {
    // A task that was skipped before it was sent cannot have changed its host. Whether a task was sent is known only in
    // steps with `unreachable: skip`.
    let never_sent = step.unreachable == UnreachableHostPolicy::Skip
        && !task.dispatched
        && matches!(task.status, TaskStatus::Skipped { .. })
        && level.has(GatedClusterFeature::PreciseUndo);
    match task.attempt {
        0 => false,
        1 => {
            let outcome = task.report.as_ref().map(|report| report.outcome);
            let was_without_effect =
                task.status.is_finished() && matches!(outcome, Some(TaskOutcome::Unchanged | TaskOutcome::Refused));
            !(never_sent || was_without_effect)
        }
        _ => true,
    }
}

/// Whether the role has moved or the run may have changed a host. For display only.
pub fn may_have_changed(run: &Run) -> bool {
    run.transferred || changing_tasks(run).next().is_some()
}

/// Returns the tasks that may have had a lasting effect on their hosts, in plan order.
pub fn changing_tasks(run: &Run) -> impl Iterator<Item = (&PlanStep, &TaskState)> {
    let level = GatedClusterFeature::RecordingNeedsNoUndo.level();
    run.plan.steps().flat_map(move |step| tasks_with_effect(run, step, level).map(move |task| (step, task)))
}

/// Returns the tasks that may have changed a host and cannot be undone, because their step has no undo action for that
/// host.
pub(super) fn without_undo(run: &Run, level: FeatureLevel) -> impl Iterator<Item = (&PlanStep, &TaskState)> {
    run.plan.steps().flat_map(move |step| {
        let undo: BTreeSet<&HostName> = step.undo.iter().map(|task| &task.host).collect();
        tasks_with_effect(run, step, level).filter(move |task| !undo.contains(&task.host)).map(move |task| (step, task))
    })
}

/// Returns the tasks of a step that may have had a lasting effect.
fn tasks_with_effect<'r>(run: &'r Run, step: &'r PlanStep, level: FeatureLevel) -> impl Iterator<Item = &'r TaskState> {
    let tasks = run.steps.get(&step.id).into_iter().flat_map(|state| &state.tasks);
    tasks.filter(move |task| {
        let only_records =
            task.spec().effect == ActionEffect::Recording && level.has(GatedClusterFeature::RecordingNeedsNoUndo);
        changes_host(task)
            && !only_records
            && !unknown_outcome::only_waits(task)
            && may_have_had_an_effect(step, task, GatedClusterFeature::PreciseUndo.level())
    })
}

/// Whether the action can have a lasting effect on its host. A saved record counts, so a host that missed it owes it.
pub(crate) fn changes_host(task: &TaskState) -> bool {
    match task.spec().effect {
        ActionEffect::ReadOnly | ActionEffect::Probing | ActionEffect::Transient => false,
        ActionEffect::Recording | ActionEffect::Mutating => true,
    }
}
