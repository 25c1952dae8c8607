//! The built-in repair that starts a primary which only Baton has stopped. It runs in every automatic mode, and
//! during a pause.

use std::collections::BTreeMap;

use baton_engine::{
    failure_detection::stopped_by_agent,
    lease,
    state::{MemberUnavailability, RepairTarget, RunPhase},
};
use baton_model::{
    assignment::{ComponentHealth, ComponentProbeResult},
    group::RepairDefinition,
    ids::{HostName, RunId},
    runbook::AUTO_START,
    time::{Moment, TimeSpan},
};

use crate::GroupSnapshot;

/// How long a failover waits for the repair to begin, and for the probes to pass after it.
const SETTLING_TIME: TimeSpan = TimeSpan::from_secs(10);
/// How long a failover waits for the running repair.
const RUNNING_TIME_MAX: TimeSpan = TimeSpan::from_secs(120);
/// An agent reports its interventions separately from its health, and they take this long to reach the log.
const INTERVENTION_DELAY: TimeSpan = TimeSpan::from_secs(1);

/// Whether an agent has stopped the component, and would let it run again. It probes the component only then.
pub fn awaits_start(probe: &ComponentProbeResult) -> bool {
    probe.evidence.history.stopped_by_agent.is_some()
        && matches!(probe.health, ComponentHealth::Failed | ComponentHealth::Unknown)
}

pub(super) fn find(snapshot: &GroupSnapshot) -> Option<(RepairTarget, RepairDefinition)> {
    let group = snapshot.group();
    let repair = RepairTarget { name: AUTO_START.parse().ok()?, member: group.primary.clone() };
    let is_allowed = group.unsettled.is_none() && group.emergency.is_empty();
    let rule = group.repair_rule(&repair.name).filter(|_| is_allowed)?;
    let definition = RepairDefinition {
        when: "its agent has stopped it, and the role has not moved".to_owned(),
        holds_for: if group.definition.replication.is_some() { TimeSpan(0) } else { INTERVENTION_DELAY },
        priority: rule.priority,
        rate_limit: rule.rate_limit,
        runbook: Some(rule.runbook),
        inputs: BTreeMap::new(),
    };
    Some((repair, definition))
}

/// A run that has succeeded, or that an operator has replaced, is not repeated for the same stop.
pub(crate) fn find_needed(snapshot: &GroupSnapshot, restarted_after: Option<Moment>) -> Option<RepairTarget> {
    snapshot.agents.values().flat_map(|agent| &agent.probes).find(|probe| awaits_start(probe))?;
    let (repair, _) = find(snapshot)?;
    let has_failed = snapshot.group().repair_history(&repair).is_some_and(|history| history.failures > 0);
    let is_new = Some(stop_time(snapshot)?) != restarted_after;
    ((is_new || has_failed) && are_members_known(snapshot)).then_some(repair)
}

/// When an agent stopped the primary in the current epoch. A former primary's report counts for nothing.
pub(crate) fn stop_time(snapshot: &GroupSnapshot) -> Option<Moment> {
    let group = snapshot.group();
    let is_current = |host: &&HostName| {
        let report = snapshot.agents.get(*host).and_then(|agent| agent.lease.as_ref());
        report.is_some_and(|report| report.epoch == group.epoch)
    };
    stopped_by_agent(lease::hosts_to_fence(group).filter(is_current).flat_map(|host| snapshot.probes_of(host)))
}

/// How much longer a failover that has been due for `overdue` waits for this repair, at most.
pub(crate) fn time_left(snapshot: &GroupSnapshot, overdue: TimeSpan) -> Option<TimeSpan> {
    let (group, now) = (snapshot.group(), snapshot.now);
    let (repair, _) = find(snapshot)?;
    if group.repair_history(&repair).is_some_and(|history| history.recent_failures(now) > 0) {
        return None;
    }

    let last = snapshot.state.runs.get(&RunId { group: snapshot.name().clone(), number: group.last_run });
    let for_run = last.filter(|run| run.repair.as_ref() == Some(&repair)).and_then(|run| match run.ended {
        Some(ended) => (run.phase == RunPhase::Succeeded).then(|| ended.plus(SETTLING_TIME).since(now)),
        None => Some(run.started.when.plus(RUNNING_TIME_MAX).since(now)),
    });
    let for_start = stop_time(snapshot).map(|_| TimeSpan(SETTLING_TIME.0.saturating_sub(overdue.0)));
    for_run.max(for_start).filter(|left| left.0 > 0)
}

/// Whether the primary is connected, and no other member may be serving. Unless Baton does the failovers, an operator
/// may have promoted an unreachable one by hand.
fn are_members_known(snapshot: &GroupSnapshot) -> bool {
    let (group, definition) = (snapshot.group(), &snapshot.definition);
    let is_unattended = group.definition.automatic.is_some() && group.automatic.paused.is_none();
    definition.all_hosts().all(|host| {
        let Some(member) = definition.member_of(host) else { return true };
        match snapshot.agents.get(host).and_then(|agent| agent.lease.as_ref()) {
            Some(report) => *member == group.primary || report.quiet || group.definition.replication.is_some(),
            None if *member == group.primary => false,
            None => is_unattended || matches!(group.standings.get(member), Some(MemberUnavailability::Lost { .. })),
        }
    })
}

/// Refuses this repair if the agent of another member has found the service running since the primary was stopped. With
/// a `replication` section, the run itself compares the servers' positions.
pub(super) fn find_contradiction(snapshot: &GroupSnapshot, repair: &RepairTarget) -> Option<String> {
    let group = snapshot.group();
    if repair.name.as_str() != AUTO_START || group.definition.replication.is_some() {
        return None;
    }

    let stopped = stop_time(snapshot)?;
    let mut later = group.alerts.latest.iter().filter(|alert| alert.deed.at > stopped);
    let host = &later.find(|alert| snapshot.definition.member_of(&alert.host) != Some(&group.primary))?.host;
    Some(format!("the service has run on {host} since, which may have newer data"))
}
