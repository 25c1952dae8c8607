//! Decides whether a primary without a lease still has its role.
//!
//! A coordinator confirms the role, or else a commit that the synchronous standbys have flushed: a failover would have
//! disconnected them. With neither, the host stops attracting clients, and later stops its server. No coordinator
//! relies on that, so it needs no watchdog and no margin for clocks.

use baton_model::{
    assignment::{AssignedComponent, ComponentHealth, HostRole, RoleAssignment, StandbyFence},
    group::ComponentProbe,
    ids::{Epoch, GroupName},
    replication::CommitQuorum,
    time::TimeSpan,
};

use super::{ComponentStopReason, HostState, RequiredComponentStop};

/// The primary stops once a commit has waited this long for its standbys, while no coordinator confirms the role.
pub const BLOCKED_COMMIT_MAX: TimeSpan = TimeSpan::from_secs(13);
/// A longer gap between two observations may be a pause of this host, during which the standbys could not respond.
const OBSERVATION_GAP_MAX_MS: u64 = 1_000;

#[derive(Debug, Clone)]
pub(super) struct RoleConfirmation {
    epoch: Epoch,
    tracked_since_ms: u64,
    by_coordinator_ms: Option<u64>,
    by_commit_ms: Option<u64>,
    blocked: Option<BlockedCommit>,
}

#[derive(Debug, Clone, Copy)]
struct BlockedCommit {
    waited_ms: u64,
    seen_ms: u64,
}

/// A commit that is due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitCheck {
    pub group: GroupName,
    pub epoch: Epoch,
    /// These standbys must flush it, as well as those of the server's own setting.
    pub quorum: CommitQuorum,
    pub begun_ms: u64,
}

impl HostState {
    pub(super) fn track_role_confirmations(&mut self, now_ms: u64) {
        let mut before = std::mem::take(&mut self.role_confirmations);
        for assignment in &self.assigned.list {
            let known = before.remove(&assignment.group);
            // The leader has just sent this assignment, so a blocked commit proves nothing about it.
            let confirmation = RoleConfirmation {
                epoch: assignment.epoch,
                tracked_since_ms: now_ms,
                by_coordinator_ms: known.as_ref().and_then(|known| known.by_coordinator_ms),
                by_commit_ms: known
                    .filter(|known| known.epoch == assignment.epoch)
                    .and_then(|known| known.by_commit_ms),
                blocked: None,
            };
            self.role_confirmations.insert(assignment.group.clone(), confirmation);
        }
    }

    fn standby_fence(&self, group: &GroupName) -> Option<(&StandbyFence, &RoleConfirmation)> {
        let assignment = self.assigned.of(group).filter(|assignment| assignment.part == HostRole::Primary)?;
        assignment
            .supervision
            .standby_fence
            .as_ref()
            .zip(self.role_confirmations.get(group))
            .filter(|_| !self.emergency.contains_key(group))
    }

    /// Records that a quorum of the coordinators agreed with this host's epoch at `at_ms`.
    pub fn confirm_role(&mut self, group: &GroupName, at_ms: u64) {
        if let Some(own) = self.role_confirmations.get_mut(group) {
            own.by_coordinator_ms = own.by_coordinator_ms.max(Some(at_ms));
            own.blocked.take_if(|blocked| at_ms + blocked.waited_ms >= blocked.seen_ms);
        }
    }

    /// Whether clients should be sent to this primary. `None` if the host is not a primary that standbys fence.
    pub fn is_role_confirmed(&self, group: &GroupName, now_ms: u64) -> Option<bool> {
        let (fence, own) = self.standby_fence(group)?;
        let latest_ms = own.by_coordinator_ms.max(own.by_commit_ms);
        Some(latest_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) < fence.unreachable_after.0))
    }

    /// Returns the commit that must confirm the role now, if the other confirmations are about to expire.
    pub fn due_commit_check(&self, group: &GroupName, now_ms: u64) -> Option<CommitCheck> {
        let (fence, own) = self.standby_fence(group)?;
        let is_older = |at_ms: u64, share: u64| now_ms.saturating_sub(at_ms) >= fence.unreachable_after.0 / share;
        // An agent that has just started first gives the coordinators time to say that it was replaced.
        let is_due = is_older(own.by_coordinator_ms.unwrap_or(own.tracked_since_ms), 2)
            && own.by_commit_ms.is_none_or(|at_ms| is_older(at_ms, 4));
        is_due.then(|| CommitCheck {
            group: group.clone(),
            epoch: own.epoch,
            quorum: fence.quorum.clone(),
            begun_ms: now_ms,
        })
    }

    /// Records whether the standbys have flushed the commit yet. Returns whether to keep waiting for it.
    pub fn record_commit_check(&mut self, check: &CommitCheck, is_flushed: bool, now_ms: u64) -> bool {
        let is_current = self
            .due_commit_check(&check.group, now_ms)
            .is_some_and(|due| due.epoch == check.epoch && due.quorum == check.quorum);
        let Some(own) = self.role_confirmations.get_mut(&check.group).filter(|_| is_current) else { return false };

        if is_flushed {
            own.by_commit_ms = Some(check.begun_ms);
            own.blocked = None;
        } else {
            let blocked = own.blocked.get_or_insert(BlockedCommit { waited_ms: 0, seen_ms: check.begun_ms });
            blocked.waited_ms += now_ms.saturating_sub(blocked.seen_ms).min(OBSERVATION_GAP_MAX_MS);
            blocked.seen_ms = now_ms;
        }
        !is_flushed
    }

    pub(super) fn is_withdrawing(&self, group: &GroupName) -> bool {
        self.role_confirmations
            .get(group)
            .and_then(|own| own.blocked)
            .is_some_and(|blocked| blocked.waited_ms >= BLOCKED_COMMIT_MAX.0)
    }

    /// A failed server can show no blocked commit, but may have been replaced. It is left to recover, and only its
    /// virtual IP is removed, which its successor needs.
    pub(super) fn address_withdrawal(
        &self,
        assignment: &RoleAssignment,
        spec: &AssignedComponent,
        now_ms: u64,
    ) -> Option<RequiredComponentStop> {
        let is_address = matches!(spec.probe, Ok(ComponentProbe::VirtualIp(_)));
        let (fence, own) = self.standby_fence(&assignment.group).filter(|_| is_address)?;
        let confirmed_ms = own.by_coordinator_ms.max(own.by_commit_ms).unwrap_or(own.tracked_since_ms);
        let may_be_replaced =
            fence.quorum.required_acks > 0 && now_ms.saturating_sub(confirmed_ms) >= BLOCKED_COMMIT_MAX.0;

        let mut probes = assignment
            .supervision
            .server_probes
            .iter()
            .filter_map(|name| self.components.get(&(assignment.group.clone(), name.clone())));
        let has_failed =
            probes.any(|own| own.report.health == ComponentHealth::Failed && !own.report.evidence.server_commits);
        (may_be_replaced && has_failed).then_some(RequiredComponentStop {
            reason: ComponentStopReason::Unconfirmed,
            epoch: assignment.epoch,
            index: assignment.index,
            within: None,
        })
    }

    /// Once everything has stopped, a server that an operator starts is judged by its own commits.
    pub(super) fn end_completed_withdrawal(&mut self, group: &GroupName) {
        if self.is_withdrawing(group)
            && self.assigned.of(group).is_some_and(|assignment| self.all_stopped(assignment))
            && let Some(own) = self.role_confirmations.get_mut(group)
        {
            own.blocked = None;
        }
    }
}
