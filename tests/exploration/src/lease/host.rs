//! A host of a group with a lease: an agent, what it has on disk, and the one component that must not run on two hosts.
//!
//! The product's own code decides which leader terms and assignments are accepted (`decide`, `assignments`),
//! and what follows from them and from renewals (`host_state`, and below it `lease` and `freshness`). Two
//! things are modelled: `guard/*`, which stops what must not run, some time later, and sees it stopped; and a
//! run's start, which begins whenever the agent allows it.

use std::sync::Arc;

use baton_agent_engine::{
    assignments, decide,
    host_state::{Duty, HostState, Key},
    lease,
    ledger::{Change, Ledger},
};
use baton_model::{
    assignment::{Assigning, Assignment, Health, Part, Renewal, Watched},
    fence::Fence,
    group::FIRST_WORD,
    ids::Epoch,
    outcome::Fault,
    time::{Moment, Span},
};

use super::{
    Switch,
    record::{LEASE, Role},
};
use crate::{
    orders::{host::reign, message::Voice},
    procedure::{group_name, member, name},
};

/// The longest time until a component is stopped that must not run any more: the delay that `Lease::surely_over` allows
/// for, in which a dead agent is started again too, and the stop itself.
const LATE_MS: u64 = 3_000 + LEASE.stop_within.0;
/// As long as the lease: what is shorter happens within a tick.
const TICK_MS: u64 = LEASE.lasts.0;
/// The same text whatever is seen of the component. It decides nothing, and each other text would make another state.
const NOT_ASKED: &str = "not asked yet";
/// The clock does not begin at zero.
const BEGINNING_MS: u64 = 100_000;

pub fn ms(tick: u8) -> u64 {
    BEGINNING_MS + u64::from(tick) * TICK_MS
}

#[derive(Debug, Clone)]
pub struct Host {
    number: usize,
    /// On disk.
    ledger: Ledger,
    /// Lost with the process.
    state: HostState,
    /// Whether the component runs, with or without an agent.
    pub serves: bool,
    /// Since when it has run although it must not any more.
    overdue_ms: Option<u64>,
    /// The stop hangs, and no kill follows.
    pub hangs: bool,
}

/// An assignment that a coordinator has sent to a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Told {
    pub voice: Voice,
    pub host: usize,
    pub index: u64,
    pub role: Role,
    pub epoch: Epoch,
    /// Whether the component is exclusive by the group's file.
    pub strict: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Step {
    /// A coordinator announces that it leads.
    Accede(Voice),
    Hear(Told),
    /// The answer to a heartbeat that was sent at this tick, with what it renews.
    Renew {
        voice: Voice,
        sent: u8,
        renews: Option<(Epoch, u64)>,
    },
    /// The guard stops what must not run, and sees it stopped.
    Stop,
    /// The stop hangs.
    Hang,
    /// A run starts the component.
    Start,
    /// The agent dies, and is started again.
    Crash,
    /// A tick has passed.
    Pass,
}

/// What a heartbeat says about the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseReport {
    pub epoch: Epoch,
    pub index: u64,
    pub holds: bool,
    pub quiet: bool,
}

impl Host {
    /// A host after the first leader's first assignment: `h1` serves, and waits for its first renewal.
    pub fn new(number: usize, told: Told) -> Self {
        let mut ledger = Ledger::default();
        let changes = decide::accept_leader(&ledger, told.voice.coordinator, reign(told.voice), &[], &[]);
        changes.expect("nobody ruled before").into_iter().for_each(|change| ledger.apply(change));
        let (state, serves) = (HostState::default(), number == 0);
        let mut host = Self { number, ledger, state, serves, overdue_ms: None, hangs: false };
        host.start_agent(0);
        host.hear(told, 0);
        host.see_others(0);
        // The standby has looked, and nothing runs there.
        host.after(Step::Stop, 0, Switch::Whole).unwrap_or(host)
    }

    fn key(&self) -> Key {
        (group_name(), name("worker"))
    }

    fn start_agent(&mut self, now: u8) {
        let waiting = lease::waiting(self.ledger.waiting.as_ref(), "machine", false, ms(now));
        let waiting = self.ledger.assigned.list.iter().any(lease::is_leased).then_some(waiting);
        let since_ms = waiting.as_ref().map_or(ms(now), |waiting| waiting.since_ms);
        self.ledger.apply(Change::Waiting(waiting));
        let (assigned, leader) = (self.ledger.assigned.clone(), self.ledger.leader.clone());
        self.state = HostState::new(assigned, leader, since_ms, ms(now), Moment(0));
    }

    fn hear(&mut self, told: Told, now: u8) {
        let fence = Fence { generation: 1, term: told.voice.term, index: told.index };
        let assignments = vec![assignment(self.number, told)];
        let assigning = Assigning { request: 0, fence, assignments, is_whole: true };
        let Ok(changes) = assignments::admit(&self.ledger, told.voice.coordinator, &assigning) else { return };
        // A repeated assignment changes nothing. But it would raise a version number
        // without end, and so make states without end.
        if changes.is_empty() {
            return;
        }
        changes.into_iter().for_each(|change| self.ledger.apply(change));
        self.state.assign(Arc::clone(&self.ledger.assigned), ms(now), Moment(0));
    }

    /// Whether the host never accepts this assignment any more: leader terms and indices only rise.
    pub fn takes_no_more(&self, told: Told) -> bool {
        self.obeys_later_than(told.voice) || told.index <= self.ledger.assigned.index
    }

    pub fn obeys_later_than(&self, voice: Voice) -> bool {
        self.ledger.leader.term > reign(voice)
    }

    /// The host after this step; `None` if the step cannot happen now.
    pub fn after(&self, step: Step, now: u8, switch: Switch) -> Option<Self> {
        let mut next = self.clone();
        match step {
            Step::Accede(voice) => {
                let changes = decide::accept_leader(&self.ledger, voice.coordinator, reign(voice), &[], &[]).ok()?;
                changes.into_iter().for_each(|change| next.ledger.apply(change));
                next.state.accept_leader(next.ledger.leader.clone());
            }
            Step::Hear(told) => next.hear(told, now),
            Step::Renew { voice, sent, renews } => {
                let sent = if switch == Switch::CountedFromReceipt { now } else { sent };
                let renewal = |(epoch, index)| Renewal { group: group_name(), epoch, index, lasts: LEASE.lasts };
                let renewals: Vec<Renewal> = renews.map(renewal).into_iter().collect();
                next.state.confirmed(voice.coordinator, voice.term, ms(sent), &renewals, ms(now))?;
            }
            Step::Stop => {
                let index = self.must_stop(now)?;
                (next.serves, next.hangs) = (false, false);
                next.state.saw(&self.key(), Health::Unknown, NOT_ASKED.to_owned(), Some(index), ms(now), Moment(0));
            }
            Step::Hang => {
                self.must_stop(now).filter(|_| self.serves && !self.hangs)?;
                next.hangs = true;
            }
            Step::Start => {
                // A run starts it only on the primary's host, also while the group's file allows it elsewhere.
                let starts = !self.serves && self.must_stop(now).is_none() && self.believes_to_be_primary();
                if !starts || self.state.may_begin(&group_name(), Some(ms(now)), ms(now)).is_err() {
                    return None;
                }
                next.serves = true;
                next.state.saw(&self.key(), Health::Unknown, NOT_ASKED.to_owned(), None, ms(now), Moment(0));
            }
            Step::Crash => {
                // The new agent waits for a first message of a leader before it goes on to stop anything.
                next.overdue_ms = self.overdue_ms.map(|since_ms| since_ms + FIRST_WORD.0);
                next.start_agent(now);
            }
            Step::Pass => next.pass(now)?,
        }
        if next.hangs && next.must_stop(now).is_none() {
            // The component may run again.
            (next.hangs, next.overdue_ms) = (false, None);
        }
        next.see_others(now);
        // The first message has come, or the agent does not wait for it any more.
        if next.ledger.waiting.is_some() && !next.state.wants_word(ms(now)) {
            next.ledger.apply(Change::Waiting(None));
        }
        Some(next)
    }

    /// Lets a tick pass, until `now`. `None` if the component must be stopped before.
    fn pass(&mut self, now: u8) -> Option<()> {
        let before = now - 1;
        let since_ms = match self.must_stop(before) {
            Some(_) => Some(ms(before)),
            None => self.state.next_end(ms(before)).filter(|end_ms| *end_ms <= ms(now)),
        };
        self.overdue_ms = self.overdue_ms.or(since_ms).filter(|_| self.serves && self.is_exclusive());
        if !self.hangs && self.overdue_ms.is_some_and(|since_ms| ms(now) > since_ms + LATE_MS) {
            return None;
        }
        self.state.tick(ms(now));
        if self.lease_report(now).is_some_and(|lease_report| lease_report.holds) {
            self.overdue_ms = None;
        }
        Some(())
    }

    /// The index of the assignment under which the component must not run.
    fn must_stop(&self, now: u8) -> Option<u64> {
        let duties = self.state.duties(ms(now));
        duties.into_iter().find_map(|(key, _, duty)| match duty {
            Duty::Stop(stopping) if key == self.key() => Some(stopping.index),
            Duty::Stop(_) | Duty::Ask(_) => None,
        })
    }

    /// The group's other exclusive component never runs, and the agent sees that at once.
    fn see_others(&mut self, now: u8) {
        if self.ledger.assigned.list.iter().all(|assignment| assignment.components.len() == 1) {
            return;
        }
        for (key, _, duty) in self.state.duties(ms(now)) {
            if let Duty::Stop(stopping) = duty
                && key != self.key()
            {
                self.state.saw(&key, Health::Unknown, NOT_ASKED.to_owned(), Some(stopping.index), ms(now), Moment(0));
            }
        }
    }

    /// Whether the last assignment forbids the component to run on two hosts.
    fn is_exclusive(&self) -> bool {
        let (_, component) = self.key();
        let watched = self.ledger.assigned.list.iter().flat_map(|assignment| &assignment.components);
        watched.into_iter().any(|watched| watched.component == component && watched.exclusive)
    }

    pub fn lease_report(&self, now: u8) -> Option<LeaseReport> {
        let lease_report = self.state.lease_reports(ms(now)).into_iter().next()?;
        let (epoch, index, quiet) = (lease_report.epoch, lease_report.index, lease_report.quiet);
        Some(LeaseReport { epoch, index, holds: lease_report.lease_left.0 > 0, quiet })
    }

    /// Whether a coordinator waits for its reports: it serves, or by its disk it is primary or about to yield.
    pub fn is_asked_for(&self) -> bool {
        self.serves || self.ledger.assigned.list.iter().any(|assignment| assignment.part != Part::Standby)
    }

    /// Whether it is primary by its disk.
    pub fn believes_to_be_primary(&self) -> bool {
        self.ledger.assigned.list.iter().any(|assignment| assignment.part == Part::Primary)
    }
}

fn assignment(host: usize, told: Told) -> Assignment {
    let part = match told.role {
        Role::Primary => Part::Primary,
        Role::Yielding => Part::Yielding,
        Role::Standby => Part::Standby,
    };
    Assignment {
        group: group_name(),
        epoch: told.epoch,
        index: told.index,
        member: Some(member(host)),
        part,
        lease: Some(LEASE),
        components: match told.strict {
            true => vec![watched("worker", true)],
            // Then another component is exclusive, and has the lease.
            false => vec![watched("engine", true), watched("worker", false)],
        },
        forced: false,
    }
}

fn watched(component: &str, exclusive: bool) -> Watched {
    Watched {
        component: name(component),
        probe: Err(Fault::new("BTN-0174", "not asked here", "")),
        every: Span(TICK_MS),
        timeout: Span(TICK_MS),
        checks: 1,
        exclusive,
        stop: None,
    }
}
