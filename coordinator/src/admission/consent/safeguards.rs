//! The rule of consent for an operator's skip. A switchover and a saved overwrite start without consent because their
//! own steps keep the data, so skipping such a step needs it.

use baton_engine::{
    command::TaskSelector,
    progress,
    state::{ReplicatedState, TaskStatus},
};
use baton_model::{
    action::{ActionSpec, Capability},
    ids::RunId,
    outcome::Fault,
    plan::{ExecutionPlan, PlanStep, PlannedTask, RunbookKind, StepCondition},
    runbook::ADOPT,
};

use super::has_accepted_loss;

/// Refuses to skip a task that may be all that keeps the run from losing data.
pub fn check_skipped_safeguard(state: &ReplicatedState, id: &RunId, target: &TaskSelector) -> Result<(), Fault> {
    let Some(run) = state.runs.get(id).filter(|run| !run.phase.is_abort() && !run.phase.is_finished()) else {
        return Ok(());
    };
    let plan = &run.plan;
    if has_accepted_loss(plan) || plan.is_stateless() {
        return Ok(());
    }

    let selected = match target.step {
        Some(_) => run.current_steps(),
        None => progress::blockers(run, state.level).into_iter().map(|blocker| blocker.step).collect(),
    };
    for step in plan.steps().filter(|step| selected.contains(&step.id)) {
        let has_succeeded = |task: &PlannedTask| {
            let mut own = run.steps.get(&step.id).into_iter().flat_map(|step| &step.tasks);
            own.any(|own| {
                own.host == task.host && matches!(own.status, TaskStatus::Ended { outcome } if outcome.is_success())
            })
        };
        let mut skipped =
            step.tasks().iter().filter(|task| target.covers(&step.id, &task.host) && !has_succeeded(task));

        if let Some(risk) =
            skipped.find_map(|task| move_risk(plan, step, task).or_else(|| overwrite_risk(plan, step, task)))
        {
            return Err(Fault::new(
                btn::LOSS_NOT_ACCEPTED,
                format!("skipping step {} of {id} can lose data: {risk}.", step.id),
                "Remove the cause and retry the step, abort the run, or skip it with --accept-data-loss.",
            ));
        }
    }
    Ok(())
}

/// A check or a database action passes on a retry once its work is done, so a skip is never just "done by hand".
fn move_risk(plan: &ExecutionPlan, step: &PlanStep, task: &PlannedTask) -> Option<String> {
    let (old, spec) = (&plan.old, task.spec());
    let new = plan.new.as_ref().filter(|_| plan.transfer_stage().is_some() && plan.runbook.as_str() != ADOPT)?;

    let is_proof = if plan.verifies_no_loss() {
        spec.has(Capability::PromotesWithProof)
    } else if plan.kind == RunbookKind::Forced || plan.runs(Capability::DemotesOldPrimary) {
        // Admission has asked for consent, or the servers refuse a move that loses data.
        false
    } else {
        plan.is_before_transfer(step)
            && plan.member_of(&task.host).is_none_or(|member| member == *old || member == *new)
            && (spec.is_check() || uses_database(spec))
    };
    is_proof.then(|| format!("without it, nothing proves that {new} has every write that {old} has acknowledged"))
}

/// `saved_to` does not say which step saves the data, so any step counts that could.
fn overwrite_risk(plan: &ExecutionPlan, step: &PlanStep, task: &PlannedTask) -> Option<String> {
    let spec = task.spec();
    let can_save = !spec.is_read_only()
        && (uses_database(spec) || spec.has_any(&[Capability::RunsProgram, Capability::EditsFiles]));

    let is_saved = |later: &&PlanStep| {
        later.overwrite.as_ref().is_some_and(|declared| declared.saved_to.is_some())
            && !matches!(later.condition, StepCondition::Never(_))
    };
    let overwrite = plan.steps().skip_while(|other| other.id != step.id).skip(1).find(is_saved)?;
    can_save.then(|| format!("it may be the backup of the data that step {} overwrites", overwrite.id))
}

fn uses_database(spec: &ActionSpec) -> bool {
    spec.acts_on_local_server() || spec.has_any(&[Capability::ConnectsToDatabase, Capability::SecuresCommits])
}
