//! Ranks the targets of a failover.

use baton_engine::state::{self, ReplicatedState};
use baton_model::{
    group::Group,
    ids::{GroupName, HostName, MemberName},
    replication::{ReplicationRole, StandbyProblem},
    time::{Moment, TimeSpan},
};

use crate::{
    GroupSnapshot,
    admission::{GroupObservation, permanent_slots, readiness::DryRunFindings},
};

/// The target must replay its backlog during the outage.
const LONG_LAG: TimeSpan = TimeSpan::from_secs(10);

/// Returns the failover targets to try, in the order of `preferred` if it is not empty. `None` leaves the choice to the
/// planner, whose error explains why no member is eligible.
fn targets(group: &state::Group, definition: &Group, preferred: &[MemberName]) -> Vec<Option<MemberName>> {
    let mut members = preferred.to_vec();
    if members.is_empty() {
        members.extend(definition.members.keys().cloned());
        members.sort_by_key(|member| definition.site_of(member) != definition.site_of(&group.primary));
    }
    let mut eligible: Vec<Option<MemberName>> = members
        .into_iter()
        .filter(|member| *member != group.primary && !group.standings.contains_key(member))
        .map(Some)
        .collect();
    if eligible.is_empty() {
        eligible.push(preferred.first().filter(|_| preferred.len() == 1).cloned());
    }
    eligible
}

pub(crate) fn last_seen_as_primary(group: &state::Group, host: &HostName) -> Moment {
    let samples = group.samples.values().filter_map(|hosts| hosts.get(host)?.primary());
    samples.map(|sample| sample.seen).fold(group.primary_since, Ord::max)
}

/// See [`GroupObservation::failed_targets`]. `state` must have the group's finished runs.
pub fn find_failed_targets(state: &ReplicatedState, name: &GroupName) -> Vec<MemberName> {
    let Some(group) = state.groups.get(name) else { return Vec::new() };
    let Some(host) = group.primary_database_host() else { return Vec::new() };
    let last_served = last_seen_as_primary(group, host);

    let runs = state.runs_of(name).filter(|run| run.started.when > last_served && run.phase.is_finished());
    runs.filter(|run| run.cause.is_some() && !run.transferred).filter_map(|run| run.plan.new.clone()).collect()
}

/// Whether failed replication logins would leave `target` without a standby, or with too few to commit.
fn admits_too_few_standbys(
    group: &state::Group,
    definition: &Group,
    target: &MemberName,
    observed: &GroupObservation,
    findings: &DryRunFindings,
) -> bool {
    let rule = group.definition.replication.as_ref();
    let is_standby = |member: &MemberName| {
        let is_candidate = rule.is_none_or(|rule| rule.synchronous.is_candidate(member));
        is_candidate && member != target && *member != group.primary && !group.standings.contains_key(member)
    };
    let standbys = observed.replication.iter().filter(|(member, own)| {
        is_standby(member) && observed.is_connected(&own.host) && own.problem != Some(StandbyProblem::Down)
    });
    let (refused, admitted): (Vec<_>, Vec<_>) =
        standbys.partition(|(_, own)| findings.has_failed_login(definition, &own.host, target));

    let min = rule.map_or(0, |rule| usize::from(rule.synchronous.min));
    !refused.is_empty() && admitted.len() < min.max(1)
}

/// Returns the failover targets, best first. A member comes last if it is unreachable, has failed a dry run or a
/// failover, is down, refuses its standbys or lags, so that it is neither chosen nor blamed while there is another.
pub(crate) fn rank(
    snapshot: &GroupSnapshot,
    preferred: &[MemberName],
    findings: &DryRunFindings,
) -> Vec<Option<MemberName>> {
    let (group, definition, observed) = (snapshot.group(), &snapshot.definition, &snapshot.observed);
    let mut targets = permanent_slots::sort_targets(group, targets(group, definition, preferred), &observed.samples);
    targets.sort_by_cached_key(|target| {
        let hosts = || definition.all_hosts().filter(|host| definition.member_of(host) == target.as_ref());
        let sampled = target.as_ref().and_then(|target| observed.replication.get(target));
        (
            !hosts().any(|host| observed.is_connected(host)),
            hosts().any(|host| findings.has_failed_on(host)),
            sampled.is_some_and(|own| own.problem == Some(StandbyProblem::Down)),
            observed.failed_targets.iter().rposition(|failed| Some(failed) == target.as_ref()),
            sampled.is_some_and(|own| own.would_serve_worse()),
            // This ranks below a failed failover: the member that refuses logins may be the only one with all the WAL.
            target.as_ref().is_some_and(|own| admits_too_few_standbys(group, definition, own, observed, findings)),
            sampled.is_some_and(|own| own.status.lag > Some(LONG_LAG)),
        )
    });

    // An operator has chosen the members of an interrupted move, and other groups may be waiting for one of them.
    let interrupted = snapshot.state.moving_run(snapshot.name());
    let chosen = interrupted.and_then(|run| if run.transferred { Some(&run.plan.old) } else { run.plan.new.as_ref() });
    let is_ready = |member: &&MemberName| {
        observed.replication.get(*member).is_none_or(|own| {
            let is_standby = own.status.role == ReplicationRole::Standby;
            is_standby && own.status.database_problems.is_empty() && !own.would_serve_worse()
        })
    };
    if let Some(chosen) = chosen.filter(is_ready) {
        targets.sort_by_key(|target| target.as_ref() != Some(chosen));
    }
    targets
}
