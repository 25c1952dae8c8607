//! The rules of admission: from a plan, its trigger and the evidence to the reasons against the start. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use baton_model::{
    ids::{HostName, MemberName},
    outcome::Fault,
    plan::{DataOwner, Kind, OverwrittenData, Plan, Work},
    replication::{MemberReplication, ReplicationMode, ReplicationRole, StandbyProblem},
    runbook::{ADOPT, CATCH_UP, MOVED, STANDBY},
    view::ObservedTask,
};
use baton_planner::prediction::failures_after_transfer;

use crate::{adoption, dry_run};

/// Who starts the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trigger {
    Operator,
    /// A scheduled run or a drill. With `must_complete`, a predicted failure after the role transfer blocks it.
    Scheduled {
        must_complete: bool,
    },
    Automatic,
}

#[derive(Default)]
pub(super) struct Evidence<'a> {
    /// Why the replicated state refuses the plan.
    pub state_refusal: Option<Fault>,
    /// Set if the role was moved outside Baton and the plan assumes the recorded primary.
    pub drift_refusal: Option<Fault>,
    /// The target alone is primary already, and the run only completes the move.
    pub target_has_taken_over: bool,
    /// An aborted run to the same target left changes behind.
    pub continues_aborted_run: bool,
    pub replication: BTreeMap<MemberName, MemberReplication>,
    /// Members that may hold acknowledged writes which the primary lacks.
    pub with_unreplicated_writes: BTreeSet<MemberName>,
    /// The time within which the target did not reach the primary's position.
    pub missed_catch_up: Option<Duration>,
    /// A host of the target that the run needs after the role transfer, and whose agent is not connected.
    pub unreachable_target_host: Option<HostName>,
    /// The run can kill a hung primary and read its WAL, because the agent of its host is connected.
    pub can_stop_old_primary: bool,
    /// Empty if no host was asked.
    pub observations: &'a [ObservedTask],
}

#[derive(Debug, Default)]
pub struct Decision {
    /// Why the run must not start, most fundamental first.
    pub blockers: Vec<Fault>,
    /// Set if the target is not ready. That is a blocker, or a reason in `data_at_risk`.
    pub unready_target: Option<Fault>,
    /// Why an operator must accept a loss of data, apart from the plan's own actions.
    pub data_at_risk: Vec<String>,
    /// Steps that would fail after the role transfer. An operator gets past them with `--anyway`.
    pub failures_after_transfer: Vec<String>,
    pub warnings: Vec<String>,
}

impl Decision {
    /// Whether nothing but a predicted failure after the role transfer blocks a run that must complete.
    pub fn only_predicts_failure(&self) -> bool {
        self.blockers.len() == 1 && !self.failures_after_transfer.is_empty()
    }

    /// A blocker, or else the reason why the target of a failover is not ready.
    pub fn first_objection(self) -> Option<Fault> {
        self.blockers.into_iter().next().or(self.unready_target)
    }

    pub fn first_blocker(self) -> Option<Fault> {
        self.blockers.into_iter().next()
    }
}

pub(super) fn decide(plan: &Plan, trigger: Trigger, evidence: &Evidence<'_>) -> Decision {
    let mut decision = Decision {
        failures_after_transfer: failures_after_transfer(plan, evidence.observations),
        data_at_risk: unsaved_overwrites(plan, evidence),
        warnings: warnings(plan, evidence),
        ..Decision::default()
    };
    decision.blockers.extend(evidence.state_refusal.clone());
    // An operator may force a run whatever the record says. An automatic one might stop the member that serves.
    let heeds_drift = trigger == Trigger::Automatic || adoption::is_refused(plan);
    decision.blockers.extend(evidence.drift_refusal.clone().filter(|_| heeds_drift));
    if !evidence.observations.is_empty() {
        decision.blockers.extend(dry_run::refusal(plan, evidence.observations));
    }
    // An operator sees an unreachable host in the plan. An automatic failover must not stop the primary for one.
    let unreachable = || unreachable_target(plan, evidence).filter(|_| trigger == Trigger::Automatic);
    let target = target_problem(plan, evidence).or_else(unreachable);
    decision.unready_target = target.as_ref().map(|target| target.refusal(plan, trigger));
    match target {
        Some(target) if trigger == Trigger::Operator && is_acceptable_loss(plan, &target) => {
            decision.data_at_risk.push(format!("{} is not ready: {}", target.member, target.reason));
        }
        Some(target) => decision.blockers.push(target.refusal(plan, trigger)),
        None => decision.blockers.extend(old_primary_refusal(plan, evidence)),
    }
    if let Some(risk) = decision.data_at_risk.first().filter(|_| trigger != Trigger::Operator) {
        let message = format!("runbook {} of {} can lose data: {risk}.", plan.runbook, plan.group);
        decision.blockers.push(Fault::new("BTN-0170", message, "Start it yourself, with --accept-data-loss."));
    }
    if let Some(failure) =
        decision.failures_after_transfer.first().filter(|_| trigger == Trigger::Scheduled { must_complete: true })
    {
        let message = format!("it would halt after the role has moved: {}", failure.trim_end_matches('.'));
        decision.blockers.push(Fault::new("BTN-0264", message, ""));
    }
    decision
}

/// Whether the state of the target matters. It does not if the run itself restores replication to it first.
pub(super) fn needs_ready_target(plan: &Plan, evidence: &Evidence<'_>) -> bool {
    let is_overridden = [STANDBY, MOVED].iter().any(|guard| plan.overrides.contains_key(*guard));
    let is_rejoined = plan.new.as_ref().is_none_or(|target| plan.rejoins_before_transfer(target));
    let only_records = plan.runbook.as_str() == ADOPT || evidence.target_has_taken_over;
    plan.transfer_stage().is_some() && !is_overridden && !is_rejoined && !only_records
}

struct UnreadyTarget<'a> {
    member: &'a MemberName,
    role: ReplicationRole,
    problem: StandbyProblem,
    reason: String,
}

impl UnreadyTarget<'_> {
    fn refusal(&self, plan: &Plan, trigger: Trigger) -> Fault {
        let Self { member, reason, .. } = self;
        let message = format!("{member} is not ready to become primary of {}: {reason}.", plan.group);
        let remedy = match trigger {
            Trigger::Operator => format!("Nothing was stopped. Fix that first, or give --override {STANDBY}=REASON."),
            Trigger::Scheduled { .. } => "Nothing was stopped.".to_owned(),
            Trigger::Automatic => format!("Nothing was stopped. The failover starts when {member} is ready."),
        };
        Fault::new("BTN-0262", message, remedy)
    }
}

fn unreachable_target<'a>(plan: &'a Plan, evidence: &Evidence<'_>) -> Option<UnreadyTarget<'a>> {
    let reason = format!("the agent on {} is not connected", evidence.unreachable_target_host.as_ref()?);
    Some(UnreadyTarget {
        member: plan.new.as_ref()?,
        role: ReplicationRole::Unknown,
        problem: StandbyProblem::NoAnswer,
        reason,
    })
}

fn target_problem<'a>(plan: &'a Plan, evidence: &Evidence<'_>) -> Option<UnreadyTarget<'a>> {
    let member = plan.new.as_ref().filter(|_| needs_ready_target(plan, evidence))?;
    let target = evidence.replication.get(member)?;
    let primary_role = evidence.replication.get(&plan.old).map(|primary| primary.status.role);
    let unready = |problem, reason| Some(UnreadyTarget { member, role: target.status.role, problem, reason });
    let Some(problem) = target.problem else {
        let reason = format!("it did not reach the primary's current position within {:?}", evidence.missed_catch_up?);
        return unready(StandbyProblem::Lagging, reason);
    };
    let is_harmless = match problem {
        StandbyProblem::NotSampled => true,
        StandbyProblem::Disconnected => plan.kind == Kind::Forced,
        // The missing WAL is on the standby already, or can be read from the stopped primary, and the run proves that it arrives.
        StandbyProblem::Stale | StandbyProblem::Lagging => {
            let is_hung = primary_role == Some(ReplicationRole::Unknown) && evidence.can_stop_old_primary;
            let is_available = is_hung
                || primary_role == Some(ReplicationRole::Down)
                || target.status.mode == Some(ReplicationMode::Synchronous);
            plan.kind == Kind::Forced && plan.verifies_no_loss() && is_available
        }
        // The run completes a move that an aborted run or the product itself has begun.
        StandbyProblem::Writable => {
            evidence.continues_aborted_run
                || (target.status.role, primary_role) == (ReplicationRole::Primary, Some(ReplicationRole::Standby))
        }
        // The role goes back to a server that a halted switchover stopped.
        StandbyProblem::Down => {
            let starts_it = plan
                .steps()
                .flat_map(|step| step.tasks())
                .any(|task| task.host == target.host && task.action == "pg.start");
            starts_it && primary_role != Some(ReplicationRole::Primary)
        }
        StandbyProblem::NoAnswer
        | StandbyProblem::MissingObjects
        | StandbyProblem::Delayed
        | StandbyProblem::Paused
        | StandbyProblem::Broken => false,
    };
    if is_harmless { None } else { unready(problem, target.status.reason.clone()) }
}

/// Whether accepting a loss of data is enough. It is not if the run could not promote the target anyway, or if the
/// target's data was changed outside replication.
fn is_acceptable_loss(plan: &Plan, target: &UnreadyTarget<'_>) -> bool {
    let can_be_promoted = target.problem != StandbyProblem::Down && target.role != ReplicationRole::Standalone;
    plan.kind == Kind::Forced && !plan.verifies_no_loss() && can_be_promoted
}

/// A switchover needs the old primary as a standby afterwards.
fn old_primary_refusal(plan: &Plan, evidence: &Evidence<'_>) -> Option<Fault> {
    let stays_standby = plan.steps().any(|step| matches!(step.work, Work::Transfer { detach_old: false, .. }));
    let primary =
        evidence.replication.get(&plan.old).filter(|_| stays_standby && needs_ready_target(plan, evidence))?;
    let message =
        format!("{} could not be a standby after the switchover: {}.", plan.old, primary.cannot_follow.as_ref()?);
    Some(Fault::new(
        "BTN-0262",
        message,
        format!("Nothing was stopped. Fix that first, or give --override {STANDBY}=REASON."),
    ))
}

fn unsaved_overwrites(plan: &Plan, evidence: &Evidence<'_>) -> Vec<String> {
    let risk = |owner: &DataOwner| match owner {
        DataOwner::Member(member) if evidence.with_unreplicated_writes.contains(member) => {
            Some(format!("which may hold the only copy of writes that {} lacks", plan.old))
        }
        // The step was planned for an earlier state of the member, which may even be the primary by now.
        DataOwner::Member(_) if plan.runbook.as_str() == CATCH_UP => {
            Some("whose data may have changed since the step was skipped".to_owned())
        }
        DataOwner::Member(_) => None,
        DataOwner::SharedHost(_) => Some("whose data has no known copy".to_owned()),
    };
    let mut unsaved = plan.overwritten_data();
    unsaved.retain(|data| data.step.overwrite.as_ref().is_some_and(|declared| declared.saved_to.is_none()));
    unsaved.dedup_by_key(|data| data.owner.clone());
    let describe =
        |OverwrittenData { owner, step }| Some(format!("step {} overwrites {owner}, {}", step.id, risk(&owner)?));
    unsaved.into_iter().filter_map(describe).collect()
}

fn warnings(plan: &Plan, evidence: &Evidence<'_>) -> Vec<String> {
    let Some(member) = plan.new.as_ref().filter(|_| plan.transfer_stage().is_some() && plan.runbook.as_str() != ADOPT)
    else {
        return Vec::new();
    };
    let Some(target) = evidence.replication.get(member) else {
        let warning = format!("no replication sample covers {member}, so its lag and the loss of data are unknown");
        return plan.may_lose_writes().then_some(warning).into_iter().collect();
    };
    let primary = evidence.replication.get(&plan.old);
    let mut warnings: Vec<String> =
        primary.into_iter().chain([target]).flat_map(|one| one.status.warnings.clone()).collect();
    let is_unchecked = target.problem == Some(StandbyProblem::NotSampled) || plan.overrides.contains_key(STANDBY);
    if is_unchecked && target.problem.is_some() {
        warnings.push(format!("{member} is not known to be ready: {}", target.status.reason));
    }
    if plan.may_lose_writes() {
        let is_ahead = |other: &MemberReplication| {
            other.status.role == ReplicationRole::Standby && target.status.is_behind(&other.status.positions)
        };
        let ahead = evidence.replication.iter().filter(|(name, other)| **name != plan.old && is_ahead(other));
        warnings
            .extend(ahead.map(|(name, _)| format!("{name} has applied more than {member}: --to {name} may lose less")));
    }
    warnings
}

#[cfg(test)]
mod tests;
