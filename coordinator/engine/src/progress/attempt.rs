//! Starts and cancels task attempts, and maintains each task's fencing index (the Raft log index in its fencing token).
//!
//! An agent rejects a task whose fencing index is lower than one it has seen, so the index must never decrease. All
//! code that starts or cancels a task therefore goes through this module.

use std::collections::BTreeSet;

use baton_model::{
    author::ChangeAuthor,
    ids::{HostName, StepId},
    outcome::TaskOutcome,
    plan::PlanStep,
    time::Moment,
};

use crate::state::{
    Run, TaskState, TaskStatus,
    run::{ActionAfterTaskCancellation, StepStatus},
};

/// Whether the step's `retry` setting allows another attempt. Attempts before an operator's last retry do not count.
pub(super) fn can_retry(step: &PlanStep, task: &TaskState) -> bool {
    task.status == TaskStatus::Ended { outcome: TaskOutcome::Failed }
        && task.attempt.saturating_sub(task.spent) < step.retry.attempts
}

/// Applies the step's `retry` setting: a task that definitely failed gets another attempt.
pub(super) fn retry_failed(run: &mut Run, step: &PlanStep, author: &ChangeAuthor, index: u64) {
    let retry_hosts: BTreeSet<HostName> = run.steps.get(&step.id).map_or(BTreeSet::new(), |state| {
        state.tasks.iter().filter(|task| can_retry(step, task)).map(|task| task.host.clone()).collect()
    });
    new_attempts(run, &step.id, &retry_hosts, author.when.plus(step.retry.delay), index);
    for host in retry_hosts {
        run.record_event(
            author,
            format!("retrying step {step} on {host} in {delay}", step = step.id, delay = step.retry.delay),
        );
    }
}

/// Schedules pending tasks to be sent to their hosts, up to the step's `parallel` limit.
pub(super) fn start_pending(run: &mut Run, step: &StepId, parallel: Option<u32>, now: Moment, index: u64) {
    let limit = parallel.map_or(usize::MAX, |limit| limit as usize);
    let Some(state) = run.steps.get(step) else { return };
    if state.verdict != StepStatus::Open || state.began.is_none() {
        return;
    }
    let running =
        state.tasks.iter().filter(|task| !task.status.is_finished() && task.status != TaskStatus::Pending).count();
    let next: BTreeSet<HostName> = state
        .tasks
        .iter()
        .filter(|task| task.status == TaskStatus::Pending)
        .take(limit.saturating_sub(running))
        .map(|task| task.host.clone())
        .collect();
    new_attempts(run, step, &next, now, index);
}

/// Starts another attempt of the step's task on each of `hosts`, with `index` as its fencing token. The run's other
/// unfinished tasks on these hosts get the same token, or the agents would reject them as stale.
fn new_attempts(run: &mut Run, step: &StepId, hosts: &BTreeSet<HostName>, not_before: Moment, index: u64) {
    if hosts.is_empty() {
        return;
    }
    raise_open_orders(run, hosts, index);
    let Some(state) = run.steps.get_mut(step) else { return };
    for task in state.tasks.iter_mut().filter(|task| hosts.contains(&task.host)) {
        task.set(TaskStatus::Due { index, since: not_before, not_before });
        task.attempt += 1;
        task.dispatched = false;
    }
}

/// Raises the fence index of every unfinished task on these hosts to `index`.
fn raise_open_orders(run: &mut Run, hosts: &BTreeSet<HostName>, index: u64) {
    run.mark = index;
    for task in run.steps.values_mut().flat_map(|state| &mut state.tasks) {
        if let TaskStatus::Due { index: fence_index, .. } = &mut task.status
            && hosts.contains(&task.host)
        {
            *fence_index = index;
        }
    }
}

/// Asks each given host to acknowledge a new fencing token, which cancels its task of `step`. The retry, skip or abort
/// in `intent` takes effect once the host has acknowledged.
pub(crate) fn fence(
    run: &mut Run,
    step: &StepId,
    hosts: &BTreeSet<HostName>,
    intent: &ActionAfterTaskCancellation,
    now: Moment,
    index: u64,
) {
    if hosts.is_empty() {
        return;
    }
    for task in run.steps.get_mut(step).into_iter().flat_map(|state| &mut state.tasks) {
        if hosts.contains(&task.host) {
            task.set(TaskStatus::Fencing { index, since: now, intent: intent.clone() });
        }
    }
    // The new fencing token must cancel only this step's tasks. Give the same token to other steps' tasks on these
    // hosts, or the hosts would reject them as stale too.
    raise_open_orders(run, hosts, index);
}

pub(crate) fn set_task_status(run: &mut Run, step: &StepId, host: &HostName, status: TaskStatus) {
    if let Some(task) = run.steps.get_mut(step).and_then(|state| state.task_mut(host)) {
        task.set(status);
    }
}
