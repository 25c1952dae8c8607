//! Models the repair that restarts a service that its agent has stopped, against an operator's stop, a restart of the
//! agent, and moves of the role to the other host and back.
//!
//! The agent's history and the engine's check of the repair are the real code. This module stands in for the executor
//! and for the leader's `repairs/auto_start.rs`, without the conditions that only delay the repair.
//!
//! It assumes that the history is on disk and at the leader by the time a stop run has ended. The product starts both
//! before it reports the task, but waits for neither.

use baton_agent_engine::host_state::HostState;
use baton_engine::{
    apply::{LogPosition, apply},
    command::{LogCommand, Proposal, ProposalResult},
    failure_detection::stopped_by_agent,
    lease,
    level::FeatureLevel,
    state::RepairTarget,
};
use baton_model::{
    assignment::{LeaseRenewalMessage, StopAction},
    author::{ChangeActor, ChangeAuthor},
    ids::Epoch,
    plan::{ExecutionPlan, RunbookKind},
    runbook::{AUTO_START, START},
};
use serde_json::json;
use stateright::{Model, Property};

use crate::{
    agent::{self, LEADER},
    interned::{InternTable, MemoCache},
    lease::record::{LEASE, LeaseModelCommittedState, LeaseModelLogEntry},
    procedure::{self, NOW, group_name, host_name, name},
};

pub const OPERATOR_STOP_LASTS: &str = "nothing is started after an operator's stop";
pub const STARTED_IN_SAME_EPOCH: &str = "nothing is started in a later epoch";

const EXPIRIES_MAX: u8 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedAutoStartBug {
    /// The end of a stop task is not recorded. A task that finds the service stopped is then not recorded at all.
    StopRecordedOnlyAtBegin,
    /// The leader starts the repair although another run has started since it decided.
    LaterRunIgnored,
    /// The leader accepts a report from an earlier epoch.
    EpochIgnored,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum OperatorStop {
    #[default]
    None,
    Running,
    Finished,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct AutoStartModelState {
    /// How often the role has moved.
    moves: usize,
    expiries: u8,
    agent: u32,
    has_agent_restarted: bool,
    is_running: bool,
    operator_stop: OperatorStop,
    /// The epoch in which the agent last stopped the service. Only the properties read it.
    stopped_in: Option<Epoch>,
    /// The epoch of the agent's last report, if that shows a stop by the agent.
    reported: Option<Epoch>,
    /// The value of `moves` when the leader decided to start the repair.
    planned: Option<usize>,
    /// Whether the repair has started, which ends the exploration.
    has_started: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AutoStartModelAction {
    ExpireLease,
    /// The agent receives the current assignment, and a renewal.
    Renew,
    Supervise,
    RestartAgent,
    Report,
    BeginStop,
    FinishStop,
    MoveRole,
    PlanRepair,
    StartRepair,
}

pub struct AutoStartModel {
    bug: Option<InjectedAutoStartBug>,
    /// The committed state after each number of moves.
    records: Vec<LeaseModelCommittedState>,
    agents: InternTable<HostState>,
    accepted: MemoCache<(usize, usize), bool>,
}

impl AutoStartModel {
    pub fn new(bug: Option<InjectedAutoStartBug>) -> Self {
        let mut records = vec![LeaseModelCommittedState::initial(FeatureLevel::SUPPORTED, false)];
        for old in 0..2 {
            let waiting = records[old].after(&LeaseModelLogEntry::Start { overridden: false }).expect("a run starts");
            records.push(waiting.after(&LeaseModelLogEntry::End(old)).expect("the role moves"));
        }
        Self { bug, records, agents: InternTable::default(), accepted: MemoCache::default() }
    }

    fn epoch(&self, state: &AutoStartModelState) -> Epoch {
        self.records[state.moves].group().epoch
    }

    /// The leader's `stop_time`.
    fn is_repair_due(&self, state: &AutoStartModelState) -> bool {
        let is_current = |epoch| epoch == self.epoch(state) || self.bug == Some(InjectedAutoStartBug::EpochIgnored);
        state.reported.is_some_and(is_current)
            && lease::hosts_to_fence(self.records[state.moves].group()).any(|host| *host == host_name(0))
    }

    /// Whether the engine starts a repair that was planned after `planned` moves.
    fn accepts_repair(&self, planned: usize, moves: usize) -> bool {
        let plan = procedure::plan(&self.records[planned].0, RunbookKind::Maintenance, |_, _| Vec::new());
        let plan = Box::new(ExecutionPlan { runbook: name(START), new: None, ..plan });
        let repair = RepairTarget { name: name(AUTO_START), member: plan.old.clone() };
        let command = LogCommand::StartRepair { digest: plan.digest(), plan, repair };

        let mut state = self.records[moves].0.clone();
        let author = ChangeAuthor { who: ChangeActor::Coordinator(LEADER.to_owned()), when: NOW, why: String::new() };
        let position = LogPosition { index: state.index + 1, term: 1 };
        let result = apply(&mut state, position, &Proposal { author, request: None, command });
        matches!(result, ProposalResult::Started { .. })
    }

    fn change_agent(&self, state: &mut AutoStartModelState, change: impl FnOnce(&mut HostState, u64)) {
        let mut agent = (*self.agents.get(state.agent)).clone();
        change(&mut agent, u64::from(state.expiries) * LEASE.lasts.0);
        state.agent = self.agents.intern(agent);
    }

    fn agent_epoch(&self, state: &AutoStartModelState) -> Epoch {
        self.agents.get(state.agent).assigned().list[0].epoch
    }

    fn report(&self, state: &AutoStartModelState) -> Option<Epoch> {
        stopped_by_agent(&self.agents.get(state.agent).changes_since(0).0).map(|_| self.agent_epoch(state))
    }

    fn record_stop_task(&self, state: &mut AutoStartModelState) {
        let task = StopAction { action: "service.stop".to_owned(), params: json!({}) };
        self.change_agent(state, |agent, _| agent.record_task(&group_name(), &task));
    }
}

impl Model for AutoStartModel {
    type State = AutoStartModelState;
    type Action = AutoStartModelAction;

    fn init_states(&self) -> Vec<Self::State> {
        let agent = agent::start(agent::assignments(self.records[0].group(), &host_name(0)), 0);
        vec![AutoStartModelState { agent: self.agents.intern(agent), is_running: true, ..Default::default() }]
    }

    fn actions(&self, state: &Self::State, actions: &mut Vec<Self::Action>) {
        use AutoStartModelAction::*;

        if state.has_started {
            return;
        }
        let is_idle = state.operator_stop != OperatorStop::Running;
        let optional = [
            (ExpireLease, state.expiries < EXPIRIES_MAX),
            (RestartAgent, !state.has_agent_restarted),
            (BeginStop, state.operator_stop == OperatorStop::None && state.moves == 0),
            (FinishStop, !is_idle),
            (MoveRole, state.operator_stop == OperatorStop::None && state.moves + 1 < self.records.len()),
            (PlanRepair, is_idle && self.is_repair_due(state)),
            (StartRepair, is_idle && state.planned.is_some()),
        ];
        actions.extend([Renew, Supervise, Report]);
        actions.extend(optional.into_iter().filter_map(|(action, is_enabled)| is_enabled.then_some(action)));
    }

    fn next_state(&self, before: &Self::State, action: Self::Action) -> Option<Self::State> {
        use AutoStartModelAction::*;

        let mut state = *before;
        match action {
            ExpireLease => state.expiries += 1,
            Renew => self.change_agent(&mut state, |agent, now_ms| {
                let epoch = self.epoch(before);
                if self.agent_epoch(before) != epoch {
                    agent.assign(agent::assignments(self.records[before.moves].group(), &host_name(0)), now_ms, NOW);
                }
                let renewal = LeaseRenewalMessage { group: group_name(), epoch, index: epoch.0, lasts: LEASE.lasts };
                agent.on_heartbeat_reply(LEADER, 1, now_ms, &[renewal], now_ms);
            }),
            Supervise => {
                let mut is_running = before.is_running;
                self.change_agent(&mut state, |agent, now_ms| is_running = agent::supervise(agent, is_running, now_ms));
                if is_running != before.is_running {
                    state.is_running = false;
                    state.stopped_in = Some(self.agent_epoch(before));
                }
            }
            RestartAgent => {
                state.has_agent_restarted = true;
                self.change_agent(&mut state, |agent, now_ms| {
                    let history = agent.stored_history();
                    *agent = agent::start(agent.assigned().clone().into(), now_ms);
                    agent.restore_history(&history);
                });
            }
            Report => state.reported = self.report(before),
            BeginStop => {
                state.operator_stop = OperatorStop::Running;
                state.planned.take_if(|_| self.bug != Some(InjectedAutoStartBug::LaterRunIgnored));
                if state.is_running {
                    self.record_stop_task(&mut state);
                }
            }
            FinishStop => {
                if self.bug != Some(InjectedAutoStartBug::StopRecordedOnlyAtBegin) {
                    self.record_stop_task(&mut state);
                }
                state.operator_stop = OperatorStop::Finished;
                state.is_running = false;
                state.reported = self.report(&state);
            }
            MoveRole => state.moves += 1,
            PlanRepair => state.planned = Some(state.moves),
            StartRepair => {
                let key = (state.planned.take()?, state.moves);
                state.has_started = self.accepted.get_or_compute(&key, || self.accepts_repair(key.0, key.1));
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(OPERATOR_STOP_LASTS, |_, state| {
                !state.has_started || state.operator_stop == OperatorStop::None
            }),
            Property::<Self>::always(STARTED_IN_SAME_EPOCH, |model, state| {
                !state.has_started || state.stopped_in == Some(model.epoch(state))
            }),
            Property::<Self>::sometimes("the service is started again", |_, state| state.has_started),
            Property::<Self>::sometimes("both the agent and an operator stop the service", |_, state| {
                state.stopped_in.is_some() && state.operator_stop == OperatorStop::Finished
            }),
            Property::<Self>::sometimes("the role returns to a host that its agent has stopped", |model, state| {
                state.stopped_in == Some(Epoch(1)) && model.agent_epoch(state) == Epoch(3)
            }),
        ]
    }
}
