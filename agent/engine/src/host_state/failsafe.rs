//! Failsafe mode: decides when a primary without coordinators asks its standbys to confirm it, and extends its lease
//! when all of them have.
//!
//! A standby confirms the primary by flushing a heartbeat record, a small write to the database's log. The coordinators
//! promote a standby only a full lease after it has stopped replication.

use std::collections::BTreeSet;

use baton_model::{
    assignment::RoleAssignment,
    group::RENEWALS_PER_LEASE,
    ids::{Epoch, GroupName, HostName},
    time::TimeSpan,
};

use super::HostState;
use crate::lease::is_leased;

/// The first heartbeat record is written after this many lease renewals have failed to arrive.
const MISSED_RENEWALS: u64 = 2;

/// A heartbeat record that is due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailsafeHeartbeat {
    pub group: GroupName,
    /// Each of these standbys must flush the record. Never empty.
    pub standbys: BTreeSet<HostName>,
    /// The time that is left until the lease expires. A later confirmation has no effect.
    pub timeout: TimeSpan,
    epoch: Epoch,
    begun_ms: u64,
}

impl HostState {
    /// Returns the heartbeat records to write now.
    pub fn due_heartbeats(&self, now_ms: u64) -> Vec<FailsafeHeartbeat> {
        let due = self.assigned.list.iter().filter(|assignment| self.may_extend(assignment)).filter_map(|assignment| {
            let (group, lasts) = (&assignment.group, assignment.lease?.lasts.0);
            let timeout = self.leases.time_to_stop(group, now_ms).filter(|left| left.0 > 0)?;
            let mut period = lasts / u64::from(RENEWALS_PER_LEASE);
            // With quorum fencing, the HTTP endpoints need a confirmation more often than the lease does.
            if let Some(detection) = assignment.fast_detection.filter(|detection| detection.needs_leader_contact) {
                period = period.min(detection.heartbeat_period().0);
            }
            let periods = if self.leases.is_extended(group) { 1 } else { MISSED_RENEWALS };
            // A restarted agent has no lease, only a short grace period, so its first record is due at once.
            let age = lasts.saturating_sub(self.leases.remaining(group, now_ms).0);
            (age >= period * periods).then(|| FailsafeHeartbeat {
                group: group.clone(),
                standbys: assignment.failsafe_standbys.clone(),
                timeout,
                epoch: assignment.epoch,
                begun_ms: now_ms,
            })
        });
        due.collect()
    }

    /// Extends the lease after all the standbys have flushed the record. Returns false if the record no longer counts.
    pub fn confirm_heartbeat(&mut self, heartbeat: &FailsafeHeartbeat, now_ms: u64) -> bool {
        let assignment = self.assigned.of(&heartbeat.group).filter(|assignment| {
            let is_unchanged =
                assignment.epoch == heartbeat.epoch && assignment.failsafe_standbys == heartbeat.standbys;
            is_unchanged && self.may_extend(assignment)
        });
        assignment.is_some_and(|assignment| self.leases.extend(assignment, heartbeat.begun_ms, now_ms))
    }

    /// How long ago the heartbeat record that last extended the lease was begun. `None` if the leader has renewed the
    /// lease since.
    pub fn heartbeat_age(&self, group: &GroupName, now_ms: u64) -> Option<TimeSpan> {
        let lease = self.assigned.lease(group).filter(|_| self.leases.is_extended(group))?;
        Some(TimeSpan(lease.lasts.0.saturating_sub(self.leases.remaining(group, now_ms).0)))
    }

    fn may_extend(&self, assignment: &RoleAssignment) -> bool {
        is_leased(assignment) && !assignment.failsafe_standbys.is_empty() && self.shutdown_started_ms.is_none()
    }
}
