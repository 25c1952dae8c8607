//! Runs tasks, and owns the journal.
//!
//! [`Executor::run`] is one loop. It orders everything that must be on disk before something happens, so it never waits
//! for a session: a message that cannot be sent now is sent again later. [`Handle`] is the way in. Requests arrive
//! parsed, and answers go to the coordinator's session through the channel that the session registered.

use std::{
    collections::{BTreeMap, VecDeque},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use baton_model::{
    ids::{GroupName, HostName, TaskId},
    order::Order,
    outcome::{Fault, Outcome, Report},
    time::Moment,
};
use baton_platform::clock::Clock;
use baton_proto::v1::{self as pb, from_agent::Message as Up};
use baton_wire::agent as wire;
use tokio::{sync::mpsc, time::Instant};
use tokio_util::{sync::CancellationToken, task::JoinMap};

use crate::{
    decide::{self, Admission, Presence},
    journal::{Journal, JournalError},
    ledger::{Change, Entry},
    performer::Performer,
    shared_state::SharedHostState,
};

pub mod attempt;
pub mod crash;
mod cut_off;
pub mod directories;
mod assigning;
mod handle;
mod high_water_marks;
mod outbox;
mod questions;
mod raises;
pub(crate) mod report;

pub use handle::{Handle, Request, UP_CAPACITY};
pub use questions::Question;

use assigning::Interventions;
use attempt::{Ask, Attempt};
use crash::{Crash, Point};
use directories::Directories;

/// Requests that wait for the loop. If the queue is full, the sessions wait.
const REQUESTS_MAX: usize = 256;
/// How often an outcome is sent again, until the coordinators have committed it.
const RESEND: Duration = Duration::from_secs(3);
/// A new leader raises the marks of its runs, also above orders that it still wants. It sends those again at once, with
/// the new index. Until this time has passed, tasks below the marks wait or go on, and are not ended.
const RESPITE: Duration = Duration::from_secs(5);

/// What the executor needs.
#[derive(Clone)]
pub struct Options {
    pub host_name: HostName,
    /// The state directory, below which each task has a directory.
    pub state_directory: PathBuf,
    pub performer: Performer,
    pub clock: Arc<dyn Clock>,
    /// How many tasks may act at once. Others wait.
    pub tasks_max: usize,
    /// How many dry runs may run at once. Others are refused.
    pub observations_max: usize,
    pub crash: Arc<dyn Crash>,
    /// The state of this host in its groups.
    pub host_state: SharedHostState,
}

/// See the module.
pub struct Executor {
    options: Options,
    journal: Journal,
    directories: Directories,
    requests: mpsc::Receiver<Request>,
    asks_sender: mpsc::Sender<Ask>,
    asks: mpsc::Receiver<Ask>,
    sessions: BTreeMap<String, mpsc::Sender<pb::FromAgent>>,
    queue: VecDeque<TaskId>,
    running: JoinMap<TaskId, Report>,
    cancels: BTreeMap<TaskId, CancellationToken>,
    observing: JoinMap<u64, ()>,
    observations: u64,
    /// Raised fences that still wait for older tasks to end.
    raises: Vec<(String, wire::Raised)>,
    sent: BTreeMap<TaskId, Instant>,
    /// See [`RESPITE`].
    respite: Option<Instant>,
    /// Requests to begin that wait: for the end of the respite, because their fence is too low, or for a confirmed
    /// leader.
    held: Vec<Ask>,
    /// When each task was last ordered, by the clock that also counts sleep.
    told: BTreeMap<TaskId, u64>,
    interventions: Interventions,
    /// The floors at which old files were last removed.
    pruned: BTreeMap<GroupName, u64>,
    /// Whether tasks of an earlier process were taken up. That waits for a leader, which says which runs have ended
    /// since.
    recovered: bool,
}

impl Executor {
    /// Nothing happens before [`Executor::run`] is called.
    pub fn new(options: Options, journal: Journal) -> (Self, Handle) {
        let (sender, requests) = mpsc::channel(REQUESTS_MAX);
        let (asks_sender, asks) = mpsc::channel(REQUESTS_MAX);
        let directories = Directories::new(options.state_directory.clone());
        options.host_state.set_high_water_marks(high_water_marks::from_ledger(journal.ledger()));
        let executor = Self {
            options,
            journal,
            directories,
            requests,
            asks_sender,
            asks,
            sessions: BTreeMap::new(),
            queue: VecDeque::new(),
            running: JoinMap::new(),
            cancels: BTreeMap::new(),
            observing: JoinMap::new(),
            observations: 0,
            raises: Vec::new(),
            sent: BTreeMap::new(),
            respite: None,
            held: Vec::new(),
            told: BTreeMap::new(),
            interventions: Interventions::default(),
            pruned: BTreeMap::new(),
            recovered: false,
        };
        (executor, Handle::new(sender))
    }

    /// Runs until the token is cancelled or the journal cannot be written. Tasks that still run are in the journal.
    pub async fn run(mut self, stop: CancellationToken) -> Result<(), JournalError> {
        let mut pulse = self.options.host_state.pulse();
        self.begin_account()?;
        let mut resend = tokio::time::interval(RESEND);
        resend.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => return self.journal.write_noted(),
                Some((task, ended)) = self.running.join_next() => {
                    let report = ended.unwrap_or_else(|error| self.broken(&task, &error.to_string()));
                    self.finish(task, report)?;
                }
                Some(_) = self.observing.join_next() => {}
                Some(ask) = self.asks.recv() => self.answer(ask)?,
                Some(request) = self.requests.recv() => {
                    let may_raise_marks = matches!(
                        request,
                        Request::AcceptLeader { .. } | Request::Assign { .. } | Request::Execute { .. }
                    );
                    self.handle(request)?;
                    if may_raise_marks {
                        let marks = high_water_marks::from_ledger(self.journal.ledger());
                        self.options.host_state.set_high_water_marks(marks);
                    }
                }
                _ = resend.tick() => {
                    self.journal.write_noted()?;
                    self.resend();
                }
                // A held request may have waited for a confirmed leader.
                Ok(()) = pulse.changed(), if !self.held.is_empty() || self.journal.ledger().waiting.is_some() => {
                    self.end_waiting()?;
                    self.answer_held()?;
                }
                () = end_of(self.respite) => self.end_respite()?,
            }
            self.settle_raises();
            self.fill();
            self.options.host_state.is_at_work(!self.running.is_empty() || !self.queue.is_empty());
            self.options.host_state.count(|tally| tally.coordinators = self.sessions.len());
        }
    }

    fn handle(&mut self, request: Request) -> Result<(), JournalError> {
        match request {
            Request::Attach { coordinator, up } => {
                self.sessions.insert(coordinator, up);
            }
            Request::Detach { coordinator, up } => {
                // A newer session of the same coordinator may have replaced this one already.
                if self.sessions.get(&coordinator).is_some_and(|current| current.same_channel(&up)) {
                    self.sessions.remove(&coordinator);
                }
            }
            Request::AcceptLeader { from, accession } => self.accept_leader(&from, accession)?,
            Request::Raise { from, raised } => self.raise(from, raised)?,
            Request::Execute { from, order, heard_ms } => self.execute(&from, order, heard_ms)?,
            Request::Assign { from, assigning, heard_ms } => self.assign(&from, assigning, heard_ms)?,
            Request::InterventionsKept { from, number } => self.interventions_kept(&from, number)?,
            Request::PendingIntervention { group, component, pending_intervention, done } => {
                self.journal.commit(vec![Change::PendingIntervention(group, component, pending_intervention)])?;
                let _ = done.send(());
            }
            Request::Happened(happened) => {
                self.options.host_state.count(|tally| tally.stopped(&happened.group, happened.failed));
                self.happened(happened)?;
            }
            Request::Forget { from, task } => {
                let changes = decide::forget(self.journal.ledger(), &from, &task);
                if !changes.is_empty() {
                    // If a crash undoes this, the outcome is sent again and answered in the same way.
                    self.journal.note(changes);
                    self.sent.remove(&task);
                    self.prune();
                }
            }
            Request::Ask { from, question, request, action, timeout } => {
                self.ask(from, question, request, *action, timeout);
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

    fn accept_leader(&mut self, from: &str, accession: wire::Accession) -> Result<(), JournalError> {
        let ledger = self.journal.ledger();
        let cluster = decide::accept_cluster(ledger, from, accession.term.generation, &accession.cluster_id);
        let changes = cluster.and_then(|cluster| {
            let leader = decide::accept_leader(ledger, from, accession.term, &accession.marks, &accession.floors)?;
            Ok(leader.into_iter().chain(cluster).collect())
        });
        match changes {
            Err(fault) => {
                // A refused leader gets no acknowledgement, so it cannot send orders.
                tracing::warn!(%fault, "a reign is not acknowledged");
                return Ok(());
            }
            Ok(changes) => self.journal.commit(changes)?,
        }
        tracing::info!(coordinator = from, reign = %accession.term, "reign acknowledged");
        self.options.host_state.accept_leader(self.journal.ledger().leader.clone());
        self.respite = Some(Instant::now() + RESPITE);
        let open_tasks = self.journal.ledger().unforgotten().map(|(task, _)| task.clone()).collect();
        let answer = wire::Acknowledgement { request: accession.request, term: accession.term, index: 0, open_tasks };
        self.send(from, Up::Acknowledged(wire::acknowledged(&answer)));
        self.sent.clear();
        self.interventions = Interventions::default();
        self.resend();
        if !std::mem::replace(&mut self.recovered, true) {
            let open = self.journal.ledger().tasks.iter().filter(|(_, entry)| entry.is_open());
            let open: Vec<TaskId> = open.map(|(task, _)| task.clone()).filter(|task| !self.is_alive(task)).collect();
            self.queue.extend(open);
        }
        Ok(())
    }

    fn execute(&mut self, from: &str, order: Order, heard_ms: u64) -> Result<(), JournalError> {
        let task = order.task.clone();
        if self.is_late(heard_ms) {
            tracing::warn!(%task, "an order lay here for longer than a lease lasts; it is not taken");
            // The session ends here. In the next one, the coordinator sends again what it still wants.
            self.sessions.remove(from);
            return Ok(());
        }
        let now = Moment(self.options.clock.now_unix_ms());
        let presence = self.presence(&task);
        match decide::admit(self.journal.ledger(), from, &self.options.host_name, &order, presence, now) {
            Admission::Run(changes) => {
                self.journal.commit(changes)?;
                self.options.crash.at(Point::Received);
                self.queue.push_back(task.clone());
                self.send(from, Up::Accepted(pb::Accepted { task: Some(wire::task_id(&task)) }));
            }
            Admission::AlreadyRunning(changes) => {
                self.journal.commit(changes)?;
                self.send(from, Up::Accepted(pb::Accepted { task: Some(wire::task_id(&task)) }));
            }
            Admission::ObserveFirst(changes) => {
                self.journal.commit(changes)?;
                self.queue.push_back(task.clone());
                self.send(from, Up::Accepted(pb::Accepted { task: Some(wire::task_id(&task)) }));
            }
            Admission::RepeatOutcome(_) => self.send_finished(&task),
            Admission::Refuse { fault, seen } => {
                tracing::warn!(%task, fence = %order.fence, %fault, "order refused");
                self.send(from, Up::Declined(wire::declined(&task, &fault, seen)));
            }
        }
        if self.is_alive(&task) {
            self.end_earlier_runs(&task)?;
            self.told.insert(task, heard_ms);
        }
        // A newer order may have lifted the fence of a held request.
        self.answer_held()
    }

    fn answer_held(&mut self) -> Result<(), JournalError> {
        std::mem::take(&mut self.held).into_iter().try_for_each(|ask| self.answer(ask))
    }

    /// Orders that the new leader has not sent again by now are not wanted.
    fn end_respite(&mut self) -> Result<(), JournalError> {
        self.respite = None;
        self.end_superseded(|_| true)?;
        self.answer_held()
    }

    fn not_begun(&self, task: &TaskId) -> Report {
        let now = Moment(self.options.clock.now_unix_ms());
        let fault = Fault::new(
            "BTN-0437",
            format!("{task} was cancelled before it began, by a retry, skip, abort or change of leader"),
            "",
        );
        Report {
            outcome: Outcome::Refused,
            summary: "ended before it began".to_owned(),
            fault: Some(fault),
            output: Default::default(),
            data: Default::default(),
            attachments: Vec::new(),
            started: now,
            ended: now,
        }
    }

    /// The report of a task that panicked. Nobody knows how far it got.
    fn broken(&self, task: &TaskId, error: &str) -> Report {
        tracing::error!(%task, error, "a task broke");
        let fault = Fault::new(
            "BTN-0494",
            format!("internal error in the agent during {task}; the outcome is unknown"),
            "Check the host, then retry or skip the step. Please report this with the agent's log.",
        );
        Report {
            outcome: Outcome::Unknown,
            summary: "internal error in the agent".into(),
            fault: Some(fault),
            ..self.not_begun(task)
        }
    }

    /// Begins waiting tasks, as many as may act at once.
    fn fill(&mut self) {
        let mut waiting = VecDeque::new();
        while self.running.len() < self.options.tasks_max {
            let Some(task) = self.queue.pop_front() else { break };
            let (order, received, interrupted) = match self.journal.ledger().tasks.get(&task) {
                Some(Entry::Received { order, received }) => (order.clone(), *received, false),
                Some(Entry::Started { order, received, .. }) => (order.clone(), *received, true),
                _ => continue,
            };
            if self.waits_for_word(&task, &order)
                || self.waits_for_earlier(&task)
                || decide::waits_for_superseded(self.journal.ledger(), &task, order.fence)
                || decide::left_by_earlier_run(self.journal.ledger(), &task).is_some()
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
            let attempt = Attempt {
                order,
                received,
                interrupted,
                superseded,
                cancel,
                options: self.options.clone(),
                directories: self.directories.clone(),
                asks: self.asks_sender.clone(),
            };
            self.running.spawn(task, attempt.perform());
        }
        waiting.append(&mut self.queue);
        self.queue = waiting;
    }

    fn presence(&self, task: &TaskId) -> Presence {
        match self.cancels.get(task) {
            Some(cancel) if cancel.is_cancelled() => Presence::Ending,
            None if !self.queue.contains(task) => Presence::Absent,
            _ => Presence::Alive,
        }
    }

    /// Whether the task is below a raised fence and the new leader may still order it again.
    fn waits_for_word(&self, task: &TaskId, order: &Order) -> bool {
        self.respite.is_some() && decide::may_begin(self.journal.ledger(), task, order.fence).is_err()
    }

    /// Whether an earlier attempt of the same step has not ended yet. Two attempts must not act at once.
    fn waits_for_earlier(&self, task: &TaskId) -> bool {
        self.journal.ledger().tasks.iter().any(|(other, entry)| {
            entry.is_open() && other.run == task.run && other.step == task.step && other.attempt < task.attempt
        })
    }

    fn is_alive(&self, task: &TaskId) -> bool {
        self.cancels.contains_key(task) || self.queue.contains(task)
    }

    fn answer(&mut self, ask: Ask) -> Result<(), JournalError> {
        match ask {
            Ask::Begin { task, answer } => {
                let ledger = self.journal.ledger();
                let Some(Entry::Received { order, received } | Entry::Started { order, received, .. }) =
                    ledger.tasks.get(&task)
                else {
                    return Ok(());
                };
                if self.waits_for_word(&task, order) {
                    self.held.push(Ask::Begin { task, answer });
                    return Ok(());
                }
                let verdict = decide::may_begin(ledger, &task, order.fence);
                let told_ms = self.told.get(&task).copied();
                if verdict.is_ok() && self.options.host_state.may_begin(&task.run.group, told_ms).is_err() {
                    // The task that asks stops waiting when its time has passed.
                    if !answer.is_closed() {
                        self.held.push(Ask::Begin { task, answer });
                    }
                    return Ok(());
                }
                if verdict.is_ok() {
                    let started = Moment(self.options.clock.now_unix_ms());
                    let entry = Entry::Started { order: order.clone(), received: *received, started };
                    self.options.crash.at(Point::BeforeStarted);
                    self.journal.commit(vec![Change::Task(task.clone(), entry)])?;
                    tracing::info!(%task, "task begins");
                    self.options.crash.at(Point::Started);
                }
                let _ = answer.send(verdict);
            }
            Ask::Progress { task, note } => self.send_progress(&task, note),
        }
        Ok(())
    }

    fn finish(&mut self, task: TaskId, report: Report) -> Result<(), JournalError> {
        self.cancels.remove(&task);
        self.told.remove(&task);
        let Some(order) = self.journal.ledger().tasks.get(&task).and_then(Entry::order).cloned() else { return Ok(()) };
        tracing::info!(%task, outcome = report.outcome.as_str(), summary = %report.summary, "task ended");
        self.options.host_state.count(|tally| tally.ended(&order.action, report.outcome));
        self.options.crash.at(Point::BeforeFinished);
        self.journal.commit(vec![Change::Task(task.clone(), Entry::Finished { order, report })])?;
        self.options.crash.at(Point::Finished);
        self.send_finished(&task);
        Ok(())
    }
}

async fn end_of(respite: Option<Instant>) {
    match respite {
        Some(end) => tokio::time::sleep_until(end).await,
        None => std::future::pending().await,
    }
}

/// The directory of a task's files, for sending them to a coordinator.
pub fn task_directory(state_directory: &Path, task: &TaskId) -> PathBuf {
    Directories::new(state_directory.to_owned()).of_task(task)
}
