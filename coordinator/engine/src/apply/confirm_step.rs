//! Handles an operator's confirmation of a step. An approval must come from someone other than the operator who started
//! the run.

use baton_model::{
    author::ChangeAuthor,
    ids::{RunId, StepId},
    outcome::Fault,
    plan::StepOperation,
};

use crate::{
    command::ProposalResult,
    level::GatedClusterFeature,
    progress,
    state::{ReplicatedState, Run, run::StepStatus},
};

use super::{LogApplyContext, with_run};

pub(super) fn confirm(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
    step: &StepId,
) -> Result<ProposalResult, Fault> {
    with_run(state, id, |state, run| {
        let not_waiting = || {
            Fault::new(
                btn::STEP_NOT_WAITING,
                format!("step {step} of {id} is not waiting for confirmation or approval."),
                format!("See what it waits for with \"baton show {id}\"."),
            )
        };
        if run.phase.is_finished() || run.phase.is_abort() {
            return Err(not_waiting());
        }
        let planned = run.planned_step(step).ok_or_else(not_waiting)?;
        let approval = match planned.work {
            StepOperation::Approval { .. } => true,
            StepOperation::Confirm { .. } => false,
            StepOperation::Act { .. }
            | StepOperation::Transfer { .. }
            | StepOperation::Rejoin { .. }
            | StepOperation::Detach { .. }
            | StepOperation::Rearm
            | StepOperation::ProveUnreachable { .. } => return Err(not_waiting()),
        };
        if approval {
            require_second_operator(state, run, step, context)?;
        }
        let prompt = match &planned.work {
            StepOperation::Confirm { text } | StepOperation::Approval { text }
                if state.level.has(GatedClusterFeature::DetailedHistory) =>
            {
                Some(text.clone())
            }
            _ => None,
        };
        let step_state = run.steps.get_mut(step).ok_or_else(not_waiting)?;
        let note = if approval { "approved" } else { "confirmed" };
        match &step_state.verdict {
            StepStatus::Waiting => {}
            // The step is already confirmed. Still record this second confirmation in the run's history, if it comes
            // from a different operator or gives a different reason.
            StepStatus::Done { by: Some(by), .. } if prompt.is_some() && adds_information(by, context.author) => {
                run.record_event(context.author, format!("{note} step {step} as well"));
                return Ok(ProposalResult::Done);
            }
            StepStatus::Done { .. } => return Ok(ProposalResult::Already),
            _ => return Err(not_waiting()),
        }
        step_state.verdict = StepStatus::Done { note: note.to_owned(), by: Some(context.author.clone()) };
        step_state.ended = Some(context.author.when);
        let prompt = prompt.map(|text| format!(": {}", step_state.question.as_ref().unwrap_or(&text)));
        run.record_event(context.author, format!("{note} step {step}{}", prompt.unwrap_or_default()));
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}

fn adds_information(before: &ChangeAuthor, now: &ChangeAuthor) -> bool {
    !now.why.trim().is_empty() && (&before.who, &before.why) != (&now.who, &now.why)
}

/// Returns an error if the operator who started the run tries to approve or skip one of its approval steps. An owed
/// step also keeps its original author.
pub(super) fn require_second_operator(
    state: &ReplicatedState,
    run: &Run,
    step: &StepId,
    context: &LogApplyContext<'_>,
) -> Result<(), Fault> {
    let origin = state.origin_of(run).filter(|_| context.level.has(GatedClusterFeature::OwedApprovals));
    let Some(own) = [run].into_iter().chain(origin).find(|run| run.started.who == context.author.who) else {
        return Ok(());
    };
    Err(Fault::new(
        btn::NEEDS_SECOND_PERSON,
        format!(
            "step {step} of {} needs the approval of a second person, and {} started the run.",
            own.id, context.author.who
        ),
        "Ask another operator with the approver or admin role to approve it.",
    ))
}
