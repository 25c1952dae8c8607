//! The run that a group would start automatically: its plan, and what prevents its start.
//!
//! Both `leader/automatic_failover` and the status use this, so that operators learn by day what
//! the failover would find out at night.

use std::collections::BTreeMap;

use baton_engine::state::{self, MemberCondition};
use baton_model::{
    group::{Automatic, Group, Mode, Policy},
    outcome::Fault,
    plan::Plan,
    time::Moment,
};
use baton_planner::Request;

use crate::definitions;

/// The plan that the policy would start now. `evidence` says what has failed, and for how long.
pub fn plan(
    group: &state::Group,
    definition: &Group,
    policy: &Policy,
    evidence: &str,
    now: Moment,
) -> Result<Plan, Fault> {
    let request = Request {
        runbook: policy.runbook.clone(),
        to: policy.to.clone(),
        inputs: BTreeMap::new(),
        reason: format!("automatic: {evidence}"),
        overrides: BTreeMap::new(),
        accepted_data_loss: false,
        now,
    };
    let runbook = definitions::runbook_of(group, definition.name.as_str(), &policy.runbook)?;
    baton_planner::plan(definition, &runbook, &definitions::situation_of(group), &request)
}

/// A warning if automatic failover is on but could not act, and nothing else in the status explains
/// why: no open run, pause, limit or detached member, and no role that was moved without Baton.
pub fn warning(group: &state::Group, definition: &Group, now: Moment) -> Option<String> {
    let Some(Automatic::Policy(policy)) = &definition.automatic else { return None };
    let detached = |standing: &MemberCondition| matches!(standing, MemberCondition::Detached { .. });
    let remembered = &group.automatic;
    let said = group.open_run.is_some()
        || remembered.paused.is_some()
        || remembered.limited.is_some()
        || group.standings.values().any(detached);
    if policy.mode != Mode::On || said {
        return None;
    }
    let why = hindrance(group, definition, policy, |_| None, now)?;
    Some(format!("automatic failover is on, but cannot act: {why}"))
}

/// Why the group does not fail over automatically. `None` if it does, whatever fails. `unproven` says
/// why a silent host of the primary would prevent it. `refusal` is the same as for [`hindrance`].
pub fn why_not(
    group: &state::Group,
    definition: &Group,
    unproven: Option<String>,
    refusal: impl FnOnce(&Plan) -> Option<Fault>,
    now: Moment,
) -> Option<String> {
    let remembered = &group.automatic;
    if let Some(paused) = &remembered.paused {
        return Some(format!("{} has paused it: {}", paused.who, paused.why));
    }
    if let Some(limited) = &remembered.limited {
        return Some(format!("it acted in {}, and was not armed again since", limited.by));
    }
    match &definition.automatic {
        None => Some("its file has no automatic".to_owned()),
        Some(Automatic::ManualOnly(why)) => Some(format!("only a person may fail over: {why}")),
        Some(Automatic::Policy(policy)) => match policy.mode {
            Mode::Off => Some("its file says mode: off".to_owned()),
            Mode::Observe => Some("its file says mode: observe".to_owned()),
            Mode::On => hindrance(group, definition, policy, refusal, now).or(unproven),
        },
    }
}

/// What is recorded for a policy that only observes, including why the run could not have started.
pub fn observed(policy: &Policy, evidence: &str, hindrance: Option<&str>) -> String {
    let but = hindrance.map(|why| format!("; and could not: {why}")).unwrap_or_default();
    format!("would have started {}: {evidence}{but}", policy.runbook)
}

/// What would refuse the policy's run if it were due now. `refusal` is the admission check.
pub fn hindrance(
    group: &state::Group,
    definition: &Group,
    policy: &Policy,
    refusal: impl FnOnce(&Plan) -> Option<Fault>,
    now: Moment,
) -> Option<String> {
    if let Some(to) = policy.to.as_ref().filter(|to| **to == group.primary) {
        return Some(format!("it fails over to {to}, which is primary"));
    }
    let told = |fault: Fault| fault.message.trim_end_matches('.').to_owned();
    match plan(group, definition, policy, "", now) {
        Ok(plan) if plan.loses_data => {
            Some(format!("runbook {} can lose data, and only a person may accept that", policy.runbook))
        }
        Ok(plan) => refusal(&plan).map(told),
        Err(fault) => Some(told(fault)),
    }
}

#[cfg(test)]
mod tests;
