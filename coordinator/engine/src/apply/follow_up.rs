//! Records what an operator must follow up after a run has finished: an automatic rollback, and steps that were skipped
//! on unreachable hosts.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    action::ActionSpec,
    ids::{HostName, RunId},
    plan::{PlanStep, SkippedHostTasks, SkippedTask, StepFailurePolicy, StepOperation, UnreachableHostPolicy},
    runbook::CATCH_UP,
};
use baton_status::view::RollbackRecord;

use super::confirm_cause::truncate_text;
use crate::{
    level::{FeatureLevel, GatedClusterFeature},
    progress::{changes_host, outstanding_undo},
    service_starts::ServiceStart,
    state::{
        Group, ReplicatedState, Run, RunPhase, TaskState, TaskStatus,
        run::{StepStatus, is_undo},
    },
    supersession::is_takeover_step,
    unfinished_work::{held_tasks, set_origin},
};

pub(super) fn record(state: &mut ReplicatedState, id: &RunId) {
    let level = state.level;
    let has_owed_steps = level.has(GatedClusterFeature::OwedSteps);
    let Some((run, group)) = state.runs.get(id).zip(state.groups.get_mut(&id.group)) else { return };
    // A repair neither resolves an earlier rollback nor leaves work for an operator: its condition starts it again.
    if run.repair.is_some() && !(has_owed_steps && run.plan.runbook.as_str() == CATCH_UP) {
        return;
    }
    let at = run.ended.unwrap_or_default();
    if let Some(cause) = &run.rollback_cause {
        group.rollback = Some(RollbackRecord {
            run: id.clone(),
            runbook: run.plan.runbook.clone(),
            at,
            cause: truncate_text(cause),
        });
    } else if run.phase == RunPhase::Succeeded && run.repair.is_none() {
        group.rollback = None;
    }
    // This automatic failover ended without moving the primary role, so it does not start the cooldown between
    // automatic failovers.
    if !run.transferred && group.automatic.limited.as_ref().is_some_and(|limited| limited.by == *id) {
        group.automatic.fired = None;
    }
    let skipped = if run.transferred || run.phase == RunPhase::Succeeded {
        forget_superseded(group, run, has_owed_steps);
        skipped_tasks(run, level)
    } else if has_owed_steps {
        skipped_undo(group, run, level)
    } else {
        return;
    };
    for (host, tasks) in skipped {
        let member = run.plan.member_of(&host);
        // Do not record skipped steps for a member that must rejoin the group or was declared lost. The rejoin runbook
        // repairs such a member anyway.
        if member.as_ref().is_some_and(|member| group.standings.contains_key(member))
            || is_repaired(group, &tasks, has_owed_steps)
        {
            continue;
        }
        let work = SkippedHostTasks {
            run: id.clone(),
            since: at,
            transferred: run.transferred,
            member,
            tasks: Vec::new(),
            is_held: false,
        };
        let pending = group.skipped.entry(host).or_insert(work);
        pending.transferred |= run.transferred;
        pending.tasks.retain(|task| !tasks.contains(task));
        pending.tasks.extend(tasks);
    }

    for (_, task) in held_tasks(run, level) {
        let is_same = |own: &SkippedTask| own.action == task.action && own.params == task.params;
        if let Some(work) = group.skipped.get_mut(&task.host).filter(|work| work.tasks.iter().any(is_same)) {
            work.is_held = true;
        }
    }
}

/// Removes entries from the group's list of skipped steps, if `run` has made them unnecessary or wrong. The list holds
/// steps that were skipped on unreachable hosts, so that they can be run later.
fn forget_superseded(group: &mut Group, run: &Run, keeps_starts: bool) {
    let is_catch_up = run.plan.runbook.as_str() == CATCH_UP;
    let is_done = |task: &&TaskState| is_catch_up || !matches!(task.status, TaskStatus::Skipped { .. });
    let changed: BTreeSet<&HostName> =
        mutating_tasks(run).map(|(_, task)| task).filter(is_done).map(|task| &task.host).collect();
    let has_ended =
        |step: &&PlanStep| run.steps.get(&step.id).is_some_and(|step| matches!(step.verdict, StepStatus::Done { .. }));
    let rejoined = |member| {
        run.plan
            .steps()
            .filter(has_ended)
            .any(|step| matches!(&step.work, StepOperation::Rejoin { member: back } if *back == member))
    };
    // Keep a step that was skipped during a change of primary, even if this run has changed the same host. An unrelated
    // maintenance run does not do that step's work; the `catch-up` runbook does.
    group.skipped.retain(|host, work| {
        if run.transferred || (changed.contains(host) && (is_catch_up || !work.transferred)) {
            let start = |task: &SkippedTask| {
                ServiceStart::new(host, &task.action, &task.params).is_some_and(|start| start.outlasts(&run.plan))
            };
            work.tasks.retain(|task| keeps_starts && start(task));
        }
        !work.tasks.is_empty() && !work.member.clone().is_some_and(rejoined)
    });
}

/// Returns the attempted tasks that modify their host, in plan order.
fn mutating_tasks(run: &Run) -> impl Iterator<Item = (&PlanStep, &TaskState)> {
    run.planned_tasks().filter(|(_, task)| task.attempt > 0 && changes_host(task))
}

fn skipped_tasks(run: &Run, level: FeatureLevel) -> BTreeMap<HostName, Vec<SkippedTask>> {
    let mut skipped: BTreeMap<HostName, Vec<SkippedTask>> = BTreeMap::new();
    // An undo action that the run has taken over becomes an owed step, which outlasts further moves.
    let is_owed = |step: &PlanStep| {
        level.has(GatedClusterFeature::UnfinishedWork)
            && is_takeover_step(&step.id)
            && step.tasks().iter().all(|own| ServiceStart::of(own).is_none())
    };
    for (step, task) in mutating_tasks(run).filter(|(step, _)| !is_owed(step)) {
        let was_unreachable = step.unreachable == UnreachableHostPolicy::Skip
            && task.report.is_none()
            && matches!(task.status, TaskStatus::Skipped { .. });
        if was_unreachable || skipped.contains_key(&task.host) {
            let mut own = to_skipped(run.name_of(step).to_owned(), step, task);
            set_origin(&own.action, &mut own.params, (&run.id, &step.id), level);
            skipped.entry(task.host.clone()).or_default().push(own);
        }
    }
    skipped
}

/// Returns the undo tasks that an abort has given up on unreachable hosts.
fn skipped_undo(group: &Group, run: &Run, level: FeatureLevel) -> BTreeMap<HostName, Vec<SkippedTask>> {
    let tasks = run.steps.iter().filter(|(id, _)| is_undo(id)).flat_map(|(_, step)| &step.tasks);
    // An operator usually skips an undo task after it has failed, so such a task has a report.
    let is_given_up = |task: &&TaskState| matches!(task.status, TaskStatus::Skipped { .. }) && task.report.is_none();
    let hosts: BTreeSet<&HostName> = tasks.filter(is_given_up).map(|task| &task.host).collect();
    let mut skipped: BTreeMap<HostName, Vec<SkippedTask>> = BTreeMap::new();
    for (step, task) in outstanding_undo(run, level) {
        if hosts.contains(&task.host) && group.primary == run.plan.old {
            let name = format!("Undo \"{}\"", run.name_of(step));
            skipped
                .entry(task.host.clone())
                .or_default()
                .push(SkippedTask { overwrites_data: false, ..to_skipped(name, step, &task) });
        }
    }
    skipped
}

fn to_skipped(name: String, step: &PlanStep, task: &TaskState) -> SkippedTask {
    SkippedTask {
        name,
        action: task.action.clone(),
        params: task.params.clone(),
        timeout: task.timeout,
        may_fail: step.on_failure == StepFailurePolicy::Continue,
        overwrites_data: step.overwrite.is_some(),
    }
}

/// Whether these steps concern replication that the coordinators manage. Running them later would be wrong.
fn is_repaired(group: &Group, tasks: &[SkippedTask], covers_server: bool) -> bool {
    let is_managed = |spec: &ActionSpec| spec.replica.is_some() || (covers_server && spec.acts_on_local_server());
    group.definition.replication.is_some() && tasks.iter().any(|task| is_managed(ActionSpec::of(&task.action)))
}
