//! Lists the Raft log entries that the modelled leader may propose: agent reports, operator commands and timeouts.

use baton_engine::state::TaskStatus;
use baton_model::{ids::TaskId, plan::UnreachableHostPolicy};

use super::{DispatchModelState, TaskDispatchModel, message::ModelNetworkMessage, record::DispatchModelLogEntry};
use crate::procedure::group_name;

impl TaskDispatchModel {
    pub(super) fn proposals(&self, model_state: &DispatchModelState) -> Vec<DispatchModelLogEntry> {
        let record = self.records.get(model_state.committed);
        let leader_id = Self::current(model_state).id;
        let mut entries = Vec::new();
        for message in &model_state.sent {
            match &*self.messages.get(*message) {
                ModelNetworkMessage::Finished(task, outcome) => {
                    entries.push(DispatchModelLogEntry::Report(task.clone(), *outcome))
                }
                ModelNetworkMessage::Declined(task) => entries.push(DispatchModelLogEntry::Decline(task.clone())),
                ModelNetworkMessage::Fenced { leader: requester, run, host, index } if *requester == leader_id => {
                    entries.push(DispatchModelLogEntry::Fenced { run: run.clone(), host: host.clone(), index: *index });
                }
                ModelNetworkMessage::Fenced { .. } | ModelNetworkMessage::ToAgent { .. } => {}
            }
        }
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
        if model_state.budget.commands > 0 && self.extent.supersedes {
            // Every command in both runs gives too many states. The other scenarios cover commands in one run.
            entries.extend(is_supersedable.then(|| DispatchModelLogEntry::Abort(run.id.clone())));
        } else if model_state.budget.commands > 0 {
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
        if model_state.budget.skips > 0 {
            entries.extend(due.into_iter().map(DispatchModelLogEntry::SkipUnreachable));
        }
        if model_state.budget.expiries > 0 {
            for (step, state) in &run.steps {
                let open = |status: &TaskStatus| matches!(status, TaskStatus::Due { .. } | TaskStatus::Fencing { .. });
                let tasks = state.tasks.iter().filter(|task| open(&task.status));
                entries.extend(tasks.map(|task| DispatchModelLogEntry::Expire(run.task_id(step, task))));
            }
        }
        entries
    }
}
