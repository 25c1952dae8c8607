//! Begins to undo a run: on an operator's abort, or by itself after a step with `on_failure: rollback` has failed.

use std::collections::BTreeSet;

use baton_model::{
    author::Author,
    ids::HostName,
    outcome::Outcome,
    plan::{OnFailure, Step},
    time::Moment,
};

use super::{attempt::fence, doubt, holds};
use crate::{
    level::Level,
    state::{Phase, Run, StepState, TaskState, TaskStatus, run::Intent},
};

/// Whether a run that cannot go on undoes itself instead of halting. An unknown outcome needs an operator, unless the
/// action cannot have left anything behind.
pub(super) fn is_automatic(run: &Run, steps: &[Step], level: Level) -> bool {
    if level < Level(7) || run.transferred {
        return false;
    }
    let rolls_back = |id| steps.iter().any(|step| step.id == id && step.on_failure == OnFailure::Rollback);
    let is_unknown = |task: &TaskState| {
        task.status == TaskStatus::Ended { outcome: Outcome::Unknown } && !doubt::is_harmless(task, level)
    };
    let mut tasks = steps.iter().filter_map(|step| run.steps.get(&step.id)).flat_map(|step| &step.tasks);
    !tasks.any(is_unknown) && holds(run, level).into_iter().all(|hold| rolls_back(hold.step))
}

pub(super) fn begin(run: &mut Run, cause: String, author: &Author, index: u64) {
    let also = run.forget_way_back();
    run.note(author, format!("rolling back: {cause}{also}"));
    fence_open_tasks(run, author.when, index);
    run.rollback_cause = Some(cause);
    run.phase = Phase::Aborting;
}

/// Fences every task that may still be running, so that none runs while it is undone.
pub(crate) fn fence_open_tasks(run: &mut Run, now: Moment, index: u64) {
    // All hosts of a step at once: there may be thousands.
    let open = |state: &StepState| -> BTreeSet<HostName> {
        state.tasks.iter().filter(|task| may_run(&task.status)).map(|task| task.host.clone()).collect()
    };
    let open: Vec<_> = run.steps.iter().map(|(step, state)| (step.clone(), open(state))).collect();
    for (step, hosts) in open {
        fence(run, &step, &hosts, &Intent::Abort, now, index);
    }
}

fn may_run(status: &TaskStatus) -> bool {
    match status {
        TaskStatus::Due { .. } | TaskStatus::Fencing { .. } => true,
        TaskStatus::Ended { outcome } => *outcome == Outcome::Unknown,
        TaskStatus::Pending | TaskStatus::Skipped { .. } => false,
    }
}
