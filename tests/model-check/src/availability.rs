//! Models a primary without a lease, second by second, while agents, coordinators and the network fail and recover.
//!
//! The assignment, the agent's confirmation of its role and the leader's verdict are the real code. This module stands
//! in for the agent's `commit_confirmation.rs` and the leader's `automatic_failover/evidence.rs`. A failover needs only
//! the verdict, and takes the standbys away at once: [`standby_set`](crate::standby_set) checks that part.
//!
//! Not modelled: changes of the synchronous standbys, a server that refuses the agent's login, and the time of a stop.

use std::sync::Arc;

use baton_agent_engine::{
    host_state::{CommitCheck, HostState},
    ledger::StoredRoleAssignments,
};
use baton_engine::failure_detection::{
    CoordinatorHealthReport, CounterEvidence, FailureDetectionInput, PrimaryVerdict, is_reported, judge_primary,
};
use baton_model::{
    group::FailoverCondition,
    ids::{Epoch, HostName},
};
use stateright::{Model, Property};

use crate::{
    agent::{self, COMPONENT},
    extents::STANDBY_SET,
    interned::{InternTable, MemoCache},
    procedure::{NOW, group_name, member, name},
    standby_set::StandbySetModel,
};

pub const PRIMARY_SURVIVES: &str = "failures of Baton alone neither stop nor replace the primary";
pub const REPLACED_PRIMARY_STOPS: &str = "a replaced primary with a live agent stops in time";

/// The bound that the manual states.
const STOP_SECONDS_MAX: u8 = 15;
const SECONDS: u8 = STOP_SECONDS_MAX + 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedAvailabilityBug {
    /// Only a coordinator can confirm the role.
    CommitsIgnored,
    /// A silent agent counts as a failed server, although a standby can log in.
    LoginsIgnored,
    /// A login that no standby's agent has tried counts as failed.
    SilentStandbysIgnored,
    /// A commit confirms the role before the standbys have flushed it.
    LocalCommitConfirms,
    /// A coordinator that is cut off with the primary confirms its role.
    MinorityConfirms,
}

#[derive(Debug, Clone, Copy)]
pub struct AvailabilityModelBounds {
    pub bug: Option<InjectedAvailabilityBug>,
    /// The number of failures and recoveries.
    pub events: u8,
}

#[derive(Debug, Clone)]
struct ConfirmingAgent {
    state: HostState,
    in_flight: Option<CommitCheck>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct AvailabilityModelState {
    now: u8,
    events: u8,
    /// The primary's agent, unless it has exited.
    agent: Option<u32>,
    is_agent_frozen: bool,
    is_agent_cut_off: bool,
    is_quorum_lost: bool,
    are_standby_agents_down: bool,
    /// The only failure that is not Baton's own.
    are_standbys_cut_off: bool,
    is_stopped: bool,
    /// For how many seconds the current agent process has run under a replaced primary.
    replaced_for: Option<u8>,
}

impl AvailabilityModelState {
    fn now_ms(&self) -> u64 {
        u64::from(self.now) * 1_000
    }

    fn live_agent(&self) -> Option<u32> {
        self.agent.filter(|_| !self.is_agent_frozen)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AvailabilityModelAction {
    Tick,
    /// SIGTERM. A crash differs only in that it cannot stop the server.
    TerminateAgent,
    StartAgent,
    FreezeAgent(bool),
    CutOffAgent(bool),
    LoseQuorum(bool),
    StopStandbyAgents(bool),
    CutOffStandbys,
    FailOver,
}

/// The responses that the agent gets in one second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct AgentInputs {
    now_ms: u64,
    is_confirmed: bool,
    is_demoted: bool,
    is_flushed: bool,
}

pub struct AvailabilityModel {
    bounds: AvailabilityModelBounds,
    host: HostName,
    as_primary: Arc<StoredRoleAssignments>,
    as_standby: Arc<StoredRoleAssignments>,
    agents: InternTable<ConfirmingAgent>,
    ticks: MemoCache<(u32, AgentInputs), Option<u32>>,
}

impl AvailabilityModel {
    pub fn new(bounds: AvailabilityModelBounds) -> Self {
        let mut group = StandbySetModel::new(STANDBY_SET).initial_group();
        let host = group.primary_database_host().expect("the group replicates").clone();
        let as_primary = agent::assignments(&group, &host);

        (group.primary, group.epoch) = (member(1), Epoch(2));
        let as_standby = agent::assignments(&group, &host);
        Self { bounds, host, as_primary, as_standby, agents: InternTable::default(), ticks: MemoCache::default() }
    }

    fn has_bug(&self, bug: InjectedAvailabilityBug) -> bool {
        self.bounds.bug == Some(bug)
    }

    fn start_agent(&self, now_ms: u64) -> u32 {
        self.agents.intern(ConfirmingAgent { state: agent::start(self.as_primary.clone(), now_ms), in_flight: None })
    }

    fn inputs(&self, state: &AvailabilityModelState) -> AgentInputs {
        let has_leader = !state.is_quorum_lost && !state.is_agent_cut_off;
        let is_replaced = state.replaced_for.is_some();
        AgentInputs {
            now_ms: state.now_ms(),
            is_confirmed: has_leader || self.has_bug(InjectedAvailabilityBug::MinorityConfirms),
            is_demoted: has_leader && is_replaced,
            is_flushed: match self.bounds.bug {
                Some(InjectedAvailabilityBug::CommitsIgnored) => false,
                Some(InjectedAvailabilityBug::LocalCommitConfirms) => true,
                _ => !state.are_standbys_cut_off && !is_replaced,
            },
        }
    }

    /// Runs the agent for one second. Returns `None` if it stops the server.
    fn run_agent(&self, id: u32, inputs: AgentInputs) -> Option<u32> {
        let ConfirmingAgent { mut state, mut in_flight } = (*self.agents.get(id)).clone();
        let now_ms = inputs.now_ms;

        // The first poll always precedes the flush. A frozen agent records its result much later.
        in_flight.take_if(|check| !state.record_commit_check(check, false, now_ms));
        if inputs.is_demoted {
            state.assign(self.as_standby.clone(), now_ms, NOW);
        }
        if !agent::supervise(&mut state, true, now_ms) {
            return None;
        }

        if inputs.is_confirmed {
            state.confirm_role(&group_name(), now_ms);
            state.record_epoch_answer(&group_name(), agent::LEADER, 1, now_ms);
        }
        in_flight.take_if(|check| !state.record_commit_check(check, inputs.is_flushed, now_ms));
        let in_flight = in_flight.or_else(|| state.due_commit_check(&group_name(), now_ms));
        Some(self.agents.intern(ConfirmingAgent { state, in_flight }))
    }

    fn judge(&self, state: &AvailabilityModelState) -> PrimaryVerdict {
        let mut report = CoordinatorHealthReport { is_warmed_up: true, ..CoordinatorHealthReport::default() };
        if let Some(id) = state.live_agent().filter(|_| !state.is_agent_cut_off) {
            report.connected.insert(self.host.clone());
            report.observations.insert(self.host.clone(), self.agents.get(id).state.changes_since(0).0);
        }
        // One report stands for those of a majority.
        let reports = [report];
        let input = FailureDetectionInput {
            group: &group_name(),
            condition: &FailoverCondition { any: vec![name(COMPONENT)], all: Vec::new() },
            hosts: &[(name(COMPONENT), vec![self.host.clone()])].into(),
            coordinators: 1,
        };

        let mut evidence = CounterEvidence::default();
        if !is_reported(&input, &reports) {
            let can_log_in = !state.are_standby_agents_down && !state.are_standbys_cut_off;
            if can_log_in && !self.has_bug(InjectedAvailabilityBug::LoginsIgnored) {
                evidence.serving.insert(self.host.clone(), String::new());
            }
            if state.are_standby_agents_down && !self.has_bug(InjectedAvailabilityBug::SilentStandbysIgnored) {
                evidence.unchecked.insert(self.host.clone());
            }
        }
        judge_primary(&input, &reports, &evidence)
    }
}

impl Model for AvailabilityModel {
    type State = AvailabilityModelState;
    type Action = AvailabilityModelAction;

    fn init_states(&self) -> Vec<Self::State> {
        vec![AvailabilityModelState { agent: Some(self.start_agent(0)), ..Default::default() }]
    }

    fn actions(&self, state: &Self::State, actions: &mut Vec<Self::Action>) {
        use AvailabilityModelAction::*;

        if state.is_stopped || state.now == SECONDS {
            return;
        }
        actions.push(Tick);
        if !state.is_quorum_lost && state.replaced_for.is_none() && self.judge(state) == PrimaryVerdict::Failed {
            actions.push(FailOver);
        }

        if state.events < self.bounds.events {
            actions.push(if state.agent.is_some() { TerminateAgent } else { StartAgent });
            actions.extend(state.agent.map(|_| FreezeAgent(!state.is_agent_frozen)));
            actions.extend([CutOffAgent(!state.is_agent_cut_off), LoseQuorum(!state.is_quorum_lost)]);
            actions.push(StopStandbyAgents(!state.are_standby_agents_down));
            actions.extend((!state.are_standbys_cut_off).then_some(CutOffStandbys));
        }
    }

    fn next_state(&self, before: &Self::State, action: Self::Action) -> Option<Self::State> {
        use AvailabilityModelAction::*;

        let mut state = *before;
        state.events += u8::from(!matches!(action, Tick | FailOver));
        match action {
            Tick => {
                state.now += 1;
                if let Some(id) = state.live_agent() {
                    let inputs = self.inputs(&state);
                    state.agent = self.ticks.get_or_compute(&(id, inputs), || self.run_agent(id, inputs));
                    state.is_stopped = state.agent.is_none();
                    state.replaced_for = state.replaced_for.map(|seconds| seconds + 1);
                }
            }
            TerminateAgent => {
                let mut exiting = self.agents.get(state.agent.take()?).state.clone();
                exiting.begin_shutdown(state.now_ms());
                state.is_stopped = !agent::supervise(&mut exiting, true, state.now_ms());
                state.is_agent_frozen = false;
                state.replaced_for = state.replaced_for.map(|_| 0);
            }
            StartAgent => state.agent = Some(self.start_agent(state.now_ms())),
            FreezeAgent(is_frozen) => state.is_agent_frozen = is_frozen,
            CutOffAgent(is_cut_off) => state.is_agent_cut_off = is_cut_off,
            LoseQuorum(is_lost) => state.is_quorum_lost = is_lost,
            StopStandbyAgents(are_down) => state.are_standby_agents_down = are_down,
            CutOffStandbys => state.are_standbys_cut_off = true,
            FailOver => state.replaced_for = Some(0),
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(PRIMARY_SURVIVES, |_, state| {
                state.are_standbys_cut_off || (!state.is_stopped && state.replaced_for.is_none())
            }),
            Property::<Self>::always(REPLACED_PRIMARY_STOPS, |_, state| {
                state.is_stopped || state.replaced_for < Some(STOP_SECONDS_MAX)
            }),
            Property::<Self>::sometimes("the role is confirmed while the agent writes commits", |model, state| {
                state.live_agent().map(|id| model.agents.get(id)).is_some_and(|agent| {
                    let is_confirmed = agent.state.is_role_confirmed(&group_name(), state.now_ms()) == Some(true);
                    is_confirmed && agent.in_flight.is_some() && state.now == SECONDS
                })
            }),
            Property::<Self>::sometimes("a standby's login prevents a failover", |model, state| {
                matches!(model.judge(state), PrimaryVerdict::Contradicted(_))
            }),
            Property::<Self>::sometimes("a replaced primary stops without hearing a leader", |_, state| {
                state.is_stopped && state.replaced_for.is_some() && state.is_agent_cut_off
            }),
        ]
    }
}
