//! Decides which tasks may have changed something on their hosts. What an abort undoes follows from
//! it, and how much depends on a run that does not go on.

use std::collections::BTreeSet;

use baton_model::{
    ids::HostName,
    outcome::Outcome,
    plan::{Step, Unreachable},
};

use super::doubt;
use crate::{
    level::Level,
    state::{Run, TaskState, TaskStatus},
};

/// Actions whose effect is over when they are, so that nothing needs to be undone. They are named
/// here because every coordinator must compute the same answer, whatever its version.
const PASSING: [&str; 3] = ["mssql.kill_connections", "slony.caught_up", "slony.verify"];

/// Any attempt counts, not only the last one: it may find in place what an earlier attempt did
/// before it failed.
pub(super) fn may_have_had_an_effect(step: &Step, task: &TaskState, level: Level) -> bool {
    // With `unreachable: skip`, the log says whether the task may have been ordered.
    let left_out = step.unreachable == Unreachable::Skip
        && !task.dispatched
        && matches!(task.status, TaskStatus::Skipped { .. })
        && level >= Level(4);
    match task.attempt {
        0 => false,
        1 => {
            let said = task.report.as_ref().map(|report| report.outcome);
            let was_without_effect =
                task.status.is_over() && matches!(said, Some(Outcome::Unchanged | Outcome::Refused));
            !(left_out || was_without_effect)
        }
        _ => true,
    }
}

/// The role has moved, or something on a host may be other than it was before the run.
pub fn may_have_changed(run: &Run) -> bool {
    run.transferred || run.plan.steps().any(|step| of_step(run, step).next().is_some())
}

/// Tasks that may have changed something on a host for which their step has no undo action.
pub(super) fn without_undo(run: &Run) -> impl Iterator<Item = (&Step, &TaskState)> {
    run.plan.steps().flat_map(move |step| {
        let undo: BTreeSet<&HostName> = step.undo.iter().map(|task| &task.host).collect();
        of_step(run, step).filter(move |task| !undo.contains(&task.host)).map(move |task| (step, task))
    })
}

/// The tasks of one step that may have left something behind.
fn of_step<'r>(run: &'r Run, step: &'r Step) -> impl Iterator<Item = &'r TaskState> {
    let tasks = run.steps.get(&step.id).into_iter().flat_map(|state| &state.tasks);
    tasks.filter(move |task| changes_host(&task.action) && may_have_had_an_effect(step, task, Level(4)))
}

/// Whether the action can leave something behind.
pub(crate) fn changes_host(action: &str) -> bool {
    !doubt::only_observes(action, Level(7)) && !PASSING.contains(&action)
}
