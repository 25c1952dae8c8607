//! Asks the leader to suspend this host's leases, so that the agent can exit under a running primary.

use baton_model::assignment::{ComponentHealth, LeaseSuspension, RoleAssignment};

use super::HostState;
use crate::lease::is_leased;

impl HostState {
    /// Whether the leader can be expected to suspend this lease. A failed service should rather be replaced.
    pub fn can_suspend(&self, assignment: &RoleAssignment, now_ms: u64) -> bool {
        let mut components = self.self_fenced_components(assignment);
        is_leased(assignment)
            && !self.watchdog.is_nowayout
            && assignment.supervision.suspension != LeaseSuspension::Unavailable
            && self.stop_requirement(assignment, now_ms).is_none()
            && components.any(|(_, record)| {
                record.report.health != ComponentHealth::Failed || record.report.evidence.server_commits
            })
    }

    /// Puts the request into the lease reports. [`Self::begin_shutdown`] withdraws it where it has not been granted.
    pub fn request_suspension(&mut self, now_ms: u64) {
        let wanted = self.assigned.list.iter().filter(|assignment| self.can_suspend(assignment, now_ms));
        self.left_running = wanted.map(|assignment| assignment.group.clone()).collect();
    }

    pub fn awaits_suspension(&self) -> bool {
        let mut requested = self.left_running.iter().filter_map(|group| self.assigned.of(group));
        requested.any(|assignment| is_leased(assignment) && !assignment.is_lease_suspended())
    }

    /// A suspension that arrives after the shutdown has begun does not interrupt the stop.
    pub(super) fn enforces_lease(&self, assignment: &RoleAssignment) -> bool {
        let is_late = self.shutdown_started_ms.is_some() && !self.left_running.contains(&assignment.group);
        assignment.lease.is_some() && (!assignment.is_lease_suspended() || is_late)
    }
}
