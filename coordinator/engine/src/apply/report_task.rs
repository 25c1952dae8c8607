//! Handles an agent's report of a task's outcome, or its refusal to run the task.
//!
//! A report for an obsolete attempt changes nothing, but is acknowledged so that the agent can discard it.

use baton_model::{
    ids::TaskId,
    outcome::{DATA_BYTES_MAX, Fault, OUTPUT_BYTES_MAX, TaskOutcome, TaskReport},
};

use crate::{
    command::ProposalResult,
    level::{FeatureLevel, GatedClusterFeature},
    progress,
    state::{ReplicatedState, Run, RunPhase, TaskStatus, run::ActionAfterTaskCancellation},
};

use super::{LogApplyContext, with_run};

/// Whether a report of this task can still change anything.
pub(super) fn is_awaited(state: &ReplicatedState, id: &TaskId) -> bool {
    let run = state.runs.get(&id.run).filter(|run| !run.phase.is_finished());
    let task = run.and_then(|run| run.task(id)).filter(|task| task.attempt == id.attempt);
    task.is_some_and(|task| match &task.status {
        TaskStatus::Due { .. } | TaskStatus::Fencing { .. } => true,
        TaskStatus::Ended { outcome } => *outcome == TaskOutcome::Unknown,
        TaskStatus::Pending | TaskStatus::Skipped { .. } => false,
    })
}

pub(super) fn report(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &TaskId,
    report: &TaskReport,
) -> Result<ProposalResult, Fault> {
    if !state.runs.contains_key(&id.run) {
        return Ok(ProposalResult::Already);
    }
    check_size(report)?;
    with_run(state, &id.run, |state, run| {
        let is_finished = run.phase.is_finished();
        // If the host found the task's work already done, its report has no result data. Use the data that the same
        // task produced in an earlier run.
        let previous_data = progress::previous_result(state, run, id, report);
        let Some((position, task)) = run.task_at_mut(id) else { return Ok(ProposalResult::Already) };
        let was_due = matches!(task.status, TaskStatus::Due { .. });
        let was_unknown = task.status == TaskStatus::Ended { outcome: TaskOutcome::Unknown };
        if is_finished || task.attempt != id.attempt {
            return Ok(ProposalResult::Already);
        }
        let ended = TaskStatus::Ended { outcome: report.outcome };
        let next = match &task.status {
            TaskStatus::Due { .. } => Some(ended),
            // An operator asked to retry, skip or abort, and that request is waiting for the host to stop this task. A
            // report with a known outcome proves that the task has stopped, so the wait can end.
            TaskStatus::Fencing { intent, .. } => match (intent, report.outcome) {
                (ActionAfterTaskCancellation::Abort, _) | (_, TaskOutcome::Unchanged | TaskOutcome::Changed) => {
                    Some(ended)
                }
                (ActionAfterTaskCancellation::Retry, TaskOutcome::Failed | TaskOutcome::Refused) => {
                    Some(TaskStatus::Pending)
                }
                (ActionAfterTaskCancellation::Skip { why: reason }, TaskOutcome::Failed | TaskOutcome::Refused) => {
                    Some(TaskStatus::Skipped { why: reason.clone() })
                }
                // The task may still be running, so the retry or skip must keep waiting until the host acknowledges the
                // new fencing token.
                (
                    ActionAfterTaskCancellation::Retry | ActionAfterTaskCancellation::Skip { .. },
                    TaskOutcome::Unknown,
                ) => None,
            },
            // The task's outcome was recorded as unknown. This late report replaces it with the reported outcome.
            TaskStatus::Ended { outcome: TaskOutcome::Unknown } => Some(ended),
            TaskStatus::Pending | TaskStatus::Ended { .. } | TaskStatus::Skipped { .. } => {
                return Ok(ProposalResult::Already);
            }
        };
        if report.outcome == TaskOutcome::Unknown && task.report.as_ref() == Some(report) {
            return Ok(ProposalResult::Already);
        }
        if let Some(next) = next {
            task.set(next);
        }
        let mut stored = report.clone();
        if let Some(previous_data) = previous_data {
            stored.data = previous_data;
        }
        task.report = Some(stored);
        progress::discard_permits::record_report(state, run, id, report);
        if report.outcome.is_success() {
            progress::record_replica_report(state, run, id, &report.data, context.author.when);
            progress::pause_if_stopped(state, run, id, context.author.when);
        } else {
            let reason = report.fault.as_ref().map_or_else(|| report.summary.clone(), ToString::to_string);
            run.record_event(context.author, format!("{id} {}: {reason}", report.outcome.as_str()));
        }
        if was_due && report.outcome.is_success() && progress::has_outstanding_tasks(run, &id.step, position) {
            debug_assert!(
                progress::advance_is_noop(state, run, context.author, context.index),
                "{id}: something did follow"
            );
            return Ok(ProposalResult::Done);
        }
        progress::advance(state, run, context.author, context.index);
        if was_unknown && report.outcome.is_success() && state.level.has(GatedClusterFeature::DetailedHistory) {
            update_halt_reason(run, id, report.outcome, state.level);
        }
        Ok(ProposalResult::Done)
    })
}

/// Changes a halted run's reason to say that it can be resumed, if a late task report shows that nothing blocks the run
/// any more. The run stays halted until an operator resumes it.
fn update_halt_reason(run: &mut Run, id: &TaskId, outcome: TaskOutcome, level: FeatureLevel) {
    let is_blocked = progress::is_blocked(run, level);
    if let RunPhase::Halted { why: reason } | RunPhase::AbortHalted { why: reason } = &mut run.phase
        && !is_blocked
    {
        *reason = format!("the run can be resumed: a late report shows {id} as {outcome}", outcome = outcome.as_str());
    }
}

pub(super) fn decline(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &TaskId,
    fault: &Fault,
) -> Result<ProposalResult, Fault> {
    let now = context.author.when;
    report(
        state,
        context,
        id,
        &TaskReport {
            outcome: TaskOutcome::Refused,
            summary: "the agent rejected the order; nothing was changed".to_owned(),
            fault: Some(fault.clone()),
            output: Default::default(),
            data: serde_json::Value::Null,
            attachments: Vec::new(),
            started: now,
            ended: now,
        },
    )
}

/// Rejects an oversized task report, to keep the replicated state small. Agents truncate their reports, so an oversized
/// report indicates a bug.
fn check_size(report: &TaskReport) -> Result<(), Fault> {
    let output = report.output.head.len() + report.output.tail.len();
    let data = report.data.to_string().len();
    let rest = report.summary.len() + report.fault.as_ref().map_or(0, |fault| fault.message.len() + fault.remedy.len());
    if output > OUTPUT_BYTES_MAX || data > DATA_BYTES_MAX || rest > OUTPUT_BYTES_MAX || report.attachments.len() > 64 {
        return Err(Fault::new(
            btn::REPORT_TOO_LARGE,
            format!(
                "the report is too large: {output} bytes of output, {data} of data, {rest} of summary and fault, {} attachments.",
                report.attachments.len()
            ),
            "Check the agent's version: agents truncate each part to 16 KiB and send at most 64 attachments.",
        ));
    }
    Ok(())
}
