//! Cancels running tasks when a coordinator advances the fencing token or starts a new run.
//!
//! The agent acknowledges the new token, or starts the new run, only after those tasks have finished.

use baton_model::ids::{RunId, TaskId};
use baton_proto::v1::from_agent::Message as Up;
use baton_wire::agent as wire;

use super::TaskExecutor;
use crate::{action::ProgressNote, decide, ledger::JournaledTaskState, state::journal::JournalError};

impl TaskExecutor {
    pub(super) fn advance_fence(
        &mut self,
        from: String,
        raised: wire::AdvanceFencingTokenRequest,
    ) -> Result<(), JournalError> {
        match decide::raise(self.journal.ledger(), &from, &raised.run, raised.fence) {
            Err(fault) => tracing::warn!(%fault, run = %raised.run, "fence advance rejected"),
            Ok(changes) => {
                self.journal.commit(changes)?;
                self.cancel_superseded(|run| *run == raised.run)?;
                self.pending_fence_advances.push((from, raised));
            }
        }
        Ok(())
    }

    /// Cancels unfinished tasks from earlier runs of the same group. The new `task` must wait until they have ended, so
    /// this also sends the coordinator a progress update that explains the delay.
    pub(super) fn cancel_earlier_runs(&mut self, task: &TaskId) -> Result<(), JournalError> {
        let Some(earlier_task) = decide::open_task_of_earlier_run(self.journal.ledger(), task).cloned() else {
            return Ok(());
        };
        tracing::warn!(%task, left = %earlier_task, "cancelling a task of an earlier run that is still running");
        let note = format!("waiting to cancel {earlier_task}, which is still running from an earlier run");
        self.send_progress(task, ProgressNote { note, percent: None });
        self.cancel_superseded(|run| run.group == task.run.group && run.number < task.run.number)
    }

    /// Cancels tasks that may no longer start, because their fencing token is outdated or their run has finished. Only
    /// runs accepted by `matches_run` are considered. Queued tasks finish immediately; running tasks are asked to stop.
    pub(super) fn cancel_superseded(&mut self, matches_run: impl Fn(&RunId) -> bool) -> Result<(), JournalError> {
        let ledger = self.journal.ledger();
        let stale: Vec<(TaskId, bool)> = (ledger.tasks.iter())
            .filter(|(task, entry)| entry.is_open() && matches_run(&task.run))
            .filter(|(task, entry)| {
                entry.order().is_some_and(|order| decide::may_begin(ledger, task, order.fence).is_err())
            })
            .map(|(task, entry)| (task.clone(), matches!(entry, JournaledTaskState::Received { .. })))
            .collect();
        for (task, untouched) in stale {
            if let Some(cancel) = self.cancels.get(&task) {
                cancel.cancel();
            } else if untouched {
                self.queue.retain(|queued| *queued != task);
                let report = self.not_started_report(&task);
                self.finish(task, report)?;
            } else if !self.queue.contains(&task) {
                // The task was started before the agent restarted. Queue it, so that the agent checks whether it took
                // effect before acknowledging the new fencing token.
                self.queue.push_back(task);
            }
        }
        Ok(())
    }

    /// Acknowledges each request to advance the fencing token, once no task with an older token is running. The
    /// acknowledgement carries the requested Raft log index, even if the agent has seen a higher one since.
    pub(super) fn acknowledge_fences(&mut self) {
        let ledger = self.journal.ledger();
        let (waiting, settled) = std::mem::take(&mut self.pending_fence_advances)
            .into_iter()
            .partition(|(_, raised)| decide::has_open_task_below(ledger, &raised.run, raised.fence.index));
        self.pending_fence_advances = waiting;
        for (from, wire::AdvanceFencingTokenRequest { request, fence, .. }) in settled {
            let (leader_term, index) = (fence.leader_term(), fence.index);
            let answer = wire::FenceAcknowledgement { request, term: leader_term, index, open_tasks: Vec::new() };
            self.send(&from, Up::Acknowledged(wire::acknowledged(&answer)));
        }
    }
}
