//! Creates, updates or removes a group. A new group starts at epoch 1. Updating a group does not move its primary role.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use baton_model::{
    ids::{Epoch, GroupName, HostName, MemberName},
    outcome::Fault,
    runbook::ADOPT,
    time::TimeSpan,
};

use super::{LogApplyContext, group_not_found, lease_holders, record_history, recover_cluster::jump_counter};
use crate::{
    command::{GroupDefinition, GroupLeaseSettings, HostsWithUnchangedLeaseRequirements, ProposalResult},
    lease,
    level::{FeatureLevel, GatedClusterFeature},
    state::{Group, MemberUnavailability, REMOVED_MAX, RemovedGroup, ReplicatedState},
};

/// A group that is created within this period after disaster recovery may not really be new. It may have been defined
/// in Raft log entries that were lost.
const POST_RECOVERY_PERIOD: TimeSpan = TimeSpan::from_secs(30 * 86_400);

pub(super) fn define(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    name: &GroupName,
    definition: &GroupDefinition,
    as_before: Option<&HostsWithUnchangedLeaseRequirements>,
) -> Result<ProposalResult, Fault> {
    let defined = (state.level.has(GatedClusterFeature::LeaseAcknowledgement)).then_some(context.index);
    if !definition.members.contains(&definition.first_primary) {
        return Err(Fault::new(
            btn::PRIMARY_NOT_A_MEMBER,
            format!("group {name}: the primary {} is not one of its members.", definition.first_primary),
            "Name a member under \"primary\".",
        ));
    }
    let Some(group) = state.groups.get_mut(name) else {
        let primary = definition.first_primary.clone();
        // Removing a group and creating it again must not change which member is primary.
        if let Some(last) = state.removed.get(name).and_then(|before| before.primary.as_ref())
            && *last != primary
        {
            return Err(Fault::new(
                btn::PRIMARY_CHANGED,
                format!("group {name}: {last} was primary when it was removed, and the file says {primary}."),
                format!("Write \"primary: {last}\", and move the role afterwards."),
            ));
        }
        let before = state.removed.remove(name);
        // A group that is created soon after disaster recovery may have existed before, in the state that was lost. If
        // so, its hosts still remember its epoch and run numbers. Its real primary may also differ from the one named
        // in the group file.
        let recent_recovery =
            state.last_recovery.filter(|recovery| context.author.when.since(recovery.at) < POST_RECOVERY_PERIOD);
        let first_number = recent_recovery.map_or(0, |recovery| jump_counter(0, recovery.leap));
        let (mut automatic, statuses) =
            before.as_ref().map(|before| (before.automatic.clone(), before.standings.clone())).unwrap_or_default();
        if recent_recovery.is_some() && definition.automatic.is_some() {
            automatic.paused.get_or_insert_with(|| context.author.clone());
        }
        let diverged = before.as_ref().map(|before| before.diverged_hosts.clone()).unwrap_or_default();
        let revision = before.as_ref().map_or(first_number.max(1), |before| before.revision + 1);
        state.groups.insert(
            name.clone(),
            Group {
                definition: Arc::new(definition.clone()),
                revision,
                epoch: Epoch(before.as_ref().map_or(first_number.max(1), |before| before.epoch.0 + 1)),
                primary,
                primary_since: context.author.when,
                standings: statuses,
                facts: BTreeMap::new(),
                samples: BTreeMap::new(),
                open_run: None,
                last_run: before.map_or(first_number, |before| before.last_run),
                automatic,
                alerts: Default::default(),
                lease_before: None,
                holding: Default::default(),
                doubted: Default::default(),
                suspension: Default::default(),
                emergency: Default::default(),
                primary_lost_in: None,
                defined: defined.unwrap_or(0),
                record: Default::default(),
                readiness: Default::default(),
                ended: Default::default(),
                ends: Default::default(),
                booking: None,
                drill_put_off: None,
                unsettled: recent_recovery.map(|_| context.author.when),
                disputed: None,
                rollback: None,
                skipped: BTreeMap::new(),
                replication: Default::default(),
                repairs: BTreeMap::new(),
                rehearsals: None,
                owed: None,
            },
        );
        if let Some(group) = state.groups.get_mut(name) {
            flag_diverged_hosts(group, diverged);
            record_history(group, state.level, context, format!("group created at revision {revision}"));
        }
        return Ok(ProposalResult::Defined { revision });
    };
    if *group.definition == *definition {
        return Ok(ProposalResult::Already);
    }
    // After disaster recovery, no host holds a lease until an operator confirms the primary.
    let is_confirmed = group.unsettled.is_none();
    if let Some(open) = group.active_run() {
        // Normally a group cannot be updated while it has an unfinished run. Allow it after disaster recovery, while
        // the primary is still unconfirmed. The run cannot finish until an operator confirms the primary. To do that,
        // the operator may first have to add the real primary to the recovered group.
        if is_confirmed || !state.level.has(GatedClusterFeature::RedefineDuringRecovery) {
            return Err(group_busy(name, open));
        }
        if !adds_only(&group.definition, definition) {
            let remedy = "Apply a file that only adds members and hosts. Then confirm the primary, finish or abort the \
                 run, and apply the final file.";
            return Err(Fault { remedy: remedy.to_owned(), ..group_busy(name, open) });
        }
    }
    if is_confirmed && !definition.members.contains(&group.primary) {
        return Err(Fault::new(
            btn::PRIMARY_REMOVED,
            format!("group {name}: the new definition has no member {}, which is primary now.", group.primary),
            "Move the role to another member first, or keep the member.",
        ));
    }
    if is_confirmed
        && let Some(host) =
            lease::lease_holders(group).find(|host| host_leaves_primary(&group.primary, host, definition))
    {
        return Err(Fault::new(
            btn::PRIMARY_HOST_REMOVED,
            format!(
                "group {name}: the new definition removes {host} from the current primary {primary}, but that \
                 host may still hold the lease.",
                primary = group.primary
            ),
            "Move the role to another member, then apply the file.",
        ));
    }
    let new_server = definition.replication.as_ref().and_then(|rule| rule.hosts.get(&group.primary));
    if is_confirmed
        && group.is_fenced_by_standbys()
        && let Some(host) = group.primary_database_host()
        && (!definition.hosts.contains(host) || new_server.is_some_and(|new| new != host))
    {
        let message =
            format!("group {name}: the new definition removes {host} from the current primary {}.", group.primary);
        return Err(Fault::new(
            btn::PRIMARY_HOST_REMOVED,
            message,
            "Move the role to another member, then apply the file.",
        ));
    }
    let diverged = diverged_hosts(group, state.level);
    if state.level.has(GatedClusterFeature::RenamedMembers) {
        keep_renamed_members_detached(group, definition);
    }
    group.lease_before = outstanding_lease(group.lease_before.take(), &group.definition, definition);
    lease_holders::redefine(group, definition, as_before, defined);
    group.definition = Arc::new(definition.clone());
    group.revision += 1;
    if !definition.members.contains(&group.primary) {
        group.primary = definition.first_primary.clone();
        group.epoch = Epoch(group.epoch.0 + 1);
        group.standings.remove(&group.primary);
    }
    if definition.replication.is_none() {
        // An agent stays in failsafe mode until it has received the new definition.
        let failsafe = std::mem::take(&mut group.replication.failsafe);
        let discard_permits = std::mem::take(&mut group.replication.discard_permits);
        group.replication = crate::state::ReplicationState { failsafe, discard_permits, ..Default::default() };
    }
    group.replication.possibly_diverged.retain(|member| definition.members.contains(member));
    flag_diverged_hosts(group, diverged);
    group.replication.refused_discards.retain(|host| definition.hosts.contains(host));
    group.emergency.retain(|host, _| definition.hosts.contains(host));
    group.repairs.retain(|repair, members| {
        members.retain(|member, _| definition.members.contains(member));
        definition.automatic.as_ref().is_some_and(|rule| rule.repairs.contains_key(repair))
    });
    group.alerts.heard.retain(|host, _| definition.hosts.contains(host));
    group.standings.retain(|member, _| definition.members.contains(member));
    group.samples.retain(|_, hosts| {
        hosts.retain(|host, _| definition.hosts.contains(host));
        !hosts.is_empty()
    });
    group.readiness.retain(|runbook, _| definition.runbooks.contains_key(runbook));
    group.ends.retain(|runbook, _| runbook.as_str() == ADOPT || definition.runbooks.contains_key(runbook));
    let revision = group.revision;
    record_history(group, state.level, context, format!("group updated to revision {revision}"));
    Ok(ProposalResult::Defined { revision })
}

/// Returns the hosts that may have the only copy of some commits. The data stays on a host when its member is renamed,
/// or removed and added again, and so must the protection from repairs.
fn diverged_hosts(group: &Group, level: FeatureLevel) -> BTreeSet<HostName> {
    if !level.has(GatedClusterFeature::RenamedMembers) {
        return BTreeSet::new();
    }

    let members = group.definition.replication.iter().flat_map(|rule| &rule.hosts);
    let flagged = members.filter(|(member, _)| group.replication.possibly_diverged.contains(*member));
    flagged.map(|(_, host)| host).chain(&group.replication.removed_diverged_hosts).cloned().collect()
}

/// Flags the members on `hosts` as possibly diverged, and remembers the hosts that no member has.
fn flag_diverged_hosts(group: &mut Group, mut hosts: BTreeSet<HostName>) {
    for (member, host) in group.definition.replication.iter().flat_map(|rule| &rule.hosts) {
        if hosts.remove(host) && *member != group.primary {
            group.replication.possibly_diverged.insert(member.clone());
        }
    }
    group.replication.removed_diverged_hosts = hosts;
}

/// A new member that takes the database host of a detached or drained member is that member under another name.
fn keep_renamed_members_detached(group: &mut Group, new: &GroupDefinition) {
    let (Some(old_rule), Some(new_rule)) = (&group.definition.replication, &new.replication) else { return };
    for (member, host) in new_rule.hosts.iter().filter(|(member, _)| !old_rule.hosts.contains_key(*member)) {
        let former = old_rule.hosts.iter().find(|(_, own)| *own == host);
        let standing = former.and_then(|(name, _)| group.standings.get(name)).cloned();
        if let Some(detached @ MemberUnavailability::Detached { .. }) = standing {
            group.standings.insert(member.clone(), detached);
        }
    }
}

fn adds_only(old: &GroupDefinition, new: &GroupDefinition) -> bool {
    new.members.is_superset(&old.members) && new.hosts.is_superset(&old.hosts)
}

/// Returns whether the new group definition removes `host` from the group or assigns it to a member other than
/// `primary`.
fn host_leaves_primary(primary: &MemberName, host: &HostName, new: &GroupDefinition) -> bool {
    let of_others = new.lease.iter().flat_map(|rule| &rule.holders).filter(|(member, _)| *member != primary);
    !new.hosts.contains(host) || of_others.into_iter().any(|(_, hosts)| hosts.contains(host))
}

/// Returns the earlier lease settings that may still be in effect on hosts after a group update. A lease that was
/// already granted stays valid, even if the update shortens or removes the lease.
fn outstanding_lease(
    before: Option<GroupLeaseSettings>,
    old: &GroupDefinition,
    new: &GroupDefinition,
) -> Option<GroupLeaseSettings> {
    let Some(old) = old.lease.as_ref().filter(|rule| new.lease.as_ref() != Some(rule)) else { return before };
    let Some(mut before) = before else { return Some(old.clone()) };
    before.lease.lasts = before.lease.lasts.max(old.lease.lasts);
    before.lease.stop_within = before.lease.stop_within.max(old.lease.stop_within);
    for (member, hosts) in &old.holders {
        before.holders.entry(member.clone()).or_default().extend(hosts.iter().cloned());
    }
    Some(before)
}

pub(super) fn remove(state: &mut ReplicatedState, name: &GroupName) -> Result<ProposalResult, Fault> {
    let group = state.groups.get(name).ok_or_else(|| group_not_found(name))?;
    if let Some(open) = &group.open_run {
        return Err(group_busy(name, open));
    }
    if let Some(dependent) = state.dependents_of(name).next() {
        let message = format!("cannot remove group {name}: group {dependent} depends on it.");
        let remedy = format!("Remove {dependent} first, or apply its file without {name} in \"depends_on\".");
        return Err(Fault::new(btn::GROUP_HAS_DEPENDENTS, message, remedy));
    }
    if state.removed.len() >= REMOVED_MAX {
        return Err(Fault::new(
            btn::TOO_MANY_REMOVED_GROUPS,
            format!("cannot remove group {name}: the limit of {REMOVED_MAX} removed groups has been reached."),
            "Reuse the name of a removed group instead of creating a new one.",
        ));
    }
    let removed = RemovedGroup {
        epoch: group.epoch,
        revision: group.revision,
        last_run: group.last_run,
        primary: Some(group.primary.clone()),
        automatic: group.automatic.clone(),
        standings: group.standings.clone(),
        diverged_hosts: diverged_hosts(group, state.level),
        hosts: if state.level.has(GatedClusterFeature::RemovedGroupHosts) {
            group.definition.hosts.clone()
        } else {
            BTreeSet::new()
        },
    };
    state.groups.remove(name);
    state.removed.insert(name.clone(), removed);
    state.runs.retain(|id, _| &id.group != name);
    Ok(ProposalResult::Done)
}

/// Builds the "group is busy" error for a group with an unfinished run. The coordinator also returns this error before
/// it proposes a Raft log entry.
pub fn group_busy(group: &GroupName, open: &baton_model::ids::RunId) -> Fault {
    Fault::new(
        btn::GROUP_BUSY,
        format!("group {group} is busy: run {open} has not finished."),
        format!("Watch it with \"baton watch {open}\"; if it is halted, retry or abort it."),
    )
}
