//! The leader task that starts automatic failovers and repairs. It has no rules of its own: it polls the coordinators,
//! passes each group's snapshot to [`assess`] and [`decide`], and does what the decision says.
//!
//! A tick never waits. Polls, requests to hosts and proposals run as child tasks, so a slow host or a lost coordinator
//! delays nothing but what depends on its response.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use baton_decision::{
    GroupHealth, GroupSnapshot, NextStep, ProposalOutcome, assess, decide, definitions,
    evidence::{Evidence, EvidenceRequest, GatheredEvidence},
    failover::suspect_after,
    repairs::auto_start::awaits_start,
};
use baton_model::{
    assignment::ComponentHealth,
    group::FailoverPolicyMode,
    ids::{GroupName, HostName},
    time::Moment,
};
use baton_platform::supervisor::spawn_child;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::{
    blocking,
    leader_task::{LeaderTask, LeaderTaskActivation},
    peers::reachability::ReachabilitySnapshot,
    state::changes::outdated_groups,
};

mod gather;
mod logins;
mod poll_schedule;
mod propose;
mod recheck;
mod silent_hosts;

pub use gather::GroupObserver;
use poll_schedule::{POLL_INTERVAL, PollSchedule};

const ASSESSMENTS_PER_TICK: usize = 16;

/// The health of each group as the leader last assessed it, for the status. Clones share state.
pub type AssessedGroups = Arc<Mutex<BTreeMap<GroupName, GroupHealth>>>;

pub struct DecisionTask {
    observer: GroupObserver,
    assessed: AssessedGroups,
    term: LeaderTerm,
}

/// What the task knows in one leader term. A child task of an earlier term finds its channel closed.
struct LeaderTerm {
    groups: BTreeMap<GroupName, WatchedGroup>,
    survey: ReachabilitySnapshot,
    /// The groups that have not seen `survey` yet, the most urgent last.
    to_assess: Vec<GroupName>,
    poll: PollSchedule,
    sender: mpsc::UnboundedSender<Completion>,
    receiver: mpsc::UnboundedReceiver<Completion>,
    completed: Vec<Completion>,
    /// Numbers the requests for evidence.
    requests: u64,
}

/// The result of a child task.
enum Completion {
    Poll(Box<ReachabilitySnapshot>),
    Evidence { group: GroupName, request: EvidenceRequest, number: u64, evidence: Evidence },
    Proposal { snapshot: Arc<GroupSnapshot>, step: NextStep, outcome: ProposalOutcome },
}

#[derive(Default)]
struct WatchedGroup {
    revision: u64,
    schedule: AssessmentSchedule,
    hosts: BTreeSet<HostName>,
    /// The index of the group's last change, as of its last assessment.
    assessed_index: u64,
    health: GroupHealth,
    evidence: GatheredEvidence,
    pending: BTreeMap<EvidenceRequest, u64>,
    is_proposing: bool,
    /// When the next decision is due, even if no poll has completed by then.
    wake: Option<Moment>,
}

/// When a quiet group is assessed. There may be a thousand groups, and a snapshot copies a group's state.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum AssessmentSchedule {
    /// It has no policy, so only `auto-start` applies.
    #[default]
    AfterStop,
    /// After a change, and while a probe fails or a host is unreachable.
    AfterChange,
    /// It has repairs, or watches the primary's heartbeats.
    Always,
}

impl LeaderTask for DecisionTask {
    const NAME: &'static str = "automatic failover and repairs";
    const INTERVAL: Duration = Duration::from_millis(POLL_INTERVAL.0);
    // The previous leader may have died with the primary's host.
    const WAKES_ON_ELECTION: bool = true;
    type TermState = ();

    async fn tick(&mut self, _: LeaderTaskActivation, _: &mut ()) -> Duration {
        self.sync_groups();
        if self.apply_completions() {
            self.term.to_assess = self.find_groups_to_assess();
        }

        // A group that is in the middle of a failover must not wait for a thousand others.
        let clock = self.observer.clock();
        let batch = self.term.to_assess.split_off(self.term.to_assess.len().saturating_sub(ASSESSMENTS_PER_TICK));
        let due = self.term.groups.iter().filter(|(name, group)| {
            !group.is_proposing && group.wake.is_some_and(|wake| wake <= clock) && !batch.contains(name)
        });
        for name in Vec::from_iter(due.map(|(name, _)| name.clone())) {
            self.advance(&name, false);
            tokio::task::coop::consume_budget().await;
        }
        batch.iter().rev().for_each(|name| self.advance(name, true));
        if !self.term.to_assess.is_empty() {
            return Duration::ZERO;
        }

        self.schedule_poll();
        let LeaderTerm { groups, poll, .. } = &self.term;
        let wakes = groups.values().filter(|group| !group.is_proposing).filter_map(|group| group.wake);
        let next = wakes.chain(poll.next_time()).min();
        next.map_or(Self::INTERVAL, |next| next.since(self.observer.clock()).to_std().min(Self::INTERVAL))
    }

    async fn next_event(&mut self) {
        tokio::select! {
            biased;
            Some(completion) = self.term.receiver.recv() => self.term.completed.push(completion),
            // The other coordinators receive the same report at about the same time.
            () = self.observer.sessions().wait_for_component_failure() => self.term.poll.note_component_failure(),
        }
    }

    fn tick_as_follower(&mut self) {
        // If the leader is lost with a primary's host, its successor must be elected in time to check that host.
        let shortest = self.observer.log().with(|replica| {
            let rules = replica.state.groups.values().filter_map(|group| group.definition.replication.as_ref());
            rules.filter_map(|rule| rule.unreachable_after).min()
        });
        self.observer.log().set_leader_timeout(shortest.map(|timeout| suspect_after(timeout).to_std()));
    }

    fn reset(&mut self, _: Option<u64>) {
        self.term = LeaderTerm::new();
        self.assessed.lock().clear();
    }
}

impl LeaderTerm {
    fn new() -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        Self {
            groups: BTreeMap::new(),
            survey: ReachabilitySnapshot::default(),
            to_assess: Vec::new(),
            poll: PollSchedule::new(),
            sender,
            receiver,
            completed: Vec::new(),
            requests: 0,
        }
    }
}

fn spawn(sender: &mpsc::UnboundedSender<Completion>, work: impl Future<Output = Completion> + Send + 'static) {
    let sender = sender.clone();
    // The receiver is gone if the leader term has ended, and nothing needs the result then.
    spawn_child(async move { drop(sender.send(work.await)) });
}

impl DecisionTask {
    pub fn new(observer: GroupObserver, assessed: AssessedGroups) -> Self {
        Self { observer, assessed, term: LeaderTerm::new() }
    }

    fn sync_groups(&mut self) {
        let (groups, clock) = (&mut self.term.groups, self.observer.clock());
        let changed =
            self.observer.log().with(|replica| outdated_groups(groups, &replica.state.groups, |own| own.revision));
        if changed.is_empty() {
            return;
        }

        // This parses the group files. Status has a warning for one that does not parse.
        blocking::run_now(|| {
            for (name, group) in changed {
                let definition = definitions::group_of(&group).ok();
                let policy = definition.as_ref().and_then(|definition| definition.failover_policy());
                let schedule = match policy.filter(|policy| policy.mode != FailoverPolicyMode::Off) {
                    None => AssessmentSchedule::AfterStop,
                    Some(policy) if policy.repairs.is_empty() && policy.unreachable_after.is_none() => {
                        AssessmentSchedule::AfterChange
                    }
                    Some(_) => AssessmentSchedule::Always,
                };

                if !groups.contains_key(&name) {
                    // A removed group may have had this name.
                    self.assessed.lock().remove(&name);
                }
                let watched = groups.entry(name).or_default();
                if watched.schedule == AssessmentSchedule::AfterStop && schedule != AssessmentSchedule::AfterStop {
                    watched.health = GroupHealth::watched_since(clock);
                }
                (watched.revision, watched.schedule) = (group.revision, schedule);
                watched.hosts.clone_from(&group.definition.hosts);
                watched.wake = (schedule == AssessmentSchedule::Always).then_some(clock);
            }
        });
    }

    /// Returns whether a poll has completed.
    fn apply_completions(&mut self) -> bool {
        let LeaderTerm { groups, survey, poll, receiver, completed, .. } = &mut self.term;
        let (clock, mut has_polled) = (self.observer.clock(), false);

        for completion in completed.drain(..).chain(std::iter::from_fn(|| receiver.try_recv().ok())) {
            match completion {
                Completion::Poll(result) => {
                    (*survey, has_polled) = (*result, true);
                    poll.note_responses(clock);
                }
                Completion::Evidence { group, request, number, evidence } => {
                    let Some(watched) = groups.get_mut(&group) else { continue };
                    if watched.pending.get(&request) == Some(&number) {
                        watched.pending.remove(&request);
                        watched.evidence.insert(request, evidence);
                        watched.wake = Some(clock);
                    }
                }
                Completion::Proposal { snapshot, step, outcome } => {
                    let Some(watched) = groups.get_mut(snapshot.name()) else { continue };
                    watched.health.record_outcome(&snapshot, step, outcome, clock);
                    watched.is_proposing = false;
                    self.assessed.lock().insert(snapshot.name().clone(), watched.health.clone());
                }
            }
        }
        has_polled
    }

    fn find_groups_to_assess(&mut self) -> Vec<GroupName> {
        let LeaderTerm { groups, survey, .. } = &mut self.term;
        let own_probes = self.observer.sessions().observations();
        let stopped = own_probes.values().flatten().filter(|probe| awaits_start(probe));
        let probes = survey.observations.values().flat_map(BTreeMap::values).flatten();
        let failing = probes.filter(|probe| probe.health == ComponentHealth::Failed);
        let stopped = BTreeSet::from_iter(stopped.map(|probe| &probe.group));
        let failing = BTreeSet::from_iter(failing.map(|probe| &probe.group));

        let mut selected: Vec<(bool, GroupName)> = self.observer.log().with(|replica| {
            let selected = groups.iter_mut().filter_map(|(name, group)| {
                let index = replica.last_change_index(name);
                let has_changed = std::mem::replace(&mut group.assessed_index, index) != index;
                let is_failing = failing.contains(name)
                    || survey.connected_hosts.values().any(|reached| !group.hosts.is_subset(reached));
                let needs_assessment = match group.schedule {
                    AssessmentSchedule::AfterStop => false,
                    AssessmentSchedule::AfterChange => has_changed || is_failing,
                    AssessmentSchedule::Always => true,
                };
                let is_active = stopped.contains(name) || !group.health.is_quiet();
                (needs_assessment || is_active).then(|| (is_failing || is_active, name.clone()))
            });
            selected.collect()
        });
        selected.sort();
        selected.into_iter().map(|(_, name)| name).collect()
    }

    /// Takes one group's next step.
    fn advance(&mut self, name: &GroupName, has_polled: bool) {
        let LeaderTerm { groups, survey, poll, sender, requests, .. } = &mut self.term;
        let Some(watched) = groups.get_mut(name) else { return };
        let Some(snapshot) = self.observer.snapshot(name, survey).map(Arc::new) else {
            watched.wake = None;
            return;
        };

        if has_polled {
            watched.health = assess(&snapshot, std::mem::take(&mut watched.health));
            self.assessed.lock().insert(name.clone(), watched.health.clone());
        }
        if watched.is_proposing {
            return;
        }

        let decision = decide(&snapshot, &watched.health, &watched.evidence);
        watched.wake = decision.wake;
        decision.poll_at.into_iter().for_each(|time| poll.request(time));
        watched.evidence.retain(|request, _| decision.needs(request));
        watched.pending.retain(|request, _| decision.needs(request));

        for rejection in decision.rejected {
            tracing::debug!(group = %name, ?rejection, "not starting a run");
            let retry_at = watched.health.record_rejection(rejection, snapshot.clock);
            watched.wake = Some(watched.wake.map_or(retry_at, |wake| wake.min(retry_at)));
        }

        for request in decision.requests {
            if watched.pending.contains_key(&request) {
                continue;
            }
            *requests += 1;
            watched.pending.insert(request.clone(), *requests);
            let (observer, snapshot, number) = (self.observer.clone(), snapshot.clone(), *requests);
            let failure = decision.failure.clone();
            spawn(sender, async move {
                let evidence = observer.gather(&snapshot, &request, failure.as_ref()).await;
                Completion::Evidence { group: snapshot.name().clone(), request, number, evidence }
            });
        }

        if let Some(step) = decision.step {
            watched.is_proposing = true;
            let proposer = self.observer.proposer.clone();
            spawn(sender, async move {
                let outcome = propose::propose(&proposer, &snapshot, &step).await;
                Completion::Proposal { snapshot, step, outcome }
            });
        }
    }

    fn schedule_poll(&mut self) {
        let LeaderTerm { groups, poll, sender, .. } = &mut self.term;
        poll.note_assessed(|| groups.values().any(|group| group.health.is_suspected()));
        if !poll.begin(self.observer.clock()) {
            return;
        }

        let needs_peers = groups.values().any(|group| group.schedule != AssessmentSchedule::AfterStop);
        let reachability = self.observer.reachability.clone();
        spawn(sender, async move {
            let survey =
                if needs_peers { reachability.quick_snapshot().await } else { ReachabilitySnapshot::default() };
            Completion::Poll(Box::new(survey))
        });
    }
}
