//! Derives from the committed state which hosts hold a group's lease, and for how long.

use std::collections::BTreeSet;

use baton_model::{
    ids::{GroupName, HostName},
    time::TimeSpan,
};

use crate::{
    level::GatedClusterFeature,
    state::{Group, ReplicatedState},
};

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
