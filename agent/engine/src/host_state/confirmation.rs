//! Decides whether a primary without a lease still has its role.
//!
//! A coordinator confirms the role, or else a commit that the synchronous standbys have flushed: a failover would have
//! disconnected them. With neither, the host closes its server to clients, and later stops it.
//!
//! The leader lets a successor open once the last confirmation is `unreachable_after` old (`baton_engine::closing`).
//! The gate closes after three quarters of that time. The rest covers a clock that is 10% slow, and the closing itself.
//! Only a majority of the coordinators keeps it open, because the leader can ask no more than a majority about their
//! last reply. Synchronous commits rely on none of this, so it needs no watchdog.

use std::collections::BTreeMap;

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
    gate: GateEvidence,
}

#[derive(Debug, Clone, Default)]
struct GateEvidence {
    /// For each coordinator, when the last heartbeat was sent that it answered without knowing of a later epoch.
    answered_ms: BTreeMap<String, u64>,
    by_majority_ms: Option<u64>,
    checked_ms: Option<u64>,
    /// Since when the gate has been checked without a pause.
    awake_since_ms: u64,
    is_closed: bool,
    /// When a client last wrote although the gate was closed.
    bypassed_ms: Option<u64>,
}

impl RoleConfirmation {
    fn gate_confirmed_ms(&self) -> Option<u64> {
        self.gate.by_majority_ms.max(self.by_commit_ms)
    }

    fn may_stay_open(&self, fence: &StandbyFence, now_ms: u64) -> bool {
        let is_recent = |at_ms: u64| now_ms.saturating_sub(at_ms) < open_for_ms(fence);
        // Without synchronous standbys, the role moves only after a stop, or on an operator's word.
        fence.quorum.required_acks == 0 || self.gate_confirmed_ms().is_some_and(is_recent)
    }
}

/// How long a confirmation keeps the gate open.
fn open_for_ms(fence: &StandbyFence) -> u64 {
    fence.unreachable_after.0 * 3 / 4
}

/// Whether a primary's server may admit clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GateDecision {
    Open,
    Close,
    /// The agent has just started or was paused, and has had no time to get a confirmation.
    Undecided,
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
                    .as_ref()
                    .filter(|known| known.epoch == assignment.epoch)
                    .and_then(|known| known.by_commit_ms),
                blocked: None,
                gate: GateEvidence { bypassed_ms: None, ..known.map(|known| known.gate).unwrap_or_default() },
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

    /// Records that one of `coordinators` knew of no later epoch when it answered the heartbeat sent at `sent_ms`.
    pub fn record_epoch_answer(&mut self, group: &GroupName, coordinator: &str, coordinators: usize, sent_ms: u64) {
        let Some(RoleConfirmation { gate, .. }) = self.role_confirmations.get_mut(group) else { return };
        let answered_ms = gate.answered_ms.entry(coordinator.to_owned()).or_default();
        *answered_ms = sent_ms.max(*answered_ms);

        let mut times = Vec::from_iter(gate.answered_ms.values().copied());
        times.sort_unstable();
        gate.by_majority_ms = gate.by_majority_ms.max(times.into_iter().nth_back(coordinators / 2));
    }

    /// The period at which to call [`Self::check_gate`]. `None` if the host is not a primary that standbys fence.
    pub fn gate_check_interval(&self, group: &GroupName) -> Option<TimeSpan> {
        self.standby_fence(group).map(|(fence, _)| TimeSpan(fence.unreachable_after.0 / 40))
    }

    /// Decides whether the server may admit clients now.
    pub fn check_gate(&mut self, group: &GroupName, now_ms: u64) -> GateDecision {
        let fence = self.standby_fence(group).map(|(fence, _)| fence.clone());
        let Some((fence, own)) = fence.zip(self.role_confirmations.get_mut(group)) else { return GateDecision::Open };
        let timeout_ms = fence.unreachable_after.0;

        let checked_ms = own.gate.checked_ms.replace(now_ms);
        if checked_ms.is_none_or(|at_ms| now_ms.saturating_sub(at_ms) > timeout_ms / 8) {
            own.gate.awake_since_ms = now_ms;
        }
        if own.may_stay_open(&fence, now_ms) {
            own.gate.is_closed = false;
            return GateDecision::Open;
        }

        // A paused agent would otherwise disconnect the clients of a healthy primary when it resumes.
        let has_tried = now_ms.saturating_sub(own.gate.awake_since_ms) >= timeout_ms / 4;
        let since_ms = own.gate_confirmed_ms().unwrap_or(own.tracked_since_ms);
        if has_tried && now_ms.saturating_sub(since_ms) >= open_for_ms(&fence) {
            own.gate.is_closed = true;
        }
        if own.gate.is_closed { GateDecision::Close } else { GateDecision::Undecided }
    }

    /// Records that a client has written although the gate is closed. Only a stop keeps such a client out.
    pub fn record_gate_bypass(&mut self, group: &GroupName, now_ms: u64) {
        if let Some(own) = self.role_confirmations.get_mut(group).filter(|own| own.gate.is_closed) {
            own.gate.bypassed_ms = Some(now_ms);
        }
    }

    /// Whether clients should be sent to this primary. `None` if the host is not a primary that standbys fence.
    pub fn is_role_confirmed(&self, group: &GroupName, now_ms: u64) -> Option<bool> {
        let (fence, own) = self.standby_fence(group)?;
        let latest_ms = own.by_coordinator_ms.max(own.by_commit_ms);
        let is_closed = own.gate.is_closed && !own.may_stay_open(fence, now_ms);
        Some(!is_closed && latest_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) < fence.unreachable_after.0))
    }

    /// Returns the commit that must confirm the role now, if the other confirmations are about to expire.
    pub fn due_commit_check(&self, group: &GroupName, now_ms: u64) -> Option<CommitCheck> {
        let (fence, own) = self.standby_fence(group)?;
        let is_older = |at_ms: u64, share: u64| now_ms.saturating_sub(at_ms) >= fence.unreachable_after.0 / share;
        // An agent that has just started first gives the coordinators time to say that it was replaced.
        let by_coordinators_ms = own.by_coordinator_ms.min(own.gate.by_majority_ms);
        let is_due = is_older(by_coordinators_ms.unwrap_or(own.tracked_since_ms), 2)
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

    pub(super) fn is_gate_bypassed(&self, group: &GroupName) -> bool {
        self.role_confirmations.get(group).is_some_and(|own| own.gate.bypassed_ms > own.gate_confirmed_ms())
    }

    pub(super) fn is_withdrawing(&self, group: &GroupName) -> bool {
        let blocked = self.role_confirmations.get(group).and_then(|own| own.blocked);
        self.is_gate_bypassed(group) || blocked.is_some_and(|blocked| blocked.waited_ms >= BLOCKED_COMMIT_MAX.0)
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
            (own.gate.is_closed, own.gate.bypassed_ms) = (false, None);
        }
    }
}
