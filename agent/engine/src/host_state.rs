//! The state of this host in its groups: assignments, leases, the health of components, and what follows from them.
//!
//! Sessions, executor and guard all ask here who may serve. Values in `_ms` are of a clock that also counts while the
//! machine sleeps; a [`Moment`] is wall-clock time, for people.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use baton_model::{
    assignment::{Assignment, Health, LeaseReport, Part, Renewal, Seen, Watched},
    group::Lease,
    ids::{ComponentName, Epoch, GroupName},
    outcome::Fault,
    time::{Moment, Span},
};

use crate::{
    assignments::shortest,
    freshness::Freshness,
    lease::{Leases, is_leased},
    ledger::{Assigned, Leader},
};

mod permission;

pub use permission::Permission;

pub type Key = (GroupName, ComponentName);

/// An agent that is told to stop gives exclusive components at least this long, even if the group's lease allows less.
const FAREWELL_MIN: Span = Span::from_secs(60);

/// See the module. It can be cloned, so that a test can explore what may follow.
#[derive(Debug, Clone, Default)]
pub struct HostState {
    assigned: Arc<Assigned>,
    leader: Leader,
    leases: Leases,
    freshness: Freshness,
    components: BTreeMap<Key, Known>,
    /// Groups with a lease whose exclusive components may run here, or were allowed to and have not all been seen
    /// stopped since.
    exposed: BTreeSet<GroupName>,
    /// Rises with each change in what was seen.
    version: u64,
    last_tick_ms: Option<u64>,
    /// Since when the agent has been about to exit. Components that it could not stop afterwards must not run from then
    /// on.
    retired_ms: Option<u64>,
    backing: Backing,
    /// Groups that a coordinator has confirmed since this machine booted.
    heard: BTreeSet<GroupName>,
    /// Exclusive components that start when this host boots, each with a sentence about it.
    start_at_boot: BTreeMap<Key, String>,
    /// What on this host is older than this agent supports.
    outdated: Option<String>,
    /// Why the policy file was refused at the last reload.
    policy_error: Option<String>,
    /// Why this host may not be able to keep a lease: it has not been measured, or was too slow.
    unmeasured: Option<String>,
}

/// The host's watchdog, which resets the host if the agent fails to stop something.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Backing {
    /// Why no watchdog works, if the configuration requires one.
    pub lack: Option<String>,
}

#[derive(Debug, Clone)]
struct Known {
    seen: Seen,
    version: u64,
    /// The index of the assignment under which the component was seen stopped. None if it has been seen running since.
    stopped_under: Option<u64>,
    /// Whether the agent could stop the component, or why not, as far as a check beforehand can tell. None until it was
    /// checked.
    trial: Option<Result<(), String>>,
}

/// What the guard does with a component.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// The component may run, and the guard probes it. The index is its assignment's: a new one makes the guard probe
    /// at once.
    Ask(u64),
    /// The component must not run.
    Stop(Stopping),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stopping {
    pub why: Why,
    pub epoch: Epoch,
    /// The assignment's index. Whatever is seen of the component counts for this one.
    pub index: u64,
    /// How long the stop may take, if the group has a lease.
    pub within: Option<Span>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Why {
    Standby,
    Yielding,
    LeaseOver,
    AgentEnds,
}

/// What the watchdog must do now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchdogDemand {
    /// Off: nothing here would have to be stopped.
    Off,
    /// Components may run. The watchdog resets the host if the agent stops feeding it. Stopping may take this long.
    Alive(Span),
    /// Components are being stopped, and no other host serves before they are. The agent goes on feeding the watchdog.
    Patient(Span),
    /// Components that must not run have not been seen stopped. The agent stops feeding the watchdog, so the host
    /// resets unless they stop in time.
    Fencing,
}

impl HostState {
    /// The state of an agent that has just started: it has the assignments from its disk, and no lease. `waiting_ms` is
    /// since when it waits for the first renewal.
    pub fn new(assigned: Arc<Assigned>, leader: Leader, waiting_ms: u64, now_ms: u64, now: Moment) -> Self {
        let mut state = Self { leader, ..Self::default() };
        state.leases.assigned(&assigned.list, waiting_ms);
        state.assign(assigned, now_ms, now);
        state
    }

    /// The agent is about to exit. Exclusive components of groups with a lease must stop now, because nobody could stop
    /// them afterwards.
    pub fn retire(&mut self, now_ms: u64) {
        self.retired_ms.get_or_insert(now_ms);
        self.expose(now_ms);
    }

    pub fn accept_leader(&mut self, leader: Leader) {
        self.leader = leader;
    }

    pub fn backed(&mut self, backing: Backing) {
        self.backing = backing;
    }

    pub fn found_outdated(&mut self, what: String) {
        self.outdated = Some(what);
    }

    pub fn set_policy_error(&mut self, error: Option<String>) {
        self.policy_error = error;
    }

    pub fn found_unmeasured(&mut self, why: String) {
        self.unmeasured = Some(why);
    }

    /// Refuses to let this host become primary of a group with a lease before it was measured. Without `group`, all
    /// groups count in which the host is a standby.
    pub fn may_take_over(&self, group: Option<&GroupName>) -> Result<(), Fault> {
        let Some(why) = &self.unmeasured else { return Ok(()) };
        let stands_by = |assignment: &&Assignment| {
            assignment.part == Part::Standby && group.is_none_or(|group| assignment.group == *group)
        };
        let mut standbys = self.assigned.list.iter().filter(stands_by);
        let Some(leased) = standbys.find(|assignment| self.promised(assignment).next().is_some()) else {
            return Ok(());
        };
        let message = format!("this host must not become primary of {}, which has a lease: {why}", leased.group);
        let remedy = "Run \"baton-agent self-test windows\" on it, once, as an administrator, and then restart its agent: \
                      Restart-Service BatonAgent.";
        Err(Fault::new("BTN-0566", message, remedy))
    }

    /// Records whether the agent could stop a component here, or why not.
    pub fn tried_out(&mut self, key: &Key, unable: Option<String>) {
        if let Some(known) = self.components.get_mut(key) {
            known.trial = Some(unable.map_or(Ok(()), Err));
        }
    }

    /// Takes new assignments. They are already on disk.
    pub fn assign(&mut self, assigned: Arc<Assigned>, now_ms: u64, now: Moment) {
        self.leases.assigned(&assigned.list, now_ms);
        let before = std::mem::take(&mut self.components);
        self.version += 1;
        for assignment in &assigned.list {
            let old = self.assigned.of(&assignment.group);
            let same = old == Some(assignment);
            for watched in &assignment.components {
                let key = (assignment.group.clone(), watched.component.clone());
                let known = before.get(&key);
                let seen = known.map(|known| known.seen.clone()).unwrap_or_else(|| Seen {
                    group: assignment.group.clone(),
                    component: watched.component.clone(),
                    health: Health::Unknown,
                    since: now,
                    at: now,
                    what: "not asked yet".to_owned(),
                });
                // Everything is reported again. What was seen under an older assignment does not count for a new one.
                let stopped_under = known.and_then(|known| known.stopped_under).filter(|_| same);
                let tried_out = known.filter(|_| old.is_some_and(|old| old.components.contains(watched)));
                let trial = tried_out.and_then(|known| known.trial.clone());
                self.components.insert(key, Known { seen, version: self.version, stopped_under, trial });
            }
        }
        self.assigned = assigned;
        self.expose(now_ms);
    }

    /// Takes the answer to a heartbeat that was sent at `sent_ms`. Returns `None` if the sender is not the confirmed
    /// leader. The inner value is when a gap in the answers began, if this one ends a gap.
    pub fn confirmed(
        &mut self,
        from: &str,
        term: u64,
        sent_ms: u64,
        renewals: &[Renewal],
        now_ms: u64,
    ) -> Option<Option<u64>> {
        if term == 0 || from != self.leader.coordinator || term != self.leader.term.term {
            return None;
        }
        let gap = self.freshness.confirm(&self.leader, sent_ms, self.shortest());
        for renewal in renewals {
            if let Some(assignment) = self.assigned.of(&renewal.group) {
                self.leases.renew(assignment, renewal, sent_ms);
            }
        }
        self.expose(now_ms);
        Some(gap)
    }

    /// The guard calls this regularly. Returns true if the agent, or the machine, was paused for longer than a lease.
    /// Earlier orders then no longer count.
    pub fn tick(&mut self, now_ms: u64) -> bool {
        let shortest = self.shortest();
        // In groups without a lease the guard runs seldom, so a long interval is no sign of a pause.
        let before = std::mem::replace(&mut self.last_tick_ms, shortest.map(|_| now_ms));
        let paused = match (before, shortest) {
            (Some(before), Some(lasts)) => now_ms.saturating_sub(before) > lasts.0,
            _ => false,
        };
        if paused {
            self.freshness.paused(now_ms);
        }
        self.expose(now_ms);
        paused
    }

    /// The machine was paused, and the clock of the leases with it. Earlier orders and leases no longer count.
    pub fn stood_still(&mut self, now_ms: u64) {
        self.freshness.paused(now_ms);
        self.leases.doubt(now_ms);
        self.expose(now_ms);
    }

    /// Records what was seen of a component. `stopped_under` is the index of the assignment under which it was seen
    /// stopped.
    pub fn saw(
        &mut self,
        key: &Key,
        health: Health,
        what: String,
        stopped_under: Option<u64>,
        now_ms: u64,
        now: Moment,
    ) {
        let Some(known) = self.components.get_mut(key) else { return };
        if known.seen.health != health || known.seen.what != what {
            self.version += 1;
            known.version = self.version;
        }
        if known.seen.health != health {
            known.seen.since = now;
        }
        known.seen = Seen { health, what, at: now, ..known.seen.clone() };
        known.stopped_under = stopped_under;
        self.expose(now_ms);
    }

    /// Whether an order for this group may begin.
    pub fn may_begin(&self, group: &GroupName, told_ms: Option<u64>, now_ms: u64) -> Result<(), Fault> {
        let Some(lease) = self.assigned.lease(group) else { return Ok(()) };
        self.may_take_over(Some(group))?;
        self.freshness.may_begin(&self.leader, lease.lasts, told_ms, now_ms)?;
        // Without a lease, a component that a run starts now would be stopped again if the first renewal is late.
        let holds = self.assigned.of(group).is_some_and(is_leased);
        if holds && self.leases.left(group, now_ms).0 == 0 {
            let message = format!("this host is primary of {group} and holds no lease yet");
            return Err(Fault::new(
                "BTN-0445",
                message,
                "See whether this host reaches the leader; retry the step when it does.",
            ));
        }
        Ok(())
    }

    pub fn shortest(&self) -> Option<Span> {
        shortest(&self.assigned.list)
    }

    /// Whether this host is assigned as primary of a group and still needs a renewal to serve.
    pub fn wants_word(&self, now_ms: u64) -> bool {
        let primary = self.assigned.list.iter().filter(|of| is_leased(of));
        primary.into_iter().any(|of| self.leases.left(&of.group, now_ms).0 == 0)
    }

    pub fn assigned(&self) -> &Assigned {
        &self.assigned
    }

    /// Every component of this host, and what the guard must do with it now.
    pub fn duties(&self, now_ms: u64) -> Vec<(Key, Watched, Duty)> {
        let of = |assignment: &Assignment| {
            let stopping = self.stopping(assignment, now_ms);
            let duty = move |watched: &Watched| match stopping {
                Some(stopping) if watched.exclusive => Duty::Stop(stopping),
                _ => Duty::Ask(assignment.index),
            };
            let key = |watched: &Watched| (assignment.group.clone(), watched.component.clone());
            assignment.components.iter().map(|w| (key(w), w.clone(), duty(w))).collect::<Vec<_>>()
        };
        self.assigned.list.iter().flat_map(of).collect()
    }

    /// Whether a component that must not run is killed now. Before that it has had the group's `stop_within`, from
    /// `since_ms` on, to stop in an orderly way; and the next primary does not wait for a report from this host
    /// any more, or the run is forced.
    pub fn is_out_of_time(&self, group: &GroupName, stopping: &Stopping, since_ms: u64, now_ms: u64) -> bool {
        let passed = now_ms.saturating_sub(since_ms);
        let Some(lease) = self.assigned.lease(group).filter(|lease| passed >= lease.stop_within.0) else {
            return false;
        };
        // An agent that is exiting waits no longer than this.
        let is_leaving = self.retired_ms.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) >= FAREWELL_MIN.0);
        let is_forced = self.assigned.of(group).is_some_and(|assignment| assignment.forced);
        is_leaving || is_forced || !self.is_awaited(group, lease, stopping.why, now_ms)
    }

    /// Whether the next primary waits until the component has stopped here.
    fn is_awaited(&self, group: &GroupName, lease: Lease, why: Why, now_ms: u64) -> bool {
        match why {
            Why::Standby | Why::LeaseOver => false,
            // A leader that hears from this host waits for it.
            Why::Yielding => self.freshness.is_heard(lease.lasts, now_ms),
            Why::AgentEnds => self.leases.allows(group, now_ms),
        }
    }

    /// Whether others rely on this stop without hearing from this host: its lease has expired, or the watchdog would
    /// reset it.
    pub fn is_promised(&self, group: &GroupName, why: Why, now_ms: u64) -> bool {
        let may_serve = why != Why::Standby || self.exposed.contains(group);
        self.assigned.lease(group).is_some_and(|lease| may_serve && !self.is_awaited(group, lease, why, now_ms))
    }

    /// How long an agent that is exiting waits for exclusive components to stop. After that they are killed.
    pub fn farewell(&self) -> Span {
        let leases = self.assigned.list.iter().filter_map(|assignment| assignment.lease);
        leases.map(|lease| lease.stop_within).max().map_or(FAREWELL_MIN, |longest| longest.max(FAREWELL_MIN))
    }

    /// The next moment at which a lease expires.
    pub fn next_end(&self, now_ms: u64) -> Option<u64> {
        self.leases.next_end(now_ms)
    }

    /// What a heartbeat reports about each group.
    pub fn lease_reports(&self, now_ms: u64) -> Vec<LeaseReport> {
        let of = |assignment: &Assignment| LeaseReport {
            group: assignment.group.clone(),
            epoch: assignment.epoch,
            index: assignment.index,
            lease_left: self.leases.left(&assignment.group, now_ms),
            // A primary without a lease is not quiet, even if everything is stopped: a renewal may be on its way and
            // let it serve again.
            quiet: !assignment.part.may_serve() && self.all_stopped(assignment),
            unable: self.unable(assignment),
            starts_at_boot: self.starts_at_boot(&assignment.group),
            untried: self.promised(assignment).any(|(_, known)| known.trial.is_none()),
            outdated: self.outdated.clone(),
            policy_error: self.policy_error.clone(),
        };
        self.assigned.list.iter().map(of).collect()
    }

    /// The same reports, without what changes merely because time passes. The sessions send a heartbeat when these
    /// change.
    pub fn told(&self, now_ms: u64) -> Vec<LeaseReport> {
        let mut lease_reports = self.lease_reports(now_ms);
        lease_reports
            .iter_mut()
            .for_each(|lease_report| lease_report.lease_left = Span(u64::from(lease_report.lease_left.0 > 0)));
        lease_reports
    }

    /// The components whose state has changed since this version, and the version now.
    pub fn seen_since(&self, version: u64) -> (Vec<Seen>, u64) {
        let new = self.components.values().filter(|known| known.version > version);
        (new.map(|known| known.seen.clone()).collect(), self.version)
    }

    pub fn watchdog_demand(&self, now_ms: u64) -> WatchdogDemand {
        let exposed = self.exposed.iter().filter_map(|group| self.assigned.of(group));
        let exposed: Vec<&Assignment> = exposed.collect();
        let within = exposed.iter().filter_map(|assignment| assignment.lease).map(|lease| lease.stop_within).min();
        let Some(within) = within else { return WatchdogDemand::Off };
        let mut demand = WatchdogDemand::Alive(within);
        for assignment in exposed {
            let Some(stopping) = self.stopping(assignment, now_ms) else { continue };
            let group = &assignment.group;
            let is_awaited = assignment.lease.is_some_and(|lease| self.is_awaited(group, lease, stopping.why, now_ms));
            if !is_awaited {
                return WatchdogDemand::Fencing;
            }
            demand = WatchdogDemand::Patient(within);
        }
        demand
    }

    fn stopping(&self, assignment: &Assignment, now_ms: u64) -> Option<Stopping> {
        let why = match assignment.part {
            Part::Standby => Why::Standby,
            Part::Yielding => Why::Yielding,
            Part::Primary if assignment.lease.is_some() && self.retired_ms.is_some() => Why::AgentEnds,
            Part::Primary if assignment.lease.is_some() && !self.leases.allows(&assignment.group, now_ms) => {
                Why::LeaseOver
            }
            Part::Primary | Part::Shared => return None,
        };
        let within = assignment.lease.map(|lease| lease.stop_within);
        Some(Stopping { why, epoch: assignment.epoch, index: assignment.index, within })
    }

    /// The exclusive components that this agent stops without being asked. Only a lease promises that.
    fn promised(&self, assignment: &Assignment) -> impl Iterator<Item = (&ComponentName, &Known)> {
        let exclusive = assignment.components.iter().filter(|watched| watched.exclusive);
        exclusive.filter(move |_| assignment.lease.is_some()).filter_map(move |watched| {
            let key = (assignment.group.clone(), watched.component.clone());
            self.components.get_key_value(&key).map(|((_, component), known)| (component, known))
        })
    }

    /// Why one of them could not be stopped.
    fn unable(&self, assignment: &Assignment) -> Option<String> {
        let why = |(component, known): (&ComponentName, &Known)| match &known.trial {
            Some(Err(why)) => Some(format!("{component}: {why}")),
            Some(Ok(())) | None => None,
        };
        let mut promised = self.promised(assignment).peekable();
        promised.peek()?;
        self.backing.lack.clone().or_else(|| self.unmeasured.clone()).or_else(|| promised.find_map(why))
    }

    fn all_stopped(&self, assignment: &Assignment) -> bool {
        assignment.components.iter().filter(|watched| watched.exclusive).all(|watched| {
            let key = (assignment.group.clone(), watched.component.clone());
            self.components.get(&key).is_some_and(|known| known.stopped_under == Some(assignment.index))
        })
    }

    fn expose(&mut self, now_ms: u64) {
        let mut exposed = BTreeSet::new();
        for assignment in self.assigned.list.iter().filter(|assignment| assignment.lease.is_some()) {
            let group = &assignment.group;
            let serves = assignment.part == Part::Primary && self.stopping(assignment, now_ms).is_none();
            let was = self.exposed.contains(group);
            let exclusive = assignment.components.iter().any(|watched| watched.exclusive);
            if exclusive && (serves || was && !self.all_stopped(assignment)) {
                exposed.insert(group.clone());
            }
            if serves {
                // A run may start the component at any moment now. That it was seen stopped before no longer counts.
                let of = self.components.iter_mut().filter(|((of, _), _)| of == group);
                of.for_each(|(_, known)| known.stopped_under = None);
            }
        }
        self.exposed = exposed;
    }
}

#[cfg(test)]
mod tests;
