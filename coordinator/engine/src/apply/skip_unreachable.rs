//! Skips a host that a majority of coordinators cannot reach, if the step has `unreachable: skip`.
//!
//! A task that may be running is not skipped: its outcome would never be seen, and later steps would run concurrently
//! with it.

use baton_model::{ids::TaskId, outcome::Fault, plan::UnreachableHostPolicy};

use crate::{
    command::ProposalResult,
    progress,
    state::{ReplicatedState, TaskStatus},
};

use super::{LogApplyContext, with_run};

pub(super) fn skip(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &TaskId,
    evidence: &str,
    at_rest: bool,
) -> Result<ProposalResult, Fault> {
    if !state.runs.contains_key(&id.run) {
        return Ok(ProposalResult::Already);
    }
    with_run(state, &id.run, |state, run| {
        if run.source_step(&id.step).map(|step| step.unreachable) != Some(UnreachableHostPolicy::Skip) {
            return Ok(ProposalResult::Already);
        }
        let Some(task) = run.task_mut(id) else { return Ok(ProposalResult::Already) };
        if task.attempt != id.attempt || !matches!(task.status, TaskStatus::Due { .. }) {
            return Ok(ProposalResult::Already);
        }
        // Do not skip a task that was already sent and may still be running. If its host never reports, the task
        // expires with an unknown outcome.
        if task.dispatched && !at_rest {
            return Ok(ProposalResult::Already);
        }
        task.set(TaskStatus::Skipped { why: format!("unreachable: {evidence}") });
        run.record_event(context.author, format!("{id} skipped: {} is unreachable ({evidence})", id.host));
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}
