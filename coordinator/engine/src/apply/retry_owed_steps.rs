//! Retries a finished run that owes steps, by starting a `catch-up` run of those steps.

use baton_model::{
    ids::RunId,
    outcome::Fault,
    plan::{ExecutionPlan, PlanStep, RunbookKind},
    runbook::CATCH_UP,
};

use super::{
    LogApplyContext, owed_steps, repair,
    start_run::{self, RunStartOptions},
    with_run,
};
use crate::{
    command::{ProposalResult, TaskSelector},
    level::GatedClusterFeature,
    state::{Group, ReplicatedState, StepHandover},
};

pub(super) fn applies_to(state: &ReplicatedState, id: &RunId) -> bool {
    let Some((run, group)) = state.runs.get(id).zip(state.groups.get(&id.group)) else { return false };
    // After disaster recovery, an operator may have confirmed another primary.
    let planned_primary = run.plan.new.as_ref().filter(|_| run.transferred).unwrap_or(&run.plan.old);
    state.level.has(GatedClusterFeature::RetryOwedSteps)
        // A site's own runbook of that name replaces the built-in one.
        && !group.definition.runbooks.keys().any(|name| name.as_str() == CATCH_UP)
        && *planned_primary == group.primary
        && (owed_steps::is_owed_by(state, id) || run.handover == Some(StepHandover::Complete))
}

pub(super) fn retry(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
    target: &TaskSelector,
) -> Result<ProposalResult, Fault> {
    // A repair may have been faster than the operator.
    let Some(plan) = plan_catch_up(state, context, id) else { return Ok(ProposalResult::Already) };
    if state.open_run(&id.group).is_some_and(|open| open.retry_of.is_some() && !open.phase.is_halted()) {
        return Ok(ProposalResult::Already);
    }
    check_retry(state, id, &plan, target)?;

    with_run(state, id, |_, run| {
        run.handover = Some(StepHandover::Incomplete);
        run.record_event(context.author, "retry of the owed steps");
        Ok(())
    })?;

    // Preempting a repair that performs these steps would kill its task, and then repeat it.
    if state.open_run(&id.group).is_some_and(|open| state.origin_of(open).is_some()) {
        return Ok(ProposalResult::Done);
    }

    repair::preempt(state, context, &plan, None)?;
    // The preempted repair may have completed a step that was owed.
    let Some(plan) = plan_catch_up(state, context, id) else { return Ok(ProposalResult::Done) };
    let digest = plan.digest();
    start_run::begin(state, context, plan, &digest, &RunStartOptions { retry_of: Some(id), ..Default::default() })
}

/// Returns `None` if the run owes nothing.
fn plan_catch_up(state: &ReplicatedState, context: &LogApplyContext<'_>, id: &RunId) -> Option<ExecutionPlan> {
    let group = state.groups.get(&id.group)?;
    let owed = group.owed.as_ref().filter(|owed| owed.run == *id)?;
    let run = state.runs.get(id)?;
    Some(ExecutionPlan {
        group: id.group.clone(),
        runbook: CATCH_UP.parse().ok()?,
        kind: RunbookKind::Maintenance,
        description: format!("Perform the steps that {id} did not complete"),
        reason: context.author.why.clone(),
        old: group.primary.clone(),
        new: None,
        epoch: group.epoch,
        group_revision: group.revision,
        runbook_digest: run.plan.runbook_digest.clone(),
        inputs: run.plan.inputs.clone(),
        overrides: run.plan.overrides.clone().into_iter().chain(run.overrides.clone()).collect(),
        loses_data: false,
        supersedes: None,
        scope: owed.scope.clone(),
        stages: owed.stages.clone(),
    })
}

fn check_retry(state: &ReplicatedState, id: &RunId, plan: &ExecutionPlan, target: &TaskSelector) -> Result<(), Fault> {
    if let Some(fault) = start_run::start_blocker(state, plan) {
        return Err(fault);
    }

    let overwrites = plan.steps().any(|step| step.overwrite.is_some())
        || (state.level.has(GatedClusterFeature::AdvanceConsent) && !plan.overwritten_data().is_empty());
    if overwrites || !plan.losing_hosts().is_empty() {
        let message = format!("cannot retry {id}: it has finished, and a step that it owes can lose data.");
        let remedy = format!("Run \"baton run {} {CATCH_UP} --accept-data-loss\".", id.group);
        return Err(Fault::new(btn::LOSS_NOT_ACCEPTED, message, remedy));
    }

    // All owed steps are retried. That is more than a selection asks for, unless a repair retries them anyway.
    let has_selection = target.step.is_some() || target.host.is_some();
    let has_repairs = state.groups.get(&id.group).is_some_and(Group::has_active_repairs);
    let is_selected = |step: &PlanStep| step.tasks().iter().any(|task| target.covers(&step.id, &task.host));
    let is_known = state.runs.get(id).is_some_and(|run| run.plan.steps().any(is_selected));
    if has_selection && !(has_repairs && is_known) {
        let owed = Vec::from_iter(plan.steps().map(|step| step.id.to_string())).join(", ");
        let message = format!("cannot retry that: {id} has finished, and owes these steps: {owed}.");
        return Err(Fault::new(btn::NOTHING_TO_RETRY, message, "Omit the step and --host to retry them all."));
    }
    Ok(())
}
