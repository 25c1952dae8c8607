//! Somebody has moved the role without Baton: which runs are refused meanwhile, and the plan that
//! corrects the record.
//!
//! A plan that is made from the old record would stop the wrong member. The engine does not check
//! this: hosts' answers are only in the leader's memory, and an operator may know better.

use std::{collections::BTreeSet, sync::Arc};

use baton_engine::state::{self, MemberCondition, State};
use baton_model::{
    group::Group,
    ids::{GroupName, MemberName},
    outcome::Fault,
    plan::{Kind, Plan},
    runbook::{ADOPT, MOVED, Runbook},
};
use baton_planner::{
    Request, adoption,
    drift::{Drift, Rival},
};

use crate::definitions;

/// Why this plan must not start: it follows the record, but the role was moved. If two members are
/// primary, the record may be right.
pub fn refusal(state: &State, drift: &Drift, plan: &Plan) -> Option<Fault> {
    let group = &plan.group;
    let message = format!("somebody else has moved the role of {group}: {}.", drift.says());
    let remedy = format!(
        "Take that over with \"baton adopt {group} --reason …\"; to start this all the same, give --override {MOVED}=REASON."
    );
    (!drift.is_open() && !follows(state, drift, plan)).then(|| Fault::new("BTN-0178", message, remedy))
}

/// Whether the plan makes the present primary the recorded one, and does the rest as well: a
/// product that fails over by itself does not move its applications. If the recorded primary still
/// answers, only a person can decide that.
fn follows(state: &State, drift: &Drift, plan: &Plan) -> bool {
    let is_lost = drift.rival == Rival::Silent;
    plan.new.as_ref() == Some(&drift.member) && (is_lost || was_begun(state, &plan.group, drift))
}

/// Whether the role was not moved without Baton, but by a run to that member that was aborted on its way.
pub fn was_begun(state: &State, group: &GroupName, drift: &Drift) -> bool {
    state.given_up(group).is_some_and(|run| run.plan.new.as_ref() == Some(&drift.member))
}

/// Whether such a refusal applies to this plan. Forced runs are exempt, because they are for the
/// day on which nothing is as recorded.
pub fn is_refused(plan: &Plan) -> bool {
    plan.kind == Kind::Planned && plan.runbook.as_str() != ADOPT && !plan.overrides.contains_key(MOVED)
}

/// What hosts report that differs from the record.
#[derive(Debug, Clone, Default)]
pub struct Truth {
    /// Another member is primary.
    pub drift: Option<Drift>,
    /// Members that are recorded as detached, but follow the primary again.
    pub back: BTreeSet<MemberName>,
}

/// The runbook of a request, and the request as it is planned. An adoption goes to the member that
/// is primary already.
pub fn wished(
    stored: &state::Group,
    group: &Group,
    wish: Request,
    truth: impl FnOnce() -> Truth,
) -> Result<(Arc<Runbook>, Request), Fault> {
    let is_adoption = wish.runbook.as_str() == ADOPT;
    if is_adoption && !stored.definition.runbooks.contains_key(&wish.runbook) {
        return follow(stored, group, wish, truth());
    }
    let runbook = definitions::runbook_of(stored, group.name.as_str(), &wish.runbook)?;
    let asks = is_adoption && wish.to.is_none() && runbook.transfers();
    let Some(drift) = asks.then(|| truth().drift).flatten() else { return Ok((runbook, wish)) };
    match doubt(group, &drift) {
        Some(fault) => Err(fault),
        None => Ok((runbook, Request { to: Some(drift.member), ..wish })),
    }
}

/// Uses the runbook that every group has.
fn follow(
    stored: &state::Group,
    group: &Group,
    mut wish: Request,
    truth: Truth,
) -> Result<(Arc<Runbook>, Request), Fault> {
    let Some(drift) = truth.drift else {
        if !truth.back.is_empty() {
            return Ok((Arc::new(adoption::rejoined(&truth.back)), wish));
        }
        if !group.samples.values().any(|sample| sample.identifies_primary()) {
            let remedy = "Give the group a sample that does, or a runbook of its own: see docs/runbooks.md.";
            return Err(refused(group, "no sample of the group says who is primary", remedy));
        }
        let why = format!("{} is recorded as primary, and no other member says that it is", stored.primary);
        let remedy = format!("To move the role, take \"baton switchover {}\".", group.name);
        return Err(refused(group, &why, &remedy));
    };
    // An operator who names the member has decided. But if two members serve, one must be stopped first.
    let is_named = wish.to.as_ref() == Some(&drift.member);
    if let Some(fault) = doubt(group, &drift).filter(|_| !is_named || drift.rival == Rival::Insists) {
        return Err(fault);
    }
    if let Some(other) = wish.to.as_ref().filter(|_| !is_named) {
        let why = format!("{} is primary by what {} says, and not {other}", drift.member, drift.host);
        return Err(refused(group, &why, "Leave --to out."));
    }
    let is_detached = |standing: &MemberCondition| matches!(standing, MemberCondition::Detached { .. });
    let runbook = adoption::runbook(&drift, stored.standings.get(&drift.member).is_some_and(is_detached));
    // The role has moved without these members, so waiting for them to rejoin would not help.
    if stored.standings.iter().any(|(member, standing)| *member != drift.member && is_detached(standing)) {
        let why = "the role has moved already".to_owned();
        wish.overrides.entry("detached".to_owned()).or_insert(why);
    }
    wish.to = Some(drift.member);
    Ok((Arc::new(runbook), wish))
}

/// Why a member is not adopted unless an operator names it.
fn doubt(group: &Group, drift: &Drift) -> Option<Fault> {
    let Drift { member, host, recorded, .. } = drift;
    if drift.rival == Rival::Insists {
        let remedy = "Find out whose data is newer, stop the other one, and ask again.";
        return Some(refused(group, &drift.says(), remedy));
    }
    if drift.is_open() {
        let why = format!("{}; nobody knows whose data is newer", drift.says());
        let remedy = format!(
            "Bring {recorded} back, and ask again. To go on with the data of {member} and lose the rest, add --to {member}."
        );
        return Some(refused(group, &why, &remedy));
    }
    let why = format!("{member} was primary when {host} last answered, and it does not answer now");
    let remedy =
        format!("Bring that host back, and ask again. If it is lost: add --to {member}, then fail over from {member}.");
    (!drift.answers).then(|| refused(group, &why, &remedy))
}

fn refused(group: &Group, why: &str, remedy: &str) -> Fault {
    Fault::new("BTN-0179", format!("nothing is taken over in {}: {why}.", group.name), remedy)
}

/// Which runbook to use instead of an adoption that only corrects the record, if applications have
/// to follow the role. Afterwards no run could go to the present primary.
pub fn instead(stored: &state::Group, group: &GroupName, drift: &Drift) -> Option<String> {
    let names: Vec<&str> = stored.definition.runbooks.keys().map(|name| name.as_str()).collect();
    let ways = match drift.rival {
        Rival::Yields => ["switchover", "failover"],
        Rival::Silent | Rival::Fallen | Rival::Insists => ["failover", "switchover"],
    };
    let way = ways.into_iter().find(|way| names.contains(way)).filter(|_| !names.contains(&ADOPT))?;
    let member = &drift.member;
    Some(format!(
        "applications do not follow by this, and afterwards no run goes to {member}, which is primary then. If they have to, take \"baton run {group} {way} --to {member} --override {MOVED}=REASON\" instead"
    ))
}

#[cfg(test)]
mod tests;
