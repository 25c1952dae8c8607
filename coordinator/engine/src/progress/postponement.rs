//! Postpones an independent sequence of steps after a failure, so that it does not hold up the other steps.
//!
//! The run passes over the rest of the sequence. After its last stage, it returns to the failed step and halts there.

use baton_model::{author::ChangeAuthor, plan::PlanStage};

use crate::state::Run;

/// Whether the run leaves this stage out: for now, or because it has performed it before it returned.
pub(super) fn passes_over(run: &Run, stage: &PlanStage) -> bool {
    run.postponed.as_ref().is_some_and(|postponed| {
        stage.sequence().is_some_and(|name| postponed.names.contains(name)) != postponed.has_returned
    })
}

/// Returns the sequence to postpone if the current stage fails, or `None` if the run must halt.
pub(super) fn find_sequence<'p>(run: &Run, stage: &'p PlanStage) -> Option<&'p str> {
    stage.sequence().filter(|_| can_postpone(run))
}

/// A role transfer relies on all steps before it.
pub(super) fn can_postpone(run: &Run) -> bool {
    !has_returned(run) && (run.transferred || run.plan.transfer_stage().is_none())
}

pub(super) fn postpone(run: &mut Run, sequence: &str, failure: &str, author: &ChangeAuthor) {
    run.record_event(author, format!("postponed the steps of {sequence}: {failure}"));
    run.postponed.get_or_insert_default().names.insert(sequence.to_owned());
}

/// Whether only postponed steps are left.
pub(super) fn has_returned(run: &Run) -> bool {
    run.postponed.as_ref().is_some_and(|postponed| postponed.has_returned)
}

/// Call this after the last stage. Returns whether the run continues with postponed steps.
pub(super) fn return_to_postponed(run: &mut Run) -> bool {
    let Some(postponed) = run.postponed.as_mut().filter(|postponed| !postponed.has_returned) else { return false };
    postponed.has_returned = true;
    run.stage = 0;
    true
}
