//! Plans the run that automatic failover would start for a group, and finds anything that would block it.
//!
//! `triggers/automatic_failover` uses this to start the run. The group status uses it too, so that operators see a
//! blocker before an incident.

use std::collections::BTreeMap;

use baton_engine::state::{self, MemberUnavailability, ReplicatedState};
use baton_model::{
    group::{AutomaticFailoverSetting, FailoverPolicy, FailoverPolicyMode, Group},
    ids::{GroupName, HostName, MemberName, RunbookName},
    lint,
    outcome::Fault,
    plan::ExecutionPlan,
    replication::StandbyProblem,
    time::{Moment, TimeSpan},
};
use baton_planner::PlanRequest;

use super::{GroupObservation, permanent_slots, readiness::DryRunFindings};
use crate::state::definitions;

/// The target must replay its backlog during the outage.
const LONG_LAG: TimeSpan = TimeSpan::from_secs(10);

/// Returns the failover targets to try, in the order of `preferred` if it is not empty. `None` leaves the choice to the
/// planner, whose error explains why no member is eligible.
fn targets(group: &state::Group, definition: &Group, preferred: &[MemberName]) -> Vec<Option<MemberName>> {
    let mut members = preferred.to_vec();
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
        eligible.push(preferred.first().filter(|_| preferred.len() == 1).cloned());
    }
    eligible
}

pub fn last_seen_as_primary(group: &state::Group, host: &HostName) -> Moment {
    let samples = group.samples.values().filter_map(|hosts| hosts.get(host)?.primary());
    samples.map(|sample| sample.seen).fold(group.primary_since, Ord::max)
}

/// See [`GroupObservation::failed_targets`]. `state` must have the group's finished runs.
pub(super) fn find_failed_targets(state: &ReplicatedState, name: &GroupName) -> Vec<MemberName> {
    let Some(group) = state.groups.get(name) else { return Vec::new() };
    let Some(host) = group.primary_database_host() else { return Vec::new() };
    let last_served = last_seen_as_primary(group, host);

    let runs = state.runs_of(name).filter(|run| run.started.when > last_served && run.phase.is_finished());
    runs.filter(|run| run.cause.is_some() && !run.transferred).filter_map(|run| run.plan.new.clone()).collect()
}

/// Whether failed replication logins would leave `target` without a standby, or with too few to commit.
fn admits_too_few_standbys(
    group: &state::Group,
    definition: &Group,
    target: &MemberName,
    observed: &GroupObservation,
    findings: &DryRunFindings,
) -> bool {
    let rule = group.definition.replication.as_ref();
    let is_standby = |member: &MemberName| {
        let is_candidate = rule.is_none_or(|rule| rule.synchronous.is_candidate(member));
        is_candidate && member != target && *member != group.primary && !group.standings.contains_key(member)
    };
    let standbys = observed.replication.iter().filter(|(member, own)| {
        is_standby(member) && observed.is_connected(&own.host) && own.problem != Some(StandbyProblem::Down)
    });
    let (refused, admitted): (Vec<_>, Vec<_>) =
        standbys.partition(|(_, own)| findings.has_failed_login(definition, &own.host, target));

    let min = rule.map_or(0, |rule| usize::from(rule.synchronous.min));
    !refused.is_empty() && admitted.len() < min.max(1)
}

/// Returns the failover targets, best first. A member comes last if it is unreachable, has failed a dry run or a
/// failover, is down, refuses its standbys or lags, so that it is neither chosen nor blamed while there is another.
pub fn ranked_targets(
    group: &state::Group,
    definition: &Group,
    preferred: &[MemberName],
    observed: &GroupObservation,
    findings: &DryRunFindings,
) -> Vec<Option<MemberName>> {
    let mut targets = permanent_slots::sort_targets(group, targets(group, definition, preferred), &observed.samples);
    targets.sort_by_cached_key(|target| {
        let hosts = || definition.all_hosts().filter(|host| definition.member_of(host) == target.as_ref());
        let sampled = target.as_ref().and_then(|target| observed.replication.get(target));
        (
            !hosts().any(|host| observed.is_connected(host)),
            hosts().any(|host| findings.has_failed_on(host)),
            sampled.is_some_and(|own| own.problem == Some(StandbyProblem::Down)),
            observed.failed_targets.iter().rposition(|failed| Some(failed) == target.as_ref()),
            sampled.is_some_and(|own| own.would_serve_worse()),
            // This ranks below a failed failover: the member that refuses logins may be the only one with all the WAL.
            target.as_ref().is_some_and(|own| admits_too_few_standbys(group, definition, own, observed, findings)),
            sampled.is_some_and(|own| own.status.lag > Some(LONG_LAG)),
        )
    });
    targets
}

/// The request for a run without inputs and overrides.
pub fn request(runbook: &RunbookName, to: Option<MemberName>, now: Moment) -> PlanRequest {
    let (inputs, overrides) = (BTreeMap::new(), BTreeMap::new());
    PlanRequest {
        runbook: runbook.clone(),
        to,
        inputs,
        reason: String::new(),
        overrides,
        accepted_data_loss: false,
        now,
    }
}

pub fn plan_request(
    state: &ReplicatedState,
    group: &state::Group,
    definition: &Group,
    request: &PlanRequest,
) -> Result<ExecutionPlan, Fault> {
    let runbook = definitions::runbook_of(group, definition.name.as_str(), &request.runbook)?;
    let plan = baton_planner::plan(definition, &runbook, &definitions::planning_state(state, group), request)?;
    Ok(baton_engine::supersession::for_operator(state, plan, |_| true))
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
    let request = PlanRequest { reason: format!("automatic: {evidence}"), ..request(&policy.runbook, to, now) };
    plan_request(state, group, definition, &request)
}

/// Whether `plan` can start automatically only in its variant that accepts data loss, and the policy permits that.
pub fn needs_lossy_variant(
    group: &state::Group,
    policy: &FailoverPolicy,
    plan: &ExecutionPlan,
    observed: &GroupObservation,
) -> bool {
    policy.max_data_loss.is_some() && (plan.loses_data || observed.missing_proof(group, plan).is_some())
}

/// Returns the variant of `plan` that promotes its target without a proof, if the runbook has one.
pub fn lossy_variant(
    state: &ReplicatedState,
    group: &state::Group,
    definition: &Group,
    plan: &ExecutionPlan,
    now: Moment,
) -> Option<ExecutionPlan> {
    let request = PlanRequest {
        reason: plan.reason.clone(),
        accepted_data_loss: true,
        ..request(&plan.runbook, plan.new.clone(), now)
    };
    // Only an operator may pass a detached member, which adds an override.
    plan_request(state, group, definition, &request).ok().filter(|own| own.loses_data && own.overrides.is_empty())
}

/// Returns why automatic failover can never start, with the remedy. `baton apply` refuses such a group file.
pub fn missing_consent(group: &state::Group, definition: &Group) -> Option<String> {
    let name = &group.definition.automatic.as_ref()?.runbook;
    let runbook = definitions::runbook_of(group, definition.name.as_str(), name).ok()?;
    let issue = lint::check_automatic_consent(definition, name.as_str(), &runbook)?;
    Some(format!("{} ({}); {}", issue.message, issue.code, issue.remedy))
}

/// Returns a warning if automatic failover is enabled but blocked. Returns `None` if the group's status already shows
/// the cause: for example an unfinished run, a pause by an operator, or a member that must rejoin.
pub fn warning(state: &ReplicatedState, group: &state::Group, definition: &Group, now: Moment) -> Option<String> {
    let policy = definition.failover_policy()?;
    let detached = |condition: &MemberUnavailability| matches!(condition, MemberUnavailability::Detached { .. });
    let automatic_state = &group.automatic;
    let is_explained = group.active_run().is_some()
        || automatic_state.paused.is_some()
        || automatic_state.limited.is_some()
        || missing_consent(group, definition).is_some()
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
    match active_policy(group, definition) {
        Ok(policy) => find_blocker(state, group, definition, policy, refusal, now).or(unproven),
        Err(reason) => Some(reason),
    }
}

/// Returns the policy if automatic failover is on and armed, and otherwise the reason why it is not.
pub fn active_policy<'a>(group: &state::Group, definition: &'a Group) -> Result<&'a FailoverPolicy, String> {
    let automatic_state = &group.automatic;
    if let Some(paused) = &automatic_state.paused {
        return Err(format!("it was paused by {}: {}", paused.who, paused.why));
    }
    if let Some(host) = group.emergency.keys().next() {
        return Err(format!("{host} is under emergency control"));
    }
    if let Some(limited) = &automatic_state.limited {
        return Err(format!("it was triggered in {} and has not been rearmed since", limited.by));
    }
    match &definition.automatic {
        None => Err("the group file has no automatic section".to_owned()),
        Some(AutomaticFailoverSetting::ManualOnly(reason)) => {
            Err(format!("the group allows only manual failover: {reason}"))
        }
        Some(AutomaticFailoverSetting::Policy(policy)) => match policy.mode {
            FailoverPolicyMode::Off => Err("the group file sets mode: off".to_owned()),
            FailoverPolicyMode::Observe => Err("the group file sets mode: observe".to_owned()),
            FailoverPolicyMode::On => Ok(policy),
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
        Ok(plan) if plan.loses_data && policy.max_data_loss.is_none() => {
            Some(format!("runbook {} can lose data, which only an operator may accept", policy.runbook))
        }
        Ok(plan) => refusal(&plan).map(message),
        Err(fault) => Some(message(fault)),
    };
    let blockers: Option<Vec<String>> = targets(group, definition, &policy.to).into_iter().map(blocker).collect();
    blockers?.into_iter().next()
}

#[cfg(test)]
mod tests;
