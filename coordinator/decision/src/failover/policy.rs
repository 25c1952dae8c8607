//! Says whether automatic failover is active, and what would block it, so that operators see that before an incident.

use baton_engine::state::{self, Arbitration, MemberUnavailability};
use baton_model::{
    group::{AutomaticFailoverSetting, FailoverPolicy, FailoverPolicyMode, Group},
    lint,
    outcome::Fault,
    plan::ExecutionPlan,
};

use super::{plan, targets};
use crate::{GroupSnapshot, admission::RunTrigger, definitions};

/// Returns the policy whose condition the leader watches, in mode `on` or `observe`.
pub(crate) fn watched_policy(snapshot: &GroupSnapshot) -> Option<&FailoverPolicy> {
    snapshot.policy().filter(|policy| policy.fixed_target() != Some(&snapshot.group().primary))
}

/// Whether failures do not count now. The grace period follows.
pub(crate) fn is_suspended(snapshot: &GroupSnapshot) -> bool {
    explain_stop(snapshot.group()).is_some()
        || snapshot.state.arbitrate_failover(snapshot.name()) == Some(Arbitration::Wait)
}

fn explain_stop(group: &state::Group) -> Option<String> {
    let paused = group.automatic.paused.as_ref().map(|own| format!("it was paused by {}: {}", own.who, own.why));
    let emergency = || Some(format!("{} is under emergency control", group.emergency.keys().next()?));
    let limited =
        || Some(format!("it was triggered in {} and has not been rearmed since", group.automatic.limited.as_ref()?.by));
    // Otherwise, a failure detected before the confirmation would start a failover right after it.
    let unconfirmed = || group.unsettled.map(|_| "the primary has not been confirmed since the recovery".to_owned());
    paused.or_else(emergency).or_else(limited).or_else(unconfirmed)
}

/// Returns the policy if automatic failover is on and armed, and otherwise the reason why it is not.
pub(crate) fn active_policy(snapshot: &GroupSnapshot) -> Result<&FailoverPolicy, String> {
    explain_stop(snapshot.group()).map_or(Ok(()), Err)?;
    match &snapshot.definition.automatic {
        None => Err("the group file has no automatic section".to_owned()),
        Some(AutomaticFailoverSetting::ManualOnly(reason)) => {
            Err(format!("the group allows only manual failover: {reason}"))
        }
        Some(AutomaticFailoverSetting::Policy(policy)) => match policy.mode {
            FailoverPolicyMode::Off => Err("the group file sets mode: off".to_owned()),
            FailoverPolicyMode::Observe => Err("the group file sets mode: observe".to_owned()),
            FailoverPolicyMode::On => watched_policy(snapshot)
                .ok_or_else(|| format!("its target {} is already the primary", snapshot.group().primary)),
        },
    }
}

/// Returns why automatic failover can never start, with the remedy. `baton apply` refuses such a group file.
pub fn missing_consent(group: &state::Group, definition: &Group) -> Option<String> {
    let name = &group.definition.automatic.as_ref()?.runbook;
    let runbook = definitions::runbook_of(group, definition.name.as_str(), name).ok()?;
    let issue = lint::check_automatic_consent(definition, name.as_str(), &runbook)?;
    Some(format!("{} ({}); {}", issue.message, issue.code, issue.remedy))
}

/// Returns a warning if automatic failover is on but cannot be planned, unless the status shows the cause already.
pub fn warning(snapshot: &GroupSnapshot) -> Option<String> {
    let (group, definition) = (snapshot.group(), &snapshot.definition);
    let is_detached = |standing: &MemberUnavailability| matches!(standing, MemberUnavailability::Detached { .. });
    let is_explained = snapshot.policy()?.mode != FailoverPolicyMode::On
        || group.active_run().is_some()
        || explain_stop(group).is_some()
        || missing_consent(group, definition).is_some()
        || (definition.replication.is_none() && group.standings.values().any(is_detached));
    if is_explained {
        return None;
    }
    Some(format!("automatic failover is on, but blocked: {}", find_blocker(snapshot, |_| None)?))
}

/// Returns why no automatic failover could start now.
pub fn inactive_reason(snapshot: &GroupSnapshot) -> Option<String> {
    let GroupSnapshot { state, observed, .. } = snapshot;
    find_blocker(snapshot, |plan| observed.decide(state, plan, RunTrigger::Automatic).first_blocker())
}

fn find_blocker(snapshot: &GroupSnapshot, refusal: impl Fn(&ExecutionPlan) -> Option<Fault>) -> Option<String> {
    let policy = match active_policy(snapshot) {
        Ok(policy) => policy,
        Err(reason) => return Some(reason),
    };
    let message = |fault: Fault| fault.message.trim_end_matches('.').to_owned();
    let blocker = |to| match plan(snapshot, to, None) {
        Ok(plan) if plan.loses_data && policy.max_data_loss.is_none() => {
            Some(format!("runbook {} can lose data, which only an operator may accept", policy.runbook))
        }
        Ok(plan) => refusal(&plan).map(message),
        Err(fault) => Some(message(fault)),
    };
    let targets = targets::rank(snapshot, &policy.to, &snapshot.findings);
    targets.into_iter().map(blocker).collect::<Option<Vec<String>>>()?.into_iter().next()
}

#[cfg(test)]
mod tests;
