//! Tracks which hosts can be trusted to fence themselves when their lease expires. These are the confirmed lease
//! holders. Only a confirmed holder counts as fenced if it is unreachable and its lease has expired.
//!
//! A host is confirmed once its agent has acknowledged the lease and the group file's lease requirements, such as which
//! services to stop. The confirmation covers only requirements that the agent is known to have received and can meet.
//! It stays valid for the whole epoch, across runs, retries and leader changes.

use std::collections::BTreeSet;

use baton_model::ids::{Epoch, GroupName, HostName};

use super::confirm_cause::truncate_text;
use crate::{
    command::{GroupDefinition, HostsWithUnchangedLeaseRequirements, ProposalResult},
    lease,
    state::{Group, ReplicatedState},
};

/// Marks a host as a confirmed lease holder after its agent reports that it holds or has released the lease. `index` is
/// the Raft log index of the latest role assignment that the agent has received.
pub(super) fn confirm_holder(
    state: &mut ReplicatedState,
    name: &GroupName,
    host: &HostName,
    epoch: Epoch,
    index: u64,
) -> ProposalResult {
    let is_candidate = lease::lease_candidates(state, name).any(|holder| holder == host);
    let Some(group) = state.groups.get_mut(name) else { return ProposalResult::Already };
    if group.epoch != epoch || !is_candidate {
        return ProposalResult::Already;
    }
    // Ignore the report if the agent's role assignment predates the current group file. The agent may never receive
    // that file's lease requirements.
    if index < group.defined {
        return ProposalResult::Already;
    }
    if index < group.suspension.index || group.suspension.hosts.contains(host) {
        return ProposalResult::Already;
    }
    let was_unconfirmed = group.doubted.remove(host).is_some() | group.confirm_failsafe(host, index);
    if group.holding.insert(host.clone()) || was_unconfirmed { ProposalResult::Done } else { ProposalResult::Already }
}

pub(super) fn unconfirm_holder(
    state: &mut ReplicatedState,
    name: &GroupName,
    host: &HostName,
    epoch: Epoch,
    reason: &str,
) -> ProposalResult {
    let is_candidate = lease::lease_candidates(state, name).any(|holder| holder == host);
    let Some(group) = state.groups.get_mut(name).filter(|group| group.epoch == epoch) else {
        return ProposalResult::Already;
    };
    if !is_candidate || !group.holding.contains(host) && group.doubted.contains_key(host) {
        return ProposalResult::Already;
    }
    group.holding.remove(host);
    group.doubted.insert(host.clone(), truncate_text(reason));
    ProposalResult::Done
}

/// Begins or ends a suspension. After its end, the host stays unconfirmed until its agent acknowledges entry `index`.
pub(super) fn set_suspended(
    state: &mut ReplicatedState,
    name: &GroupName,
    host: &HostName,
    epoch: Epoch,
    is_suspended: bool,
    index: u64,
) -> ProposalResult {
    let is_allowed = !is_suspended || lease::may_suspend_lease(state, name, host);
    let is_change = |group: &&mut Group| group.epoch == epoch && group.suspension.hosts.contains(host) != is_suspended;
    let Some(group) = state.groups.get_mut(name).filter(|group| is_allowed && is_change(group)) else {
        return ProposalResult::Already;
    };

    group.suspension.index = index;
    if is_suspended {
        group.suspension.hosts.insert(host.clone());
        group.holding.remove(host);
        group.doubted.insert(host.clone(), "its lease is suspended".to_owned());
    } else {
        group.suspension.hosts.remove(host);
    }
    ProposalResult::Done
}

/// Prepares for a new group definition. A host whose lease requirements may have changed is no longer trusted to fence
/// itself, until its agent acknowledges the lease again.
///
/// `defined` is the Raft log index of the new definition. It is `None` in older clusters, which do not record that
/// index.
pub(super) fn redefine(
    group: &mut Group,
    new: &GroupDefinition,
    as_before: Option<&HostsWithUnchangedLeaseRequirements>,
    defined: Option<u64>,
) {
    let Some(defined) = defined else {
        // The new lease settings may require more services to stop when the lease expires, so the agents must confirm
        // the lease again.
        if group.definition.lease != new.lease {
            group.holding.clear();
        }
        return;
    };
    // `as_before` lists the hosts whose lease requirements do not change. Use the list only if it was computed from the
    // current group definition.
    let as_before = as_before.filter(|unchanged| unchanged.defined == group.defined);
    let is_unchanged = |host: &HostName| as_before.is_some_and(|unchanged| unchanged.hosts.contains(host));
    let (holding, unconfirmed): (BTreeSet<HostName>, BTreeSet<HostName>) =
        std::mem::take(&mut group.holding).into_iter().partition(is_unchanged);
    group.holding = holding;
    let why = "its agent has not acknowledged the latest group file, which has stricter lease requirements";
    group.doubted.extend(unconfirmed.into_iter().map(|host| (host, why.to_owned())));
    group.doubted.retain(|host, _| new.hosts.contains(host));
    group.suspension.hosts.retain(|host| new.lease.is_some() && new.hosts.contains(host));
    group.defined = defined;
}

/// Drops the lease terms of earlier group files once all those leases have expired.
pub(super) fn forget_old_lease(state: &mut ReplicatedState, name: &GroupName, defined: u64) -> ProposalResult {
    let Some(group) = state.groups.get_mut(name) else { return ProposalResult::Already };
    // Keep the old lease settings while a run is unfinished, because the run may be waiting for a lease granted under
    // those settings to expire.
    if group.definition.lease.is_some() || group.defined != defined || group.open_run.is_some() {
        return ProposalResult::Already;
    }
    // A host that is still in failsafe mode can extend its old lease indefinitely.
    if !group.replication.failsafe.is_empty() || group.lease_before.take().is_none() {
        return ProposalResult::Already;
    }
    group.holding.clear();
    group.doubted.clear();
    ProposalResult::Done
}
