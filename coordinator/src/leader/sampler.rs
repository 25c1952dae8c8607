//! Asks hosts for their groups' samples while they are healthy, and keeps the answers in the log.
//!
//! An answer is committed if it says something new, if the last committed one is a minute old, and
//! if the host then stops answering: a data-loss bill is made from its last answer. In between,
//! this leader remembers when an answer was last confirmed, so that its age is right without an
//! entry for each question. A new leader continues from the log.
//!
//! Samples must not put a plan out of date or delay an order. A host gets at most one question for
//! each sample at a time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use baton_engine::{
    command::Command,
    level::Level,
    state::{self, MemberCondition},
};
use baton_log::Log;
use baton_model::{
    bill::{Kept, Sampled, Samples, bounded, length},
    ids::{GroupName, HostName, MemberName, SampleName},
    outcome::Fault,
    replication::MemberReplication,
    time::{Moment, Span},
};
use baton_planner::{
    drift::{Drift, Heard, back, drift},
    sample::{Question, questions},
};
use baton_platform::supervisor::spawn_child;
use futures::future::join_all;
use tokio::{sync::Semaphore, time::Instant};

use super::{Activation, LeaderTask, roll::Roll};
use crate::{definitions, proposer::Proposer, replica::Replica, sessions::Sessions};

mod replication;

use replication::GroupTimes;

/// How often the next hosts to ask are looked for.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A later answer does not count, however rarely the host is asked.
const PATIENCE: Duration = Duration::from_secs(10);
/// The same while somebody waits for the answers.
const REFRESH_PATIENCE: Duration = Duration::from_secs(5);
/// By then every request of a refresh has been answered or has failed.
pub const REFRESH_TIMEOUT: Duration = Duration::from_secs(7);
/// How long a status request waits for the first samples after a run.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// An unchanged answer is committed this often, so that a new leader knows how old it is.
const CONFIRM_EVERY: Span = Span::from_secs(60);
/// Questions at the same time.
const ASKED_MAX: usize = 64;

type Key = (GroupName, SampleName, HostName);

/// A cheap handle.
#[derive(Clone)]
pub struct Sampler {
    log: Log<Replica>,
    proposer: Proposer,
    sessions: Sessions,
    roll: Roll,
    memory: Arc<Mutex<Memory>>,
    asking: Arc<Semaphore>,
}

/// What is remembered in one leader term.
#[derive(Default)]
struct Memory {
    /// By group, because a status reads one group after the other.
    asked: BTreeMap<GroupName, BTreeMap<(SampleName, HostName), Asked>>,
}

impl Memory {
    fn get(&self, group: &GroupName, question: &Question) -> Option<&Asked> {
        self.asked.get(group)?.get(&(question.sample.clone(), question.host.clone()))
    }

    fn entry(&mut self, (group, sample, host): &Key) -> &mut Asked {
        self.asked.entry(group.clone()).or_default().entry((sample.clone(), host.clone())).or_default()
    }
}

#[derive(Default)]
struct Asked {
    next: Option<Instant>,
    busy: bool,
    latest: Option<Sampled>,
    /// When the newest request that has ended was sent.
    last_request: Moment,
    /// When the newest request was sent.
    last_sent: Moment,
    /// Why the last question had no answer.
    fault: Option<Fault>,
    /// Whether the host is primary, if its answers say so.
    role: Heard,
    /// Whether it follows the primary.
    follows: Heard,
    /// Why the last answer did not say what it should.
    untold: Option<String>,
}

impl Asked {
    /// Takes over an answer. `committed` is what the log has for this host, from which a new leader continues.
    fn hear(&mut self, question: &Question, answer: &Sampled, committed: Option<&Sampled>) {
        let before = committed.filter(|_| self.role.is_empty());
        for Sampled { seen, data, .. } in before.into_iter().chain([answer]) {
            if let Some(is_following) = question.is_following(data) {
                self.follows.answer(*seen, is_following);
            }
            match question.is_primary(data) {
                Some(Ok(is_primary)) => {
                    self.role.answer(*seen, is_primary);
                    self.untold = None;
                }
                Some(Err(error)) => {
                    self.role.silence();
                    self.untold = Some(error.to_string());
                }
                None => {}
            }
        }
    }
}

/// Whether an answer goes into the log.
fn is_news(answer: &Sampled, committed: Option<&Sampled>) -> bool {
    committed
        .is_none_or(|committed| !answer.says_the_same(committed) || answer.seen.since(committed.seen) >= CONFIRM_EVERY)
}

impl LeaderTask for Sampler {
    const NAME: &'static str = "sampling";
    const INTERVAL: Duration = LOOK_EVERY;
    type TermState = ();

    async fn tick(&mut self, _: Activation, _: &mut ()) -> Duration {
        for (key, question) in self.due() {
            let sampler = self.clone();
            spawn_child(async move { sampler.ask(key, &question, PATIENCE).await });
        }
        Self::INTERVAL
    }

    fn reset(&mut self, _: Option<u64>) {
        *self.lock() = Memory::default();
        self.roll.forget();
    }
}

impl Sampler {
    pub fn new(log: Log<Replica>, proposer: Proposer, sessions: Sessions) -> Self {
        let (roll, asking) = (Roll::new(log.clone(), questions), Arc::new(Semaphore::new(ASKED_MAX)));
        Self { log, proposer, sessions, roll, memory: Arc::default(), asking }
    }

    fn lock(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().expect("nothing panics while it holds the memory")
    }

    /// The questions that are due. They count as asked from now on.
    fn due(&self) -> Vec<(Key, Question)> {
        let groups = self.roll.of(None);
        let sampled = groups.iter().filter(|(_, questions)| !questions.is_empty());
        let touched: BTreeMap<&GroupName, Moment> =
            self.log.with(|replica| sampled.map(|(name, _)| (name, replica.state.last_touched(name))).collect());
        let now = Instant::now();
        let mut memory = self.lock();
        let are_there: BTreeSet<&GroupName> = groups.iter().map(|(name, _)| name).collect();
        memory.asked.retain(|name, _| are_there.contains(name));
        let mut due = Vec::new();
        for (group, questions) in &groups {
            for question in questions.iter() {
                let key = (group.clone(), question.sample.clone(), question.host.clone());
                let asked = memory.entry(&key);
                // A run may have changed replication, so it is sampled again as soon as the run has ended.
                let is_outdated = question.replication.is_some() && touched.get(group) > Some(&asked.last_sent);
                if asked.busy || (!is_outdated && asked.next.is_some_and(|next| now < next)) {
                    continue;
                }
                asked.busy = true;
                asked.next = Some(now + question.every.to_std());
                due.push((key, question.clone()));
            }
        }
        due
    }

    /// Puts one question, and handles its answer.
    async fn ask(&self, key: Key, question: &Question, patience: Duration) {
        // A late replication sample counts against the standby, so a short interval does not shorten its timeout.
        let least = if question.replication.is_some() { REFRESH_PATIENCE } else { Duration::from_secs(1) };
        let patience = patience.min(question.every.to_std().max(least));
        let seen = self.proposer.now();
        self.lock().entry(&key).last_sent = seen;
        let answer = match (&question.asked, self.asking.acquire().await) {
            (Ok(asked), Ok(_permit)) => self.sessions.sample(&key.2, &asked.action, &asked.params, patience).await,
            (Err(fault), _) => Err(fault.clone()),
            (Ok(_), Err(_)) => return,
        };
        let answer = answer.and_then(|data| {
            bounded(data).map(|data| self.annotate(&key.0, question, Sampled::new(seen, data))).map_err(|bytes| {
                let message = format!("sample {} of {} says {bytes} bytes, which is too much to keep.", key.1, key.2);
                Fault::new("BTN-0173", message, "Ask for fewer databases, in several samples.")
            })
        });
        let committed = self.committed(&key);
        let keep: Vec<Sampled> = {
            let mut memory = self.lock();
            let asked = memory.entry(&key);
            asked.busy = false;
            if seen < asked.last_request {
                return;
            }
            asked.last_request = seen;
            // The host's last answer, whether or not it was new.
            let is_uncommitted = |latest: &Sampled| committed.as_ref().is_none_or(|kept| kept.seen < latest.seen);
            let uncommitted = asked.latest.clone().filter(is_uncommitted);
            match answer {
                Ok(answer) => {
                    asked.fault = None;
                    asked.hear(question, &answer, committed.as_ref());
                    asked.latest = Some(answer.clone());
                    // The time of the last answer as primary dates the outage.
                    let last_as_primary = uncommitted.filter(|last| last.is_primary() && !answer.is_primary());
                    last_as_primary.into_iter().chain(is_news(&answer, committed.as_ref()).then_some(answer)).collect()
                }
                Err(fault) => {
                    if asked.fault.is_none() {
                        tracing::info!(group = %key.0, sample = %key.1, host = %key.2, %fault, "a sample has no answer");
                    }
                    asked.fault = Some(fault);
                    asked.role.silence();
                    asked.follows.silence();
                    asked.untold = None;
                    uncommitted.into_iter().collect()
                }
            }
        };
        for sampled in keep {
            self.commit(key.clone(), sampled).await;
        }
    }

    /// Adds what the earlier samples show about a replication sample. Older coordinators could not store that.
    fn annotate(&self, group: &GroupName, question: &Question, mut answer: Sampled) -> Sampled {
        if question.replication.is_some()
            && self.log.with(|replica| replica.state.level) >= Level(7)
            && let Some((_, times)) = self.primary_and_times(group)
        {
            let (questions, samples) = (self.questions(group), self.samples(group));
            let progress = replication::progress(question, &answer, &questions, &samples, times, self.proposer.now());
            answer.progress = progress.unwrap_or_default();
        }
        answer
    }

    fn questions(&self, group: &GroupName) -> Arc<Vec<Question>> {
        self.roll.of(Some(group)).pop().map(|(_, questions)| questions).unwrap_or_default()
    }

    fn primary_and_times(&self, name: &GroupName) -> Option<(MemberName, GroupTimes)> {
        self.log.with(|replica| {
            let (state, group) = (&replica.state, replica.state.groups.get(name)?);
            let (last_run_end, last_success) = (state.last_touched(name), state.last_success(name));
            Some((group.primary.clone(), GroupTimes { primary_since: group.primary_since, last_run_end, last_success }))
        })
    }

    /// The replication status and assessment of each member that a replication sample covers.
    pub fn replication(&self, group: &GroupName) -> BTreeMap<MemberName, MemberReplication> {
        let questions = self.questions(group);
        let is_sampled = questions.iter().any(|question| question.replication.is_some());
        let Some((primary, times)) = is_sampled.then(|| self.primary_and_times(group)).flatten() else {
            return BTreeMap::new();
        };
        let (samples, now, memory) = (self.samples(group), self.proposer.now(), self.lock());
        let failure = |question: &Question| {
            memory.get(group, question).filter(|asked| asked.last_request >= times.last_run_end)?.fault.as_ref()
        };
        replication::assess_group(&questions, &samples, failure, &primary, times, now)
    }

    fn committed(&self, (group, sample, host): &Key) -> Option<Sampled> {
        self.log.with(|replica| {
            let kept = replica.state.groups.get(group)?.samples.get(sample)?.get(host)?;
            Some(kept.latest.clone())
        })
    }

    /// If this fails, the next answer repeats it.
    async fn commit(&self, (group, sample, host): Key, sampled: Sampled) {
        let command = Command::RecordSample { group, sample, host, sampled };
        if let Err(error) = self.proposer.propose(self.proposer.itself(), "", None, command).await {
            tracing::debug!(%error, "a sample was not recorded");
        }
    }

    /// Asks every host of the group now, and waits for the answers for a limited time.
    pub async fn refresh(&self, group: &GroupName) {
        // Recent answers are renewed too: they may be older than the failure about which somebody asks.
        self.refresh_where(group, |_| true, REFRESH_TIMEOUT).await;
    }

    /// Takes the replication samples of the chosen members now.
    pub async fn refresh_members(&self, group: &GroupName, is_chosen: impl Fn(&MemberName) -> bool, timeout: Duration) {
        let is_chosen = |question: &Question| question.replication.as_ref().is_some_and(|one| is_chosen(&one.member));
        self.refresh_where(group, is_chosen, timeout).await;
    }

    /// Takes the replication samples that were not taken since the last run ended.
    pub async fn refresh_outdated(&self, group: &GroupName) {
        let Some((_, times)) = self.primary_and_times(group) else { return };
        let is_outdated = |question: &Question| {
            let is_current =
                self.lock().get(group, question).is_some_and(|asked| asked.last_request >= times.last_run_end);
            question.replication.is_some() && !is_current
        };
        self.refresh_where(group, is_outdated, STATUS_TIMEOUT).await;
    }

    async fn refresh_where(&self, group: &GroupName, is_chosen: impl Fn(&Question) -> bool, timeout: Duration) {
        let ask = |question: &Question| {
            let (sampler, question) = (self.clone(), question.clone());
            let key = (group.clone(), question.sample.clone(), question.host.clone());
            // The request goes on after the timeout, so that its result is still recorded.
            spawn_child(async move { sampler.ask(key, &question, REFRESH_PATIENCE).await })
        };
        let requests: Vec<_> = self.questions(group).iter().filter(|question| is_chosen(question)).map(ask).collect();
        if tokio::time::timeout(timeout, join_all(requests)).await.is_err() {
            tracing::debug!(%group, "continuing without the samples that are still outstanding");
        }
    }

    /// All samples of the group: those in the log, and newer ones that this leader has received.
    pub fn samples(&self, group: &GroupName) -> Samples {
        let mut samples = self
            .log
            .with(|replica| replica.state.groups.get(group).map(|group| group.samples.clone()).unwrap_or_default());
        let memory = self.lock();
        for ((sample, host), asked) in memory.asked.get(group).into_iter().flatten() {
            let Some(latest) = &asked.latest else { continue };
            let hosts = samples.entry(sample.clone()).or_default();
            match hosts.get_mut(host) {
                Some(kept) if kept.latest.seen <= latest.seen => kept.take(latest.clone()),
                Some(_) => {}
                None => {
                    hosts.insert(host.clone(), Kept::new(latest.clone()));
                }
            }
        }
        samples
    }

    /// What the group's hosts have answered. `None` if no sample tells. `of` picks the answer from a question.
    fn heard(
        &self,
        name: &GroupName,
        of: impl Fn(&Question, &Asked) -> Option<Heard>,
    ) -> Option<Vec<(HostName, Heard)>> {
        let questions = self.roll.of(Some(name));
        let memory = self.lock();
        let heard = questions.iter().flat_map(|(_, questions)| questions.iter()).filter_map(|question| {
            let asked = memory.get(name, question)?;
            Some((question.host.clone(), of(question, asked)?))
        });
        let heard: Vec<(HostName, Heard)> = heard.collect();
        (!heard.is_empty()).then_some(heard)
    }

    /// The group and when it was last changed, if no run is open. An open run records itself what it
    /// moves. Below level 4 the record could not be corrected, so a refusal would have no remedy.
    fn at_rest(&self, name: &GroupName) -> Option<(state::Group, Moment)> {
        self.log.with(|replica| {
            let can_adopt = replica.state.level >= Level(4);
            let group = replica.state.groups.get(name).filter(|group| can_adopt && group.open_run.is_none())?;
            Some((group.clone(), replica.state.last_touched(name)))
        })
    }

    /// The present primary according to the hosts, if the record has another one.
    pub fn drift(&self, name: &GroupName) -> Option<Drift> {
        let heard = self.heard(name, |question, asked| question.identifies_primary().then_some(asked.role))?;
        let (group, touched) = self.at_rest(name)?;
        let definition = definitions::group_of(&group).ok()?;
        drift(&definition, &group.primary, touched, |member| group.standings.contains_key(member), &heard)
    }

    /// The members that are recorded as detached, but follow the primary again according to their hosts.
    pub fn back(&self, name: &GroupName) -> BTreeSet<MemberName> {
        let found = || {
            let heard = self.heard(name, |question, asked| question.follows.as_ref().map(|_| asked.follows))?;
            let (group, _) = self.at_rest(name)?;
            let definition = definitions::group_of(&group).ok()?;
            let detached = group.standings.iter().filter_map(|(member, standing)| match standing {
                MemberCondition::Detached { since, .. } => Some((member, *since)),
                MemberCondition::Lost { .. } => None,
            });
            Some(back(&definition, detached, &heard))
        };
        found().unwrap_or_default()
    }

    /// Warnings about samples that are too old, or that do not say what they should.
    pub fn warnings(&self, group: &GroupName, now: Moment) -> Vec<String> {
        let samples = self.samples(group);
        let questions = self.roll.of(Some(group));
        let memory = self.lock();
        let stale = questions.iter().flat_map(|(_, questions)| questions.iter()).filter_map(|question| {
            let Question { sample, host, every, .. } = question;
            let asked = memory.get(group, question);
            let untold = asked.and_then(|asked| asked.untold.as_ref());
            if let Some(why) = untold {
                return Some(format!("sample {sample} of {host} does not say whether it is primary: {why}"));
            }
            let why = asked.and_then(|asked| asked.fault.as_ref()).map(|fault| format!(": {}", fault.message));
            let why = why.unwrap_or_default();
            match samples.get(sample).and_then(|hosts| hosts.get(host)) {
                // Before the first question there is nothing to report.
                None if why.is_empty() => None,
                None => Some(format!("sample {sample} of {host} was never taken{why}")),
                Some(kept) => {
                    let age = now.since(kept.latest.seen);
                    let old = age > Span(every.0.saturating_mul(3));
                    old.then(|| format!("sample {sample} of {host} is {} old (asked every {every}){why}", length(age)))
                }
            }
        });
        stale.collect()
    }
}

#[cfg(test)]
impl Sampler {
    /// Takes over an answer as if the host had sent it.
    pub fn hears(&self, group: &GroupName, host: &str, answer: &Sampled) {
        let questions = self.roll.of(Some(group));
        let mut questions = questions.iter().flat_map(|(_, questions)| questions.iter());
        let question = questions.find(|question| question.host.as_str() == host).expect("it is asked");
        let key = (group.clone(), question.sample.clone(), question.host.clone());
        self.lock().entry(&key).hear(question, answer, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_answer_is_kept_when_it_is_new_and_otherwise_once_a_minute() {
        let said = |seen: u64, lsn: u64| Sampled::new(Moment(seen), json!({ "taken_ms": seen, "lsn": lsn }));
        let committed = said(1_000_000, 7);
        assert!(is_news(&said(1_000_001, 7), None));
        assert!(is_news(&said(1_010_000, 8), Some(&committed)));
        assert!(!is_news(&said(1_059_999, 7), Some(&committed)), "the host's own clock is no news");
        assert!(is_news(&said(1_060_000, 7), Some(&committed)));
    }
}
