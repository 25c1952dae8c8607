//! The built-in repair that starts a primary which only Baton has stopped. It runs in every automatic mode, and
//! during a pause.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use baton_engine::{
    failure_detection::stopped_by_agent,
    lease,
    state::{self, Arbitration, MemberUnavailability, RepairTarget, ReplicatedState, RunPhase},
};
use baton_model::{
    assignment::ComponentHealth,
    group::{Group, RepairDefinition},
    ids::{GroupName, HostName, RunId},
    runbook::AUTO_START,
    time::{Moment, TimeSpan},
};
use baton_status::view::FailoverDecisionView;
use futures::future::join_all;
use tokio::time::Instant;

use super::{REFUSAL_DELAY, RepairMonitor};
use crate::{
    agents::sessions::AgentSessionRegistry,
    leader_task::{LeaderTask, LeaderTaskActivation},
    state::definitions,
};

/// How long a failover waits for the repair to begin, and for the probes to pass after it.
const SETTLING_TIME: TimeSpan = TimeSpan::from_secs(10);
/// How long a failover waits for the running repair.
const RUNNING_TIME_MAX: TimeSpan = TimeSpan::from_secs(120);

/// An agent reports its interventions separately from its health, and they take this long to reach the log.
const INTERVENTION_DELAY: Duration = Duration::from_secs(1);

pub struct AutoStartMonitor(pub RepairMonitor);

/// This leader's last attempt for a group.
pub struct AutoStartAttempt {
    stopped: Moment,
    /// When the attempt was refused. `None` if the run has started.
    refused: Option<Instant>,
}

fn repair_of(group: &state::Group) -> Option<(RepairTarget, RepairDefinition)> {
    let repair = RepairTarget { name: AUTO_START.parse().ok()?, member: group.primary.clone() };
    let is_allowed = group.unsettled.is_none() && group.emergency.is_empty();
    let rule = group.repair_rule(&repair.name).filter(|_| is_allowed)?;
    let definition = RepairDefinition {
        when: "its agent has stopped it, and the role has not moved".to_owned(),
        holds_for: TimeSpan(0),
        priority: rule.priority,
        rate_limit: rule.rate_limit,
        runbook: Some(rule.runbook),
        inputs: BTreeMap::new(),
    };
    Some((repair, definition))
}

/// When an agent stopped the primary in the current epoch. A former primary's report counts for nothing.
fn stop_time(group: &state::Group, name: &GroupName, sessions: &AgentSessionRegistry) -> Option<Moment> {
    let observations = sessions.observations();
    let hosts = lease::hosts_to_fence(group)
        .filter(|host| sessions.lease_report(host, name).is_some_and(|(report, _)| report.epoch == group.epoch));
    stopped_by_agent(hosts.filter_map(|host| observations.get(host)).flatten().filter(|seen| seen.group == *name))
}

/// Whether a failover that has been due for `overdue` should wait for this repair.
pub fn is_under_way(
    state: &ReplicatedState,
    sessions: &AgentSessionRegistry,
    name: &GroupName,
    overdue: TimeSpan,
    now: Moment,
) -> bool {
    let Some(group) = state.groups.get(name) else { return false };
    let Some((repair, _)) = repair_of(group) else { return false };
    if group.repair_history(&repair).is_some_and(|history| history.recent_failures(now) > 0) {
        return false;
    }

    let last = state.runs.get(&RunId { group: name.clone(), number: group.last_run });
    let is_running = last.filter(|run| run.repair.as_ref() == Some(&repair)).is_some_and(|run| match run.ended {
        Some(ended) => run.phase == RunPhase::Succeeded && now.since(ended) < SETTLING_TIME,
        None => now.since(run.started.when) < RUNNING_TIME_MAX,
    });
    is_running || (overdue < SETTLING_TIME && stop_time(group, name, sessions).is_some())
}

impl LeaderTask for AutoStartMonitor {
    const NAME: &'static str = AUTO_START;
    const INTERVAL: Duration = Duration::from_millis(250);
    type TermState = BTreeMap<GroupName, AutoStartAttempt>;

    async fn tick(&mut self, _: LeaderTaskActivation, attempts: &mut Self::TermState) -> Duration {
        let observations = self.0.sessions.observations();
        // The agent probes a component again as soon as it may run.
        let startable = observations.values().flatten().filter(|seen| {
            seen.evidence.history.stopped_by_agent.is_some()
                && matches!(seen.health, ComponentHealth::Failed | ComponentHealth::Unknown)
        });
        let names: BTreeSet<&GroupName> = startable.map(|seen| &seen.group).collect();

        let tried = join_all(names.iter().map(|name| self.try_start(name, attempts.get(*name)))).await;
        attempts.extend(names.into_iter().zip(tried).filter_map(|(name, attempt)| Some((name.clone(), attempt?))));
        Self::INTERVAL
    }
}

impl AutoStartMonitor {
    /// Whether the primary is connected, and no other member may be serving. Unless Baton does the failovers, an operator
    /// may have promoted an unreachable one by hand.
    fn are_members_known(&self, group: &state::Group, definition: &Group) -> bool {
        let is_unattended = group.definition.automatic.is_some() && group.automatic.paused.is_none();
        definition.all_hosts().all(|host| {
            let Some(member) = definition.member_of(host) else { return true };
            match self.0.sessions.lease_report(host, &definition.name) {
                Some((report, _)) => *member == group.primary || report.quiet || group.definition.replication.is_some(),
                None if *member == group.primary => false,
                None => is_unattended || matches!(group.standings.get(member), Some(MemberUnavailability::Lost { .. })),
            }
        })
    }

    /// Returns a host of another member whose agent has found the service running since the primary was stopped. With a
    /// `replication` section, the run itself compares the servers' positions.
    async fn find_interim_primary(
        &self,
        group: &state::Group,
        definition: &Group,
        stopped: Moment,
    ) -> Option<HostName> {
        if group.definition.replication.is_some() {
            return None;
        }

        tokio::time::sleep(INTERVENTION_DELAY).await;
        self.0.log.with(|replica| {
            let mut later = replica
                .state
                .groups
                .get(&definition.name)?
                .alerts
                .latest
                .iter()
                .filter(|alert| alert.deed.at > stopped);
            later
                .find(|alert| definition.member_of(&alert.host) != Some(&group.primary))
                .map(|alert| alert.host.clone())
        })
    }

    async fn try_start(&self, name: &GroupName, last: Option<&AutoStartAttempt>) -> Option<AutoStartAttempt> {
        let RepairMonitor { log, sessions, proposer, .. } = &self.0;
        let now = proposer.now();
        let (group, repair, rule) = log.with(|replica| {
            let state = &replica.state;
            let group = state.groups.get(name)?;
            let (repair, rule) = repair_of(group)?;
            let is_free = state.arbitrate_repair(name, &repair, now) != Some(Arbitration::Wait);
            is_free.then(|| (group.clone(), repair, rule))
        })?;
        let definition = definitions::group_of(&group).ok()?;

        // A run that has succeeded, or that an operator has replaced, is not repeated for the same stop.
        let stopped = stop_time(&group, name, sessions)?;
        let last = last.filter(|last| last.stopped == stopped);
        let history = group.repair_history(&repair).cloned().unwrap_or_default();
        let is_due =
            last.is_none_or(|last| last.refused.map_or(history.failures > 0, |at| at.elapsed() >= REFUSAL_DELAY));

        if !is_due
            || history.delayed_until(rule.rate_limit, now).is_some()
            || !self.are_members_known(&group, &definition)
        {
            return None;
        }

        let refusal = match self.find_interim_primary(&group, &definition, stopped).await {
            Some(host) => Some(format!(
                "{}: the service has run on {host} since, which may have newer data",
                FailoverDecisionView::refusal_prefix(&repair.name, &repair.member)
            )),
            None => self.0.start(&group, &definition, &repair, &rule, &rule.when).await.err(),
        };
        if let Some(refusal) = refusal.filter(|_| last.is_none()) {
            self.0.record_decision(name, refusal).await;
        }
        let next = RunId { group: name.clone(), number: group.last_run + 1 };
        let has_started =
            log.with(|replica| replica.state.runs.get(&next).is_some_and(|run| run.repair.as_ref() == Some(&repair)));
        Some(AutoStartAttempt { stopped, refused: (!has_started).then(Instant::now) })
    }
}
