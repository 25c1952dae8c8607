//! Records that tasks are about to be sent to their hosts, and so may be running from now on. This is needed only for
//! steps that skip unreachable hosts (`unreachable: skip`), and for tasks that a repair must not repeat.

use baton_model::{ids::TaskId, outcome::Fault};

use crate::{
    command::ProposalResult,
    state::{ReplicatedState, TaskStatus},
};

pub(super) fn record(state: &mut ReplicatedState, tasks: &[TaskId]) -> Result<ProposalResult, Fault> {
    let mut answer = ProposalResult::Already;
    for id in tasks {
        let Some(task) = state.runs.get_mut(&id.run).and_then(|run| run.task_mut(id)) else { continue };
        if task.attempt == id.attempt && matches!(task.status, TaskStatus::Due { .. }) && !task.dispatched {
            task.dispatched = true;
            answer = ProposalResult::Done;
        }
    }
    Ok(answer)
}
