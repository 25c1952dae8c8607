//! The connected agents, with one session per host. Sessions exist only in this coordinator's memory; the Raft log is
//! authoritative.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use baton_model::{
    assignment::{ComponentHealth, ComponentProbeResult, EmergencyControl, LeaseReport},
    host_resources::HostResources,
    ids::{GroupName, HostName, TaskId},
    outcome::{DryRunObservation, Fault},
    time::Moment,
};
use baton_proto::v1::{Acknowledged, Hello, HighWaterMarks, ToAgent, to_agent};
use baton_status::view::{DuplicateAgentView, TaskProgressView};
use baton_wire::length::check_to_agent;
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use self::{
    incarnations::{AgentBootHistory, duplicate_agent_error},
    last_reports::LastHostReports,
};

mod last_reports;
mod incarnations;
mod requests;

pub use last_reports::LastGroupReport;

/// Capacity of an agent's outgoing queue. If the agent does not drain it, its session is closed and it reconnects.
const MAX_QUEUED_MESSAGES: usize = 256;

/// Limit on the chunks of one file that are queued for its reader.
const MAX_QUEUED_FILE_PARTS: usize = 256;

/// How long to wait for agents to connect. Only after this time does a host without a session count as unreachable. It
/// is twice an agent's maximum reconnect delay.
const WARM_UP_PERIOD: Duration = Duration::from_secs(10);

/// An agent that has not tried to connect for this long no longer counts as a clone.
pub const CLONE_FORGOTTEN_AFTER: Duration = WARM_UP_PERIOD;

/// A healthy agent reconnects within this time after its connection breaks.
const RECONNECT_GRACE: Duration = Duration::from_secs(1);

/// Limit on the components per host whose health is stored.
const MAX_COMPONENTS_PER_HOST: usize = 4096;

/// Limit on the tasks per host whose progress is stored.
const MAX_TASKS_PER_HOST: usize = 1024;

/// Identifies a session. Ids are never reused within a process.
pub type SessionId = u64;

/// Session events for the dispatcher.
#[derive(Debug)]
pub enum AgentSessionEvent {
    Opened {
        host: HostName,
        session: SessionId,
    },
    Closed {
        host: HostName,
        session: SessionId,
    },
    Acknowledged {
        host: HostName,
        session: SessionId,
        message: Acknowledged,
    },
    /// The agent's report on the primary lease of one of its groups has changed.
    LeaseReportChanged,
}

/// The progress of a task, which is not stored in the Raft log.
#[derive(Debug, Clone, Default)]
pub struct TaskProgress {
    pub accepted: bool,
    pub progress: Option<TaskProgressView>,
}

/// What an agent reports about itself and its host with each heartbeat. Older agents omit some fields.
#[derive(Debug, Clone, Default)]
pub struct AgentInfo {
    /// The expiry time of the certificate that the agent would use now.
    pub certificate_expiry: Option<Moment>,
    /// Why the agent cannot load its identity files.
    pub identity_error: Option<String>,
    pub free_resources: Option<HostResources>,
    /// The coordinators that the agent is connected to, including this one.
    pub connected_coordinators: Vec<String>,
    pub high_water_marks: Option<Arc<HighWaterMarks>>,
}

struct AgentSession {
    id: SessionId,
    opened: Instant,
    hello: Hello,
    /// The address that the agent connects from.
    source: Option<IpAddr>,
    /// The queue of messages to the agent. Messages are boxed because the channel preallocates 32 slots, which would
    /// otherwise take 6 KiB per idle session.
    sender: mpsc::Sender<Box<ToAgent>>,
    end: CancellationToken,
    tasks: HashMap<TaskId, TaskProgress>,
    /// The agent's last lease reports. The next field holds their arrival time, on this process's monotonic clock.
    lease_reports: Vec<LeaseReport>,
    lease_reports_received: Option<Instant>,
    info: AgentInfo,
}

impl AgentSession {
    /// Whether this task's progress can be stored. The number of tasks per host is limited, so that a faulty agent
    /// cannot exhaust memory.
    fn can_track(&self, task: &TaskId) -> bool {
        self.tasks.len() < MAX_TASKS_PER_HOST || self.tasks.contains_key(task)
    }
}

/// Pending requests by id. Each stores its target host, so that responses from other hosts can be rejected.
type PendingRequests<T> = HashMap<u64, (HostName, oneshot::Sender<Result<T, Fault>>)>;
/// A chunk of a file, or an error. The flag marks the last chunk.
pub type FilePart = Result<(bytes::Bytes, bool), Fault>;

#[derive(Default)]
struct SessionRegistryState {
    sessions: BTreeMap<HostName, AgentSession>,
    /// The latest health of each component on connected hosts, sorted by group and component. The map is shared rather
    /// than copied, because it may hold thousands of components and every group's status view reads it.
    observations: Arc<BTreeMap<HostName, Vec<ComponentProbeResult>>>,
    last_reports: LastHostReports,
    incarnations: HashMap<HostName, AgentBootHistory>,
    last_id: u64,
    observing: PendingRequests<DryRunObservation>,
    sampling: PendingRequests<serde_json::Value>,
    reading: HashMap<u64, (HostName, mpsc::Sender<FilePart>)>,
    dry_run_slots: HashMap<HostName, Arc<tokio::sync::Semaphore>>,
}

impl SessionRegistryState {
    /// Discards the component health that the host reported in an earlier session, because it may be outdated.
    fn clear_observations(&mut self, host: &HostName) {
        if self.observations.contains_key(host) {
            Arc::make_mut(&mut self.observations).remove(host);
        }
    }
}

/// The registry of agent sessions. Clones share state.
#[derive(Clone)]
pub struct AgentSessionRegistry {
    inner: Arc<Mutex<SessionRegistryState>>,
    events: mpsc::UnboundedSender<AgentSessionEvent>,
    changed: Arc<watch::Sender<u64>>,
    component_failed: Arc<Notify>,
    started: Instant,
}

/// A newly opened session, for the task that handles its stream.
pub struct OpenedAgentSession {
    pub id: SessionId,
    pub messages: mpsc::Receiver<Box<ToAgent>>,
    pub end: CancellationToken,
}

impl AgentSessionRegistry {
    /// Returns the registry and the stream of session events that the dispatcher reads. The channel can be unbounded,
    /// because only sessions produce events and the number of sessions is limited.
    pub fn new() -> (Self, mpsc::UnboundedReceiver<AgentSessionEvent>) {
        let (events, receiver) = mpsc::unbounded_channel();
        let changed = Arc::new(watch::channel(0).0);
        (
            Self { inner: Arc::default(), events, changed, component_failed: Arc::default(), started: Instant::now() },
            receiver,
        )
    }

    fn lock(&self) -> MutexGuard<'_, SessionRegistryState> {
        self.inner.lock().expect("the session lock is not poisoned")
    }

    /// Opens a session and closes any older session of the same host.
    pub fn open(&self, host: &HostName, hello: Hello) -> OpenedAgentSession {
        let (sender, messages) = mpsc::channel(MAX_QUEUED_MESSAGES);
        let end = CancellationToken::new();
        let mut state = self.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.incarnations.entry(host.clone()).or_default().open(WARM_UP_PERIOD, Instant::now());
        let session = AgentSession {
            id,
            opened: Instant::now(),
            hello,
            source: None,
            sender,
            end: end.clone(),
            tasks: HashMap::new(),
            lease_reports: Vec::new(),
            lease_reports_received: None,
            info: AgentInfo::default(),
        };
        if let Some(old) = state.sessions.insert(host.clone(), session) {
            old.end.cancel();
        }
        state.clear_observations(host);
        drop(state);
        let _ = self.events.send(AgentSessionEvent::Opened { host: host.clone(), session: id });
        self.notify_changed();
        OpenedAgentSession { id, messages, end }
    }

    pub fn close(&self, host: &HostName, id: SessionId) {
        let mut state = self.lock();
        if state.sessions.get(host).is_some_and(|session| session.id == id) {
            state.sessions.remove(host);
            state.clear_observations(host);
            state.incarnations.entry(host.clone()).or_default().closed = Some(Instant::now());
            // Requests sent in the host's previous session will never be answered, so fail them immediately.
            state.observing.retain(|_, (target, _)| target != host);
            state.sampling.retain(|_, (target, _)| target != host);
            state.reading.retain(|_, (target, _)| target != host);
        }
        drop(state);
        let _ = self.events.send(AgentSessionEvent::Closed { host: host.clone(), session: id });
        self.notify_changed();
    }

    /// Closes every session. The agents reconnect and find the new leader.
    pub fn end_all(&self) {
        for session in self.lock().sessions.values() {
            session.end.cancel();
        }
    }

    pub fn acknowledged(&self, host: &HostName, session: SessionId, message: Acknowledged) {
        let _ = self.events.send(AgentSessionEvent::Acknowledged { host: host.clone(), session, message });
    }

    /// The current session of a host.
    pub fn session_of(&self, host: &HostName) -> Option<SessionId> {
        self.lock().sessions.get(host).map(|session| session.id)
    }

    pub fn all(&self) -> Vec<(HostName, SessionId)> {
        self.lock().sessions.iter().map(|(host, session)| (host.clone(), session.id)).collect()
    }

    pub fn hosts(&self) -> Vec<HostName> {
        self.lock().sessions.keys().cloned().collect()
    }

    pub fn hello_of(&self, host: &HostName) -> Option<Hello> {
        self.lock().sessions.get(host).map(|session| session.hello.clone())
    }

    pub fn record_source(&self, host: &HostName, id: SessionId, source: Option<IpAddr>) {
        if let Some(session) = self.lock().sessions.get_mut(host).filter(|session| session.id == id) {
            session.source = source;
        }
    }

    pub fn source_of(&self, host: &HostName) -> Option<IpAddr> {
        self.lock().sessions.get(host)?.source
    }

    /// Returns the source address of the host's session, if another agent process holds it and has sent a heartbeat.
    /// A session without one never times out, so it must stay replaceable.
    pub fn source_of_other_agent(&self, host: &HostName, hello: &Hello) -> Option<IpAddr> {
        let state = self.lock();
        let session = state.sessions.get(host)?;
        session.source.filter(|_| session.hello.boot != hello.boot && session.lease_reports_received.is_some())
    }

    /// Records that an agent at `source` was refused a session. Returns whether that has just revealed it as a clone.
    pub fn record_refusal(&self, host: &HostName, source: IpAddr) -> bool {
        let is_revealed =
            self.lock().incarnations.entry(host.clone()).or_default().refuse(source, WARM_UP_PERIOD, Instant::now());
        if is_revealed {
            self.notify_changed();
        }
        is_revealed
    }

    /// Whether the agent at `source` must stay refused even while the host has no session.
    pub fn is_known_clone(&self, host: &HostName, source: IpAddr) -> bool {
        let is_clone = |history: &AgentBootHistory| {
            history.refused_clones(CLONE_FORGOTTEN_AFTER, Instant::now()).contains_key(&source)
        };
        self.lock().incarnations.get(host).is_some_and(is_clone)
    }

    pub fn record_agent_info(&self, host: &HostName, id: SessionId, info: AgentInfo) {
        let state = &mut *self.lock();
        if let Some(session) = state.sessions.get_mut(host).filter(|session| session.id == id) {
            if let Some(incarnations) = state.incarnations.get_mut(host) {
                incarnations.certificate_expiry = info.certificate_expiry;
            }
            session.info = info;
        }
    }

    /// Returns the information that the host's agent last reported about itself. The certificate expiry time outlives
    /// the session, because an expired certificate may be the reason that the session closed.
    pub fn agent_info(&self, host: &HostName) -> AgentInfo {
        let state = self.lock();
        let info = state.sessions.get(host).map_or_else(AgentInfo::default, |session| session.info.clone());
        AgentInfo {
            certificate_expiry: state.incarnations.get(host).and_then(|incarnations| incarnations.certificate_expiry),
            ..info
        }
    }

    /// Returns the highest epochs and run numbers that each connected agent has seen. Agents that do not report them
    /// are omitted.
    pub fn high_water_marks(&self) -> Vec<(HostName, Arc<HighWaterMarks>)> {
        let state = self.lock();
        let sessions = state.sessions.iter();
        sessions.filter_map(|(host, session)| Some((host.clone(), session.info.high_water_marks.clone()?))).collect()
    }

    /// Allocates an id for a message that expects a response.
    pub fn next_request(&self) -> u64 {
        let mut state = self.lock();
        state.last_id += 1;
        state.last_id
    }

    /// Queues a message for a session. If the queue is full, logs a warning and closes the session.
    pub fn send(&self, host: &HostName, session: SessionId, message: to_agent::Message) -> bool {
        if let Err(fault) = check_to_agent(&message) {
            tracing::error!(%host, %fault, "message to agent not sent");
            return false;
        }
        let state = self.lock();
        let Some(current) = state.sessions.get(host).filter(|current| current.id == session) else { return false };
        match current.sender.try_send(Box::new(ToAgent { message: Some(message) })) {
            Ok(()) => true,
            Err(mpsc::error::TrySendError::Full(_)) => {
                tracing::warn!(%host, "closing the session: the agent is not reading its {MAX_QUEUED_MESSAGES} queued messages");
                current.end.cancel();
                false
            }
            Err(mpsc::error::TrySendError::Closed(_)) => false,
        }
    }

    pub fn mark_accepted(&self, host: &HostName, task: TaskId) {
        if let Some(session) = self.lock().sessions.get_mut(host).filter(|session| session.can_track(&task)) {
            session.tasks.entry(task).or_default().accepted = true;
        }
        self.notify_changed();
    }

    pub fn record_progress(&self, host: &HostName, task: TaskId, note: String, percent: u32, at: Moment) {
        if let Some(session) = self.lock().sessions.get_mut(host).filter(|session| session.can_track(&task)) {
            let progress = session.tasks.entry(task).or_default();
            progress.accepted = true;
            progress.progress = Some(TaskProgressView { note, percent: (percent <= 100).then_some(percent), at });
        }
        self.notify_changed();
    }

    pub fn forget_task(&self, host: &HostName, task: &TaskId) {
        if let Some(session) = self.lock().sessions.get_mut(host) {
            session.tasks.remove(task);
        }
    }

    pub fn task_progress(&self, host: &HostName, task: &TaskId) -> Option<TaskProgress> {
        self.lock().sessions.get(host)?.tasks.get(task).cloned()
    }

    /// Records the agent's component observations. Components that are not listed keep their last state.
    pub fn record_observations(&self, host: &HostName, id: SessionId, observations: Vec<ComponentProbeResult>) {
        let mut locked = self.lock();
        let state = &mut *locked;
        if observations.is_empty() || state.sessions.get(host).is_none_or(|session| session.id != id) {
            return;
        }
        state.last_reports.record_observations(host, &observations, Instant::now());
        let known = Arc::make_mut(&mut state.observations).entry(host.clone()).or_default();
        let (mut changed, mut has_failed) = (false, false);
        for observation in observations {
            let fails = observation.health == ComponentHealth::Failed;
            match known
                .binary_search_by(|old| (&old.group, &old.component).cmp(&(&observation.group, &observation.component)))
            {
                Ok(at) => {
                    changed |= known[at].health != observation.health || known[at].what != observation.what;
                    has_failed |= fails && known[at].health != ComponentHealth::Failed;
                    known[at] = observation;
                }
                Err(at) if known.len() < MAX_COMPONENTS_PER_HOST => {
                    (changed, has_failed) = (true, has_failed || fails);
                    known.insert(at, observation);
                }
                Err(_) => {}
            }
        }
        drop(locked);
        if has_failed {
            self.component_failed.notify_one();
        }
        if changed {
            self.notify_changed();
        }
    }

    /// Waits until an agent reports a failed component, or returns if one was reported since the last call. Only one
    /// task may wait here.
    pub async fn wait_for_component_failure(&self) {
        self.component_failed.notified().await;
    }

    /// Whether every agent has had time to connect, so that a host without a session counts as unreachable.
    pub fn is_warmed_up(&self) -> bool {
        self.started.elapsed() >= WARM_UP_PERIOD
    }

    /// The latest component observations of the connected agents.
    pub fn observations(&self) -> Arc<BTreeMap<HostName, Vec<ComponentProbeResult>>> {
        self.lock().observations.clone()
    }

    /// Stores an agent's latest lease reports, with the current time as their arrival time.
    pub fn record_lease_reports(&self, host: &HostName, id: SessionId, lease_reports: Vec<LeaseReport>) {
        let mut locked = self.lock();
        let state = &mut *locked;
        let Some(session) = state.sessions.get_mut(host).filter(|session| session.id == id) else { return };
        let now = Instant::now();
        // Check whether two agents are running under this host name. Do so before replying to the heartbeat, because
        // the reply renews the lease.
        let is_duplicate = state.incarnations.get_mut(host).is_some_and(|incarnations| {
            incarnations.last_heartbeat = Some(now);
            incarnations.record_source(&session.hello.boot, session.source);
            let is_revealed = incarnations.record_heartbeat(&session.hello.boot);
            if is_revealed {
                incarnations.duplicate_since = Some(now);
            }
            is_revealed
        });
        state.last_reports.record_lease_reports(host, &lease_reports, now);
        let changed = session.lease_reports.len() != lease_reports.len()
            || session.lease_reports.iter().zip(&lease_reports).any(|(old, new)| {
                let summary = |lease_report: &LeaseReport| {
                    let (holds, able) = (lease_report.lease_left.0 > 0, lease_report.unable.is_none());
                    let boot = lease_report.starts_at_boot.is_some();
                    (
                        lease_report.epoch,
                        lease_report.index,
                        lease_report.quiet,
                        holds,
                        able,
                        lease_report.untried,
                        boot,
                        lease_report.wants_suspension,
                        lease_report.is_suspended,
                    )
                };
                summary(old) != summary(new)
            });
        session.lease_reports = lease_reports;
        session.lease_reports_received = Some(now);
        drop(locked);
        if is_duplicate {
            tracing::error!(%host, "{}", duplicate_agent_error(host));
        }
        if changed {
            let _ = self.events.send(AgentSessionEvent::LeaseReportChanged);
            self.notify_changed();
        }
    }

    /// The last lease reports of a connected host, for all of its groups.
    pub fn lease_reports(&self, host: &HostName) -> Vec<LeaseReport> {
        self.lock().sessions.get(host).map_or_else(Vec::new, |session| session.lease_reports.clone())
    }

    /// The last lease report of a connected host for one group, and its age.
    pub fn lease_report(&self, host: &HostName, group: &GroupName) -> Option<(LeaseReport, Duration)> {
        let state = self.lock();
        let session = state.sessions.get(host)?;
        let lease_report = session.lease_reports.iter().find(|lease_report| lease_report.group == *group)?;
        Some((lease_report.clone(), session.lease_reports_received?.elapsed()))
    }

    /// What the host's current session reports about emergency control. `None` if it has not reported on the group.
    pub fn emergency_control(&self, host: &HostName, group: &GroupName) -> Option<Option<EmergencyControl>> {
        let state = self.lock();
        Some(state.sessions.get(host)?.lease_reports.iter().find(|own| own.group == *group)?.emergency.clone())
    }

    /// The host's last report about a group, from its current session or an earlier one.
    pub fn last_report(&self, host: &HostName, group: &GroupName) -> Option<LastGroupReport> {
        self.lock().last_reports.get(host, group)
    }

    /// Whether the host has no session, and has had time to reconnect after a brief interruption.
    pub fn is_unreachable(&self, host: &HostName) -> bool {
        let state = self.lock();
        let closed = state.incarnations.get(host).and_then(|incarnations| incarnations.closed);
        let grace_elapsed = closed.is_none_or(|closed| closed.elapsed() >= RECONNECT_GRACE);
        self.is_warmed_up() && grace_elapsed && !state.sessions.contains_key(host)
    }

    /// The age of the host's current session.
    pub fn connected_for(&self, host: &HostName) -> Option<Duration> {
        self.lock().sessions.get(host).map(|session| session.opened.elapsed())
    }

    /// How long ago the host's last session closed. `None` if it has a session now, or never had one.
    pub fn disconnected_for(&self, host: &HostName) -> Option<Duration> {
        let state = self.lock();
        let closed = state.incarnations.get(host).and_then(|incarnations| incarnations.closed);
        closed.filter(|_| !state.sessions.contains_key(host)).map(|closed| closed.elapsed())
    }

    /// When the host's last heartbeat arrived, even if its session has closed since.
    pub fn last_heartbeat(&self, host: &HostName) -> Option<Instant> {
        self.lock().incarnations.get(host)?.last_heartbeat
    }

    /// The time since the host's last heartbeat, or since this coordinator started if there was none.
    pub fn silent_for(&self, host: &HostName) -> Duration {
        self.last_heartbeat(host).unwrap_or(self.started).elapsed()
    }

    /// Whether two running agents keep taking over this host's session from each other.
    pub fn has_duplicate_agent(&self, host: &HostName) -> bool {
        self.lock()
            .incarnations
            .get(host)
            .is_some_and(|incarnations| incarnations.has_duplicate(WARM_UP_PERIOD, Instant::now()))
    }

    /// Describes the two agents for as long as [`Self::has_duplicate_agent`] holds, or else the refused clones.
    pub fn duplicate_agent(&self, host: &HostName, now: Moment) -> Option<DuplicateAgentView> {
        let state = self.lock();
        let history = state.incarnations.get(host)?;
        let is_refused = !history.has_duplicate(WARM_UP_PERIOD, Instant::now());
        let (since, sources) = if is_refused {
            // A refused agent may have got the session since, because the host has moved.
            let current = state.sessions.get(host).and_then(|session| session.source);
            let mut clones = history.refused_clones(WARM_UP_PERIOD, Instant::now());
            clones.retain(|source, _| Some(*source) != current);
            (*clones.values().min()?, Vec::from_iter(clones.keys().copied()))
        } else {
            (history.duplicate_since?, Vec::from_iter(history.sources.into_iter().flatten()))
        };

        let ago_ms = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
        let addresses = BTreeSet::from_iter(sources.iter().map(ToString::to_string));
        Some(DuplicateAgentView { since: Moment(now.0.saturating_sub(ago_ms)), addresses, is_refused })
    }

    /// Subscribes to a counter that increases whenever session data that the status views display has changed.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    fn notify_changed(&self) {
        self.changed.send_modify(|version| *version += 1);
    }
}
