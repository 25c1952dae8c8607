//! Records what an ended run leaves for operators: an automatic rollback, and steps skipped on unreachable hosts.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    ids::{HostName, RunId},
    plan::{OnFailure, SkippedTask, SkippedWork, Step, Unreachable, Work},
    runbook::CATCH_UP,
    view::Rollback,
};

use super::confirm_cause::within;
use crate::{
    progress::changes_host,
    state::{Group, Phase, Run, State, TaskState, TaskStatus, run::Verdict},
};

pub(super) fn record(state: &mut State, id: &RunId) {
    let Some((run, group)) = state.runs.get(id).zip(state.groups.get_mut(&id.group)) else { return };
    let at = run.ended.unwrap_or_default();
    if let Some(cause) = &run.rollback_cause {
        group.rollback =
            Some(Rollback { run: id.clone(), runbook: run.plan.runbook.clone(), at, cause: within(cause) });
    } else if run.phase == Phase::Succeeded {
        group.rollback = None;
    }
    // The cooldown separates role transfers. This automatic run made none.
    if !run.transferred && group.automatic.limited.as_ref().is_some_and(|limited| limited.by == *id) {
        group.automatic.fired = None;
    }
    if run.transferred || run.phase == Phase::Succeeded {
        forget_superseded(group, run);
        for (host, tasks) in skipped_tasks(run) {
            let member = run.plan.member_of(&host);
            // A detached or lost member comes back by its rejoin runbook.
            if member.as_ref().is_some_and(|member| group.standings.contains_key(member)) {
                continue;
            }
            let work =
                SkippedWork { run: id.clone(), since: at, transferred: run.transferred, member, tasks: Vec::new() };
            let pending = &mut group.skipped.entry(host).or_insert(work).tasks;
            pending.retain(|task| !tasks.contains(task));
            pending.extend(tasks);
        }
    }
}

/// Drops skipped work that would be wrong or needless after this run.
fn forget_superseded(group: &mut Group, run: &Run) {
    if run.transferred {
        return group.skipped.clear();
    }
    let is_catch_up = run.plan.runbook.as_str() == CATCH_UP;
    let is_done = |task: &&TaskState| is_catch_up || !matches!(task.status, TaskStatus::Skipped { .. });
    let changed: BTreeSet<&HostName> =
        changing_tasks(run).map(|(_, task)| task).filter(is_done).map(|task| &task.host).collect();
    let has_ended =
        |step: &&Step| run.steps.get(&step.id).is_some_and(|step| matches!(step.verdict, Verdict::Done { .. }));
    let rejoined = |member| {
        run.plan
            .steps()
            .filter(has_ended)
            .any(|step| matches!(&step.work, Work::Rejoin { member: back } if *back == member))
    };
    // Unrelated maintenance does not make up for a part of a role transfer.
    group.skipped.retain(|host, work| {
        let is_redone = changed.contains(host) && (is_catch_up || !work.transferred);
        !is_redone && !work.member.clone().is_some_and(rejoined)
    });
}

/// The tasks that were due and change their host, in the order of the plan.
fn changing_tasks(run: &Run) -> impl Iterator<Item = (&Step, &TaskState)> {
    let tasks = run.plan.steps().flat_map(|step| {
        run.steps.get(&step.id).into_iter().flat_map(|state| &state.tasks).map(move |task| (step, task))
    });
    tasks.filter(|(_, task)| task.attempt > 0 && changes_host(&task.action))
}

fn skipped_tasks(run: &Run) -> BTreeMap<HostName, Vec<SkippedTask>> {
    let mut skipped: BTreeMap<HostName, Vec<SkippedTask>> = BTreeMap::new();
    for (step, task) in changing_tasks(run) {
        let was_unreachable = step.unreachable == Unreachable::Skip
            && task.report.is_none()
            && matches!(task.status, TaskStatus::Skipped { .. });
        if was_unreachable || skipped.contains_key(&task.host) {
            skipped.entry(task.host.clone()).or_default().push(SkippedTask {
                name: run.name_of(step).to_owned(),
                action: task.action.clone(),
                params: task.params.clone(),
                timeout: task.timeout,
                may_fail: step.on_failure == OnFailure::Continue,
                overwrites_data: step.overwrite.is_some(),
            });
        }
    }
    skipped
}
