//! Models a coordinator that is the Raft leader or believes it is. The model covers which role assignments it sends,
//! how long it keeps renewing leases, and when it considers a lease expired.
//!
//! This module stands in for `leases/renewal.rs`, `leases/assignments.rs` and `leases/fencing.rs`, which need
//! real sessions and clocks. Two decisions still come from Baton's real engine: how long a renewed lease stays valid,
//! and which unreachable hosts count as fenced once it expires.

use baton_model::ids::Epoch;

use super::{
    DisabledLeaseSafeguard,
    host::{ModelLeaseReport, RoleAssignmentMessage, ms},
    record::{LeaseModelCommittedState, ModelHostRole},
};
use crate::orders::message::LeaderIdentity;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct LeaseModelCoordinator {
    pub id: LeaderIdentity,
    /// The interned id of the committed state that this coordinator has applied.
    pub view: u32,
    /// The time until which a lease renewed by an earlier leader may still be valid. It is reset to zero once that time
    /// has passed.
    inherited_until_ms: u64,
    /// The same for the leases of this coordinator and earlier ones, counted from the last confirmation by a quorum. The
    /// voters of the next leader can have had their last contact no earlier.
    pub confirmed_until_ms: u64,
    pub connections: [LeaseModelHostConnection; 2],
}

/// A modelled coordinator's view of its connection to one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct LeaseModelHostConnection {
    /// The host is connected.
    pub session: bool,
    /// The host has acknowledged the leader term in this session.
    pub acknowledged: bool,
    /// The last role assignment sent to the host: the role, the epoch, whether the service is primary-only, and the log
    /// index of the last change of its suspension.
    last_assignment: Option<(ModelHostRole, Epoch, bool, u64)>,
    /// The lease status that the host reported in its last heartbeat of this session.
    pub lease_report: Option<ModelLeaseReport>,
    /// The time until which a lease renewed by this coordinator may still be valid on the host. It is reset to zero
    /// once that time has passed.
    promised_until_ms: u64,
    /// The host's report, if any, that its service is still running although it should have stopped. The first value is
    /// the epoch of the report. The second is the Raft log index at which the transfer of the primary role began to
    /// wait for lease expiry.
    still_running: Option<(Epoch, u64)>,
    pub beat: HeartbeatState,
}

/// The state of a host's latest heartbeat to this coordinator. A new heartbeat replaces a lost one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum HeartbeatState {
    None,
    Sent {
        at: u8,
        lease_report: ModelLeaseReport,
    },
    /// The heartbeat arrived, a quorum has since confirmed the coordinator's leadership, and the response is in flight.
    Answered {
        at: u8,
        renews: Option<(Epoch, u64)>,
    },
}

impl LeaseModelHostConnection {
    const NEW: Self = Self {
        session: true,
        acknowledged: false,
        last_assignment: None,
        lease_report: None,
        promised_until_ms: 0,
        still_running: None,
        beat: HeartbeatState::None,
    };
}

impl LeaseModelCoordinator {
    pub fn new(id: LeaderIdentity, view: u32, inherited_until_ms: u64) -> Self {
        let connections = [LeaseModelHostConnection::NEW; 2];
        Self { id, view, inherited_until_ms, confirmed_until_ms: inherited_until_ms, connections }
    }

    /// Returns the next role assignment to send to the host, or `None` if the assignment is unchanged or the host has
    /// not acknowledged this leader. If it assigns the primary role, the leader counts the host's lease as valid from
    /// now, before the assignment is sent.
    pub fn next_assignment(
        &mut self,
        record: &LeaseModelCommittedState,
        host: usize,
        now: u8,
    ) -> Option<RoleAssignmentMessage> {
        let connection = &mut self.connections[host];
        let ((role, epoch), strict) = (record.role(host), record.is_strict());
        let changed = if host == 0 { record.group().suspension.index } else { 0 };
        if !connection.session
            || !connection.acknowledged
            || connection.last_assignment == Some((role, epoch, strict, changed))
        {
            return None;
        }
        connection.last_assignment = Some((role, epoch, strict, changed));
        if role == ModelHostRole::Primary {
            self.extend_lease(record, host, now);
        }
        let is_suspended = record.is_suspended(host);
        Some(RoleAssignmentMessage { leader: self.id, host, index: record.0.index, role, epoch, strict, is_suspended })
    }

    fn extend_lease(&mut self, record: &LeaseModelCommittedState, host: usize, now: u8) {
        let promised = &mut self.connections[host].promised_until_ms;
        *promised = (*promised).max(ms(now) + record.max_lease_validity().0);
    }

    /// Renews a host's lease in response to its heartbeat, after a quorum has confirmed that this coordinator is still
    /// the leader.
    pub fn renew(&mut self, record: &LeaseModelCommittedState, host: usize, now: u8) -> Option<(Epoch, u64)> {
        let epoch = record.renews(host)?;
        let lease_report = self.connections[host].lease_report.filter(|lease_report| lease_report.epoch == epoch)?;
        self.extend_lease(record, host, now);
        self.confirmed_until_ms = self.confirmed_until_ms.max(ms(now) + record.max_lease_validity().0);
        Some((epoch, lease_report.index))
    }

    pub fn on_heartbeat(&mut self, record: &LeaseModelCommittedState, host: usize, lease_report: ModelLeaseReport) {
        let connection = &mut self.connections[host];
        connection.session = true;
        connection.lease_report = Some(lease_report);
        let awaited = record.awaited().map(|due| due.index).filter(|index| lease_report.index >= *index);
        match awaited {
            Some(index) if !lease_report.quiet => connection.still_running = Some((lease_report.epoch, index)),
            _ if lease_report.quiet || lease_report.holds => connection.still_running = None,
            _ => {}
        }
    }

    /// Whether the host has reported, in the current epoch, that its service is still running although it should have
    /// stopped.
    pub fn may_still_run(&self, record: &LeaseModelCommittedState, host: usize) -> bool {
        let (_, now) = record.role(host);
        self.connections[host].still_running.is_some_and(|(epoch, _)| epoch == now)
    }

    /// Returns the suspension to propose, like `leases/fencing/suspension.rs`. Only the engine checks whether it is
    /// allowed, because a transfer may overtake the proposal.
    pub fn suspension_change(&self, record: &LeaseModelCommittedState, host: usize) -> Option<bool> {
        let report = self.connections[host].lease_report?;
        let is_wanted = report.wants_suspension || record.group().suspension.is_requested;
        let is_due = if record.is_suspended(host) { !is_wanted && report.holds } else { is_wanted };
        is_due.then_some(is_wanted)
    }

    pub fn drop_session(&mut self, host: usize) {
        let connection = &mut self.connections[host];
        (connection.session, connection.acknowledged, connection.last_assignment, connection.lease_report) =
            (false, false, None, None);
    }

    /// Whether this host's lease has definitely expired. `index` is the Raft log index at which the role transfer began
    /// to wait for the expiry.
    pub fn is_lease_expired(
        &self,
        record: &LeaseModelCommittedState,
        host: usize,
        index: u64,
        now: u8,
        switch: DisabledLeaseSafeguard,
    ) -> bool {
        let connection = &self.connections[host];
        if connection.session {
            return connection
                .lease_report
                .is_some_and(|lease_report| lease_report.quiet && lease_report.index >= index);
        }
        if switch == DisabledLeaseSafeguard::TransferWithoutWaiting {
            return true;
        }
        let over = ms(now) >= self.inherited_until_ms.max(connection.promised_until_ms);
        let ran_on = match switch {
            DisabledLeaseSafeguard::StillRunningReportForgotten => {
                connection.still_running.is_some_and(|(_, since)| since == index)
            }
            _ => self.may_still_run(record, host),
        };
        let is_trusted = switch == DisabledLeaseSafeguard::SuspendedLeaseExpires && record.is_suspended(host);
        !ran_on && (is_trusted || record.is_recorded_to_hold(host)) && over
    }

    /// Records that the host now follows a newer leader, so it accepts no more messages from this coordinator.
    pub fn mark_superseded(&mut self, host: usize) {
        self.connections[host] = LeaseModelHostConnection { session: false, ..LeaseModelHostConnection::NEW };
    }

    /// Clears the data that only a pending role transfer needs, so that the model checker merges equivalent states.
    /// Call it when no transfer is pending.
    pub fn clear_transfer_state(&mut self) {
        (self.inherited_until_ms, self.confirmed_until_ms) = (0, 0);
        for connection in &mut self.connections {
            (connection.lease_report, connection.promised_until_ms, connection.still_running) = (None, 0, None);
        }
    }

    /// Clears past deadlines, so that equivalent states are merged.
    pub fn advance(&mut self, now: u8) {
        let past = |until: &mut u64| {
            if *until <= ms(now) {
                *until = 0;
            }
        };
        past(&mut self.inherited_until_ms);
        past(&mut self.confirmed_until_ms);
        self.connections.iter_mut().for_each(|connection| past(&mut connection.promised_until_ms));
    }
}
