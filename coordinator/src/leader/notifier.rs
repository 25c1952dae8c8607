//! Sends notices: records which problems last, and sends each channel what it has to get.
//!
//! The log determines what that is ([`baton_engine::telling`]). A notice is recorded only after it
//! was sent, so the next leader sends what is not recorded, under the same id. Channels do not wait
//! for each other, and nothing else waits for a channel.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use async_trait::async_trait;
use baton_engine::{
    command::{Command, Taken},
    telling::{self, Changes, Owed, Sight},
};
use baton_log::Log;
use baton_model::{
    ids::ChannelName,
    matter::Matter,
    notices::{Notice, Notices},
    outcome::Fault,
    parse::parse_notices,
    time::Moment,
    view::{AliveView, MuteView, TriedView},
};
use baton_platform::supervisor::spawn_child;
use baton_proto::v1::{TryChannelRequest, coordinators_client::CoordinatorsClient};
use futures::future::join_all;
use tokio::time::Instant;
use tonic::Code;

use super::{Activation, Fellows, LeaderTask};
use crate::{notices::Courier, proposer::Proposer, replica::Replica};

/// How often each channel's notices are looked for.
const TELL_EVERY: Duration = Duration::from_secs(1);
/// How often problems are looked for. That reads every group, and may take at most a tenth of the time.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Longest pause between two looks. A long look mostly waits for a coordinator that is off, and
/// just then the loss of a site must be reported quickly.
const LOOK_PAUSE_MAX: Duration = Duration::from_secs(5);
/// Time between two attempts. Each failure doubles it.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// Notices in one message for people.
const SEVERAL_MAX: usize = 20;
/// Failed attempts before other channels are told of them.
const FAILED_MIN: u32 = 3;
/// A leader that no majority has confirmed for this long may no longer lead.
const MAJORITY_MAX: Duration = Duration::from_secs(15);
/// Time until the next attempt if a sign of life was not accepted.
const SIGN_AGAIN: Duration = Duration::from_secs(10);
/// How long another coordinator may take to send a test, or to say why it could not: one and a half attempts.
const TRY_PATIENCE: Duration = Duration::from_secs(22);

/// The problems that need a person, as `baton status` shows them.
#[async_trait]
pub trait Watch: Send + Sync {
    async fn matters(&self) -> Vec<Matter>;

    /// The keys of alerts that stay open although they are not listed, because health has not been observed.
    async fn unverified_keys(&self) -> BTreeSet<String>;
}

/// A cheap handle.
#[derive(Clone)]
pub struct Notifier {
    log: Log<Replica>,
    proposer: Proposer,
    courier: Courier,
    itself: String,
    /// `None` in a test without other coordinators.
    fellows: Option<Fellows>,
    memory: Arc<Mutex<Memory>>,
}

/// What is remembered in one leader term.
#[derive(Default)]
struct Memory {
    term: u64,
    sight: Sight,
    looked: Option<(Instant, Duration)>,
    /// The file as it was last read, with its revision.
    file: Option<(u64, Option<Arc<Notices>>)>,
    lines: BTreeMap<ChannelName, Line>,
    /// When the next sign of life is due.
    sign_at: Option<Instant>,
    alive: AliveView,
}

impl Memory {
    /// Whether this leader term and this file of notices are still current.
    fn goes_by(&self, term: u64, file: &Arc<Notices>) -> bool {
        let known = self.file.as_ref().and_then(|(_, known)| known.as_ref());
        self.term == term && known.is_some_and(|known| Arc::ptr_eq(known, file))
    }
}

/// The state of one channel.
#[derive(Default)]
struct Line {
    busy: bool,
    again_at: Option<Instant>,
    failed: u32,
    /// Since when the channel accepts nothing, and why.
    mute: Option<(Moment, String)>,
    /// Notices that the channel has accepted, but that are not in the log yet. Without a majority
    /// that may last for hours.
    unrecorded: Vec<Taken>,
}

/// Records alerts and sends notifications while this coordinator leads.
pub struct NotifierTask {
    pub notifier: Notifier,
    pub watch: Arc<dyn Watch>,
}

impl LeaderTask for NotifierTask {
    const NAME: &'static str = "notifications";
    const INTERVAL: Duration = TELL_EVERY;
    type TermState = ();

    async fn tick(&mut self, Activation { term, .. }: Activation, _: &mut ()) -> Duration {
        let notifier = &self.notifier;
        let Some(file) = notifier.file() else { return Self::INTERVAL };
        if notifier.is_time_to_look() {
            let begun = Instant::now();
            notifier.note(&file, self.watch.as_ref()).await;
            notifier.lock().looked = Some((Instant::now(), begun.elapsed()));
        }
        notifier.tell(term, &file);
        notifier.give_sign(term, &file);
        Self::INTERVAL
    }

    fn reset(&mut self, term: Option<u64>) {
        *self.notifier.lock() = Memory { term: term.unwrap_or_default(), ..Memory::default() };
    }
}

impl Notifier {
    pub fn new(log: Log<Replica>, proposer: Proposer, courier: Courier, itself: String) -> Self {
        Self { log, proposer, courier, itself, fellows: None, memory: Arc::default() }
    }

    /// Has these coordinators send tests too.
    pub fn among(self, fellows: Fellows) -> Self {
        Self { fellows: Some(fellows), ..self }
    }

    fn lock(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().expect("nothing panics while it holds the memory")
    }

    /// The file that was applied last. `None` if there are no notices.
    fn file(&self) -> Option<Arc<Notices>> {
        let source = self.log.with(|replica| {
            let notices = replica.state.notices.as_ref()?;
            Some((notices.revision, notices.source.clone()))
        });
        let (revision, source) = source?;
        let mut memory = self.lock();
        if memory.file.as_ref().is_none_or(|(known, _)| *known != revision) {
            let read = parse_notices(&source.path, &source.text).map(Arc::new);
            if let Err(faults) = &read {
                let faults: Vec<String> = faults.iter().map(ToString::to_string).collect();
                tracing::error!(
                    "BTN-0247 nobody is told anything: this version cannot read the notices: {}",
                    faults.join("; ")
                );
            }
            memory.file = Some((revision, read.ok()));
            // The state of the old file's channels no longer counts, so a corrected channel is tried at once.
            memory.lines.clear();
            (memory.sign_at, memory.alive) = (None, AliveView::default());
        }
        memory.file.as_ref().and_then(|(_, file)| file.clone())
    }

    fn is_time_to_look(&self) -> bool {
        self.lock().looked.is_none_or(|(at, took)| at.elapsed() >= pause_after(took))
    }

    /// Records the problems that have begun or ended since the last look.
    async fn note(&self, file: &Notices, watch: &dyn Watch) {
        let matters = &watch.matters().await;
        let now = self.proposer.now();
        let noted = self.log.with(|replica| {
            let notices = replica.state.notices.as_ref()?;
            Some((notices.noted.clone(), telling::forgotten(&replica.state, &file.channels, now)))
        });
        let Some((noted, forgotten)) = noted else { return };
        let Changes { begun, mut ended } = self.lock().sight.look(matters, &noted, now);
        if !ended.is_empty() {
            let unverified = watch.unverified_keys().await;
            ended.retain(|key| !unverified.contains(key));
        }
        if begun.is_empty() && ended.is_empty() && forgotten.is_empty() {
            return;
        }
        let command = Command::NoteMatters { begun, ended, forgotten };
        if let Err(error) = self.proposer.propose(self.proposer.itself(), "", None, command).await {
            tracing::debug!(%error, "what needs a person was not noted: the next look finds the same");
        }
    }

    /// Sends each channel that is free the next notices that it has to get.
    fn tell(&self, term: u64, file: &Arc<Notices>) {
        let now = self.proposer.now();
        for (name, channel) in &file.channels {
            let (failed, unrecorded) = {
                let memory = self.lock();
                let line = memory.lines.get(name);
                if line.is_some_and(|line| line.busy || line.again_at.is_some_and(|at| Instant::now() < at)) {
                    continue;
                }
                line.map_or_else(Default::default, |line| (line.failed, line.unrecorded.clone()))
            };
            let owed = self.log.with(|replica| telling::owed(&replica.state, &file.notices, name, channel, now));
            let (taken, owed): (Vec<Owed>, Vec<Owed>) =
                owed.into_iter().partition(|owed| unrecorded.contains(&owed.taken));
            if owed.is_empty() && taken.is_empty() {
                continue;
            }
            self.lock().lines.entry(name.clone()).or_default().busy = true;
            let (notifier, file, name) = (self.clone(), file.clone(), name.clone());
            if owed.is_empty() {
                let taken: Vec<Taken> = taken.into_iter().map(|owed| owed.taken).collect();
                spawn_child(async move { notifier.record_again(term, &file, &name, taken).await });
                continue;
            }
            // A notice that is refused must not block the others, so a failure moves on to the next one.
            let first = failed as usize % owed.len();
            let most = if channel.takes_several() { SEVERAL_MAX } else { 1 };
            let owed: Vec<Owed> = owed.into_iter().skip(first).take(most).collect();
            spawn_child(async move { notifier.send(term, &file, &name, owed).await });
        }
    }

    async fn send(&self, term: u64, file: &Arc<Notices>, name: &ChannelName, owed: Vec<Owed>) {
        let Some(channel) = file.channels.get(name) else { return };
        let (notices, taken): (Vec<Notice>, Vec<Taken>) =
            owed.into_iter().map(|Owed { notice, taken }| (notice, taken)).unzip();
        let sent = self.courier.send(channel, &notices).await;
        let unrecorded = if sent.is_ok() { self.record(name, taken).await } else { Vec::new() };
        let now = self.proposer.now();
        let mut memory = self.lock();
        if !memory.goes_by(term, file) {
            return;
        }
        let line = memory.lines.entry(name.clone()).or_default();
        line.unrecorded.extend(unrecorded);
        match sent {
            Ok(()) => *line = Line { unrecorded: std::mem::take(&mut line.unrecorded), ..Line::default() },
            Err(fault) => {
                line.failed += 1;
                let pause = PAUSE_MIN * 2_u32.saturating_pow(line.failed - 1);
                (line.busy, line.again_at) = (false, Some(Instant::now() + pause.min(PAUSE_MAX)));
                let since = line.mute.take().map_or(now, |(since, _)| since);
                if line.failed == FAILED_MIN {
                    tracing::warn!(channel = %name, "it takes no notices: {fault}");
                }
                line.mute = Some((since, fault.to_string()));
            }
        }
    }

    /// Records what a channel has accepted. Returns what could not be recorded: the next leader
    /// would send it again, but this one does not.
    async fn record(&self, name: &ChannelName, taken: Vec<Taken>) -> Vec<Taken> {
        let command = Command::RecordTold { channel: name.clone(), taken: taken.clone() };
        match self.proposer.propose(self.proposer.itself(), "", None, command).await {
            Ok(_) => Vec::new(),
            Err(error) => {
                tracing::debug!(%error, channel = %name, "a notice was taken, and that is not recorded yet");
                taken
            }
        }
    }

    async fn record_again(&self, term: u64, file: &Arc<Notices>, name: &ChannelName, taken: Vec<Taken>) {
        let unrecorded = self.record(name, taken).await;
        let mut memory = self.lock();
        if memory.goes_by(term, file) {
            let line = memory.lines.entry(name.clone()).or_default();
            (line.busy, line.unrecorded) = (false, unrecorded);
        }
    }

    /// Sends a sign of life when it is due. A leader that was cut off sends none, even if it still
    /// considers itself the leader.
    fn give_sign(&self, term: u64, file: &Arc<Notices>) {
        let Some(every) = file.alive.as_ref().map(|alive| alive.every.to_std()) else { return };
        let leads = self.log.majority_ago().is_some_and(|ago| ago < MAJORITY_MAX);
        let mut memory = self.lock();
        if !leads || memory.sign_at.is_some_and(|at| Instant::now() < at) {
            return;
        }
        memory.sign_at = Some(Instant::now() + every);
        let (notifier, file) = (self.clone(), file.clone());
        spawn_child(async move {
            let Some(alive) = &file.alive else { return };
            let given = notifier.courier.give_sign(&alive.url).await;
            let now = notifier.proposer.now();
            let mut memory = notifier.lock();
            if !memory.goes_by(term, &file) {
                return;
            }
            match given {
                Ok(()) => memory.alive = AliveView { at: Some(now), why: None },
                Err(fault) => {
                    tracing::warn!("no sign of life was taken: {fault}");
                    memory.alive.why = Some(fault.to_string());
                    memory.sign_at = Some(Instant::now() + every.min(SIGN_AGAIN));
                }
            }
        });
    }

    pub fn alive(&self) -> AliveView {
        self.lock().alive.clone()
    }

    /// Has every coordinator send a test from its own host, because each may become the leader.
    /// `notices` is the file's text.
    pub async fn try_channel(&self, notices: &str, channel: &str) -> Vec<TriedView> {
        let fellows = self.fellows.as_ref().map(Fellows::all).unwrap_or_default();
        let asked = fellows.into_iter().map(|fellow| async move {
            let mut client = CoordinatorsClient::new(fellow.channel());
            let message = TryChannelRequest { notices: notices.to_owned(), channel: channel.to_owned() };
            let mut request = tonic::Request::new(message);
            request.set_timeout(TRY_PATIENCE);
            let answer = tokio::time::timeout(TRY_PATIENCE, client.try_channel(request)).await;
            let fault = match answer {
                Ok(Ok(reply)) if fellow.is_itself() => {
                    let said = reply.into_inner().fault;
                    let read =
                        |said: &[u8]| serde_json::from_slice(said).unwrap_or_else(|_| silent("is not understood"));
                    (!said.is_empty()).then(|| read(&said))
                }
                Ok(Err(status)) if status.code() == Code::Unimplemented => Some(silent("is of an older version")),
                Ok(Err(status)) => Some(silent(&format!("does not answer: {}", status.message()))),
                Ok(Ok(_)) => Some(silent("does not answer where its address leads")),
                Err(_) => Some(silent("does not answer")),
            };
            TriedView { coordinator: fellow.name, fault }
        });
        let own = self.courier.try_channel(notices, channel, &self.itself);
        let (own, others) = futures::join!(own, join_all(asked));
        let own = TriedView { coordinator: self.itself.clone(), fault: own.err() };
        let mut tried: Vec<TriedView> = others.into_iter().chain([own]).collect();
        tried.sort_by(|a, b| a.coordinator.cmp(&b.coordinator));
        tried
    }

    /// Number of notices that channels still have to accept. `None` if there are no notices.
    pub fn undelivered(&self) -> Option<usize> {
        let (file, now) = (self.file()?, self.proposer.now());
        let owed = |replica: &Replica| {
            let channels = file.channels.iter();
            channels.map(|(name, channel)| telling::owed(&replica.state, &file.notices, name, channel, now).len()).sum()
        };
        Some(self.log.with(owed))
    }

    /// The channels that accept nothing, for everybody who looks at the status.
    pub fn mute(&self) -> Vec<MuteView> {
        let memory = self.lock();
        let mute = memory.lines.iter().filter(|(_, line)| line.failed >= FAILED_MIN);
        let view = |(name, line): (&ChannelName, &Line)| {
            let (since, why) = line.mute.clone()?;
            Some(MuteView { channel: name.clone(), since, why })
        };
        mute.filter_map(view).collect()
    }
}

/// The pause after a look that took this long.
fn pause_after(took: Duration) -> Duration {
    (took * 10).clamp(LOOK_EVERY, LOOK_PAUSE_MAX)
}

/// The fault of a coordinator that did not try.
fn silent(what: &str) -> Fault {
    Fault::new(
        "BTN-0250",
        format!("the coordinator {what}."),
        "Bring it up to date; while it leads, nobody may be told.",
    )
}

#[cfg(test)]
mod tests;
