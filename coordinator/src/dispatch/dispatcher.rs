//! The dispatcher sends each task that is ready to run to the agent on the task's host. The message that carries a task
//! is called a task order.
//!
//! The dispatcher has no authoritative state. After a leader or session change, it asks the engine again which tasks
//! are ready, and sends those that the session has not received. An agent receives task orders only after it has
//! acknowledged this leader's term.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use baton_decision::failover::suspect_after;
use baton_engine::{
    command::LogCommand,
    due::{self, PendingFenceRequest, PendingLeaseExpiryWait, PendingTaskOrder},
};
use baton_log::RaftLog;
use baton_model::{
    fence::{FencingToken, LeaderTerm},
    ids::{HostName, RunId, TaskId},
    order::TaskOrder,
    plan::UnreachableHostPolicy,
    time::TimeSpan,
};
use baton_platform::supervisor::spawn_child;
use baton_proto::v1::{self, to_agent};
use baton_wire::agent::{LeaderAnnouncement, leader_announcement};
use futures::future::join_all;
use tokio::{
    sync::{Notify, Semaphore, mpsc, watch},
    task::JoinHandle,
    time::Instant,
};

use super::{peer_checks::PeerCoordinatorChecks, pending_fences::FenceRequestTracker, sent_orders::SentTaskOrders};
use crate::{
    agents::sessions::{AgentSessionEvent, AgentSessionRegistry, SessionId},
    leader_task::{LeaderTask, LeaderTaskActivation, LeaderTaskActivationReason},
    leases::{
        assignments::RoleAssignmentSender,
        fencing::{FencingContext, FencingTracker, is_holder_record},
        renewal::LeaseRenewalManager,
    },
    monitoring::emergency,
    peers::reachability::ReachabilityPoller,
    proposer::RaftProposer,
    state::replica::StateReplica,
    triggers::decisions::GroupObserver,
};

mod closing;
mod consent;
mod proposals;
mod unreachable;

use closing::ClosingHolds;
use proposals::{CompletedDispatcherProposal, propose};

/// Maximum interval between dispatch passes. It covers changes that trigger no event.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Poll interval while a role transfer waits for leases to expire.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of tasks in one `RecordDispatch` log entry. A step may have thousands of tasks, but a log entry
/// should stay small.
const MAX_TASKS_PER_RECORD: usize = 256;
/// Limit on the dispatcher's own proposals in flight.
const MAX_PROPOSALS_IN_FLIGHT: usize = 64;

/// A background task on the leader that sends agents three things: tasks to run, role assignments, and fence requests.
/// A fence request cancels tasks that were sent earlier.
pub struct AgentTaskDispatcher {
    log: RaftLog<StateReplica>,
    proposer: RaftProposer,
    sessions: AgentSessionRegistry,
    events: mpsc::UnboundedReceiver<AgentSessionEvent>,
    applied: watch::Receiver<u64>,
    /// Proposal tasks report their completion on this channel.
    done_tx: mpsc::UnboundedSender<CompletedDispatcherProposal>,
    done_rx: mpsc::UnboundedReceiver<CompletedDispatcherProposal>,
    /// Notified when the wait for an old primary to close has ended.
    primary_closed: Arc<Notify>,
    reachability: ReachabilityPoller,
    peer_checks: PeerCoordinatorChecks,
    lease_renewal: LeaseRenewalManager,
    observer: GroupObserver,
    unreachable_after: TimeSpan,
    /// State of the current leader term. Dropped when the term ends.
    term_state: Option<DispatcherTermState>,
    proposals: Arc<Semaphore>,
    /// The background task, if any, that is writing to the Raft log which hosts can be fenced by waiting for their
    /// leases to expire.
    holder_records: Option<JoinHandle<()>>,
}

/// The dispatcher's dependencies.
pub struct DispatcherDeps {
    pub log: RaftLog<StateReplica>,
    pub proposer: RaftProposer,
    pub sessions: AgentSessionRegistry,
    pub reachability: ReachabilityPoller,
    pub lease_renewal: LeaseRenewalManager,
    pub observer: GroupObserver,
}

/// The dispatcher's state for one leader term.
#[derive(Default)]
struct DispatcherTermState {
    term: LeaderTerm,
    announced: HashMap<HostName, LeaderTermAnnouncement>,
    /// The tasks that have been sent to each host.
    sent_orders: SentTaskOrders,
    /// Set if some agent sessions may not have been told about this leader term yet.
    unannounced: bool,
    fences: FenceRequestTracker,
    /// The fence requests that were sent for superseded runs.
    cancelled: HashSet<PendingFenceRequest>,
    /// Tasks that the leader decided to skip, each with the evidence that its host is unreachable and cannot be running
    /// it.
    ///
    /// These tasks are never dispatched again in this leader term, because the Raft proposal to skip a task may have
    /// been committed even if it appeared to fail.
    skipped: HashMap<TaskId, String>,
    /// Tasks with a proposal in flight, to avoid duplicate proposals.
    proposed: HashSet<TaskId>,
    /// Runs with a `ResolveGate` proposal in flight.
    resolving_gates: HashSet<RunId>,
    /// For each disconnected host, when the dispatcher first noticed that it has no session. A host is tracked only if
    /// it has a task that may be skipped.
    disconnected_since: HashMap<HostName, Instant>,
    assigner: RoleAssignmentSender,
    fencing: FencingTracker,
    closing: ClosingHolds,
}

/// Tasks that a dispatch pass could not send to their agents, grouped by reason.
#[derive(Default)]
struct UnsentTaskOrders {
    /// Tasks whose host is disconnected, and whose step allows skipping an unreachable host.
    disconnected: Vec<PendingTaskOrder>,
    /// Tasks whose dispatch must first be recorded in the Raft log.
    unrecorded: Vec<TaskId>,
    /// Tasks that the leader decided to skip earlier, each with the evidence. The Raft log does not record these skips
    /// yet.
    skipped: Vec<(TaskId, String)>,
}

struct LeaderTermAnnouncement {
    session: SessionId,
    request: u64,
    acknowledged: bool,
}

impl LeaderTask for AgentTaskDispatcher {
    const NAME: &'static str = "dispatcher";
    const INTERVAL: Duration = POLL_INTERVAL;
    const WAKES_ON_ELECTION: bool = true;
    type TermState = ();

    async fn tick(&mut self, activation: LeaderTaskActivation, _: &mut ()) -> Duration {
        if let Some(term_state) = &mut self.term_state {
            term_state.unannounced |= activation.reason == LeaderTaskActivationReason::Timer;
        }
        while let Ok(event) = self.events.try_recv() {
            self.handle_event(event);
        }
        // Drain all completed proposals, so that one dispatch pass handles the responses of thousands of hosts.
        while let Ok(settled) = self.done_rx.try_recv() {
            self.on_proposal_done(settled);
        }
        self.applied.mark_unchanged();
        self.dispatch_due(activation.term).await
    }

    async fn next_event(&mut self) {
        tokio::select! {
            Ok(()) = self.applied.changed() => {}
            Some(event) = self.events.recv() => self.handle_event(event),
            Some(settled) = self.done_rx.recv() => self.on_proposal_done(settled),
            () = self.primary_closed.notified() => {}
        }
    }

    fn reset(&mut self, _: Option<u64>) {
        self.term_state = None;
    }
}

impl AgentTaskDispatcher {
    /// Creates the dispatcher. `events` must be the event stream of the session registry that the dispatcher uses.
    pub fn new(
        deps: DispatcherDeps,
        events: mpsc::UnboundedReceiver<AgentSessionEvent>,
        unreachable_after: TimeSpan,
    ) -> Self {
        let DispatcherDeps { log, proposer, sessions, reachability, lease_renewal, observer } = deps;
        let proposals = Arc::new(Semaphore::new(MAX_PROPOSALS_IN_FLIGHT));
        let peer_checks = PeerCoordinatorChecks::new(log.clone(), proposer.clone(), reachability.clone());
        let (done_tx, settled) = mpsc::unbounded_channel();
        Self {
            applied: log.applied(),
            done_tx,
            done_rx: settled,
            primary_closed: Arc::default(),
            log,
            proposer,
            sessions,
            events,
            reachability,
            peer_checks,
            lease_renewal,
            observer,
            unreachable_after,
            term_state: None,
            proposals,
            holder_records: None,
        }
    }

    fn on_proposal_done(&mut self, settled: CompletedDispatcherProposal) {
        let Some(term_state) = &mut self.term_state else { return };
        match settled {
            CompletedDispatcherProposal::Task(task) => drop(term_state.proposed.remove(&task)),
            CompletedDispatcherProposal::Gate(run) => drop(term_state.resolving_gates.remove(&run)),
            CompletedDispatcherProposal::Fence(request) => term_state.fences.complete(request),
        }
    }

    fn handle_event(&mut self, event: AgentSessionEvent) {
        let Some(term_state) = &mut self.term_state else { return };
        match event {
            // The next dispatch pass announces the leader term to the new session.
            AgentSessionEvent::Opened { host, session } => {
                term_state.unannounced = true;
                term_state.sent_orders.open(&host, session);
                term_state.disconnected_since.remove(&host);
            }
            // Nothing to do here. If a role transfer is waiting for this host's lease report, the next dispatch pass
            // reads the report.
            AgentSessionEvent::LeaseReportChanged => {}
            AgentSessionEvent::Closed { host, session } => {
                term_state.sent_orders.close(&host, session);
                if term_state.announced.get(&host).is_some_and(|announced| announced.session == session) {
                    term_state.announced.remove(&host);
                }
            }
            AgentSessionEvent::Acknowledged { host, session, message } => {
                if let Some(announced) = term_state.announced.get_mut(&host)
                    && announced.session == session
                    && announced.request == message.request
                {
                    let open = message.open_tasks.into_iter();
                    let open =
                        open.filter_map(|task| baton_wire::agent::parse_task_id("Acknowledged", Some(task)).ok());
                    let open: Vec<TaskId> = open.filter(|task| task.host == host).collect();
                    open.iter().for_each(|task| self.sessions.mark_accepted(&host, task.clone()));
                    let agent_term = LeaderTerm { generation: message.generation, term: message.term };
                    if agent_term == term_state.term {
                        announced.acknowledged = true;
                        term_state.assigner.mark_for_resend(&host);
                        term_state.sent_orders.record_open_tasks(host, session, open);
                    } else {
                        tracing::warn!(%host, "agent follows leader term {agent_term}, but the current term is {}", term_state.term);
                    }
                } else if (LeaderTerm { generation: message.generation, term: message.term }) != term_state.term {
                    term_state.fences.complete(message.request);
                } else if let Some(fence) =
                    term_state.fences.acknowledge(message.request, &host, session, message.index)
                {
                    let PendingFenceRequest { run, host, index } = fence;
                    tracing::info!(%host, %run, index, "fence acknowledged");
                    let completion = CompletedDispatcherProposal::Fence(message.request);
                    self.propose_detached(LogCommand::AcknowledgeFence { run, host, index }, vec![completion]);
                }
            }
        }
    }

    /// Runs one dispatch pass. Returns the maximum delay until the next pass.
    async fn dispatch_due(&mut self, term: u64) -> Duration {
        let now = self.proposer.now();
        let generation = self.log.with(|replica| replica.state.generation);
        let leader_term = LeaderTerm { generation, term };
        if self.term_state.as_ref().is_none_or(|current| current.term != leader_term) {
            tracing::info!(reign = %leader_term, "this coordinator is now the leader");
            self.term_state = Some(DispatcherTermState { term: leader_term, unannounced: true, ..Default::default() });
        }
        self.announce_term();
        let Some(state) = &self.term_state else { return POLL_INTERVAL };
        let mut duties = self
            .log
            .with(|replica| due::pending_work_except(&replica.state, now, |task| state.sent_orders.fence_index(task)));
        // Send role assignments before tasks, so that a host never receives a task that assumes a role it has not been
        // told about.
        self.send_assignments(leader_term);
        let wake = duties.wake;
        let raises = std::mem::take(&mut duties.fences);
        for task in &duties.expired {
            self.propose_for_task(task, LogCommand::ExpireTask { task: task.clone() });
        }
        self.resolve_gates(std::mem::take(&mut duties.gates));
        for opening in std::mem::take(&mut duties.openings) {
            self.peer_checks.open_window(opening);
        }
        for probe in std::mem::take(&mut duties.probes) {
            self.peer_checks.probe(probe);
        }
        for run in std::mem::take(&mut duties.rechecks) {
            self.observer.recheck(&run);
        }
        let leases = std::mem::take(&mut duties.leases);
        self.evaluate_lease_holders(&leases);
        self.hold_until_old_primary_closes(&mut duties.orders);
        self.refuse_without_consent(&mut duties.orders, now);
        // Send tasks before fence requests. A fence request cancels every task that the host received with an older
        // fencing token. A task that should keep running must therefore first be resent with the new token.
        let UnsentTaskOrders { disconnected, unrecorded, skipped } = self.send_orders(duties.orders);
        self.record_dispatch(unrecorded);
        self.retry_skips(skipped);
        self.send_fences(&raises);
        self.send_cancellations(duties.cancellations);
        let skip_due_in = self.skip_unreachable(disconnected, duties.dispensable).await;
        let until = wake.map_or(POLL_INTERVAL, |wake| Duration::from_millis(wake.since(now).as_millis().max(1)));
        // Poll more often while a lease has yet to expire, or while proposals about lease-holding hosts are in flight.
        // No event signals the end of either wait.
        let max_wait =
            if leases.is_empty() && self.holder_records_done() { POLL_INTERVAL } else { LEASE_POLL_INTERVAL };
        until.min(max_wait).min(skip_due_in.unwrap_or(max_wait))
    }

    /// Sends new and changed role assignments to the hosts.
    fn send_assignments(&mut self, leader_term: LeaderTerm) {
        let Some(state) = &mut self.term_state else { return };
        let index = state.assigner.refresh(&self.log);
        let fence = FencingToken { generation: leader_term.generation, term: leader_term.term, index };
        let DispatcherTermState { assigner, announced, .. } = state;
        assigner.send(fence, |host| acknowledged(announced, host), &self.sessions, &self.lease_renewal);
    }

    /// Checks the hosts that hold leases, and proposes the resulting Raft commands. Some commands record that a lease
    /// has ended, so that a waiting role transfer can proceed. Others record whether a host can be fenced by waiting
    /// for its lease to expire.
    fn evaluate_lease_holders(&mut self, leases: &[PendingLeaseExpiryWait]) {
        let settled = self.holder_records_done();
        let Some(state) = &mut self.term_state else { return };
        let context = FencingContext {
            log: &self.log,
            sessions: &self.sessions,
            lease_renewal: &self.lease_renewal,
            term: state.term.term,
        };
        let commands = state.fencing.evaluate(&context, leases, settled);
        let (records, others): (Vec<LogCommand>, Vec<LogCommand>) = commands.into_iter().partition(is_holder_record);
        for command in others {
            self.propose_detached(command, Vec::new());
        }
        if records.is_empty() {
            return;
        }
        let propose = |command| propose(self.proposer.clone(), self.proposals.clone(), command, None);
        let proposed = join_all(records.into_iter().map(propose));
        self.holder_records = Some(spawn_child(async move {
            proposed.await;
        }));
    }

    /// Whether all proposals that record the state of lease holders have finished.
    fn holder_records_done(&self) -> bool {
        self.holder_records.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Announces the leader term to every session that has not received it yet.
    fn announce_term(&mut self) {
        let Some(state) = &mut self.term_state else { return };
        // Do not announce the term if this cluster was restored from a backup and has not yet taken over from the old
        // cluster. The old cluster may still work, and the announcement would make agents abandon it.
        if !std::mem::take(&mut state.unannounced) || self.log.with(|replica| replica.state.is_provisional()) {
            return;
        }
        let cluster_id = self.log.lineage().unwrap_or_default();
        for (host, session) in self.sessions.all() {
            if state.announced.get(&host).is_some_and(|announced| announced.session == session) {
                continue;
            }
            let (high_water_marks, floors) = self.log.with(|replica| {
                let groups = replica.state.groups.iter().filter(|(_, group)| group.definition.hosts.contains(&host));
                let mut high_water_marks = Vec::new();
                let mut floors = Vec::new();
                for (name, _) in groups {
                    let number = replica.state.run_number_floor_on(name, &host);
                    floors.push((name.clone(), number));
                    if let Some(run) = replica.state.open_run(name) {
                        let mark = |index| (run.id.clone(), index);
                        high_water_marks.extend(due::fence_on_host(run, &host).map(mark));
                    }
                }
                (high_water_marks, floors)
            });
            let request = self.sessions.next_request();
            let announcement = LeaderAnnouncement {
                request,
                term: state.term,
                marks: high_water_marks,
                floors,
                cluster_id: cluster_id.clone(),
            };
            let message = leader_announcement(&announcement);
            if self.sessions.send(&host, session, to_agent::Message::Reign(message)) {
                state.announced.insert(host, LeaderTermAnnouncement { session, request, acknowledged: false });
            }
        }
    }

    fn send_fences(&mut self, raises: &[PendingFenceRequest]) {
        let Some(state) = &mut self.term_state else { return };
        for (session, raise) in state.fences.unsent(raises, |host| acknowledged(&state.announced, host)) {
            let request = self.sessions.next_request();
            let fence = FencingToken { generation: state.term.generation, term: state.term.term, index: raise.index };
            let message =
                v1::Raise { request, fence: Some(baton_wire::agent::fence(fence)), run: raise.run.to_string() };
            if self.sessions.send(&raise.host, session, to_agent::Message::Raise(message)) {
                state.fences.record_sent(request, session, raise.clone());
            }
        }
    }

    /// Cancels the tasks of superseded runs. A host that has no session learns of their end from the next announcement.
    fn send_cancellations(&mut self, requests: Vec<PendingFenceRequest>) {
        let Some(state) = &mut self.term_state else { return };
        state.cancelled.retain(|sent| requests.contains(sent));
        for raise in requests {
            let Some(session) =
                acknowledged(&state.announced, &raise.host).filter(|_| !state.cancelled.contains(&raise))
            else {
                continue;
            };
            let fence = FencingToken { generation: state.term.generation, term: state.term.term, index: raise.index };
            let (request, run) = (self.sessions.next_request(), raise.run.to_string());
            let message = v1::Raise { request, fence: Some(baton_wire::agent::fence(fence)), run };
            if self.sessions.send(&raise.host, session, to_agent::Message::Raise(message)) {
                state.cancelled.insert(raise);
            }
        }
    }

    fn resolve_gates(&mut self, runs: Vec<RunId>) {
        for run in runs {
            if self.term_state.as_mut().is_some_and(|state| state.resolving_gates.insert(run.clone())) {
                let completion = CompletedDispatcherProposal::Gate(run.clone());
                self.propose_detached(LogCommand::ResolveGate { run }, vec![completion]);
            }
        }
    }

    /// Sends the tasks that can be sent now to their agents, and returns the rest.
    fn send_orders(&mut self, orders: Vec<PendingTaskOrder>) -> UnsentTaskOrders {
        let mut unsent = UnsentTaskOrders::default();
        let Some(state) = &mut self.term_state else { return unsent };
        let runs = std::collections::BTreeSet::from_iter(orders.iter().map(|order| order.task.run.clone()));
        let held = Vec::from_iter(runs.into_iter().filter(|run| emergency::holds_back(&self.log, &self.sessions, run)));
        for order in orders.into_iter().filter(|order| !held.contains(&order.task.run)) {
            let host = order.task.host.clone();
            // A task that was sent can no longer be skipped, so hold it back from a host that has missed heartbeats.
            let is_suspected = unreachable::silence_timeout(&self.log, &order.task)
                .filter(|_| order.awaits_record())
                .is_some_and(|timeout| {
                    self.sessions.silent_for(&host) >= suspect_after(TimeSpan(timeout.as_millis() as u64)).to_std()
                });
            if is_suspected || self.sessions.session_of(&host).is_none() {
                if order.unreachable == UnreachableHostPolicy::Skip {
                    state.disconnected_since.entry(host).or_insert_with(Instant::now);
                    unsent.disconnected.push(order);
                }
                continue;
            }
            state.disconnected_since.remove(&host);
            let Some(session) = acknowledged(&state.announced, &host) else { continue };
            if let Some(evidence) = state.skipped.get(&order.task) {
                unsent.skipped.push((order.task, evidence.clone()));
                continue;
            }
            if order.awaits_record() {
                unsent.unrecorded.push(order.task);
                continue;
            }
            let fence = FencingToken { generation: state.term.generation, term: state.term.term, index: order.index };
            // Before sending this task, send a fence request to cancel the host's older tasks. Send no fence request if
            // the host already has this task, because the request would cancel this task too.
            if order.fences_older_orders() && state.sent_orders.fence_index(&order.task).is_none() {
                let request = self.sessions.next_request();
                let run = order.task.run.to_string();
                let message = v1::Raise { request, fence: Some(baton_wire::agent::fence(fence)), run };
                if !self.sessions.send(&host, session, to_agent::Message::Raise(message)) {
                    continue;
                }
            }
            let message = baton_wire::agent::execute(&TaskOrder {
                task: order.task.clone(),
                fence,
                action: order.action,
                params: order.params,
                timeout: order.timeout,
                discard_permits: order.discard_permits,
                is_planned_move: order.is_planned_move,
            });
            let is_repair = self
                .log
                .with(|replica| replica.state.runs.get(&order.task.run).is_some_and(|run| run.repair.is_some()));
            let message = v1::Execute { is_repair, ..message };
            tracing::info!(task = %order.task, %fence, "order dispatched");
            if self.sessions.send(&host, session, to_agent::Message::Execute(message)) {
                state.sent_orders.record_sent(order.task, session, order.index);
            }
        }
        unsent
    }

    /// Records in the Raft log that these tasks are about to be sent. This costs one extra commit, shared by all hosts.
    /// Without the record, a new leader could not tell which hosts may be running a task.
    fn record_dispatch(&mut self, tasks: Vec<TaskId>) {
        let Some(state) = &mut self.term_state else { return };
        let tasks: Vec<TaskId> = tasks.into_iter().filter(|task| state.proposed.insert(task.clone())).collect();
        for tasks in tasks.chunks(MAX_TASKS_PER_RECORD) {
            let command = LogCommand::RecordDispatch { tasks: tasks.to_vec() };
            let settled = tasks.iter().cloned().map(CompletedDispatcherProposal::Task).collect();
            self.propose_detached(command, settled);
        }
    }

    /// Proposes a command about a task, unless another one is in flight.
    fn propose_for_task(&mut self, task: &TaskId, command: LogCommand) {
        if self.term_state.as_mut().is_some_and(|state| state.proposed.insert(task.clone())) {
            self.propose_detached(command, vec![CompletedDispatcherProposal::Task(task.clone())]);
        }
    }

    /// Proposes a Raft command in the background, so that a slow commit does not block dispatching. A failure is
    /// harmless, because the next dispatch pass finds the same pending work.
    fn propose_detached(&self, command: LogCommand, completions: Vec<CompletedDispatcherProposal>) {
        let follow_up = (!completions.is_empty()).then(|| (completions, self.done_tx.clone()));
        spawn_child(propose(self.proposer.clone(), self.proposals.clone(), command, follow_up));
    }
}

/// The host's session, if it has acknowledged this leader's term.
fn acknowledged(announced: &HashMap<HostName, LeaderTermAnnouncement>, host: &HostName) -> Option<SessionId> {
    announced.get(host).filter(|announced| announced.acknowledged).map(|announced| announced.session)
}
