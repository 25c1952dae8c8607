//! Derives each host's current role in its group from the committed state, so that every leader sends the agents the
//! same role assignments.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    assignment::{HostRole, LeaseSuspension, StandbyFence, SupervisionSettings},
    ids::{GroupName, HostName, MemberName},
    replication::CommitQuorum,
    time::Moment,
};

use crate::state::{Group, MemberUnavailability, ReplicatedState, Run};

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
