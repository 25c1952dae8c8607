//! Models the synchronous standby set of three members, and checks that no failover loses an acknowledged commit.
//!
//! The engine is the real code: it keeps the set, computes the proof, and sets the parameters of the orders. The
//! servers and their agents are models. An old primary keeps accepting writes unless an order stops it, so only quorum
//! fencing protects the commits. The restart of a primary, switchovers and failsafe mode are not modelled.

mod record;
mod server;

use std::sync::Arc;

use stateright::{Model, Property};

use self::{
    record::{StandbySetCommittedState, StandbySetLogEntry},
    server::{MEMBERS, ModelServers, ServerOrder, ServerReport, SynchronousSetting, WalRecord},
};
use crate::interned::{InternTable, MemoCache};

pub const NO_COMMIT_IS_LOST: &str = "the primary has every acknowledged commit";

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
    /// Any one standby of the set is accepted as the proof.
    NoQuorum,
    /// A promoted server starts with asynchronous replication.
    PromotedWithoutSetting,
    /// An old primary rejoins without a rewind, and reports that it is streaming.
    DivergedServerListed,
}

#[derive(Debug, Clone, Copy)]
pub struct StandbySetModelBounds {
    pub bug: Option<InjectedStandbySetBug>,
    /// The group's `replication.synchronous.count`.
    pub count: u8,
    /// Whether to start after a failover from `a` to `b`, which has left an unacknowledged commit on `a`.
    pub after_failover: bool,
    pub budget: StandbySetEventLimits,
}

/// How many events of each kind may still happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct StandbySetEventLimits {
    pub commits: u8,
    pub set_changes: u8,
    pub restores: u8,
    pub failovers: u8,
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
    Execute(usize),
    /// The member's order fails without an effect, as if its host were unreachable.
    Fail(usize),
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

    fn record(&self, state: &StandbySetModelState) -> Arc<StandbySetCommittedState> {
        self.records.get(state.committed)
    }

    fn has_bug(&self, bug: InjectedStandbySetBug) -> bool {
        self.bounds.bug == Some(bug)
    }

    fn commit(&self, state: &mut StandbySetModelState, entry: StandbySetLogEntry) {
        let after = || self.records.intern(self.record(state).after(entry, self.bounds.bug));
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
                server.delayed.extend(order.filter(|order| *order != ServerOrder::Status));
            }
        }
        self.commit(state, entry);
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

    fn order_actions(&self, state: &StandbySetModelState, actions: &mut Vec<StandbySetModelAction>) {
        if state.unreported.is_some() {
            return actions.push(StandbySetModelAction::ReportSetting);
        }
        let record = self.record(state);
        for (member, order) in record.orders.iter().enumerate() {
            let Some(order) = order else { continue };
            actions.push(StandbySetModelAction::Execute(member));
            if member != record.primary && matches!(order, ServerOrder::Status | ServerOrder::StopReplication) {
                actions.push(StandbySetModelAction::Fail(member));
            }
            // Status orders change no server, so one sequence of them is enough.
            if *order == ServerOrder::Status {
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
            committed: self.records.intern(StandbySetCommittedState::initial(self.bounds.count)),
            servers,
            unreported: None,
            acknowledged: 0,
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
                actions.extend([false, true].map(start));
            }
            actions.extend((0..server.delayed.len()).map(|index| StandbySetModelAction::ExecuteDelayed(member, index)));
        }
        if may_repair && left.set_changes > 0 {
            actions.push(StandbySetModelAction::StartSetChange);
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
            StandbySetModelAction::Execute(member) => {
                let order = record.orders[member]?;
                state.servers.0[member].delayed.clear();
                match (order, self.execute(&mut state.servers, member, order)) {
                    (ServerOrder::SetSynchronous(_), Some(report)) => state.unreported = Some(report),
                    (_, report) => self.commit(&mut state, StandbySetLogEntry::Report(member, report)),
                }
            }
            StandbySetModelAction::Fail(member) => self.commit(&mut state, StandbySetLogEntry::Report(member, None)),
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
            }
        }
        state.acknowledged |= state.servers.acknowledgeable();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_COMMIT_IS_LOST, |model: &Self, state: &StandbySetModelState| {
                let primary = &state.servers.0[model.record(state).primary];
                let present = primary.commits().fold(0, |commits, commit| commits | (1 << commit));
                !primary.is_writable() || state.acknowledged & !present == 0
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
        ]
    }
}
