//! The rule of consent, for every product and runbook. No I/O.
//!
//! A run that moves the role by force or overwrites data needs a proof that it loses nothing, or accepted data loss. A
//! run past an unreachable primary that nothing fences needs the operator's word that the primary is off. Whatever is
//! unknown is no proof.

use baton_engine::{lease, state};
use baton_model::{
    action::Capability,
    group::Group,
    ids::{HostName, MemberName},
    outcome::Fault,
    plan::{
        ExecutionPlan, OverwrittenData, OverwrittenDataOwner, PlanStep, PlannedTask, RunbookKind, StepCondition,
        StepFailurePolicy,
    },
    replication::{ReplicationRole, StandbyProblem},
    runbook::{ADOPT, CATCH_UP, MOVED_GUARD, STANDBY_GUARD},
    time::TimeSpan,
};

use super::rules::{RunAdmissionEvidence, RunTrigger};
use crate::definitions;

mod open_runs;
mod safeguards;

pub use open_runs::{check_automatic_skip, check_passed_primary, check_skip};
pub use safeguards::{check_skipped_safeguard, skip_risk};

/// The loss that the group file accepts in an automatic failover.
#[derive(Debug, Clone, Copy)]
pub(super) struct AdvanceConsent {
    pub max_data_loss: TimeSpan,
    /// How long the old primary may have committed after its last sample.
    pub unobserved: TimeSpan,
    /// Whether it commits for as long as it is unreachable, because no lease stops it.
    pub is_still_committing: bool,
}

impl AdvanceConsent {
    pub fn of(group: &Group, is_primary_unreachable: bool) -> Option<Self> {
        let max_data_loss = group.failover_policy()?.max_data_loss?;
        let unobserved = group.unobserved_commits(is_primary_unreachable)?;
        Some(Self { max_data_loss, unobserved, is_still_committing: is_primary_unreachable && group.lease.is_none() })
    }
}

/// Returns why the plan's role transfer may lose writes, unless it is proven not to.
pub(super) fn unproven_move(plan: &ExecutionPlan, evidence: &RunAdmissionEvidence<'_>) -> Option<String> {
    let new = plan.new.as_ref().filter(|_| plan.transfer_stage().is_some())?;
    if plan.verifies_no_loss() || plan.is_stateless() {
        return None;
    }

    let old = &plan.old;
    let unproven = format!("nothing proves that {new} has every write that {old} has acknowledged");
    if plan.kind == RunbookKind::Forced || plan.runs(Capability::LosesData) {
        return Some(unproven);
    }
    if plan.runbook.as_str() == ADOPT || evidence.target_has_taken_over {
        return None;
    }
    if let Some(guard) = [STANDBY_GUARD, MOVED_GUARD].into_iter().find(|guard| plan.overrides.contains_key(*guard)) {
        return Some(format!("with --override {guard}, {unproven}"));
    }
    let host = evidence.unreachable_primary.as_ref().filter(|_| plan.can_pass_old_primary())?;
    Some(format!("{host} is unreachable, so {unproven}"))
}

/// Describes the data that the plan overwrites, unless it is saved first or proven to exist on the primary too.
pub(super) fn unproven_overwrites(plan: &ExecutionPlan, evidence: &RunAdmissionEvidence<'_>) -> Vec<String> {
    if plan.is_stateless() {
        return Vec::new();
    }
    let overwritten = plan.overwritten_data();
    let is_unsaved = |data: &&OverwrittenData<'_>| match (&data.owner, &data.step.overwrite) {
        (OverwrittenDataOwner::Member(member), _) if evidence.with_emergency_writes.contains(member) => true,
        (_, Some(declared)) => declared.saved_to.is_none(),
        // If the runbook declares an overwrite of this data, that step says whether it is saved.
        (owner, None) => {
            let is_declared = overwritten.iter().any(|other| other.owner == *owner && other.step.overwrite.is_some());
            !is_declared && !runs(data.step, Capability::SavesOverwrittenData)
        }
    };

    let mut risks = Vec::new();
    for OverwrittenData { owner, step } in overwritten.iter().filter(is_unsaved) {
        let risk = match owner {
            OverwrittenDataOwner::Member(member) => overwrite_risk(plan, step, member, evidence),
            OverwrittenDataOwner::SharedHost(_) => Some("whose data has no known copy".to_owned()),
        };
        if let Some(risk) = risk.filter(|_| risks.iter().all(|(known, _)| *known != owner)) {
            risks.push((owner, format!("step {} overwrites {owner}, {risk}", step.id)));
        }
    }
    risks.into_iter().map(|(_, description)| description).collect()
}

fn overwrite_risk(
    plan: &ExecutionPlan,
    step: &PlanStep,
    member: &MemberName,
    evidence: &RunAdmissionEvidence<'_>,
) -> Option<String> {
    let primary = plan.new.as_ref().filter(|_| !plan.is_before_transfer(step)).unwrap_or(&plan.old);
    let is_standby = evidence.replication.get(member).is_some_and(|own| own.status.role == ReplicationRole::Standby);

    if member == primary {
        Some("which is the primary".to_owned())
    } else if *member == plan.old {
        // The role transfer has had a proof or consent.
        None
    } else if evidence.with_unreplicated_writes.contains(member) {
        Some(format!("which may hold the only copy of writes missing on {}", plan.old))
    } else if plan.runbook.as_str() == CATCH_UP {
        Some("whose data may have changed since the step was skipped".to_owned())
    } else if is_standby || runs(step, Capability::Follows) {
        // An action that follows compares the logs itself before it discards anything.
        None
    } else {
        Some("and no sample shows that it is a standby without writes of its own".to_owned())
    }
}

fn runs(step: &PlanStep, capability: Capability) -> bool {
    step.tasks().iter().any(|task| task.spec().has(capability))
}

/// Refuses a run that no operator has started, if it can lose data that the group file has not given up.
pub(super) fn unattended_refusal(
    plan: &ExecutionPlan,
    trigger: RunTrigger,
    data_at_risk: &[String],
    evidence: &RunAdmissionEvidence<'_>,
) -> Option<Fault> {
    let unproven_move = unproven_move(plan, evidence);
    let other_risk = data_at_risk.iter().find(|risk| Some(*risk) != unproven_move.as_ref());
    let risk = match (trigger, other_risk, evidence.advance_consent) {
        (RunTrigger::Operator, ..) => return None,
        (_, Some(risk), _) => risk.clone(),
        (RunTrigger::Automatic, None, Some(consent)) => {
            unproven_move.and_then(|_| exceeded_consent(plan, consent, evidence))?
        }
        (RunTrigger::Automatic | RunTrigger::Scheduled { .. }, None, _) => unproven_move?,
    };

    let message = format!("runbook {} of {} can lose data: {risk}.", plan.runbook, plan.group);
    Some(Fault::new(btn::LOSS_NOT_ACCEPTED, message, "Start it manually with --accept-data-loss."))
}

fn exceeded_consent(
    plan: &ExecutionPlan,
    AdvanceConsent { max_data_loss, unobserved, is_still_committing }: AdvanceConsent,
    evidence: &RunAdmissionEvidence<'_>,
) -> Option<String> {
    let target = plan.new.as_ref().and_then(|new| evidence.replication.get(new));
    // With any other problem, the lag does not say what the target lacks.
    let target =
        target.filter(|own| matches!(own.problem, None | Some(StandbyProblem::Disconnected | StandbyProblem::Lagging)));
    let Some(lag) = target.and_then(|own| own.status.lag) else {
        return Some("the replication lag is unknown, so automatic.max_data_loss does not apply".to_owned());
    };

    // The failover may have been delayed, as by a cooldown or a lost quorum.
    let last_seen = evidence.replication.get(&plan.old).and_then(|own| own.seen).filter(|_| is_still_committing);
    let silence = target.and_then(|own| own.seen).zip(last_seen).map(|(now, last_seen)| now.since(last_seen));
    let unobserved = silence.map_or(unobserved, |silence| silence.max(unobserved));

    let loss = TimeSpan(lag.0.saturating_add(unobserved.0));
    (loss > max_data_loss).then(|| {
        format!(
            "the replication lag is {lag}, and {} may commit for {unobserved} after its last sample, which together \
             exceed automatic.max_data_loss of {max_data_loss}",
            plan.old
        )
    })
}

/// Returns the old primary's hosts that the run may pass only while their agents respond. Nothing else would stop them,
/// and nobody has vouched that they are off.
pub fn hosts_without_fence<'g>(group: &'g state::Group, plan: &ExecutionPlan, is_automatic: bool) -> Vec<&'g HostName> {
    let is_accepted =
        || is_automatic && definitions::group_of(group).is_ok_and(|own| definitions::accepts_two_primaries(&own));
    if plan.overrides.contains_key("lease") || !plan.can_pass_old_primary() || is_accepted() {
        return Vec::new();
    }
    unfenced_hosts(group, plan).filter(|host| !powers_off(plan, host)).collect()
}

/// The old primary's hosts, unless it has a lease. Standbys that fence their primary are judged by their proof instead.
fn unfenced_hosts<'g>(group: &'g state::Group, plan: &ExecutionPlan) -> impl Iterator<Item = &'g HostName> {
    let has_lease = group.definition.lease.is_some() && lease::lease_holders(group).next().is_some();
    let is_fenced = has_lease || group.is_fenced_by_standbys();
    group.definition.hosts.iter().filter(move |host| !is_fenced && plan.member_of(host).as_ref() == Some(&plan.old))
}

/// Whether the run halts before its role transfer unless it can power the host off.
fn powers_off(plan: &ExecutionPlan, host: &HostName) -> bool {
    let is_required = |step: &&PlanStep| {
        step.on_failure != StepFailurePolicy::Continue && !matches!(step.condition, StepCondition::Never(_))
    };
    plan.steps_before_transfer().filter(is_required).flat_map(PlanStep::tasks).any(|task| is_power_off(task, host))
}

fn is_power_off(task: &PlannedTask, host: &HostName) -> bool {
    task.spec().has(Capability::PowersOff) && task.params["device"]["host"] == host.as_str()
}

#[cfg(test)]
mod tests;
