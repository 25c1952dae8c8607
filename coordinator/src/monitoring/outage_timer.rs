//! Measures the downtime of a failover or switchover: from the last successful health check on the old primary to the
//! first on the new primary. A planned run of a group with a `replication` section measures its own instead.
//!
//! Every coordinator measures, so that a new leader also knows when the old primary was last healthy. Only the leader
//! records the result.
//!
//! The result is an upper bound, for two reasons. It includes the interval between health checks, and an unreachable
//! host counts as down from its last heartbeat.
//!
//! The run corrects the health checks at both ends. A planned run of a healthy primary is charged from its first change
//! at the earliest. The new primary serves only once it is promoted, although a standby may pass the same check.

use std::{collections::BTreeMap, time::Duration};

use baton_engine::{
    command::LogCommand,
    progress::measures_downtime,
    state::{ReplicatedState, Run, run::StepStatus},
};
use baton_log::RaftLog;
use baton_model::{
    action::ReplicaOperation::{ForcePromote, Promote},
    assignment::ComponentHealth,
    group::Group,
    ids::{ComponentName, Epoch, GroupName, HostName, MemberName},
    outage::Outage,
    plan::{PlanStep, RunbookKind},
    time::{Moment, TimeSpan},
};
use baton_planner::assign::hosts_of_components;

use crate::{
    agents::sessions::AgentSessionRegistry,
    blocking,
    leader_task::{LeaderTask, LeaderTaskActivation},
    proposer::RaftProposer,
    state::{changes::outdated_groups, definitions, replica::StateReplica},
};

const TICK_INTERVAL: Duration = Duration::from_millis(500);

pub struct OutageTimer {
    log: RaftLog<StateReplica>,
    proposer: RaftProposer,
    sessions: AgentSessionRegistry,
    groups: BTreeMap<GroupName, GroupOutageState>,
}

struct GroupOutageState {
    revision: u64,
    /// `None` if no component indicates whether the group is serving.
    component: Option<ComponentForMeasuringDowntime>,
    healthy: PrimaryUptimeByEpoch,
}

/// The component whose health determines the downtime, and its hosts.
struct ComponentForMeasuringDowntime {
    served_by: ComponentName,
    hosts: BTreeMap<MemberName, Vec<HostName>>,
    /// The maximum time between two health checks of a healthy component.
    max_probe_gap: TimeSpan,
}

/// The time spans during which the primary was healthy, for the current and the previous epoch.
#[derive(Debug, Default)]
struct PrimaryUptimeByEpoch(BTreeMap<Epoch, HealthyInterval>);

#[derive(Debug)]
struct HealthyInterval {
    first: Moment,
    last: Moment,
    /// When the primary was first seen unhealthy after `last`.
    failed: Option<Moment>,
}

impl HealthyInterval {
    /// The earliest time at which the primary can have stopped serving. `planned_stop` is that of a planned run.
    fn earliest_end(&self, planned_stop: Option<Moment>) -> Moment {
        let stop = planned_stop.filter(|stop| self.failed.is_none_or(|failed| failed >= *stop));
        stop.map_or(self.last, |stop| stop.max(self.last))
    }
}

impl LeaderTask for OutageTimer {
    const NAME: &'static str = "downtime measurement";
    const INTERVAL: Duration = TICK_INTERVAL;
    type TermState = ();

    async fn tick(&mut self, _: LeaderTaskActivation, _: &mut ()) -> Duration {
        self.update();
        for command in self.unrecorded_outages(&self.groups) {
            // If this proposal fails, the next tick retries it.
            if let Err(error) = self.proposer.propose_own("", command).await {
                tracing::debug!(%error, "failed to record the downtime");
            }
        }
        Self::INTERVAL
    }

    fn tick_as_follower(&mut self) {
        self.update();
    }
}

impl OutageTimer {
    pub fn new(log: RaftLog<StateReplica>, proposer: RaftProposer, sessions: AgentSessionRegistry) -> Self {
        Self { log, proposer, sessions, groups: BTreeMap::new() }
    }

    fn update(&mut self) {
        let tracked = &mut self.groups;
        let outdated = self.log.with(|replica| outdated_groups(tracked, &replica.state.groups, |group| group.revision));
        for (name, group) in outdated {
            // Parse the group file outside the Raft log lock.
            let component = blocking::run_now(|| {
                definitions::group_of(&group).ok().and_then(|group| ComponentForMeasuringDowntime::for_group(&group))
            });
            let healthy = tracked.remove(&name).map(|tracked| tracked.healthy).unwrap_or_default();
            tracked.insert(name, GroupOutageState { revision: group.revision, component, healthy });
        }
        let primaries: Vec<(GroupName, MemberName, Epoch)> = self.log.with(|replica| {
            let measured = tracked.iter().filter(|(_, tracked)| tracked.component.is_some());
            let groups = measured.filter_map(|(name, _)| replica.state.groups.get_key_value(name));
            let groups = groups.filter(|(name, _)| !replica.state.open_run(name).is_some_and(is_promoting));
            groups.map(|(name, group)| (name.clone(), group.primary.clone(), group.epoch)).collect()
        });
        let now = self.proposer.now();
        for (name, primary, epoch) in primaries {
            let Some(GroupOutageState { component: Some(serving), healthy: intervals, .. }) = tracked.get_mut(&name)
            else {
                continue;
            };
            intervals.record(epoch, serving.last_healthy_time(&name, &primary, &self.sessions, now), now);
        }
    }

    /// The commands that record outages which are not yet in the Raft log.
    fn unrecorded_outages(&self, tracked: &BTreeMap<GroupName, GroupOutageState>) -> Vec<LogCommand> {
        self.log.with(|replica| {
            let state = &replica.state;
            let updates = |(name, tracked): (&GroupName, &GroupOutageState)| {
                let within = tracked.component.as_ref().map(|serving| serving.max_probe_gap);
                within.map_or_else(Vec::new, |within| tracked.healthy.unrecorded_outages(state, name, within))
            };
            tracked.iter().flat_map(updates).collect()
        })
    }
}

/// Whether the step changes a host in this run, or will.
fn makes_changes(run: &Run, step: &PlanStep) -> bool {
    let is_skipped = run.steps.get(&step.id).is_some_and(|state| matches!(state.verdict, StepStatus::Skipped { .. }));
    !is_skipped && step.tasks().iter().any(|task| !task.spec().is_check())
}

/// When a planned run began its first change. It cannot have interrupted the service earlier.
fn planned_stop(run: &Run) -> Option<Moment> {
    let transfer = run.plan.transfer_stage().filter(|_| run.plan.kind == RunbookKind::Planned)?;
    let steps = run.plan.stages[..transfer].iter().flat_map(|stage| &stage.steps);
    steps.filter(|step| makes_changes(run, step)).filter_map(|step| run.steps.get(&step.id)?.began).min()
}

/// Whether the run has moved the role, but has not finished the stage that promotes the new primary. That stage also
/// connects the synchronous standbys. Without such a step, the run's next change is taken to start the new primary.
fn is_promoting(run: &Run) -> bool {
    let Some(transfer) = run.plan.transfer_stage().filter(|_| run.transferred) else { return false };
    let find_stage = |is_wanted: &dyn Fn(&PlanStep) -> bool| {
        let mut later = run.plan.stages.iter().enumerate().skip(transfer + 1);
        later.find(|(_, stage)| stage.steps.iter().any(|step| makes_changes(run, step) && is_wanted(step)))
    };
    let promotes =
        |step: &PlanStep| step.tasks().iter().any(|task| matches!(task.spec().replica, Some(Promote | ForcePromote)));
    find_stage(&promotes).or_else(|| find_stage(&|_| true)).is_some_and(|(stage, _)| run.stage <= stage)
}

impl ComponentForMeasuringDowntime {
    fn for_group(group: &Group) -> Option<Self> {
        let served_by = group.served_by()?.clone();
        let component = group.components.get(&served_by)?;
        let within = TimeSpan(component.max_probe_interval().0 + component.timeout.0);
        let hosts = |member: &MemberName| hosts_of_components(group, member).remove(&served_by).unwrap_or_default();
        let hosts = group.members.keys().map(|member| (member.clone(), hosts(member))).collect();
        Some(Self { served_by, hosts, max_probe_gap: within })
    }

    /// The latest time at which this member is known to have been serving. `None` if it is not serving now.
    fn last_healthy_time(
        &self,
        group: &GroupName,
        member: &MemberName,
        sessions: &AgentSessionRegistry,
        now: Moment,
    ) -> Option<Moment> {
        let observations = sessions.observations();
        let is_healthy = |host: &&HostName| {
            let mut components = observations.get(*host).into_iter().flatten();
            components.any(|observation| {
                observation.group == *group
                    && observation.component == self.served_by
                    && observation.health == ComponentHealth::Healthy
            })
        };
        let healthy = self.hosts.get(member)?.iter().filter(is_healthy);
        // An agent reports only health changes, so its last heartbeat is the latest time at which the health was
        // confirmed.
        let report_age =
            healthy.filter_map(|host| Some(sessions.last_report(host, group)?.received_at.elapsed())).min()?;
        let ago = u64::try_from(report_age.as_millis()).unwrap_or(u64::MAX).saturating_add(self.max_probe_gap.0);
        Some(Moment(now.0.saturating_sub(ago)))
    }
}

impl PrimaryUptimeByEpoch {
    /// Records one observation: when this epoch's primary was last known to be healthy, or `None` if it is not healthy
    /// now.
    fn record(&mut self, epoch: Epoch, healthy: Option<Moment>, now: Moment) {
        self.0.retain(|known, _| known.0 + 1 >= epoch.0);
        if let Some(healthy) = healthy {
            let interval = self.0.entry(epoch).or_insert(HealthyInterval { first: now, last: healthy, failed: None });
            (interval.last, interval.failed) = (interval.last.max(healthy), None);
        } else if let Some(interval) = self.0.get_mut(&epoch) {
            interval.failed.get_or_insert(now);
        }
    }

    /// Builds the Raft commands that record the downtime of the group's runs. Downtime that is already recorded is
    /// skipped. If several runs moved the primary during one outage, the downtime counts for each of them.
    fn unrecorded_outages(&self, state: &ReplicatedState, group: &GroupName, within: TimeSpan) -> Vec<LogCommand> {
        let unserved: Vec<&Run> = state.runs_with_open_outage(group).collect();
        // A primary that was never seen healthy continues the outage before it.
        let since = unserved.first().and_then(|run| run.outage).map(|outage| outage.from);
        let latest = state.promoting_run(group).filter(|run| run.outage.is_none() && !measures_downtime(state, run));
        let updates = unserved.into_iter().chain(latest).filter_map(|run| {
            let from = self.0.get(&run.plan.epoch).map(|interval| interval.earliest_end(planned_stop(run)));
            let outage = self.outage(run.plan.epoch, run.outage.as_ref(), from.or(since), within)?;
            Some(LogCommand::RecordServing { run: run.id.clone(), outage })
        });
        updates.collect()
    }

    /// Returns the outage that began when the primary of `epoch` stopped serving. Returns `None` if its start is
    /// unknown, or if there is nothing to add to `recorded`. `from` is its start, unless one is recorded.
    fn outage(
        &self,
        epoch: Epoch,
        recorded: Option<&Outage>,
        from: Option<Moment>,
        within: TimeSpan,
    ) -> Option<Outage> {
        let from = recorded.map(|recorded| recorded.from).or(from)?;
        let to = self.0.range(Epoch(epoch.0 + 1)..).next().map(|(_, interval)| interval.first.max(from));
        let is_update = recorded.is_none_or(|recorded| recorded.to.is_none() && to.is_some());
        is_update.then_some(Outage { from, to, within })
    }
}

#[cfg(test)]
mod tests {
    use baton_engine::command::ProposalResult;
    use baton_model::{
        assignment::{ComponentProbeResult, LeaseReport},
        plan::ExecutionPlan,
    };
    use baton_proto::v1::Hello;

    use super::*;
    use crate::fixtures::{RunFixture, UNFENCED, stored};

    const WITHIN: TimeSpan = TimeSpan(10);

    #[test]
    fn outage_start_and_end_are_both_recorded() {
        let mut intervals = PrimaryUptimeByEpoch::default();
        intervals.record(Epoch(4), Some(Moment(10)), Moment(20));
        intervals.record(Epoch(4), None, Moment(30));
        intervals.record(Epoch(5), None, Moment(40));
        let ongoing = Outage { from: Moment(10), to: None, within: WITHIN };
        assert_eq!(intervals.outage(Epoch(4), None, Some(Moment(10)), WITHIN), Some(ongoing));
        assert_eq!(intervals.outage(Epoch(4), Some(&ongoing), None, WITHIN), None, "it is already recorded");
        intervals.record(Epoch(5), Some(Moment(55)), Moment(60));
        intervals.record(Epoch(5), Some(Moment(65)), Moment(70));
        let ended = Outage { to: Some(Moment(60)), ..ongoing };
        assert_eq!(intervals.outage(Epoch(4), Some(&ongoing), None, WITHIN), Some(ended));
        assert_eq!(intervals.outage(Epoch(4), Some(&ended), None, WITHIN), None);
        // A coordinator that never observed the old primary knows only when the outage ended.
        let mut late_starter = PrimaryUptimeByEpoch::default();
        late_starter.record(Epoch(5), Some(Moment(65)), Moment(70));
        assert_eq!(late_starter.outage(Epoch(4), None, None, WITHIN), None);
        assert_eq!(
            late_starter.outage(Epoch(4), Some(&ongoing), None, WITHIN).and_then(|outage| outage.to),
            Some(Moment(70))
        );
    }

    #[test]
    fn planned_run_is_charged_from_its_stop_unless_primary_failed_earlier() {
        let mut intervals = PrimaryUptimeByEpoch::default();
        intervals.record(Epoch(1), Some(Moment(10)), Moment(20));
        intervals.record(Epoch(1), None, Moment(30));
        let from = |stop: Option<u64>| intervals.0[&Epoch(1)].earliest_end(stop.map(Moment)).0;
        assert_eq!([None, Some(5), Some(25), Some(35)].map(from), [10, 10, 25, 10]);
    }

    #[test]
    fn outage_spanning_two_transfers_counts_for_both_runs() {
        let mut fixture = RunFixture::start(UNFENCED, "steps:\n  - role.transfer: {}\n");
        let (shop, plan) = (fixture.run.group.clone(), fixture.run().plan.clone());
        let record = |fixture: &mut RunFixture, intervals: &PrimaryUptimeByEpoch| -> Vec<(u64, Outage)> {
            let mut recorded = Vec::new();
            for command in intervals.unrecorded_outages(&fixture.state, &shop, WITHIN) {
                let LogCommand::RecordServing { run, outage } = &command else { panic!("{command:?}") };
                recorded.push((run.number, *outage));
                assert_eq!(fixture.apply_command("c1", command), ProposalResult::Done);
            }
            recorded
        };
        let mut intervals = PrimaryUptimeByEpoch::default();
        intervals.record(Epoch(1), Some(Moment(10)), Moment(20));
        let ongoing = Outage { from: Moment(10), to: None, within: WITHIN };
        assert_eq!(record(&mut fixture, &intervals), [(1, ongoing)]);
        // The new primary never becomes healthy, and the role moves back.
        let group = &fixture.state.groups[&shop];
        let back = ExecutionPlan {
            old: group.primary.clone(),
            new: Some(plan.old.clone()),
            epoch: group.epoch,
            group_revision: group.revision,
            ..(*plan).clone()
        };
        let start = LogCommand::StartRun { digest: back.digest(), plan: Box::new(back), acceptance: None, cause: None };
        assert!(matches!(fixture.apply_command("ana", start), ProposalResult::Started { .. }));
        intervals.record(Epoch(3), None, Moment(50));
        assert_eq!(record(&mut fixture, &intervals), [(2, ongoing)]);
        intervals.record(Epoch(3), Some(Moment(80)), Moment(90));
        let ended = Outage { to: Some(Moment(90)), ..ongoing };
        assert_eq!(record(&mut fixture, &intervals), [(2, ended), (1, ended)]);
        assert!(record(&mut fixture, &intervals).is_empty());
    }

    #[test]
    fn last_healthy_time_ignores_standbys() {
        let file = format!("{UNFENCED}objective: {{ served_by: db }}\n");
        let (group, _) = stored(&file, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let serving = ComponentForMeasuringDowntime::for_group(&group).expect("the group has an objective");
        assert_eq!(
            serving.max_probe_gap,
            TimeSpan(10_500),
            "probed every 5 s plus up to 10% jitter, with a 5 s timeout"
        );
        let (sessions, _events) = AgentSessionRegistry::new();
        let [a, b]: [MemberName; 2] = ["a", "b"].map(|name| name.parse().expect("a name"));
        let host: HostName = "db1".parse().expect("a name");
        let id = sessions.open(&host, Hello::default()).id;
        let lease_report = LeaseReport {
            group: group.name.clone(),
            epoch: Epoch(1),
            index: 1,
            lease_left: TimeSpan(0),
            quiet: false,
            unable: None,
            starts_at_boot: None,
            untried: false,
            outdated: None,
            policy_error: None,
            http_endpoint: None,
            wants_suspension: false,
            is_suspended: false,
            emergency: None,
        };
        sessions.record_lease_reports(&host, id, vec![lease_report]);
        let now = Moment(1_000_000);
        let interval = |health: ComponentHealth, member: &MemberName| {
            let (component, what) = (serving.served_by.clone(), String::new());
            let (group_name, since, at) = (group.name.clone(), Moment(1), Moment(1));
            sessions.record_observations(
                &host,
                id,
                vec![ComponentProbeResult {
                    group: group_name,
                    component,
                    health,
                    since,
                    at,
                    what,
                    repairable: false,
                    evidence: Default::default(),
                }],
            );
            serving.last_healthy_time(&group.name, member, &sessions, now)
        };
        let last = interval(ComponentHealth::Healthy, &a).expect("the member is serving");
        assert!(last <= Moment(now.0 - 10_500), "{last:?}");
        assert_eq!((interval(ComponentHealth::Healthy, &b), interval(ComponentHealth::Unknown, &a)), (None, None));
    }
}
