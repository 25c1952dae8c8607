//! Derives each host's current role in its group from the committed state, so that every leader sends the agents the
//! same role assignments.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    assignment::{HostRole, LeaseSuspension, StandbyFence, SupervisionSettings},
    ids::{GroupName, HostName, MemberName},
    replication::CommitQuorum,
    time::{Moment, TimeSpan},
};

use crate::{
    level::GatedClusterFeature,
    state::{Group, MemberUnavailability, ReplicatedState, Run},
};

/// Whether the primary is being demoted: a role transfer is waiting for its lease to end.
pub fn is_demoting(state: &ReplicatedState, name: &GroupName) -> bool {
    state.open_run(name).is_some_and(Run::awaits_lease)
}

/// Returns the role of a host that belongs to `member`. Pass `None` for a shared host, which belongs to no member.
pub fn host_role(state: &ReplicatedState, name: &GroupName, group: &Group, member: Option<&MemberName>) -> HostRole {
    host_role_with(group, is_demoting(state, name), member)
}

/// Like [`host_role`], for callers that already know whether the primary is being demoted.
pub fn host_role_with(group: &Group, is_releasing: bool, member: Option<&MemberName>) -> HostRole {
    // The operator who has taken control of another member relies on it being the only one that serves. A host that
    // merely returns from an old emergency replaces nothing.
    let mut serving = group.emergency.values().filter(|own| own.has_served);
    let is_replaced = serving.any(|own| own.member != group.primary && own.control.promoted_in.is_none());
    match member {
        None => HostRole::Shared,
        Some(member) if *member != group.primary => HostRole::Standby,
        Some(_) if is_releasing || is_replaced => HostRole::Yielding,
        Some(_) => HostRole::Primary,
    }
}

/// Returns the members that have the `replaced_only` components, and since when. The target of the open run has none,
/// because a runbook may open it before the role transfer.
pub fn replaced_members(group: &Group, open_run: Option<&Run>) -> BTreeMap<MemberName, Moment> {
    let target = open_run.and_then(|run| run.plan.new.as_ref());
    let replaced = group.standings.iter().filter(|(member, _)| **member != group.primary && Some(*member) != target);
    replaced
        .map(|(member, standing)| {
            let (MemberUnavailability::Detached { since, .. } | MemberUnavailability::Lost { since, .. }) = standing;
            (member.clone(), *since)
        })
        .collect()
}

/// Returns the hosts whose leases must end before the primary role can move to another member. Empty if the group has
/// no lease.
pub fn lease_holders(group: &Group) -> impl Iterator<Item = &HostName> {
    static NONE: BTreeSet<HostName> = BTreeSet::new();
    let [current, earlier] = [&group.definition.lease, &group.lease_before]
        .map(|rule| rule.as_ref().and_then(|rule| rule.holders.get(&group.primary)).unwrap_or(&NONE));
    // Leave out hosts that were removed from the group. They no longer report whether they hold its lease, so a change
    // of primary does not wait for them.
    current.union(earlier).filter(|host| group.definition.hosts.contains(*host))
}

/// Returns the hosts that must be known to have stopped before the role moves, unless the standbys fence the primary.
pub fn hosts_to_fence(group: &Group) -> impl Iterator<Item = &HostName> {
    let server = group.primary_database_host().filter(|_| group.is_fenced_by_standbys());
    lease_holders(group).filter(move |host| Some(*host) != server).chain(server)
}

/// Whether the host's lease may be suspended now. A role transfer or a failover may already rely on its expiry.
pub fn may_suspend_lease(state: &ReplicatedState, name: &GroupName, host: &HostName) -> bool {
    let is_moving = state
        .open_run(name)
        .is_some_and(|run| run.awaits_lease() || (!run.transferred && (run.plan.is_failover() || run.cause.is_some())));
    let leased = state.groups.get(name).filter(|group| group.definition.lease.is_some() && group.unsettled.is_none());
    state.level.has(GatedClusterFeature::LeaseSuspension)
        && !is_moving
        && leased.into_iter().flat_map(lease_holders).any(|holder| holder == host)
}

/// Returns the supervision settings of a host that follow from the state. The planner adds those of the group file.
pub fn supervision(group: &Group, host: &HostName, member: Option<&MemberName>) -> SupervisionSettings {
    let is_suspended = group.suspension.hosts.contains(host);
    let suspension = match group.definition.lease {
        Some(_) if is_suspended => LeaseSuspension::Granted,
        Some(_) => LeaseSuspension::Available,
        None => LeaseSuspension::Unavailable,
    };

    let is_primary = group.primary_database_host() == Some(host);
    let standby_fence = group.has_quorum_fencing().then(|| StandbyFence {
        unreachable_after: group.confirmation_timeout(),
        quorum: if is_primary { group.replication.set.quorum() } else { CommitQuorum::default() },
    });

    let may_have_been_primary = |member: &MemberName| {
        *member == group.definition.first_primary
            || group.standings.contains_key(member)
            || group.ended.iter().any(|run| run.moved_to.as_ref() == Some(member))
    };
    let was_never_primary = member.is_some_and(|member| *member != group.primary && !may_have_been_primary(member));
    let is_primary_lost = group.is_primary_lost() && !is_primary;
    SupervisionSettings {
        standby_fence,
        suspension,
        was_never_primary,
        server_probes: BTreeSet::new(),
        replaced_only: BTreeSet::new(),
        start_steps: Vec::new(),
        is_emergency_recorded: group.emergency.contains_key(host),
        is_primary_lost,
        is_drained: false,
        followed_lost_primary: is_primary_lost && member.is_some_and(|member| !group.standings.contains_key(member)),
    }
}

/// Returns the hosts that can confirm the lease: its holders, and those that will hold it when the group's unfinished run
/// has moved the role. A target that is lost right after the transfer could otherwise never be fenced.
pub fn lease_candidates<'s>(
    state: &'s ReplicatedState,
    name: &GroupName,
) -> impl Iterator<Item = &'s HostName> + use<'s> {
    let group = state.groups.get(name);
    let run = state.open_run(name).filter(|run| !run.transferred && state.level.has(GatedClusterFeature::Supersession));
    let next =
        group.zip(run).and_then(|(group, run)| group.definition.lease.as_ref()?.holders.get(run.plan.new.as_ref()?));
    group.into_iter().flat_map(lease_holders).chain(next.into_iter().flatten())
}

/// Forgets the confirmations of hosts that do not hold the lease. The leader keeps them up to date only during a run.
pub(crate) fn forget_other_candidates(group: &mut Group) {
    let holders: BTreeSet<HostName> = lease_holders(group).cloned().collect();
    group.holding.retain(|host| holders.contains(host));
    group.doubted.retain(|host, _| holders.contains(host));
}

/// Returns the longest time for which a host's lease can remain valid after its last renewal, or `None` if the group
/// has no lease.
pub fn max_lease_validity(group: &Group) -> Option<TimeSpan> {
    let rules = group.definition.lease.iter().chain(&group.lease_before);
    rules.map(|rule| rule.lease.guaranteed_expiry()).max()
}
