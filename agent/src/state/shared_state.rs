//! This host's state in its groups, shared across threads by the fencing supervisor, the sessions and the executor.
//!
//! The lock is held only for computation, never during disk or network I/O, so that it cannot block the supervisor.

use std::{collections::BTreeMap, sync::Arc};

use baton_model::{
    assignment::{ComponentHealth, ComponentProbeResult, EmergencyControl, LeaseRenewalMessage, LeaseReport},
    ids::GroupName,
    outcome::Fault,
    time::{Moment, TimeSpan},
};
use baton_platform::clock::Clock;
use baton_proto::v1::HighWaterMarks;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::{
    assignments::{ComponentHostResources, units_of_other_groups},
    host_state::{
        CommitCheck, ComponentKey, ComponentSupervisorAction, DesiredWatchdogState, FailsafeHeartbeat, GateDecision,
        HostState, RequiredComponentStop, StoredProbeHistory, WatchdogStatus,
    },
    ledger::{AcceptedLeader, JournalContents, StoredRoleAssignments},
    state::counters::AgentCounters,
};

/// Change counters. A session compares them with the values it last saw to detect updates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HostStateChangeCounters {
    /// Incremented when the lease reports that heartbeats carry have changed. A change in only the remaining lease time
    /// does not count.
    pub lease_reports: u64,
    /// Incremented when a component's health changes.
    pub health: u64,
    /// Incremented on each heartbeat response from a confirmed leader.
    pub confirmed: u64,
    /// Incremented when the agent process was paused for longer than a lease duration, or the whole VM was paused.
    pub paused: u64,
    /// When the agent last lost contact with a confirmed leader. Tasks received before this time are stale, and the
    /// coordinator must resend them. The time is in milliseconds, on the monotonic clock that includes system suspend.
    pub lost_ms: u64,
}

struct LockedHostState {
    state: HostState,
    /// The lease reports last published to the sessions.
    published_reports: Vec<LeaseReport>,
    health_version: u64,
}

/// Thread-safe handle to the host state. Clones share state.
#[derive(Clone)]
pub struct SharedHostState(Arc<SharedHostStateInner>);

struct SharedHostStateInner {
    clock: Arc<dyn Clock>,
    locked: Mutex<LockedHostState>,
    wake: Notify,
    changes: watch::Sender<HostStateChangeCounters>,
    /// Whether a task is running on this host.
    task_running: watch::Sender<bool>,
    counters: Mutex<AgentCounters>,
    high_water_marks: Mutex<HighWaterMarks>,
}

impl SharedHostState {
    /// Restores the state from the journal.
    pub fn new(clock: Arc<dyn Clock>, ledger: &JournalContents) -> Self {
        let (now_ms, now) = (clock.boot_ms(), Moment(clock.now_unix_ms()));
        let waiting_ms = ledger.waiting.as_ref().map_or(now_ms, |waiting| waiting.since_ms);
        let state = HostState::new(ledger.assigned.clone(), ledger.leader.clone(), waiting_ms, now_ms, now);
        let (changes, _) = watch::channel(HostStateChangeCounters::default());
        let locked = Mutex::new(LockedHostState { state, published_reports: Vec::new(), health_version: 0 });
        let (task_running, _) = watch::channel(false);
        let (counters, high_water_marks) = (Mutex::default(), Mutex::default());
        Self(Arc::new(SharedHostStateInner {
            clock,
            locked,
            wake: Notify::new(),
            changes,
            task_running,
            counters,
            high_water_marks,
        }))
    }

    /// Subscribes to whether a task is running on this host.
    pub fn watch_task_running(&self) -> watch::Receiver<bool> {
        self.0.task_running.subscribe()
    }

    pub(crate) fn set_task_running(&self, task_running: bool) {
        self.0.task_running.send_if_modified(|known| std::mem::replace(known, task_running) != task_running);
    }

    /// Returns a snapshot of the metrics counters.
    pub fn counters(&self) -> AgentCounters {
        self.0.counters.lock().clone()
    }

    pub(crate) fn update_counters(&self, count: impl FnOnce(&mut AgentCounters)) {
        count(&mut self.0.counters.lock());
    }

    /// Returns the highest Raft term, log index, epochs and run numbers that the journal holds.
    pub fn high_water_marks(&self) -> HighWaterMarks {
        self.0.high_water_marks.lock().clone()
    }

    pub(crate) fn set_high_water_marks(&self, marks: HighWaterMarks) {
        *self.0.high_water_marks.lock() = marks;
    }

    /// The current time on the clock that includes system suspend.
    pub fn now_ms(&self) -> u64 {
        self.0.clock.boot_ms()
    }

    /// Marks the agent as shutting down.
    pub fn begin_shutdown(&self) {
        self.change(HostState::begin_shutdown);
        self.0.wake.notify_one();
    }

    /// Asks the leader to suspend this host's leases.
    pub fn request_suspension(&self) {
        self.change(HostState::request_suspension);
    }

    pub(crate) fn set_promoting(&self, groups: std::collections::BTreeSet<GroupName>) {
        if *self.0.locked.lock().state.promoting() != groups {
            self.change(|state, _| state.set_promoting(groups));
        }
    }

    pub(crate) fn set_emergency(&self, group: &GroupName, control: Option<EmergencyControl>) {
        self.change(|state, now_ms| state.set_emergency(group, control, now_ms));
        self.0.wake.notify_one();
    }

    /// See [`HostState::spare_last_server`].
    pub(crate) fn spare_last_server(&self, key: &ComponentKey) -> bool {
        let now = self.now();
        self.change(|state, now_ms| state.spare_last_server(key, now_ms, now))
    }

    pub(crate) fn restore_history(&self, stored: &[StoredProbeHistory]) {
        self.change(|state, _| state.restore_history(stored));
    }

    /// See [`HostState::record_commit_check`].
    pub(crate) fn record_commit_check(&self, check: &CommitCheck, is_flushed: bool) -> bool {
        self.change(|state, now_ms| state.record_commit_check(check, is_flushed, now_ms))
    }

    pub(crate) fn check_gate(&self, group: &GroupName) -> GateDecision {
        let mut locked = self.0.locked.lock();
        locked.state.check_gate(group, self.now_ms())
    }

    pub(crate) fn record_gate_bypass(&self, group: &GroupName) {
        self.change(|state, now_ms| state.record_gate_bypass(group, now_ms));
        self.0.wake.notify_one();
    }

    /// Changes the evidence about components or the role. Unlike `change`, it is cheap enough for every probe.
    pub(crate) fn record_evidence(&self, record: impl FnOnce(&mut HostState, Moment)) {
        let mut locked = self.0.locked.lock();
        record(&mut locked.state, self.now());
        let has_changed = locked.state.health_version() != locked.health_version;
        drop(locked);

        if has_changed {
            self.change(|_, _| ());
        }
    }

    /// Subscribes to the change counters. Each session does this.
    pub fn watch_changes(&self) -> watch::Receiver<HostStateChangeCounters> {
        self.0.changes.subscribe()
    }

    /// Applies new role assignments that have already been journaled.
    pub fn assign(&self, assigned: Arc<StoredRoleAssignments>) {
        let now = self.now();
        self.change(|state, now_ms| state.assign(assigned, now_ms, now));
        self.0.wake.notify_one();
    }

    /// Applies a new leader that has already been journaled.
    pub fn accept_leader(&self, leader: AcceptedLeader) {
        self.change(|state, _| state.accept_leader(leader));
        // Trigger an immediate heartbeat to obtain a lease. Any earlier responses from this coordinator did not renew
        // the lease, because the agent had not yet accepted it as leader.
        self.0.changes.send_modify(|changes| changes.lease_reports += 1);
    }

    /// Applies a confirmed leader's response to the heartbeat sent at `sent_ms`.
    pub fn apply_leader_response(&self, from: &str, term: u64, sent_ms: u64, renewals: &[LeaseRenewalMessage]) {
        let leader = self.change(|state, now_ms| state.on_heartbeat_reply(from, term, sent_ms, renewals, now_ms));
        if let Some(gap) = leader {
            self.0.changes.send_modify(|changes| {
                changes.confirmed += 1;
                changes.lost_ms = changes.lost_ms.max(gap.unwrap_or(0));
            });
            self.0.wake.notify_one();
        }
    }

    /// Extends the lease after all failsafe standbys have flushed a heartbeat record. Returns whether it counted.
    pub fn confirm_heartbeat(&self, heartbeat: &FailsafeHeartbeat) -> bool {
        let is_extended = self.change(|state, now_ms| state.confirm_heartbeat(heartbeat, now_ms));
        self.0.wake.notify_one();
        is_extended
    }

    /// Records that the coordinators have confirmed this host's role in these groups.
    ///
    /// This does not wake the fencing supervisor, which sees the change on its next tick. The short delay affects only
    /// a component that is about to start.
    pub fn mark_assignments_confirmed(&self, groups: impl IntoIterator<Item = GroupName>) {
        self.0.locked.lock().state.mark_confirmed(groups);
    }

    /// Called by the supervisor on every tick. Detects process pauses and returns the current time.
    pub fn tick(&self) -> u64 {
        let (paused, now_ms) = self.change(|state, now_ms| (state.tick(now_ms), now_ms));
        if paused {
            tracing::warn!(
                "the agent process was paused for longer than the lease duration; discarding earlier orders"
            );
            self.0.changes.send_modify(|changes| changes.paused += 1);
        }
        now_ms
    }

    /// Records that the VM, and with it the lease clock, was paused for this long.
    pub fn record_vm_pause(&self, duration: TimeSpan) {
        tracing::warn!(
            lasted = %duration,
            "the VM and its clocks were paused; discarding earlier orders and requesting a new lease"
        );
        self.change(HostState::on_machine_pause);
        self.0.changes.send_modify(|changes| changes.paused += 1);
        self.0.wake.notify_one();
    }

    pub fn record_health(
        &self,
        key: &ComponentKey,
        health: ComponentHealth,
        detail: String,
        stopped_under: Option<u64>,
    ) {
        let now = self.now();
        // Most probes find nothing new, and `change` visits every component of the host.
        let is_repeated = self.0.locked.lock().state.refresh_observation(key, health, &detail, stopped_under, now);
        if !is_repeated {
            self.change(|state, now_ms| state.record_observation(key, health, detail, stopped_under, now_ms, now));
        }
    }

    /// Call this before [`Self::record_health`], which wakes the sessions if the probe's description has changed too.
    pub fn record_repairable(&self, key: &ComponentKey, is_repairable: bool) {
        self.0.locked.lock().state.record_repairable(key, is_repairable);
    }

    pub fn may_begin(&self, group: &GroupName, received_ms: Option<u64>) -> Result<(), Fault> {
        self.with_state(|state, now_ms| state.may_begin(group, received_ms, now_ms))
    }

    pub fn shortest_lease(&self) -> Option<TimeSpan> {
        self.with_state(|state, _| state.shortest_lease())
    }

    pub fn fast_heartbeat_period(&self) -> Option<TimeSpan> {
        self.with_state(|state, _| state.fast_heartbeat_period())
    }

    pub fn awaits_renewal(&self) -> bool {
        self.with_state(HostState::needs_renewal)
    }

    pub fn lease_reports(&self) -> Vec<LeaseReport> {
        self.with_state(|state, now_ms| state.lease_reports(now_ms))
    }

    pub fn health_since(&self, version: u64) -> (Vec<ComponentProbeResult>, u64) {
        self.with_state(|state, _| state.changes_since(version))
    }

    pub fn watchdog_demand(&self) -> DesiredWatchdogState {
        self.with_state(|state, now_ms| state.watchdog_demand(now_ms))
    }

    /// Runs a closure with read access to the state and the current time.
    pub fn read<T>(&self, read: impl FnOnce(&HostState, u64) -> T) -> T {
        self.with_state(read)
    }

    /// The components that other groups may run on this host.
    pub(crate) fn other_groups_components(&self, group: &GroupName) -> Vec<(ComponentKey, ComponentHostResources)> {
        let here = self.with_state(HostState::supervisor_actions).into_iter();
        let others =
            here.filter(|((of, _), _, duty)| of != group && matches!(duty, ComponentSupervisorAction::Probe(_)));
        others.map(|(key, watched, _)| (key, ComponentHostResources::of(&watched))).collect()
    }

    /// Returns the systemd units that belong to groups other than `group` on this host.
    pub(crate) fn other_groups_units(&self, group: &GroupName) -> Vec<String> {
        self.with_state(|state, _| units_of_other_groups(&state.assigned().list, group))
    }

    /// How long a shutdown may have to wait for exclusive components to stop.
    pub fn shutdown_timeout(&self) -> TimeSpan {
        self.with_state(|state, _| state.shutdown_grace_period())
    }

    /// Records which exclusive components are enabled at boot.
    pub(crate) fn set_enabled_at_boot(&self, found: BTreeMap<ComponentKey, String>) {
        self.change(|state, _| state.set_enabled_at_boot(found));
    }

    /// Records that this agent has no HTTP endpoint.
    pub fn set_http_disabled(&self) {
        self.change(|state, _| state.set_http_disabled());
    }

    /// Counts an HTTP request for this host's role. The next regular heartbeat reports the result.
    pub(crate) fn record_role_request(&self, group: &str) {
        let now_ms = self.now_ms();
        self.0.locked.lock().state.record_role_request(group, now_ms);
    }

    /// Records why the policy files cannot be loaded. `None` means that they are valid.
    pub fn set_policy_error(&self, error: Option<String>) {
        self.change(|state, _| state.set_policy_error(error));
    }

    /// Records why the disk of the state directory cannot be relied on. `None` means that it can.
    pub(crate) fn set_disk_problem(&self, problem: Option<String>) {
        self.change(|state, _| state.set_disk_problem(problem));
    }

    /// Records the software on this host that is older than the agent supports.
    pub fn set_outdated_software(&self, detail: String) {
        self.change(|state, _| state.set_outdated(detail));
    }

    /// Records why this host may not become primary of a group with a lease: the time that the agent needs to restart
    /// has not been measured, or is too long. See [`HostState::may_take_over`].
    pub fn set_restart_time_problem(&self, reason: String) {
        self.change(|state, _| state.set_unmeasured(reason));
    }

    pub fn may_take_over(&self, group: Option<&GroupName>) -> Result<(), Fault> {
        self.read(|state, _| state.may_take_over(group))
    }

    /// Records whether the watchdog can be relied on.
    pub(crate) fn set_watchdog_status(&self, status: WatchdogStatus) {
        self.change(|state, _| state.set_watchdog_status(status));
    }

    /// Records the result of checking in advance whether a component can be stopped. `unable` is the reason why it
    /// cannot.
    pub(crate) fn set_preflight_result(&self, key: &ComponentKey, unable: Option<String>) {
        self.change(|state, _| state.record_stop_preflight(key, unable));
    }

    pub(crate) fn is_stop_overdue(&self, group: &GroupName, stopping: &RequiredComponentStop, since_ms: u64) -> bool {
        self.with_state(|state, now_ms| state.should_kill(group, stopping, since_ms, now_ms))
    }

    pub(crate) fn next_lease_expiry(&self, now_ms: u64) -> Option<u64> {
        self.with_state(|state, _| state.next_lease_expiry(now_ms))
    }

    pub(crate) async fn woken(&self) {
        self.0.wake.notified().await;
    }

    fn now(&self) -> Moment {
        Moment(self.0.clock.now_unix_ms())
    }

    fn with_state<T>(&self, reader: impl FnOnce(&HostState, u64) -> T) -> T {
        let locked = self.0.locked.lock();
        // Read the clock while holding the lock. Otherwise another thread could store a timestamp that is later than
        // the time read here.
        reader(&locked.state, self.now_ms())
    }

    /// Modifies the state, then notifies the coordinator sessions if the lease reports or component health have
    /// changed. Lease reports can also change just because time has passed.
    fn change<T>(&self, change: impl FnOnce(&mut HostState, u64) -> T) -> T {
        let mut locked = self.0.locked.lock();
        let now_ms = self.now_ms();
        let result = change(&mut locked.state, now_ms);
        let (reports, health_version) = (locked.state.stable_lease_reports(now_ms), locked.state.health_version());
        let (lease_reports_changed, health_changed) =
            (reports != locked.published_reports, health_version != locked.health_version);
        (locked.published_reports, locked.health_version) = (reports, health_version);
        drop(locked);
        if lease_reports_changed || health_changed {
            self.0.changes.send_modify(|changes| {
                changes.lease_reports += u64::from(lease_reports_changed);
                changes.health = changes.health.max(health_version);
            });
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use baton_model::{assignment::HostRole, ids::Epoch};
    use baton_platform::clock::ManualClock;

    use super::*;

    fn host_state(clock: &ManualClock) -> SharedHostState {
        SharedHostState::new(Arc::new(clock.clone()), &crate::test_support::leased_journal(HostRole::Primary))
    }

    fn renewal() -> LeaseRenewalMessage {
        LeaseRenewalMessage { group: "g".parse().expect("a name"), epoch: Epoch(3), index: 10, lasts: TimeSpan(5_000) }
    }

    #[test]
    fn wall_clock_jump_does_not_affect_lease() {
        let clock = ManualClock::at_unix_ms(1_800_000_000_000);
        clock.advance_ms(1_000);
        let host_state = host_state(&clock);
        host_state.tick();
        let sent_ms = host_state.now_ms();
        clock.advance_ms(100);
        host_state.apply_leader_response("c1", 2, sent_ms, &[renewal()]);
        let changes = host_state.watch_changes();
        for jumped in [1_800_000_000_000 + 3_600_000, 1_800_000_000_000 - 3_600_000, 0] {
            clock.set_unix_ms(jumped);
            host_state.tick();
            assert_eq!(host_state.lease_reports()[0].lease_left, TimeSpan(4_900));
            assert!(host_state.may_begin(&"g".parse().expect("a name"), Some(sent_ms)).is_ok());
        }
        assert!(!changes.has_changed().expect("the channel is open"), "no change is signalled");
        clock.advance_ms(4_900);
        assert_eq!(host_state.lease_reports()[0].lease_left, TimeSpan(0));
    }

    #[test]
    fn fencing_starts_one_second_after_vm_pause_invalidates_lease() {
        let clock = ManualClock::at_unix_ms(0);
        let host_state = host_state(&clock);
        host_state.tick();
        host_state.apply_leader_response("c1", 2, 0, &[renewal()]);
        clock.advance_ms(100);
        let (mut changes, group) = (host_state.watch_changes(), "g".parse().expect("a name"));
        let before = changes.borrow_and_update().paused;
        host_state.record_vm_pause(TimeSpan::from_secs(60));
        assert_eq!(changes.borrow_and_update().paused, before + 1, "queued session messages are discarded");
        assert!(
            host_state.may_begin(&group, Some(50)).is_err() && host_state.lease_reports()[0].lease_left == TimeSpan(0)
        );
        // A response to a heartbeat sent before the pause does not renew the lease.
        host_state.apply_leader_response("c1", 2, 50, &[renewal()]);
        assert!(host_state.awaits_renewal() && host_state.watchdog_demand() != DesiredWatchdogState::Fencing);
        clock.advance_ms(1_000);
        assert_eq!(host_state.watchdog_demand(), DesiredWatchdogState::Fencing, "the component must be stopped now");
        host_state.apply_leader_response("c1", 2, 1_050, &[renewal()]);
        assert_eq!(host_state.lease_reports()[0].lease_left, TimeSpan(4_950));
    }

    #[test]
    fn coordinator_sessions_are_notified_when_lease_expires_or_agent_was_paused() {
        let clock = ManualClock::at_unix_ms(0);
        let host_state = host_state(&clock);
        host_state.tick();
        host_state.apply_leader_response("c1", 2, 0, &[renewal()]);
        let mut changes = host_state.watch_changes();
        let before = *changes.borrow_and_update();
        clock.advance_ms(2_500);
        host_state.tick();
        assert!(!changes.has_changed().expect("the channel is open"));
        clock.advance_ms(2_500);
        host_state.tick();
        let ended = *changes.borrow_and_update();
        assert_eq!((ended.lease_reports, ended.paused), (before.lease_reports + 1, before.paused));
        clock.advance_ms(5_001);
        host_state.tick();
        assert_eq!(changes.borrow_and_update().paused, before.paused + 1);
    }
}
