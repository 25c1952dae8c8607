//! This host's leases: how long it may serve without a renewal.
//!
//! Times are milliseconds on a clock that keeps counting during suspend. A lease starts when the agent *sent* its
//! heartbeat, so it never lasts longer than the coordinator assumes.

use std::collections::BTreeMap;

use baton_model::{
    assignment::{HostRole, LeaseRenewalMessage, RoleAssignment},
    group::FIRST_MESSAGE_TIMEOUT,
    ids::{Epoch, GroupName},
    time::TimeSpan,
};

use crate::ledger::FirstLeaseRenewalWait;

/// Returns the time at which the agent began waiting for its first lease renewal. `known` is the value stored by an
/// earlier agent process. It is reused unless the machine has rebooted since.
pub fn first_renewal_wait(
    known: Option<&FirstLeaseRenewalWait>,
    machine: &str,
    rebooted: bool,
    now_ms: u64,
) -> FirstLeaseRenewalWait {
    // After a reboot, skip the grace period. Services that started at boot were never authorized by a lease, so they
    // must be stopped at once.
    if rebooted {
        return FirstLeaseRenewalWait {
            machine: machine.to_owned(),
            since_ms: now_ms.saturating_sub(FIRST_MESSAGE_TIMEOUT.0),
        };
    }
    let known = known.filter(|known| known.machine == machine && known.since_ms <= now_ms);
    known.cloned().unwrap_or_else(|| FirstLeaseRenewalWait { machine: machine.to_owned(), since_ms: now_ms })
}

/// The leases of all groups. Held in memory only, so a newly started agent has none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LeaseTable {
    terms: BTreeMap<GroupName, GroupLease>,
    /// Heartbeats sent before this time do not renew a lease.
    invalidated_ms: u64,
}

/// The lease of one group in one epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct GroupLease {
    epoch: Epoch,
    /// False until the first renewal. Until then there is no lease, only a short grace period.
    renewed: bool,
    /// True if the standbys last extended the lease in failsafe mode, and the leader has not renewed it since.
    extended: bool,
    until_ms: u64,
}

impl LeaseTable {
    /// Applies new role assignments. The host loses a group's lease if it is no longer the primary, or if the epoch has
    /// changed. If it has become primary, it gets a grace period in which to obtain the first renewal. Receiving the
    /// same epoch again does not revive an expired lease.
    pub fn apply_assignments(&mut self, list: &[RoleAssignment], now_ms: u64) {
        let of = |group: &GroupName| list.iter().find(|assignment| assignment.group == *group);
        self.terms.retain(|group, term| {
            of(group).is_some_and(|assignment| is_leased(assignment) && assignment.epoch == term.epoch)
        });
        for assignment in list.iter().filter(|assignment| is_leased(assignment)) {
            let first = GroupLease {
                epoch: assignment.epoch,
                renewed: false,
                extended: false,
                until_ms: now_ms + FIRST_MESSAGE_TIMEOUT.0,
            };
            self.terms.entry(assignment.group.clone()).or_insert(first);
        }
    }

    /// Invalidates all leases, because an unknown amount of time has passed. Each must be renewed again, as after an
    /// agent restart.
    pub fn invalidate(&mut self, now_ms: u64) {
        self.invalidated_ms = now_ms;
        for term in self.terms.values_mut() {
            (term.renewed, term.until_ms) = (false, term.until_ms.min(now_ms + FIRST_MESSAGE_TIMEOUT.0));
        }
    }

    /// Applies the lease renewal for a heartbeat sent at `sent_ms`. A renewal must match the role assignment, and never
    /// shortens a lease.
    pub fn renew(&mut self, assignment: &RoleAssignment, renewal: &LeaseRenewalMessage, sent_ms: u64) -> bool {
        let Some(lease) = assignment.lease.filter(|_| is_leased(assignment)) else { return false };
        let (epoch, index) = (assignment.epoch, assignment.index);
        let matches_assignment = renewal.group == assignment.group && renewal.epoch == epoch && renewal.index == index;
        if !matches_assignment || sent_ms < self.invalidated_ms {
            return false;
        }
        let Some(term) = self.terms.get_mut(&assignment.group).filter(|term| term.epoch == epoch) else {
            return false;
        };
        // Use the shorter of the two durations, because the lease may have been reconfigured since the role assignment
        // was sent.
        let until_ms = sent_ms + renewal.lasts.0.min(lease.lasts.0);
        let until_ms = if term.renewed { until_ms.max(term.until_ms) } else { until_ms };
        *term = GroupLease { epoch, renewed: true, extended: false, until_ms };
        true
    }

    /// Extends the lease for a heartbeat record that was begun at `begun_ms` and that all failsafe standbys have
    /// flushed. Unlike a renewal, it never revives an expired lease.
    pub(crate) fn extend(&mut self, assignment: &RoleAssignment, begun_ms: u64, now_ms: u64) -> bool {
        let Some(lease) = assignment.lease.filter(|_| begun_ms >= self.invalidated_ms) else { return false };
        let Some(term) = self.terms.get_mut(&assignment.group).filter(|term| now_ms < term.until_ms) else {
            return false;
        };
        let until_ms = begun_ms + lease.lasts.0;
        if !term.renewed || until_ms > term.until_ms {
            *term = GroupLease { epoch: term.epoch, renewed: true, extended: true, until_ms };
        }
        true
    }

    pub(crate) fn is_extended(&self, group: &GroupName) -> bool {
        self.terms.get(group).is_some_and(|term| term.renewed && term.extended)
    }

    /// The remaining time of the lease, or of the grace period before the first renewal.
    pub(crate) fn time_to_stop(&self, group: &GroupName, now_ms: u64) -> Option<TimeSpan> {
        self.terms.get(group).map(|term| TimeSpan(term.until_ms.saturating_sub(now_ms)))
    }

    /// The remaining time of the lease; zero if none is held.
    pub fn remaining(&self, group: &GroupName, now_ms: u64) -> TimeSpan {
        let held = self.terms.get(group).filter(|term| term.renewed);
        TimeSpan(held.map_or(0, |term| term.until_ms.saturating_sub(now_ms)))
    }

    /// Whether the group's primary-only components may run. They may while the lease is valid, or during the grace
    /// period before the first renewal.
    pub fn allows_serving(&self, group: &GroupName, now_ms: u64) -> bool {
        self.terms.get(group).is_some_and(|term| now_ms < term.until_ms)
    }

    /// The time of the next lease expiry.
    pub fn next_expiry(&self, now_ms: u64) -> Option<u64> {
        self.terms.values().map(|term| term.until_ms).filter(|until_ms| now_ms < *until_ms).min()
    }
}

/// Whether this host is primary of the group and may serve only while it holds a lease.
pub fn is_leased(assignment: &RoleAssignment) -> bool {
    let exclusive = || assignment.components.iter().any(|watched| watched.exclusive);
    assignment.part == HostRole::Primary && assignment.lease.is_some() && exclusive()
}

#[cfg(test)]
pub(crate) mod tests;
