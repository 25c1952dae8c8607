//! Enforces host isolation between groups. The access file can limit an admin to some groups, and such an admin must
//! not be able to use the hosts of other groups.
//!
//! This matters because a group file can run commands on its hosts, with access to their secrets and connections.
//!
//! `baton apply` rejects a change that would make one of that admin's groups share a host with another group. It does
//! not matter which of the two groups adds the host. Groups that already share a host keep running, but they raise an
//! alert, and commands from the limited operators are refused.

use std::collections::BTreeSet;

use baton_engine::{command::GroupDefinition, state::ReplicatedState};
use baton_model::{
    access::{AccessRules, OperatorPermissions, OperatorRole},
    group::Group,
    ids::{GroupName, HostName},
    outcome::Fault,
};

use crate::state::definitions::reuse_stored_paths;

/// Returns the first of `hosts` that an operator with these permissions may not use.
fn forbidden_host<'a>(
    state: &ReplicatedState,
    permissions: &OperatorPermissions,
    hosts: &'a BTreeSet<HostName>,
) -> Option<&'a HostName> {
    if permissions.hosts.is_some() {
        return hosts.iter().find(|host| !permissions.grants_host(host));
    }
    let mut hidden = state.groups.iter().filter(|(name, _)| !permissions.has_group(name));
    hidden.find_map(|(_, other)| hosts.iter().find(|host| other.definition.hosts.contains(*host)))
}

/// The admins who may edit this group, but not all groups.
fn limited_admins<'a>(access: &'a AccessRules, group: &GroupName) -> Vec<(&'a str, &'a OperatorPermissions)> {
    let is_limited = |permissions: &OperatorPermissions| {
        permissions.role == OperatorRole::Admin && permissions.groups.is_some() && permissions.has_group(group)
    };
    access
        .operators
        .iter()
        .filter(|(_, permissions)| is_limited(permissions))
        .map(|(name, permissions)| (name.as_str(), permissions))
        .collect()
}

/// Finds an admin who may edit this group but may not use one of its hosts. Returns the admin and that host.
fn find_overlap<'a>(
    state: &'a ReplicatedState,
    access: &'a AccessRules,
    group: &GroupName,
) -> Option<(&'a str, &'a HostName)> {
    let hosts = &state.groups.get(group)?.definition.hosts;
    let admins = limited_admins(access, group);
    admins.into_iter().find_map(|(admin, permissions)| Some((admin, forbidden_host(state, permissions, hosts)?)))
}

/// Returns the error for a host that the operator may not use. It does not name the host's other group, which the
/// operator may not be allowed to see.
fn host_refused(operator: &str, permissions: &OperatorPermissions, group: &GroupName, host: &HostName) -> Fault {
    let reason = match permissions.hosts {
        Some(_) => format!("the access file does not list it under \"hosts\" for {operator}"),
        None => format!(
            "the host also belongs to another group, and the access file does not give {operator} access to that group"
        ),
    };
    Fault::new(
        btn::HOST_ACCESS_DENIED,
        format!("{operator} may not use host {host} of group {group}: {reason}."),
        "Remove the host from the group, or ask an admin to add it to \"hosts\" in the access file.",
    )
}

/// Returns an error if the operator may not run commands on the hosts of an existing group.
pub fn check_run(state: &ReplicatedState, operator: &str, group: &GroupName) -> Option<Fault> {
    let access = state.access.as_deref()?;
    let permissions = access.permissions_of(operator)?;
    let host = forbidden_host(state, &permissions, &state.groups.get(group)?.definition.hosts)?;
    // The operator is not entitled to this host. If the access file has no explicit host list for this operator,
    // tolerate that, as long as every admin who can edit this group may use all of its hosts.
    let is_refused = permissions.hosts.is_some() || find_overlap(state, access, group).is_some();
    is_refused.then(|| host_refused(operator, &permissions, group, host))
}

/// Returns an alert if an admin may edit this group but may not use one of its hosts. [`check_run`] refuses that
/// admin's commands.
pub fn warning(state: &ReplicatedState, access: Option<&AccessRules>, group: &GroupName) -> Option<String> {
    let (admin, host) = find_overlap(state, access?, group)?;
    Some(format!(
        "the access file does not grant host {host} to {admin}, who may edit this group: {admin} cannot \
         start runs in it; add the host to \"hosts\" of {admin}, or remove it from the group"
    ))
}

/// Returns an error if applying these group definitions would violate the access file's host restrictions.
pub fn check_apply(
    state: &ReplicatedState,
    access: &AccessRules,
    operator: &str,
    groups: &[(Group, GroupDefinition)],
) -> Option<Fault> {
    let permissions = access.permissions_of(operator);
    let applied: BTreeSet<&GroupName> = groups.iter().map(|(group, _)| &group.name).collect();
    groups.iter().find_map(|(group, definition)| {
        let stored = state.groups.get(&group.name);
        if let Some(permissions) = &permissions
            && let Some(host) = forbidden_host(state, permissions, &definition.hosts)
            // Only new or changed groups are checked, so that a script that reapplies the stored files keeps working.
            && stored.is_none_or(|stored| *stored.definition != reuse_stored_paths(definition.clone(), Some(stored)))
        {
            return Some(host_refused(operator, permissions, &group.name, host));
        }
        if permissions.as_ref().is_some_and(|permissions| permissions.groups.is_some() && permissions.hosts.is_none())
            && let Some(host) = definition.hosts.iter().find(|host| is_unassigned(state, host))
        {
            return Some(unassigned_host_refused(operator, &group.name, host));
        }
        let is_added = |host: &&HostName| stored.is_none_or(|stored| !stored.definition.hosts.contains(*host));
        let added: Vec<&HostName> = definition.hosts.iter().filter(is_added).collect();
        // Adding a host also affects the other groups that already use it, because their probes and status queries keep
        // running there. So check those groups too. Skip groups that are in the same `baton apply` command, because the
        // caller controls them anyway.
        let mut others = state.groups.iter().filter(|(name, _)| !applied.contains(name));
        others.find_map(|(name, other)| {
            let mut shared = added.iter().filter(|host| other.definition.hosts.contains(**host));
            shared.find_map(|host| {
                let is_outsider =
                    |admin: &OperatorPermissions| !admin.has_group(&group.name) && !admin.grants_host(host);
                let (admin, _) = limited_admins(access, name).into_iter().find(|(_, admin)| is_outsider(admin))?;
                let is_visible = permissions.as_ref().is_none_or(|permissions| permissions.has_group(name));
                Some(host_claimed(&group.name, host, is_visible.then_some(name), admin))
            })
        })
    })
}

/// A host's policy and secrets are installed before its first group is applied, so it may be meant for another team.
fn is_unassigned(state: &ReplicatedState, host: &HostName) -> bool {
    !state.groups.values().any(|group| group.definition.hosts.contains(host))
}

fn unassigned_host_refused(operator: &str, group: &GroupName, host: &HostName) -> Fault {
    Fault::new(
        btn::HOST_ACCESS_DENIED,
        format!("{operator} may not add host {host} to group {group}: it belongs to none of the groups of {operator}."),
        "Ask an admin to apply the file, or to list your hosts under \"hosts\" in the access file.",
    )
}

fn host_claimed(group: &GroupName, host: &HostName, other: Option<&GroupName>, admin: &str) -> Fault {
    let other = other.map_or_else(|| "another group".to_owned(), |name| format!("group {name}"));
    Fault::new(
        btn::HOST_OF_LIMITED_ADMIN,
        format!(
            "cannot add host {host} to group {group}: the host also belongs to {other}. {admin} is an admin \
             of that group, but has no access to {group}."
        ),
        format!("Remove the host from {other} first, or add it to the \"hosts\" list for {admin} in the access file."),
    )
}
