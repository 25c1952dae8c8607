//! Sends what is due to the agents. It keeps no truth of its own: after a change of leader or
//! session it asks the engine again what is due, and sends what this session has not received.
//!
//! An agent gets orders only after it has acknowledged this leader's term.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use baton_engine::{
    command::Command,
    due::{self, DueLease, DueOrder, DueRaise, Duties},
};
use baton_log::Log;
use baton_model::{
    fence::{Fence, LeaderTerm},
    ids::{HostName, TaskId},
    order::Order,
    plan::Unreachable,
    time::Span,
};
use baton_platform::supervisor::spawn_child;
use baton_proto::v1::{self, to_agent};
use futures::future::join_all;
use tokio::{
    sync::{Semaphore, mpsc, watch},
    task::JoinHandle,
    time::Instant,
};

use crate::{
    proposer::Proposer,
    replica::Replica,
    sessions::{Event, SessionId, Sessions},
};

use super::{
    Activation, ActivationReason, Assigner, AutomaticFailover, LeaderTask, LeaseRenewal, PeerChecks, Reachability,
    fences::Fences,
    old_primary::{OldPrimary, Sight, is_record},
    ordered::Ordered,
};

mod proposals;
mod unreachable;

use proposals::{Settled, Then, propose};

/// Longest time between two looks at what is due. It covers changes that no event announces.
const LOOK_AGAIN: Duration = Duration::from_secs(1);
/// The same while a transfer waits for leases to end.
const LOOK_AT_LEASES: Duration = Duration::from_millis(50);
/// Tasks in one `RecordDispatch`. A step may have thousands, but an entry should stay small.
const RECORDED_AT_ONCE: usize = 256;
/// Proposals of this leader's own that may be on their way at the same time.
const PROPOSALS_MAX: usize = 64;

/// Owned by one task.
pub struct Dispatcher {
    log: Log<Replica>,
    proposer: Proposer,
    sessions: Sessions,
    events: mpsc::UnboundedReceiver<Event>,
    applied: watch::Receiver<u64>,
    /// Proposals report here when they have ended.
    finished: mpsc::UnboundedSender<Settled>,
    settled: mpsc::UnboundedReceiver<Settled>,
    reachability: Reachability,
    peer_checks: PeerChecks,
    lease_renewal: LeaseRenewal,
    automatic_failover: AutomaticFailover,
    unreachable_after: Span,
    /// What was done in this leader term. Forgotten when it ends.
    memory: Option<Memory>,
    proposals: Arc<Semaphore>,
    /// The last proposals about holders' silence, while they are on their way.
    records: Option<JoinHandle<()>>,
}

/// What the dispatcher needs.
pub struct Means {
    pub log: Log<Replica>,
    pub proposer: Proposer,
    pub sessions: Sessions,
    pub reachability: Reachability,
    pub lease_renewal: LeaseRenewal,
    pub automatic_failover: AutomaticFailover,
}

/// What is remembered in one leader term.
struct Memory {
    term: LeaderTerm,
    announced: HashMap<HostName, Announced>,
    /// The orders that each host has received.
    ordered: Ordered,
    /// There may be a session that does not know this leader term yet.
    unannounced: bool,
    fences: Fences,
    /// Tasks that were left out because they cannot be at work, although the log says that they may
    /// have been ordered. Each has its evidence. They are not ordered again in this leader term,
    /// because a proposal that seemed to fail may be committed.
    left_out: HashMap<TaskId, String>,
    /// Tasks for which a proposal is on its way, so that it is not repeated.
    proposed: HashSet<TaskId>,
    /// Since when each host with an order that may be skipped has had no session.
    absent: HashMap<HostName, Instant>,
    assigner: Assigner,
    old_primary: OldPrimary,
}

/// Orders that could not be sent.
#[derive(Default)]
struct Withheld {
    /// The host has no session, and may be left out.
    absent: Vec<DueOrder>,
    /// The log must first say that they may have been ordered.
    unrecorded: Vec<TaskId>,
    /// Tasks that were left out already, with the evidence, but not in the log yet.
    left_out: Vec<(TaskId, String)>,
}

struct Announced {
    session: SessionId,
    request: u64,
    acknowledged: bool,
}

impl LeaderTask for Dispatcher {
    const NAME: &'static str = "dispatcher";
    const INTERVAL: Duration = LOOK_AGAIN;
    const WAKES_ON_ELECTION: bool = true;
    type TermState = ();

    async fn tick(&mut self, activation: Activation, _: &mut ()) -> Duration {
        if let Some(memory) = &mut self.memory {
            memory.unannounced |= activation.reason == ActivationReason::Timer;
        }
        while let Ok(event) = self.events.try_recv() {
            self.take(event);
        }
        // Thousands of hosts may have answered. One look is enough for all of them.
        while let Ok(settled) = self.settled.try_recv() {
            self.settle(settled);
        }
        self.applied.mark_unchanged();
        self.turn(activation.term).await
    }

    async fn next_event(&mut self) {
        tokio::select! {
            Ok(()) = self.applied.changed() => {}
            Some(event) = self.events.recv() => self.take(event),
            Some(settled) = self.settled.recv() => self.settle(settled),
        }
    }

    fn reset(&mut self, _: Option<u64>) {
        self.memory = None;
    }
}

impl Dispatcher {
    /// `events` must come from the same sessions.
    pub fn new(means: Means, events: mpsc::UnboundedReceiver<Event>, unreachable_after: Span) -> Self {
        let Means { log, proposer, sessions, reachability, lease_renewal, automatic_failover } = means;
        let proposals = Arc::new(Semaphore::new(PROPOSALS_MAX));
        let peer_checks = PeerChecks::new(log.clone(), proposer.clone(), reachability.clone());
        let (finished, settled) = mpsc::unbounded_channel();
        Self {
            applied: log.applied(),
            finished,
            settled,
            log,
            proposer,
            sessions,
            events,
            reachability,
            peer_checks,
            lease_renewal,
            automatic_failover,
            unreachable_after,
            memory: None,
            proposals,
            records: None,
        }
    }

    fn settle(&mut self, settled: Settled) {
        let Some(memory) = &mut self.memory else { return };
        match settled {
            Settled::Task(task) => drop(memory.proposed.remove(&task)),
            Settled::Fence(request) => memory.fences.settle(request),
        }
    }

    fn take(&mut self, event: Event) {
        let Some(memory) = &mut self.memory else { return };
        match event {
            // `turn` announces the leader term to the new session.
            Event::Opened { host, session } => {
                memory.unannounced = true;
                memory.ordered.open(&host, session);
                memory.absent.remove(&host);
            }
            // `turn` looks at this if something waits for it.
            Event::Stands { .. } => {}
            Event::Closed { host, session } => {
                memory.ordered.close(&host, session);
                if memory.announced.get(&host).is_some_and(|announced| announced.session == session) {
                    memory.announced.remove(&host);
                }
            }
            Event::Acknowledged { host, session, message } => {
                if let Some(announced) = memory.announced.get_mut(&host)
                    && announced.session == session
                    && announced.request == message.request
                {
                    let open = message.open_tasks.into_iter();
                    let open =
                        open.filter_map(|task| baton_wire::agent::parse_task_id("Acknowledged", Some(task)).ok());
                    let open: Vec<TaskId> = open.filter(|task| task.host == host).collect();
                    open.iter().for_each(|task| self.sessions.accepted(&host, task.clone()));
                    let said = LeaderTerm { generation: message.generation, term: message.term };
                    if said == memory.term {
                        announced.acknowledged = true;
                        memory.assigner.greet(&host);
                        memory.ordered.begin(host, session, open);
                    } else {
                        tracing::warn!(%host, "obeys reign {said}, this one is {}", memory.term);
                    }
                } else if (LeaderTerm { generation: message.generation, term: message.term }) != memory.term {
                    memory.fences.settle(message.request);
                } else if let Some(fence) = memory.fences.acknowledge(message.request, &host, session, message.index) {
                    let DueRaise { run, host, index } = fence;
                    tracing::info!(%host, %run, index, "fence acknowledged");
                    let then = (vec![Settled::Fence(message.request)], self.finished.clone());
                    self.propose_detached(Command::AcknowledgeFence { run, host, index }, Some(then));
                }
            }
        }
    }

    /// Looks once at what is due. Returns the longest time until the next look.
    async fn turn(&mut self, term: u64) -> Duration {
        let now = self.proposer.now();
        let generation = self.log.with(|replica| replica.state.generation);
        let leader_term = LeaderTerm { generation, term };
        if self.memory.as_ref().is_none_or(|present| present.term != leader_term) {
            tracing::info!(reign = %leader_term, "this coordinator leads");
            self.memory = Some(Memory {
                term: leader_term,
                announced: HashMap::new(),
                ordered: Ordered::default(),
                unannounced: true,
                fences: Fences::default(),
                left_out: HashMap::new(),
                proposed: HashSet::new(),
                absent: HashMap::new(),
                assigner: Assigner::default(),
                old_primary: OldPrimary::default(),
            });
        }
        self.announce();
        let Some(state) = &self.memory else { return LOOK_AGAIN };
        let mut duties =
            self.log.with(|replica| due::due_except(&replica.state, now, |task| state.ordered.authority(task)));
        // Assignments are made from this state or a later one, and sent before any order that follows from it.
        self.assign(leader_term);
        let wake = duties.wake;
        let raises = std::mem::take(&mut duties.raises);
        self.expire(&duties);
        for opening in std::mem::take(&mut duties.openings) {
            self.peer_checks.open_window(opening);
        }
        for probe in std::mem::take(&mut duties.probes) {
            self.peer_checks.probe(probe);
        }
        for run in std::mem::take(&mut duties.rechecks) {
            self.automatic_failover.recheck(&run);
        }
        let leases = std::mem::take(&mut duties.leases);
        self.judge_holders(&leases);
        // Orders come before fences. So a host learns the newer authority of orders that are still
        // wanted, before the fence ends older ones.
        let Withheld { absent, unrecorded, left_out } = self.send(duties.orders);
        self.record_dispatch(unrecorded);
        self.leave_out(left_out);
        self.raise(&raises);
        let ripe_in = self.skip_unreachable(absent).await;
        let until = wake.map_or(LOOK_AGAIN, |wake| Duration::from_millis(wake.since(now).as_millis().max(1)));
        // No event announces that a lease has expired, or that the next record about a holder can be proposed.
        let most = if leases.is_empty() && self.is_settled() { LOOK_AGAIN } else { LOOK_AT_LEASES };
        until.min(most).min(ripe_in.unwrap_or(most))
    }

    /// Sends hosts the assignments that they do not have yet.
    fn assign(&mut self, leader_term: LeaderTerm) {
        let Some(state) = &mut self.memory else { return };
        let index = state.assigner.look(&self.log);
        let fence = Fence { generation: leader_term.generation, term: leader_term.term, index };
        let Memory { assigner, announced, .. } = state;
        let known = |host: &HostName| {
            announced.get(host).filter(|announced| announced.acknowledged).map(|announced| announced.session)
        };
        assigner.send(fence, known, &self.sessions, &self.lease_renewal);
    }

    /// Proposes what follows from the holders' state: leases that have ended for a transfer, and
    /// hosts whose silence proves something.
    fn judge_holders(&mut self, leases: &[DueLease]) {
        let settled = self.is_settled();
        let Some(state) = &mut self.memory else { return };
        let sight = Sight {
            log: &self.log,
            sessions: &self.sessions,
            lease_renewal: &self.lease_renewal,
            term: state.term.term,
        };
        let commands = state.old_primary.judge(&sight, leases, settled);
        let (records, others): (Vec<Command>, Vec<Command>) = commands.into_iter().partition(is_record);
        for command in others {
            self.propose_detached(command, None);
        }
        if records.is_empty() {
            return;
        }
        let propose = |command| propose(self.proposer.clone(), self.proposals.clone(), command, None);
        let proposed = join_all(records.into_iter().map(propose));
        self.records = Some(spawn_child(async move {
            proposed.await;
        }));
    }

    /// Whether no proposal about holders' silence is on its way.
    fn is_settled(&self) -> bool {
        self.records.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Announces the leader term to every session that does not know it yet.
    fn announce(&mut self) {
        let Some(state) = &mut self.memory else { return };
        // Hosts must not leave a working cluster for a restored backup.
        if !std::mem::take(&mut state.unannounced) || self.log.with(|replica| replica.state.is_provisional()) {
            return;
        }
        let cluster_id = self.log.lineage().unwrap_or_default();
        for (host, session) in self.sessions.all() {
            if state.announced.get(&host).is_some_and(|announced| announced.session == session) {
                continue;
            }
            let (marks, floors) = self.log.with(|replica| {
                let groups = replica.state.groups.iter().filter(|(_, group)| group.definition.hosts.contains(&host));
                let mut marks = Vec::new();
                let mut floors = Vec::new();
                for (name, _) in groups {
                    floors.push(v1::RunFloor { group: name.to_string(), number: replica.state.floor(name) });
                    if let Some(run) = replica.state.open_run(name) {
                        let mark = |index| v1::RunMark { run: run.id.to_string(), index };
                        marks.extend(due::mark_on(run, &host).map(mark));
                    }
                }
                (marks, floors)
            });
            let request = self.sessions.next_request();
            let LeaderTerm { generation, term } = state.term;
            let message = v1::Reign { request, generation, term, marks, floors, cluster_id: cluster_id.clone() };
            if self.sessions.send(&host, session, to_agent::Message::Reign(message)) {
                state.announced.insert(host, Announced { session, request, acknowledged: false });
            }
        }
    }

    fn raise(&mut self, raises: &[DueRaise]) {
        let Some(state) = &mut self.memory else { return };
        for (session, raise) in state.fences.missing(raises, |host| acknowledged(&state.announced, host)) {
            let request = self.sessions.next_request();
            let fence = Fence { generation: state.term.generation, term: state.term.term, index: raise.index };
            let message =
                v1::Raise { request, fence: Some(baton_wire::agent::fence(fence)), run: raise.run.to_string() };
            if self.sessions.send(&raise.host, session, to_agent::Message::Raise(message)) {
                state.fences.ask(request, session, raise.clone());
            }
        }
    }

    fn expire(&mut self, duties: &Duties) {
        for task in &duties.expired {
            let Some(state) = &mut self.memory else { return };
            if state.proposed.insert(task.clone()) {
                let command = Command::ExpireTask { task: task.clone() };
                self.propose_detached(command, Some((vec![Settled::Task(task.clone())], self.finished.clone())));
            }
        }
    }

    /// Sends the orders that can be sent.
    fn send(&mut self, orders: Vec<DueOrder>) -> Withheld {
        let mut withheld = Withheld::default();
        let Some(state) = &mut self.memory else { return withheld };
        for order in orders {
            let host = order.task.host.clone();
            if self.sessions.session_of(&host).is_none() {
                if order.unreachable == Unreachable::Skip {
                    state.absent.entry(host).or_insert_with(Instant::now);
                    withheld.absent.push(order);
                }
                continue;
            }
            state.absent.remove(&host);
            let Some(session) = acknowledged(&state.announced, &host) else { continue };
            if let Some(evidence) = state.left_out.get(&order.task) {
                withheld.left_out.push((order.task, evidence.clone()));
                continue;
            }
            if order.awaits_record() {
                withheld.unrecorded.push(order.task);
                continue;
            }
            let fence = Fence { generation: state.term.generation, term: state.term.term, index: order.index };
            // A host that has the order already must not end it.
            if order.ends_older() && state.ordered.authority(&order.task).is_none() {
                let request = self.sessions.next_request();
                let run = order.task.run.to_string();
                let message = v1::Raise { request, fence: Some(baton_wire::agent::fence(fence)), run };
                if !self.sessions.send(&host, session, to_agent::Message::Raise(message)) {
                    continue;
                }
            }
            let message = baton_wire::agent::execute(&Order {
                task: order.task.clone(),
                fence,
                action: order.action,
                params: order.params,
                timeout: order.timeout,
            });
            tracing::info!(task = %order.task, %fence, "ordered");
            if self.sessions.send(&host, session, to_agent::Message::Execute(message)) {
                state.ordered.tell(order.task, session, order.index);
            }
        }
        withheld
    }

    /// This costs one more commit than other steps need, but one for all hosts. Without it a new
    /// leader could not tell which hosts may be at work.
    fn record_dispatch(&mut self, tasks: Vec<TaskId>) {
        let Some(state) = &mut self.memory else { return };
        let tasks: Vec<TaskId> = tasks.into_iter().filter(|task| state.proposed.insert(task.clone())).collect();
        for tasks in tasks.chunks(RECORDED_AT_ONCE) {
            let command = Command::RecordDispatch { tasks: tasks.to_vec() };
            let settled = tasks.iter().cloned().map(Settled::Task).collect();
            self.propose_detached(command, Some((settled, self.finished.clone())));
        }
    }

    /// Proposes outside of the loop, so that a slow commit does not hold up other orders. A failure
    /// does no harm, because the next look finds the same duty.
    fn propose_detached(&self, command: Command, then: Option<Then>) {
        spawn_child(propose(self.proposer.clone(), self.proposals.clone(), command, then));
    }
}

/// The host's session, if it has acknowledged this leader's term.
fn acknowledged(announced: &HashMap<HostName, Announced>, host: &HostName) -> Option<SessionId> {
    announced.get(host).filter(|announced| announced.acknowledged).map(|announced| announced.session)
}
