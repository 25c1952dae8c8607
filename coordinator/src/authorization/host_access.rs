//! Extends the access file's group limits to hosts.
//!
//! A group file runs commands on its hosts, with their secrets and connections. So an admin who is limited to some
//! groups must not use the hosts of other groups. `apply` rejects new overlaps, in both directions. An existing overlap
//! keeps running, but raises an alert and blocks the limited operators' commands.

use std::collections::BTreeSet;

use baton_engine::{
    command::GroupDefinition,
    level::{FeatureLevel, GatedClusterFeature},
    state::ReplicatedState,
};
use baton_model::{
    access::{AccessRules, OperatorPermissions, OperatorRole},
    group::Group,
    ids::{GroupName, HostName},
    outcome::Fault,
};

use crate::state::definitions::reuse_stored_paths;

/// The feature level from which an access file can grant hosts. Below it, stored groups are not restricted.
pub const HOST_GRANTS: FeatureLevel = GatedClusterFeature::HostGrants.level();

/// The first of `hosts` that these permissions do not cover.
fn forbidden_host<'a>(
    state: &ReplicatedState,
    right: &OperatorPermissions,
    hosts: &'a BTreeSet<HostName>,
) -> Option<&'a HostName> {
    if right.hosts.is_some() {
        return hosts.iter().find(|host| !right.grants_host(host));
    }
    let mut hidden = state.groups.iter().filter(|(name, _)| !right.has_group(name));
    hidden.find_map(|(_, other)| hosts.iter().find(|host| other.definition.hosts.contains(*host)))
}

/// The admins who may edit this group, but not all groups.
fn limited_admins<'a>(access: &'a AccessRules, group: &GroupName) -> Vec<(&'a str, &'a OperatorPermissions)> {
    let is_limited = |right: &OperatorPermissions| {
        right.role == OperatorRole::Admin && right.groups.is_some() && right.has_group(group)
    };
    access.operators.iter().filter(|(_, right)| is_limited(right)).map(|(name, right)| (name.as_str(), right)).collect()
}

/// Finds an admin who is limited to some groups including this one, together with a host of this group that the admin
/// may not use.
fn find_overlap<'a>(
    state: &'a ReplicatedState,
    access: &'a AccessRules,
    group: &GroupName,
) -> Option<(&'a str, &'a HostName)> {
    let hosts = &state.groups.get(group)?.definition.hosts;
    let admins = limited_admins(access, group);
    admins.into_iter().find_map(|(admin, right)| Some((admin, forbidden_host(state, right, hosts)?)))
}

/// Returns the error for a host that the operator may not use. It does not name the host's other group, which the
/// operator may not be allowed to see.
fn host_refused(operator: &str, right: &OperatorPermissions, group: &GroupName, host: &HostName) -> Fault {
    let reason = match right.hosts {
        Some(_) => format!("the access file does not list it under \"hosts\" for {operator}"),
        None => format!("it also belongs to a group that the access file does not grant to {operator}"),
    };
    Fault::new(
        "BTN-0341",
        format!("{operator} may not use host {host} of group {group}: {reason}."),
        "Remove the host from the group, or ask an admin to add it to \"hosts\" in the access file.",
    )
}

/// The error if the operator may not run commands on the hosts of a stored group.
pub fn check_run(state: &ReplicatedState, operator: &str, group: &GroupName) -> Option<Fault> {
    let access = state.access.as_deref().filter(|_| state.level.has(GatedClusterFeature::HostGrants))?;
    let right = access.permissions_of(operator)?;
    let host = forbidden_host(state, &right, &state.groups.get(group)?.definition.hosts)?;
    // Groups may share a host if every admin who could have written the runbooks may use it.
    let is_refused = right.hosts.is_some() || find_overlap(state, access, group).is_some();
    is_refused.then(|| host_refused(operator, &right, group, host))
}

/// Returns an alert if the group has a host that one of its group-limited admins may not use. [`check_run`] refuses
/// that admin's commands.
pub fn warning(state: &ReplicatedState, access: Option<&AccessRules>, group: &GroupName) -> Option<String> {
    let (admin, host) =
        find_overlap(state, access.filter(|_| state.level.has(GatedClusterFeature::HostGrants))?, group)?;
    Some(format!(
        "the access file does not grant host {host} to {admin}, who may edit this group: {admin} cannot \
         start runs in it; add the host to \"hosts\" of {admin}, or remove it from the group"
    ))
}

/// The error if the operator may not apply these groups.
pub fn check_apply(
    state: &ReplicatedState,
    access: &AccessRules,
    operator: &str,
    groups: &[(Group, GroupDefinition)],
) -> Option<Fault> {
    let right = access.permissions_of(operator);
    let applied: BTreeSet<&GroupName> = groups.iter().map(|(group, _)| &group.name).collect();
    groups.iter().find_map(|(group, definition)| {
        let stored = state.groups.get(&group.name);
        if let Some(right) = &right
            && let Some(host) = forbidden_host(state, right, &definition.hosts)
            // Only new or changed groups are checked, so that a script that reapplies the stored files keeps working.
            && stored.is_none_or(|stored| *stored.definition != reuse_stored_paths(definition.clone(), Some(stored)))
        {
            return Some(host_refused(operator, right, &group.name, host));
        }
        let is_added = |host: &&HostName| stored.is_none_or(|stored| !stored.definition.hosts.contains(*host));
        let added: Vec<&HostName> = definition.hosts.iter().filter(is_added).collect();
        // Check the other groups that already use the host, because their probes and samples would keep running on it.
        // Groups applied in the same command belong to the caller and are exempt.
        let mut others = state.groups.iter().filter(|(name, _)| !applied.contains(name));
        others.find_map(|(name, other)| {
            let mut shared = added.iter().filter(|host| other.definition.hosts.contains(**host));
            shared.find_map(|host| {
                let is_outsider =
                    |admin: &OperatorPermissions| !admin.has_group(&group.name) && !admin.grants_host(host);
                let (admin, _) = limited_admins(access, name).into_iter().find(|(_, admin)| is_outsider(admin))?;
                let is_visible = right.as_ref().is_none_or(|right| right.has_group(name));
                Some(host_claimed(&group.name, host, is_visible.then_some(name), admin))
            })
        })
    })
}

fn host_claimed(group: &GroupName, host: &HostName, other: Option<&GroupName>, admin: &str) -> Fault {
    let other = other.map_or_else(|| "another group".to_owned(), |name| format!("group {name}"));
    Fault::new(
        "BTN-0342",
        format!(
            "cannot add host {host} to group {group}: the host also belongs to group {other}, whose admin \
             {admin} has no access to {group}."
        ),
        format!("Remove the host from {other} first, or add it to \"hosts\" of {admin} in the access file."),
    )
}
