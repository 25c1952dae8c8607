//! Decides whether a run may start. Operators, schedules, drills, automatic failover and the readiness check all ask
//! here, before anything is stopped.
//!
//! This file gathers the evidence, and [`decision`] judges it.

use std::{collections::BTreeSet, time::Duration};

use baton_engine::{
    apply::hindrance,
    state::{MemberCondition, Run, State},
};
use baton_log::Log;
use baton_model::{
    ids::MemberName,
    plan::{Kind, Plan, Step, Unreachable},
    replication::{MemberReplication, StandbyProblem},
    view::ObservedTask,
};
use tokio::time::Instant;

use crate::{
    adoption, dry_run,
    leader::{Sampler, sampler::REFRESH_TIMEOUT},
    replica::Replica,
    sessions::Sessions,
};

mod decision;

pub use decision::{Decision, Trigger};
use decision::{Evidence, decide, needs_ready_target};

/// How long the target of a planned move may take to reach the primary's current position.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const CATCH_UP_POLL_MIN: Duration = Duration::from_millis(20);
const CATCH_UP_POLL_MAX: Duration = Duration::from_secs(1);
/// How long a failover waits for a sample of the primary, which may hang.
const FAILED_PRIMARY_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub struct Admission<'a> {
    pub log: &'a Log<Replica>,
    pub sampler: &'a Sampler,
    pub sessions: &'a Sessions,
}

impl Admission<'_> {
    /// Decides from the last samples, without asking any host.
    pub fn check_cached(&self, plan: &Plan, trigger: Trigger) -> Decision {
        decide(plan, trigger, &self.evidence(plan, &[]))
    }

    /// Decides for a plan that is only shown. Takes new samples, and with `dry_run` asks hosts about every step.
    pub async fn preview(&self, plan: &Plan, dry_run: bool) -> (Decision, Vec<ObservedTask>) {
        let observe = async { if dry_run { dry_run::all_steps(self.sessions, plan).await } else { Vec::new() } };
        let (observations, ()) = tokio::join!(observe, self.refresh(plan, Trigger::Operator));
        (decide(plan, Trigger::Operator, &self.evidence(plan, &observations)), observations)
    }

    /// Decides for a run that is about to start.
    pub async fn check_start(&self, plan: &Plan, trigger: Trigger) -> Decision {
        let known = self.evidence(plan, &[]);
        if known.state_refusal.is_some() {
            return decide(plan, trigger, &known);
        }
        let after_transfer = trigger == Trigger::Scheduled { must_complete: true };
        let (observations, ()) =
            tokio::join!(dry_run::before_start(self.sessions, plan, after_transfer), self.refresh(plan, trigger));
        let mut evidence = self.evidence(plan, &observations);
        let must_catch_up = plan.kind == Kind::Planned && needs_ready_target(plan, &evidence);
        if must_catch_up && dry_run::refusal(plan, &observations).is_none() {
            let caught_up = self.wait_for_catch_up(plan).await;
            evidence = Evidence {
                missed_catch_up: (!caught_up).then_some(CATCH_UP_TIMEOUT),
                ..self.evidence(plan, &observations)
            };
        }
        decide(plan, trigger, &evidence)
    }

    /// Takes the samples on which the decision depends.
    async fn refresh(&self, plan: &Plan, trigger: Trigger) {
        let group = &plan.group;
        let is_failover = plan.kind == Kind::Forced && plan.transfer_stage().is_some();
        let is_primary = |member: &MemberName| *member == plan.old;
        if !is_failover || plan.loses_data {
            if plan.loses_data || plan.transfer_stage().is_some() || plan.steps().any(|step| step.overwrite.is_some()) {
                self.sampler.refresh(group).await;
            }
        } else if trigger == Trigger::Automatic {
            // Clients are waiting, so only the target is asked first.
            self.sampler.refresh_members(group, |member| Some(member) == plan.new.as_ref(), REFRESH_TIMEOUT).await;
        } else {
            tokio::join!(
                self.sampler.refresh_members(group, |member| !is_primary(member), REFRESH_TIMEOUT),
                self.sampler.refresh_members(group, is_primary, FAILED_PRIMARY_TIMEOUT),
            );
        }
        // Whether the primary is still up tells whether it is the cause of the target's problem.
        if is_failover && self.target(plan).is_some_and(|target| target.problem.is_some()) {
            self.sampler.refresh_members(group, is_primary, FAILED_PRIMARY_TIMEOUT).await;
        }
    }

    fn target(&self, plan: &Plan) -> Option<MemberReplication> {
        self.sampler.replication(&plan.group).remove(plan.new.as_ref()?)
    }

    /// Waits until the target has applied the position that the primary reported a moment ago. Returns false if it
    /// has not when the time is over. A problem that waiting cannot solve ends the wait.
    async fn wait_for_catch_up(&self, plan: &Plan) -> bool {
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

    fn evidence<'o>(&self, plan: &Plan, observations: &'o [ObservedTask]) -> Evidence<'o> {
        let drift = self.sampler.drift(&plan.group);
        let replication = self.sampler.replication(&plan.group);
        let required =
            plan.halting_after_transfer().filter(|step| step.unreachable == Unreachable::Fail).flat_map(Step::tasks);
        let mut target_hosts = required.map(|task| &task.host).filter(|host| plan.member_of(host) == plan.new);
        let unreachable_target_host = target_hosts.find(|host| self.sessions.session_of(host).is_none()).cloned();
        let can_stop_old_primary = plan.steps().flat_map(Step::tasks).any(|task| {
            let is_on_old = plan.member_of(&task.host).as_ref() == Some(&plan.old);
            task.action == "pg.stop" && is_on_old && self.sessions.session_of(&task.host).is_some()
        });
        self.log.with(|replica| {
            let state = &replica.state;
            let may_hold_writes =
                |member: &&MemberName| may_hold_unreplicated_writes(state, plan, member, replication.get(*member));
            let members = state.groups.get(&plan.group).into_iter().flat_map(|group| &group.definition.members);
            let with_unreplicated_writes: BTreeSet<MemberName> = members.filter(may_hold_writes).cloned().collect();
            Evidence {
                state_refusal: hindrance(state, plan),
                drift_refusal: drift.as_ref().and_then(|drift| adoption::refusal(state, drift, plan)),
                target_has_taken_over: drift
                    .as_ref()
                    .is_some_and(|drift| !drift.is_open() && Some(&drift.member) == plan.new.as_ref()),
                continues_aborted_run: state.given_up(&plan.group).is_some_and(|run| run.plan.new == plan.new),
                with_unreplicated_writes,
                missed_catch_up: None,
                unreachable_target_host,
                can_stop_old_primary,
                observations,
                replication: replication.clone(),
            }
        })
    }
}

/// Whether a member may hold acknowledged writes that the primary lacks.
fn may_hold_unreplicated_writes(
    state: &State,
    plan: &Plan,
    member: &MemberName,
    replication: Option<&MemberReplication>,
) -> bool {
    let is_lossy = |run: Option<&Run>| run.is_none_or(|run| run.plan.may_lose_writes());
    let standing = state.groups.get(&plan.group).and_then(|group| group.standings.get(member));
    let by_history = match standing {
        Some(MemberCondition::Lost { .. }) => true,
        Some(MemberCondition::Detached { by, .. }) => is_lossy(state.runs.get(by)),
        // A standby that was ahead of the target of a forced failover cannot follow it.
        None => {
            let is_broken = replication
                .is_some_and(|standby| matches!(standby.problem, Some(StandbyProblem::Broken | StandbyProblem::Stale)));
            is_broken && state.mover(&plan.group).is_some_and(|run| run.plan.may_lose_writes())
        }
    };
    *member != plan.old && (by_history || replication.is_some_and(|standby| standby.has_own_writes))
}
