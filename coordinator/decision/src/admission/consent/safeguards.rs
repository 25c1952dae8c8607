//! The rule of consent for an operator's skip. A switchover and a saved overwrite start without consent because their
//! own steps keep the data, so skipping such a step needs it.

use baton_engine::{
    command::TaskSelector,
    progress,
    state::{ReplicatedState, Run, TaskState, TaskStatus},
};
use baton_model::{
    action::{Action, ActionEffect, Capability},
    ids::{HostName, RunId, StepId},
    outcome::Fault,
    plan::{ExecutionPlan, PlanStep, PlannedTask, RunbookKind, StepCondition},
    runbook::ADOPT,
};

use super::runs;

/// Refuses to skip a task that may be all that keeps the run from losing data.
pub fn check_skipped_safeguard(state: &ReplicatedState, id: &RunId, target: &TaskSelector) -> Result<(), Fault> {
    let Some(run) = state.runs.get(id) else { return Ok(()) };
    let selected = match &target.step {
        Some(named) => Vec::from_iter(run.current_steps().into_iter().filter(|step| step == named)),
        None => progress::blockers(run, state.level).into_iter().map(|blocker| blocker.step).collect(),
    };

    for step in selected {
        if let Some(risk) = skip_risk(run, &step, target.host.as_ref()) {
            return Err(Fault::new(
                btn::LOSS_NOT_ACCEPTED,
                format!("skipping step {step} of {id} can lose data: {risk}."),
                "Remove the cause and retry the step, abort the run, or skip it with --accept-data-loss.",
            ));
        }
    }
    Ok(())
}

/// Returns how a skip of the step, on one or all of its hosts, can lose data. Consent at the run's start does not count,
/// because it concerned other data.
pub fn skip_risk(run: &Run, id: &StepId, host: Option<&HostName>) -> Option<String> {
    let plan = &run.plan;
    if run.phase.is_abort() || run.phase.is_finished() || plan.is_stateless() {
        return None;
    }

    let step = plan.steps().find(|step| step.id == *id)?;
    let is_success = |task: &&TaskState| matches!(task.status, TaskStatus::Ended { outcome } if outcome.is_success());
    let succeeded = Vec::from_iter(run.steps.get(id).into_iter().flat_map(|step| &step.tasks).filter(is_success));
    let is_skipped = |task: &&PlannedTask| {
        host.is_none_or(|host| *host == task.host) && succeeded.iter().all(|own| own.host != task.host)
    };
    let mut skipped = step.tasks().iter().filter(is_skipped);
    skipped.find_map(|task| move_risk(plan, step, task).or_else(|| overwrite_risk(plan, step, task)))
}

/// A check or a database action passes on a retry once its work is done, so its skip never means "done by hand".
fn move_risk(plan: &ExecutionPlan, step: &PlanStep, task: &PlannedTask) -> Option<String> {
    let (old, spec) = (&plan.old, task.spec());
    let new = plan.new.as_ref().filter(|_| plan.transfer_stage().is_some() && plan.runbook.as_str() != ADOPT)?;
    let member = plan.member_of(&task.host);

    let is_proof = if spec.has(Capability::SecuresCommits) {
        // A failover's consent covers only the commits that no reachable server has.
        member.as_ref() == Some(new) || (member.as_ref() == Some(old) && plan.is_before_transfer(step))
    } else if plan.verifies_no_loss() {
        spec.has(Capability::PromotesWithProof)
    } else if plan.kind == RunbookKind::Forced || !plan.is_before_transfer(step) {
        false
    } else if plan.runs(Capability::DemotesOldPrimary) {
        // The servers refuse to lose a replicated commit. Only a check finds the data that is not replicated.
        spec.effect == ActionEffect::Probing
    } else {
        let is_involved = member.is_none_or(|member| member == *old || member == *new);
        let uses_database = spec.acts_on_local_server() || spec.has(Capability::ConnectsToDatabase);
        let is_check = spec.is_check() || Action::parse(&task.action, &task.params).is_ok_and(|own| own.is_check());
        is_involved && (uses_database || (is_check && !is_precheck(plan, step)))
    };
    is_proof.then(|| format!("without it, nothing proves that {new} has every write that {old} has acknowledged"))
}

/// `saved_to` does not say which steps save the data, and a backup can depend on the result of any earlier step.
fn overwrite_risk(plan: &ExecutionPlan, step: &PlanStep, task: &PlannedTask) -> Option<String> {
    if task.spec().manages_service() || task.spec().has(Capability::StopsProcesses) {
        return None;
    }
    if is_precheck(plan, step) && step.register.is_none() {
        return None;
    }

    let relies_on_backup = |later: &&PlanStep| {
        later.overwrite.as_ref().is_some_and(|declared| declared.saved_to.is_some())
            && !runs(later, Capability::SavesOverwrittenData)
            && !matches!(later.condition, StepCondition::Never(_))
    };
    let overwrite = plan.steps().skip_while(|other| other.id != step.id).skip(1).find(relies_on_backup)?;
    Some(format!("without it, the data that step {} overwrites may have no backup", overwrite.id))
}

fn is_precheck(plan: &ExecutionPlan, step: &PlanStep) -> bool {
    plan.stages.iter().filter(|stage| stage.precheck).flat_map(|stage| &stage.steps).any(|own| own.id == step.id)
}
