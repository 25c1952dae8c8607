//! Checks whether the runbooks of every group could run: plans them, and puts the questions of
//! their prechecks to the hosts.
//!
//! Each group has its turns at fixed times of the clock, so that a new leader continues the timetable.
//! A group is also checked soon after its file, role or facts have changed, a run has ended, or an
//! agent has come back, but never while a run is open. A runbook counts as not ready only after two
//! checks in a row, because a condition for which a run would wait may not hold for a moment.
//!
//! The checks must not delay anything: few hosts are asked at the same time, and plans take their
//! turn with those of operators.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use baton_engine::{command::Command, level::Level, state};
use baton_log::Log;
use baton_model::{
    digest::Digest,
    ids::{GroupName, HostName, RunbookName},
    outcome::Fault,
    plan::Plan,
    readiness::{Readiness, Verdict},
    time::{Moment, Span},
    view::{ReadinessView, RunbookView},
};
use baton_platform::supervisor::spawn_child;
use futures::{StreamExt as _, stream};
use serde_json::Value;
use tokio::sync::Semaphore;

use super::{Activation, Comparer, LeaderTask, Sampler};
use crate::{
    admission::{Admission, Trigger},
    aside, definitions,
    proposer::Proposer,
    readiness::{self, Answers, Question, Trial},
    replica::Replica,
    sessions::{SessionId, Sessions},
};

/// How often the next groups are looked for.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Time after a change before the group is checked, so that changes which come together need one check.
const SETTLES: Span = Span::from_secs(30);
/// Shortest time between two checks of a group. A runbook that was not ready is checked again after it.
const PAUSE: Span = Span::from_secs(60);
/// Time after a run until the extra check of a group with a runbook that is not ready.
const RECHECK_DELAY: Span = Span::from_secs(3);
/// Groups that are checked at the same time.
const GROUPS_MAX: usize = 4;
/// Questions at the same time, for all groups.
const ASKED_MAX: usize = 8;
/// Questions in one check of a group. Further ones are not asked.
const QUESTIONS_MAX: usize = 256;
/// How long one host may take to answer.
const PATIENCE: Duration = Duration::from_secs(15);

/// A cheap handle.
#[derive(Clone)]
pub struct ReadinessCheck {
    log: Log<Replica>,
    proposer: Proposer,
    sessions: Sessions,
    sampler: Sampler,
    comparer: Comparer,
    memory: Arc<Mutex<Memory>>,
    asking: Arc<Semaphore>,
}

/// What is remembered in one leader term.
#[derive(Default)]
struct Memory {
    has_begun: bool,
    groups: BTreeMap<GroupName, Watched>,
    /// Agents that were connected at the last look.
    there: BTreeMap<HostName, SessionId>,
}

/// The values that show a change of a group: its revision, its last run, and whether that is open.
type Standing = (u64, u64, bool);

struct Watched {
    stands: Standing,
    /// Time between two checks according to the group's file. `None` if it wants none.
    every: Option<Span>,
    next: Moment,
    /// An extra check, which does not replace the next one.
    recheck: Option<Moment>,
    looked: Moment,
    busy: bool,
    known: BTreeMap<RunbookName, Known>,
    /// Runbooks that were no longer ready at the last check. The next one decides.
    doubted: BTreeSet<RunbookName>,
}

struct Known {
    verdict: Verdict,
    left_out: Vec<String>,
}

/// The result of one check of a runbook.
struct Found {
    readiness: Readiness,
    left_out: Vec<String>,
}

/// The group's next turn after a moment. Its place in the period follows from its name.
fn turn(name: &GroupName, every: Span, after: Moment) -> Moment {
    let digest = Digest::of_bytes(name.as_str().as_bytes());
    let place = u64::from_str_radix(&digest.short()[..8], 16).unwrap_or_default() % every.0;
    let gone = (after.0 + every.0 - place) % every.0;
    after.plus(Span(every.0 - gone))
}

impl Watched {
    fn new() -> Self {
        Self {
            stands: Standing::default(),
            every: None,
            next: Moment(u64::MAX),
            recheck: None,
            looked: Moment::default(),
            busy: false,
            known: BTreeMap::new(),
            doubted: BTreeSet::new(),
        }
    }

    fn is_due(&self, now: Moment) -> bool {
        let (_, _, is_open) = self.stands;
        self.every.is_some() && !self.busy && !is_open && (self.next <= now || self.recheck.is_some_and(|at| at <= now))
    }

    /// A run such as a rejoin may have repaired the cause of an alert, which should not stay until the next check.
    fn recheck_if_not_ready(&mut self, now: Moment) {
        let is_not_ready = |known: &Known| matches!(known.verdict.readiness, Readiness::NotReady { .. });
        self.recheck = self.known.values().any(is_not_ready).then(|| now.plus(RECHECK_DELAY));
    }

    /// The group has changed, so it is checked soon, but not at once again. A check that a run has
    /// delayed also waits for the changes after its end.
    fn soon(&mut self, now: Moment) {
        let soon = now.plus(SETTLES).max(self.looked.plus(PAUSE));
        if self.next <= now || soon < self.next {
            self.next = soon;
        }
    }

    /// Takes over the result of a check. `recorded` is what the log says about the runbooks.
    fn take(&mut self, found: BTreeMap<RunbookName, Found>, recorded: &BTreeMap<RunbookName, Verdict>, now: Moment) {
        self.looked = now;
        self.known.retain(|runbook, _| found.contains_key(runbook));
        for (runbook, Found { readiness, left_out }) in found {
            let before = self.known.get(&runbook).map(|known| &known.verdict).or_else(|| recorded.get(&runbook));
            let is_broken = |readiness: &Readiness| matches!(readiness, Readiness::NotReady { .. });
            let is_news = is_broken(&readiness) && before.is_none_or(|before| !is_broken(&before.readiness));
            if is_news && self.doubted.insert(runbook.clone()) {
                self.next = self.next.min(now.plus(PAUSE));
                continue;
            }
            self.doubted.remove(&runbook);
            let since =
                before.filter(|before| before.readiness.is_alike(&readiness)).map_or(now, |before| before.since);
            self.known.insert(runbook, Known { verdict: Verdict { since, readiness }, left_out });
        }
    }

    /// The results that are not in the log yet.
    fn news(&self, recorded: &BTreeMap<RunbookName, Verdict>) -> BTreeMap<RunbookName, Readiness> {
        let is_news = |runbook: &RunbookName, readiness: &Readiness| {
            recorded.get(runbook).is_none_or(|recorded| !recorded.readiness.says_the_same(readiness))
        };
        let known = self.known.iter().map(|(runbook, known)| (runbook, &known.verdict.readiness));
        let news = known.filter(|(runbook, readiness)| is_news(runbook, readiness));
        news.map(|(runbook, readiness)| (runbook.clone(), readiness.clone())).collect()
    }
}

impl LeaderTask for ReadinessCheck {
    const NAME: &'static str = "readiness check";
    const INTERVAL: Duration = LOOK_EVERY;
    type TermState = ();

    async fn tick(&mut self, _: Activation, _: &mut ()) -> Duration {
        let now = self.proposer.now();
        self.refresh(now);
        for name in self.due(now) {
            let check = self.clone();
            spawn_child(async move { check.look(&name).await });
        }
        Self::INTERVAL
    }

    fn reset(&mut self, _: Option<u64>) {
        *self.lock() = Memory::default();
    }
}

impl ReadinessCheck {
    pub fn new(
        log: Log<Replica>,
        proposer: Proposer,
        sessions: Sessions,
        sampler: Sampler,
        comparer: Comparer,
    ) -> Self {
        let asking = Arc::new(Semaphore::new(ASKED_MAX));
        Self { log, proposer, sessions, sampler, comparer, memory: Arc::default(), asking }
    }

    fn lock(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().expect("nothing panics while it holds the memory")
    }

    /// Takes over the present groups and agents.
    fn refresh(&self, now: Moment) {
        let there: BTreeMap<HostName, SessionId> = self.sessions.all().into_iter().collect();
        let (begins, changed) = {
            let mut memory = self.lock();
            let begins = !std::mem::replace(&mut memory.has_begun, true);
            if begins {
                memory.there.clone_from(&there);
            }
            let before = std::mem::replace(&mut memory.there, there);
            let back = memory.there.iter().filter(|(host, id)| before.get(*host) != Some(*id));
            let back: Vec<HostName> = back.map(|(host, _)| host.clone()).collect();
            let (watched, mut changed) = (&mut memory.groups, Vec::new());
            self.log.with(|replica| {
                let groups = &replica.state.groups;
                watched.retain(|name, _| groups.contains_key(name));
                for (name, group) in groups {
                    let stands = (group.revision, group.last_run, group.open_run.is_some());
                    let is_back = back.iter().any(|host| group.definition.hosts.contains(host));
                    let known = watched.entry(name.clone()).or_insert_with(Watched::new);
                    let is_same = std::mem::replace(&mut known.stands, stands) == stands;
                    if !is_same || is_back {
                        known.soon(now);
                    }
                    if !is_same {
                        known.recheck_if_not_ready(now);
                        changed.push((name.clone(), group.clone()));
                    }
                }
            });
            (begins, changed)
        };
        if changed.is_empty() {
            return;
        }
        // This happens outside of the locks, so that nothing waits while a thousand files are read.
        // A file that cannot be read is reported elsewhere.
        let read = |(name, group): (GroupName, state::Group)| {
            let every = definitions::group_of(&group).ok().and_then(|definition| definition.looked_at_every());
            (name, every)
        };
        let read: Vec<(GroupName, Option<Span>)> = aside::now(|| changed.into_iter().map(read).collect());
        let mut memory = self.lock();
        for (name, every) in read {
            let Some(watched) = memory.groups.get_mut(&name) else { continue };
            watched.every = every;
            // A new leader continues the timetable.
            if let Some(every) = every.filter(|_| begins) {
                watched.next = turn(&name, every, now);
            }
        }
    }

    /// The groups whose turn it is. They count as checked from now on.
    fn due(&self, now: Moment) -> Vec<GroupName> {
        let mut memory = self.lock();
        let free = GROUPS_MAX.saturating_sub(memory.groups.values().filter(|watched| watched.busy).count());
        let due = memory.groups.iter_mut().filter(|(_, watched)| watched.is_due(now));
        let mut due: Vec<(&GroupName, &mut Watched)> = due.collect();
        due.sort_by_key(|(_, watched)| watched.next);
        due.truncate(free);
        let begin = |(name, watched): (&GroupName, &mut Watched)| {
            if watched.next <= now {
                watched.next = turn(name, watched.every?, now);
            }
            watched.recheck = None;
            watched.busy = true;
            Some(name.clone())
        };
        due.into_iter().filter_map(begin).collect()
    }

    async fn look(&self, name: &GroupName) {
        let found = self.find(name).await;
        let now = self.proposer.now();
        let recorded = self.log.with(|replica| {
            let known = replica.state.level >= Level(5);
            replica.state.groups.get(name).map(|group| (known, group.readiness.clone()))
        });
        let news = {
            let mut memory = self.lock();
            // Another coordinator may lead by now, or the group may be gone.
            let Some(watched) = memory.groups.get_mut(name) else { return };
            watched.busy = false;
            let (Some(found), Some((is_kept, recorded))) = (found, recorded) else { return };
            watched.take(found, &recorded, now);
            if is_kept { watched.news(&recorded) } else { BTreeMap::new() }
        };
        if news.is_empty() {
            return;
        }
        let command = Command::RecordReadiness { group: name.clone(), found: news };
        // If this fails, the next check repeats it.
        if let Err(error) = self.proposer.propose(self.proposer.itself(), "", None, command).await {
            tracing::debug!(%error, "what is ready was not recorded");
        }
    }

    /// `None` if the group has changed meanwhile, or if its file cannot be read, which is reported elsewhere.
    async fn find(&self, name: &GroupName) -> Option<BTreeMap<RunbookName, Found>> {
        let state = self.log.with(|replica| replica.group(name));
        let group = state.groups.get(name)?;
        let definition = definitions::group_of(group).ok()?;
        let admission = Admission { log: &self.log, sampler: &self.sampler, sessions: &self.sessions };
        let refusal = |plan: &Plan| admission.check_cached(plan, Trigger::Operator).first_objection();
        let mut trials: BTreeMap<&RunbookName, Result<Trial, String>> = BTreeMap::new();
        for runbook in group.definition.runbooks.keys() {
            let plan = || readiness::plan(&state, &definition, runbook, refusal, self.proposer.now());
            trials.insert(runbook, aside::in_turn(plan).await);
        }
        let checks = trials.values().flatten().flat_map(|trial| &trial.checks);
        let asked: BTreeMap<Question, Value> =
            checks.map(|check| (check.question(), check.task.params.clone())).collect();
        let questions = asked.len();
        let unasked = (questions > QUESTIONS_MAX)
            .then(|| format!("{} of {questions} questions to hosts: there are too many", questions - QUESTIONS_MAX));
        let answers = self.ask(group, name, asked).await?;
        let unlike = self.comparer.differences(&definition, &group.primary);
        let found = trials.into_iter().map(|(runbook, trial)| {
            let found = match trial {
                Ok(trial) => Found {
                    readiness: trial.verdict(&answers, &unlike),
                    left_out: trial.left_out.into_iter().chain(unasked.clone()).collect(),
                },
                Err(because) => Found { readiness: Readiness::NotTried { because }, left_out: Vec::new() },
            };
            (runbook.clone(), found)
        });
        Some(found.collect())
    }

    /// Puts each question once, whichever runbooks have it. `None` if a run has begun or the group
    /// has changed: no more hosts are asked then.
    async fn ask(&self, group: &state::Group, name: &GroupName, asked: BTreeMap<Question, Value>) -> Option<Answers> {
        let silent: Mutex<BTreeMap<HostName, Fault>> = Mutex::default();
        let known = || silent.lock().expect("nothing panics while it holds them");
        let is_at_rest = || {
            self.log.with(|replica| {
                let now = replica.state.groups.get(name);
                now.is_some_and(|now| now.revision == group.revision && now.open_run.is_none())
            })
        };
        let (known, is_at_rest) = (&known, &is_at_rest);
        let answers = stream::iter(asked.into_iter().take(QUESTIONS_MAX)).map(|(question, params)| async move {
            let _permit = self.asking.acquire().await.ok()?;
            if !is_at_rest() {
                return None;
            }
            let silence = known().get(&question.0).cloned();
            let answer = match silence {
                Some(fault) => Err(fault),
                None => self.sessions.observe(&question.0, &question.1, &params, PATIENCE).await,
            };
            // Such a host is not asked again in the same check.
            if let Err(fault) = &answer
                && fault.is_silence()
            {
                known().insert(question.0.clone(), fault.clone());
            }
            Some((question, answer))
        });
        let answers: Vec<_> = answers.buffered(ASKED_MAX).collect().await;
        let answers: Option<Answers> = answers.into_iter().collect();
        answers.filter(|_| is_at_rest())
    }

    /// Adds to the views of a group's runbooks whether they could run.
    pub fn show(&self, name: &GroupName, group: &state::Group, views: &mut [RunbookView]) {
        let memory = self.lock();
        let known = memory.groups.get(name).map(|watched| &watched.known);
        for view in views {
            let told = known.and_then(|known| known.get(&view.name));
            let verdict = told.map(|known| &known.verdict).or_else(|| group.readiness.get(&view.name));
            let left_out = told.map_or_else(Vec::new, |known| known.left_out.clone());
            view.ready =
                verdict.cloned().map(|Verdict { since, readiness }| ReadinessView { readiness, since, left_out });
        }
    }
}

#[cfg(test)]
impl ReadinessCheck {
    /// Checks the group as if it were its turn.
    pub async fn takes_a_turn(&self, name: &GroupName) {
        self.refresh(self.proposer.now());
        self.look(name).await;
    }
}

#[cfg(test)]
mod tests;
