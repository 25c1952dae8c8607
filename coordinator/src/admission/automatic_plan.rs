//! Plans the run that automatic failover would start for a group, and finds anything that would block it.
//!
//! `leader/automatic_failover` uses this to start the run. The group status uses it too, so that operators see a
//! blocker before an incident.

use std::collections::BTreeMap;

use baton_engine::state::{self, MemberUnavailability, ReplicatedState};
use baton_model::{
    group::{AutomaticFailoverSetting, FailoverPolicy, FailoverPolicyMode, Group},
    ids::MemberName,
    outcome::Fault,
    plan::ExecutionPlan,
    time::Moment,
};
use baton_planner::PlanRequest;

use crate::state::definitions;

/// Returns the failover targets to try, best first. `None` leaves the choice to the planner, whose error explains why
/// no member is eligible.
pub fn targets(group: &state::Group, definition: &Group, policy: &FailoverPolicy) -> Vec<Option<MemberName>> {
    let mut members = policy.to.clone();
    if members.is_empty() {
        members.extend(definition.members.keys().cloned());
        members.sort_by_key(|member| definition.site_of(member) != definition.site_of(&group.primary));
    }
    let mut eligible: Vec<Option<MemberName>> = members
        .into_iter()
        .filter(|member| *member != group.primary && !group.standings.contains_key(member))
        .map(Some)
        .collect();
    if eligible.is_empty() {
        eligible.push(policy.fixed_target().cloned());
    }
    eligible
}

/// Builds the plan that the automatic failover policy would start now. `evidence` says what has failed and for how
/// long, and becomes the run's reason.
pub fn plan(
    state: &ReplicatedState,
    group: &state::Group,
    definition: &Group,
    policy: &FailoverPolicy,
    to: Option<MemberName>,
    evidence: &str,
    now: Moment,
) -> Result<ExecutionPlan, Fault> {
    let request = PlanRequest {
        runbook: policy.runbook.clone(),
        to,
        inputs: BTreeMap::new(),
        reason: format!("automatic: {evidence}"),
        overrides: BTreeMap::new(),
        accepted_data_loss: false,
        now,
    };
    let runbook = definitions::runbook_of(group, definition.name.as_str(), &policy.runbook)?;
    baton_planner::plan(definition, &runbook, &definitions::planning_state(state, group), &request)
}

/// Returns a warning if automatic failover is enabled but blocked. Returns `None` if the group's status already shows
/// the cause: for example an unfinished run, a pause by an operator, or a member that must rejoin.
pub fn warning(state: &ReplicatedState, group: &state::Group, definition: &Group, now: Moment) -> Option<String> {
    let Some(AutomaticFailoverSetting::Policy(policy)) = &definition.automatic else { return None };
    let detached = |condition: &MemberUnavailability| matches!(condition, MemberUnavailability::Detached { .. });
    let automatic_state = &group.automatic;
    let is_explained = group.open_run.is_some()
        || automatic_state.paused.is_some()
        || automatic_state.limited.is_some()
        || (definition.replication.is_none() && group.standings.values().any(detached));
    if policy.mode != FailoverPolicyMode::On || is_explained {
        return None;
    }
    let reason = find_blocker(state, group, definition, policy, |_| None, now)?;
    Some(format!("automatic failover is on, but blocked: {reason}"))
}

/// Returns the reason why the group would not fail over automatically, or `None` if nothing prevents it.
///
/// `unproven` holds the reason, if any, why a failover would be impossible with the primary's host unreachable. The
/// `refusal` callback checks whether a plan may start, as in [`find_blocker`].
pub fn inactive_reason(
    state: &ReplicatedState,
    group: &state::Group,
    definition: &Group,
    unproven: Option<String>,
    refusal: impl Fn(&ExecutionPlan) -> Option<Fault>,
    now: Moment,
) -> Option<String> {
    let automatic_state = &group.automatic;
    if let Some(paused) = &automatic_state.paused {
        return Some(format!("it was paused by {}: {}", paused.who, paused.why));
    }
    if let Some(limited) = &automatic_state.limited {
        return Some(format!("it was triggered in {} and has not been rearmed since", limited.by));
    }
    match &definition.automatic {
        None => Some("the group file has no automatic section".to_owned()),
        Some(AutomaticFailoverSetting::ManualOnly(reason)) => {
            Some(format!("the group allows only manual failover: {reason}"))
        }
        Some(AutomaticFailoverSetting::Policy(policy)) => match policy.mode {
            FailoverPolicyMode::Off => Some("the group file sets mode: off".to_owned()),
            FailoverPolicyMode::Observe => Some("the group file sets mode: observe".to_owned()),
            FailoverPolicyMode::On => find_blocker(state, group, definition, policy, refusal, now).or(unproven),
        },
    }
}

/// Describes the failover that would have started, for a group where automatic failover only observes and reports.
/// Includes anything that would have blocked that failover.
pub fn describe_observed(policy: &FailoverPolicy, evidence: &str, blocker: Option<&str>) -> String {
    let suffix = blocker.map(|reason| format!("; but it was blocked: {reason}")).unwrap_or_default();
    format!("would have started {}: {evidence}{suffix}", policy.runbook)
}

/// Returns the reason why an automatic failover could not start now, if any. The `refusal` callback checks whether the
/// plan may start.
pub fn find_blocker(
    state: &ReplicatedState,
    group: &state::Group,
    definition: &Group,
    policy: &FailoverPolicy,
    refusal: impl Fn(&ExecutionPlan) -> Option<Fault>,
    now: Moment,
) -> Option<String> {
    if let Some(to) = policy.fixed_target().filter(|to| **to == group.primary) {
        return Some(format!("its target {to} is already the primary"));
    }
    let message = |fault: Fault| fault.message.trim_end_matches('.').to_owned();
    let blocker = |to| match plan(state, group, definition, policy, to, "", now) {
        Ok(plan) if plan.loses_data => {
            Some(format!("runbook {} can lose data, which only an operator may accept", policy.runbook))
        }
        Ok(plan) => refusal(&plan).map(message),
        Err(fault) => Some(message(fault)),
    };
    let blockers: Option<Vec<String>> = targets(group, definition, policy).into_iter().map(blocker).collect();
    blockers?.into_iter().next()
}

#[cfg(test)]
mod tests;
