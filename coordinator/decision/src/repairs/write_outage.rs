//! Decides whether clients cannot commit, and whether a repair could end that.

use baton_model::replication::ReplicationRole;

use crate::GroupSnapshot;

pub(super) fn has_write_outage(snapshot: &GroupSnapshot) -> bool {
    snapshot.observed.replication.get(&snapshot.group().primary).is_some_and(|primary| {
        primary.blocked_commits.is_some()
            || matches!(primary.status.role, ReplicationRole::Down | ReplicationRole::Standby)
    })
}

/// While a run works on a drained member, blocked commits need a repair only if another standby has failed. Below
/// `synchronous.min`, no repair unblocks them, but the run does when it puts its member back into service.
pub(super) fn needs_repair(snapshot: &GroupSnapshot) -> bool {
    let (group, members) = (snapshot.group(), &snapshot.observed.replication);
    let is_primary_up = members.get(&group.primary).is_some_and(|own| own.status.role == ReplicationRole::Primary);
    let in_service =
        members.iter().filter(|(member, _)| **member != group.primary && !group.standings.contains_key(*member));
    let (healthy, failed): (Vec<_>, Vec<_>) = in_service.partition(|(_, own)| own.problem.is_none());
    let min = group.definition.replication.as_ref().map_or(0, |rule| usize::from(rule.synchronous.min));

    let needs_run = is_primary_up
        && (failed.is_empty() || healthy.len() < min)
        && snapshot.state.awaits_drained_member(snapshot.name());
    has_write_outage(snapshot) && !needs_run
}
