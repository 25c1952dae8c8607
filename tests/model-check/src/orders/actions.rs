//! Lists what can happen in a state: deliveries of messages, steps of a host, operator commands and timeouts.

use std::sync::Arc;

use baton_engine::state::TaskStatus;
use baton_model::{ids::TaskId, plan::UnreachableHostPolicy};

use super::{
    DispatchModelAction, DispatchModelEventLimits, DispatchModelState, TaskDispatchModel,
    host::DispatchModelHostAction,
    message::{LeaderIdentity, ModelNetworkMessage},
    record::DispatchModelLogEntry,
};
use crate::{
    interned::MemoCache,
    procedure::{group_name, host_name},
};

#[derive(Debug, Default)]
pub(super) struct ActionCaches {
    by_message: MemoCache<(u32, LeaderIdentity), Option<DispatchModelAction>>,
    by_host: MemoCache<u32, Arc<[u32]>>,
    by_record: MemoCache<(u32, DispatchModelEventLimits), Arc<[u32]>>,
}

impl TaskDispatchModel {
    /// The action that delivers this message, if its receiver can take it now.
    pub(super) fn delivery(&self, state: &DispatchModelState, message: u32) -> Option<DispatchModelAction> {
        let current = Self::current(state).id;
        let action = self.enabled.by_message.get_or_compute(&(message, current), || {
            let message = (*self.messages.get(message)).clone();
            let entry = match message {
                ModelNetworkMessage::ToAgent { ref host, .. } => {
                    let number = usize::from(*host != host_name(0));
                    let step = self.steps.intern(DispatchModelHostAction::Receive(message));
                    return Some(DispatchModelAction::Host(number, step));
                }
                ModelNetworkMessage::Finished(task, outcome) => DispatchModelLogEntry::Report(task, outcome),
                ModelNetworkMessage::Declined(task) => DispatchModelLogEntry::Decline(task),
                ModelNetworkMessage::Fenced { leader, .. } if leader != current => return None,
                ModelNetworkMessage::Fenced { run, host, index, .. } => {
                    DispatchModelLogEntry::Fenced { run, host, index }
                }
            };
            Some(DispatchModelAction::Propose(self.entries.intern(entry)))
        });
        action.filter(|action| state.proposed.is_none() || matches!(action, DispatchModelAction::Host(..)))
    }

    /// The steps that a host can take without a message.
    pub(super) fn own_steps(&self, host: u32) -> Arc<[u32]> {
        self.enabled.by_host.get_or_compute(&host, || {
            let host = self.hosts.get(host);
            let can_crash = self.extent.budget.faults > 0 && host.has_volatile_state();
            let steps = host.own_steps().into_iter().chain(can_crash.then_some(DispatchModelHostAction::Crash));
            steps.map(|step| self.steps.intern(step)).collect()
        })
    }

    /// The log entries that the leader can propose without a message.
    pub(super) fn own_proposals(&self, state: &DispatchModelState) -> Arc<[u32]> {
        self.enabled.by_record.get_or_compute(&(state.committed, state.budget), || {
            let entries = self.list_proposals(state.committed, state.budget);
            entries.into_iter().map(|entry| self.entries.intern(entry)).collect()
        })
    }

    fn list_proposals(&self, record: u32, budget: DispatchModelEventLimits) -> Vec<DispatchModelLogEntry> {
        let record = self.records.get(record);
        let mut entries = Vec::new();
        let Some(run) = record.state.open_run(&group_name()) else {
            if record.state.groups[&group_name()].last_run < self.extent.runs {
                entries.push(DispatchModelLogEntry::Start);
            }
            return entries;
        };
        let is_supersedable = self.extent.supersedes && run.id.number < self.extent.runs;
        if is_supersedable {
            entries.push(DispatchModelLogEntry::Supersede);
        }
        if budget.commands > 0 && self.extent.supersedes {
            // Every command in both runs gives too many states. The other scenarios cover commands in one run.
            entries.extend(is_supersedable.then(|| DispatchModelLogEntry::Abort(run.id.clone())));
        } else if budget.commands > 0 {
            entries.extend([
                DispatchModelLogEntry::Abort(run.id.clone()),
                DispatchModelLogEntry::Retry(run.id.clone()),
                DispatchModelLogEntry::Resume(run.id.clone()),
            ]);
            entries
                .extend(run.current_steps().into_iter().map(|step| DispatchModelLogEntry::Skip(run.id.clone(), step)));
        }
        let due = run.steps.iter().flat_map(|(step, state)| state.tasks.iter().map(move |task| (step, task)));
        let due: Vec<TaskId> = due
            .filter(|(_, task)| matches!(task.status, TaskStatus::Due { .. }))
            .map(|(step, task)| run.task_id(step, task))
            .collect();
        let is_skippable = |task: &&TaskId| {
            run.source_step(&task.step).is_some_and(|step| step.unreachable == UnreachableHostPolicy::Skip)
        };
        entries.extend(due.iter().filter(is_skippable).cloned().map(DispatchModelLogEntry::Dispatch));
        // Allow any task to be skipped because of an unreachable host, even if the host is in fact reachable. The
        // leader's knowledge of which hosts are reachable can be stale.
        if budget.skips > 0 {
            entries.extend(due.into_iter().map(DispatchModelLogEntry::SkipUnreachable));
        }
        if budget.expiries > 0 {
            for (step, state) in &run.steps {
                let open = |status: &TaskStatus| matches!(status, TaskStatus::Due { .. } | TaskStatus::Fencing { .. });
                let tasks = state.tasks.iter().filter(|task| open(&task.status));
                entries.extend(tasks.map(|task| DispatchModelLogEntry::Expire(run.task_id(step, task))));
            }
        }
        entries
    }
}
