//! Decides whether a run may start. The check happens before any service is stopped. It applies to runs started by
//! operators, schedules, drills and automatic failover, and to the periodic readiness check.
//!
//! This file gathers the evidence, and [`decision`] evaluates it.

use std::{collections::BTreeSet, time::Duration};

use baton_engine::{
    apply::{automatic_start_blocker, start_blocker},
    assign,
    state::{MemberUnavailability, ReplicatedState, Run},
};
use baton_log::RaftLog;
use baton_model::{
    action::Capability,
    ids::{HostName, MemberName, RunId},
    outcome::Fault,
    plan::{ExecutionPlan, PlanStep, RunbookKind, UnreachableHostPolicy},
    replication::{MemberReplicationStatus, StandbyProblem},
    view::TaskDryRunResult,
};
use tokio::time::Instant;

use crate::{
    agents::{sessions::AgentSessionRegistry, silence},
    monitoring::sampler::{HostStatusSampler, REFRESH_TIMEOUT},
    state::replica::StateReplica,
};

mod decision;
pub mod plan_checks;
pub mod dry_run;
pub mod readiness;
pub mod readiness_task;
pub mod role_drift;
pub mod validate_runbooks;
pub mod automatic_plan;
pub mod permanent_slots;
pub mod unattended_promotion;

pub use decision::{RunAdmissionDecision, RunTrigger};
use decision::{RunAdmissionEvidence, decide, needs_ready_target};

/// How long the target of a planned switchover may take to reach the primary's current replication position.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const CATCH_UP_POLL_MIN: Duration = Duration::from_millis(20);
const CATCH_UP_POLL_MAX: Duration = Duration::from_secs(1);
/// How long a failover waits for the primary's replication status. The timeout is short because the primary may be
/// hung.
const FAILED_PRIMARY_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub struct RunAdmissionChecker<'a> {
    pub log: &'a RaftLog<StateReplica>,
    pub sampler: &'a HostStatusSampler,
    pub sessions: &'a AgentSessionRegistry,
}

impl RunAdmissionChecker<'_> {
    /// Decides whether the run may start from the cached replication samples, without querying any host.
    pub fn check_cached(&self, plan: &ExecutionPlan, trigger: RunTrigger) -> RunAdmissionDecision {
        decide(plan, trigger, &self.evidence(plan, trigger, &[]))
    }

    /// Decides whether a previewed plan could start. Refreshes the replication samples first. If `dry_run` is true,
    /// also dry-runs every step on the hosts.
    pub async fn preview(&self, plan: &ExecutionPlan, dry_run: bool) -> (RunAdmissionDecision, Vec<TaskDryRunResult>) {
        let observe = async { if dry_run { dry_run::all_steps(self.sessions, plan).await } else { Vec::new() } };
        let (observations, ()) = tokio::join!(observe, self.refresh(plan, RunTrigger::Operator));
        (decide(plan, RunTrigger::Operator, &self.evidence(plan, RunTrigger::Operator, &observations)), observations)
    }

    /// Decides whether a run may start, immediately before it is started.
    pub async fn check_start(&self, plan: &ExecutionPlan, trigger: RunTrigger) -> RunAdmissionDecision {
        let known = self.evidence(plan, trigger, &[]);
        if known.state_refusal.is_some() {
            return decide(plan, trigger, &known);
        }
        let after_transfer = trigger == RunTrigger::Scheduled { must_complete: true };
        let (observations, ()) =
            tokio::join!(dry_run::before_start(self.sessions, plan, after_transfer), self.refresh(plan, trigger));
        let mut evidence = self.evidence(plan, trigger, &observations);
        let must_catch_up = plan.kind == RunbookKind::Planned && needs_ready_target(plan, &evidence);
        if must_catch_up && dry_run::precheck_refusal(plan, &observations).is_none() {
            let caught_up = self.wait_for_catch_up(plan).await;
            evidence = RunAdmissionEvidence {
                missed_catch_up: (!caught_up).then_some(CATCH_UP_TIMEOUT),
                ..self.evidence(plan, trigger, &observations)
            };
        }
        decide(plan, trigger, &evidence)
    }

    /// Refuses to end the pause of a switchover whose target was lost meanwhile, because it would stop a healthy primary.
    pub fn check_resume(&self, id: &RunId) -> Result<(), Fault> {
        let lost = self.log.with(|replica| {
            let run =
                replica.state.runs.get(id).filter(|run| run.plan.kind == RunbookKind::Planned && !run.transferred)?;
            run.current_gate().filter(|gate| gate.is_pause()).and(run.plan.transfer_stage())?;
            let group = replica.state.groups.get(&id.group)?;
            let host = group.definition.replication.as_ref()?.hosts.get(run.plan.new.as_ref()?)?;
            (!silence::is_responsive(group, self.sessions, host)).then(|| host.clone())
        });
        let Some(host) = lost else { return Ok(()) };
        let message = format!("{id} cannot continue: its target {host} is unreachable.");
        Err(Fault::new(btn::HOST_UNREACHABLE, message, "Start the host and its agent, or abort the run."))
    }

    /// Takes fresh replication samples for the decision on whether the run may start.
    async fn refresh(&self, plan: &ExecutionPlan, trigger: RunTrigger) {
        let group = &plan.group;
        let is_failover = plan.kind == RunbookKind::Forced && plan.transfer_stage().is_some();
        let is_primary = |member: &MemberName| *member == plan.old;
        // A silent host would only use up the timeout.
        let is_primary_silent = self.log.with(|replica| {
            let group = replica.state.groups.get(group)?;
            Some(silence::is_silent(group, self.sessions, group.definition.replication.as_ref()?.hosts.get(&plan.old)?))
        });
        let is_responsive_primary = |member: &MemberName| is_primary(member) && is_primary_silent != Some(true);
        if !is_failover || plan.loses_data {
            if plan.loses_data || plan.transfer_stage().is_some() || plan.steps().any(|step| step.overwrite.is_some()) {
                self.sampler.refresh(group).await;
            }
        } else if trigger == RunTrigger::Automatic {
            // An automatic failover is urgent because clients are waiting, so only the target member is sampled first.
            self.sampler.refresh_members(group, |member| Some(member) == plan.new.as_ref(), REFRESH_TIMEOUT).await;
        } else {
            tokio::join!(
                self.sampler.refresh_members(group, |member| !is_primary(member), REFRESH_TIMEOUT),
                self.sampler.refresh_members(group, is_responsive_primary, FAILED_PRIMARY_TIMEOUT),
            );
        }
        // If the target has a problem, the primary's state is needed too, because the primary may be the cause.
        if is_failover && self.target(plan).is_some_and(|target| target.problem.is_some()) {
            self.sampler.refresh_members(group, is_responsive_primary, FAILED_PRIMARY_TIMEOUT).await;
        }
    }

    fn is_connected(&self, plan: &ExecutionPlan, host: &HostName) -> bool {
        self.log.with(|replica| match replica.state.groups.get(&plan.group) {
            Some(group) => silence::is_responsive(group, self.sessions, host),
            None => self.sessions.session_of(host).is_some(),
        })
    }

    fn target(&self, plan: &ExecutionPlan) -> Option<MemberReplicationStatus> {
        self.sampler.replication(&plan.group).remove(plan.new.as_ref()?)
    }

    /// Waits until the target member has applied the primary's last reported replication position. Returns false if the
    /// target is still behind at the timeout, or when it has a problem that waiting cannot solve.
    async fn wait_for_catch_up(&self, plan: &ExecutionPlan) -> bool {
        let primary = self.sampler.replication(&plan.group).remove(&plan.old);
        let positions = primary.map(|primary| primary.status.positions).unwrap_or_default();
        let (deadline, mut pause) = (Instant::now() + CATCH_UP_TIMEOUT, CATCH_UP_POLL_MIN);
        loop {
            let Some(target) = self.target(plan) else { return true };
            let is_behind = target.status.is_behind(&positions);
            let may_recover = matches!(target.problem, Some(StandbyProblem::Disconnected | StandbyProblem::Stale));
            let is_waiting = may_recover || (is_behind && target.problem.is_none());
            if !is_waiting || Instant::now() >= deadline {
                return !is_behind;
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(CATCH_UP_POLL_MAX);
            self.sampler
                .refresh_members(&plan.group, |member| Some(member) == plan.new.as_ref(), REFRESH_TIMEOUT)
                .await;
        }
    }

    fn evidence<'o>(
        &self,
        plan: &ExecutionPlan,
        trigger: RunTrigger,
        observations: &'o [TaskDryRunResult],
    ) -> RunAdmissionEvidence<'o> {
        let drift = self.sampler.drift(&plan.group);
        let replication = self.sampler.replication(&plan.group);
        let required = plan
            .halting_after_transfer()
            .filter(|step| step.unreachable == UnreachableHostPolicy::Fail)
            .flat_map(PlanStep::tasks);
        let mut target_hosts = required.map(|task| &task.host).filter(|host| plan.member_of(host) == plan.new);
        let unreachable_target_host = target_hosts.find(|host| !self.is_connected(plan, host)).cloned();
        let can_stop_old_primary = plan.steps().flat_map(PlanStep::tasks).any(|task| {
            let is_on_old = plan.member_of(&task.host).as_ref() == Some(&plan.old);
            task.spec().has(Capability::StopsServer) && is_on_old && self.is_connected(plan, &task.host)
        });
        let is_managed = self.log.with(|replica| {
            replica.state.groups.get(&plan.group).is_some_and(|group| group.definition.replication.is_some())
        });
        let samples = is_managed.then(|| self.sampler.samples(&plan.group));
        self.log.with(|replica| {
            let state = &replica.state;
            let managed = state.groups.get(&plan.group).zip(samples.as_ref());
            let unattended_obstacle =
                managed.and_then(|(group, samples)| unattended_promotion::obstacle(group, plan.new.as_ref()?, samples));
            let missing_proof = managed.and_then(|(group, samples)| {
                let is_connected = |host: &_| silence::is_responsive(group, self.sessions, host);
                unattended_promotion::missing_proof(group, samples, is_connected)
            });
            let is_target_paused = managed.and_then(|(group, samples)| {
                let host = group.definition.replication.as_ref()?.hosts.get(plan.new.as_ref()?)?;
                Some(unattended_promotion::latest_replicas(samples).get(host)?.is_paused)
            });
            let may_hold_writes =
                |member: &&MemberName| may_hold_unreplicated_writes(state, plan, member, replication.get(*member));
            let members = state.groups.get(&plan.group).into_iter().flat_map(|group| &group.definition.members);
            let with_unreplicated_writes: BTreeSet<MemberName> = members.filter(may_hold_writes).cloned().collect();
            let unreachable_lease_holders = state.groups.get(&plan.group).and_then(|group| {
                let holders =
                    assign::lease_holders(group).filter(|host| !silence::is_responsive(group, self.sessions, host));
                let holders: Vec<_> = holders.cloned().collect();
                assign::max_lease_validity(group).filter(|_| !holders.is_empty()).map(|validity| (holders, validity))
            });
            RunAdmissionEvidence {
                state_refusal: match trigger {
                    RunTrigger::Automatic => automatic_start_blocker(state, plan),
                    RunTrigger::Operator | RunTrigger::Scheduled { .. } => start_blocker(state, plan),
                },
                drift_refusal: drift.as_ref().and_then(|drift| role_drift::drift_refusal(state, drift, plan)),
                target_has_taken_over: drift
                    .as_ref()
                    .is_some_and(|drift| !drift.is_ambiguous() && Some(&drift.member) == plan.new.as_ref()),
                continues_aborted_run: state
                    .unresolved_aborted_run(&plan.group)
                    .is_some_and(|run| run.plan.new == plan.new),
                with_unreplicated_writes,
                missed_catch_up: None,
                unreachable_target_host,
                unreachable_lease_holders,
                can_stop_old_primary,
                unattended_obstacle,
                missing_proof,
                is_target_paused,
                is_primary_outdated: (state.groups.get(&plan.group))
                    .is_some_and(|group| group.replication.is_primary_outdated),
                slots_refusal: managed.and_then(|(group, samples)| permanent_slots::refusal(group, plan, samples)),
                observations,
                replication: replication.clone(),
            }
        })
    }
}

/// Whether a member may hold acknowledged writes that the primary lacks.
fn may_hold_unreplicated_writes(
    state: &ReplicatedState,
    plan: &ExecutionPlan,
    member: &MemberName,
    replication: Option<&MemberReplicationStatus>,
) -> bool {
    // A run with `replica.*` steps may have had a proof although it was forced. Otherwise it has flagged the member.
    let keeps_flags = state.groups.get(&plan.group).is_some_and(|group| group.definition.replication.is_some());
    let is_covered_by_flag = |run: &Run| keeps_flags && !run.replication.is_default();
    let is_lossy = |run: Option<&Run>| run.is_none_or(|run| run.plan.may_lose_writes() && !is_covered_by_flag(run));
    let condition = state.groups.get(&plan.group).and_then(|group| group.standings.get(member));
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
    let is_flagged = state.groups.get(&plan.group).is_some_and(|group| {
        group.replication.is_primary_outdated || group.replication.possibly_diverged.contains(member)
    });
    *member != plan.old && (by_history || is_flagged || replication.is_some_and(|standby| standby.has_own_writes))
}
