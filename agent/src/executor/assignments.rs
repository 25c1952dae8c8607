//! Handles role assignments and interventions (component stops initiated by the agent), which are journaled
//! independently of tasks. Each change is written to disk before it takes effect or is acknowledged.

use baton_model::{assignment::RoleAssignmentList, time::Moment};
use baton_proto::v1::{self as pb, from_agent::Message as Up};
use baton_wire::assignment as wire;
use tokio::time::Instant;

use super::{RESEND_INTERVAL, TaskExecutor};
use crate::{
    assignments,
    interventions::{self, NewComponentStopRecord},
    ledger::JournalChange,
    state::journal::JournalError,
};

/// Records the sequence number and time of the last intervention report sent to the leader.
#[derive(Default)]
pub(super) struct LastInterventionReport {
    sent: Option<(u64, Instant)>,
}

impl TaskExecutor {
    /// Returns whether a message arrived more than one lease duration ago, for example because this process was paused.
    /// The caller then closes the session, and the coordinator resends the message after reconnecting.
    pub(super) fn is_stale(&self, received_ms: u64) -> bool {
        let age = self.options.host_state.now_ms().saturating_sub(received_ms);
        self.options.host_state.shortest_lease().is_some_and(|duration| age > duration.0)
    }

    pub(super) fn assign(
        &mut self,
        from: &str,
        assigning: RoleAssignmentList,
        received_ms: u64,
    ) -> Result<(), JournalError> {
        if self.is_stale(received_ms) {
            tracing::warn!(
                index = assigning.fence.index,
                "dropping an assignment that was queued for longer than the lease duration"
            );
            self.sessions.remove(from);
            return Ok(());
        }
        match assignments::admit(self.journal.ledger(), from, &assigning) {
            Err(fault) => {
                // Log the rejection, but send no response to the coordinator. Rejected leader announcements are handled
                // the same way.
                tracing::warn!(%fault, coordinator = from, "rejected assignment");
                return Ok(());
            }
            Ok(changes) => self.journal.commit(changes)?,
        }
        let fence = assigning.fence;
        tracing::info!(groups = assigning.assignments.len(), index = fence.index, "assigned");
        self.options.host_state.assign(self.journal.ledger().assigned.clone());
        self.send(from, Up::Assigned(wire::assigned(assigning.request, fence)));
        Ok(())
    }

    /// Ends the wait for the first lease renewal, if the renewal has arrived or is no longer needed.
    pub(super) fn end_waiting(&mut self) -> Result<(), JournalError> {
        if self.journal.ledger().waiting.is_none() || self.options.host_state.awaits_renewal() {
            return Ok(());
        }
        self.journal.commit(vec![JournalChange::Waiting(None)])
    }

    /// Records the component stops that the previous agent process began but did not finish. This runs first at
    /// startup.
    pub(super) fn record_interrupted_interventions(&mut self) -> Result<(), JournalError> {
        let now = Moment(self.options.clock.now_unix_ms());
        let interrupted = interventions::interrupted(self.journal.ledger(), now);
        interrupted.into_iter().try_for_each(|event| self.record_intervention(event))
    }

    pub(super) fn record_intervention(&mut self, event: NewComponentStopRecord) -> Result<(), JournalError> {
        self.journal.commit(interventions::record(self.journal.ledger(), event))?;
        self.interventions = LastInterventionReport::default();
        self.send_interventions();
        Ok(())
    }

    pub(super) fn acknowledge_interventions(&mut self, from: &str, number: u64) -> Result<(), JournalError> {
        let changes = interventions::acknowledge(self.journal.ledger(), from, number);
        if !changes.is_empty() {
            self.journal.commit(changes)?;
            self.send_interventions();
        }
        Ok(())
    }

    /// Sends the oldest intervention reports (component stops initiated by the agent) to the leader, resending them
    /// until the coordinators have recorded them.
    pub(super) fn send_interventions(&mut self) {
        let ledger = self.journal.ledger();
        let next = interventions::next_batch(ledger);
        let Some(last) = next.last().map(|intervention| intervention.number) else { return };
        if self.interventions.sent.is_some_and(|(number, at)| number == last && at.elapsed() < RESEND_INTERVAL) {
            return;
        }
        let Some(session) = self.sessions.get(&ledger.leader.coordinator) else { return };
        if session.try_send(pb::FromAgent { message: Some(Up::Deeds(wire::encode_interventions(&next))) }).is_ok() {
            self.interventions.sent = Some((last, Instant::now()));
        }
    }
}
