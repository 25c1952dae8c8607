//! Tracks which tasks each host has received in its current session. A task that a host has not received must be sent
//! again.
//!
//! In a group with a lease, a task that the host received in an earlier session must be sent again too. The agent
//! refuses to start a task that arrived before the agent restarted or lost contact with the leader. Such a task is
//! resent even if the run has halted, because a halted run still waits for the tasks that hosts already have.

use std::collections::HashMap;

use baton_model::ids::{HostName, TaskId};

use crate::agents::sessions::SessionId;

/// Placeholder for the Raft log index in a task's fencing token. It means that the host received the task in an earlier
/// session. 0 is never a real log index.
const INDEX_FROM_EARLIER_SESSION: u64 = 0;

/// The tasks that have been sent to each host during one leader term.
#[derive(Default)]
pub struct SentTaskOrders {
    hosts: HashMap<HostName, SessionTaskOrders>,
}

struct SessionTaskOrders {
    session: SessionId,
    /// The sent tasks, each with the Raft log index in its fencing token.
    tasks: HashMap<TaskId, u64>,
}

impl SentTaskOrders {
    /// Records the tasks that the host still has from earlier sessions. The host lists them when it acknowledges the
    /// leader term.
    pub fn record_open_tasks(&mut self, host: HostName, session: SessionId, open: Vec<TaskId>) {
        let tasks = open.into_iter().map(|task| (task, INDEX_FROM_EARLIER_SESSION)).collect();
        self.hosts.insert(host, SessionTaskOrders { session, tasks });
    }

    /// Forgets the tasks sent to the host in earlier sessions, because its new session has received nothing yet.
    pub fn open(&mut self, host: &HostName, session: SessionId) {
        if self.hosts.get(host).is_some_and(|orders| orders.session != session) {
            self.hosts.remove(host);
        }
    }

    /// Forgets the tasks sent in a session that has closed, because the last ones may not have arrived.
    pub fn close(&mut self, host: &HostName, session: SessionId) {
        if self.hosts.get(host).is_some_and(|orders| orders.session == session) {
            self.hosts.remove(host);
        }
    }

    /// Records that a task was sent. `index` is the Raft log entry that made the task ready to run.
    pub fn record_sent(&mut self, task: TaskId, session: SessionId, index: u64) {
        let new = || SessionTaskOrders { session, tasks: HashMap::new() };
        let orders = self.hosts.entry(task.host.clone()).or_insert_with(new);
        if orders.session != session {
            *orders = new();
        }
        // Forget the tasks of the group's earlier runs, to bound memory. A group has only one active run at a time, and
        // a session may last for months.
        orders.tasks.retain(|known, _| known.run.group != task.run.group || known.run.number >= task.run.number);
        orders.tasks.insert(task, index);
    }

    /// Returns the Raft log index in the fencing token that was sent with this task. Returns `None` if the task's host
    /// is not known to have received it.
    pub fn fence_index(&self, task: &TaskId) -> Option<u64> {
        self.hosts.get(&task.host)?.tasks.get(task).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_sent_in_earlier_session_is_marked_for_resend() {
        let task: TaskId =
            serde_json::from_value(serde_json::json!({ "run": "g-1", "step": "1", "host": "h", "attempt": 1 }))
                .expect("a task");
        let mut sent_orders = SentTaskOrders::default();
        assert_eq!(sent_orders.fence_index(&task), None);
        sent_orders.record_sent(task.clone(), 1, 7);
        sent_orders.open(&task.host, 1);
        assert_eq!(sent_orders.fence_index(&task), Some(7));
        sent_orders.open(&task.host, 2);
        assert_eq!(sent_orders.fence_index(&task), None, "the order may not have arrived");
        sent_orders.record_open_tasks(task.host.clone(), 2, vec![task.clone()]);
        assert_eq!(sent_orders.fence_index(&task), Some(INDEX_FROM_EARLIER_SESSION));
        sent_orders.record_sent(task.clone(), 2, 7);
        sent_orders.close(&task.host, 1);
        assert_eq!(sent_orders.fence_index(&task), Some(7), "a different session was closed");
        sent_orders.close(&task.host, 2);
        assert_eq!(sent_orders.fence_index(&task), None);
    }

    #[test]
    fn new_run_discards_sent_tasks_of_earlier_runs() {
        let task = |run: &str| -> TaskId {
            let task = serde_json::json!({ "run": run, "step": "1", "host": "h", "attempt": 1 });
            serde_json::from_value(task).expect("a task")
        };
        let mut sent_orders = SentTaskOrders::default();
        ["g-1", "other-1", "g-2"]
            .into_iter()
            .zip(1..)
            .for_each(|(run, index)| sent_orders.record_sent(task(run), 1, index));
        let known = ["g-1", "other-1", "g-2"].map(|run| sent_orders.fence_index(&task(run)));
        assert_eq!(known, [None, Some(2), Some(3)]);
    }
}
