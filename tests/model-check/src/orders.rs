//! Models fencing, and the dispatch of runbook tasks from coordinators to agents.
//!
//! One leader commits log entries, while deposed leaders still believe that they lead. The agents on two hosts can
//! crash. Messages are delayed, duplicated, reordered or lost. An operator aborts runs, skips or retries tasks, and
//! supersedes a run with a failover.
//!
//! Raft is assumed correct: one coordinator commits per term, and a new leader has all committed entries. An
//! uncommitted proposal may or may not survive an election. The modules [`record`], [`host`] and [`leader`] each say
//! which real code they use.
//!
//! Time is not modelled, so a task or a fencing request can time out at any point. See [`lease`](crate::lease) for a
//! model with time.
//!
//! Also not modelled: the runbook options `parallel` and `retry`, maintenance windows, steps that run on several hosts,
//! actions that continue after their agent dies, and torn writes. An already dispatched task is never skipped because a
//! lease expired.

use std::{collections::BTreeSet, sync::Arc};

use baton_engine::state::{Run, RunPhase};
use baton_model::plan::UnreachableHostPolicy;
use stateright::{Model, Property};

use crate::{
    interned::{InternTable, MemoCache},
    procedure::host_name,
};

mod actions;
pub mod extent;
pub mod host;
pub mod invariants;
pub mod leader;
pub mod message;
pub mod record;

pub use extent::{ActionEffectDetectability, DisabledDispatchSafeguard, DispatchModelBounds, DispatchModelEventLimits};
use host::{DispatchModelHost, DispatchModelHostAction, ModelHostOutput, ModelHostSettings};
use invariants::FencingViolations;
use leader::{DispatchModelHostConnection, DispatchModelLeader, SentTaskOrders};
use message::{CoordinatorMessage, LeaderIdentity, ModelNetworkMessage};
use record::{DispatchModelCommittedState, DispatchModelLogEntry};

/// One state of the task dispatch model. Large values are stored as interned ids.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct DispatchModelState {
    committed: u32,
    /// The leader's proposed entry that is not committed yet.
    proposed: Option<u32>,
    /// All coordinators that have led so far. Only the last one can commit entries, although the others believe that
    /// they can.
    leaders: Vec<DispatchModelLeader>,
    hosts: [u32; 2],
    /// All messages ever sent.
    sent: BTreeSet<u32>,
    budget: DispatchModelEventLimits,
    violations: FencingViolations,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DispatchModelAction {
    /// The host takes the step with this interned id.
    Host(usize, u32),
    /// The leader proposes the log entry with this interned id.
    Propose(u32),
    Commit,
    /// Elects a leader for the next term. If `survives` is set, the previous leader's uncommitted entry is committed;
    /// otherwise it is lost.
    Elect {
        survives: bool,
    },
    /// The host's sessions are dropped and re-established.
    Reconnect(usize),
}

/// The result of one step of a host.
#[derive(Debug)]
struct HostTransition {
    after: u32,
    is_fault: bool,
    /// The interned ids of the messages that the host sends.
    sent: Vec<u32>,
    /// Its other outputs.
    events: Vec<ModelHostOutput>,
}

/// The inputs that determine which tasks a leader sends to a host: the leader's identity, its applied state, the host,
/// and the tasks already sent in the current session.
type DispatchCacheKey = (LeaderIdentity, u32, usize, u32);

/// Implements the model of fencing and task dispatch for the model checker, and holds the intern tables and caches that
/// all states share.
#[derive(Debug)]
pub struct TaskDispatchModel {
    extent: DispatchModelBounds,
    records: InternTable<DispatchModelCommittedState>,
    entries: InternTable<DispatchModelLogEntry>,
    hosts: InternTable<DispatchModelHost>,
    messages: InternTable<ModelNetworkMessage>,
    sent_orders: InternTable<SentTaskOrders>,
    steps: InternTable<DispatchModelHostAction>,
    enabled: actions::ActionCaches,
    committing: MemoCache<(u32, u32), Option<u32>>,
    forgetting: MemoCache<(LeaderIdentity, u32), Option<u32>>,
    acting: MemoCache<(u32, u32), Arc<HostTransition>>,
    dispatching: MemoCache<DispatchCacheKey, (Vec<u32>, u32)>,
}

impl TaskDispatchModel {
    pub fn new(extent: DispatchModelBounds) -> Self {
        Self {
            extent,
            records: InternTable::default(),
            entries: InternTable::default(),
            hosts: InternTable::default(),
            messages: InternTable::default(),
            sent_orders: InternTable::default(),
            steps: InternTable::default(),
            enabled: actions::ActionCaches::default(),
            committing: MemoCache::default(),
            forgetting: MemoCache::default(),
            acting: MemoCache::default(),
            dispatching: MemoCache::default(),
        }
    }

    fn unreachable(&self) -> UnreachableHostPolicy {
        if self.extent.budget.skips > 0 { UnreachableHostPolicy::Skip } else { UnreachableHostPolicy::Fail }
    }

    fn rules(&self) -> ModelHostSettings {
        ModelHostSettings { switch: self.extent.switch, actions: self.extent.actions }
    }

    /// Returns the interned id of the state after applying this log entry, or `None` if the entry changes nothing.
    fn after(&self, record: u32, entry: u32) -> Option<u32> {
        let compute = || self.records.get(record).after(&self.entries.get(entry)).map(|next| self.records.intern(next));
        self.committing.get_or_compute(&(record, entry), compute)
    }

    /// Sends the agents the tasks that are ready to run, according to the state that this leader has applied.
    fn dispatch(&self, state: &mut DispatchModelState, at: usize, view: u32) {
        for host in 0..2 {
            let DispatchModelLeader { id: leader_id, connections: lines, .. } = state.leaders[at];
            if !lines[host].acknowledged {
                continue;
            }
            let (outputs, given) =
                self.dispatching.get_or_compute(&(leader_id, view, host, lines[host].sent_orders), || {
                    let known = self.sent_orders.get(lines[host].sent_orders);
                    let unrecorded = self.extent.switch == DisabledDispatchSafeguard::OrderedUnrecorded;
                    let (messages, given) =
                        leader::orders(leader_id, &self.records.get(view), host, &known, unrecorded);
                    let messages = messages.into_iter().map(|message| self.messages.intern(message)).collect();
                    (messages, self.sent_orders.intern(given))
                });
            state.sent.extend(outputs);
            state.leaders[at].connections[host].sent_orders = given;
        }
    }

    /// Opens a new session between a host and this leader.
    fn reopen(&self, state: &mut DispatchModelState, at: usize, host: usize) {
        let unannounced = self.extent.switch == DisabledDispatchSafeguard::TermNotAnnounced;
        let leader = &mut state.leaders[at];
        let request = leader.connections[host].request + 1;
        leader.connections[host] = DispatchModelHostConnection {
            request,
            acknowledged: unannounced,
            sent_orders: self.sent_orders.intern(SentTaskOrders::new()),
        };
        if unannounced {
            let view = leader.view;
            return self.dispatch(state, at, view);
        }
        let message = leader::announcement(leader.id, &self.records.get(leader.view), host, request);
        state.sent.insert(self.messages.intern(message));
    }

    fn lead(&self, state: &mut DispatchModelState, leader_id: LeaderIdentity) {
        let line = DispatchModelHostConnection { request: 0, acknowledged: false, sent_orders: 0 };
        state.leaders.push(DispatchModelLeader { id: leader_id, view: state.committed, connections: [line; 2] });
        for host in 0..2 {
            let at = state.leaders.len() - 1;
            self.reopen(state, at, host);
        }
    }

    fn elect(&self, state: &mut DispatchModelState) {
        let term = state.leaders.last().map_or(0, |leader| leader.id.term) + 1;
        if self.extent.twin && term == 2 {
            self.lead(state, LeaderIdentity { coordinator: "c3", term });
        }
        self.lead(state, LeaderIdentity { coordinator: if term % 2 == 1 { "c1" } else { "c2" }, term });
    }

    /// With supersession, an election at any point gives too many states. It happens while the failover waits for the
    /// superseded tasks, and the deposed leader's orders for them are still in flight then.
    fn may_elect(&self, state: &DispatchModelState) -> bool {
        let is_waiting = |run: &Run| run.plan.supersedes.is_some() && !run.transferred;
        !self.extent.supersedes || self.records.get(state.committed).state.runs.values().any(is_waiting)
    }

    fn commit(&self, state: &mut DispatchModelState, entry: u32) -> Option<()> {
        state.committed = self.after(state.committed, entry)?;
        Some(())
    }

    fn current(state: &DispatchModelState) -> &DispatchModelLeader {
        state.leaders.last().expect("there is always a leader")
    }

    /// If the entry reports a task's outcome, returns the message that lets the agent forget the task.
    fn forget_message(&self, state: &DispatchModelState, entry: u32) -> Option<u32> {
        let leader = Self::current(state).id;
        self.forgetting.get_or_compute(&(leader, entry), || {
            let DispatchModelLogEntry::Report(task, _) = &*self.entries.get(entry) else { return None };
            let body = CoordinatorMessage::Forget(task.clone());
            Some(self.messages.intern(ModelNetworkMessage::ToAgent { leader, host: task.host.clone(), body }))
        })
    }

    fn transition(&self, before: u32, step: u32) -> Arc<HostTransition> {
        self.acting.get_or_compute(&(before, step), || {
            let host = self.hosts.get(before);
            let step = self.steps.get(step);
            let (next, outputs) = host.after(&step, self.rules());

            let mut sent = Vec::new();
            let mut events = Vec::new();
            for output in outputs {
                match output {
                    ModelHostOutput::Up(message) => sent.push(self.messages.intern(message)),
                    event => events.push(event),
                }
            }
            Arc::new(HostTransition { after: self.hosts.intern(next), is_fault: host.is_fault(&step), sent, events })
        })
    }

    /// Most actions deliver a message once more. This recognizes them without copying the state.
    fn changes_nothing(&self, state: &DispatchModelState, action: DispatchModelAction) -> bool {
        let is_sent = |message: &u32| state.sent.contains(message);
        match action {
            DispatchModelAction::Host(host, step) => {
                let own = self.transition(state.hosts[host], step);
                own.after == state.hosts[host] && own.events.is_empty() && own.sent.iter().all(is_sent)
            }
            DispatchModelAction::Propose(entry) => {
                self.after(state.committed, entry).is_none() && self.forget_message(state, entry).iter().all(is_sent)
            }
            _ => false,
        }
    }

    fn act(&self, state: &mut DispatchModelState, host: usize, step: u32) -> Option<()> {
        let transition = self.transition(state.hosts[host], step);
        if transition.is_fault {
            state.budget.faults = state.budget.faults.checked_sub(1)?;
        }

        state.hosts[host] = transition.after;
        state.sent.extend(&transition.sent);
        for event in &transition.events {
            self.handle_output(state, host, event.clone());
        }
        if *self.steps.get(step) == DispatchModelHostAction::Crash {
            (0..state.leaders.len()).for_each(|at| self.reopen(state, at, host));
        }
        Some(())
    }

    fn handle_output(&self, state: &mut DispatchModelState, host: usize, output: ModelHostOutput) {
        match output {
            ModelHostOutput::Up(_) => unreachable!("messages are not events"),
            ModelHostOutput::Acknowledged { leader: leader_id, request } => {
                let Some(at) = state.leaders.iter().position(|leader| leader.id == leader_id) else { return };
                if state.leaders[at].connections[host].request == request {
                    state.leaders[at].connections[host].acknowledged = true;
                    let view = state.leaders[at].view;
                    self.dispatch(state, at, view);
                }
            }
            ModelHostOutput::Began(task, index) => {
                state.violations.began(&self.records.get(state.committed), &task, index)
            }
            ModelHostOutput::Acted(task, index) => {
                state.violations.acted(&self.records.get(state.committed), &task, index)
            }
        }
    }

    fn propose(&self, state: &mut DispatchModelState, entry: u32) -> Option<()> {
        let Some(after) = self.after(state.committed, entry) else {
            // The entry changes nothing. If it is an agent's repeated report of a committed outcome, acknowledge it
            // again so that the agent can forget the task.
            return state.sent.insert(self.forget_message(state, entry)?).then_some(());
        };
        match *self.entries.get(entry) {
            DispatchModelLogEntry::Abort(_)
            | DispatchModelLogEntry::Skip(..)
            | DispatchModelLogEntry::Retry(_)
            | DispatchModelLogEntry::Resume(_) => {
                state.budget.commands = state.budget.commands.checked_sub(1)?;
            }
            DispatchModelLogEntry::Expire(_) => state.budget.expiries = state.budget.expiries.checked_sub(1)?,
            DispatchModelLogEntry::SkipUnreachable(_) => state.budget.skips = state.budget.skips.checked_sub(1)?,
            DispatchModelLogEntry::Start
            | DispatchModelLogEntry::Supersede
            | DispatchModelLogEntry::Report(..)
            | DispatchModelLogEntry::Decline(_)
            | DispatchModelLogEntry::Dispatch(_)
            | DispatchModelLogEntry::Fenced { .. } => {}
        }
        state.proposed = Some(entry);
        if self.extent.switch == DisabledDispatchSafeguard::DispatchBeforeCommit {
            let at = state.leaders.len() - 1;
            self.dispatch(state, at, after);
        }
        Some(())
    }
}

impl Model for TaskDispatchModel {
    type State = DispatchModelState;
    type Action = DispatchModelAction;

    fn init_states(&self) -> Vec<DispatchModelState> {
        let nothing = self.sent_orders.intern(SentTaskOrders::new());
        assert_eq!(nothing, 0, "the first interned value has id 0");
        let begun = DispatchModelCommittedState::initial(self.unreachable(), self.extent.supersedes)
            .after(&DispatchModelLogEntry::Start)
            .expect("the first run starts");
        let hosts = [0, 1].map(|host| self.hosts.intern(DispatchModelHost::new(host_name(host), host == 0)));
        let mut state = DispatchModelState {
            committed: self.records.intern(begun),
            proposed: None,
            leaders: Vec::new(),
            hosts,
            sent: BTreeSet::new(),
            budget: self.extent.budget,
            violations: FencingViolations::default(),
        };
        self.elect(&mut state);
        vec![state]
    }

    fn actions(&self, state: &DispatchModelState, steps: &mut Vec<DispatchModelAction>) {
        steps.extend(state.sent.iter().filter_map(|message| self.delivery(state, *message)));
        for (number, host) in state.hosts.iter().enumerate() {
            steps.extend(self.own_steps(*host).iter().map(|step| DispatchModelAction::Host(number, *step)));
            if state.budget.cuts > 0 {
                steps.push(DispatchModelAction::Reconnect(number));
            }
        }
        match state.proposed {
            None => steps.extend(self.own_proposals(state).iter().copied().map(DispatchModelAction::Propose)),
            Some(_) => steps.push(DispatchModelAction::Commit),
        }
        if Self::current(state).id.term < self.extent.terms && self.may_elect(state) {
            steps.push(DispatchModelAction::Elect { survives: false });
            if state.proposed.is_some() {
                steps.push(DispatchModelAction::Elect { survives: true });
            }
        }
    }

    fn next_state(&self, state: &DispatchModelState, step: DispatchModelAction) -> Option<DispatchModelState> {
        if self.changes_nothing(state, step) {
            return None;
        }

        let mut next = state.clone();
        match step {
            DispatchModelAction::Host(host, step) => self.act(&mut next, host, step)?,
            DispatchModelAction::Propose(entry) => self.propose(&mut next, entry)?,
            DispatchModelAction::Commit => {
                let entry = next.proposed.take()?;
                self.commit(&mut next, entry)?;
                let at = next.leaders.len() - 1;
                next.leaders[at].view = next.committed;
                next.sent.extend(self.forget_message(&next, entry));
                let view = next.committed;
                self.dispatch(&mut next, at, view);
            }
            DispatchModelAction::Elect { survives } => {
                let proposed = next.proposed.take();
                if let Some(entry) = proposed.filter(|_| survives) {
                    self.commit(&mut next, entry)?;
                }
                self.elect(&mut next);
            }
            DispatchModelAction::Reconnect(host) => {
                next.budget.cuts = next.budget.cuts.checked_sub(1)?;
                (0..next.leaders.len()).for_each(|at| self.reopen(&mut next, at, host));
            }
        }
        Some(next)
    }

    fn format_action(&self, action: &DispatchModelAction) -> String {
        match *action {
            DispatchModelAction::Host(host, step) => format!("Host({host}, {:?})", self.steps.get(step)),
            DispatchModelAction::Propose(entry) => format!("Propose({:?})", self.entries.get(entry)),
            _ => format!("{action:?}"),
        }
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("at most one host serves", |model: &Self, state: &DispatchModelState| {
                let serving = state.hosts.iter().filter(|host| model.hosts.get(**host).serves).count();
                serving <= 1 || model.records.get(state.committed).stop_was_skipped()
            }),
            Property::always("a task has its effect at most once", |model: &Self, state: &DispatchModelState| {
                state.hosts.iter().all(|host| model.hosts.get(*host).effects.values().all(|times| *times <= 1))
            }),
            Property::always("no task starts without a committed order", |_, state: &DispatchModelState| {
                !state.violations.without_authority
            }),
            Property::always("no task acts below an acknowledged fence", |_, state: &DispatchModelState| {
                !state.violations.below_a_fence
            }),
            Property::always("no task acts after it is known to have finished", |_, state: &DispatchModelState| {
                !state.violations.after_finish
            }),
            Property::always("no superseded task acts after the role has moved", |_, state: &DispatchModelState| {
                !state.violations.after_supersession
            }),
            Property::always("a host obeys at most one leader per term", |model: &Self, state: &DispatchModelState| {
                state.hosts.iter().all(|host| model.hosts.get(*host).obeys_one_leader_per_term())
            }),
            Property::sometimes("a run succeeds", |model: &Self, state: &DispatchModelState| {
                let record = model.records.get(state.committed);
                record.state.runs.values().any(|run| run.phase == RunPhase::Succeeded)
            }),
            Property::sometimes(
                "the last run succeeds under the last leader",
                |model: &Self, state: &DispatchModelState| {
                    let record = model.records.get(state.committed);
                    let all = record.state.runs.len() as u64 == model.extent.runs;
                    let over = record.state.runs.values().all(|run| run.phase == RunPhase::Succeeded);
                    all && over && Self::current(state).id.term == model.extent.terms
                },
            ),
            Property::sometimes(
                "a deposed leader's order is in flight to a host with a newer leader",
                |model: &Self, state: &DispatchModelState| {
                    if model.extent.terms == 1 {
                        // These bounds have no deposed leader.
                        return true;
                    }
                    state.sent.iter().any(|message| match &*model.messages.get(*message) {
                        ModelNetworkMessage::ToAgent {
                            leader: leader_id,
                            host,
                            body: CoordinatorMessage::Execute(..),
                        } => {
                            let at = if *host == host_name(0) { 0 } else { 1 };
                            host::leader_term(*leader_id) < model.hosts.get(state.hosts[at]).ledger.leader.term
                        }
                        _ => false,
                    })
                },
            ),
            Property::sometimes("an aborted run undoes all that it can", |model: &Self, state: &DispatchModelState| {
                let record = model.records.get(state.committed);
                let can_abort = model.extent.budget.commands > 0;
                let is_undone = |run: &Run| match &run.phase {
                    RunPhase::RolledBack => true,
                    // The step that prepares the new primary has no undo.
                    RunPhase::Aborted { note } => model.extent.supersedes && note.starts_with("undone: 1;"),
                    _ => false,
                };
                !can_abort || record.state.runs.values().any(is_undone)
            }),
        ]
    }
}
