//! Handles a host's acknowledgement of a new fencing token.
//!
//! If a task may still be running when an operator asks to retry, skip or abort, the coordinator first issues a new
//! token. The host acknowledges once it has stored the token and has no older task running. Only then does the
//! operator's command take effect.

use baton_model::{
    ids::{HostName, RunId, StepId},
    outcome::{Fault, TaskOutcome},
};

use crate::{
    command::ProposalResult,
    progress,
    state::{ReplicatedState, TaskStatus, run::ActionAfterTaskCancellation},
};

use super::{LogApplyContext, with_run_if_known};

pub(super) fn acknowledge(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
    host: &HostName,
    acknowledged: u64,
) -> Result<ProposalResult, Fault> {
    with_run_if_known(state, id, |state, run| {
        let waiting: Vec<(StepId, ActionAfterTaskCancellation)> = run
            .steps
            .iter()
            .flat_map(|(step, state)| state.tasks.iter().map(move |task| (step, task)))
            .filter(|(_, task)| task.host == *host)
            .filter_map(|(step, task)| match &task.status {
                TaskStatus::Fencing { index, intent, .. } if *index <= acknowledged => {
                    Some((step.clone(), intent.clone()))
                }
                _ => None,
            })
            .collect();
        if waiting.is_empty() {
            return Ok(ProposalResult::Already);
        }
        for (step, intent) in waiting {
            match intent {
                // Only queue the task here. It starts when the run continues and the step's `parallel` limit allows it.
                ActionAfterTaskCancellation::Retry => progress::set_task_status(run, &step, host, TaskStatus::Pending),
                ActionAfterTaskCancellation::Skip { why } => {
                    progress::set_task_status(run, &step, host, TaskStatus::Skipped { why })
                }
                // The run is being aborted, and the task was cancelled before it reported an outcome.
                ActionAfterTaskCancellation::Abort => {
                    progress::set_task_status(run, &step, host, TaskStatus::Ended { outcome: TaskOutcome::Unknown })
                }
            }
        }
        run.record_event(context.author, format!("{host} acknowledged fence {acknowledged}"));
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}
