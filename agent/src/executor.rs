//! Runs tasks and owns the agent's on-disk journal.
//!
//! [`TaskExecutor::run`] is a single event loop. Every change that must reach the disk before it takes effect goes
//! through this loop, one at a time. The loop never waits for a connection to a coordinator: a message that cannot be
//! sent now is resent later.
//!
//! Callers submit parsed requests through [`ExecutorHandle`]. Each coordinator connection provides a channel on which
//! it receives the responses.

use std::{
    collections::{BTreeMap, VecDeque},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use baton_model::{
    ids::{GroupName, HostName, TaskId},
    order::TaskOrder,
    outcome::{Fault, TaskOutcome, TaskReport},
    time::Moment,
};
use baton_platform::clock::Clock;
use baton_proto::v1::{self as pb, from_agent::Message as Up};
use baton_wire::agent as wire;
use tokio::{sync::mpsc, time::Instant};
use tokio_util::{sync::CancellationToken, task::JoinMap};

use crate::{
    decide::{self, TaskExecutionState, TaskOrderDecision},
    ledger::{JournalChange, JournaledTaskState},
    runner::ActionRunner,
    state::{
        journal::{Journal, JournalError},
        shared_state::SharedHostState,
    },
};

pub mod attempt;
pub mod failpoints;
mod cancelled;
pub mod directories;
mod assignments;
mod handle;
mod high_water_marks;
mod outbox;
mod probe_trial;
mod queries;
mod task_effects;
mod fences;
pub(crate) mod report;

pub use handle::{ExecutorHandle, ExecutorRequest, OUTBOUND_CAPACITY};
pub use queries::ReadOnlyQueryKind;

use assignments::LastInterventionReport;
use attempt::{AttemptToExecutorMessage, TaskAttempt};
use directories::RunDirectories;
use failpoints::{Failpoint, FailpointHook};

/// Capacity of the request queue. When it is full, the sessions wait.
const REQUESTS_MAX: usize = 256;
/// Interval for resending an outcome until the coordinators have committed it.
const RESEND_INTERVAL: Duration = Duration::from_secs(3);
/// How long to wait after a leader change before cancelling tasks with an outdated fencing token.
///
/// A new leader first raises the fencing token of every run. It then resends the tasks that it still needs, with the
/// new token. This period gives those messages time to arrive.
const NEW_LEADER_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The settings and dependencies of the task executor.
#[derive(Clone)]
pub struct ExecutorOptions {
    pub host_name: HostName,
    /// The state directory, below which each task has a directory.
    pub state_directory: PathBuf,
    pub runner: ActionRunner,
    pub clock: Arc<dyn Clock>,
    /// The maximum number of tasks that run concurrently. Further tasks are queued.
    pub tasks_max: usize,
    /// How many dry runs may run at once. Others are refused.
    pub observations_max: usize,
    pub crash: Arc<dyn FailpointHook>,
    /// The state of this host in its groups.
    pub host_state: SharedHostState,
}

/// The event loop that accepts task orders from coordinators, runs the tasks and writes the journal.
pub struct TaskExecutor {
    options: ExecutorOptions,
    journal: Journal,
    directories: RunDirectories,
    requests: mpsc::Receiver<ExecutorRequest>,
    task_requests_sender: mpsc::Sender<AttemptToExecutorMessage>,
    task_requests: mpsc::Receiver<AttemptToExecutorMessage>,
    sessions: BTreeMap<String, mpsc::Sender<pb::FromAgent>>,
    queue: VecDeque<TaskId>,
    running: JoinMap<TaskId, TaskReport>,
    cancels: BTreeMap<TaskId, CancellationToken>,
    observing: JoinMap<u64, ()>,
    observations: u64,
    /// Pending requests to raise a run's fencing token. Each is acknowledged only after the run's older tasks have
    /// finished.
    pending_fence_advances: Vec<(String, wire::AdvanceFencingTokenRequest)>,
    sent: BTreeMap<TaskId, Instant>,
    /// When the current grace period ends. See [`NEW_LEADER_GRACE_PERIOD`].
    grace_deadline: Option<Instant>,
    /// Tasks' requests for permission to start that cannot be answered yet. A request waits until the agent is in
    /// contact with a Raft leader that a quorum has confirmed. If the task's fencing token is outdated, the request
    /// waits up to [`NEW_LEADER_GRACE_PERIOD`] for a newer one.
    deferred: Vec<AttemptToExecutorMessage>,
    /// When each task was last received from the coordinator. The clock is monotonic and keeps counting during system
    /// suspend.
    ordered_at_ms: BTreeMap<TaskId, u64>,
    interventions: LastInterventionReport,
    /// For each group, the lowest unfinished run number at the time when the files of old runs were last deleted. When
    /// the current number differs from it, old files are deleted again.
    pruned: BTreeMap<GroupName, u64>,
    /// Whether the tasks left by the previous agent process have been resumed. They are resumed only after a leader has
    /// reported which runs finished in the meantime.
    recovered: bool,
}

impl TaskExecutor {
    /// Creates the executor and its handle. The executor is idle until [`TaskExecutor::run`] is called.
    pub fn new(options: ExecutorOptions, journal: Journal) -> (Self, ExecutorHandle) {
        let (sender, requests) = mpsc::channel(REQUESTS_MAX);
        let (asks_sender, asks) = mpsc::channel(REQUESTS_MAX);
        let directories = RunDirectories::new(options.state_directory.clone());
        options.host_state.set_high_water_marks(high_water_marks::from_ledger(journal.ledger()));
        let executor = Self {
            options,
            journal,
            directories,
            requests,
            task_requests_sender: asks_sender,
            task_requests: asks,
            sessions: BTreeMap::new(),
            queue: VecDeque::new(),
            running: JoinMap::new(),
            cancels: BTreeMap::new(),
            observing: JoinMap::new(),
            observations: 0,
            pending_fence_advances: Vec::new(),
            sent: BTreeMap::new(),
            grace_deadline: None,
            deferred: Vec::new(),
            ordered_at_ms: BTreeMap::new(),
            interventions: LastInterventionReport::default(),
            pruned: BTreeMap::new(),
            recovered: false,
        };
        let handle = ExecutorHandle::new(sender, executor.directories.clone());
        (executor, handle)
    }

    /// Runs the event loop until the token is cancelled or the journal cannot be written. Unfinished tasks remain in
    /// the journal.
    pub async fn run(mut self, stop: CancellationToken) -> Result<(), JournalError> {
        let mut changes = self.options.host_state.watch_changes();
        self.record_interrupted_interventions()?;
        self.directories.remove_leftover_copies();
        let mut resend = tokio::time::interval(RESEND_INTERVAL);
        resend.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => return self.journal.flush(),
                Some((task, ended)) = self.running.join_next() => {
                    let report = ended.unwrap_or_else(|error| self.panic_report(&task, &error.to_string()));
                    self.finish(task, report)?;
                }
                Some(_) = self.observing.join_next() => {}
                Some(ask) = self.task_requests.recv() => self.handle_task_request(ask)?,
                Some(request) = self.requests.recv() => {
                    let may_raise_marks = matches!(
                        request,
                        ExecutorRequest::AcceptLeader { .. } | ExecutorRequest::Assign { .. } | ExecutorRequest::Execute { .. }
                    );
                    self.handle(request)?;
                    if may_raise_marks {
                        let marks = high_water_marks::from_ledger(self.journal.ledger());
                        self.options.host_state.set_high_water_marks(marks);
                    }
                }
                _ = resend.tick() => {
                    self.journal.flush()?;
                    self.resend();
                }
                // The host state has changed, so a quorum-confirmed leader may now be in contact. Retry the tasks that
                // are waiting for permission to start.
                Ok(()) = changes.changed(), if !self.deferred.is_empty() || self.journal.ledger().waiting.is_some() => {
                    self.end_waiting()?;
                    self.retry_deferred()?;
                }
                () = sleep_until_optional(self.grace_deadline) => self.end_grace_period()?,
            }
            self.acknowledge_fences();
            self.start_queued_tasks();
            self.track_promotions();
            self.options.host_state.set_task_running(!self.running.is_empty() || !self.queue.is_empty());
            self.options.host_state.update_counters(|counters| counters.coordinators = self.sessions.len());
        }
    }

    fn handle(&mut self, request: ExecutorRequest) -> Result<(), JournalError> {
        match request {
            ExecutorRequest::Attach { coordinator, up } => {
                self.sessions.insert(coordinator, up);
            }
            ExecutorRequest::Detach { coordinator, up } => {
                // A newer session of the same coordinator may have replaced this one already.
                if self.sessions.get(&coordinator).is_some_and(|current| current.same_channel(&up)) {
                    self.sessions.remove(&coordinator);
                }
            }
            ExecutorRequest::AcceptLeader { from, announcement: accession } => self.accept_leader(&from, accession)?,
            ExecutorRequest::AdvanceFence { from, raised } => self.advance_fence(from, raised)?,
            ExecutorRequest::Execute { from, order, is_repair, received_ms } => {
                if is_repair {
                    self.directories.mark_as_repair(&order.task.run);
                }
                self.execute(&from, order, received_ms)?;
            }
            ExecutorRequest::Assign { from, assigning, received_ms } => self.assign(&from, assigning, received_ms)?,
            ExecutorRequest::InterventionsRecorded { from, number } => self.acknowledge_interventions(&from, number)?,
            ExecutorRequest::PendingIntervention { group, component, pending_intervention, done } => {
                self.journal.commit(vec![JournalChange::PendingIntervention(
                    group,
                    component,
                    pending_intervention,
                )])?;
                let _ = done.send(());
            }
            ExecutorRequest::InterventionResult(happened) => {
                self.options
                    .host_state
                    .update_counters(|counters| counters.record_stop(&happened.group, happened.failed));
                self.record_intervention(happened)?;
            }
            ExecutorRequest::Forget { from, task } => {
                let changes = decide::forget(self.journal.ledger(), &from, &task);
                if !changes.is_empty() {
                    // This change needs no fsync. If a crash loses it, the agent resends the task's outcome, and the
                    // coordinator acknowledges it again.
                    self.journal.buffer(changes);
                    self.sent.remove(&task);
                    self.prune();
                }
            }
            ExecutorRequest::Query { from, kind: question, request, action, timeout } => {
                self.start_query(from, question, request, *action, timeout);
            }
            ExecutorRequest::TryProbe { from, message } => self.start_probe_trial(&from, message),
            ExecutorRequest::Discover { from, address, request, timeout } => {
                self.start_discovery(&from, address, request, timeout);
            }
        }
        Ok(())
    }

    /// Removes the files of old runs when a new run has begun.
    fn prune(&mut self) {
        let ledger = self.journal.ledger();
        if self.pruned != ledger.floors {
            self.directories.prune(ledger);
            self.pruned.clone_from(&ledger.floors);
        }
    }

    fn accept_leader(&mut self, from: &str, accession: wire::LeaderAnnouncement) -> Result<(), JournalError> {
        let ledger = self.journal.ledger();
        let cluster = decide::accept_cluster(ledger, from, accession.term.generation, &accession.cluster_id);
        let changes = cluster.and_then(|cluster| {
            let leader = decide::accept_leader(ledger, from, accession.term, &accession.marks, &accession.floors)?;
            Ok(leader.into_iter().chain(cluster).collect())
        });
        match changes {
            Err(fault) => {
                // Do not acknowledge a rejected leader. Without an acknowledgement, it cannot send tasks to this agent.
                tracing::warn!(%fault, "rejected leader announcement");
                return Ok(());
            }
            Ok(changes) => self.journal.commit(changes)?,
        }
        tracing::info!(coordinator = from, reign = %accession.term, "acknowledged new leader");
        self.options.host_state.accept_leader(self.journal.ledger().leader.clone());
        self.grace_deadline = Some(Instant::now() + NEW_LEADER_GRACE_PERIOD);
        let open_tasks = self.journal.ledger().unacknowledged().map(|(task, _)| task.clone()).collect();
        let answer =
            wire::FenceAcknowledgement { request: accession.request, term: accession.term, index: 0, open_tasks };
        self.send(from, Up::Acknowledged(wire::acknowledged(&answer)));
        self.sent.clear();
        self.interventions = LastInterventionReport::default();
        self.resend();
        if !std::mem::replace(&mut self.recovered, true) {
            let open = self.journal.ledger().tasks.iter().filter(|(_, entry)| entry.is_open());
            let open: Vec<TaskId> = open.map(|(task, _)| task.clone()).filter(|task| !self.is_alive(task)).collect();
            self.queue.extend(open);
        }
        Ok(())
    }

    fn execute(&mut self, from: &str, order: TaskOrder, received_ms: u64) -> Result<(), JournalError> {
        let task = order.task.clone();
        if self.is_stale(received_ms) {
            tracing::warn!(%task, "dropping an order that was queued for longer than the lease duration");
            // Close the session. After reconnecting, the coordinator resends the requests that it still needs.
            self.sessions.remove(from);
            return Ok(());
        }
        let now = Moment(self.options.clock.now_unix_ms());
        let presence = self.presence(&task);
        match decide::admit(self.journal.ledger(), from, &self.options.host_name, &order, presence, now) {
            TaskOrderDecision::Run(changes) => {
                // The task changes nothing before its next journal entry, which flushes this one. Losing it is the same
                // as losing the order in transit: the leader sends it again to the next session.
                self.journal.buffer(changes);
                self.options.crash.at(Failpoint::Received);
                self.queue.push_back(task.clone());
                self.send(from, Up::Accepted(pb::Accepted { task: Some(wire::task_id(&task)) }));
            }
            TaskOrderDecision::AlreadyRunning(changes) => {
                self.journal.commit(changes)?;
                self.send(from, Up::Accepted(pb::Accepted { task: Some(wire::task_id(&task)) }));
            }
            TaskOrderDecision::ObserveFirst(changes) => {
                self.journal.commit(changes)?;
                self.queue.push_back(task.clone());
                self.send(from, Up::Accepted(pb::Accepted { task: Some(wire::task_id(&task)) }));
            }
            TaskOrderDecision::RepeatOutcome(_) => self.send_finished(&task),
            TaskOrderDecision::Refuse { fault, seen } => {
                tracing::warn!(%task, fence = %order.fence, %fault, "order refused");
                self.send(from, Up::Declined(wire::declined(&task, &fault, seen)));
            }
        }
        if self.is_alive(&task) {
            self.cancel_earlier_runs(&task)?;
            self.ordered_at_ms.insert(task, received_ms);
        }
        // Retry the deferred start requests. This message may have resent one of those tasks with a newer fencing
        // token.
        self.retry_deferred()
    }

    fn retry_deferred(&mut self) -> Result<(), JournalError> {
        std::mem::take(&mut self.deferred).into_iter().try_for_each(|request| self.handle_task_request(request))
    }

    /// Cancels the tasks that the new leader has not resent within the grace period.
    fn end_grace_period(&mut self) -> Result<(), JournalError> {
        self.grace_deadline = None;
        self.cancel_superseded(|_| true)?;
        self.retry_deferred()
    }

    fn not_started_report(&self, task: &TaskId) -> TaskReport {
        let now = Moment(self.options.clock.now_unix_ms());
        let fault = Fault::new(
            btn::CANCELLED_BEFORE_START,
            format!("task {task} was cancelled before it began, by a retry, skip, abort or change of leader"),
            "",
        );
        TaskReport {
            outcome: TaskOutcome::Refused,
            summary: "cancelled before it started".to_owned(),
            fault: Some(fault),
            output: Default::default(),
            data: Default::default(),
            attachments: Vec::new(),
            started: now,
            ended: now,
        }
    }

    /// Builds the report for a task that panicked. The task's progress before the panic is unknown.
    fn panic_report(&self, task: &TaskId, error: &str) -> TaskReport {
        tracing::error!(%task, error, "task panicked");
        let fault = Fault::new(
            btn::TASK_PANICKED,
            format!("internal error in the agent during task {task}; the outcome is unknown"),
            "Check the host, then retry or skip the step. Please report this with the agent's log.",
        );
        TaskReport {
            outcome: TaskOutcome::Unknown,
            summary: "internal error in the agent".into(),
            fault: Some(fault),
            ..self.not_started_report(task)
        }
    }

    /// Starts queued tasks, up to the concurrency limit.
    fn start_queued_tasks(&mut self) {
        let mut waiting = VecDeque::new();
        while self.running.len() < self.options.tasks_max {
            let Some(task) = self.queue.pop_front() else { break };
            let (order, received, interrupted) = match self.journal.ledger().tasks.get(&task) {
                Some(JournaledTaskState::Received { order, received }) => (order.clone(), *received, false),
                Some(JournaledTaskState::Started { order, received, .. }) => (order.clone(), *received, true),
                _ => continue,
            };
            if self.waits_for_reorder(&task, &order)
                || self.waits_for_earlier_attempt(&task)
                || decide::waits_for_superseded(self.journal.ledger(), &task, order.fence)
                || decide::open_task_of_earlier_run(self.journal.ledger(), &task).is_some()
            {
                waiting.push_back(task);
                continue;
            }
            let cancel = CancellationToken::new();
            let superseded = decide::may_begin(self.journal.ledger(), &task, order.fence).is_err();
            if superseded {
                cancel.cancel();
            }
            self.cancels.insert(task.clone(), cancel.clone());
            let attempt = TaskAttempt {
                order,
                received,
                interrupted,
                superseded,
                cancel,
                options: self.options.clone(),
                directories: self.directories.clone(),
                requests: self.task_requests_sender.clone(),
            };
            self.running.spawn(task, attempt.perform());
        }
        waiting.append(&mut self.queue);
        self.queue = waiting;
    }

    fn presence(&self, task: &TaskId) -> TaskExecutionState {
        match self.cancels.get(task) {
            Some(cancel) if cancel.is_cancelled() => TaskExecutionState::Stopping,
            None if !self.queue.contains(task) => TaskExecutionState::Absent,
            _ => TaskExecutionState::Running,
        }
    }

    /// Whether the task has an outdated fencing token, but is kept on hold because the new leader may still resend it
    /// with a current one.
    fn waits_for_reorder(&self, task: &TaskId, order: &TaskOrder) -> bool {
        self.grace_deadline.is_some() && decide::may_begin(self.journal.ledger(), task, order.fence).is_err()
    }

    /// Whether an earlier attempt of the same step has not ended yet. Two attempts must not act at once.
    fn waits_for_earlier_attempt(&self, task: &TaskId) -> bool {
        self.journal.ledger().tasks.iter().any(|(other, entry)| {
            entry.is_open() && other.run == task.run && other.step == task.step && other.attempt < task.attempt
        })
    }

    fn is_alive(&self, task: &TaskId) -> bool {
        self.cancels.contains_key(task) || self.queue.contains(task)
    }

    fn handle_task_request(&mut self, request: AttemptToExecutorMessage) -> Result<(), JournalError> {
        match request {
            AttemptToExecutorMessage::Begin { task, reply: answer } => {
                let ledger = self.journal.ledger();
                let Some(
                    JournaledTaskState::Received { order, received }
                    | JournaledTaskState::Started { order, received, .. },
                ) = ledger.tasks.get(&task)
                else {
                    return Ok(());
                };
                if self.waits_for_reorder(&task, order) {
                    self.deferred.push(AttemptToExecutorMessage::Begin { task, reply: answer });
                    return Ok(());
                }
                let verdict = decide::may_begin(ledger, &task, order.fence);
                let ordered_ms = self.ordered_at_ms.get(&task).copied();
                if verdict.is_ok() && self.options.host_state.may_begin(&task.run.group, ordered_ms).is_err() {
                    // Skip a request whose task has timed out and is no longer waiting for the reply.
                    if !answer.is_closed() {
                        self.deferred.push(AttemptToExecutorMessage::Begin { task, reply: answer });
                    }
                    return Ok(());
                }
                if verdict.is_ok() {
                    let started = Moment(self.options.clock.now_unix_ms());
                    let entry = JournaledTaskState::Started { order: order.clone(), received: *received, started };
                    self.record_task_evidence(&task, order);
                    self.options.crash.at(Failpoint::BeforeStarted);
                    self.journal.commit(vec![JournalChange::Task(task.clone(), entry)])?;
                    tracing::info!(%task, "task started");
                    self.options.crash.at(Failpoint::Started);
                }
                let _ = answer.send(verdict);
            }
            AttemptToExecutorMessage::Progress { task, note } => self.send_progress(&task, note),
        }
        Ok(())
    }

    fn finish(&mut self, task: TaskId, report: TaskReport) -> Result<(), JournalError> {
        self.cancels.remove(&task);
        self.ordered_at_ms.remove(&task);
        let Some(order) = self.journal.ledger().tasks.get(&task).and_then(JournaledTaskState::order).cloned() else {
            return Ok(());
        };
        tracing::info!(%task, outcome = report.outcome.as_str(), summary = %report.summary, "task finished");
        self.options.host_state.update_counters(|counters| counters.record_task(&order.action, report.outcome));
        self.record_task_evidence(&task, &order);
        self.options.crash.at(Failpoint::BeforeFinished);
        self.journal.commit(vec![JournalChange::Task(task.clone(), JournaledTaskState::Finished { order, report })])?;
        self.options.crash.at(Failpoint::Finished);
        self.send_finished(&task);
        Ok(())
    }
}

async fn sleep_until_optional(grace_deadline: Option<Instant>) {
    match grace_deadline {
        Some(end) => tokio::time::sleep_until(end).await,
        None => std::future::pending().await,
    }
}

/// The directory of a task's files, for sending them to a coordinator.
pub fn task_directory(state_directory: &Path, task: &TaskId) -> PathBuf {
    RunDirectories::new(state_directory.to_owned()).task_directory(task)
}
