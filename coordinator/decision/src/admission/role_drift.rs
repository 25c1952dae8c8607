//! Handles a change of primary that was made outside Baton (role drift). Decides which runs to refuse until Baton's
//! record is corrected, and plans the `baton adopt` run that corrects it.
//!
//! A plan based on the outdated record would stop the wrong member. The check is made here and not in the replicated
//! state machine for two reasons. The hosts' status reports exist only in the leader's memory, and an operator may need
//! to overrule them.

use std::{collections::BTreeSet, sync::Arc};

use baton_engine::state::{self, MemberUnavailability, ReplicatedState};
use baton_model::{
    group::Group,
    ids::{GroupName, MemberName},
    outcome::Fault,
    plan::{ExecutionPlan, RunbookKind},
    runbook::{ADOPT, MOVED_GUARD, Runbook},
};
use baton_planner::{
    PlanRequest, adoption,
    drift::{PrimaryRoleDrift, RecordedPrimaryStatus},
};

use crate::definitions;

/// Returns an error if the primary role was moved outside Baton and the plan still assumes the recorded primary.
/// Returns `None` if it is unclear which member is primary, because the record may be right.
pub fn drift_refusal(state: &ReplicatedState, drift: &PrimaryRoleDrift, plan: &ExecutionPlan) -> Option<Fault> {
    let group = &plan.group;
    let message = format!("the primary of {group} was changed outside Baton: {}.", drift.describe());
    let remedy = format!(
        "Record the new primary with \"baton adopt {group} --reason …\". To start this run anyway, pass \
         --override {MOVED_GUARD}=REASON and --accept-data-loss."
    );
    (!drift.is_ambiguous() && !completes_role_move(state, drift, plan))
        .then(|| Fault::new(btn::ROLE_MOVED_EXTERNALLY, message, remedy))
}

/// Returns whether the plan only completes a failover that has already happened. Such a plan records the actual primary
/// and moves the applications to it.
///
/// A plan qualifies only if the recorded primary is unreachable, or if an aborted run promoted the actual primary. In
/// any other case an operator must decide.
fn completes_role_move(state: &ReplicatedState, drift: &PrimaryRoleDrift, plan: &ExecutionPlan) -> bool {
    let is_lost = drift.recorded_report == RecordedPrimaryStatus::Unreachable;
    plan.new.as_ref() == Some(&drift.member) && (is_lost || is_from_aborted_run(state, &plan.group, drift))
}

/// Returns whether the member that unexpectedly reports being primary was the target of an aborted run. If so, that run
/// promoted it, not someone outside Baton.
pub fn is_from_aborted_run(state: &ReplicatedState, group: &GroupName, drift: &PrimaryRoleDrift) -> bool {
    state.unresolved_aborted_run(group).is_some_and(|run| run.plan.new.as_ref() == Some(&drift.member))
}

/// Returns whether this plan must be refused while the actual primary differs from the recorded one. Forced runs are
/// exempt, because they are for emergencies in which the record may be wrong.
pub fn is_blocked_by_drift(plan: &ExecutionPlan) -> bool {
    plan.kind == RunbookKind::Planned && plan.runbook.as_str() != ADOPT && !plan.overrides.contains_key(MOVED_GUARD)
}

/// Roles reported by hosts that differ from Baton's record.
#[derive(Debug, Clone, Default)]
pub struct ObservedRoleChanges {
    /// Set if a member other than the recorded primary reports that it is primary.
    pub drift: Option<PrimaryRoleDrift>,
    /// Members that Baton records as detached (removed from replication), but that are replicating from the primary
    /// again.
    pub rejoined: BTreeSet<MemberName>,
}

/// Returns the runbook and the planner request for an operator's request. For `baton adopt`, the target is the member
/// that is already primary.
pub fn resolve_request(
    stored: &state::Group,
    group: &Group,
    request: PlanRequest,
    observed: impl FnOnce() -> ObservedRoleChanges,
) -> Result<(Arc<Runbook>, PlanRequest), Fault> {
    let is_adoption = request.runbook.as_str() == ADOPT;
    if is_adoption && !stored.definition.runbooks.contains_key(&request.runbook) {
        return resolve_builtin_adoption(stored, group, request, observed());
    }
    let runbook = definitions::runbook_of(stored, group.name.as_str(), &request.runbook)?;
    let needs_target = is_adoption && request.to.is_none() && runbook.has_transfer();
    let observed = if needs_target { observed() } else { ObservedRoleChanges::default() };
    if observed.drift.is_none() && !observed.rejoined.is_empty() {
        // The group's runbook would move the role. The engine compares a plan's digest with that of the stored file.
        let built_in = adoption::rejoin_runbook(&observed.rejoined);
        return Ok((Arc::new(Runbook { digest: runbook.digest.clone(), ..built_in }), request));
    }
    let Some(drift) = observed.drift else { return Ok((runbook, request)) };
    match uncertainty_error(group, &drift) {
        Some(fault) => Err(fault),
        None => Ok((runbook, PlanRequest { to: Some(drift.member), ..request })),
    }
}

/// Resolves a `baton adopt` request to the built-in `adopt` runbook.
fn resolve_builtin_adoption(
    stored: &state::Group,
    group: &Group,
    mut request: PlanRequest,
    observed: ObservedRoleChanges,
) -> Result<(Arc<Runbook>, PlanRequest), Fault> {
    // Without a sample that tells, emergency control is the evidence. The state of the recorded primary is then unknown.
    let has_samples = group.samples.values().any(|sample| sample.identifies_primary());
    let mut controlled = stored.emergency.iter().filter(|(_, own)| own.member != stored.primary && !has_samples);
    let declared = controlled.next().map(|(host, own)| PrimaryRoleDrift {
        member: own.member.clone(),
        host: host.clone(),
        since: own.control.since,
        is_reachable: true,
        recorded: stored.primary.clone(),
        recorded_report: RecordedPrimaryStatus::Unreachable,
        was_detached: true,
    });

    let Some(drift) = observed.drift.or(declared) else {
        if !observed.rejoined.is_empty() {
            return Ok((Arc::new(adoption::rejoin_runbook(&observed.rejoined)), request));
        }
        if !has_samples {
            let remedy =
                "Add a sample that identifies the primary, or define an adopt runbook: see docs/how-to/rejoin.md.";
            return Err(adoption_error(group, "no sample of the group identifies the primary", remedy));
        }
        let reason = format!("{} is recorded as primary, and no other member reports being primary", stored.primary);
        let remedy = match stored.emergency.iter().find(|(_, own)| own.member != stored.primary) {
            Some((host, _)) => {
                format!("If {host} takes no writes, run \"baton-agent take-control {} --reason …\" there.", group.name)
            }
            None => format!("To move the role, run \"baton switchover {}\".", group.name),
        };
        return Err(adoption_error(group, &reason, &remedy));
    };
    // If it is uncertain which member is primary, the operator can decide by naming it with `--to`. That is not allowed
    // during split brain, because one of the two primaries must be stopped first.
    let is_named = request.to.as_ref() == Some(&drift.member);
    if let Some(fault) = uncertainty_error(group, &drift)
        .filter(|_| !is_named || drift.recorded_report == RecordedPrimaryStatus::SplitBrain)
    {
        return Err(fault);
    }
    if let Some(other) = request.to.as_ref().filter(|_| !is_named) {
        let reason = format!("{1} reports that {0} is primary, not {other}", drift.member, drift.host);
        return Err(adoption_error(group, &reason, "Omit --to."));
    }
    let is_detached = |condition: &MemberUnavailability| matches!(condition, MemberUnavailability::Detached { .. });
    let runbook = adoption::runbook(&drift, stored.standings.get(&drift.member).is_some_and(is_detached));
    // A safety check blocks a change of primary while other members are detached from replication. Override it: the
    // primary has already changed, so waiting for those members to rejoin would not help.
    if stored.standings.iter().any(|(member, condition)| *member != drift.member && is_detached(condition)) {
        let reason = "the role has moved already".to_owned();
        request.overrides.entry("detached".to_owned()).or_insert(reason);
    }
    request.to = Some(drift.member);
    Ok((Arc::new(runbook), request))
}

/// Returns the error for `baton adopt` if the new primary is uncertain and must be named with `--to`.
fn uncertainty_error(group: &Group, drift: &PrimaryRoleDrift) -> Option<Fault> {
    let PrimaryRoleDrift { member, host, recorded, .. } = drift;
    if drift.recorded_report == RecordedPrimaryStatus::SplitBrain {
        let remedy = "Determine which member has the newer data, stop the other one, and retry.";
        return Some(adoption_error(group, &drift.describe(), remedy));
    }
    if drift.is_ambiguous() {
        let reason = format!("{}; it is unknown which member has the newer data", drift.describe());
        let remedy = format!(
            "Bring {recorded} back and retry. To continue with the data of {member} and discard the rest, \
             add --to {member}."
        );
        return Some(adoption_error(group, &reason, &remedy));
    }
    let reason = format!("{member} was primary when {host} last responded, but that host is now unreachable");
    let remedy = format!(
        "Bring that host back and retry. If the host is permanently lost, add --to {member} to record \
         {member} as primary anyway. Then fail over to another member."
    );
    (!drift.is_reachable).then(|| adoption_error(group, &reason, &remedy))
}

fn adoption_error(group: &Group, reason: &str, remedy: &str) -> Fault {
    Fault::new(btn::CANNOT_ADOPT, format!("cannot adopt a new primary in {}: {reason}.", group.name), remedy)
}

/// Suggests a runbook to run instead of `baton adopt`, in case applications must move with the primary role.
///
/// `baton adopt` only corrects Baton's record and moves no applications. They cannot be moved afterwards either,
/// because a run cannot target the member that is recorded as primary.
pub fn suggest_alternative(stored: &state::Group, group: &GroupName, drift: &PrimaryRoleDrift) -> Option<String> {
    let names: Vec<&str> = stored.definition.runbooks.keys().map(|name| name.as_str()).collect();
    let candidates = match drift.recorded_report {
        RecordedPrimaryStatus::NotPrimary => ["switchover", "failover"],
        RecordedPrimaryStatus::Unreachable
        | RecordedPrimaryStatus::UnreachableAfterSplitBrain
        | RecordedPrimaryStatus::SplitBrain => ["failover", "switchover"],
    };
    let runbook_name =
        candidates.into_iter().find(|runbook_name| names.contains(runbook_name)).filter(|_| !names.contains(&ADOPT))?;
    let member = &drift.member;
    Some(format!(
        "adoption does not move applications, and afterwards no run can target {member} because it is \
         already primary. If applications must move, run \"baton run {group} {runbook_name} --to {member} --override \
         {MOVED_GUARD}=REASON\" instead, with the consent that its plan asks for"
    ))
}

#[cfg(test)]
mod tests;
