//! Watches the groups with automatic failover: asks all coordinators what they see, and starts the
//! runbook when it is due.
//!
//! No single coordinator's view decides anything. [`baton_engine::failure_detection`] decides
//! whether the condition holds, and the engine decides whether a run may start when it applies the
//! entry. Orders are given only by that run.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use baton_engine::{
    command::{Answer, Command},
    failure_detection::{FailureDetector, Finding, Pace, Question, is_suspected, judge, patience},
    state::{self, Phase},
};
use baton_log::Log;
use baton_model::{
    group::{Automatic, Group, Mode, Policy},
    ids::{ComponentName, GroupName, HostName, MemberName, RunId},
    outcome::Fault,
    plan::Plan,
    time::{Moment, Span},
    view::JudgedView,
};
use baton_platform::{clock::Clock, supervisor::spawn_child};
use tokio::time::Instant;

use super::{Activation, ActivationReason, LeaderTask, Reachability, Sampler, reachability::Survey};
use crate::{
    admission::{Admission, Trigger},
    aside, automatic, definitions,
    proposer::{ProposalError, Proposer},
    replica::Replica,
    sessions::Sessions,
};

/// How often the coordinators are asked what they see, while a group is watched and no failure is in sight.
const LOOK_EVERY: Span = Span(250);
/// After each look there is a pause that lasts as long as the look did, but at most this long. So a
/// component that fails and recovers all the time does not keep all coordinators busy.
const REST_MAX: Duration = Duration::from_millis(50);
/// How long a group waits after a start that was refused. Each further refusal adds the same time,
/// up to six times.
const PUT_OFF_MIN: Span = Span::from_secs(10);
/// How long a group waits while the target of its failover is not ready.
const TARGET_RETRY: Span = Span::from_secs(2);

/// A cheap handle.
#[derive(Clone)]
pub struct AutomaticFailover {
    log: Log<Replica>,
    proposer: Proposer,
    reachability: Reachability,
    sampler: Sampler,
    sessions: Sessions,
    clock: Arc<dyn Clock>,
    /// A host may be out of reach for this long because its agent restarts.
    agent_back: Span,
    memory: Arc<Mutex<Memory>>,
}

/// What is remembered in one leader term.
#[derive(Default)]
struct Memory {
    watched: BTreeMap<GroupName, Watched>,
    /// Groups for which a run is being started.
    acting: BTreeSet<GroupName>,
    /// Runs whose cause is being checked again.
    rechecking: BTreeSet<RunId>,
}

struct Watched {
    revision: u64,
    /// `None` if there is nothing to watch.
    policy: Option<Arc<Watch>>,
    detector: FailureDetector,
    /// What was already recorded about this fault: what an observing policy would do, or why
    /// nothing can be done.
    told: Option<String>,
    /// After a refusal, the start is not tried again before this moment.
    again_at: Moment,
    refused: u32,
}

/// The data that the watch needs, made once for each revision of the group.
struct Watch {
    group: Arc<Group>,
    policy: Policy,
    hosts: BTreeMap<ComponentName, Vec<HostName>>,
}

impl LeaderTask for AutomaticFailover {
    const NAME: &'static str = "automatic failover";
    const INTERVAL: Duration = Duration::from_millis(LOOK_EVERY.0);
    type TermState = Option<Pace>;

    async fn tick(&mut self, activation: Activation, pace: &mut Option<Pace>) -> Duration {
        if activation.reason == ActivationReason::Event {
            *pace = None;
        }
        if !self.refresh() {
            return Self::INTERVAL;
        }
        let begun = Instant::now();
        let wait = self.look(pace.get_or_insert_with(|| Pace::new(LOOK_EVERY))).await;
        let next = Instant::now() + wait.to_std();
        tokio::time::sleep(begun.elapsed().min(REST_MAX)).await;
        next.saturating_duration_since(Instant::now())
    }

    async fn next_event(&mut self) {
        // The agent reports to the other coordinators too, so they know of it now or in a moment.
        self.sessions.alarmed().await;
    }

    fn reset(&mut self, _: Option<u64>) {
        *self.lock() = Memory::default();
    }
}

impl AutomaticFailover {
    pub fn new(
        log: Log<Replica>,
        proposer: Proposer,
        reachability: Reachability,
        sampler: Sampler,
        sessions: Sessions,
        clock: Arc<dyn Clock>,
        agent_back: Span,
    ) -> Self {
        Self { log, proposer, reachability, sampler, sessions, clock, agent_back, memory: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().expect("nothing panics while it holds the memory")
    }

    /// The present moment, from a clock that does not jump.
    fn now(&self) -> Moment {
        Moment(self.clock.monotonic_ms())
    }

    /// Takes over the present groups. Returns whether any of them is watched.
    fn refresh(&self) -> bool {
        let now = self.now();
        let changed: Vec<(GroupName, state::Group)> = {
            let mut memory = self.lock();
            self.log.with(|replica| {
                let groups = &replica.state.groups;
                memory.watched.retain(|name, _| groups.contains_key(name));
                let known = |name: &GroupName| memory.watched.get(name).map(|known| known.revision);
                let changed = groups.iter().filter(|(name, group)| known(name) != Some(group.revision));
                changed.map(|(name, group)| (name.clone(), group.clone())).collect()
            })
        };
        // This happens outside of the locks, so that nothing waits while a thousand groups are read.
        let read = |(name, group): (GroupName, state::Group)| {
            let watch = watch_of(&group).map(Arc::new);
            (name, group, watch)
        };
        let read: Vec<_> =
            if changed.is_empty() { Vec::new() } else { aside::now(|| changed.into_iter().map(read).collect()) };
        let mut memory = self.lock();
        for (name, group, policy) in read {
            let grace = policy.as_ref().map_or(Span(0), |watch| watch.policy.grace);
            let detector = match memory.watched.remove(&name) {
                // Only a fact or a member's condition has changed, so what was seen before still counts.
                Some(known) if known.policy.is_some() && policy.is_some() => known.detector,
                _ => FailureDetector::begin(group.epoch.0, now, grace),
            };
            let fresh =
                Watched { revision: group.revision, policy, detector, told: None, again_at: Moment(0), refused: 0 };
            memory.watched.insert(name, fresh);
        }
        memory.watched.values().any(|watched| watched.policy.is_some())
    }

    /// Looks at every watched group, with one question to each coordinator. Returns the time until the next look.
    async fn look(&self, pace: &mut Pace) -> Span {
        let watched: Vec<(GroupName, Arc<Watch>)> = {
            let memory = self.lock();
            let with = memory.watched.iter();
            with.filter_map(|(name, watched)| Some((name.clone(), watched.policy.clone()?))).collect()
        };
        // The coordinators are not asked if every group is left alone: while a role moves, the move needs
        // the processors.
        let asks = watched.iter().any(|(name, _)| self.stands(name).is_some_and(|(busy, _)| !busy));
        let survey = if asks { self.reachability.survey_soon().await } else { Survey::default() };
        let voices = survey.voices();
        let (mut due_in, mut suspected): (Option<Span>, bool) = (None, false);
        for (name, watch) in watched {
            let question = Question {
                group: &name,
                condition: &watch.policy.condition,
                hosts: &watch.hosts,
                coordinators: survey.coordinators,
            };
            let verdict = judge(&question, &voices);
            let policy = &watch.policy;
            let holds_for = if verdict.is_some() {
                patience(&question, &voices, policy.holds_for, self.agent_back)
            } else {
                policy.holds_for
            };
            let Some((busy, epoch)) = self.stands(&name) else { continue };
            suspected |= !busy && verdict.is_none() && is_suspected(&question, &voices);
            let now = self.now();
            let finding = {
                let mut memory = self.lock();
                let Some(watched) = memory.watched.get_mut(&name) else { continue };
                let healthy = verdict.is_none();
                let finding = watched.detector.look(epoch, now, verdict, busy, holds_for, policy.grace);
                if healthy || busy {
                    (watched.told, watched.again_at, watched.refused) = (None, Moment(0), 0);
                }
                if now < watched.again_at { Finding::Quiet } else { finding }
            };
            if let Finding::Holds { since, .. } = &finding {
                let left = Span(holds_for.0.saturating_sub(now.since(*since).0));
                due_in = Some(due_in.map_or(left, |due_in| due_in.min(left)));
            }
            if let Finding::Due { since, what } = finding
                && self.lock().acting.insert(name.clone())
            {
                // This runs outside of the loop, so that a slow host of one group does not hold up the others.
                let automatic_failover = self.clone();
                let held = now.since(since);
                spawn_child(async move {
                    automatic_failover.act(&name, &watch, &what, held).await;
                    automatic_failover.lock().acting.remove(&name);
                });
            }
        }
        pace.next(due_in, suspected)
    }

    /// Whether the group is left alone, because a run is open or automatic failover may not act, and its epoch.
    fn stands(&self, name: &GroupName) -> Option<(bool, u64)> {
        self.log.with(|replica| {
            let group = replica.state.groups.get(name)?;
            Some((is_left_alone(group), group.epoch.0))
        })
    }

    /// The condition has held for long enough. Starts the runbook, or records what would have been done.
    async fn act(&self, name: &GroupName, watch: &Watch, what: &str, held: Span) {
        let evidence = format!("{what}, for {held}");
        if watch.policy.mode != Mode::On {
            let now = self.proposer.now();
            let group = self.log.with(|replica| replica.state.groups.get(name).cloned());
            let refusal = |plan: &Plan| self.admission().check_cached(plan, Trigger::Automatic).first_blocker();
            let hindrance = aside::now(|| automatic::hindrance(&group?, &watch.group, &watch.policy, refusal, now));
            self.put_off(name);
            let what = automatic::observed(&watch.policy, &evidence, hindrance.as_deref());
            return self.tell_once(name, hindrance.as_deref().unwrap_or("observed"), what).await;
        }
        let mut waits_for_target = false;
        let started = match self.plan(name, watch, &evidence) {
            Ok(plan) => match self.admission().check_start(&plan, Trigger::Automatic).await {
                decision if decision.blockers.is_empty() => self.start(plan, &evidence).await,
                decision => {
                    waits_for_target = decision.unready_target.is_some();
                    Err(decision.first_blocker())
                }
            },
            Err(fault) => Err(Some(fault)),
        };
        match started {
            Ok(run) => tracing::warn!(%run, group = %name, "started by itself: {evidence}"),
            // There was no answer, or this node no longer leads. The next look finds the same fault.
            Err(None) => {}
            Err(Some(fault)) => {
                match waits_for_target {
                    true => self.retry_soon(name),
                    false => self.put_off(name),
                }
                let what = format!("{}: {fault} ({evidence})", JudgedView::COULD_NOT);
                self.tell_once(name, &fault.code, what).await
            }
        }
    }

    fn plan(&self, name: &GroupName, watch: &Watch, evidence: &str) -> Result<Plan, Fault> {
        let now = self.proposer.now();
        let group = self.log.with(|replica| replica.state.groups.get(name).cloned()).ok_or_else(|| gone(name))?;
        aside::now(|| automatic::plan(&group, &watch.group, &watch.policy, evidence, now))
    }

    fn admission(&self) -> Admission<'_> {
        Admission { log: &self.log, sampler: &self.sampler, sessions: &self.sessions }
    }

    /// Checks again shortly, so that the failover starts as soon as its target is ready.
    fn retry_soon(&self, name: &GroupName) {
        let again_at = self.now().plus(TARGET_RETRY);
        if let Some(watched) = self.lock().watched.get_mut(name) {
            watched.again_at = again_at;
        }
    }

    async fn start(&self, plan: Plan, evidence: &str) -> Result<RunId, Option<Fault>> {
        let command = Command::StartRun {
            digest: plan.digest(),
            plan: Box::new(plan),
            acceptance: None,
            cause: Some(evidence.to_owned()),
        };
        match self.proposer.propose(self.proposer.itself(), evidence, None, command).await {
            Ok(Answer::Started { run }) => Ok(run),
            Ok(_) => Err(None),
            Err(ProposalError::Refused(fault)) => Err(Some(fault)),
            Err(error) => {
                tracing::debug!(%error, "a run was not started");
                Err(None)
            }
        }
    }

    /// Delays the next attempt, because a plan is a large entry and would be refused again. The
    /// delay ends with the cooldown at the latest.
    fn put_off(&self, name: &GroupName) {
        let now = self.now();
        let stamp = self.proposer.now();
        let cools = self.log.with(|replica| {
            let group = replica.state.groups.get(name)?;
            group.automatic.cools(group.definition.automatic.as_ref()?.cooldown, stamp)
        });
        if let Some(watched) = self.lock().watched.get_mut(name) {
            watched.refused = (watched.refused + u32::from(cools.is_none())).min(6);
            let wait = cools.unwrap_or(Span(PUT_OFF_MIN.0 * u64::from(watched.refused)));
            watched.again_at = now.plus(wait);
        }
    }

    /// Records this in the log once for each fault, so that a policy which observes for a week does
    /// not fill it.
    async fn tell_once(&self, name: &GroupName, kind: &str, what: String) {
        {
            let mut memory = self.lock();
            let Some(watched) = memory.watched.get_mut(name) else { return };
            if watched.told.as_deref() == Some(kind) {
                return;
            }
            watched.told = Some(kind.to_owned());
        }
        tracing::warn!(group = %name, "{what}");
        let command = Command::RecordJudgement { group: name.clone(), what };
        if let Err(error) = self.proposer.propose(self.proposer.itself(), "", None, command).await {
            tracing::debug!(%error, "a judgement was not recorded");
            if let Some(watched) = self.lock().watched.get_mut(name) {
                watched.told = None;
            }
        }
    }

    /// An automatic run is committed. Its cause is checked again before it may act.
    pub fn recheck(&self, run: &RunId) {
        if !self.lock().rechecking.insert(run.clone()) {
            return;
        }
        let (automatic_failover, run) = (self.clone(), run.clone());
        spawn_child(async move {
            automatic_failover.judge_again(&run).await;
            automatic_failover.lock().rechecking.remove(&run);
        });
    }

    async fn judge_again(&self, run: &RunId) {
        let survey = self.reachability.survey_soon().await;
        let Some((cause, checking, group)) = self.log.with(|replica| {
            let open = replica.state.runs.get(run)?;
            let group = replica.state.groups.get(&run.group)?.clone();
            Some((open.cause.clone(), open.phase == Phase::Checking, group))
        }) else {
            return;
        };
        let watch = watch_of(&group);
        // It is too early to tell: a majority that did not answer has not said that all is well.
        if !checking || survey.answers.len() <= survey.coordinators / 2 {
            return;
        }
        let verdict = watch.as_ref().and_then(|watch| {
            let question = Question {
                group: &run.group,
                condition: &watch.policy.condition,
                hosts: &watch.hosts,
                coordinators: survey.coordinators,
            };
            judge(&question, &survey.voices())
        });
        let command = match verdict {
            Some(evidence) => Command::ConfirmCause { run: run.clone(), evidence },
            None => {
                let why = format!("it is not so any more: {}", cause.unwrap_or_default());
                Command::CallOffRun { run: run.clone(), why }
            }
        };
        if let Err(error) = self.proposer.propose(self.proposer.itself(), "", None, command).await {
            tracing::debug!(%run, %error, "what was looked at again is looked at once more");
        }
    }
}

/// Whether automatic failover does not act now. If nobody has confirmed the primary since the cluster
/// began anew, its failure does not count yet: a failover would follow right after the confirmation.
fn is_left_alone(group: &state::Group) -> bool {
    let automatic = &group.automatic;
    let is_stopped = automatic.paused.is_some() || automatic.limited.is_some();
    is_stopped || group.open_run.is_some() || group.unsettled.is_some()
}

/// What to watch in a group, if anything.
fn watch_of(group: &state::Group) -> Option<Watch> {
    let definition = definitions::group_of(group).ok()?;
    let Some(Automatic::Policy(policy)) = definition.automatic.clone() else { return None };
    if policy.mode == Mode::Off {
        return None;
    }
    // The policy moves the role to `to`. If that member is primary already, there is nothing to
    // watch, and "baton status" says so.
    let to: Option<&MemberName> = policy.to.as_ref();
    if to.is_some_and(|to| *to == group.primary) {
        return None;
    }
    let hosts = baton_planner::assign::hosts_of_components(&definition, &group.primary);
    Some(Watch { group: definition, policy, hosts })
}

fn gone(name: &GroupName) -> Fault {
    Fault::new("BTN-0110", format!("there is no group {name}."), "")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definitions::tests::{UNFENCED, stored};

    #[test]
    fn a_primary_that_nobody_has_confirmed_does_not_fail_yet() {
        let (_, mut group) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        assert!(!is_left_alone(&group));
        group.unsettled = Some(Moment(1));
        assert!(is_left_alone(&group));
    }
}
