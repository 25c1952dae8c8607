//! The state of this host in its groups, shared by the guard, the sessions and the executor, which run on different
//! threads.
//!
//! A call holds the lock only for a calculation, never while it waits for a disk or a network, so that the guard is not
//! held up.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use baton_model::{
    assignment::{Health, LeaseReport, Renewal, Seen},
    ids::GroupName,
    outcome::Fault,
    time::{Moment, Span},
};
use baton_platform::clock::Clock;
use baton_proto::v1::HighWaterMarks;
use tokio::sync::{Notify, watch};

use crate::{
    assignments::{Footprint, units_apart},
    host_state::{Backing, Duty, HostState, Key, Stopping, WatchdogDemand},
    ledger::{Assigned, Leader, Ledger},
    tally::Tally,
};

/// Counters of what has happened. A session compares them with the ones that it saw last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Pulse {
    /// Something in a heartbeat has changed, other than the remaining time of a lease.
    pub lease_reports: u64,
    /// Something that was seen of components has changed.
    pub seen: u64,
    /// A leader whose leadership is confirmed has answered.
    pub confirmed: u64,
    /// This process was paused for longer than a lease, or the whole machine was, with its clocks.
    pub paused: u64,
    /// Orders from before this moment must be sent again, because there was no confirmed leader for too long. It is of
    /// the clock that also counts sleep.
    pub lost_ms: u64,
}

struct Held {
    state: HostState,
    /// What the sessions last had to report.
    told: Vec<LeaseReport>,
    seen: u64,
}

/// A cheap handle.
#[derive(Clone)]
pub struct SharedHostState(Arc<Inner>);

struct Inner {
    clock: Arc<dyn Clock>,
    held: Mutex<Held>,
    wake: Notify,
    pulse: watch::Sender<Pulse>,
    /// Whether a run performs a task on this host.
    works: watch::Sender<bool>,
    tally: Mutex<Tally>,
    high_water_marks: Mutex<HighWaterMarks>,
}

impl SharedHostState {
    /// The state as the journal has it.
    pub fn new(clock: Arc<dyn Clock>, ledger: &Ledger) -> Self {
        let (now_ms, now) = (clock.boot_ms(), Moment(clock.now_unix_ms()));
        let waiting_ms = ledger.waiting.as_ref().map_or(now_ms, |waiting| waiting.since_ms);
        let state = HostState::new(ledger.assigned.clone(), ledger.leader.clone(), waiting_ms, now_ms, now);
        let (pulse, _) = watch::channel(Pulse::default());
        let held = Mutex::new(Held { state, told: Vec::new(), seen: 0 });
        let (works, _) = watch::channel(false);
        let (tally, high_water_marks) = (Mutex::default(), Mutex::default());
        Self(Arc::new(Inner { clock, held, wake: Notify::new(), pulse, works, tally, high_water_marks }))
    }

    /// Whether a run performs a task on this host.
    pub fn works(&self) -> watch::Receiver<bool> {
        self.0.works.subscribe()
    }

    pub(crate) fn is_at_work(&self, works: bool) {
        self.0.works.send_if_modified(|known| std::mem::replace(known, works) != works);
    }

    /// What this agent has done so far, as numbers.
    pub fn tally(&self) -> Tally {
        self.0.tally.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn count(&self, count: impl FnOnce(&mut Tally)) {
        count(&mut self.0.tally.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// The newest cluster state in the journal.
    pub fn high_water_marks(&self) -> HighWaterMarks {
        self.0.high_water_marks.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_high_water_marks(&self, marks: HighWaterMarks) {
        *self.0.high_water_marks.lock().unwrap_or_else(PoisonError::into_inner) = marks;
    }

    /// The clock that also counts while the machine sleeps.
    pub fn now_ms(&self) -> u64 {
        self.0.clock.boot_ms()
    }

    /// The agent is about to exit.
    pub fn retire(&self) {
        self.change(HostState::retire);
        self.0.wake.notify_one();
    }

    /// Every session listens to this.
    pub fn pulse(&self) -> watch::Receiver<Pulse> {
        self.0.pulse.subscribe()
    }

    /// Takes new assignments, which are on disk already.
    pub fn assign(&self, assigned: Arc<Assigned>) {
        let now = self.now();
        self.change(|state, now_ms| state.assign(assigned, now_ms, now));
        self.0.wake.notify_one();
    }

    /// Takes a new leader, which is on disk already.
    pub fn accept_leader(&self, leader: Leader) {
        self.change(|state, _| state.accept_leader(leader));
        // Its answers before this gave no lease. So the sessions ask at once.
        self.0.pulse.send_modify(|pulse| pulse.lease_reports += 1);
    }

    /// Takes the answer of a confirmed leader to a heartbeat that was sent at `sent_ms`.
    pub fn confirmed(&self, from: &str, term: u64, sent_ms: u64, renewals: &[Renewal]) {
        let leader = self.change(|state, now_ms| state.confirmed(from, term, sent_ms, renewals, now_ms));
        if let Some(gap) = leader {
            self.0.pulse.send_modify(|pulse| {
                pulse.confirmed += 1;
                pulse.lost_ms = pulse.lost_ms.max(gap.unwrap_or(0));
            });
            self.0.wake.notify_one();
        }
    }

    /// Coordinators have confirmed this host's assignments in these groups. This does not wake the guard, which reads
    /// it at its next look: only a component that is about to start waits for it.
    pub fn heard(&self, groups: impl IntoIterator<Item = GroupName>) {
        self.lock().state.heard(groups);
    }

    /// The guard calls this whenever it looks at the clock.
    pub fn tick(&self) -> u64 {
        let (paused, now_ms) = self.change(|state, now_ms| (state.tick(now_ms), now_ms));
        if paused {
            tracing::warn!(
                "this process stood still for longer than a lease lasts; what it was told before is not done"
            );
            self.0.pulse.send_modify(|pulse| pulse.paused += 1);
        }
        now_ms
    }

    /// A hypervisor had paused the machine for this long, and the clock of the leases with it.
    pub fn stood_still(&self, lasted: Span) {
        tracing::warn!(
            %lasted,
            "this machine stood still, and its clocks with it: what it was told before is not done, and a lease is asked for anew"
        );
        self.change(HostState::stood_still);
        self.0.pulse.send_modify(|pulse| pulse.paused += 1);
        self.0.wake.notify_one();
    }

    pub fn saw(&self, key: &Key, health: Health, what: String, stopped_under: Option<u64>) {
        let now = self.now();
        self.change(|state, now_ms| state.saw(key, health, what, stopped_under, now_ms, now));
    }

    pub fn may_begin(&self, group: &GroupName, told_ms: Option<u64>) -> Result<(), Fault> {
        self.look(|state, now_ms| state.may_begin(group, told_ms, now_ms))
    }

    pub fn shortest(&self) -> Option<Span> {
        self.look(|state, _| state.shortest())
    }

    pub fn wants_word(&self) -> bool {
        self.look(HostState::wants_word)
    }

    pub fn lease_reports(&self) -> Vec<LeaseReport> {
        self.look(|state, now_ms| state.lease_reports(now_ms))
    }

    pub fn seen_since(&self, version: u64) -> (Vec<Seen>, u64) {
        self.look(|state, _| state.seen_since(version))
    }

    pub fn watchdog_demand(&self) -> WatchdogDemand {
        self.look(|state, now_ms| state.watchdog_demand(now_ms))
    }

    /// Reads the state, for pages and reports.
    pub fn read<T>(&self, read: impl FnOnce(&HostState, u64) -> T) -> T {
        self.look(read)
    }

    /// The components that other groups may run on this host.
    pub(crate) fn others(&self, group: &GroupName) -> Vec<(Key, Footprint)> {
        let here = self.look(HostState::duties).into_iter();
        let others = here.filter(|((of, _), _, duty)| of != group && matches!(duty, Duty::Ask(_)));
        others.map(|(key, watched, _)| (key, Footprint::of(&watched))).collect()
    }

    /// See [`Host::apart`](crate::host::Host::apart).
    pub(crate) fn apart(&self, group: &GroupName) -> Vec<String> {
        self.look(|state, _| units_apart(&state.assigned().list, group))
    }

    /// How long an agent that is exiting may have to wait for exclusive components.
    pub fn farewell(&self) -> Span {
        self.look(|state, _| state.farewell())
    }

    /// Takes the exclusive components that start when this host boots.
    pub(crate) fn found_to_start_at_boot(&self, found: BTreeMap<Key, String>) {
        self.change(|state, _| state.found_to_start_at_boot(found));
    }

    /// Records why the policy file was refused at the last reload, or that it was loaded.
    pub fn set_policy_error(&self, error: Option<String>) {
        self.change(|state, _| state.set_policy_error(error));
    }

    /// Records what on this host is older than this agent supports.
    pub fn found_outdated(&self, what: String) {
        self.change(|state, _| state.found_outdated(what));
    }

    /// See [`HostState::may_take_over`].
    pub fn found_unmeasured(&self, why: String) {
        self.change(|state, _| state.found_unmeasured(why));
    }

    pub fn may_take_over(&self, group: Option<&GroupName>) -> Result<(), Fault> {
        self.read(|state, _| state.may_take_over(group))
    }

    /// Records whether the watchdog can be relied on.
    pub(crate) fn backed(&self, backing: Backing) {
        self.change(|state, _| state.backed(backing));
    }

    /// Records whether a component could be stopped here, or why not.
    pub(crate) fn tried_out(&self, key: &Key, unable: Option<String>) {
        self.change(|state, _| state.tried_out(key, unable));
    }

    pub(crate) fn is_out_of_time(&self, group: &GroupName, stopping: &Stopping, since_ms: u64) -> bool {
        self.look(|state, now_ms| state.is_out_of_time(group, stopping, since_ms, now_ms))
    }

    pub(crate) fn next_end(&self, now_ms: u64) -> Option<u64> {
        self.look(|state, _| state.next_end(now_ms))
    }

    pub(crate) async fn woken(&self) {
        self.0.wake.notified().await;
    }

    fn now(&self) -> Moment {
        Moment(self.0.clock.now_unix_ms())
    }

    fn lock(&self) -> MutexGuard<'_, Held> {
        self.0.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn look<T>(&self, look: impl FnOnce(&HostState, u64) -> T) -> T {
        let held = self.lock();
        // The clock is read under the lock. Otherwise another thread's newer change could be judged by an older time.
        look(&held.state, self.now_ms())
    }

    /// Changes the state. If that, or the time that has passed, changes what the sessions report, they are told.
    fn change<T>(&self, change: impl FnOnce(&mut HostState, u64) -> T) -> T {
        let mut held = self.lock();
        let now_ms = self.now_ms();
        let result = change(&mut held.state, now_ms);
        let (told, seen) = (held.state.told(now_ms), held.state.seen_since(u64::MAX).1);
        let (lease_reports_changed, seen_changed) = (told != held.told, seen != held.seen);
        (held.told, held.seen) = (told, seen);
        drop(held);
        if lease_reports_changed || seen_changed {
            self.0.pulse.send_modify(|pulse| {
                pulse.lease_reports += u64::from(lease_reports_changed);
                pulse.seen = pulse.seen.max(seen);
            });
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use baton_model::{
        assignment::{Assignment, Part},
        fence::LeaderTerm,
        group::Lease,
        ids::Epoch,
    };
    use baton_platform::clock::ManualClock;

    use super::*;

    fn host_state(clock: &ManualClock) -> SharedHostState {
        let lease = Some(Lease { lasts: Span(5_000), stop_within: Span(1_000) });
        let group = "g".parse().expect("a name");
        let assignment = Assignment {
            group,
            epoch: Epoch(3),
            index: 10,
            member: None,
            part: Part::Primary,
            lease,
            components: vec![crate::trial::exclusive()],
            forced: false,
        };
        let leader = Leader { term: LeaderTerm { generation: 1, term: 2 }, coordinator: "c1".into() };
        let assigned = Arc::new(Assigned { generation: 1, index: 10, list: vec![assignment] });
        SharedHostState::new(Arc::new(clock.clone()), &Ledger { leader, assigned, ..Ledger::default() })
    }

    fn renewal() -> Renewal {
        Renewal { group: "g".parse().expect("a name"), epoch: Epoch(3), index: 10, lasts: Span(5_000) }
    }

    #[test]
    fn a_jump_of_the_wall_clock_changes_nothing() {
        let clock = ManualClock::at_unix_ms(1_800_000_000_000);
        clock.advance_ms(1_000);
        let host_state = host_state(&clock);
        host_state.tick();
        let sent_ms = host_state.now_ms();
        clock.advance_ms(100);
        host_state.confirmed("c1", 2, sent_ms, &[renewal()]);
        let pulse = host_state.pulse();
        for jumped in [1_800_000_000_000 + 3_600_000, 1_800_000_000_000 - 3_600_000, 0] {
            clock.set_unix_ms(jumped);
            host_state.tick();
            assert_eq!(host_state.lease_reports()[0].lease_left, Span(4_900));
            assert!(host_state.may_begin(&"g".parse().expect("a name"), Some(sent_ms)).is_ok());
        }
        assert!(!pulse.has_changed().expect("it is there"), "nobody has anything to say");
        clock.advance_ms(4_900);
        assert_eq!(host_state.lease_reports()[0].lease_left, Span(0));
    }

    #[test]
    fn after_a_pause_that_no_clock_of_the_machine_has_counted_it_serves_no_longer_than_a_first_word_takes() {
        let clock = ManualClock::at_unix_ms(0);
        let host_state = host_state(&clock);
        host_state.tick();
        host_state.confirmed("c1", 2, 0, &[renewal()]);
        clock.advance_ms(100);
        let (mut pulse, group) = (host_state.pulse(), "g".parse().expect("a name"));
        let before = pulse.borrow_and_update().paused;
        host_state.stood_still(Span::from_secs(60));
        assert_eq!(pulse.borrow_and_update().paused, before + 1, "what lies in a session is not taken");
        assert!(host_state.may_begin(&group, Some(50)).is_err() && host_state.lease_reports()[0].lease_left == Span(0));
        // The answer to a heartbeat from before the pause is as old as that heartbeat.
        host_state.confirmed("c1", 2, 50, &[renewal()]);
        assert!(host_state.wants_word() && host_state.watchdog_demand() != WatchdogDemand::Fencing);
        clock.advance_ms(1_000);
        assert_eq!(host_state.watchdog_demand(), WatchdogDemand::Fencing, "it must stop now");
        host_state.confirmed("c1", 2, 1_050, &[renewal()]);
        assert_eq!(host_state.lease_reports()[0].lease_left, Span(4_950));
    }

    #[test]
    fn the_end_of_a_lease_is_told_at_once_and_a_pause_ends_sessions() {
        let clock = ManualClock::at_unix_ms(0);
        let host_state = host_state(&clock);
        host_state.tick();
        host_state.confirmed("c1", 2, 0, &[renewal()]);
        let mut pulse = host_state.pulse();
        let before = *pulse.borrow_and_update();
        clock.advance_ms(2_500);
        host_state.tick();
        assert!(!pulse.has_changed().expect("it is there"));
        clock.advance_ms(2_500);
        host_state.tick();
        let ended = *pulse.borrow_and_update();
        assert_eq!((ended.lease_reports, ended.paused), (before.lease_reports + 1, before.paused));
        clock.advance_ms(5_001);
        host_state.tick();
        assert_eq!(pulse.borrow_and_update().paused, before.paused + 1);
    }
}
