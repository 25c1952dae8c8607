//! Expires a task that has not reported by its deadline plus a grace period. Its outcome is unknown: neither success
//! nor failure.

use baton_model::{
    ids::TaskId,
    outcome::{Fault, TaskOutcome, TaskReport},
    time::Moment,
};

use crate::{
    command::ProposalResult,
    due,
    level::FeatureLevel,
    progress,
    state::{ReplicatedState, TaskState, TaskStatus},
};

use super::{LogApplyContext, with_run_if_known};

pub(super) fn expire(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &TaskId,
) -> Result<ProposalResult, Fault> {
    with_run_if_known(state, &id.run, |state, run| {
        let now = context.author.when;
        let is_finished = run.phase.is_finished();
        let mut tasks = run.steps.get(&id.step).into_iter().flat_map(|step| &step.tasks);
        let is_optional =
            tasks.any(|task| task.host == id.host && progress::can_expire_early(state, run, &id.step, task));
        let Some(task) = run.task_mut(id) else { return Ok(ProposalResult::Already) };
        // Check that the deadline has really passed, using the timestamp of this Raft log entry. The leader that
        // proposed the expiry may have a clock that is ahead of the clock that recorded the task's start.
        if is_finished
            || task.attempt != id.attempt
            || (!is_optional && due::expiry_deadline(task, state.level).is_none_or(|at| now < at))
        {
            return Ok(ProposalResult::Already);
        }
        let mut report = timeout_report(id, task, state.level, now);
        if is_optional {
            report.summary = format!("{} does not respond, so the run continues without it", id.host);
            report.fault = Some(Fault::new(btn::HOST_UNREACHABLE, report.summary.clone(), "Check the host."));
        }
        let summary = report.summary.clone();
        task.set(TaskStatus::Ended { outcome: TaskOutcome::Unknown });
        task.report = Some(report);
        run.record_event(context.author, format!("{id} unknown: {summary}"));
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}

/// Builds the report for an attempt that timed out without a response.
fn timeout_report(id: &TaskId, task: &TaskState, level: FeatureLevel, now: Moment) -> TaskReport {
    let (since, waited) = match &task.status {
        TaskStatus::Fencing { since, .. } => {
            (*since, format!("its host did not acknowledge the fence within {}", due::FENCE_TIMEOUT))
        }
        TaskStatus::Due { not_before, .. } => (
            *not_before,
            format!(
                "no report within the timeout of {timeout} plus a grace period of {grace}",
                timeout = task.timeout,
                grace = due::grace(task, level)
            ),
        ),
        TaskStatus::Pending | TaskStatus::Ended { .. } | TaskStatus::Skipped { .. } => (now, String::new()),
    };
    let fault = Fault::new(
        btn::TASK_EXPIRED,
        format!("{host}: {waited}; the outcome is unknown.", host = id.host),
        format!(
            "Check the host. Then run \"baton retry {run}\", which checks the current state first, or \
                 \"baton skip {run} {step} --reason …\".",
            run = id.run,
            step = id.step
        ),
    );
    TaskReport {
        outcome: TaskOutcome::Unknown,
        summary: waited,
        fault: Some(fault),
        output: Default::default(),
        data: serde_json::Value::Null,
        attachments: Vec::new(),
        started: since,
        ended: now,
    }
}
