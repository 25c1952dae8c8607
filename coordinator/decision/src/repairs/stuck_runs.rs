//! Ends the waits of an unfinished run that would keep a group from repairing itself.

use baton_engine::{
    command::LogCommand,
    progress,
    state::{ReplicatedState, Run, RunPhase},
    supersession::possible_reboots,
};
use baton_model::{
    action::Capability,
    ids::{GroupName, HostName, RunId},
    plan::UnreachableHostPolicy,
    runbook::CATCH_UP,
    time::{Moment, TimeSpan},
};

use super::{active_policy, write_outage::has_write_outage};
use crate::{GroupSnapshot, decide::DecisionContext, health::GroupVersion};

/// How long a run waits for a host that a majority cannot reach. An agent that restarts is back sooner.
const LOST_HOST_TIMEOUT: TimeSpan = TimeSpan::from_secs(5);
/// How long a hook may keep running while the new primary cannot commit or is silent. The hook may be restarting it.
const HOOK_OUTAGE_TIMEOUT: TimeSpan = TimeSpan::from_secs(10);
/// How long a run stays halted at a postponed step, so that the command that watches it reports the halt.
const HALT_DURATION: TimeSpan = TimeSpan::from_secs(5);

pub(crate) fn find_unreachable_hosts(snapshot: &GroupSnapshot) -> impl Iterator<Item = HostName> {
    let is_unreachable = |host: &&HostName| {
        snapshot.reports.iter().filter(|report| !report.connected.contains(*host)).count() > snapshot.voters / 2
    };
    active_policy(snapshot).into_iter().flat_map(|_| snapshot.definition.all_hosts()).filter(is_unreachable).cloned()
}

/// Returns the unfinished run if its hook would prolong an outage until its timeout.
pub(crate) fn find_hook_in_outage(snapshot: &GroupSnapshot) -> Option<RunId> {
    let run = snapshot.state.open_run(snapshot.name()).filter(|run| progress::can_end_in_hook(&snapshot.state, run))?;
    let primary = snapshot.observed.replication.get(&snapshot.group().primary);
    (primary.is_some_and(|own| own.problem.is_some()) || has_write_outage(snapshot)).then(|| run.id.clone())
}

pub(crate) fn consider(context: &DecisionContext<'_>) -> Option<LogCommand> {
    let DecisionContext { snapshot, health, .. } = *context;
    active_policy(snapshot).filter(|_| health.assessed == Some(GroupVersion::of(snapshot)))?;

    let has_lasted = |since: &Moment, timeout: TimeSpan| health.assessed_at.since(*since) >= timeout;
    let is_lost = |host: &HostName| health.unreachable.get(host).is_some_and(|own| has_lasted(own, LOST_HOST_TIMEOUT));
    end_wait(&snapshot.state, snapshot.name(), is_lost, snapshot.now).or_else(|| {
        let (run, _) = health.hook_outage.iter().find(|(_, since)| has_lasted(since, HOOK_OUTAGE_TIMEOUT))?;
        let why = format!("left to {CATCH_UP}: the new primary cannot commit or does not respond");
        Some(LogCommand::CallOffRun { run: run.clone(), why })
    })
}

/// Returns the command that ends a wait of the group's unfinished run. The task's timeout may be hours, during which no
/// other repair could start.
///
/// An optional task on a lost host expires, an unattended or maintenance run that needs one ends, and a switchover
/// whose target is lost rolls back. A run that has only postponed steps left hands them to the `catch-up` repair.
fn end_wait(
    state: &ReplicatedState,
    group: &GroupName,
    is_lost: impl Fn(&HostName) -> bool,
    now: Moment,
) -> Option<LogCommand> {
    let run = state.open_run(group)?;
    if let RunPhase::Halted { why } = &run.phase
        && progress::can_leave_rest_to_repairs(state, run)
        && run.history.back().is_some_and(|event| now.since(event.author.when) >= HALT_DURATION)
    {
        return Some(LogCommand::CallOffRun { run: run.id.clone(), why: format!("left to {CATCH_UP}: {why}") });
    }
    let call_off =
        |host: &HostName| LogCommand::CallOffRun { run: run.id.clone(), why: format!("{host} is unreachable") };
    if let Some(target) = abandonable_target(state, run, now).filter(|host| is_lost(host)) {
        return Some(call_off(target));
    }
    let tasks = run.steps.iter().flat_map(|(id, step)| step.tasks.iter().map(move |task| (id, task)));
    let mut stuck = tasks.filter(|(_, task)| task.status.is_open() && is_lost(&task.host));
    if let Some((step, task)) = stuck.clone().find(|(id, task)| progress::can_expire_early(state, run, id, task)) {
        return Some(LogCommand::ExpireTask { task: run.task_id(step, task) });
    }
    let is_skippable = |id| run.source_step(id).is_some_and(|step| step.unreachable == UnreachableHostPolicy::Skip);
    let (_, task) = stuck.find(|(id, task)| task.dispatched || !is_skippable(id))?;
    (progress::is_unattended(state, run) || progress::can_end_for_lost_host(state, run)).then(|| call_off(&task.host))
}

/// Returns the database host of a switchover's target, if its loss rolls the run back. A runbook may reboot its target,
/// but only before it stops the primary.
fn abandonable_target<'s>(state: &'s ReplicatedState, run: &Run, now: Moment) -> Option<&'s HostName> {
    let hosts = &state.groups.get(&run.id.group)?.definition.replication.as_ref()?.hosts;
    let target = hosts.get(run.plan.new.as_ref()?).filter(|_| progress::can_roll_back_for_lost_target(state, run))?;
    let has_stopped_primary = progress::changing_tasks(run)
        .any(|(_, task)| task.spec().has(Capability::StopsServer) && hosts.get(&run.plan.old) == Some(&task.host));
    let may_reboot = possible_reboots(run, now).any(|task| task.host == *target && task.status.is_finished());
    (has_stopped_primary || !may_reboot).then_some(target)
}
