//! Aborts a run. If the primary role has not moved yet, the undo actions run in reverse order. If it has moved, only
//! another switchover can move it back.

use std::collections::BTreeSet;

use baton_model::{ids::RunId, outcome::Fault};

use crate::{
    command::ProposalResult,
    level::GatedClusterFeature,
    progress,
    state::{Gate, GateCondition, ReplicatedState, Run, RunPhase, TaskStatus},
};

use super::{LogApplyContext, retry_tasks::run_finished_error, with_run};

pub(super) fn abort(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
) -> Result<ProposalResult, Fault> {
    with_run(state, id, |state, run| {
        if run.phase.is_finished() {
            return Err(run_finished_error(run, "abort"));
        }
        if context.author.why.trim().is_empty() {
            return Err(Fault::new(
                btn::REASON_REQUIRED,
                format!("aborting {id} needs a reason."),
                "Give one with --reason.",
            ));
        }
        match run.phase {
            RunPhase::Aborting if run.is_blocked_at_gate() && run.fences_settled() => {
                progress::skip_undo(run, context.level)
            }
            RunPhase::Aborting => return Ok(ProposalResult::Already),
            RunPhase::AbortHalted { .. } => abandon_undo(run)?,
            _ => progress::fence_open_tasks(run, context.author.when, context.index),
        }
        run.gates.clear();
        if !run.phase.is_abort() {
            run.gates.extend(undo_gate(state, run));
            if context.level.has(GatedClusterFeature::UnfinishedWork) {
                run.aborted_at = run.current_steps();
            }
        }
        run.phase = RunPhase::Aborting;
        run.record_event(context.author, "abort");
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}

/// In a site move, the undo steps would start an application, so they wait until its databases are back.
fn undo_gate(state: &ReplicatedState, run: &Run) -> Option<Gate> {
    let dependencies = state.site_move_of(run)?.dependencies_of(&run.id.group);
    let runs: BTreeSet<RunId> = dependencies.map(|group| group.run.clone()).collect();
    (!runs.is_empty() && !run.transferred).then(|| Gate::new(run.stage, GateCondition::DependenciesRestored { runs }))
}

/// Handles a second abort of the same run by abandoning the remaining undo steps. An operator must then perform them
/// manually.
fn abandon_undo(run: &mut Run) -> Result<(), Fault> {
    let steps = run.current_steps();
    let is_running = steps.iter().filter_map(|step| run.steps.get(step)).any(|step| {
        step.tasks.iter().any(|task| matches!(task.status, TaskStatus::Due { .. } | TaskStatus::Fencing { .. }))
    });
    if is_running {
        let message = format!("cannot abort {run} again: an undo step is still running.", run = run.id);
        return Err(Fault::new(
            btn::RUN_NOT_HALTED,
            message,
            format!("Wait for the step with \"baton watch {run}\", then abort again.", run = run.id),
        ));
    }
    run.undo = Some(Vec::new());
    Ok(())
}
