//! Skips a host that a majority of coordinators cannot reach: in a step with `unreachable: skip`, in an undo, and where an
//! abort or a skip waits for the host to cancel a task.
//!
//! Otherwise a task that may be running is not skipped: its outcome would never be seen, and later steps would run
//! concurrently with it.

use baton_model::{
    action::Capability,
    ids::TaskId,
    outcome::{Fault, TaskOutcome},
    plan::UnreachableHostPolicy,
};

use super::{LogApplyContext, with_run_if_known};
use crate::{
    command::ProposalResult,
    due::can_give_up,
    lease, progress,
    state::{
        ReplicatedState, Run, TaskStatus,
        run::{ActionAfterTaskCancellation, is_undo},
    },
};

pub(super) fn skip(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &TaskId,
    evidence: &str,
    at_rest: bool,
) -> Result<ProposalResult, Fault> {
    with_run_if_known(state, &id.run, |state, run| {
        let is_skippable =
            run.source_step(&id.step).is_some_and(|step| step.unreachable == UnreachableHostPolicy::Skip);
        let needs_operator = may_leave_second_writer(state, run, id);
        let Some(task) = run.task_mut(id).filter(|task| task.attempt == id.attempt) else {
            return Ok(ProposalResult::Already);
        };
        let is_decided = can_give_up(&id.step, task, state.level);
        let (status, verb) = match &task.status {
            TaskStatus::Fencing { intent: ActionAfterTaskCancellation::Skip { why }, .. } if is_decided => {
                (TaskStatus::Skipped { why: why.clone() }, "skipped")
            }
            TaskStatus::Fencing { .. } if is_decided => {
                (TaskStatus::Ended { outcome: TaskOutcome::Unknown }, "unknown")
            }
            TaskStatus::Due { .. } if is_decided && needs_operator => {
                (TaskStatus::Ended { outcome: TaskOutcome::Unknown }, "unknown")
            }
            TaskStatus::Due { .. } if is_decided || (is_skippable && (!task.dispatched || at_rest)) => {
                (TaskStatus::Skipped { why: format!("unreachable: {evidence}") }, "skipped")
            }
            _ => return Ok(ProposalResult::Already),
        };
        task.set(status);
        run.record_event(context.author, format!("{id} {verb}: {} is unreachable ({evidence})", id.host));
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}

/// Whether this undo task may stop a writer that no lease fences, before a later undo action starts the old one again.
/// With a `replication` section, the target does not write before the role transfer.
fn may_leave_second_writer(state: &ReplicatedState, run: &Run, id: &TaskId) -> bool {
    let task = run.steps.get(&id.step).and_then(|step| step.tasks.iter().find(|task| task.host == id.host));
    let Some((group, task)) = state.groups.get(&run.id.group).zip(task) else { return false };
    let (spec, is_target) = (task.spec(), run.plan.member_of(&id.host) == run.plan.new);
    let stops = spec.has_any(&[Capability::StopsService, Capability::StopsServer]);
    let may_demote = is_target && progress::changes_host(task) && !spec.has(Capability::StartsService);
    is_undo(&id.step)
        && (stops || may_demote)
        && run.plan.transfer_stage().is_some()
        && group.definition.replication.is_none()
        && !lease::lease_holders(group).any(|holder| *holder == id.host)
}
