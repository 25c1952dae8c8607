//! Models how the agent executes a task that it has accepted from a coordinator. It stands in for
//! `executor/attempt.rs`, `executor/raises.rs` and the scheduling in `executor.rs`.

use baton_agent_engine::{
    decide::{self, CrashRecoveryDecision, TaskStartDecision},
    ledger::{JournalChange, JournaledTaskState},
};
use baton_model::{
    ids::{RunId, TaskId},
    outcome::{DryRunObservation, TaskOutcome},
    time::Moment,
};

use super::{ActiveTaskState, DispatchModelHost, ModelHostOutput, ModelHostSettings, starts_service};
use crate::orders::{
    ActionEffectDetectability, DisabledDispatchSafeguard,
    message::{LeaderIdentity, ModelNetworkMessage},
    record::report,
};

impl DispatchModelHost {
    pub(super) fn try_start(&mut self, task: &TaskId, rules: ModelHostSettings, outputs: &mut Vec<ModelHostOutput>) {
        let Some(ActiveTaskState::Running { interrupted, superseded, cancelled }) = self.active.get(task).copied()
        else {
            return;
        };
        let observation = self.observe(task, rules);
        // In this model, an action is safe to repeat only if its effect can be observed.
        let repeatable = rules.actions == ActionEffectDetectability::Observed;
        if interrupted {
            match decide::recover(&observation, repeatable, false, !superseded && !cancelled) {
                CrashRecoveryDecision::Act => {}
                CrashRecoveryDecision::InPlace => return self.finish(task, TaskOutcome::Changed, outputs),
                CrashRecoveryDecision::NotDone => return self.finish(task, TaskOutcome::Failed, outputs),
                CrashRecoveryDecision::Unknown => return self.finish(task, TaskOutcome::Unknown, outputs),
            }
        } else {
            match decide::begin(&observation, repeatable, false, cancelled) {
                TaskStartDecision::Act => {}
                TaskStartDecision::InPlace => return self.finish(task, TaskOutcome::Unchanged, outputs),
                TaskStartDecision::Fenced => return self.finish(task, TaskOutcome::Refused, outputs),
                TaskStartDecision::ObservationFailed => return self.finish(task, TaskOutcome::Failed, outputs),
            }
        }
        let stale = self.is_stale(task, rules);
        // A task sent by a previous leader is stale. For a grace period after the leader change, the task waits instead
        // of being refused, because the new leader may still confirm it.
        if stale && self.grace_period {
            return;
        }
        if stale {
            return self.finish(task, TaskOutcome::Refused, outputs);
        }
        let order = self.order(task);
        outputs.push(ModelHostOutput::Began(task.clone(), order.fence.index));
        let started = JournaledTaskState::Started { order, received: Moment(0), started: Moment(0) };
        self.commit(vec![JournalChange::Task(task.clone(), started)]);
        self.active.insert(task.clone(), ActiveTaskState::Begun { cancelled: false });
    }

    fn observe(&self, task: &TaskId, rules: ModelHostSettings) -> DryRunObservation {
        match rules.actions {
            ActionEffectDetectability::Blind => DryRunObservation::CannotTell { why: String::new() },
            ActionEffectDetectability::Observed if Some(self.serves) == starts_service(task) => {
                DryRunObservation::InPlace { note: String::new() }
            }
            ActionEffectDetectability::Observed => DryRunObservation::Differs { change: String::new() },
        }
    }

    pub(super) fn act(&mut self, task: &TaskId, outputs: &mut Vec<ModelHostOutput>) {
        if !matches!(self.active.get(task), Some(ActiveTaskState::Begun { .. })) {
            return;
        }
        outputs.push(ModelHostOutput::Acted(task.clone(), self.order(task).fence.index));
        self.serves = starts_service(task).unwrap_or(self.serves);
        *self.effects.entry(task.clone()).or_default() += 1;
        self.active.insert(task.clone(), ActiveTaskState::Acted);
    }

    /// Ends a task whose action did not take effect. The reported outcome is "unknown" if the task was cancelled and
    /// the agent cannot observe the action's effect, and "failed" otherwise.
    pub(super) fn fail(&mut self, task: &TaskId, rules: ModelHostSettings, outputs: &mut Vec<ModelHostOutput>) {
        let cancelled = self.active.get(task) == Some(&ActiveTaskState::Begun { cancelled: true });
        let outcome = if cancelled && rules.actions == ActionEffectDetectability::Blind {
            TaskOutcome::Unknown
        } else {
            TaskOutcome::Failed
        };
        self.finish(task, outcome, outputs);
    }

    pub(super) fn finish(&mut self, task: &TaskId, outcome: TaskOutcome, outputs: &mut Vec<ModelHostOutput>) {
        let finished = JournaledTaskState::Finished { order: self.order(task), report: report(outcome) };
        self.commit(vec![JournalChange::Task(task.clone(), finished)]);
        self.active.remove(task);
        outputs.push(ModelHostOutput::Up(ModelNetworkMessage::Finished(task.clone(), outcome)));
    }

    pub(super) fn end_superseded(
        &mut self,
        matches_run: impl Fn(&RunId) -> bool,
        rules: ModelHostSettings,
        outputs: &mut Vec<ModelHostOutput>,
    ) {
        let open: Vec<TaskId> = self.open_tasks().filter(|task| matches_run(&task.run)).collect();
        for task in open.into_iter().filter(|task| self.is_stale(task, rules)).collect::<Vec<_>>() {
            let untouched = matches!(self.ledger.tasks.get(&task), Some(JournaledTaskState::Received { .. }));
            match self.active.get_mut(&task) {
                Some(ActiveTaskState::Running { cancelled, .. } | ActiveTaskState::Begun { cancelled }) => {
                    *cancelled = true
                }
                Some(ActiveTaskState::Acted) => {}
                None | Some(ActiveTaskState::Queued) if untouched => self.finish(&task, TaskOutcome::Refused, outputs),
                None | Some(ActiveTaskState::Queued) => drop(self.active.insert(task, ActiveTaskState::Queued)),
            }
        }
    }

    pub(super) fn acknowledge_fences(&mut self, rules: ModelHostSettings, outputs: &mut Vec<ModelHostOutput>) {
        let ledger = &self.ledger;
        let acknowledge_early = rules.switch == DisabledDispatchSafeguard::FenceAcknowledgedEarly;
        let acts = |(_, run, index): &(LeaderIdentity, RunId, u64)| {
            !acknowledge_early && decide::has_open_task_below(ledger, run, *index)
        };
        let (waiting, settled) = std::mem::take(&mut self.raises).into_iter().partition(acts);
        self.raises = waiting;
        for (leader_id, run, index) in settled {
            outputs.push(ModelHostOutput::Up(ModelNetworkMessage::Fenced {
                leader: leader_id,
                run,
                host: self.name.clone(),
                index,
            }));
        }
    }

    pub(super) fn start_queued(&mut self, rules: ModelHostSettings) {
        let queued: Vec<TaskId> = self
            .active
            .iter()
            .filter(|(_, alive)| **alive == ActiveTaskState::Queued)
            .map(|(task, _)| task.clone())
            .collect();
        for task in queued {
            let interrupted = match self.ledger.tasks.get(&task) {
                Some(JournaledTaskState::Received { .. }) => false,
                Some(JournaledTaskState::Started { .. }) => true,
                _ => {
                    self.active.remove(&task);
                    continue;
                }
            };
            let superseded = self.is_stale(&task, rules);
            let ledger = self.effective_ledger(rules);
            let waits = superseded && self.grace_period
                || self.waits_for_earlier(&task)
                || decide::waits_for_superseded(&ledger, &task, self.order(&task).fence)
                || (rules.switch != DisabledDispatchSafeguard::EarlierRunNotAwaited
                    && decide::open_task_of_earlier_run(&ledger, &task).is_some());
            if !waits {
                self.active.insert(task, ActiveTaskState::Running { interrupted, superseded, cancelled: superseded });
            }
        }
    }

    fn waits_for_earlier(&self, task: &TaskId) -> bool {
        self.open_tasks().any(|other| other.run == task.run && other.step == task.step && other.attempt < task.attempt)
    }
}
