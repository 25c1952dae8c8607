//! Chooses the repair that starts next: the one with the highest priority whose condition has held long enough.
//!
//! The engine enforces priorities and rate limits again when it applies the start, so they survive a change of leader.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use baton_engine::state::{Arbitration, OpenRunClass, RepairHistory, RepairTarget};
use baton_model::{
    expression::Expression,
    group::{FailoverPolicy, REPAIR_MEMBER_INPUT, RepairDefinition},
    outcome::Fault,
    plan::ExecutionPlan,
    runbook::{AUTO_START, CATCH_UP},
    time::Moment,
};
use baton_planner::PlanRequest;

use self::conditions::ConditionInputs;
use crate::{
    Candidate, GroupSnapshot, Obstacle, RunRequest,
    decide::DecisionContext,
    definitions,
    evidence::{CheckedPlan, Evidence, EvidenceRequest},
    health::GroupVersion,
};

pub mod auto_start;
mod catch_up;
mod cause;
mod conditions;
pub(crate) mod stuck_runs;
mod write_outage;

/// Returns the policy, if its repairs may start now. They continue while automatic failover is disarmed.
pub(crate) fn active_policy(snapshot: &GroupSnapshot) -> Option<&FailoverPolicy> {
    let group = snapshot.group();
    let is_allowed = group.automatic.paused.is_none() && group.unsettled.is_none() && group.emergency.is_empty();
    snapshot.policy().filter(|policy| is_allowed && !policy.repairs.is_empty())
}

fn declared_rule<'a>(snapshot: &'a GroupSnapshot, repair: &RepairTarget) -> Option<&'a RepairDefinition> {
    snapshot.policy()?.repairs.get(&repair.name)
}

fn rule_of(snapshot: &GroupSnapshot, repair: &RepairTarget) -> Option<RepairDefinition> {
    let built_in = || match repair.name.as_str() {
        AUTO_START => auto_start::find(snapshot),
        _ => catch_up::find(snapshot),
    };
    declared_rule(snapshot, repair).cloned().or_else(|| Some(built_in()?.1))
}

/// Returns the repairs whose condition holds, apart from `auto-start`, or `None` if a run has control.
pub(crate) fn evaluate(snapshot: &GroupSnapshot) -> Option<BTreeSet<RepairTarget>> {
    let open_run = snapshot.state.open_run_class(snapshot.name());
    let gives_way = open_run == Some(OpenRunClass::YieldsInOutage);
    // While clients can commit, leave such a run to the operator, who may want to retry or finish it.
    let is_busy =
        open_run.is_some_and(OpenRunClass::has_control) || (gives_way && !write_outage::needs_repair(snapshot));
    let policy = snapshot.policy().filter(|policy| !is_busy && !policy.repairs.is_empty())?;

    let inputs = ConditionInputs::new(snapshot, policy);
    // Owed steps send clients to the primary.
    let catch_up = catch_up::find(snapshot).filter(|_| !gives_way && inputs.is_primary_up()).map(|(own, _)| own);
    Some(evaluate_declared(snapshot, policy, &inputs).into_iter().chain(catch_up).collect())
}

/// A condition that reads an unknown value does not hold.
fn evaluate_declared(
    snapshot: &GroupSnapshot,
    policy: &FailoverPolicy,
    inputs: &ConditionInputs<'_>,
) -> Vec<RepairTarget> {
    let (group, drained) = (snapshot.group(), snapshot.state.drained_members(snapshot.name()));
    // `baton apply` has refused any condition that does not parse.
    let conditions = policy.repairs.iter().filter_map(|(name, rule)| Some((name, Expression::parse(&rule.when).ok()?)));
    let conditions = Vec::from_iter(conditions);

    // Another attempt to rejoin such a member would be refused too. It must still be detached first.
    let awaits_operator = |member| group.has_refused_discard(member) && group.standings.contains_key(member);
    let members = snapshot.definition.members.keys().filter(|member| {
        !drained.contains(*member) && !awaits_operator(*member) && !inputs.may_contradict_file(member)
    });

    let mut holding = Vec::new();
    for member in members {
        let scope = inputs.scope(member);
        let names = conditions.iter().filter(|(_, condition)| matches!(condition.holds(&scope), Ok(true)));
        holding.extend(names.map(|(name, _)| RepairTarget { name: (*name).clone(), member: member.clone() }));
    }
    holding
}

/// Whether the repair's condition may hold once the member is detached, responds again and has a primary to follow.
pub fn may_hold_on_return(snapshot: &GroupSnapshot, repair: &RepairTarget) -> bool {
    let Some((policy, rule)) = snapshot.policy().zip(declared_rule(snapshot, repair)) else { return false };
    let scope = ConditionInputs::new(snapshot, policy).scope_on_return(&repair.member);
    !matches!(Expression::parse(&rule.when).and_then(|condition| condition.holds(&scope)), Ok(false))
}

pub(crate) fn consider(context: &mut DecisionContext<'_>) -> Option<RunRequest> {
    let DecisionContext { snapshot, health, .. } = *context;
    // A run since the assessment, such as an operator's stop, may have changed what is needed.
    if health.assessed != Some(GroupVersion::of(snapshot)) {
        return None;
    }

    let holding =
        health.holding.iter().filter_map(|(repair, since)| Some((repair, *since, rule_of(snapshot, repair)?)));
    let mut holding = Vec::from_iter(holding);
    holding.sort_by_key(|(_, _, rule)| Reverse(rule.priority));

    for (repair, since, rule) in holding {
        let candidate = Candidate::Repair(repair.clone());
        let is_due = context.has_held_until(since.plus(rule.holds_for))
            && snapshot.state.arbitrate_repair(snapshot.name(), repair, snapshot.now) != Some(Arbitration::Wait)
            && backoff_end(snapshot, repair, &rule).is_none_or(|end| context.has_reached(end))
            && context.may_retry(&candidate);
        if !is_due {
            continue;
        }

        let checked = match auto_start::find_contradiction(snapshot, repair) {
            Some(reason) => Err(Obstacle::Contradicted(reason)),
            None => check(context, repair)?,
        };
        let cause = describe_cause(snapshot, repair, &rule);
        match checked {
            Ok(plan) => return Some(RunRequest { candidate, cause, plan, acceptance: None, passed_over: Vec::new() }),
            Err(obstacle) => context.reject(candidate, cause, obstacle),
        }
    }
    None
}

/// When the repair's backoff and rate limit end, on the monotonic clock.
fn backoff_end(snapshot: &GroupSnapshot, repair: &RepairTarget, rule: &RepairDefinition) -> Option<Moment> {
    let delayed_until = match repair.name.as_str() != AUTO_START && write_outage::has_write_outage(snapshot) {
        true => RepairHistory::delayed_in_outage_until,
        false => RepairHistory::delayed_until,
    };
    let until = delayed_until(snapshot.group().repair_history(repair)?, rule.rate_limit, snapshot.now)?;
    Some(snapshot.clock.plus(until.since(snapshot.now)))
}

/// Returns the plan if it may start, or `None` until it has been checked.
fn check(context: &mut DecisionContext<'_>, repair: &RepairTarget) -> Option<Result<Arc<ExecutionPlan>, Obstacle>> {
    let group = context.snapshot.group();
    let request =
        EvidenceRequest::RepairPlan { repair: repair.clone(), revision: group.revision, last_run: group.last_run };
    let Evidence::Plan(checked) = context.require(request)? else { return None };
    let admitted = checked
        .as_ref()
        .and_then(|CheckedPlan { plan, admission }| admission.blockers.first().map_or_else(|| Ok(plan.clone()), Err));

    // The engine has no rules for the repairs of a group that only observes.
    Some(match group.repair_rule(&repair.name) {
        Some(_) => admitted.map_err(|fault| Obstacle::Refused(fault.clone())),
        None => Err(Obstacle::ObserveOnly(admitted.err().cloned())),
    })
}

fn describe_cause(snapshot: &GroupSnapshot, repair: &RepairTarget, rule: &RepairDefinition) -> String {
    match snapshot.policy().filter(|policy| policy.repairs.contains_key(&repair.name)) {
        Some(policy) => cause::describe(&rule.when, &ConditionInputs::new(snapshot, policy).scope(&repair.member)),
        // The condition of a built-in repair is in words already.
        None => rule.when.clone(),
    }
}

/// Plans a repair that a decision has asked to check.
pub fn plan(snapshot: &GroupSnapshot, repair: &RepairTarget) -> Result<Arc<ExecutionPlan>, Fault> {
    let (RepairTarget { name, member }, group) = (repair, snapshot.group());
    let rule = rule_of(snapshot, repair)
        .ok_or_else(|| Fault::new(btn::REPAIR_REFUSED, format!("{} has no repair {name}.", snapshot.name()), ""))?;
    let runbook = rule.runbook.as_ref().unwrap_or(name);
    let mut request = PlanRequest {
        inputs: rule.inputs.clone(),
        reason: format!("repair {name} of {member}: {}", describe_cause(snapshot, repair, &rule)),
        ..snapshot.request(runbook, None)
    };

    if runbook.as_str() == CATCH_UP && !group.definition.runbooks.contains_key(runbook) {
        let skipped = if request.inputs.is_empty() { &BTreeMap::new() } else { &group.skipped };
        let (owed, situation) = (group.retriable_steps(), definitions::planning_state(&snapshot.state, group));
        let plan = baton_planner::catch_up::plan(&snapshot.definition, owed.as_ref(), skipped, &situation, &request);
        return plan.map(Arc::new);
    }

    if definitions::runbook_of(group, snapshot.name().as_str(), runbook)?.inputs.contains_key(REPAIR_MEMBER_INPUT) {
        request.inputs.insert(REPAIR_MEMBER_INPUT.to_owned(), member.to_string());
    }
    snapshot.plan(&request)
}
