//! What the leader has observed of a group's hosts, and the evidence about a plan that follows from it. No I/O, so the
//! forecast can ask the same question about hosts that are not lost yet.

use std::collections::{BTreeMap, BTreeSet};

use baton_engine::{
    apply::{automatic_start_blocker, start_blocker},
    lease,
    state::{Group, MemberUnavailability, ReplicatedState, Run},
};
use baton_model::{
    action::Capability,
    data_loss::GroupSamples,
    database::has_stored_proof,
    ids::{HostName, MemberName, RunbookName},
    outcome::Fault,
    plan::{ExecutionPlan, PlanStep, RunbookKind, UnreachableHostPolicy},
    replication::{MemberReplicationStatus, ReplicationPosition, ReplicationRole, StandbyProblem},
    runbook::ADOPT,
    time::Moment,
};
use baton_planner::drift::PrimaryRoleDrift;
use baton_status::view::TaskDryRunResult;

use super::{
    consent::{self, AdvanceConsent},
    permanent_slots, role_drift,
    rules::{RunAdmissionDecision, RunAdmissionEvidence, RunTrigger},
    unattended_promotion,
};
use crate::definitions;

#[derive(Clone, Default)]
pub struct GroupObservation {
    pub drift: Option<PrimaryRoleDrift>,
    pub replication: BTreeMap<MemberName, MemberReplicationStatus>,
    pub samples: GroupSamples,
    /// The hosts whose agents respond.
    pub connected: BTreeSet<HostName>,
    /// The hosts under emergency control, including those that are not recorded yet.
    pub emergency: BTreeSet<HostName>,
    /// The targets of the automatic failovers that have failed in the present outage, oldest first.
    pub failed_targets: Vec<MemberName>,
}

impl GroupObservation {
    pub fn is_connected(&self, host: &HostName) -> bool {
        self.connected.contains(host)
    }

    /// Baton cannot restart such a primary, so no cooldown applies.
    pub fn is_primary_host_lost(&self, group: &Group, definition: &baton_model::group::Group) -> bool {
        definition
            .all_hosts()
            .any(|host| definition.member_of(host) == Some(&group.primary) && !self.is_connected(host))
    }

    /// Returns what the leader would observe if the primary's server failed and the `lost` hosts became unreachable.
    pub fn after_loss(&self, primary: &MemberName, lost: &BTreeSet<HostName>) -> Self {
        let mut after = Self { connected: &self.connected - lost, ..self.clone() };
        for (member, sampled) in &mut after.replication {
            if !after.connected.contains(&sampled.host) {
                sampled.status.role = ReplicationRole::Unknown;
                sampled.status.reason = format!("{} is unreachable", sampled.host);
                sampled.problem = (member != primary).then_some(StandbyProblem::NoAnswer);
            } else if member == primary {
                sampled.status.role = ReplicationRole::Down;
            }
            // The last sample of a server that no longer responds cannot contribute to a proof.
            if member != primary && matches!(sampled.problem, Some(StandbyProblem::NoAnswer | StandbyProblem::Down)) {
                after.samples.values_mut().for_each(|hosts| drop(hosts.remove(&sampled.host)));
            }
        }
        after
    }

    /// Decides whether the run may start, without a dry run.
    pub fn decide(&self, state: &ReplicatedState, plan: &ExecutionPlan, trigger: RunTrigger) -> RunAdmissionDecision {
        self.evidence(state, plan, trigger, &[]).decide(plan, trigger)
    }

    /// Returns an unreachable host of the target that the run needs after the role transfer.
    pub fn unreachable_target_host<'p>(&self, plan: &'p ExecutionPlan) -> Option<&'p HostName> {
        let required = plan.halting_after_transfer().filter(|step| step.unreachable == UnreachableHostPolicy::Fail);
        let mut hosts = required.flat_map(PlanStep::tasks).map(|task| &task.host);
        hosts.find(|host| plan.member_of(host) == plan.new && !self.is_connected(host))
    }

    pub fn evidence<'a>(
        &self,
        state: &ReplicatedState,
        plan: &ExecutionPlan,
        trigger: RunTrigger,
        observations: &'a [TaskDryRunResult],
    ) -> RunAdmissionEvidence<'a> {
        let Self { drift, replication, samples, .. } = self;
        let group = state.groups.get(&plan.group);
        let can_stop_old_primary = plan.steps().flat_map(PlanStep::tasks).any(|task| {
            let is_on_old = || plan.member_of(&task.host).as_ref() == Some(&plan.old);
            task.spec().has(Capability::StopsServer) && is_on_old() && self.is_connected(&task.host)
        });
        let missing_proof = group.and_then(|group| self.missing_proof(group, plan));
        let is_target_paused = group.and_then(|group| {
            let host = group.definition.replication.as_ref()?.hosts.get(plan.new.as_ref()?)?;
            Some(unattended_promotion::latest_replicas(samples).get(host)?.is_paused)
        });
        let may_hold_writes =
            |member: &&MemberName| may_hold_unreplicated_writes(state, plan, member, replication.get(*member));
        let members = group.into_iter().flat_map(|group| &group.definition.members);
        let unreachable_lease_holders = group.and_then(|group| {
            let holders: Vec<_> =
                lease::lease_holders(group).filter(|host| !self.is_connected(host)).cloned().collect();
            lease::max_lease_validity(group)
                .filter(|_| !holders.is_empty() && !group.is_fenced_by_standbys())
                .map(|validity| (holders, validity))
        });
        let mut hosts = group.into_iter().flat_map(|group| &group.definition.hosts);
        let unreachable_primary =
            hosts.find(|host| !self.is_connected(host) && plan.member_of(host).as_ref() == Some(&plan.old)).cloned();
        let definition = group.and_then(|group| definitions::group_of(group).ok());
        RunAdmissionEvidence {
            state_refusal: match trigger {
                RunTrigger::Automatic => automatic_start_blocker(state, plan),
                RunTrigger::Operator | RunTrigger::Scheduled { .. } => start_blocker(state, plan),
            }
            .or_else(|| self.emergency_refusal(plan, trigger)),
            drift_refusal: drift.as_ref().and_then(|drift| role_drift::drift_refusal(state, drift, plan)),
            target_has_taken_over: drift
                .as_ref()
                .is_some_and(|drift| !drift.is_ambiguous() && Some(&drift.member) == plan.new.as_ref()),
            continues_aborted_run: state
                .unresolved_aborted_run(&plan.group)
                .is_some_and(|run| run.plan.new == plan.new),
            with_unreplicated_writes: members.filter(may_hold_writes).cloned().collect(),
            // Without managed replication, nothing else sets this flag.
            with_emergency_writes: group
                .filter(|group| group.definition.replication.is_none())
                .map(|group| group.replication.possibly_diverged.clone())
                .unwrap_or_default(),
            target_detached_at: group.and_then(|group| target_detached_at(group, plan)),
            out_of_service: group.map(|group| group.standings.keys().cloned().collect()).unwrap_or_default(),
            missed_catch_up: None,
            unreachable_target_host: self.unreachable_target_host(plan).cloned(),
            unfenced_primary: group.and_then(|group| self.unfenced_primary(group, plan, trigger)).cloned(),
            advance_consent: definition.and_then(|own| AdvanceConsent::of(&own, unreachable_primary.is_some())),
            unreachable_primary,
            unreachable_lease_holders,
            suspended_holder: group
                .filter(|group| !group.has_quorum_fencing())
                .and_then(|group| group.suspension.hosts.iter().find(|host| !self.is_connected(host)).cloned()),
            can_stop_old_primary,
            unattended_obstacle: group
                .and_then(|group| unattended_promotion::obstacle(group, plan.new.as_ref()?, samples)),
            lossy_runbook: group.filter(|_| missing_proof.is_some()).and_then(|group| find_lossy_runbook(group, plan)),
            missing_proof,
            is_target_paused,
            is_primary_outdated: group.is_some_and(|group| group.replication.is_primary_outdated),
            slots_refusal: group.and_then(|group| permanent_slots::refusal(group, plan, samples)),
            observations,
            replication: replication.clone(),
        }
    }

    /// Under emergency control, an operator may only record a new primary, or replace one that is lost.
    fn emergency_refusal(&self, plan: &ExecutionPlan, trigger: RunTrigger) -> Option<Fault> {
        let is_allowed = |host: &HostName| {
            let is_lost_primary = !self.is_connected(host) && plan.member_of(host).as_ref() == Some(&plan.old);
            trigger == RunTrigger::Operator
                && (plan.runbook.as_str() == ADOPT || (plan.is_failover() && is_lost_primary))
        };
        let host = self.emergency.iter().find(|host| !is_allowed(host))?;
        let remedy = format!("Nothing was stopped. \"baton status {}\" says how to end it.", plan.group);
        Some(Fault::new(btn::EMERGENCY_CONTROL, format!("{host} is under emergency control."), remedy))
    }

    /// Returns the primary's host if the run could neither stop it nor keep it from committing, and no lease will.
    pub fn unfenced_primary<'g>(
        &self,
        group: &'g Group,
        plan: &ExecutionPlan,
        trigger: RunTrigger,
    ) -> Option<&'g HostName> {
        let is_unproven = |host: &&HostName| {
            self.was_promoted_outside(group, host)
                || (group.is_fenced_by_standbys() && unattended_promotion::lacks_fence(group, self))
        };
        let needs_fence = plan.transfer_stage().is_some() && !plan.overrides.contains_key("lease");
        let server = group.primary_database_host().filter(|host| needs_fence && !self.is_connected(host));

        let hosts = consent::hosts_without_fence(group, plan, trigger == RunTrigger::Automatic);
        server.filter(is_unproven).or_else(|| hosts.into_iter().find(|host| !self.is_connected(host)))
    }

    /// Whether a standby streams a timeline that no run has started. The primary was then promoted by hand, as under
    /// emergency control without an agent, so neither its lease nor its recorded standbys fence it.
    fn was_promoted_outside(&self, group: &Group, primary: &HostName) -> bool {
        let replicas = unattended_promotion::latest_replicas(&self.samples);
        let sampled = replicas.get(primary).and_then(|own| own.position.as_ref()).map(ReplicationPosition::timeline);
        let mut streamed = replicas.values().filter(|own| own.is_streaming).filter_map(|own| own.position.as_ref());
        sampled.max(group.replication.last_timeline).is_some_and(|known| streamed.any(|own| own.timeline() > known))
    }

    /// Why a failover could not prove that it loses no commit.
    pub fn missing_proof(&self, group: &Group, plan: &ExecutionPlan) -> Option<String> {
        match group.definition.replication {
            Some(_) => unattended_promotion::missing_proof(group, self),
            None => self.missing_stored_proof(group, plan),
        }
    }

    /// Without a `replication` section, the proof is the old primary's own log, or else the record of a run that turned
    /// on synchronous replication.
    fn missing_stored_proof(&self, group: &Group, plan: &ExecutionPlan) -> Option<String> {
        let (old, new) = (&self.replication.get(&plan.old)?.host, &self.replication.get(plan.new.as_ref()?)?.host);
        (plan.verifies_no_loss() && !self.is_connected(old) && !has_stored_proof(&group.facts, old, new)).then(|| {
            format!("it may lack acknowledged commits, because {old} is unreachable and replication was asynchronous")
        })
    }
}

fn target_detached_at(group: &Group, plan: &ExecutionPlan) -> Option<Moment> {
    let target = plan.new.as_ref().filter(|target| plan.is_failover() && !plan.rejoins_before_transfer(target))?;
    match group.standings.get(target)? {
        MemberUnavailability::Detached { since, .. } | MemberUnavailability::Lost { since, .. } => Some(*since),
    }
}

/// Returns a failover runbook of the group that can promote without a proof.
fn find_lossy_runbook(group: &Group, plan: &ExecutionPlan) -> Option<RunbookName> {
    let needs_no_proof = |name: &&RunbookName| {
        definitions::runbook_of(group, plan.group.as_str(), name).is_ok_and(|runbook| {
            let loses_data = runbook.all_actions().any(|(_, action)| action.spec().needs_forced_run());
            runbook.kind == RunbookKind::Forced && runbook.has_transfer() && loses_data
        })
    };
    group.definition.runbooks.keys().find(needs_no_proof).cloned()
}

/// Whether a member may hold acknowledged writes that the primary lacks.
fn may_hold_unreplicated_writes(
    state: &ReplicatedState,
    plan: &ExecutionPlan,
    member: &MemberName,
    replication: Option<&MemberReplicationStatus>,
) -> bool {
    let group = state.groups.get(&plan.group);
    // A run with `replica.*` steps may have had a proof although it was forced. Otherwise it has flagged the member.
    let keeps_flags = group.is_some_and(|group| group.definition.replication.is_some());
    let is_covered_by_flag = |run: &Run| keeps_flags && run.replication != Default::default();
    let is_lossy = |run: Option<&Run>| run.is_none_or(|run| run.plan.may_lose_writes() && !is_covered_by_flag(run));
    let condition = group.and_then(|group| group.standings.get(member));
    let by_history = match condition {
        Some(MemberUnavailability::Lost { .. }) => true,
        Some(MemberUnavailability::Detached { by, .. }) => is_lossy(state.runs.get(by)),
        // Baton records this member as a normal standby. But if its replication broke after a forced failover, it may
        // have been ahead of the member that was promoted. It would then hold writes that the primary lacks.
        None => {
            let is_broken = replication
                .is_some_and(|standby| matches!(standby.problem, Some(StandbyProblem::Broken | StandbyProblem::Stale)));
            is_broken && state.promoting_run(&plan.group).is_some_and(|run| run.plan.may_lose_writes())
        }
    };
    let is_flagged = group.is_some_and(|group| {
        group.replication.is_primary_outdated || group.replication.possibly_diverged.contains(member)
    });
    *member != plan.old && (by_history || is_flagged || replication.is_some_and(|standby| standby.has_own_writes))
}
