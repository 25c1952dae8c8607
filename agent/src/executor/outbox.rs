//! Outgoing messages to the coordinators. The executor loop never blocks on them: an outcome is resent until it is
//! committed.

use baton_model::ids::TaskId;
use baton_proto::v1::{self as pb, from_agent::Message as Up};
use baton_wire::agent as wire;
use tokio::time::Instant;

use super::{OUTBOUND_CAPACITY, RESEND_INTERVAL, TaskExecutor};
use crate::{action::ProgressNote, ledger::JournaledTaskState};

impl TaskExecutor {
    pub(super) fn resend(&mut self) {
        let due = |task: &TaskId| self.sent.get(task).is_none_or(|sent| sent.elapsed() >= RESEND_INTERVAL);
        let finished = self
            .journal
            .ledger()
            .tasks
            .iter()
            .filter(|(_, entry)| matches!(entry, JournaledTaskState::Finished { .. }));
        let due: Vec<TaskId> = finished.map(|(task, _)| task.clone()).filter(due).collect();
        due.iter().for_each(|task| self.send_finished(task));
        self.send_interventions();
    }

    /// Sends a task outcome to the current leader. Retried later if the leader has no session or its queue is full.
    pub(super) fn send_finished(&mut self, task: &TaskId) {
        let ledger = self.journal.ledger();
        let Some(JournaledTaskState::Finished { order, report }) = ledger.tasks.get(task) else { return };
        let Some(session) = self.sessions.get(&ledger.leader.coordinator) else { return };
        let message = Up::Finished(wire::finished(task, order.fence, report));
        if session.try_send(pb::FromAgent { message: Some(message) }).is_ok() {
            self.sent.insert(task.clone(), Instant::now());
        }
    }

    /// Sends a progress update to the current leader. The update is dropped if the send queue is half full, because the
    /// other half is reserved for essential messages.
    pub(super) fn send_progress(&self, task: &TaskId, note: ProgressNote) {
        let Some(session) = self.sessions.get(&self.journal.ledger().leader.coordinator) else { return };
        if session.capacity() > OUTBOUND_CAPACITY / 2 {
            let percent = note.percent.map_or(u32::MAX, u32::from);
            let message = pb::Progress { task: Some(wire::task_id(task)), note: note.note, percent };
            let _ = session.try_send(pb::FromAgent { message: Some(Up::Progress(message)) });
        }
    }

    pub(super) fn send(&mut self, to: &str, message: Up) {
        let Some(session) = self.sessions.get(to) else { return };
        if session.try_send(pb::FromAgent { message: Some(message) }).is_err() {
            // The coordinator is not reading, or has disconnected. Dropping the sender closes the session and triggers
            // a reconnect.
            tracing::warn!(coordinator = to, "closing the session: its send queue is full or closed");
            self.sessions.remove(to);
        }
    }
}
