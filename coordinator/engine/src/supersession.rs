//! The rule by which a failover supersedes the group's unfinished run.
//!
//! The plan names that run, and its start ends the run at once: nothing is undone, and no host is waited for. The new run
//! first cancels the tasks that may still be running, and also starts what the superseded run left stopped.

use std::collections::BTreeSet;

use baton_model::{
    action::Capability,
    ids::{GroupName, HostName},
    plan::{ExecutionPlan, PlanStep, RunbookKind},
    time::{Moment, TimeSpan},
};

use crate::{
    level::GatedClusterFeature,
    progress::{changing_tasks, is_in_hook_after_move},
    state::{Arbitration, OpenRunClass, ReplicatedState, Run, RunPhase, TaskState},
};

mod takeover;

pub use takeover::{RestoringTask, restoring_tasks};
pub(crate) use takeover::{inherited_starts, is_takeover_step, with_takeover_steps};

/// How long after a step its host may be rebooting.
const REBOOT_DURATION: TimeSpan = TimeSpan::from_secs(900);

/// Returns the run that starting `plan` would supersede. A repair is simply preempted.
pub fn superseded_run<'s>(state: &'s ReplicatedState, plan: &ExecutionPlan) -> Option<&'s Run> {
    open_run(state, plan).filter(|run| plan.supersedes.as_ref() == Some(&run.id))
}

fn open_run<'s>(state: &'s ReplicatedState, plan: &ExecutionPlan) -> Option<&'s Run> {
    let is_enabled = state.level.has(GatedClusterFeature::Supersession) && plan.transfer_stage().is_some();
    state.blocking_run(&plan.group).filter(|_| is_enabled)
}

/// Whether an operator's plan may supersede `run`. A failover may. So may any other role transfer, if `run` is part of
/// a site move and its dependencies will not move as planned.
pub(crate) fn may_supersede(plan: &ExecutionPlan, run: &Run) -> bool {
    plan.is_failover() || run.is_blocked_at_gate()
}

/// Makes an operator's plan name the run that it supersedes, if there is one.
///
/// A failover that can still finish is left alone until it reaches its hook, because two operators may react to the same
/// failure.
pub fn for_operator(
    state: &ReplicatedState,
    plan: ExecutionPlan,
    is_connected: impl Fn(&HostName) -> bool,
) -> ExecutionPlan {
    let can_finish = |run: &Run| {
        let needs_lost_target = run.planned_tasks().any(|(_, task)| {
            !task.status.is_finished() && run.plan.member_of(&task.host) == run.plan.new && !is_connected(&task.host)
        });
        let is_active = matches!(run.phase, RunPhase::Checking | RunPhase::Running) && !run.is_blocked_at_gate();
        (run.plan.is_failover() || run.cause.is_some())
            && is_active
            && !needs_lost_target
            && !is_in_hook_after_move(run)
    };
    name_run(open_run(state, &plan).filter(|run| may_supersede(&plan, run) && !can_finish(run)), plan)
}

/// Like [`for_operator`], for an automatic failover, whose runbook may be of any kind.
pub fn for_automatic_failover(state: &ReplicatedState, plan: ExecutionPlan) -> ExecutionPlan {
    name_run(open_run(state, &plan).filter(|_| state.arbitrate_failover(&plan.group) != Some(Arbitration::Wait)), plan)
}

fn name_run(run: Option<&Run>, mut plan: ExecutionPlan) -> ExecutionPlan {
    if let Some(run) = run {
        plan.supersedes = Some(run.id.clone());
        takeover::start_stopped_target(run, &mut plan);
    }
    plan
}

/// The outages that an unfinished run may have caused on purpose. They start no automatic failover.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlannedDowntime {
    /// The hosts on which components may be stopped.
    pub stopped: BTreeSet<HostName>,
    /// The hosts that may be rebooting.
    pub rebooting: BTreeSet<HostName>,
}

impl PlannedDowntime {
    pub fn of(state: &ReplicatedState, name: &GroupName, now: Moment) -> Self {
        let open = state.open_run(name).filter(|_| state.open_run_class(name).is_some_and(OpenRunClass::has_control));
        let Some((run, group)) = open.zip(state.groups.get(name)) else { return Self::default() };
        let keeps_primary = run.plan.kind == RunbookKind::Maintenance;
        // A step can reach a database through a connection from any host. A program on a host of no member, such as ssh
        // or Ansible, may do the same.
        let acts_remotely = |task: &TaskState| {
            let is_program = keeps_primary && task.status.is_open() && task.spec().has(Capability::RunsProgram);
            task.spec().has(Capability::ConnectsToDatabase) || (is_program && run.plan.member_of(&task.host).is_none())
        };
        let affects_all =
            run.transferred || run.awaits_lease() || changing_tasks(run).any(|(_, task)| acts_remotely(task));
        let stopped = match affects_all {
            true => group.definition.hosts.clone(),
            false => changing_tasks(run).map(|(_, task)| task.host.clone()).collect(),
        };
        // A run that moves the role has no reason to keep the old primary, whatever made its host go away.
        let rebooting = possible_reboots(run, now).filter(|_| keeps_primary).map(|task| task.host.clone()).collect();
        Self { stopped, rebooting }
    }
}

/// Returns the tasks that may have shut their host down: they run a program or stop something, their step has not ended
/// long ago, and the run is still making progress.
pub fn possible_reboots(run: &Run, now: Moment) -> impl Iterator<Item = &TaskState> {
    let prepares = [Capability::RunsProgram, Capability::StopsServer, Capability::StopsService];
    let is_recent = move |step: &PlanStep| {
        run.steps.get(&step.id).and_then(|state| state.ended).is_none_or(|ended| now.since(ended) < REBOOT_DURATION)
    };
    // A restart leaves its server running.
    let may_reboot = move |task: &TaskState| {
        let is_restart = task.spec().has(Capability::StopsServer) && task.spec().has(Capability::StartsServer);
        task.spec().has_any(&prepares) && !is_restart
    };
    changing_tasks(run)
        .filter(move |(step, task)| run.phase == RunPhase::Running && may_reboot(task) && is_recent(step))
        .map(|(_, task)| task)
}
