//! Models the synchronous standby set of three members, and checks that no failover loses an acknowledged commit.
//!
//! The engine is the real code: it keeps the set, computes the proof, and sets the parameters of the orders. The
//! servers and their agents are models. An old primary keeps accepting writes unless an order stops it, so only quorum
//! fencing protects the commits. Failsafe mode and `--override lease` are not modelled.
//!
//! A server's WAL is what it has received, and standbys never replay here. A standby confirms only what it has received,
//! so the end of its WAL bounds its confirmations. Only the target must replay, which its promotion does.

mod record;
mod server;

use std::sync::Arc;

use baton_engine::state::Group;
use stateright::{Model, Property};

use self::{
    record::{StandbySetCommittedState, StandbySetLogEntry},
    server::{MEMBERS, ModelServer, ModelServers, ServerOrder, ServerReport, SynchronousSetting, WalRecord},
};
use crate::interned::{InternTable, MemoCache};

pub const NO_COMMIT_IS_LOST: &str = "the primary has every acknowledged commit";
pub const OLD_PRIMARY_IS_FENCED: &str = "no earlier primary acknowledges a commit begun after the transfer";

/// A bug that the model injects by tampering with the recorded state, a report or an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedStandbySetBug {
    /// The recorded set stays as it is until the primary has reported its new setting.
    NoWeakening,
    NoBaseline,
    /// A server reports the same incarnation after it was restored.
    NoIncarnation,
    /// The standbys' incarnations are read after the baseline.
    IncarnationReadLate,
    /// A standby reports its position as final, but keeps replicating.
    ReplicationNotStopped,
    /// A lagging standby reports how far it has replayed, and not where its WAL ends.
    ReplayPositionReported,
    /// Any one standby of the set is accepted as the proof.
    NoQuorum,
    /// A promoted server starts with asynchronous replication.
    PromotedWithoutSetting,
    /// An old primary rejoins without a rewind, and reports that it is streaming.
    DivergedServerListed,
    /// With accepted data loss, the role moves although nothing has fenced the old primary.
    TransferWithoutEvidence,
    /// An agent reports that its server has stopped, while an order that starts it is unfinished.
    StopReportedDuringOrder,
    /// A rollback restores an upstream that an earlier run has saved.
    EarlierUpstreamRestored,
    /// An agent executes an order of this kind after one of a later run.
    StaleOrderAccepted(DelayedOrderKind),
}

/// The orders that can undo a fence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DelayedOrderKind {
    Promote,
    Follow,
    ResumeReplication,
}

impl DelayedOrderKind {
    fn of(order: &ServerOrder) -> Option<Self> {
        match order {
            ServerOrder::Promote { .. } => Some(Self::Promote),
            ServerOrder::Follow { .. } => Some(Self::Follow),
            ServerOrder::ResumeReplication => Some(Self::ResumeReplication),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub struct StandbySetModelBounds {
    pub bug: Option<InjectedStandbySetBug>,
    /// The group's `replication.synchronous.count`.
    pub count: u8,
    /// Whether to start after a failover from `a` to `b`, which has left an unacknowledged commit on `a`.
    pub after_failover: bool,
    /// Whether `follow` and `catch_up` orders can fail. A failed catch-up rolls its run back.
    pub rolls_back: bool,
    pub budget: StandbySetEventLimits,
}

/// How many events of each kind may still happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct StandbySetEventLimits {
    pub commits: u8,
    pub set_changes: u8,
    pub restores: u8,
    pub restarts: u8,
    pub switchovers: u8,
    pub failovers: u8,
    /// How many of the failovers accept data loss. They come first.
    pub accepted_losses: u8,
    /// Runs that end because a host is lost. The preemption of a repair by a failover does not count.
    pub call_offs: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct StandbySetModelState {
    committed: u32,
    servers: ModelServers,
    /// The primary's report of a new setting, while it is on its way to the coordinators.
    unreported: Option<ServerReport>,
    /// The commits that any server has acknowledged, as a bit set. Each is acknowledged as early as possible.
    acknowledged: u8,
    /// The commits that were begun on a server without the primary role.
    stale: u8,
    /// Whether a failover with accepted data loss has removed a commit from `acknowledged`.
    has_accepted_loss: bool,
    left: StandbySetEventLimits,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StandbySetModelAction {
    Write(usize),
    Receive(usize),
    /// Restores a standby from a snapshot that has no commits.
    Restore(usize),
    Rejoin(usize),
    StartSetChange,
    StartFailover {
        target: usize,
        stops_old: bool,
    },
    StartLossyFailover {
        target: usize,
    },
    StartSwitchover {
        target: usize,
    },
    /// The primary's server goes down, and the `start` runbook begins.
    Restart,
    /// The old primary's agent learns of the transfer, stops its server, and reports that.
    Demote,
    Execute(usize),
    /// The member's order fails without an effect, as if its host were unreachable.
    Fail(usize),
    /// The primary reports its status while no standby is connected, which leads to asynchronous replication.
    ReportNoStandbys,
    ReportSetting,
    CallOff,
    /// The member executes the delayed order with this index.
    ExecuteDelayed(usize, usize),
}

pub struct StandbySetModel {
    bounds: StandbySetModelBounds,
    records: InternTable<StandbySetCommittedState>,
    transitions: MemoCache<(u32, StandbySetLogEntry), u32>,
}

impl StandbySetModel {
    pub fn new(bounds: StandbySetModelBounds) -> Self {
        Self { bounds, records: InternTable::default(), transitions: MemoCache::default() }
    }

    /// Returns the group in the initial state, in which both standbys are synchronous.
    pub fn initial_group(&self) -> Group {
        self.record(&self.init_states()[0]).group().clone()
    }

    fn record(&self, state: &StandbySetModelState) -> Arc<StandbySetCommittedState> {
        self.records.get(state.committed)
    }

    fn has_bug(&self, bug: InjectedStandbySetBug) -> bool {
        self.bounds.bug == Some(bug)
    }

    fn commit(&self, state: &mut StandbySetModelState, entry: StandbySetLogEntry) {
        let after = || self.records.intern(self.record(state).after(entry, self.bounds));
        state.committed = self.transitions.get_or_compute(&(state.committed, entry), after);
    }

    /// Executes an order. The bugs that concern a server are injected here.
    fn execute(&self, servers: &mut ModelServers, member: usize, mut order: ServerOrder) -> Option<ServerReport> {
        if let ServerOrder::Promote { setting, .. } = &mut order
            && self.has_bug(InjectedStandbySetBug::PromotedWithoutSetting)
        {
            *setting = SynchronousSetting::default();
        }
        let upstream = servers.0[member].upstream;
        let mut report = servers.execute(member, order)?;
        match (self.bounds.bug, order) {
            (Some(InjectedStandbySetBug::NoIncarnation), _) => report.incarnation = 0,
            (Some(InjectedStandbySetBug::DivergedServerListed), ServerOrder::Status) => {
                report.is_streaming = upstream.is_some();
            }
            (Some(InjectedStandbySetBug::ReplayPositionReported), ServerOrder::StopReplication) => {
                report.position.iter_mut().for_each(|position| position.offset = position.offset.saturating_sub(1));
            }
            (Some(InjectedStandbySetBug::ReplicationNotStopped), ServerOrder::StopReplication) => {
                servers.0[member].upstream = upstream;
            }
            _ => {}
        }
        Some(report)
    }

    /// Ends the unfinished run, if any, with `entry`. Its orders that change a server may still arrive.
    fn interrupt(&self, state: &mut StandbySetModelState, entry: StandbySetLogEntry) {
        if state.unreported.take().is_none() {
            for (server, order) in state.servers.0.iter_mut().zip(self.records.get(state.committed).orders) {
                server.delayed.extend(order.filter(|order| !order.is_read_only()));
            }
        }
        state.servers.0.iter_mut().for_each(|server| self.expire_saved_upstream(server));
        self.commit(state, entry);
    }

    /// Only the run that has saved an upstream restores it. Call this if that run has ended.
    fn expire_saved_upstream(&self, server: &mut ModelServer) {
        let is_needed = server.delayed.contains(&ServerOrder::ResumeReplication);
        if !is_needed && !self.has_bug(InjectedStandbySetBug::EarlierUpstreamRestored) {
            server.saved_upstream = None;
        }
    }

    fn reject_delayed_orders(&self, server: &mut ModelServer) {
        let is_accepted = |kind| self.has_bug(InjectedStandbySetBug::StaleOrderAccepted(kind));
        if !server.delayed.is_empty() {
            server.delayed.retain(|order| DelayedOrderKind::of(order).is_some_and(is_accepted));
            self.expire_saved_upstream(server);
        }
    }

    /// Starts a run, and executes all its orders.
    fn complete_run(&self, state: &StandbySetModelState, start: StandbySetModelAction) -> StandbySetModelState {
        let mut state = self.next_state(state, start).expect("the run can start");
        while let Some(member) = self.record(&state).orders.iter().position(Option::is_some) {
            let action = match state.unreported {
                Some(_) => StandbySetModelAction::ReportSetting,
                None => StandbySetModelAction::Execute(member),
            };
            state = self.next_state(&state, action).expect("the order can be executed");
        }
        state
    }

    fn is_delayed_into_failover(&self, state: &StandbySetModelState, kind: DelayedOrderKind) -> bool {
        let mut delayed = state.servers.0.iter().flat_map(|server| &server.delayed);
        delayed.any(|order| DelayedOrderKind::of(order) == Some(kind)) && self.record(state).is_failing_over
    }

    /// The states that show that the optional events of these bounds take effect.
    fn expected_states(&self) -> impl Iterator<Item = Property<Self>> {
        let StandbySetModelBounds { budget, rolls_back, .. } = self.bounds;
        let expect = |is_expected: bool, name, condition: fn(&Self, &StandbySetModelState) -> bool| {
            is_expected.then(|| Property::sometimes(name, condition))
        };
        let expected = [
            expect(true, "a replaced primary begins a commit", |_, state| state.stale != 0),
            expect(budget.accepted_losses > 0, "an accepted loss happens", |_, state| state.has_accepted_loss),
            expect(budget.restarts > 0, "the primary is promoted again", |model, state| {
                model.record(state).group().epoch.0 == 1 && state.servers.0[0].position().timeline > 1
            }),
            expect(budget.switchovers > 0, "a switchover promotes its target", |model, state| {
                state.left.failovers == model.bounds.budget.failovers && state.servers.0[1].is_writable()
            }),
            expect(budget.restarts > 0, "a promote order is delayed", |model, state| {
                model.is_delayed_into_failover(state, DelayedOrderKind::Promote)
            }),
            expect(budget.restarts > 0, "a follow order is delayed", |model, state| {
                model.is_delayed_into_failover(state, DelayedOrderKind::Follow)
            }),
            expect(
                rolls_back && budget.failovers > 1 && budget.call_offs > 0,
                "a resume_replication order is delayed",
                |model, state| model.is_delayed_into_failover(state, DelayedOrderKind::ResumeReplication),
            ),
        ];
        expected.into_iter().flatten()
    }

    fn order_actions(&self, state: &StandbySetModelState, actions: &mut Vec<StandbySetModelAction>) {
        if state.unreported.is_some() {
            return actions.push(StandbySetModelAction::ReportSetting);
        }
        let record = self.record(state);
        for (member, order) in record.orders.iter().enumerate() {
            let Some(order) = order else { continue };
            actions.push(StandbySetModelAction::Execute(member));
            let can_fail = match order {
                ServerOrder::Status | ServerOrder::ReadPosition | ServerOrder::StopReplication => true,
                ServerOrder::Follow { .. } | ServerOrder::CatchUp { .. } | ServerOrder::AwaitWal { .. } => {
                    self.bounds.rolls_back
                }
                _ => false,
            };
            if member != record.primary && can_fail {
                actions.push(StandbySetModelAction::Fail(member));
            }
            if member == record.primary && *order == ServerOrder::Status {
                actions.push(StandbySetModelAction::ReportNoStandbys);
            }
            // Status orders change no server, so one sequence of them is enough.
            if order.is_read_only() {
                break;
            }
        }
    }
}

impl Model for StandbySetModel {
    type State = StandbySetModelState;
    type Action = StandbySetModelAction;

    fn init_states(&self) -> Vec<StandbySetModelState> {
        let mut servers = ModelServers::default();
        servers.0[0].setting = Some(SynchronousSetting::default());
        servers.0[1..].iter_mut().for_each(|standby| standby.upstream = Some(0));
        let budget = self.bounds.budget;
        let mut state = StandbySetModelState {
            committed: self.records.intern(StandbySetCommittedState::initial(self.bounds)),
            servers,
            unreported: None,
            acknowledged: 0,
            stale: 0,
            has_accepted_loss: false,
            left: StandbySetEventLimits { commits: budget.commits + 1, set_changes: 1, failovers: 1, ..budget },
        };
        state = self.complete_run(&state, StandbySetModelAction::StartSetChange);
        if self.bounds.after_failover {
            state = self.next_state(&state, StandbySetModelAction::Write(0)).expect("the primary accepts writes");
            state = self.complete_run(&state, StandbySetModelAction::StartFailover { target: 1, stops_old: false });
        }
        vec![StandbySetModelState { left: budget, ..state }]
    }

    fn actions(&self, state: &StandbySetModelState, actions: &mut Vec<StandbySetModelAction>) {
        let (record, left, servers) = (self.record(state), state.left, &state.servers.0);
        // After the last failover, only writes and delayed orders can still lose a commit.
        let may_move = left.failovers > 0 || record.is_failing_over;
        let may_repair = left.failovers > 0 && record.is_idle() && servers[record.primary].is_writable();
        for (member, server) in servers.iter().enumerate() {
            let is_standby = member != record.primary;
            if server.is_writable() && left.commits > 0 {
                actions.push(StandbySetModelAction::Write(member));
            }
            if state.servers.streams_from(member).is_some_and(|upstream| upstream.wal.len() > server.wal.len()) {
                actions.push(StandbySetModelAction::Receive(member));
            }
            if is_standby && may_move && left.restores > 0 && !server.is_writable() && !server.wal.is_empty() {
                actions.push(StandbySetModelAction::Restore(member));
            }
            let is_replicating = server.upstream == Some(record.primary) && !record.detached[member];
            if is_standby && may_repair && !is_replicating {
                actions.push(StandbySetModelAction::Rejoin(member));
            }
            if is_standby && left.failovers > 0 && !record.is_failing_over && !record.detached[member] {
                let start = |stops_old| StandbySetModelAction::StartFailover { target: member, stops_old };
                match left.accepted_losses {
                    0 => actions.extend([false, true].map(start)),
                    _ => actions.push(StandbySetModelAction::StartLossyFailover { target: member }),
                }
            }
            // The standbys start out alike, so one target is enough.
            if member == 1 && may_repair && is_replicating && left.switchovers > 0 {
                actions.push(StandbySetModelAction::StartSwitchover { target: member });
            }
            actions.extend((0..server.delayed.len()).map(|index| StandbySetModelAction::ExecuteDelayed(member, index)));
        }
        if may_repair && left.set_changes > 0 {
            actions.push(StandbySetModelAction::StartSetChange);
        }
        if left.failovers > 0 && record.is_idle() && left.restarts > 0 {
            actions.push(StandbySetModelAction::Restart);
        }
        if record.awaits_stop {
            actions.push(StandbySetModelAction::Demote);
        }
        if !record.is_idle() && left.call_offs > 0 && !record.orders.contains(&Some(ServerOrder::Status)) {
            actions.push(StandbySetModelAction::CallOff);
        }
        self.order_actions(state, actions);
    }

    fn next_state(&self, before: &StandbySetModelState, action: StandbySetModelAction) -> Option<StandbySetModelState> {
        let (mut state, record) = (before.clone(), self.record(before));
        match action {
            StandbySetModelAction::Write(member) => {
                state.left.commits -= 1;
                state.stale |= u8::from(member != record.primary) << state.left.commits;
                state.servers.0[member].wal.push(WalRecord::Commit(state.left.commits));
            }
            StandbySetModelAction::Receive(member) => state.servers.receive(member)?,
            StandbySetModelAction::Restore(member) => {
                state.left.restores -= 1;
                state.servers.0[member].wal.clear();
                state.servers.0[member].incarnation += 1;
            }
            StandbySetModelAction::Rejoin(member) => {
                if !self.has_bug(InjectedStandbySetBug::DivergedServerListed) {
                    state.servers.rewind(member, record.primary);
                }
                let server = &mut state.servers.0[member];
                (server.setting, server.upstream, server.delayed) = (None, Some(record.primary), Vec::new());
                server.saved_upstream = None;
                self.commit(&mut state, StandbySetLogEntry::Rejoin(member));
            }
            StandbySetModelAction::StartSetChange => {
                state.left.set_changes -= 1;
                self.commit(&mut state, StandbySetLogEntry::StartSetChange);
            }
            StandbySetModelAction::StartFailover { target, stops_old } => {
                state.left.failovers -= 1;
                self.interrupt(&mut state, StandbySetLogEntry::StartFailover { target, stops_old });
            }
            StandbySetModelAction::StartLossyFailover { target } => {
                state.left.failovers -= 1;
                state.left.accepted_losses -= 1;
                self.interrupt(&mut state, StandbySetLogEntry::StartLossyFailover { target });
            }
            StandbySetModelAction::StartSwitchover { target } => {
                state.left.switchovers -= 1;
                self.commit(&mut state, StandbySetLogEntry::StartSwitchover { target });
            }
            StandbySetModelAction::Restart => {
                state.left.restarts -= 1;
                state.servers.0[record.primary].setting = None;
                self.commit(&mut state, StandbySetLogEntry::StartRestart);
            }
            StandbySetModelAction::Demote => {
                let server = &mut state.servers.0[record.primary];
                server.setting = None;
                if !self.has_bug(InjectedStandbySetBug::StopReportedDuringOrder) {
                    server.delayed.clear();
                }
                self.commit(&mut state, StandbySetLogEntry::ConfirmStop);
            }
            StandbySetModelAction::Execute(member) => {
                let order = record.orders[member]?;
                self.reject_delayed_orders(&mut state.servers.0[member]);
                match (order, self.execute(&mut state.servers, member, order)) {
                    (ServerOrder::SetSynchronous(_), Some(report)) => state.unreported = Some(report),
                    (_, report) => self.commit(&mut state, StandbySetLogEntry::Report(member, report)),
                }
            }
            StandbySetModelAction::Fail(member) => self.commit(&mut state, StandbySetLogEntry::Report(member, None)),
            StandbySetModelAction::ReportNoStandbys => {
                self.reject_delayed_orders(&mut state.servers.0[record.primary]);
                let report = self.execute(&mut state.servers, record.primary, ServerOrder::Status);
                let report = report.map(|report| ServerReport { downstreams: [false; MEMBERS], ..report });
                self.commit(&mut state, StandbySetLogEntry::Report(record.primary, report));
            }
            StandbySetModelAction::ReportSetting => {
                if self.has_bug(InjectedStandbySetBug::IncarnationReadLate) {
                    let incarnations = state.servers.0.each_ref().map(|server| server.incarnation);
                    self.commit(&mut state, StandbySetLogEntry::ReplaceIncarnations(incarnations));
                }
                let report = state.unreported.take();
                self.commit(&mut state, StandbySetLogEntry::Report(record.primary, report));
            }
            StandbySetModelAction::CallOff => {
                state.left.call_offs -= 1;
                self.interrupt(&mut state, StandbySetLogEntry::CallOff);
            }
            StandbySetModelAction::ExecuteDelayed(member, index) => {
                let order = state.servers.0[member].delayed.drain(..=index).next_back()?;
                self.execute(&mut state.servers, member, order);
                self.expire_saved_upstream(&mut state.servers.0[member]);
            }
        }

        let after = self.record(&state);
        if after.primary != record.primary && record.accepts_loss() && after.group().replication.set.baseline.is_none()
        {
            state.acknowledged &= state.servers.0[after.primary].commit_set();
            state.has_accepted_loss |= state.acknowledged != before.acknowledged;
        }
        for server in state.servers.0.iter_mut().filter(|_| !self.bounds.rolls_back) {
            (server.saved_upstream, server.saved_setting) = (None, None);
        }
        state.acknowledged |= state.servers.acknowledgeable();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let properties = [
            Property::always(OLD_PRIMARY_IS_FENCED, |_, state: &StandbySetModelState| {
                state.acknowledged & state.stale == 0
            }),
            Property::always(NO_COMMIT_IS_LOST, |model: &Self, state: &StandbySetModelState| {
                let primary = &state.servers.0[model.record(state).primary];
                !primary.is_writable() || state.acknowledged & !primary.commit_set() == 0
            }),
            Property::sometimes(
                "an acknowledged commit survives every failover, while an old primary still runs",
                |model: &Self, state: &StandbySetModelState| {
                    let (bounds, primary) = (model.bounds, &state.servers.0[model.record(state).primary]);
                    let promotions = bounds.budget.failovers + u8::from(bounds.after_failover);
                    let writable = (0..MEMBERS).filter(|member| state.servers.0[*member].is_writable());
                    state.acknowledged != 0 && primary.position().timeline > promotions && writable.count() > 1
                },
            ),
        ];

        // These bugs break the fence first, which would end the search before it finds the lost commit.
        let skips_fence = self.has_bug(InjectedStandbySetBug::NoWeakening)
            || self.has_bug(InjectedStandbySetBug::DivergedServerListed);
        let checked = properties.into_iter().filter(|property| !skips_fence || property.name != OLD_PRIMARY_IS_FENCED);
        checked.chain(self.expected_states()).collect()
    }
}
