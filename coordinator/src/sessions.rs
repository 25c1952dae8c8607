//! The connected agents, with one session for each host. This is only in this coordinator's memory,
//! and the truth is in the log.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use baton_model::{
    assignment::{Health, LeaseReport, Seen},
    ids::{GroupName, HostName, TaskId},
    outcome::{Fault, Observation},
    time::Moment,
    view::{HostRoom, ProgressView},
};
use baton_proto::v1::{Acknowledged, Hello, HighWaterMarks, ToAgent, to_agent};
use baton_wire::length::check_to_agent;
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use self::{
    heard::Heard,
    lives::{Lives, two_agents},
};

mod heard;
mod lives;
mod questions;

pub use heard::Word;

/// Messages that may wait for one agent. If it does not read them, its session is ended, and it connects again.
const QUEUE_MAX: usize = 256;

/// Parts of one file that may wait for its reader.
const FILE_PARTS_MAX: usize = 256;

/// Twice the longest time that an agent waits before it connects again.
const SETTLED_AFTER: Duration = Duration::from_secs(10);

/// An agent whose connection has broken is back within this time, if it can be.
const BACK_WITHIN: Duration = Duration::from_secs(1);

/// Components of one host whose health is remembered.
const SEEN_MAX: usize = 4096;

/// Tasks of one host whose progress is remembered.
const TASKS_MAX: usize = 1024;

/// Identifies one session. No other session of this process ever has the same number.
pub type SessionId = u64;

/// Events for the dispatcher.
#[derive(Debug)]
pub enum Event {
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
    /// The state of the agent in one of its groups has changed.
    Stands {
        host: HostName,
        session: SessionId,
    },
}

/// What is known about a task in addition to the log.
#[derive(Debug, Clone, Default)]
pub struct Live {
    pub accepted: bool,
    pub progress: Option<ProgressView>,
}

/// What an agent reports about itself and its host with each heartbeat, as far as it does.
#[derive(Debug, Clone, Default)]
pub struct About {
    /// The end of the certificate that the agent would use now.
    pub certificate_ends: Option<Moment>,
    pub room: Option<HostRoom>,
    /// The coordinators that are connected to it, including this one.
    pub hears: Vec<String>,
    pub high_water_marks: Option<Arc<HighWaterMarks>>,
}

struct Session {
    id: SessionId,
    hello: Hello,
    /// Boxed, because a channel reserves room for 32 messages. Without the box that would be 6 KiB
    /// for each idle session.
    sender: mpsc::Sender<Box<ToAgent>>,
    end: CancellationToken,
    tasks: HashMap<TaskId, Live>,
    /// The agent's last lease reports, and when they came, on this process's own monotonic clock.
    lease_reports: Vec<LeaseReport>,
    lease_reports_heard: Option<Instant>,
    about: About,
}

impl Session {
    /// Whether there is room for this task. A host has a handful of tasks, and one that reports
    /// more must not fill the memory.
    fn takes(&self, task: &TaskId) -> bool {
        self.tasks.len() < TASKS_MAX || self.tasks.contains_key(task)
    }
}

/// Those who wait for an answer, with the host that was asked, because no other host may answer.
type Waiting<T> = HashMap<u64, (HostName, oneshot::Sender<Result<T, Fault>>)>;
/// A part of a file, or why there is none. The flag marks the last part.
pub type FilePart = Result<(bytes::Bytes, bool), Fault>;

#[derive(Default)]
struct Inner {
    sessions: BTreeMap<HostName, Session>,
    /// What connected agents last saw of each component, in the order of groups and components. Shared
    /// with the views: there may be thousands of components, and each group's view reads them.
    seen: Arc<BTreeMap<HostName, Vec<Seen>>>,
    heard: Heard,
    lives: HashMap<HostName, Lives>,
    next: u64,
    observing: Waiting<Observation>,
    sampling: Waiting<serde_json::Value>,
    reading: HashMap<u64, (HostName, mpsc::Sender<FilePart>)>,
}

impl Inner {
    /// Drops what an earlier session has seen, because it does not count for the present one.
    fn unsee(&mut self, host: &HostName) {
        if self.seen.contains_key(host) {
            Arc::make_mut(&mut self.seen).remove(host);
        }
    }
}

/// The registry of sessions. A cheap handle.
#[derive(Clone)]
pub struct Sessions {
    inner: Arc<Mutex<Inner>>,
    events: mpsc::UnboundedSender<Event>,
    changed: Arc<watch::Sender<u64>>,
    alarm: Arc<Notify>,
    begun: Instant,
}

/// One session, for the task that handles its stream.
pub struct Opened {
    pub id: SessionId,
    pub messages: mpsc::Receiver<Box<ToAgent>>,
    pub end: CancellationToken,
}

impl Sessions {
    /// The events go to the dispatcher. Unbounded, because each is caused by a session, and those are bounded.
    pub fn new() -> (Self, mpsc::UnboundedReceiver<Event>) {
        let (events, receiver) = mpsc::unbounded_channel();
        let changed = Arc::new(watch::channel(0).0);
        (Self { inner: Arc::default(), events, changed, alarm: Arc::default(), begun: Instant::now() }, receiver)
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("nothing panics while it holds the sessions")
    }

    /// Opens a session. An older session of the same host is ended.
    pub fn open(&self, host: &HostName, hello: Hello) -> Opened {
        let (sender, messages) = mpsc::channel(QUEUE_MAX);
        let end = CancellationToken::new();
        let mut inner = self.lock();
        inner.next += 1;
        let id = inner.next;
        inner.lives.entry(host.clone()).or_default().open(SETTLED_AFTER, Instant::now());
        let session = Session {
            id,
            hello,
            sender,
            end: end.clone(),
            tasks: HashMap::new(),
            lease_reports: Vec::new(),
            lease_reports_heard: None,
            about: About::default(),
        };
        if let Some(old) = inner.sessions.insert(host.clone(), session) {
            old.end.cancel();
        }
        inner.unsee(host);
        drop(inner);
        let _ = self.events.send(Event::Opened { host: host.clone(), session: id });
        self.touch();
        Opened { id, messages, end }
    }

    pub fn close(&self, host: &HostName, id: SessionId) {
        let mut inner = self.lock();
        if inner.sessions.get(host).is_some_and(|session| session.id == id) {
            inner.sessions.remove(host);
            inner.unsee(host);
            inner.lives.entry(host.clone()).or_default().closed = Some(Instant::now());
            // Nobody will answer these questions any more, so those who wait are told at once.
            inner.observing.retain(|_, (asked, _)| asked != host);
            inner.sampling.retain(|_, (asked, _)| asked != host);
            inner.reading.retain(|_, (asked, _)| asked != host);
        }
        drop(inner);
        let _ = self.events.send(Event::Closed { host: host.clone(), session: id });
        self.touch();
    }

    /// Ends every session. The agents connect again, and find the new leader.
    pub fn end_all(&self) {
        for session in self.lock().sessions.values() {
            session.end.cancel();
        }
    }

    pub fn acknowledged(&self, host: &HostName, session: SessionId, message: Acknowledged) {
        let _ = self.events.send(Event::Acknowledged { host: host.clone(), session, message });
    }

    /// The present session of a host.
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

    pub fn tells(&self, host: &HostName, id: SessionId, about: About) {
        let inner = &mut *self.lock();
        if let Some(session) = inner.sessions.get_mut(host).filter(|session| session.id == id) {
            if let Some(lives) = inner.lives.get_mut(host) {
                lives.certificate_ends = about.certificate_ends;
            }
            session.about = about;
        }
    }

    /// What the agent of a connected host last reported about itself. The end of its certificate outlives the session,
    /// because an expired certificate ends the session.
    pub fn about(&self, host: &HostName) -> About {
        let inner = self.lock();
        let about = inner.sessions.get(host).map_or_else(About::default, |session| session.about.clone());
        About { certificate_ends: inner.lives.get(host).and_then(|lives| lives.certificate_ends), ..about }
    }

    /// The high-water marks of all connected agents that report them.
    pub fn high_water_marks(&self) -> Vec<(HostName, Arc<HighWaterMarks>)> {
        let inner = self.lock();
        let sessions = inner.sessions.iter();
        sessions.filter_map(|(host, session)| Some((host.clone(), session.about.high_water_marks.clone()?))).collect()
    }

    /// A number for a message that will be answered.
    pub fn next_request(&self) -> u64 {
        let mut inner = self.lock();
        inner.next += 1;
        inner.next
    }

    /// Hands a message to a session. If the session's queue is full, it is ended, and the reason is logged.
    pub fn send(&self, host: &HostName, session: SessionId, message: to_agent::Message) -> bool {
        if let Err(fault) = check_to_agent(&message) {
            tracing::error!(%host, %fault, "not sent");
            return false;
        }
        let inner = self.lock();
        let Some(present) = inner.sessions.get(host).filter(|present| present.id == session) else { return false };
        match present.sender.try_send(Box::new(ToAgent { message: Some(message) })) {
            Ok(()) => true,
            Err(mpsc::error::TrySendError::Full(_)) => {
                tracing::warn!(%host, "session dropped: {QUEUE_MAX} messages wait and the agent takes none");
                present.end.cancel();
                false
            }
            Err(mpsc::error::TrySendError::Closed(_)) => false,
        }
    }

    pub fn accepted(&self, host: &HostName, task: TaskId) {
        if let Some(session) = self.lock().sessions.get_mut(host).filter(|session| session.takes(&task)) {
            session.tasks.entry(task).or_default().accepted = true;
        }
        self.touch();
    }

    pub fn progress(&self, host: &HostName, task: TaskId, note: String, percent: u32, at: Moment) {
        if let Some(session) = self.lock().sessions.get_mut(host).filter(|session| session.takes(&task)) {
            let live = session.tasks.entry(task).or_default();
            live.accepted = true;
            live.progress = Some(ProgressView { note, percent: (percent <= 100).then_some(percent), at });
        }
        self.touch();
    }

    pub fn forget(&self, host: &HostName, task: &TaskId) {
        if let Some(session) = self.lock().sessions.get_mut(host) {
            session.tasks.remove(task);
        }
    }

    pub fn live(&self, host: &HostName, task: &TaskId) -> Option<Live> {
        self.lock().sessions.get(host)?.tasks.get(task).cloned()
    }

    /// Takes what the agent sees of its components. Components that it does not name stay as they were.
    pub fn probed(&self, host: &HostName, id: SessionId, seen: Vec<Seen>) {
        let mut locked = self.lock();
        let inner = &mut *locked;
        if seen.is_empty() || inner.sessions.get(host).is_none_or(|session| session.id != id) {
            return;
        }
        inner.heard.saw(host, &seen, Instant::now());
        let known = Arc::make_mut(&mut inner.seen).entry(host.clone()).or_default();
        let (mut changed, mut has_failed) = (false, false);
        for one in seen {
            let fails = one.health == Health::Failed;
            match known.binary_search_by(|old| (&old.group, &old.component).cmp(&(&one.group, &one.component))) {
                Ok(at) => {
                    changed |= known[at].health != one.health || known[at].what != one.what;
                    has_failed |= fails && known[at].health != Health::Failed;
                    known[at] = one;
                }
                Err(at) if known.len() < SEEN_MAX => {
                    (changed, has_failed) = (true, has_failed || fails);
                    known.insert(at, one);
                }
                Err(_) => {}
            }
        }
        drop(locked);
        if has_failed {
            self.alarm.notify_one();
        }
        if changed {
            self.touch();
        }
    }

    /// Waits until an agent reports that a component has failed. A report since the last call counts too.
    /// Only one task may wait here.
    pub async fn alarmed(&self) {
        self.alarm.notified().await;
    }

    /// Whether every agent has had the time to connect, so that a host without a session is out of reach.
    pub fn is_settled(&self) -> bool {
        self.begun.elapsed() >= SETTLED_AFTER
    }

    /// What the connected agents last saw.
    pub fn seen(&self) -> Arc<BTreeMap<HostName, Vec<Seen>>> {
        self.lock().seen.clone()
    }

    /// Takes an agent's lease reports, which are valid as of now.
    pub fn stands(&self, host: &HostName, id: SessionId, lease_reports: Vec<LeaseReport>) {
        let mut locked = self.lock();
        let inner = &mut *locked;
        let Some(session) = inner.sessions.get_mut(host).filter(|session| session.id == id) else { return };
        let now = Instant::now();
        // This comes before the heartbeat is answered and a lease is renewed.
        let are_two = inner.lives.get_mut(host).is_some_and(|lives| lives.hear(&session.hello.boot));
        inner.heard.stands(host, &lease_reports, now);
        let changed = session.lease_reports.len() != lease_reports.len()
            || session.lease_reports.iter().zip(&lease_reports).any(|(old, new)| {
                let outline = |lease_report: &LeaseReport| {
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
                    )
                };
                outline(old) != outline(new)
            });
        session.lease_reports = lease_reports;
        session.lease_reports_heard = Some(now);
        drop(locked);
        if are_two {
            tracing::error!(%host, "{}", two_agents(host));
        }
        if changed {
            let _ = self.events.send(Event::Stands { host: host.clone(), session: id });
            self.touch();
        }
    }

    /// The last lease reports of a connected host, for all of its groups.
    pub fn lease_reports(&self, host: &HostName) -> Vec<LeaseReport> {
        self.lock().sessions.get(host).map_or_else(Vec::new, |session| session.lease_reports.clone())
    }

    /// The last lease report of a connected host for one group, and how old it is.
    pub fn lease_report(&self, host: &HostName, group: &GroupName) -> Option<(LeaseReport, Duration)> {
        let inner = self.lock();
        let session = inner.sessions.get(host)?;
        let lease_report = session.lease_reports.iter().find(|lease_report| lease_report.group == *group)?;
        Some((lease_report.clone(), session.lease_reports_heard?.elapsed()))
    }

    /// The last report of a host about a group, from its present session or an earlier one.
    pub fn last_word(&self, host: &HostName, group: &GroupName) -> Option<Word> {
        self.lock().heard.of(host, group)
    }

    /// Whether the host has no session, and had the time to connect again after a mere interruption.
    pub fn is_missing(&self, host: &HostName) -> bool {
        let inner = self.lock();
        let closed = inner.lives.get(host).and_then(|lives| lives.closed);
        let long_ago = closed.is_none_or(|closed| closed.elapsed() >= BACK_WITHIN);
        self.is_settled() && long_ago && !inner.sessions.contains_key(host)
    }

    /// How long ago the host's last session here ended. `None` if it has one now, or never had one.
    pub fn away_for(&self, host: &HostName) -> Option<Duration> {
        let inner = self.lock();
        let closed = inner.lives.get(host).and_then(|lives| lives.closed);
        closed.filter(|_| !inner.sessions.contains_key(host)).map(|closed| closed.elapsed())
    }

    /// Whether two running agents take this host's session from each other.
    pub fn are_two(&self, host: &HostName) -> bool {
        self.lock().lives.get(host).is_some_and(|lives| lives.are_two(SETTLED_AFTER, Instant::now()))
    }

    /// Changes whenever something that a view shows has changed.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    fn touch(&self) {
        self.changed.send_modify(|version| *version += 1);
    }
}
