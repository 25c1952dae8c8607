//! Pauses a run, and records the decisions about the gates of a site move.

use baton_model::{
    ids::{RunId, StepId},
    outcome::Fault,
};

use super::{LogApplyContext, retry_tasks::run_finished_error, with_run};
use crate::{
    command::ProposalResult,
    progress,
    state::{Gate, GateCondition, ReplicatedState, Run},
};

pub(super) fn resolve(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
) -> Result<ProposalResult, Fault> {
    with_run(state, id, |state, run| {
        let Some(decision) = progress::pending_gate_decision(state, run) else { return Ok(ProposalResult::Already) };
        progress::apply_gate_decision(run, decision, context.author, context.index);
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}

pub(super) fn pause(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
    before: Option<&StepId>,
) -> Result<ProposalResult, Fault> {
    with_run(state, id, |state, run| {
        let stage = pause_stage(state, run, before)?;
        if context.author.why.trim().is_empty() {
            return Err(Fault::new(
                btn::REASON_REQUIRED,
                format!("pausing {id} needs a reason."),
                "Give one with --reason.",
            ));
        }
        if run.pause().is_some_and(|pause| pause.stage == stage) {
            return Ok(ProposalResult::Already);
        }
        // A later pause stays in place.
        run.gates.retain(|gate| !gate.is_pause() || gate.stage > stage);
        // The pause comes first, so that another gate before the same stage is decided only after the run is resumed.
        run.gates.insert(0, Gate::new(stage, GateCondition::Resumed { paused_by: context.author.clone() }));
        let step = run.plan.stages[stage].steps.first().map(|step| step.id.to_string()).unwrap_or_default();
        run.record_event(context.author, format!("pause before step {step}"));
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}

/// Returns the stage before which the run would pause.
pub(super) fn pause_stage(state: &ReplicatedState, run: &Run, before: Option<&StepId>) -> Result<usize, Fault> {
    let id = &run.id;
    let refuse = |reason: &str, remedy: String| {
        Err(Fault::new(btn::CANNOT_PAUSE, format!("cannot pause {id}: {reason}."), remedy))
    };
    if run.phase.is_finished() {
        return Err(run_finished_error(run, "pause"));
    }
    if progress::is_unattended(state, run) {
        let remedy = format!("To prevent further automatic runs, use \"baton auto pause {} --reason …\".", id.group);
        return refuse("it is a repair or a self-healing failover, which never waits for an operator", remedy);
    }
    let (next, see_steps) = (run.next_stage(), format!("See its steps with \"baton show {id}\"."));
    if run.phase.is_abort() {
        return refuse("it is being aborted", see_steps);
    }
    let Some(step) = before else {
        return if next < run.plan.stages.len() { Ok(next) } else { refuse("its last step has started", see_steps) };
    };
    // "4" also names the parallel steps 4.1 and 4.2, and the iterations of a loop, such as 4[edb].
    let is_named =
        |id: &StepId| id.0.strip_prefix(&step.0).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']));
    match run.plan.stages.iter().position(|stage| stage.steps.iter().any(|step| is_named(&step.id))) {
        Some(stage) if stage >= next => Ok(stage),
        Some(_) => refuse(&format!("step {step} has already started"), see_steps),
        None => refuse(&format!("it has no step {:?}", step.0), see_steps),
    }
}

/// Removes the run's next pause, whether or not the run has reached it.
pub(super) fn end_pause(state: &mut ReplicatedState, context: &LogApplyContext<'_>, run: &mut Run) -> ProposalResult {
    let stage = run.pause().map(|pause| pause.stage);
    run.gates.retain(|gate| !gate.is_pause() || Some(gate.stage) != stage);
    run.record_event(context.author, "resumed");
    progress::advance(state, run, context.author, context.index);
    ProposalResult::Done
}
