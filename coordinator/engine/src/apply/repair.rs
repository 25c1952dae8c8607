//! Admits, preempts and accounts for repairs: runs that a coordinator starts when a declared condition holds.

use baton_model::{
    action::{Capability, ReplicaOperation},
    author::ChangeActor,
    ids::RunId,
    outcome::{Fault, TaskOutcome},
    plan::{ExecutionPlan, StepOperation},
    runbook::{AUTO_START, CATCH_UP},
};

use super::{
    LogApplyContext, group_not_found,
    start_run::{RunStartOptions, automatic_blocking_run, blocking_run},
    with_run,
};
use crate::{
    level::GatedClusterFeature,
    progress,
    state::{Arbitration, RepairHistory, RepairTarget, ReplicatedState, Run, RunPhase, TaskState, TaskStatus},
};

/// With this many failures in a row, the next attempt is delayed by ten seconds.
const CATCH_UP_FAILURES_MAX: usize = 2;

/// Whether the group's unfinished run must give way to this plan.
pub(super) fn can_preempt(
    state: &ReplicatedState,
    context: &LogApplyContext<'_>,
    plan: &ExecutionPlan,
    options: &RunStartOptions<'_>,
) -> bool {
    match options.repair {
        Some(repair) => state.arbitrate_repair(&plan.group, repair, context.author.when) == Some(Arbitration::Preempt),
        None if options.cause.is_some() => automatic_blocking_run(state, plan).is_none(),
        None => blocking_run(state, plan).is_none(),
    }
}

/// Checks the start against the committed state, so that a leader that decided wrongly cannot start a repair.
pub(super) fn check_start(
    state: &ReplicatedState,
    context: &LogApplyContext<'_>,
    plan: &ExecutionPlan,
    repair: &RepairTarget,
) -> Result<(), Fault> {
    let group = state.groups.get(&plan.group).ok_or_else(|| group_not_found(&plan.group))?;
    let refuse = |reason: String| {
        let message = format!("cannot start repair {} of {} for {}: {reason}.", repair.name, plan.group, repair.member);
        Err(Fault::new(
            btn::REPAIR_REFUSED,
            message,
            format!("Run it manually with \"baton run {} {}\".", plan.group, plan.runbook),
        ))
    };
    let Some(rule) = group.repair_rule(&repair.name).filter(|rule| rule.runbook == plan.runbook) else {
        return refuse("the group file does not enable it".to_owned());
    };
    if !matches!(context.author.who, ChangeActor::Coordinator(_)) {
        return refuse("only a coordinator can start a repair".to_owned());
    }
    if !group.definition.members.contains(&repair.member) {
        return refuse("the group has no such member".to_owned());
    }
    // A pause does not keep an agent from stopping the service, so it must not keep it stopped.
    let undoes_own_stop = state.level.has(GatedClusterFeature::AutoStart) && repair.name.as_str() == AUTO_START;
    if let Some(paused) = group.automatic.paused.as_ref().filter(|_| !undoes_own_stop) {
        return refuse(format!("{} has paused the group: {}", paused.who, paused.why));
    }
    let needs_operator = plan.steps().any(|step| {
        matches!(
            step.work,
            StepOperation::Transfer { .. } | StepOperation::Confirm { .. } | StepOperation::Approval { .. }
        )
    });
    if needs_operator || plan.loses_data || !plan.overrides.is_empty() {
        return refuse("a repair cannot move the role, lose data, override a check or wait for an operator".to_owned());
    }
    let now = context.author.when;
    // Only the leader knows whether there is an outage.
    let delayed_until = match state.level.has(GatedClusterFeature::ShortBackoffInOutage) {
        true => RepairHistory::delayed_in_outage_until,
        false => RepairHistory::delayed_until,
    };
    match group.repair_history(repair).and_then(|history| delayed_until(history, rule.rate_limit, now)) {
        Some(until) => refuse(format!("its rate limit or backoff lasts another {}", until.since(now))),
        None => Ok(()),
    }
}

/// Ends the group's unfinished run, if any, without waiting for its hosts. An agent ends the tasks of an earlier run
/// before it starts those of a later one.
pub(super) fn preempt(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    plan: &ExecutionPlan,
    by: Option<&RepairTarget>,
) -> Result<(), Fault> {
    let Some((id, repair)) = state.open_run(&plan.group).map(|run| (run.id.clone(), run.repair.clone())) else {
        return Ok(());
    };
    let before = repair.as_ref().and_then(|repair| history(state, &id, repair).cloned()).unwrap_or_default();
    with_run(state, &id, |state, run| {
        progress::abandon(state, run, context.author, format!("preempted by {}", plan.runbook));
        // Repairs do not perform the remaining steps of a switchover, so an alert must report it.
        run.settled = !run.transferred;
        Ok(())
    })?;
    // The repair was not at fault, so the attempt does not count against it. It keeps its start only if a repair of the
    // same priority has ended it, because it could otherwise end that one in turn.
    let priority = |repair: &RepairTarget| Some(state.groups.get(&plan.group)?.repair_rule(&repair.name)?.priority);
    let is_peer = by.map(priority) == repair.as_ref().map(priority);
    if let Some(history) = repair.and_then(|repair| history(state, &id, &repair)) {
        *history = before;
        if !is_peer {
            history.starts.pop_back();
        }
    }
    Ok(())
}

pub(super) fn record_start(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    plan: &ExecutionPlan,
    repair: &RepairTarget,
) {
    let Some(group) = state.groups.get_mut(&plan.group) else { return };
    let Some(limit) = group.repair_rule(&repair.name).map(|rule| rule.rate_limit) else { return };
    let history = group.repairs.entry(repair.name.clone()).or_default().entry(repair.member.clone()).or_default();
    history.record_start(limit, context.author.when);
}

/// Updates the backoff of a repair whose run has finished.
pub(super) fn record_end(state: &mut ReplicatedState, id: &RunId) {
    let Some(run) = state.runs.get(id) else { return };
    let (has_succeeded, ended) = (run.phase == RunPhase::Succeeded, run.ended.unwrap_or(state.latest));
    let is_catch_up = state.level.has(GatedClusterFeature::OwedSteps) && run.plan.runbook.as_str() == CATCH_UP;
    let is_uncounted = state.level.has(GatedClusterFeature::UncountedIdleRepairs) && has_changed_nothing(run);

    match run.repair.clone().and_then(|repair| history(state, id, &repair)) {
        Some(history) if has_succeeded => {
            history.failures = 0;
            if is_uncounted {
                history.starts.pop_back();
            }
        }
        Some(history) => {
            history.record_failure(ended);
            // Clients may be waiting for owed steps, so the delay between attempts stays short.
            if is_catch_up {
                history.failures = history.failures.min(CATCH_UP_FAILURES_MAX);
            }
        }
        None => {}
    }
}

/// A standby is also detached if only its agent was away. Its rejoin then merely records that it still replicates.
fn has_changed_nothing(run: &Run) -> bool {
    let is_rejoin = run.planned_tasks().any(|(_, task)| task.spec().has(Capability::Follows));
    let has_changed = |task: &TaskState| {
        progress::changes_host(task)
            && !(is_rejoin && task.spec().replica == Some(ReplicaOperation::SetSynchronous))
            && matches!(task.status, TaskStatus::Ended { outcome } if outcome != TaskOutcome::Unchanged)
    };
    (is_rejoin || run.plan.steps().all(|step| matches!(step.work, StepOperation::Act { .. })))
        && !run.planned_tasks().any(|(_, task)| has_changed(task))
}

fn history<'s>(state: &'s mut ReplicatedState, run: &RunId, repair: &RepairTarget) -> Option<&'s mut RepairHistory> {
    state.groups.get_mut(&run.group)?.repairs.get_mut(&repair.name)?.get_mut(&repair.member)
}
