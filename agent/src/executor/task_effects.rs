//! Tells the fencing supervisor about the tasks that stop or promote its components.

use baton_model::{
    action::{ActionSpec, Capability, ReplicaOperation},
    assignment::{HostRole, StopAction},
    ids::TaskId,
    order::TaskOrder,
};

use super::TaskExecutor;

fn may_promote(order: &TaskOrder) -> bool {
    let spec = ActionSpec::of(&order.action);
    matches!(spec.replica, Some(ReplicaOperation::Promote | ReplicaOperation::ForcePromote))
        || (spec.has(Capability::StartsServer) && order.params["role"] == "primary")
}

impl TaskExecutor {
    pub(super) fn record_task_evidence(&self, task: &TaskId, order: &TaskOrder) {
        let action = StopAction { action: order.action.clone(), params: order.params.clone() };
        self.options.host_state.record_evidence(|state, _| state.record_task(&task.run.group, &action));
    }

    /// Keeps the host from counting as stopped during a promotion, and cancels that if the host must give up the role.
    pub(super) fn track_promotions(&self) {
        let ledger = self.journal.ledger();
        let is_promotion =
            |task: &&TaskId| ledger.tasks.get(*task).and_then(|entry| entry.order()).is_some_and(may_promote);
        let promotions: Vec<&TaskId> = self.cancels.keys().chain(&self.queue).filter(is_promotion).collect();
        self.options.host_state.set_promoting(promotions.iter().map(|task| task.run.group.clone()).collect());

        for task in promotions {
            let is_yielding = ledger.assigned.of(&task.run.group).is_some_and(|own| own.part == HostRole::Yielding);
            if let Some(cancel) = self.cancels.get(task).filter(|_| is_yielding) {
                cancel.cancel();
            }
        }
    }
}
