//! Models a primary whose links fail and recover, and a failover that may start at any time. The primary's clock is 10%
//! slow.
//!
//! The agent's decision to close and the leader's wait are the real code. This module stands in for the agent's
//! `commit_confirmation.rs` and the dispatcher's `closing.rs`. Closing takes one tick. The old primary never learns of
//! its demotion, and the followers may learn of the role transfer late.
//!
//! Not modelled: an agent that is paused or dead, a change of leader, and what the server does when it is closed.

use baton_agent_engine::host_state::{CommitCheck, GateDecision, HostState};
use baton_engine::closing::{ClosingWait, UnclosedPrimary};
use baton_model::time::TimeSpan;
use stateright::{Model, Property};

use crate::{
    agent,
    extents::STANDBY_SET,
    interned::{InternTable, MemoCache},
    procedure::group_name,
    standby_set::StandbySetModel,
};

pub const CLOSES_BEFORE_SUCCESSOR: &str = "the old primary has closed when its successor opens";
pub const CONFIRMED_PRIMARY_STAYS_OPEN: &str = "a primary that has kept its standby, or a majority, stays open";

/// The first is the leader.
const VOTERS: [&str; 3] = ["c1", "c2", "c3"];
const TICKS_PER_TIMEOUT: u8 = 10;
/// Links change, and a failover starts, up to this tick.
const EVENT_TICKS: u8 = 8;
const TICKS: u8 = EVENT_TICKS + 2 * TICKS_PER_TIMEOUT;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedClosingBug {
    /// The leader waits only for the coordinators' confirmations to expire.
    WalAgeIgnored,
    /// The leader counts a silent voter that has not applied the role transfer, and so can confirm again.
    UnappliedTransferIgnored,
    /// One coordinator's answer keeps the primary open.
    MinorityConfirms,
    /// The primary's clock is 25% slow.
    ClockTooSlow,
    /// Only coordinators keep the primary open.
    CommitsIgnored,
}

#[derive(Debug, Clone, Copy)]
pub struct ClosingModelBounds {
    pub bug: Option<InjectedClosingBug>,
    /// How often a link changes after the start.
    pub events: u8,
}

#[derive(Debug, Clone)]
struct GateAgent {
    state: HostState,
    in_flight: Option<CommitCheck>,
}

/// The responses that the agent gets in one tick.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct AgentInputs {
    now: u8,
    answers: [bool; 3],
    is_flushed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Gate {
    Open,
    Closing,
    Closed,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ClosingModelState {
    now: u8,
    events: u8,
    agent: u32,
    gate: Gate,
    reaches_voter: [bool; 3],
    reaches_standby: bool,
    /// The ticks since each voter had a heartbeat, and since the standby received WAL, up to the timeout.
    voter_silence: [u8; 3],
    wal_age: u8,
    has_kept_standby: bool,
    has_kept_majority: bool,
    /// Set once the standby has stopped replicating, and the role has moved.
    wait: Option<ClosingWait>,
    have_followers_applied: bool,
    is_successor_open: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClosingModelAction {
    Tick,
    ToggleVoterLink(usize),
    ToggleFollowerLinks,
    ToggleStandbyLink,
    FailOver,
    ApplyOnFollowers,
}

pub struct ClosingModel {
    bounds: ClosingModelBounds,
    primary: UnclosedPrimary,
    first_agent: u32,
    agents: InternTable<GateAgent>,
    ticks: MemoCache<(u32, AgentInputs), (u32, GateDecision)>,
}

impl ClosingModel {
    pub fn new(bounds: ClosingModelBounds) -> Self {
        let group = StandbySetModel::new(STANDBY_SET).initial_group();
        let host = group.primary_database_host().expect("the group replicates").clone();
        let agents = InternTable::default();
        let state = agent::start(agent::assignments(&group, &host), 0);
        let first_agent = agents.intern(GateAgent { state, in_flight: None });

        let primary = UnclosedPrimary { host, timeout: group.confirmation_timeout(), wal_age: TimeSpan(0) };
        Self { bounds, primary, first_agent, agents, ticks: MemoCache::default() }
    }

    fn has_bug(&self, bug: InjectedClosingBug) -> bool {
        self.bounds.bug == Some(bug)
    }

    fn ms(&self, ticks: u8) -> u64 {
        self.primary.timeout.0 * u64::from(ticks) / u64::from(TICKS_PER_TIMEOUT)
    }

    fn run_agent(&self, id: u32, inputs: AgentInputs) -> (u32, GateDecision) {
        let GateAgent { mut state, in_flight } = (*self.agents.get(id)).clone();
        let rate = if self.has_bug(InjectedClosingBug::ClockTooSlow) { 75 } else { 90 };
        let (group, now_ms) = (group_name(), self.ms(inputs.now) * rate / 100);

        let voters = if self.has_bug(InjectedClosingBug::MinorityConfirms) { 1 } else { VOTERS.len() };
        for (voter, _) in VOTERS.iter().zip(inputs.answers).filter(|(_, answers)| *answers) {
            state.record_epoch_answer(&group, voter, voters, now_ms);
            state.confirm_role(&group, now_ms);
        }

        let in_flight = in_flight.or_else(|| state.due_commit_check(&group, now_ms));
        let in_flight = in_flight.filter(|check| state.record_commit_check(check, inputs.is_flushed, now_ms));
        let decision = state.check_gate(&group, now_ms);
        (self.agents.intern(GateAgent { state, in_flight }), decision)
    }

    fn has_applied(state: &ClosingModelState, voter: usize) -> bool {
        state.wait.is_some() && (voter == 0 || state.have_followers_applied)
    }

    fn tick(&self, state: &mut ClosingModelState) {
        let is_streaming = state.reaches_standby && state.wait.is_none();
        let answers = [0, 1, 2].map(|voter| state.reaches_voter[voter] && !Self::has_applied(state, voter));
        let is_flushed = is_streaming && !self.has_bug(InjectedClosingBug::CommitsIgnored);
        let inputs = AgentInputs { now: state.now, answers, is_flushed };
        let (agent, decision) =
            self.ticks.get_or_compute(&(state.agent, inputs), || self.run_agent(state.agent, inputs));

        state.agent = agent;
        state.gate = match (decision, state.gate) {
            (GateDecision::Open, _) => Gate::Open,
            (GateDecision::Close, Gate::Open) => Gate::Closing,
            (GateDecision::Close, _) => Gate::Closed,
            (GateDecision::Undecided, gate) => gate,
        };
        state.has_kept_standby &= is_streaming;
        state.has_kept_majority &= answers.iter().filter(|answers| **answers).count() > VOTERS.len() / 2;

        let age = |ticks: u8, is_heard: bool| if is_heard { 0 } else { TICKS_PER_TIMEOUT.min(ticks + 1) };
        state.voter_silence = [0, 1, 2].map(|voter| age(state.voter_silence[voter], state.reaches_voter[voter]));
        state.wal_age = if state.wait.is_some() { 0 } else { age(state.wal_age, is_streaming) };
    }

    fn poll_voters(&self, state: &mut ClosingModelState) {
        let counts = [0, 1, 2]
            .map(|voter| Self::has_applied(state, voter) || self.has_bug(InjectedClosingBug::UnappliedTransferIgnored));
        let Some(wait) = &mut state.wait else { return };
        for voter in (0..VOTERS.len()).filter(|voter| counts[*voter]) {
            wait.record_voter(VOTERS[voter], state.voter_silence[voter] == TICKS_PER_TIMEOUT, self.ms(state.now));
        }
        state.is_successor_open |= wait.is_over(VOTERS.len(), self.ms(state.now));
    }
}

impl Model for ClosingModel {
    type State = ClosingModelState;
    type Action = ClosingModelAction;

    /// The primary has just been confirmed, and then loses any of its links to the coordinators.
    fn init_states(&self) -> Vec<Self::State> {
        let mut start = ClosingModelState {
            now: 0,
            events: 0,
            agent: self.first_agent,
            gate: Gate::Open,
            reaches_voter: [true; 3],
            reaches_standby: true,
            voter_silence: [0; 3],
            wal_age: 0,
            has_kept_standby: true,
            has_kept_majority: true,
            wait: None,
            have_followers_applied: false,
            is_successor_open: false,
        };
        self.tick(&mut start);
        let links = [[true; 3], [true, false, false], [false, true, false], [false, true, true], [false; 3]];
        links.map(|reaches_voter| ClosingModelState { reaches_voter, ..start.clone() }).into()
    }

    fn actions(&self, state: &Self::State, actions: &mut Vec<Self::Action>) {
        use ClosingModelAction::*;

        if state.now == TICKS {
            return;
        }
        actions.push(Tick);
        if state.now > EVENT_TICKS {
            return;
        }

        match state.wait {
            None => actions.push(FailOver),
            Some(_) => actions.extend((!state.have_followers_applied).then_some(ApplyOnFollowers)),
        }
        if state.events < self.bounds.events {
            actions.extend([ToggleVoterLink(0), ToggleVoterLink(1), ToggleFollowerLinks]);
            actions.extend(state.wait.is_none().then_some(ToggleStandbyLink));
        }
    }

    fn next_state(&self, before: &Self::State, action: Self::Action) -> Option<Self::State> {
        use ClosingModelAction::*;

        let mut state = before.clone();
        state.events += u8::from(!matches!(action, Tick | FailOver | ApplyOnFollowers));
        match action {
            Tick => {
                state.now += 1;
                self.tick(&mut state);
            }
            ToggleVoterLink(voter) => state.reaches_voter[voter] ^= true,
            ToggleFollowerLinks => state.reaches_voter[1..].iter_mut().for_each(|is_up| *is_up ^= true),
            ToggleStandbyLink => state.reaches_standby ^= true,
            FailOver => {
                let is_ignored = self.has_bug(InjectedClosingBug::WalAgeIgnored);
                let wal_age = TimeSpan(self.ms(if is_ignored { TICKS_PER_TIMEOUT } else { state.wal_age }));
                let primary = UnclosedPrimary { wal_age, ..self.primary.clone() };
                state.wait = Some(ClosingWait::new(&primary, self.ms(state.now)));
            }
            ApplyOnFollowers => state.have_followers_applied = true,
        }
        self.poll_voters(&mut state);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(CLOSES_BEFORE_SUCCESSOR, |_, state| {
                !state.is_successor_open || state.gate == Gate::Closed
            }),
            Property::<Self>::always(CONFIRMED_PRIMARY_STAYS_OPEN, |_, state| {
                state.gate == Gate::Open || !(state.has_kept_standby || state.has_kept_majority)
            }),
            Property::<Self>::sometimes("the successor of a lost host opens one timeout after the loss", |_, state| {
                state.is_successor_open && state.now == TICKS_PER_TIMEOUT
            }),
            Property::<Self>::sometimes("a primary closes without a failover", |_, state| {
                state.gate == Gate::Closed && state.wait.is_none()
            }),
        ]
    }
}
