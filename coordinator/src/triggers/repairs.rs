//! Starts a group's repairs when their conditions have held long enough, and ends those whose host is lost.
//!
//! The engine enforces priorities and rate limits when it applies the start, so they survive a change of leader.

mod attempt;
pub mod auto_start;
mod catch_up;
mod cause;
mod conditions;
mod stuck_runs;
mod needed;
mod write_outage;

pub use needed::NeededRepairs;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use baton_engine::state::{self, Arbitration, OpenRunClass, RepairHistory, RepairTarget};
use baton_log::RaftLog;
use baton_model::{
    expression::Expression,
    group::{AutomaticFailoverSetting, FailoverPolicy, FailoverPolicyMode, Group, RepairDefinition},
    ids::{GroupName, HostName, RunId},
};
use baton_platform::supervisor::spawn_child;
use tokio::{
    sync::oneshot::{self, error::TryRecvError},
    time::Instant,
};

use self::conditions::GroupObservations;
use crate::{
    agents::{sessions::AgentSessionRegistry, silence},
    leader_task::{LeaderTask, LeaderTaskActivation},
    monitoring::sampler::HostStatusSampler,
    peers::reachability::{ReachabilityPoller, ReachabilitySnapshot},
    proposer::RaftProposer,
    state::{definitions, replica::StateReplica},
};

/// The interval between evaluations while any group has repairs.
const EVALUATION_INTERVAL: Duration = Duration::from_millis(200);
/// How long a repair that was refused waits before it is tried again.
const REFUSAL_DELAY: Duration = Duration::from_secs(5);
/// How long a run waits for a host that a majority cannot reach. An agent that restarts is back sooner.
const LOST_HOST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a hook may keep running while the new primary cannot commit or is silent. The hook may be restarting it.
const HOOK_OUTAGE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub struct RepairMonitor {
    pub log: RaftLog<StateReplica>,
    pub proposer: RaftProposer,
    pub reachability: ReachabilityPoller,
    pub sampler: HostStatusSampler,
    pub sessions: AgentSessionRegistry,
    pub needed: NeededRepairs,
}

/// What this leader remembers about one group.
#[derive(Default)]
pub struct GroupRepairState {
    /// When each condition that holds now began to hold.
    holding: BTreeMap<RepairTarget, Instant>,
    /// The repairs whose refusal is in the log already, each with the time of its next attempt.
    refused: BTreeMap<RepairTarget, Instant>,
    /// Since when each host has been unreachable.
    unreachable: BTreeMap<HostName, Instant>,
    /// Since when the unfinished run has been in its hook during an outage.
    hook_outage: BTreeMap<RunId, Instant>,
    /// The proposal in flight. It yields the repair if that was refused.
    attempt: Option<oneshot::Receiver<Option<RepairTarget>>>,
    /// The repair that this proposal starts, if any.
    starting: Option<RepairTarget>,
}

impl LeaderTask for RepairMonitor {
    const NAME: &'static str = "repairs";
    const INTERVAL: Duration = Duration::from_secs(1);
    type TermState = BTreeMap<GroupName, GroupRepairState>;

    async fn tick(&mut self, _: LeaderTaskActivation, groups: &mut Self::TermState) -> Duration {
        let candidates: Vec<state::Group> = self.log.with(|replica| {
            // Most groups have no repairs, and their files need not be parsed to tell.
            let groups = replica.state.groups.values();
            groups.filter(|group| group.definition.source.text.contains("repairs")).cloned().collect()
        });
        let monitored: Vec<(state::Group, Arc<Group>)> = candidates
            .into_iter()
            .filter_map(|group| {
                let definition = definitions::group_of(&group).ok()?;
                active_policy(&definition)?;
                (group.automatic.paused.is_none() && group.unsettled.is_none() && group.emergency.is_empty())
                    .then_some((group, definition))
            })
            .collect();
        groups.retain(|name, _| monitored.iter().any(|(_, definition)| definition.name == *name));
        if monitored.is_empty() {
            return Self::INTERVAL;
        }
        let survey = self.reachability.quick_snapshot().await;
        for (group, definition) in monitored {
            let memory = groups.entry(definition.name.clone()).or_default();
            match memory.attempt.as_mut().map(oneshot::Receiver::try_recv) {
                None | Some(Err(TryRecvError::Empty)) => {}
                Some(refused) => {
                    memory.attempt = None;
                    match (refused.ok().flatten(), memory.starting.take()) {
                        (Some(repair), _) => memory.refused.insert(repair, Instant::now() + REFUSAL_DELAY),
                        // A short run may have ended already, without any evaluation having seen it open.
                        (None, Some(started)) => memory.holding.remove(&started),
                        (None, None) => None,
                    };
                }
            }
            self.check_group(group, definition, &survey, memory);
        }
        EVALUATION_INTERVAL
    }
}

fn active_policy(definition: &Group) -> Option<&FailoverPolicy> {
    match definition.automatic.as_ref()? {
        AutomaticFailoverSetting::Policy(policy) => {
            Some(policy).filter(|policy| policy.mode != FailoverPolicyMode::Off && !policy.repairs.is_empty())
        }
        AutomaticFailoverSetting::ManualOnly(_) => None,
    }
}

/// Runs a proposal in the background, so that a slow host in one group does not delay the other groups.
fn spawn_attempt(
    attempt: impl Future<Output = Option<RepairTarget>> + Send + 'static,
) -> oneshot::Receiver<Option<RepairTarget>> {
    let (sender, receiver) = oneshot::channel();
    // The receiver is gone if the leader term has ended, and nothing needs the result then.
    spawn_child(async move { drop(sender.send(attempt.await)) });
    receiver
}

/// Keeps the start times of the keys that are still `current`, and starts the others now.
fn track<K: Ord>(since: &mut BTreeMap<K, Instant>, current: impl IntoIterator<Item = K>) {
    let now = Instant::now();
    let with_start = |key| {
        let start = since.get(&key).copied().unwrap_or(now);
        (key, start)
    };
    *since = current.into_iter().map(with_start).collect();
}

impl RepairMonitor {
    fn check_group(
        &self,
        group: state::Group,
        definition: Arc<Group>,
        survey: &ReachabilitySnapshot,
        memory: &mut GroupRepairState,
    ) {
        let (name, Some(policy)) = (&definition.name, active_policy(&definition)) else { return };
        track(
            &mut memory.unreachable,
            definition.all_hosts().filter(|host| survey.unreachable(host).is_some()).cloned(),
        );
        let (open_run, open_repair) =
            self.log.with(|replica| (replica.state.open_run_class(name), replica.state.open_repair(name)));
        let is_busy = open_run.is_some_and(OpenRunClass::has_control);
        let gives_way = open_run == Some(OpenRunClass::YieldsInOutage);
        let catch_up =
            catch_up::find(&group, |host| silence::is_responsive(&group, &self.sessions, host)).filter(|_| !gives_way);
        let rule_of =
            |repair: &RepairTarget| policy.repairs.get(&repair.name).or(catch_up.as_ref().map(|(_, rule)| rule));
        // While clients can commit, leave such a run to the operator, who may want to retry or finish it.
        let mut holding = if is_busy || (gives_way && !self.can_end_write_outage(name, &group)) {
            BTreeSet::new()
        } else {
            let catch_up = catch_up.as_ref().map(|(repair, _)| repair);
            let holding = self.evaluate(&group, &definition, policy, survey, open_repair.as_ref(), catch_up);
            self.needed.record(name, holding.iter().chain(&open_repair).cloned().collect());
            holding
        };
        // A repair starts again only if its condition still holds for the whole delay after the run.
        holding.retain(|repair| Some(repair) != open_repair.as_ref());
        memory.refused.retain(|repair, _| holding.contains(repair));
        track(&mut memory.holding, holding);
        track(&mut memory.hook_outage, self.find_hook_in_outage(name, &group));
        if memory.attempt.is_some() {
            return;
        }

        let now = self.proposer.now();
        let is_lost =
            |host: &HostName| memory.unreachable.get(host).is_some_and(|at| at.elapsed() >= LOST_HOST_TIMEOUT);
        let overdue = memory.hook_outage.iter().find(|(_, since)| since.elapsed() >= HOOK_OUTAGE_TIMEOUT);
        let ending = self.log.with(|replica| stuck_runs::end_wait(&replica.state, name, is_lost, now));
        if let Some(command) = ending.or_else(|| overdue.map(|(run, _)| stuck_runs::end_hook(run.clone()))) {
            let proposer = self.proposer.clone();
            memory.attempt = Some(spawn_attempt(async move {
                if let Err(error) = proposer.propose(proposer.local_actor(), "", None, command).await {
                    tracing::debug!(%error, "failed to end a stuck run; will retry");
                }
                None
            }));
            return;
        }

        let priority = |repair: &RepairTarget| rule_of(repair).map(|rule| rule.priority);
        let must_wait = |repair| {
            self.log.with(|replica| replica.state.arbitrate_repair(name, repair, now)) == Some(Arbitration::Wait)
        };
        let is_backoff_over = |history: &RepairHistory, rule: &RepairDefinition| {
            history.delayed_until(rule.rate_limit, now).is_none()
                || history.delayed_in_outage_until(rule.rate_limit, now).is_none()
                    && self.has_write_outage(name, &group)
        };
        let due = memory.holding.iter().filter(|(repair, since)| {
            let Some(rule) = rule_of(repair) else { return false };
            let history = group.repair_history(repair);
            since.elapsed() >= rule.holds_for.to_std()
                && !must_wait(*repair)
                && history.is_none_or(|history| is_backoff_over(history, rule))
                && memory.refused.get(*repair).is_none_or(|retry| *retry <= Instant::now())
        });
        let Some((repair, _)) = due.min_by_key(|(repair, _)| Reverse(priority(repair))) else { return };
        let Some(rule) = rule_of(repair).cloned() else { return };
        // The condition of a built-in repair is in words already.
        let cause = match policy.repairs.contains_key(&repair.name) {
            true => {
                let observations = self.observe(&group, &definition, policy, survey);
                cause::describe(
                    &rule.when,
                    &observations.scope(&repair.member, self.log.with(|replica| replica.state.level)),
                )
            }
            false => rule.when.clone(),
        };
        let (monitor, repair, is_recorded) = (self.clone(), repair.clone(), memory.refused.contains_key(repair));
        memory.starting = Some(repair.clone());
        memory.attempt = Some(spawn_attempt(async move {
            let refusal = monitor.start(&group, &definition, &repair, &rule, &cause).await.err()?;
            if !is_recorded {
                monitor.record_decision(&definition.name, refusal).await;
            }
            Some(repair)
        }));
    }

    fn observe<'a>(
        &'a self,
        group: &'a state::Group,
        definition: &'a Group,
        policy: &'a FailoverPolicy,
        survey: &'a ReachabilitySnapshot,
    ) -> GroupObservations<'a> {
        GroupObservations::new(group, definition, policy, survey, &self.sampler, &self.sessions, self.proposer.now())
    }

    /// Returns the repairs whose condition holds now. A condition that reads an unknown value does not hold.
    fn evaluate(
        &self,
        group: &state::Group,
        definition: &Group,
        policy: &FailoverPolicy,
        survey: &ReachabilitySnapshot,
        open_repair: Option<&RepairTarget>,
        catch_up: Option<&RepairTarget>,
    ) -> BTreeSet<RepairTarget> {
        let observations =
            self.observe(group, definition, policy, survey).ignoring_standby(open_repair.map(|repair| &repair.member));
        // Owed steps send clients to the primary.
        let mut holding = BTreeSet::from_iter(catch_up.filter(|_| observations.is_primary_up()).cloned());
        let (level, drained) =
            self.log.with(|replica| (replica.state.level, replica.state.drained_members(&definition.name)));
        // Another attempt to rejoin such a member would be refused too. It must still be detached first.
        let awaits_operator = |member| group.has_refused_discard(member) && group.standings.contains_key(member);
        let members =
            definition.members.keys().filter(|member| !drained.contains(*member) && !awaits_operator(*member));
        for member in members.filter(|member| !observations.may_contradict_file(member)) {
            let scope = observations.scope(member, level);
            let holds = |rule: &RepairDefinition| {
                matches!(Expression::parse(&rule.when).and_then(|condition| condition.holds(&scope)), Ok(true))
            };
            let names = policy.repairs.iter().filter(|(_, rule)| holds(rule)).map(|(name, _)| name);
            holding.extend(names.map(|name| RepairTarget { name: name.clone(), member: member.clone() }));
        }
        holding
    }
}
