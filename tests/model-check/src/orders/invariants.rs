//! Detects fencing violations. Each action on a host is checked against the committed state, both when the action
//! starts and when it takes effect.
//!
//! No modelled agent or leader uses this check, because it relies on global knowledge that they lack.

use baton_model::ids::TaskId;

use super::record::DispatchModelCommittedState;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct FencingViolations {
    /// Whether an action started on a host because of a log entry that was never committed.
    pub without_authority: bool,
    /// Whether an action started or took effect on a host that had already acknowledged a newer fencing token.
    pub below_a_fence: bool,
    /// Whether an action started or took effect for a task attempt that was already known to be finished or superseded.
    pub after_finish: bool,
    /// Whether a task of a superseded run started or took effect after the failover had moved the role.
    pub after_supersession: bool,
}

impl FencingViolations {
    pub fn began(&mut self, record: &DispatchModelCommittedState, task: &TaskId, index: u64) {
        self.without_authority |= !record.authorized_orders.contains(&(task.clone(), index));
        self.acted(record, task, index);
    }

    pub fn acted(&mut self, record: &DispatchModelCommittedState, task: &TaskId, index: u64) {
        let fenced = record.fenced.get(&(task.run.clone(), task.host.clone()));
        self.below_a_fence |= fenced.is_some_and(|fenced| index < *fenced);
        self.after_finish |= record.is_known_finished(task);
        self.after_supersession |= record.is_overtaken(task);
    }
}
