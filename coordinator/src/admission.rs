//! Gathers the evidence for [`baton_decision::admission`], which decides whether a run may start.

use std::time::Duration;

use baton_decision::{
    admission::{GroupObservation, RunAdmissionDecision, RunAdmissionEvidence, prechecks},
    failover::targets::find_failed_targets,
};
use baton_engine::command::TaskSelector;
use baton_log::RaftLog;
use baton_model::{
    ids::{GroupName, HostName, MemberName, RunId},
    outcome::Fault,
    plan::{ExecutionPlan, RunbookKind},
    replication::{MemberReplicationStatus, StandbyProblem},
    runbook::ADOPT,
};
use baton_status::view::TaskDryRunResult;
use tokio::time::Instant;

use crate::{
    agents::{sessions::AgentSessionRegistry, silence},
    leases::start_steps,
    monitoring::sampler::{HostStatusSampler, REFRESH_TIMEOUT},
    state::{definitions, replica::StateReplica},
    views::health,
};

pub mod dry_run;
pub mod readiness_task;
pub mod validate_runbooks;

pub use baton_decision::admission::{RunTrigger, consent, permanent_slots, plan_checks, readiness, role_drift};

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
        self.evidence(plan, trigger, &[]).decide(plan, trigger)
    }

    /// Decides whether a previewed plan could start. Refreshes the replication samples first. If `dry_run` is true,
    /// also dry-runs every step on the hosts.
    pub async fn preview(&self, plan: &ExecutionPlan, dry_run: bool) -> (RunAdmissionDecision, Vec<TaskDryRunResult>) {
        let observe = async { if dry_run { dry_run::all_steps(self.sessions, plan).await } else { Vec::new() } };
        let (observations, ()) = tokio::join!(observe, self.refresh(plan, RunTrigger::Operator));
        let mut decision = self.evidence(plan, RunTrigger::Operator, &observations).decide(plan, RunTrigger::Operator);
        decision.blockers.extend(self.check_adopted_member(plan).await);
        decision.warnings.extend(self.missing_endpoint_warning(plan));
        (decision, observations)
    }

    fn missing_endpoint_warning(&self, plan: &ExecutionPlan) -> Option<String> {
        let target = plan.transfer_stage().and(plan.new.as_ref())?;
        let stored = self.log.with(|replica| replica.state.groups.get(&plan.group).cloned())?;
        let group = definitions::group_of(&stored).ok()?;
        health::missing_endpoint_warnings(&plan.group, &group, self.sessions).remove(target)
    }

    /// Decides whether a run may start, immediately before it is started.
    pub async fn check_start(&self, plan: &ExecutionPlan, trigger: RunTrigger) -> RunAdmissionDecision {
        let known = self.evidence(plan, trigger, &[]);
        if known.state_refusal.is_some() {
            return known.decide(plan, trigger);
        }
        let after_transfer = trigger == RunTrigger::Scheduled { must_complete: true };
        let (observations, ()) =
            tokio::join!(dry_run::before_start(self.sessions, plan, after_transfer), self.refresh(plan, trigger));
        let mut evidence = self.evidence(plan, trigger, &observations);
        if evidence.awaits_catch_up(plan) {
            let caught_up = self.wait_for_catch_up(plan).await;
            evidence = self.evidence(plan, trigger, &observations);
            evidence.missed_catch_up = (!caught_up).then_some(CATCH_UP_TIMEOUT);
        }
        let mut decision = evidence.decide(plan, trigger);
        decision.blockers.extend(self.check_adopted_member(plan).await);
        decision
    }

    /// A server that was promoted by hand must pass the prechecks of `take-control`: it may still follow the old primary.
    async fn check_adopted_member(&self, plan: &ExecutionPlan) -> Option<Fault> {
        let member = plan.new.as_ref().filter(|_| plan.runbook.as_str() == ADOPT)?;
        let stored = self.log.with(|replica| replica.state.groups.get(&plan.group).cloned())?;
        stored.emergency.iter().find(|(host, own)| {
            own.member == *member && own.control.promoted_in.is_some() && self.sessions.session_of(host).is_some()
        })?;

        let group = definitions::group_of(&stored).ok()?;
        let start = ExecutionPlan {
            runbook: plan.runbook.clone(),
            overrides: plan.overrides.clone(),
            ..start_steps::plan_start(&stored, &group, member)?
        };
        let mut refusal =
            prechecks::precheck_refusal(&start, &dry_run::before_start(self.sessions, &start, false).await)?;
        refusal.remedy += &format!(
            " To adopt it anyway, first run \"baton-agent take-control {} --force --reason …\" there.",
            plan.group
        );
        Some(refusal)
    }

    /// Makes an operator's plan name the run that it supersedes, if there is one.
    pub fn name_superseded_run(&self, plan: ExecutionPlan) -> ExecutionPlan {
        self.log.with(|replica| {
            let Some(group) = replica.state.groups.get(&plan.group) else { return plan };
            let is_connected = |host: &_| silence::is_responsive(group, self.sessions, host);
            baton_engine::supersession::for_operator(&replica.state, plan, is_connected)
        })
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

    /// See [`consent::check_skip`] and [`consent::check_skipped_safeguard`].
    pub fn check_skip(&self, id: &RunId, target: &TaskSelector, accepts_loss: bool) -> Result<(), Fault> {
        let is_reachable = |host: &HostName| self.sessions.session_of(host).is_some();
        self.log.with(|replica| {
            consent::check_skip(&replica.state, id, target, is_reachable)?;
            if accepts_loss { Ok(()) } else { consent::check_skipped_safeguard(&replica.state, id, target) }
        })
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
            if plan.loses_data || plan.transfer_stage().is_some() || !plan.overwritten_data().is_empty() {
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

    /// Returns what the leader knows about the group's hosts, without querying them.
    pub fn observe(&self, name: &GroupName) -> GroupObservation {
        let (connected, emergency) = self.log.with(|replica| {
            let Some(group) = replica.state.groups.get(name) else { return Default::default() };
            let hosts = group.definition.hosts.iter().filter(|host| silence::is_responsive(group, self.sessions, host));
            let emergency = group.definition.hosts.iter().filter(|host| {
                group.emergency.contains_key(*host) || self.sessions.emergency_control(host, name).flatten().is_some()
            });
            (hosts.cloned().collect(), emergency.cloned().collect())
        });
        GroupObservation {
            drift: self.sampler.drift(name),
            replication: self.sampler.replication(name),
            samples: self.sampler.samples(name),
            connected,
            emergency,
            failed_targets: self.log.with(|replica| find_failed_targets(&replica.state, name)),
        }
    }

    fn evidence<'o>(
        &self,
        plan: &ExecutionPlan,
        trigger: RunTrigger,
        observations: &'o [TaskDryRunResult],
    ) -> RunAdmissionEvidence<'o> {
        let observed = self.observe(&plan.group);
        self.log.with(|replica| observed.evidence(&replica.state, plan, trigger, observations))
    }
}
