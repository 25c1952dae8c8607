//! Models the primary's lease, and the transfer of the primary role after that lease expires.
//!
//! The model has a Raft leader that renews leases, a deposed leader that still believes it leads, and two hosts. Agents
//! crash and restart, heartbeats and responses are delayed or lost, and sessions are dropped.
//!
//! Time advances in ticks, and one tick equals the lease duration. All clocks run at the same rate, although real Baton
//! allows 10 % for clock drift. An agent either stops its service (called a component in the code) in time, or has
//! already reported that it cannot.
//!
//! An operator may transfer the primary role at any time, even if hosts are unreachable. The operator may also retry a
//! transfer, skip the wait for lease expiry, or change the group's configuration so that the service may run only on
//! the primary. The first primary's lease may be suspended, for its agent's exit or for an operator's pause.
//!
//! Not modelled: tasks and their fencing tokens (see [`orders`](crate::orders)), paused agents, most reboots,
//! changes to the lease duration, group members that consist of several hosts, and uncommitted Raft proposals. The
//! model also assumes that an operator who declares an unreachable host stopped is right.

use std::collections::BTreeSet;

use baton_engine::level::FeatureLevel;
use baton_model::ids::Epoch;
use stateright::{Model, Property};

use crate::{
    interned::{InternTable, MemoCache},
    orders::message::LeaderIdentity,
};

pub mod coordinator;
pub mod host;
pub mod record;
mod suspension;

use coordinator::{HeartbeatState, LeaseModelCoordinator};
use host::{LeaseModelHost, RoleAssignmentMessage};
use record::{LeaseModelCommittedState, LeaseModelLogEntry, ModelHostRole};

/// Selects one safeguard of the lease protocol to disable in the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DisabledLeaseSafeguard {
    /// All safeguards are enabled, as in the product.
    Unmodified,
    /// The role of an unreachable primary is transferred immediately.
    TransferWithoutWaiting,
    /// An agent measures its lease from when the response arrived instead of from when it sent the heartbeat.
    CountedFromReceipt,
    /// A new leader does not wait for the expiry of leases that a previous leader renewed.
    NewLeaderTrustsAtOnce,
    /// A leader renews leases without confirming its leadership with a quorum.
    RenewedUnconfirmed,
    /// A host has reported that its service is still running. The leader forgets that report when the transfer of the
    /// primary role is retried, or when the leader changes.
    StillRunningReportForgotten,
    /// A configuration change restricts a service to the primary, but an unreachable host never receives the change.
    /// The coordinator still assumes that this host stops the service when its lease expires.
    StricterFileIgnored,
    /// A host reports that it holds the lease, before it learns that its service is now restricted to the primary. The
    /// coordinator accepts this outdated report, or one from before a suspension.
    StaleReportAccepted,
    /// When an operator overrides the wait for lease expiry, the wait is skipped for connected hosts too, instead of
    /// only for unreachable ones.
    OverriddenForAll,
    /// The expiry of a suspended lease counts as fencing.
    SuspendedLeaseExpires,
    /// An agent leaves the service running although its request for a suspension was not granted.
    ExitWithoutSuspension,
    /// An agent has decided to exit under a suspension that then ends. The leader trusts its lease again.
    ExitingAgentTrusted,
}

/// Upper bounds for one exploration of the lease model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseModelBounds {
    pub switch: DisabledLeaseSafeguard,
    pub ticks: u8,
    /// The number of leader terms.
    pub terms: u64,
    pub runs: u64,
    /// Whether heartbeats can be delayed, in addition to heartbeat responses.
    pub late_heartbeats: bool,
    /// Whether the group's initial configuration lets the service run on several hosts at once. If so, the model first
    /// restricts the service to the primary, and only then transfers the primary role.
    pub lenient: bool,
    /// Whether the operator overrides the wait for lease expiry in every run.
    pub overridden: bool,
    pub budget: LeaseModelEventLimits,
}

/// Limits how many more events of each kind (crashes, heartbeats and so on) may occur, to keep the state space finite.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct LeaseModelEventLimits {
    /// The number of agent crashes that may still occur.
    pub crashes: u8,
    /// The number of agent sessions that may still be dropped.
    pub losses: u8,
    /// The number of heartbeats that each host may still send.
    pub beats: [u8; 2],
    /// The number of component stops that may still hang.
    pub hangs: u8,
    /// How many more times a transfer of the primary role may time out and be retried. A transfer times out when
    /// stopping a component hangs.
    pub retries: u8,
    /// How many more times the first primary's agent may receive SIGTERM, and may start again afterwards.
    pub exits: u8,
    pub restarts: u8,
    /// How many more times an operator may pause the group with `--keep-running`.
    pub pauses: u8,
}

/// One state of the lease model. Large values are stored as ids into intern tables to save memory.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct LeaseModelState {
    now: u8,
    committed: u32,
    /// All coordinators that have led so far. The last one is the current leader. The others are deposed but still
    /// believe that they lead.
    coordinators: Vec<LeaseModelCoordinator>,
    hosts: [u32; 2],
    /// The interned ids of the role assignments that coordinators have sent and that a host may still accept.
    sent: BTreeSet<u32>,
    budget: LeaseModelEventLimits,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseModelAction {
    /// Time advances by one tick.
    Tick,
    Host(usize, host::LeaseModelHostAction),
    /// The host sends a heartbeat to the coordinator with index `to`.
    Heartbeat {
        host: usize,
        to: usize,
    },
    /// The host's heartbeat reaches the coordinator, which confirms its leadership with a quorum and then responds.
    Respond {
        host: usize,
        to: usize,
    },
    DropSession(usize),
    Elect,
    Commit(LeaseModelLogEntry),
}

/// Implements the lease model for the model checker, and holds the intern tables and caches that all states share.
#[derive(Debug)]
pub struct LeaseModel {
    extent: LeaseModelBounds,
    records: InternTable<LeaseModelCommittedState>,
    hosts: InternTable<LeaseModelHost>,
    assignments: InternTable<RoleAssignmentMessage>,
    committing: MemoCache<(u32, LeaseModelLogEntry), Option<u32>>,
    acting: MemoCache<(u32, host::LeaseModelHostAction, u8), Option<u32>>,
}

const NAMES: [&str; 2] = ["c2", "c1"];

impl LeaseModel {
    pub fn new(extent: LeaseModelBounds) -> Self {
        Self {
            extent,
            records: InternTable::default(),
            hosts: InternTable::default(),
            assignments: InternTable::default(),
            committing: MemoCache::default(),
            acting: MemoCache::default(),
        }
    }

    fn after(&self, record: u32, entry: &LeaseModelLogEntry) -> Option<u32> {
        let compute = || self.records.get(record).after(entry).map(|next| self.records.intern(next));
        self.committing.get_or_compute(&(record, entry.clone()), compute)
    }

    fn act(&self, state: &LeaseModelState, host: usize, step: host::LeaseModelHostAction, now: u8) -> Option<u32> {
        let before = state.hosts[host];
        let compute = || {
            let next = self.hosts.get(before).after(step, now, self.extent.switch)?;
            Some(self.hosts.intern(next))
        };
        self.acting.get_or_compute(&(before, step, now), compute)
    }

    /// Sends changed role assignments to the hosts. Every coordinator that believes it is the leader sends them, based
    /// on the log entries that it has applied.
    fn send_assignments(&self, state: &mut LeaseModelState) {
        for coordinator in &mut state.coordinators {
            let record = self.records.get(coordinator.view);
            for host in 0..2 {
                let assignment = coordinator.next_assignment(&record, host, state.now);
                state.sent.extend(assignment.map(|assignment| self.assignments.intern(assignment)));
            }
        }
    }

    fn elect(&self, state: &mut LeaseModelState) {
        let term = state.coordinators.len() as u64 + 1;
        let leader_id = LeaderIdentity { coordinator: NAMES[(term % 2) as usize], term };
        let inherited_until_ms = match self.extent.switch {
            DisabledLeaseSafeguard::NewLeaderTrustsAtOnce => 0,
            _ => Self::leader(state).confirmed_until_ms,
        };
        state.coordinators.push(LeaseModelCoordinator::new(leader_id, state.committed, inherited_until_ms));
    }

    fn leader(state: &LeaseModelState) -> &LeaseModelCoordinator {
        state.coordinators.last().expect("there is always a leader")
    }

    /// Returns the Raft log entries that the leader may commit in this state.
    fn entries(&self, state: &LeaseModelState) -> Vec<LeaseModelLogEntry> {
        let record = self.records.get(state.committed);
        let leader = Self::leader(state);
        let switch = self.extent.switch;
        let mut entries = Vec::new();
        if !record.is_strict() {
            entries
                .push(LeaseModelLogEntry::Define { as_before: switch == DisabledLeaseSafeguard::StricterFileIgnored });
        } else if (record.0.runs.len() as u64) < self.extent.runs {
            entries.push(LeaseModelLogEntry::Start { overridden: self.extent.overridden });
        }
        let awaited = record.awaited();
        if state.budget.retries > 0 && awaited.is_some() && self.count(state, |host| host.hangs) > 0 {
            entries.push(LeaseModelLogEntry::GiveUp);
        }
        if record.is_halted() {
            entries.push(LeaseModelLogEntry::Retry);
        }
        for (host, connection) in leader.connections.iter().enumerate() {
            // Committing a host's report that it holds the lease affects only later transfers of the primary role. Skip
            // that log entry once the last transfer has started, unless it can follow a suspension.
            let last = record.0.runs.len() as u64 == self.extent.runs;
            let is_relevant = !last || (self.suspends() && host == 0);
            if let Some(lease_report) = connection.lease_report.filter(|_| is_relevant && connection.session)
                && lease_report.holds
                && !lease_report.is_suspended
                && (!lease_report.wants_suspension || switch == DisabledLeaseSafeguard::ExitingAgentTrusted)
            {
                let index =
                    if switch == DisabledLeaseSafeguard::StaleReportAccepted { u64::MAX } else { lease_report.index };
                entries.push(LeaseModelLogEntry::Hold(host, lease_report.epoch, index));
            }
            // A host may report that its service is still running, and the leader may commit that report at any time.
            // The report matters only if stopping the service hangs, so explore it only while another hang is allowed.
            if state.budget.hangs > 0
                && switch != DisabledLeaseSafeguard::StillRunningReportForgotten
                && leader.may_still_run(&record, host)
            {
                entries.push(LeaseModelLogEntry::StillRunning(host));
            }
            let over = |index| leader.is_lease_expired(&record, host, index, state.now, switch);
            if awaited.as_ref().is_some_and(|due| over(due.index)) {
                entries.push(LeaseModelLogEntry::End(host));
            }
        }
        entries
    }

    fn respond_to_heartbeat(&self, state: &mut LeaseModelState, host: usize, to: usize) -> Option<()> {
        let coordinator = &mut state.coordinators[to];
        let HeartbeatState::Sent { at, lease_report } = coordinator.connections[host].beat else { return None };
        let record = self.records.get(coordinator.view);
        coordinator.on_heartbeat(&record, host, lease_report);
        let renews = coordinator.renew(&record, host, state.now);
        coordinator.connections[host].beat = HeartbeatState::Answered { at, renews };
        Some(())
    }

    fn next(&self, state: &LeaseModelState, step: LeaseModelAction) -> Option<LeaseModelState> {
        let mut next = state.clone();
        let now = state.now;
        match step {
            LeaseModelAction::Tick => {
                next.now += 1;
                for host in 0..2 {
                    next.hosts[host] = self.act(state, host, host::LeaseModelHostAction::Tick, next.now)?;
                }
                next.coordinators.iter_mut().for_each(|coordinator| coordinator.advance(state.now + 1));
            }
            LeaseModelAction::Host(host, step) => {
                let after = self.act(state, host, step, now)?;
                match step {
                    host::LeaseModelHostAction::AnnounceLeader(leader_id) => {
                        let coordinator = next.coordinators.iter_mut().find(|known| known.id == leader_id)?;
                        coordinator.connections[host].acknowledged = true;
                    }
                    host::LeaseModelHostAction::Renew { leader: leader_id, .. } => {
                        let coordinator = next.coordinators.iter_mut().find(|known| known.id == leader_id)?;
                        coordinator.connections[host].beat = HeartbeatState::None;
                    }
                    host::LeaseModelHostAction::Crash => next.budget.crashes = next.budget.crashes.checked_sub(1)?,
                    host::LeaseModelHostAction::Hang => next.budget.hangs = next.budget.hangs.checked_sub(1)?,
                    host::LeaseModelHostAction::Terminate => next.budget.exits = next.budget.exits.checked_sub(1)?,
                    host::LeaseModelHostAction::Restart { .. } => {
                        next.budget.restarts = next.budget.restarts.checked_sub(1)?
                    }
                    _ => {}
                }
                next.hosts[host] = after;
            }
            LeaseModelAction::Heartbeat { host, to } => {
                let lease_report = self.hosts.get(state.hosts[host]).lease_report(now)?;
                next.budget.beats[host] = next.budget.beats[host].checked_sub(1)?;
                next.coordinators[to].connections[host].beat = HeartbeatState::Sent { at: now, lease_report };
                let responds = to + 1 == state.coordinators.len()
                    || self.extent.switch == DisabledLeaseSafeguard::RenewedUnconfirmed;
                if responds && !self.extent.late_heartbeats {
                    self.respond_to_heartbeat(&mut next, host, to)?;
                }
            }
            LeaseModelAction::Respond { host, to } => self.respond_to_heartbeat(&mut next, host, to)?,
            LeaseModelAction::DropSession(host) => {
                next.budget.losses = next.budget.losses.checked_sub(1)?;
                next.coordinators.last_mut()?.drop_session(host);
            }
            LeaseModelAction::Elect => self.elect(&mut next),
            LeaseModelAction::Commit(entry) => {
                if entry == LeaseModelLogEntry::GiveUp {
                    next.budget.retries = next.budget.retries.checked_sub(1)?;
                }
                if entry == LeaseModelLogEntry::Pause {
                    next.budget.pauses = next.budget.pauses.checked_sub(1)?;
                }
                next.committed = self.after(state.committed, &entry)?;
                next.coordinators.last_mut()?.view = next.committed;
            }
        }
        self.send_assignments(&mut next);
        self.canonicalize(&mut next);
        (next != *state).then_some(next)
    }

    fn push_heartbeat_actions(
        &self,
        state: &LeaseModelState,
        host: usize,
        to: usize,
        steps: &mut Vec<LeaseModelAction>,
    ) {
        let coordinator = &state.coordinators[to];
        let leads = to + 1 == state.coordinators.len();
        let leader_id = coordinator.id;
        let responds = leads || self.extent.switch == DisabledLeaseSafeguard::RenewedUnconfirmed;
        match coordinator.connections[host].beat {
            HeartbeatState::Sent { .. } if responds => steps.push(LeaseModelAction::Respond { host, to }),
            HeartbeatState::None | HeartbeatState::Sent { .. } => {}
            HeartbeatState::Answered { at, renews } => {
                steps.push(LeaseModelAction::Host(
                    host,
                    host::LeaseModelHostAction::Renew { leader: leader_id, sent: at, renews },
                ));
            }
        }
        if responds && state.budget.beats[host] > 0 {
            steps.push(LeaseModelAction::Heartbeat { host, to });
        }
    }

    /// Clears data that can no longer affect the outcome, so that equivalent states are merged.
    fn canonicalize(&self, state: &mut LeaseModelState) {
        // Clear the role transfer state of deposed coordinators. They cannot commit entries, so that state has no
        // effect.
        state.coordinators.iter_mut().rev().skip(1).for_each(LeaseModelCoordinator::clear_transfer_state);
        for (number, id) in state.hosts.iter().enumerate() {
            let host = self.hosts.get(*id);
            let is_obsolete =
                |assignment: &RoleAssignmentMessage| assignment.host == number && host.is_obsolete(*assignment);
            state.sent.retain(|sent| !is_obsolete(&self.assignments.get(*sent)));
            let over = state.coordinators.iter_mut().filter(|known| host.follows_later_leader(known.id));
            over.for_each(|coordinator| coordinator.mark_superseded(number));
        }
        let record = self.records.get(state.committed);
        if self.extent.runs == 0 || !record.is_at_rest_after(self.extent.runs) {
            return;
        }
        // The last transfer of the primary role has finished. Clear each coordinator's data about the old primary, so
        // that equivalent states are merged.
        state.coordinators.iter_mut().for_each(LeaseModelCoordinator::clear_transfer_state);
        let old = usize::from(record.role(0).0 == ModelHostRole::Primary);
        (state.budget.losses, state.budget.hangs, state.budget.retries) = (0, 0, 0);
        (state.budget.exits, state.budget.restarts, state.budget.pauses) = (0, 0, 0);
        state.budget.beats[old] = 0;
    }

    /// Whether the state is terminal: the last transfer has finished, the new primary is serving, and the old one knows
    /// that it is a standby. Bounds with a suspension do not wait for the old one.
    fn is_settled(&self, state: &LeaseModelState) -> bool {
        let record = self.records.get(state.committed);
        let over = record.is_at_rest_after(self.extent.runs);
        let [h1, h2] = state.hosts.map(|host| self.hosts.get(host));
        let (old, new) = if record.role(0).0 == ModelHostRole::Primary { (h2, h1) } else { (h1, h2) };
        over && self.extent.runs > 0 && new.serves && (self.suspends() || !old.serves && !old.believes_to_be_primary())
    }

    fn count(&self, state: &LeaseModelState, predicate: impl Fn(&LeaseModelHost) -> bool) -> usize {
        state.hosts.iter().filter(|host| predicate(&self.hosts.get(**host))).count()
    }
}

impl Model for LeaseModel {
    type State = LeaseModelState;
    type Action = LeaseModelAction;

    fn init_states(&self) -> Vec<LeaseModelState> {
        // To disable the safeguard for `OverriddenForAll`, run the engine with the older behaviour of feature level 2.
        // There, an operator's override skips the wait for lease expiry on all hosts, not only on unreachable ones.
        let level = if self.extent.switch == DisabledLeaseSafeguard::OverriddenForAll {
            FeatureLevel(2)
        } else if self.suspends() {
            FeatureLevel::SUPPORTED
        } else {
            FeatureLevel(3)
        };
        let record = LeaseModelCommittedState::initial(level, self.extent.lenient);
        let leader_id = LeaderIdentity { coordinator: NAMES[1], term: 1 };
        let lease_end_ms = host::ms(0) + record.max_lease_validity().0;
        let mut coordinator = LeaseModelCoordinator::new(leader_id, 0, lease_end_ms);
        let hosts = [0, 1].map(|host| {
            coordinator.connections[host].acknowledged = true;
            let assignment =
                coordinator.next_assignment(&record, host, 0).expect("a new session receives an assignment");
            self.hosts.intern(LeaseModelHost::new(host, assignment))
        });
        let committed = self.records.intern(record);
        let left = self.extent.budget;
        let state = LeaseModelState {
            now: 0,
            committed,
            coordinators: vec![coordinator],
            hosts,
            sent: BTreeSet::new(),
            budget: left,
        };
        vec![if self.suspends() { self.with_reported_lease(state) } else { state }]
    }

    fn actions(&self, state: &LeaseModelState, steps: &mut Vec<LeaseModelAction>) {
        if self.is_settled(state) {
            return;
        }
        let record = self.records.get(state.committed);
        if state.now < self.extent.ticks {
            steps.push(LeaseModelAction::Tick);
        }
        for number in 0..2 {
            let host = self.hosts.get(state.hosts[number]);
            steps.extend(
                [host::LeaseModelHostAction::Stop, host::LeaseModelHostAction::Start]
                    .map(|step| LeaseModelAction::Host(number, step)),
            );
            let sent = state
                .sent
                .iter()
                .map(|sent| *self.assignments.get(*sent))
                .filter(|assignment| assignment.host == number);
            steps.extend(sent.map(|assignment| {
                LeaseModelAction::Host(number, host::LeaseModelHostAction::ReceiveAssignment(assignment))
            }));
            for (to, coordinator) in state.coordinators.iter().enumerate() {
                // Do not announce the leader to an idle standby. It needs the announcement only when it is about to
                // become primary.
                let wanted = self.records.get(coordinator.view).role(number).0 != ModelHostRole::Standby;
                if !coordinator.connections[number].acknowledged && (wanted || host.reports_affect_coordinator()) {
                    steps.push(LeaseModelAction::Host(
                        number,
                        host::LeaseModelHostAction::AnnounceLeader(coordinator.id),
                    ));
                }
                // Explore a host's heartbeats only if it runs the service, is the primary, or is giving up that role.
                // Heartbeats from an idle standby have no effect in this model.
                if host.reports_affect_coordinator() {
                    self.push_heartbeat_actions(state, number, to, steps);
                }
            }
            if state.budget.crashes > 0 && host.serves {
                steps.push(LeaseModelAction::Host(number, host::LeaseModelHostAction::Crash));
            }
            // Allow the service's stop to hang only if the host has already reported to a coordinator that the service
            // is still running. Any other hang would be handled by the host's watchdog.
            let is_known = match self.extent.switch {
                DisabledLeaseSafeguard::StillRunningReportForgotten => {
                    Self::leader(state).may_still_run(&record, number)
                }
                _ => record.is_doubted(number),
            };
            if state.budget.hangs > 0 && is_known {
                steps.push(LeaseModelAction::Host(number, host::LeaseModelHostAction::Hang));
            }
            // A standby's lease is never checked, so the loss of its session is irrelevant.
            let is_primary = record.role(number).0 != ModelHostRole::Standby;
            if state.budget.losses > 0 && is_primary && Self::leader(state).connections[number].session {
                steps.push(LeaseModelAction::DropSession(number));
            }
        }
        if (state.coordinators.len() as u64) < self.extent.terms {
            steps.push(LeaseModelAction::Elect);
        }
        self.push_suspension_actions(state, steps);
        steps.extend(self.entries(state).into_iter().map(LeaseModelAction::Commit));
    }

    fn next_state(&self, state: &LeaseModelState, step: LeaseModelAction) -> Option<LeaseModelState> {
        let takes_over = self.suspends() && step == LeaseModelAction::Commit(LeaseModelLogEntry::End(0));
        self.next(state, step).map(|next| if takes_over { self.take_over(next) } else { next })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let properties = [
            Property::always("at most one host serves", |model: &Self, state: &LeaseModelState| {
                model.count(state, |host| host.serves) <= 1
            }),
            Property::always("at most one host holds a lease", |model: &Self, state: &LeaseModelState| {
                model.count(state, |host| host.lease_report(state.now).is_some_and(|lease_report| lease_report.holds))
                    <= 1
            }),
            Property::sometimes(
                "the role moves after the old primary releases its lease, and the new one serves",
                |model: &Self, state: &LeaseModelState| {
                    let moved = model.records.get(state.committed).role(1) == (ModelHostRole::Primary, Epoch(2));
                    moved && model.hosts.get(state.hosts[1]).serves && Self::leader(state).connections[0].session
                },
            ),
            Property::sometimes(
                "the role moves away from an unreachable primary, and the new one serves",
                |model: &Self, state: &LeaseModelState| {
                    let [old, new] = state.hosts.map(|host| model.hosts.get(host));
                    let moved = model.records.get(state.committed).role(1) == (ModelHostRole::Primary, Epoch(2));
                    moved && new.serves && old.believes_to_be_primary()
                },
            ),
        ];
        properties.into_iter().chain(self.expected_suspension_states()).collect()
    }
}
