//! Models a host: an agent, its journal, and the service that its tasks stop and start.
//!
//! The journal and all decisions based on it use Baton's real code (`baton_agent_engine::decide`). The model replaces
//! only the agent's executor (`executor.rs`, `executor/attempt.rs` and `executor/raises.rs`). It reproduces the order
//! of the executor's calls, what is persisted at each point, and what a crash loses.
//!
//! Observing the host and deciding whether an action may start are one atomic step in the model. An action's effect is
//! also atomic: it either happens or does not.

use std::collections::{BTreeMap, BTreeSet};

use baton_agent_engine::{
    decide::{self, TaskExecutionState, TaskOrderDecision},
    ledger::{AcceptedLeader, JournalChange, JournalContents, JournaledTaskState},
};
use baton_model::{
    fence::{FencingToken, LeaderTerm},
    ids::{HostName, RunId, TaskId},
    order::TaskOrder,
    outcome::TaskOutcome,
    time::{Moment, TimeSpan},
};
use serde_json::Value;

use super::{
    ActionEffectDetectability, DisabledDispatchSafeguard,
    message::{CoordinatorMessage, LeaderIdentity, ModelNetworkMessage},
};

mod execution;

#[derive(Debug, Clone)]
pub struct DispatchModelHost {
    pub name: HostName,
    /// The agent's persisted journal state, which survives a crash.
    pub ledger: JournalContents,
    /// The tasks in progress. This field and the next three are kept only in memory, so an agent crash loses them.
    active: BTreeMap<TaskId, ActiveTaskState>,
    /// Requests to advance the fencing token that the agent has not acknowledged yet.
    raises: BTreeSet<(LeaderIdentity, RunId, u64)>,
    grace_period: bool,
    recovered: bool,
    /// Whether the service is really running, regardless of what the agent believes.
    pub serves: bool,
    pub effects: BTreeMap<TaskId, u8>,
    /// For each Raft term, the coordinators whose commands this host has accepted. Used only to check that there is at
    /// most one per term.
    obeyed: BTreeMap<u64, BTreeSet<&'static str>>,
}

/// The state of a task in the current agent process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ActiveTaskState {
    Queued,
    Running {
        interrupted: bool,
        superseded: bool,
        cancelled: bool,
    },
    /// The agent has written the task's start to its journal, so the task's action may now take effect.
    Begun {
        cancelled: bool,
    },
    /// The task's action has taken effect, but the agent has not written that to its journal yet.
    Acted,
}

/// An event on a host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum DispatchModelHostAction {
    Receive(ModelNetworkMessage),
    /// The agent observes the host and decides whether to start the task's action.
    Start(TaskId),
    Act(TaskId),
    /// A started task fails before its action takes effect.
    Fail(TaskId),
    End(TaskId),
    EndGracePeriod,
    Crash,
}

/// A host's output: messages to the coordinators, and events visible only to the invariant check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ModelHostOutput {
    Up(ModelNetworkMessage),
    /// The host acknowledged a leader's term. `request` is the number of the session in which it did so.
    Acknowledged {
        leader: LeaderIdentity,
        request: u8,
    },
    Began(TaskId, u64),
    Acted(TaskId, u64),
}

/// The model settings that affect a host.
#[derive(Debug, Clone, Copy)]
pub struct ModelHostSettings {
    pub switch: DisabledDispatchSafeguard,
    pub actions: ActionEffectDetectability,
}

impl DispatchModelHost {
    pub fn new(name: HostName, serves: bool) -> Self {
        Self {
            name,
            ledger: JournalContents::default(),
            active: BTreeMap::new(),
            raises: BTreeSet::new(),
            grace_period: false,
            recovered: false,
            serves,
            effects: BTreeMap::new(),
            obeyed: BTreeMap::new(),
        }
    }

    /// Returns the actions that the host can take without receiving a message.
    pub fn own_steps(&self) -> Vec<DispatchModelHostAction> {
        let mut steps = Vec::new();
        for (task, state) in &self.active {
            match state {
                ActiveTaskState::Queued => {}
                ActiveTaskState::Running { .. } => steps.push(DispatchModelHostAction::Start(task.clone())),
                ActiveTaskState::Begun { .. } => steps
                    .extend([DispatchModelHostAction::Act(task.clone()), DispatchModelHostAction::Fail(task.clone())]),
                ActiveTaskState::Acted => steps.push(DispatchModelHostAction::End(task.clone())),
            }
        }
        if self.grace_period {
            steps.push(DispatchModelHostAction::EndGracePeriod);
        }
        steps
    }

    /// Whether a crash would lose any in-memory state.
    pub fn has_volatile_state(&self) -> bool {
        !self.active.is_empty() || !self.raises.is_empty() || self.grace_period
    }

    /// Whether this action is a crash or a task failure, of which the model allows only a limited number. The failure
    /// of a cancelled task does not count.
    pub fn is_fault(&self, step: &DispatchModelHostAction) -> bool {
        match step {
            DispatchModelHostAction::Crash => true,
            DispatchModelHostAction::Fail(task) => {
                self.active.get(task) == Some(&ActiveTaskState::Begun { cancelled: false })
            }
            _ => false,
        }
    }

    /// Whether the host has obeyed at most one coordinator per term.
    pub fn obeys_one_leader_per_term(&self) -> bool {
        self.obeyed.values().all(|coordinators| coordinators.len() <= 1)
    }

    pub fn after(&self, step: &DispatchModelHostAction, rules: ModelHostSettings) -> (Self, Vec<ModelHostOutput>) {
        let mut next = self.clone();
        let mut outputs = Vec::new();
        match step {
            DispatchModelHostAction::Receive(ModelNetworkMessage::ToAgent {
                leader: leader_id, body: message, ..
            }) => next.receive(*leader_id, message, rules, &mut outputs),
            DispatchModelHostAction::Receive(_) => {}
            DispatchModelHostAction::Start(task) => next.try_start(task, rules, &mut outputs),
            DispatchModelHostAction::Act(task) => next.act(task, &mut outputs),
            DispatchModelHostAction::Fail(task) => next.fail(task, rules, &mut outputs),
            DispatchModelHostAction::End(task) => next.finish(task, TaskOutcome::Changed, &mut outputs),
            DispatchModelHostAction::EndGracePeriod => {
                next.grace_period = false;
                next.end_superseded(|_| true, rules, &mut outputs);
            }
            DispatchModelHostAction::Crash => next.crash(rules),
        }
        next.acknowledge_fences(rules, &mut outputs);
        next.start_queued(rules);
        (next, outputs)
    }

    fn commit(&mut self, changes: Vec<JournalChange>) {
        changes.into_iter().for_each(|change| self.ledger.apply(change));
        let superfluous = self.ledger.prunable_entries();
        superfluous.into_iter().for_each(|change| self.ledger.apply(change));
    }

    fn receive(
        &mut self,
        leader_id: LeaderIdentity,
        message: &CoordinatorMessage,
        rules: ModelHostSettings,
        outputs: &mut Vec<ModelHostOutput>,
    ) {
        let from = leader_id.coordinator;
        match message {
            CoordinatorMessage::AnnounceLeader { request, marks, floors } => {
                let Ok(changes) = decide::accept_leader(&self.ledger, from, leader_term(leader_id), marks, floors)
                else {
                    return;
                };
                self.commit(changes);
                self.obey(leader_id);
                self.grace_period = true;
                outputs.push(ModelHostOutput::Acknowledged { leader: leader_id, request: *request });
                if !std::mem::replace(&mut self.recovered, true) {
                    let open: Vec<TaskId> = self.open_tasks().filter(|task| !self.active.contains_key(task)).collect();
                    self.active.extend(open.into_iter().map(|task| (task, ActiveTaskState::Queued)));
                }
            }
            CoordinatorMessage::Execute(task, index) => self.execute(leader_id, task, *index, rules, outputs),
            CoordinatorMessage::Raise(run, index) => {
                if let Ok(changes) = decide::raise(&self.ledger, from, run, fence(leader_id, *index)) {
                    self.commit(changes);
                    self.obey(leader_id);
                    self.end_superseded(|other| other == run, rules, outputs);
                    self.raises.insert((leader_id, run.clone(), *index));
                }
            }
            CoordinatorMessage::Forget(task) => {
                let changes = decide::forget(&self.ledger, from, task);
                self.commit(changes);
            }
        }
    }

    fn execute(
        &mut self,
        leader_id: LeaderIdentity,
        task: &TaskId,
        index: u64,
        rules: ModelHostSettings,
        outputs: &mut Vec<ModelHostOutput>,
    ) {
        if rules.switch == DisabledDispatchSafeguard::TermNotAnnounced
            && leader_term(leader_id) >= self.ledger.leader.term
        {
            self.ledger.leader =
                AcceptedLeader { term: leader_term(leader_id), coordinator: leader_id.coordinator.to_owned() };
        }
        let order = TaskOrder {
            task: task.clone(),
            fence: fence(leader_id, index),
            action: task.step.0.clone(),
            params: Value::Null,
            timeout: TimeSpan::from_secs(60),
            discard_permits: None,
            is_planned_move: false,
        };
        let presence = match self.active.get(task) {
            None => TaskExecutionState::Absent,
            Some(ActiveTaskState::Begun { cancelled: true } | ActiveTaskState::Running { cancelled: true, .. }) => {
                TaskExecutionState::Stopping
            }
            Some(_) => TaskExecutionState::Running,
        };
        let ledger = self.effective_ledger(rules);
        match decide::admit(&ledger, leader_id.coordinator, &self.name, &order, presence, Moment(0)) {
            TaskOrderDecision::Run(changes) | TaskOrderDecision::ObserveFirst(changes) => {
                self.commit(increasing_changes(&self.ledger, changes));
                self.active.insert(task.clone(), ActiveTaskState::Queued);
                self.obey(leader_id);
            }
            TaskOrderDecision::AlreadyRunning(changes) => {
                self.commit(increasing_changes(&self.ledger, changes));
                self.obey(leader_id);
            }
            TaskOrderDecision::RepeatOutcome(report) => {
                outputs.push(ModelHostOutput::Up(ModelNetworkMessage::Finished(task.clone(), report.outcome)))
            }
            TaskOrderDecision::Refuse { fault, .. } => {
                // Do not report these three errors, which mean that the sender's leader term or fencing token was not
                // accepted. They say nothing about the task's outcome, so the real coordinator ignores them.
                if !["BTN-0431", "BTN-0432", "BTN-0435"].contains(&fault.code.as_str()) {
                    outputs.push(ModelHostOutput::Up(ModelNetworkMessage::Declined(task.clone())));
                }
            }
        }
        if self.active.contains_key(task) {
            self.end_superseded(|run| run.group == task.run.group && run.number < task.run.number, rules, outputs);
        }
    }

    /// Returns the journal state that the fencing checks use. If those checks are disabled, the fencing data is removed
    /// from it.
    fn effective_ledger(&self, rules: ModelHostSettings) -> JournalContents {
        let mut ledger = self.ledger.clone();
        if rules.switch == DisabledDispatchSafeguard::NoFenceCheck {
            ledger.marks.clear();
            ledger.raised.clear();
            ledger.floors.clear();
        }
        ledger
    }

    fn obey(&mut self, leader_id: LeaderIdentity) {
        self.obeyed.entry(leader_id.term).or_default().insert(leader_id.coordinator);
    }

    fn open_tasks(&self) -> impl Iterator<Item = TaskId> + '_ {
        self.ledger.tasks.iter().filter(|(_, entry)| entry.is_open()).map(|(task, _)| task.clone())
    }

    fn order(&self, task: &TaskId) -> TaskOrder {
        self.ledger.tasks.get(task).and_then(JournaledTaskState::order).expect("an active task was admitted").clone()
    }

    fn is_stale(&self, task: &TaskId, rules: ModelHostSettings) -> bool {
        decide::may_begin(&self.effective_ledger(rules), task, self.order(task).fence).is_err()
    }

    fn crash(&mut self, rules: ModelHostSettings) {
        self.active.clear();
        self.raises.clear();
        self.grace_period = false;
        self.recovered = false;
        match rules.switch {
            DisabledDispatchSafeguard::MarksNotPersisted => {
                self.ledger.marks.clear();
                self.ledger.raised.clear();
                self.ledger.floors.clear();
                self.ledger.leader = AcceptedLeader::default();
            }
            DisabledDispatchSafeguard::TasksNotPersisted => self.ledger.tasks.clear(),
            _ => {}
        }
    }
}

/// Whether this task leaves the service running.
/// Whether the service runs after the task, or `None` if the task leaves it alone.
fn starts_service(task: &TaskId) -> Option<bool> {
    match task.step.0.as_str() {
        "stop" => Some(false),
        "start" | "stop/undo" => Some(true),
        _ => None,
    }
}

pub fn leader_term(leader_id: LeaderIdentity) -> LeaderTerm {
    LeaderTerm { generation: 1, term: leader_id.term }
}

fn fence(leader_id: LeaderIdentity, index: u64) -> FencingToken {
    FencingToken { generation: 1, term: leader_id.term, index }
}

/// Drops journal changes that would lower a recorded fencing token, because they would fail an assertion in the
/// journal. Such changes occur only when the model disables the fencing check.
fn increasing_changes(ledger: &JournalContents, changes: Vec<JournalChange>) -> Vec<JournalChange> {
    let rises = |change: &JournalChange| match change {
        JournalChange::Mark(run, index) => *index > ledger.high_water_mark(run),
        JournalChange::Floor(group, number) => *number > ledger.low_water_mark(group),
        _ => true,
    };
    changes.into_iter().filter(rises).collect()
}
