//! Computes the reasons why a run must not start, from its plan, its initiator and the evidence gathered about the
//! hosts. No I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use baton_model::{
    action::Capability,
    ids::{HostName, MemberName, RunbookName},
    outcome::Fault,
    plan::{ExecutionPlan, RunbookKind, StepCondition, StepOperation},
    replication::{MemberReplicationStatus, ReplicationMode, ReplicationRole, StandbyProblem},
    runbook::{ADOPT, MOVED_GUARD, STANDBY_GUARD},
    time::{Moment, TimeSpan},
};
use baton_planner::prediction::failures_after_transfer;
use baton_status::view::TaskDryRunResult;

use crate::admission::{
    consent::{self, AdvanceConsent},
    maintenance, prechecks, role_drift,
};

/// The initiator of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunTrigger {
    Operator,
    /// A scheduled run or a drill. If `must_complete` is true, the run is refused when a step after the role transfer
    /// is predicted to fail.
    Scheduled {
        must_complete: bool,
    },
    Automatic,
}

#[derive(Default)]
pub struct RunAdmissionEvidence<'a> {
    /// The error, if the cluster's replicated state does not allow this plan to start.
    pub state_refusal: Option<Fault>,
    /// The error, if the primary role was moved outside Baton and the plan still assumes the recorded primary.
    pub drift_refusal: Option<Fault>,
    /// Whether the target member already runs as the only primary, so that the run just has to finish the switchover.
    pub target_has_taken_over: bool,
    /// Whether an earlier run to the same target member was aborted and left changes behind.
    pub continues_aborted_run: bool,
    /// When the target stopped being a standby, if this failover promotes it as it is.
    pub target_detached_at: Option<Moment>,
    pub replication: BTreeMap<MemberName, MemberReplicationStatus>,
    /// The members that are detached or lost. Their servers may still be replicating.
    pub out_of_service: BTreeSet<MemberName>,
    /// Members that may hold acknowledged writes which the primary lacks.
    pub with_unreplicated_writes: BTreeSet<MemberName>,
    /// Members that have served under emergency control. A saved copy of their data does not replace consent.
    pub with_emergency_writes: BTreeSet<MemberName>,
    /// Set to the catch-up timeout if the target member did not catch up with the primary in time.
    pub missed_catch_up: Option<Duration>,
    /// A host of the target member whose agent is not connected, although the run needs it after the role transfer.
    pub unreachable_target_host: Option<HostName>,
    /// The unreachable hosts of the old primary that may hold a lease, and the longest time for which it stays valid.
    pub unreachable_lease_holders: Option<(Vec<HostName>, TimeSpan)>,
    /// An unreachable host whose lease is suspended, and so never expires.
    pub suspended_holder: Option<HostName>,
    /// A host of the primary whose agent does not respond.
    pub unreachable_primary: Option<HostName>,
    pub(super) advance_consent: Option<AdvanceConsent>,
    /// The primary's unreachable host, if an operator must vouch that it is off.
    pub unfenced_primary: Option<HostName>,
    /// Whether the run can kill a hung primary and read its WAL. This requires a connected agent on the primary's host.
    pub can_stop_old_primary: bool,
    /// Why the target must not be promoted without an operator, in a group with a `replication` section.
    pub unattended_obstacle: Option<String>,
    /// Why a failover could not prove that it loses no commit.
    pub missing_proof: Option<String>,
    /// The group's failover runbook that needs no proof. Set only if the proof is missing.
    pub lossy_runbook: Option<RunbookName>,
    /// Whether the target's replay is paused, and not merely blocked by a query. Known only with that section.
    pub is_target_paused: Option<bool>,
    /// Whether the primary runs on an old copy of its data, so that no standby can replicate from it.
    pub is_primary_outdated: bool,
    /// The error, if the target lacks a copy of a permanent replication slot.
    pub slots_refusal: Option<Fault>,
    /// Dry-run results. Empty if no host was queried.
    pub observations: &'a [TaskDryRunResult],
}

#[derive(Debug, Default)]
pub struct RunAdmissionDecision {
    /// The errors that prevent the run from starting, most fundamental first.
    pub blockers: Vec<Fault>,
    /// The error to report if the target member is not ready to become primary. The problem also appears in `blockers`
    /// or in `data_at_risk`.
    pub unready_target: Option<Fault>,
    /// The reasons why an operator must accept data loss for this run.
    pub data_at_risk: Vec<String>,
    /// Whether more is at risk than the writes that a ready target has not received.
    pub is_target_at_risk: bool,
    /// The steps that are predicted to fail after the role transfer. An operator can start the run despite them with
    /// `--anyway`.
    pub failures_after_transfer: Vec<String>,
    pub warnings: Vec<String>,
}

impl RunAdmissionDecision {
    /// Whether the only blocker is the prediction that a step will fail after the role transfer.
    pub fn only_predicts_failure(&self) -> bool {
        self.blockers.len() == 1 && !self.failures_after_transfer.is_empty()
    }

    /// Returns the first error that prevents the run from starting. If there is none, returns the reason why the
    /// failover target is not ready, if any.
    pub fn first_blocker_or_unready_target(self) -> Option<Fault> {
        self.blockers.into_iter().next().or(self.unready_target)
    }

    /// Drops the blocker that `--override lease` lifts.
    pub fn assume_primary_is_off(&mut self) {
        self.blockers.retain(|fault| fault.code != btn::OLD_PRIMARY_UNFENCED);
    }

    pub fn first_blocker(self) -> Option<Fault> {
        self.blockers.into_iter().next()
    }
}

impl RunAdmissionEvidence<'_> {
    pub fn decide(&self, plan: &ExecutionPlan, trigger: RunTrigger) -> RunAdmissionDecision {
        decide(plan, trigger, self)
    }

    /// Whether the target of a planned move must reach the primary's position first, and nothing else is known to fail.
    pub fn awaits_catch_up(&self, plan: &ExecutionPlan) -> bool {
        plan.kind == RunbookKind::Planned
            && needs_ready_target(plan, self)
            && prechecks::precheck_refusal(plan, self.observations).is_none()
    }
}

fn decide(plan: &ExecutionPlan, trigger: RunTrigger, evidence: &RunAdmissionEvidence<'_>) -> RunAdmissionDecision {
    let mut decision = RunAdmissionDecision {
        failures_after_transfer: failures_after_transfer(plan, evidence.observations),
        data_at_risk: consent::unproven_overwrites(plan, evidence),
        warnings: warnings(plan, evidence),
        ..RunAdmissionDecision::default()
    };
    decision.warnings.extend(lease_wait_warning(plan, evidence));
    decision.warnings.extend(asynchronous_afterwards_warning(plan, evidence));
    decision.warnings.extend(maintenance::durability_warning(plan, &evidence.replication, &evidence.out_of_service));
    decision.warnings.extend(maintenance::omission_warning(plan, &evidence.out_of_service));
    let unforced = plan.tasks().filter(|_| plan.kind != RunbookKind::Forced);
    let losses = unforced.filter_map(|task| task.spec().describe_unforced_loss());
    decision.warnings.extend(losses.map(|(message, remedy)| format!("{message}: {remedy}")).take(1));
    decision.blockers.extend(evidence.state_refusal.clone());
    if let Some((member, since)) = plan.new.as_ref().zip(evidence.target_detached_at) {
        decision
            .data_at_risk
            .push(format!("{member} is not a standby, and may lack every commit since {}", since.utc()));
        decision.blockers.extend(serving_primary_refusal(plan, member, evidence));
    }
    // Never start an automatic failover if the primary was changed outside Baton, because it might stop the real
    // primary. An operator may still start a forced run.
    let heeds_drift = trigger == RunTrigger::Automatic || role_drift::is_blocked_by_drift(plan);
    decision.blockers.extend(evidence.drift_refusal.clone().filter(|_| heeds_drift));
    if !evidence.observations.is_empty() {
        decision.blockers.extend(prechecks::precheck_refusal(plan, evidence.observations));
    }
    // An unreachable host of the target member blocks automatic failover, which would stop the primary and then fail to
    // replace it. It does not block an operator, who sees the unreachable host in the plan and can decide.
    let unreachable = || unreachable_target(plan, evidence).filter(|_| trigger == RunTrigger::Automatic);
    let target = target_problem(plan, evidence).or_else(unreachable);
    decision.unready_target = target.as_ref().map(|target| target.refusal(plan, trigger));
    match target {
        Some(target) if trigger == RunTrigger::Operator && is_acceptable_loss(plan, &target, evidence) => {
            decision.data_at_risk.push(format!("{} is not ready: {}", target.member, target.reason));
        }
        Some(target) => decision.blockers.push(target.refusal(plan, trigger)),
        None => {
            let unproven = missing_proof_refusal(plan, evidence);
            decision.blockers.extend(unproven.clone().or_else(|| old_primary_refusal(plan, evidence)));
            decision.unready_target = unproven;
        }
    }
    decision.blockers.extend(evidence.slots_refusal.clone());
    decision.blockers.extend(maintenance::last_server_refusal(plan, &evidence.replication));
    decision.is_target_at_risk = !decision.data_at_risk.is_empty();
    decision.data_at_risk.extend(consent::unproven_move(plan, evidence));
    decision.blockers.extend(consent::unattended_refusal(plan, trigger, &decision.data_at_risk, evidence));
    if decision.blockers.is_empty() {
        decision.blockers.extend(unfenced_refusal(plan, evidence));
    }
    if let Some(failure) =
        decision.failures_after_transfer.first().filter(|_| trigger == RunTrigger::Scheduled { must_complete: true })
    {
        let message = format!("the run would halt after the role transfer: {}", failure.trim_end_matches('.'));
        decision.blockers.push(Fault::new(btn::SCHEDULED_RUN_WOULD_HALT, message, ""));
    }
    decision
}

/// Whether the target member must be ready before the run starts. This is not required if the run itself first restores
/// replication to the target.
fn needs_ready_target(plan: &ExecutionPlan, evidence: &RunAdmissionEvidence<'_>) -> bool {
    let is_overridden = [STANDBY_GUARD, MOVED_GUARD].iter().any(|guard| plan.overrides.contains_key(*guard));
    let is_rejoined = plan.new.as_ref().is_none_or(|target| plan.rejoins_before_transfer(target));
    let only_records = plan.runbook.as_str() == ADOPT || evidence.target_has_taken_over;
    plan.transfer_stage().is_some() && !is_overridden && !is_rejoined && !only_records
}

struct UnreadyFailoverTarget<'a> {
    member: &'a MemberName,
    role: ReplicationRole,
    problem: StandbyProblem,
    reason: String,
}

impl UnreadyFailoverTarget<'_> {
    fn refusal(&self, plan: &ExecutionPlan, trigger: RunTrigger) -> Fault {
        let Self { member, reason, .. } = self;
        let message = format!("{member} is not ready to become primary of {}: {reason}.", plan.group);
        let remedy = match trigger {
            RunTrigger::Operator => {
                format!("Nothing was stopped. Fix the standby first, or pass {}.", standby_override(plan))
            }
            RunTrigger::Scheduled { .. } => "Nothing was stopped.".to_owned(),
            RunTrigger::Automatic => format!("Nothing was stopped. The failover starts when {member} is ready."),
        };
        Fault::new(btn::STANDBY_NOT_READY, message, remedy)
    }
}

/// The options that start the run without checking its target.
fn standby_override(plan: &ExecutionPlan) -> String {
    let acceptance = if plan.verifies_no_loss() || plan.is_stateless() { "" } else { " and --accept-data-loss" };
    format!("--override {STANDBY_GUARD}=REASON{acceptance}")
}

fn unreachable_target<'a>(
    plan: &'a ExecutionPlan,
    evidence: &RunAdmissionEvidence<'_>,
) -> Option<UnreadyFailoverTarget<'a>> {
    let unreachable =
        evidence.unreachable_target_host.as_ref().map(|host| format!("the agent on {host} is not connected"));
    let reason = unreachable.or_else(|| evidence.unattended_obstacle.clone())?;
    Some(UnreadyFailoverTarget {
        member: plan.new.as_ref()?,
        role: ReplicationRole::Unknown,
        problem: StandbyProblem::NoAnswer,
        reason,
    })
}

fn target_problem<'a>(
    plan: &'a ExecutionPlan,
    evidence: &RunAdmissionEvidence<'_>,
) -> Option<UnreadyFailoverTarget<'a>> {
    let member = plan.new.as_ref().filter(|_| needs_ready_target(plan, evidence))?;
    let target = evidence.replication.get(member)?;
    let primary_role = evidence.replication.get(&plan.old).map(|primary| primary.status.role);
    let unready = |problem, reason| Some(UnreadyFailoverTarget { member, role: target.status.role, problem, reason });
    if plan.kind != RunbookKind::Forced && target.would_serve_worse() {
        return unready(StandbyProblem::Broken, target.status.reason.clone());
    }
    let Some(problem) = target.problem else {
        let reason = format!("it did not reach the primary's current position within {:?}", evidence.missed_catch_up?);
        return unready(StandbyProblem::Lagging, reason);
    };
    let is_harmless = match problem {
        StandbyProblem::NotSampled => true,
        StandbyProblem::Disconnected => plan.kind == RunbookKind::Forced,
        // Stopping replication terminates the queries that block replay.
        StandbyProblem::Paused => plan.kind == RunbookKind::Forced && evidence.is_target_paused == Some(false),
        StandbyProblem::Broken | StandbyProblem::Stale if evidence.is_primary_outdated => {
            plan.kind == RunbookKind::Forced
        }
        // A lagging standby is acceptable if the run itself verifies that no data is lost. This requires that the
        // standby can still get all WAL. Either it has already received the WAL, or the WAL can be read from the
        // stopped primary.
        StandbyProblem::Stale | StandbyProblem::Lagging => {
            let is_hung = primary_role == Some(ReplicationRole::Unknown) && evidence.can_stop_old_primary;
            let is_available = is_hung
                || primary_role == Some(ReplicationRole::Down)
                || target.status.mode == Some(ReplicationMode::Synchronous);
            plan.kind == RunbookKind::Forced && plan.verifies_no_loss() && is_available
        }
        // A target that already accepts writes is acceptable if this run only completes a change of primary that is
        // under way. The change must have been started by an aborted run or by the database itself.
        StandbyProblem::Writable => {
            evidence.continues_aborted_run
                || (target.status.role, primary_role) == (ReplicationRole::Primary, Some(ReplicationRole::Standby))
        }
        // A stopped target is acceptable if the run starts it. This happens when the primary role moves back to a
        // server that was stopped by an incomplete switchover.
        StandbyProblem::Down => {
            // A failover that needs a proof fences the primary first, so it must not rely on a step that may be skipped.
            let needs_proof = plan.kind == RunbookKind::Forced && plan.verifies_no_loss();
            let starts_it = plan
                .steps()
                .filter(|step| step.condition == StepCondition::Always || !needs_proof)
                .flat_map(|step| step.tasks())
                .any(|task| task.host == target.host && task.spec().has(Capability::StartsServer));
            starts_it && primary_role != Some(ReplicationRole::Primary)
        }
        StandbyProblem::NoAnswer
        | StandbyProblem::MissingObjects
        | StandbyProblem::Delayed
        | StandbyProblem::Broken => false,
    };
    if is_harmless { None } else { unready(problem, target.status.reason.clone()) }
}

/// Whether an operator can start the run by accepting data loss, although the target is not ready. This is false if the
/// target could not be promoted anyway, or if its data was changed outside replication and it is not the last resort.
fn is_acceptable_loss(
    plan: &ExecutionPlan,
    target: &UnreadyFailoverTarget<'_>,
    evidence: &RunAdmissionEvidence<'_>,
) -> bool {
    let has_known_data = target.role != ReplicationRole::Standalone || evidence.target_detached_at.is_some();
    let can_be_promoted = target.problem != StandbyProblem::Down && has_known_data;
    plan.kind == RunbookKind::Forced && !plan.verifies_no_loss() && can_be_promoted
}

/// Returns an error if a failover would stop replication and then find no proof.
fn missing_proof_refusal(plan: &ExecutionPlan, evidence: &RunAdmissionEvidence<'_>) -> Option<Fault> {
    let needs_proof = plan.kind == RunbookKind::Forced && !plan.loses_data && needs_ready_target(plan, evidence);
    let (member, reason) = plan.new.as_ref().zip(evidence.missing_proof.as_ref()).filter(|_| needs_proof)?;
    let alternative = evidence.lossy_runbook.as_ref().map_or_else(String::new, |runbook| {
        let command = format!("baton run {} {runbook} --to {member} --accept-data-loss", plan.group);
        match &evidence.unfenced_primary {
            Some(host) => format!(", or make sure that {host} is off and run \"{command} --override lease=REASON\""),
            None => format!(", or run \"{command}\""),
        }
    });
    Some(Fault::new(
        btn::STANDBY_NOT_READY,
        format!("{member} is not ready to become primary of {}: {reason}.", plan.group),
        format!("Nothing was stopped. Bring the missing server back{alternative}."),
    ))
}

/// A detached member is the last resort, so it must not replace a primary that works.
fn serving_primary_refusal(
    plan: &ExecutionPlan,
    member: &MemberName,
    evidence: &RunAdmissionEvidence<'_>,
) -> Option<Fault> {
    let primary = evidence.replication.get(&plan.old)?;
    // The samples are outdated for a moment after each run.
    let awaits_sample = primary.problem == Some(StandbyProblem::NotSampled) && evidence.can_stop_old_primary;
    let is_serving = primary.status.role == ReplicationRole::Primary || awaits_sample;
    (is_serving && !plan.overrides.contains_key(STANDBY_GUARD)).then(|| {
        Fault::new(
            btn::TARGET_INELIGIBLE,
            format!("{member} cannot become primary: it is not a standby, and {} may be serving.", plan.old),
            format!("Nothing was stopped. Rejoin {member} first, or pass --override {STANDBY_GUARD}=REASON."),
        )
    })
}

fn unfenced_refusal(plan: &ExecutionPlan, evidence: &RunAdmissionEvidence<'_>) -> Option<Fault> {
    let host = evidence.unfenced_primary.as_ref().filter(|_| plan.can_pass_old_primary())?;
    Some(Fault::new(
        btn::OLD_PRIMARY_UNFENCED,
        format!("{host} is unreachable and may still be primary of {}: nothing keeps it from committing.", plan.group),
        format!("Nothing was stopped. Make sure that {host} is off, then add --override lease=REASON."),
    ))
}

/// Returns an error if the old primary could not become a standby after the switchover.
fn old_primary_refusal(plan: &ExecutionPlan, evidence: &RunAdmissionEvidence<'_>) -> Option<Fault> {
    let stays_standby = plan.steps().any(|step| matches!(step.work, StepOperation::Transfer { detach_old: false, .. }));
    let primary =
        evidence.replication.get(&plan.old).filter(|_| stays_standby && needs_ready_target(plan, evidence))?;
    let message = format!(
        "the current primary {} would not be able to become a standby after the switchover: {}.",
        plan.old,
        primary.cannot_follow.as_ref()?
    );
    Some(Fault::new(
        btn::STANDBY_NOT_READY,
        message,
        format!("Nothing was stopped. Fix the problem first, or pass {}.", standby_override(plan)),
    ))
}

/// `pg.promote` turns synchronous replication off, and the runbooks turn it on again only if Baton had enabled it.
fn asynchronous_afterwards_warning(plan: &ExecutionPlan, evidence: &RunAdmissionEvidence<'_>) -> Option<String> {
    let target = evidence.replication.get(plan.new.as_ref()?)?;
    let is_turned_off = plan.kind == RunbookKind::Planned
        && plan.runs(Capability::ResetsSynchronous)
        && !plan.runs(Capability::SetsSynchronous);
    (is_turned_off && target.status.mode == Some(ReplicationMode::Synchronous)).then(|| {
        format!(
            "replication is synchronous now, but will be asynchronous afterwards; to keep it, first run \"baton run {} \
             synchronous\"",
            plan.group
        )
    })
}

/// Explains the pause that the operator will see at the role transfer.
fn lease_wait_warning(plan: &ExecutionPlan, evidence: &RunAdmissionEvidence<'_>) -> Option<String> {
    let waits = plan.transfer_stage().is_some() && !plan.overrides.contains_key("lease");
    if let Some(host) = evidence.suspended_holder.as_ref().filter(|_| waits) {
        return Some(format!(
            "cannot reach {host}, whose lease is suspended: make sure that it is off, and pass --override lease=REASON"
        ));
    }

    let (hosts, validity) = evidence.unreachable_lease_holders.as_ref().filter(|_| waits)?;
    let hosts: Vec<&str> = hosts.iter().map(HostName::as_str).collect();
    Some(format!(
        "cannot reach {}, so the role transfer waits for the lease to expire, which takes up to {validity}",
        hosts.join(", ")
    ))
}

fn warnings(plan: &ExecutionPlan, evidence: &RunAdmissionEvidence<'_>) -> Vec<String> {
    let Some(member) = plan.new.as_ref().filter(|_| plan.transfer_stage().is_some() && plan.runbook.as_str() != ADOPT)
    else {
        return Vec::new();
    };
    let Some(target) = evidence.replication.get(member) else {
        let warning =
            format!("no replication sample covers {member}, so its lag and the potential data loss are unknown");
        return plan.may_lose_writes().then_some(warning).into_iter().collect();
    };
    let primary = evidence.replication.get(&plan.old);
    let mut warnings: Vec<String> =
        primary.into_iter().chain([target]).flat_map(|member_state| member_state.status.warnings.clone()).collect();
    let is_unchecked = target.problem == Some(StandbyProblem::NotSampled) || plan.overrides.contains_key(STANDBY_GUARD);
    if is_unchecked && target.problem.is_some() {
        warnings.push(format!("cannot confirm that {member} is ready: {}", target.status.reason));
    }
    if plan.may_lose_writes() {
        let is_ahead = |other: &MemberReplicationStatus| {
            other.status.role == ReplicationRole::Standby && target.status.is_behind(&other.status.positions)
        };
        let ahead = evidence.replication.iter().filter(|(name, other)| **name != plan.old && is_ahead(other));
        warnings.extend(
            ahead.map(|(name, _)| format!("{name} is further ahead than {member}: --to {name} may lose less data")),
        );
    }
    warnings
}

#[cfg(test)]
mod tests;
