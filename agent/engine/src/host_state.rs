//! This host's state in its groups: role assignments, leases, component health, and the decisions derived from them.
//!
//! Coordinator sessions, the task executor and the supervisor all use this state to decide which components may run.
//! Values ending in `_ms` use a clock that keeps counting during suspend. A [`Moment`] is wall-clock time, for display.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use baton_model::{
    assignment::{
        AssignedComponent, ComponentHealth, ComponentProbeResult, EmergencyControl, HostRole, LeaseRenewalMessage,
        LeaseReport, RoleAssignment,
    },
    group::Lease,
    ids::{ComponentName, Epoch, GroupName},
    outcome::Fault,
    time::{Moment, TimeSpan},
};

use crate::{
    assignments::shortest_lease,
    freshness::LeaderContactTracker,
    lease::{LeaseTable, is_leased},
    ledger::{AcceptedLeader, StoredRoleAssignments},
};

mod confirmation;
mod emergency;
mod failsafe;
mod history;
mod http_endpoint;
mod permission;
mod suspension;

pub use confirmation::{BLOCKED_COMMIT_MAX, CommitCheck, GateDecision};
pub use failsafe::FailsafeHeartbeat;
pub use history::StoredProbeHistory;
pub use permission::ComponentStartPermission;

pub type ComponentKey = (GroupName, ComponentName);

/// On shutdown, the agent gives primary-only (exclusive) components at least this long to stop, even if the group's
/// `stop_within` is shorter.
const SHUTDOWN_GRACE_MIN: TimeSpan = TimeSpan::from_secs(60);

/// The role assignments, leases and component health of this host. It is cloneable so that tests can explore successor
/// states.
#[derive(Debug, Clone, Default)]
pub struct HostState {
    assigned: Arc<StoredRoleAssignments>,
    leader: AcceptedLeader,
    leases: LeaseTable,
    freshness: LeaderContactTracker,
    components: BTreeMap<ComponentKey, ComponentHealthRecord>,
    /// The groups that use a lease and may have primary-only components running on this host. A group is added when
    /// those components are allowed to run. It is removed once all of them have been seen stopped.
    possibly_running: BTreeSet<GroupName>,
    /// Incremented on every change in observed component state.
    version: u64,
    last_tick_ms: Option<u64>,
    /// When the agent began shutting down. From then on, the primary-only components of groups with a lease must not
    /// run, because nothing could fence them once the agent exits.
    shutdown_started_ms: Option<u64>,
    /// The groups whose leases the agent wants suspended, because it is about to exit.
    left_running: BTreeSet<GroupName>,
    /// The groups with an unfinished task that can make this host's server writable.
    promoting: BTreeSet<GroupName>,
    role_confirmations: BTreeMap<GroupName, confirmation::RoleConfirmation>,
    emergency: BTreeMap<GroupName, EmergencyControl>,
    watchdog: WatchdogStatus,
    /// The groups whose role assignment a coordinator has confirmed since this machine booted.
    confirmed_groups: BTreeSet<GroupName>,
    /// The primary-only components that are enabled to start at boot, each with a description.
    start_at_boot: BTreeMap<ComponentKey, String>,
    /// Describes host software that is older than this agent supports.
    outdated: Option<String>,
    /// Why the policy files cannot be loaded.
    policy_error: Option<String>,
    http_endpoint: http_endpoint::HttpEndpointUsage,
    /// Why the disk of the state directory cannot be relied on.
    disk_problem: Option<String>,
    /// Set if `baton-agent self-test` has not been run, or found this host too slow. The text explains why the host may
    /// be unable to stop its components before a lease expires.
    unmeasured: Option<String>,
}

/// The status of the watchdog, which resets the host if the agent fails to stop a component.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WatchdogStatus {
    /// Why no watchdog is available, if the configuration requires one.
    pub unavailable_reason: Option<String>,
    /// Whether the watchdog would reset the host after the agent has exited.
    pub is_nowayout: bool,
}

#[derive(Debug, Clone)]
struct ComponentHealthRecord {
    report: ComponentProbeResult,
    version: u64,
    /// The Raft log index of the role assignment that was in effect when the component was seen stopped. Cleared when
    /// the component is seen running again.
    stopped_under: Option<u64>,
    /// The result of the preflight check that tests whether the agent could stop this component. `None` until that
    /// check has run.
    stop_preflight: Option<Result<(), String>>,
    /// When the agent sent a stop that has not been seen to take effect. A component passes its probe until it exits.
    unfinished_stop: Option<Moment>,
}

/// The action that the supervisor takes for a component.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ComponentSupervisorAction {
    /// The component may run, and the supervisor probes it. The value is the log index of the role assignment; a new
    /// index triggers a probe, which is delayed briefly if the component is healthy and not exclusive.
    Probe(u64),
    /// The component must not run.
    Stop(RequiredComponentStop),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequiredComponentStop {
    pub reason: ComponentStopReason,
    pub epoch: Epoch,
    /// The Raft log index of the current role assignment. The component must be seen stopped under this assignment; an
    /// earlier observation does not count.
    pub index: u64,
    /// How long the stop may take, if the group has a lease.
    pub within: Option<TimeSpan>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ComponentStopReason {
    Standby,
    Yielding,
    LeaseExpired,
    AgentShutdown,
    /// Neither a coordinator nor the synchronous standbys confirm the role.
    Unconfirmed,
    /// A client wrote while the primary was closed for lack of a confirmation.
    GateBypassed,
}

/// The required state of the watchdog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DesiredWatchdogState {
    /// Disarmed: no component here would need to be stopped.
    Off,
    /// The watchdog is armed, because primary-only components may be running. It resets the host if the agent stops
    /// feeding it. The value is the time allowed for stopping those components.
    Alive(TimeSpan),
    /// The watchdog is armed while components are stopping. The agent keeps feeding it, because no other host will take
    /// over until those components have stopped.
    Stopping(TimeSpan),
    /// Components that must not run have not been observed stopped. The agent stops feeding the watchdog, so the host
    /// resets unless they stop in time.
    Fencing,
}

impl HostState {
    /// Creates the state of a newly started agent, with the role assignments from disk and no lease. `waiting_ms` is
    /// when the agent began waiting for its first lease renewal.
    pub fn new(
        assigned: Arc<StoredRoleAssignments>,
        leader: AcceptedLeader,
        waiting_ms: u64,
        now_ms: u64,
        now: Moment,
    ) -> Self {
        let mut state = Self { leader, ..Self::default() };
        state.leases.apply_assignments(&assigned.list, waiting_ms);
        state.assign(assigned, now_ms, now);
        // These definitions are not new. `restore_history` supplies what an earlier process knew.
        state.components.values_mut().for_each(|record| record.report.evidence = Default::default());
        state
    }

    /// Starts agent shutdown. Primary-only components of groups with a lease must stop now, because nothing could fence
    /// them after the agent exits. A group whose lease is suspended by now is exempt.
    pub fn begin_shutdown(&mut self, now_ms: u64) {
        let suspended = self.assigned.list.iter().filter(|assignment| assignment.is_lease_suspended());
        self.left_running = suspended.map(|assignment| assignment.group.clone()).collect();
        self.shutdown_started_ms.get_or_insert(now_ms);
        self.update_possibly_running(now_ms);
    }

    pub fn accept_leader(&mut self, leader: AcceptedLeader) {
        self.leader = leader;
    }

    pub fn set_watchdog_status(&mut self, status: WatchdogStatus) {
        self.watchdog = status;
    }

    /// A server counts as stopped only if it was seen stopped after the end of the last task that could promote it.
    pub fn set_promoting(&mut self, groups: BTreeSet<GroupName>) {
        let ended = self.components.iter_mut().filter(|((group, _), _)| self.promoting.contains(group));
        ended.for_each(|(_, record)| record.stopped_under = None);
        self.promoting = groups;
    }

    pub fn promoting(&self) -> &BTreeSet<GroupName> {
        &self.promoting
    }

    pub fn set_outdated(&mut self, description: String) {
        self.outdated = Some(description);
    }

    pub fn set_policy_error(&mut self, error: Option<String>) {
        self.policy_error = error;
    }

    pub fn set_disk_problem(&mut self, problem: Option<String>) {
        self.disk_problem = problem;
    }

    pub fn set_unmeasured(&mut self, reason: String) {
        self.unmeasured = Some(reason);
    }

    /// Fails if this host may not become primary of a group that uses a lease, because `baton-agent self-test` has not
    /// verified the host. If `group` is `None`, checks all groups in which the host is a standby.
    pub fn may_take_over(&self, group: Option<&GroupName>) -> Result<(), Fault> {
        let Some(reason) = &self.unmeasured else { return Ok(()) };
        let is_standby = |assignment: &&RoleAssignment| {
            assignment.part == HostRole::Standby && group.is_none_or(|group| assignment.group == *group)
        };
        let mut standbys = self.assigned.list.iter().filter(is_standby);
        let Some(leased) = standbys.find(|assignment| self.self_fenced_components(assignment).next().is_some()) else {
            return Ok(());
        };
        let message = format!("this host cannot become primary of {}, which uses a lease: {reason}", leased.group);
        let remedy = "Run \"baton-agent self-test windows\" once on this host as an administrator, then restart the \
         agent: Restart-Service BatonAgent.";
        Err(Fault::new(btn::WINDOWS_LEASE_REFUSED, message, remedy))
    }

    /// Records whether a repair could put the component's failure right.
    pub fn record_repairable(&mut self, key: &ComponentKey, is_repairable: bool) {
        if let Some(record) = self.components.get_mut(key).filter(|record| record.report.repairable != is_repairable) {
            self.version += 1;
            (record.report.repairable, record.version) = (is_repairable, self.version);
        }
    }

    /// Records the result of the preflight check of whether the agent can stop a component.
    pub fn record_stop_preflight(&mut self, key: &ComponentKey, unable: Option<String>) {
        if let Some(record) = self.components.get_mut(key) {
            record.stop_preflight = Some(unable.map_or(Ok(()), Err));
        }
    }

    /// Applies new role assignments, which must already be persisted.
    pub fn assign(&mut self, assigned: Arc<StoredRoleAssignments>, now_ms: u64, now: Moment) {
        self.leases.apply_assignments(&assigned.list, now_ms);
        let before = std::mem::take(&mut self.components);
        self.version += 1;
        for assignment in &assigned.list {
            let old = self.assigned.of(&assignment.group);
            let same = old == Some(assignment);
            for spec in &assignment.components {
                let key = (assignment.group.clone(), spec.component.clone());
                let record = before.get(&key);
                let mut report = record.map(|record| record.report.clone()).unwrap_or_else(|| ComponentProbeResult {
                    group: assignment.group.clone(),
                    component: spec.component.clone(),
                    health: ComponentHealth::Unknown,
                    since: now,
                    at: now,
                    what: "not probed yet".to_owned(),
                    repairable: false,
                    evidence: Default::default(),
                });
                history::carry_over(&mut report, old, assignment, spec);
                // If the role assignment has changed, forget that the component was seen stopped. It must be seen
                // stopped again under the new assignment.
                let stopped_under = record.and_then(|record| record.stopped_under).filter(|_| same);
                let checked = record.filter(|_| old.is_some_and(|old| old.components.contains(spec)));
                let stop_preflight = checked.and_then(|record| record.stop_preflight.clone());
                let is_same_epoch = old.is_some_and(|old| old.epoch == assignment.epoch);
                let unfinished_stop = record.and_then(|record| record.unfinished_stop).filter(|_| is_same_epoch);
                self.components.insert(
                    key,
                    ComponentHealthRecord {
                        report,
                        version: self.version,
                        stopped_under,
                        stop_preflight,
                        unfinished_stop,
                    },
                );
            }
        }
        self.http_endpoint.track_groups(assigned.list.iter().map(|assignment| &assignment.group), now_ms);
        self.assigned = assigned;
        self.end_outdated_emergency();
        self.track_role_confirmations(now_ms);
        self.update_possibly_running(now_ms);
    }

    /// Handles the response to a heartbeat sent at `sent_ms`.
    ///
    /// Returns `None` if the sender is not the current leader. Returns `Some(Some(time))` if contact with the leader
    /// had been lost at `time` and is now restored, and `Some(None)` otherwise.
    pub fn on_heartbeat_reply(
        &mut self,
        from: &str,
        term: u64,
        sent_ms: u64,
        renewals: &[LeaseRenewalMessage],
        now_ms: u64,
    ) -> Option<Option<u64>> {
        if term == 0 || from != self.leader.coordinator || term != self.leader.term.term {
            return None;
        }
        let gap = self.freshness.confirm(&self.leader, sent_ms, self.shortest_lease());
        for renewal in renewals {
            if let Some(assignment) = self.assigned.of(&renewal.group) {
                self.leases.renew(assignment, renewal, sent_ms);
            }
        }
        self.update_possibly_running(now_ms);
        Some(gap)
    }

    /// Called periodically by the supervisor. Returns true if the agent or the machine was paused for longer than a
    /// lease duration. Tasks received before the pause may then no longer start.
    pub fn tick(&mut self, now_ms: u64) -> bool {
        let shortest = self.shortest_lease();
        // Detect pauses only if some group has a lease. Otherwise the supervisor calls this rarely, so a long interval
        // is normal.
        let before = std::mem::replace(&mut self.last_tick_ms, shortest.map(|_| now_ms));
        let paused = match (before, shortest) {
            (Some(before), Some(lasts)) => now_ms.saturating_sub(before) > lasts.0,
            _ => false,
        };
        if paused {
            self.freshness.paused(now_ms);
        }
        self.update_possibly_running(now_ms);
        paused
    }

    /// Records that the whole machine was paused, and that the lease clock stood still during the pause. All leases
    /// become invalid, and tasks received before the pause may no longer start.
    pub fn on_machine_pause(&mut self, now_ms: u64) {
        self.freshness.paused(now_ms);
        self.leases.invalidate(now_ms);
        self.update_possibly_running(now_ms);
    }

    /// Records a component's observed health. If the component was seen stopped, `stopped_under` is the Raft log index
    /// of the role assignment that was in effect then.
    pub fn record_observation(
        &mut self,
        key: &ComponentKey,
        health: ComponentHealth,
        description: String,
        stopped_under: Option<u64>,
        now_ms: u64,
        now: Moment,
    ) {
        let Some(record) = self.components.get_mut(key) else { return };
        if record.report.health != health || record.report.what != description {
            self.version += 1;
            record.version = self.version;
        }
        if record.report.health != health {
            record.report.since = now;
        }
        record.report = ComponentProbeResult { health, what: description, at: now, ..record.report.clone() };
        record.stopped_under = stopped_under;
        self.update_history(key, health, now);
        self.end_completed_withdrawal(&key.0);
        self.update_possibly_running(now_ms);
    }

    /// Updates only the time of the last observation if this one repeats it. Returns whether it does.
    pub fn refresh_observation(
        &mut self,
        key: &ComponentKey,
        health: ComponentHealth,
        description: &str,
        stopped_under: Option<u64>,
        now: Moment,
    ) -> bool {
        let Some(record) = self.components.get_mut(key) else { return false };
        let is_same = record.report.health == health
            && record.report.what == description
            && record.stopped_under == stopped_under;
        if is_same {
            record.report.at = now;
        }
        is_same
    }

    /// Checks that a task order for this group may start.
    pub fn may_begin(&self, group: &GroupName, received_ms: Option<u64>, now_ms: u64) -> Result<(), Fault> {
        let Some(lease) = self.assigned.timeouts(group) else { return Ok(()) };
        self.may_take_over(Some(group))?;
        self.freshness.may_begin(&self.leader, lease.lasts, received_ms, now_ms)?;
        // A primary must hold its lease before a task starts. Otherwise a component that the task starts would be
        // stopped again if the first renewal were late.
        let is_lease_holder = self.assigned.of(group).is_some_and(is_leased);
        if is_lease_holder && self.leases.remaining(group, now_ms).0 == 0 {
            let message = format!("task not started: this host is primary of {group} but does not hold the lease yet");
            return Err(Fault::new(
                btn::LEASE_NOT_HELD,
                message,
                "Check that this host can reach the leader, then retry the step.",
            ));
        }
        Ok(())
    }

    pub fn shortest_lease(&self) -> Option<TimeSpan> {
        shortest_lease(&self.assigned.list)
    }

    /// The shortest heartbeat period that a group on this host needs for fast failure detection.
    pub fn fast_heartbeat_period(&self) -> Option<TimeSpan> {
        let periods = self.assigned.list.iter().filter_map(|assignment| {
            // The answers keep a primary's gate open while its standbys are down, also without automatic failover.
            let fence = assignment.supervision.standby_fence.as_ref().filter(|fence| fence.quorum.required_acks > 0);
            let for_gate = fence.map(|fence| TimeSpan(fence.unreachable_after.0 / 3));
            assignment.fast_detection.map(|detection| detection.heartbeat_period()).or(for_gate)
        });
        periods.min()
    }

    /// Whether a quorum-confirmed leader has answered a heartbeat that was sent less than `max_age` ago.
    pub fn has_leader_contact(&self, max_age: TimeSpan, now_ms: u64) -> bool {
        self.freshness.has_recent_contact(max_age, now_ms)
    }

    /// Whether this host is assigned as primary of a group and still needs a renewal to serve.
    pub fn needs_renewal(&self, now_ms: u64) -> bool {
        let primary = self.assigned.list.iter().filter(|of| is_leased(of));
        primary.into_iter().any(|of| self.leases.remaining(&of.group, now_ms).0 == 0)
    }

    pub fn assigned(&self) -> &StoredRoleAssignments {
        &self.assigned
    }

    /// Returns every component on this host with the action that the supervisor must take now.
    pub fn supervisor_actions(&self, now_ms: u64) -> Vec<(ComponentKey, AssignedComponent, ComponentSupervisorAction)> {
        let of = |assignment: &RoleAssignment| {
            let stopping = self.stop_requirement(assignment, now_ms);
            let action = move |spec: &AssignedComponent| match stopping
                .or_else(|| self.address_withdrawal(assignment, spec, now_ms))
            {
                Some(stopping) if spec.exclusive => ComponentSupervisorAction::Stop(stopping),
                _ => ComponentSupervisorAction::Probe(assignment.index),
            };
            let key = |spec: &AssignedComponent| (assignment.group.clone(), spec.component.clone());
            assignment.components.iter().map(|w| (key(w), w.clone(), action(w))).collect::<Vec<_>>()
        };
        self.assigned.list.iter().flat_map(of).collect()
    }

    /// Whether a component that must not run should be killed now.
    ///
    /// The component first gets the group's `stop_within` period, counted from `since_ms`, to stop gracefully. After
    /// that it is killed in any of these cases: the operator forced the run; the agent's shutdown grace period has
    /// ended; or the next primary may take over without waiting for this host to confirm the stop.
    pub fn should_kill(&self, group: &GroupName, stopping: &RequiredComponentStop, since_ms: u64, now_ms: u64) -> bool {
        let passed = now_ms.saturating_sub(since_ms);
        let Some(lease) = self.assigned.timeouts(group).filter(|lease| passed >= lease.stop_within.0) else {
            return false;
        };
        // When the agent is shutting down, it waits for a graceful stop only until its shutdown grace period ends.
        let is_leaving =
            self.shutdown_started_ms.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) >= SHUTDOWN_GRACE_MIN.0);
        let is_forced = self.assigned.of(group).is_some_and(|assignment| assignment.forced);
        is_leaving || is_forced || !self.is_awaited(group, lease, stopping.reason, now_ms)
    }

    /// Whether the next primary waits until the component has stopped here.
    fn is_awaited(&self, group: &GroupName, lease: Lease, reason: ComponentStopReason, now_ms: u64) -> bool {
        match reason {
            ComponentStopReason::Standby
            | ComponentStopReason::LeaseExpired
            | ComponentStopReason::Unconfirmed
            | ComponentStopReason::GateBypassed => false,
            // This host is handing over the primary role. The Raft leader waits for it to report the stop, as long as
            // the two remain in contact.
            ComponentStopReason::Yielding => self.freshness.has_recent_contact(lease.lasts, now_ms),
            ComponentStopReason::AgentShutdown => self.leases.allows_serving(group, now_ms),
        }
    }

    /// Whether another host may take over without waiting for this host to confirm that the component has stopped. That
    /// happens once this host's lease has expired. It also happens in any state in which the watchdog would reset this
    /// host.
    pub fn is_stop_assumed(&self, group: &GroupName, reason: ComponentStopReason, now_ms: u64) -> bool {
        let may_serve = reason != ComponentStopReason::Standby || self.possibly_running.contains(group);
        self.assigned.lease(group).is_some_and(|lease| may_serve && !self.is_awaited(group, lease, reason, now_ms))
    }

    /// How long the agent waits at shutdown for exclusive components to stop before killing them.
    pub fn shutdown_grace_period(&self) -> TimeSpan {
        let leases = self.assigned.list.iter().filter_map(|assignment| assignment.lease);
        leases
            .map(|lease| lease.stop_within)
            .max()
            .map_or(SHUTDOWN_GRACE_MIN, |longest| longest.max(SHUTDOWN_GRACE_MIN))
    }

    /// The time of the next lease expiry.
    pub fn next_lease_expiry(&self, now_ms: u64) -> Option<u64> {
        self.leases.next_expiry(now_ms)
    }

    /// The per-group lease reports for a heartbeat.
    pub fn lease_reports(&self, now_ms: u64) -> Vec<LeaseReport> {
        let of = |assignment: &RoleAssignment| LeaseReport {
            group: assignment.group.clone(),
            epoch: assignment.epoch,
            index: assignment.index,
            lease_left: self.leases.remaining(&assignment.group, now_ms),
            // `quiet` tells the leader that this host has stopped serving. A primary with an expired lease never sets
            // it, even if everything is stopped, because a lease renewal in flight could let it serve again.
            quiet: !assignment.part.may_serve()
                && self.all_stopped(assignment)
                && !self.promoting.contains(&assignment.group)
                && !self.emergency.contains_key(&assignment.group),
            unable: self.fencing_blocker(assignment),
            starts_at_boot: self.describe_warnings(&assignment.group),
            untried: self.self_fenced_components(assignment).any(|(_, record)| record.stop_preflight.is_none()),
            outdated: self.outdated.clone(),
            policy_error: self.policy_error.clone(),
            http_endpoint: self.http_endpoint.report(&assignment.group, now_ms),
            wants_suspension: self.left_running.contains(&assignment.group),
            is_suspended: assignment.is_lease_suspended(),
            emergency: self.emergency.get(&assignment.group).cloned(),
        };
        self.assigned.list.iter().map(of).collect()
    }

    /// Returns the lease reports with the remaining time replaced by 1 (lease held) or 0 (not held), so that they do
    /// not change as time passes. The agent sends a heartbeat whenever this result changes.
    pub fn stable_lease_reports(&self, now_ms: u64) -> Vec<LeaseReport> {
        let mut lease_reports = self.lease_reports(now_ms);
        lease_reports
            .iter_mut()
            .for_each(|lease_report| lease_report.lease_left = TimeSpan(u64::from(lease_report.lease_left.0 > 0)));
        lease_reports
    }

    /// Increases whenever the report of a component changes.
    pub fn health_version(&self) -> u64 {
        self.version
    }

    /// Returns the components whose state changed after `version`, and the current version.
    pub fn changes_since(&self, version: u64) -> (Vec<ComponentProbeResult>, u64) {
        let new = self.components.values().filter(|record| record.version > version);
        (new.map(|record| record.report.clone()).collect(), self.version)
    }

    pub fn watchdog_demand(&self, now_ms: u64) -> DesiredWatchdogState {
        let exposed = self.possibly_running.iter().filter_map(|group| self.assigned.of(group));
        let exposed: Vec<&RoleAssignment> = exposed.collect();
        let within = exposed.iter().filter_map(|assignment| assignment.lease).map(|lease| lease.stop_within).min();
        let Some(within) = within else { return DesiredWatchdogState::Off };
        let mut demand = DesiredWatchdogState::Alive(within);
        for assignment in exposed {
            let Some(stopping) = self.stop_requirement(assignment, now_ms) else { continue };
            let group = &assignment.group;
            let is_awaited =
                assignment.lease.is_some_and(|lease| self.is_awaited(group, lease, stopping.reason, now_ms));
            if !is_awaited {
                return DesiredWatchdogState::Fencing;
            }
            demand = DesiredWatchdogState::Stopping(within);
        }
        demand
    }

    fn stop_requirement(&self, assignment: &RoleAssignment, now_ms: u64) -> Option<RequiredComponentStop> {
        self.stop_required_by_role(assignment, now_ms).filter(|_| !self.emergency.contains_key(&assignment.group))
    }

    fn stop_required_by_role(&self, assignment: &RoleAssignment, now_ms: u64) -> Option<RequiredComponentStop> {
        let reason = match assignment.part {
            HostRole::Standby => ComponentStopReason::Standby,
            HostRole::Yielding => ComponentStopReason::Yielding,
            HostRole::Primary if self.is_gate_bypassed(&assignment.group) => ComponentStopReason::GateBypassed,
            HostRole::Primary if self.is_withdrawing(&assignment.group) => ComponentStopReason::Unconfirmed,
            HostRole::Primary if !self.enforces_lease(assignment) => return None,
            HostRole::Primary if self.shutdown_started_ms.is_some() => ComponentStopReason::AgentShutdown,
            HostRole::Primary if !self.leases.allows_serving(&assignment.group, now_ms) => {
                ComponentStopReason::LeaseExpired
            }
            HostRole::Primary | HostRole::Shared => return None,
        };
        let within = assignment.timeouts().map(|lease| lease.stop_within);
        Some(RequiredComponentStop { reason, epoch: assignment.epoch, index: assignment.index, within })
    }

    /// Returns the primary-only components that this agent must stop on its own when its lease expires. Empty for a
    /// group without a lease.
    fn self_fenced_components(
        &self,
        assignment: &RoleAssignment,
    ) -> impl Iterator<Item = (&ComponentName, &ComponentHealthRecord)> {
        let exclusive = assignment.components.iter().filter(|spec| spec.exclusive);
        exclusive.filter(move |_| assignment.lease.is_some()).filter_map(move |spec| {
            let key = (assignment.group.clone(), spec.component.clone());
            self.components.get_key_value(&key).map(|((_, component), record)| (component, record))
        })
    }

    /// Returns why the agent would be unable to fence (stop) this group's primary-only components, if there is a known
    /// reason.
    fn fencing_blocker(&self, assignment: &RoleAssignment) -> Option<String> {
        let reason = |(component, record): (&ComponentName, &ComponentHealthRecord)| match &record.stop_preflight {
            Some(Err(reason)) => Some(format!("{component}: {reason}")),
            Some(Ok(())) | None => None,
        };
        let mut fenced = self.self_fenced_components(assignment).peekable();
        fenced.peek()?;
        if self.emergency.contains_key(&assignment.group) {
            return Some("the host is under emergency control".to_owned());
        }
        self.watchdog.unavailable_reason.clone().or_else(|| self.unmeasured.clone()).or_else(|| fenced.find_map(reason))
    }

    fn all_stopped(&self, assignment: &RoleAssignment) -> bool {
        assignment.components.iter().filter(|spec| spec.exclusive).all(|spec| {
            let key = (assignment.group.clone(), spec.component.clone());
            self.components.get(&key).is_some_and(|record| record.stopped_under == Some(assignment.index))
        })
    }

    fn update_possibly_running(&mut self, now_ms: u64) {
        let mut exposed = BTreeSet::new();
        for assignment in self.assigned.list.iter().filter(|assignment| assignment.lease.is_some()) {
            let group = &assignment.group;
            let serves = assignment.part == HostRole::Primary && self.stop_requirement(assignment, now_ms).is_none();
            let was = self.possibly_running.contains(group);
            let exclusive = assignment.components.iter().any(|spec| spec.exclusive);
            if exclusive && self.enforces_lease(assignment) && (serves || was && !self.all_stopped(assignment)) {
                exposed.insert(group.clone());
            }
            if serves {
                // The group's components are now allowed to run and may be started at any time. So forget that they
                // were seen stopped.
                let of = self.components.iter_mut().filter(|((of, _), _)| of == group);
                of.for_each(|(_, record)| record.stopped_under = None);
            }
        }
        exposed.retain(|group| !self.emergency.contains_key(group));
        self.possibly_running = exposed;
    }
}

#[cfg(test)]
mod tests;
