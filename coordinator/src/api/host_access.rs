//! Extends the access file's group limits to hosts.
//!
//! A group file runs programs on its hosts, with their secrets and connections. So an admin who is limited to some
//! groups must not use the hosts of other groups. `apply` keeps new overlaps out, in both directions. An overlap that
//! is stored already keeps running, but raises an alert and blocks the limited operators' commands.

use std::collections::BTreeSet;

use baton_engine::{command::Definition, level::Level, state::State};
use baton_model::{
    access::{Access, Right, Role},
    group::Group,
    ids::{GroupName, HostName},
    outcome::Fault,
};

use crate::definitions::from_anywhere;

/// From this level on an access file can grant hosts. Stored groups are not restricted before that is possible.
pub const HOST_GRANTS: Level = Level(7);

/// The first of `hosts` that this right does not cover.
fn forbidden_host<'a>(state: &State, right: &Right, hosts: &'a BTreeSet<HostName>) -> Option<&'a HostName> {
    if right.hosts.is_some() {
        return hosts.iter().find(|host| !right.grants_host(host));
    }
    let mut hidden = state.groups.iter().filter(|(name, _)| !right.has_group(name));
    hidden.find_map(|(_, other)| hosts.iter().find(|host| other.definition.hosts.contains(*host)))
}

/// The admins who may edit this group, but not all groups.
fn limited_admins<'a>(access: &'a Access, group: &GroupName) -> Vec<(&'a str, &'a Right)> {
    let is_limited = |right: &Right| right.role == Role::Admin && right.groups.is_some() && right.has_group(group);
    access.operators.iter().filter(|(_, right)| is_limited(right)).map(|(name, right)| (name.as_str(), right)).collect()
}

/// A limited admin of a stored group, and a host of the group that the admin may not use.
fn overlap<'a>(state: &'a State, access: &'a Access, group: &GroupName) -> Option<(&'a str, &'a HostName)> {
    let hosts = &state.groups.get(group)?.definition.hosts;
    let admins = limited_admins(access, group);
    admins.into_iter().find_map(|(admin, right)| Some((admin, forbidden_host(state, right, hosts)?)))
}

/// Does not name the other group, which the caller may not see.
fn host_refused(who: &str, right: &Right, group: &GroupName, host: &HostName) -> Fault {
    let why = match right.hosts {
        Some(_) => format!("the access file does not list it under \"hosts\" for {who}"),
        None => format!("it also belongs to a group that the access file does not give to {who}"),
    };
    Fault::new(
        "BTN-0341",
        format!("{who} may not use host {host} of group {group}: {why}."),
        "Take the host out of the group, or ask an admin to add it to \"hosts\" in the access file.",
    )
}

/// Why `who` may not run anything on the hosts of a stored group.
pub fn check_run(state: &State, who: &str, group: &GroupName) -> Option<Fault> {
    let access = state.access.as_deref().filter(|_| state.level >= HOST_GRANTS)?;
    let right = access.right_of(who)?;
    let host = forbidden_host(state, &right, &state.groups.get(group)?.definition.hosts)?;
    // Groups may share a host if every admin who could have written the runbooks may use it.
    let is_refused = right.hosts.is_some() || overlap(state, access, group).is_some();
    is_refused.then(|| host_refused(who, &right, group, host))
}

/// The alert for a stored group in which [`check_run`] refuses a limited admin.
pub fn warning(state: &State, access: Option<&Access>, group: &GroupName) -> Option<String> {
    let (admin, host) = overlap(state, access.filter(|_| state.level >= HOST_GRANTS)?, group)?;
    Some(format!(
        "the access file does not grant host {host} to {admin}, who may edit this group: {admin} cannot start runs \
         in it; add the host to \"hosts\" of {admin}, or take it out of the group"
    ))
}

/// Why `who` may not apply these groups.
pub fn check_apply(state: &State, access: &Access, who: &str, groups: &[(Group, Definition)]) -> Option<Fault> {
    let right = access.right_of(who);
    let applied: BTreeSet<&GroupName> = groups.iter().map(|(group, _)| &group.name).collect();
    groups.iter().find_map(|(group, definition)| {
        let stored = state.groups.get(&group.name);
        if let Some(right) = &right
            && let Some(host) = forbidden_host(state, right, &definition.hosts)
            // A script that applies the stored files again keeps working.
            && stored.is_none_or(|stored| *stored.definition != from_anywhere(definition.clone(), Some(stored)))
        {
            return Some(host_refused(who, right, &group.name, host));
        }
        let is_added = |host: &&HostName| stored.is_none_or(|stored| !stored.definition.hosts.contains(*host));
        let added: Vec<&HostName> = definition.hosts.iter().filter(is_added).collect();
        // The probes and samples of a group that took the host first would keep running there. A file that is
        // applied in the same command is the caller's own.
        let mut others = state.groups.iter().filter(|(name, _)| !applied.contains(name));
        others.find_map(|(name, other)| {
            let mut shared = added.iter().filter(|host| other.definition.hosts.contains(**host));
            shared.find_map(|host| {
                let is_outsider = |admin: &Right| !admin.has_group(&group.name) && !admin.grants_host(host);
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
            "cannot add host {host} to group {group}: it is in {other}, which {admin} may edit without access to {group}."
        ),
        format!("Take the host out of {other} first, or add it to \"hosts\" of {admin} in the access file."),
    )
}
