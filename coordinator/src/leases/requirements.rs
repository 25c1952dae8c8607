//! Checks whether a new version of a group file has stricter lease requirements than the old one. The requirements say
//! which components a host must stop when its lease expires, how to stop them, and how soon.
//!
//! A host that is unreachable during the change keeps following the old file. The engine must know whether the old file
//! is still strict enough for that host. The engine cannot compare the files itself, because it stores them only as
//! text.

use std::collections::{BTreeMap, BTreeSet};

use baton_engine::{command::HostsWithUnchangedLeaseRequirements, state::ReplicatedState};
use baton_model::{
    assignment::{HostRole, RoleAssignment, StopAction},
    group::Group,
    ids::{ComponentName, HostName},
};
use baton_planner::{GroupPlanningState, assign::assignments};

use crate::state::definitions;

/// Returns the hosts whose lease requirements do not become stricter with the new group file. Returns `None` if the
/// group has no stored file yet.
pub fn unchanged_requirements(state: &ReplicatedState, new: &Group) -> Option<HostsWithUnchangedLeaseRequirements> {
    let known = state.groups.get(&new.name)?;
    let old = definitions::group_of(known);
    // If the old file no longer parses, its requirements are unknown.
    let hosts = old
        .map(|old| hosts_with_no_stricter_requirements(&old, new, &definitions::situation_of(known)))
        .unwrap_or_default();
    Some(HostsWithUnchangedLeaseRequirements { defined: known.defined, hosts })
}

fn hosts_with_no_stricter_requirements(old: &Group, new: &Group, situation: &GroupPlanningState) -> BTreeSet<HostName> {
    // Without a lease, no host has any requirements.
    if new.lease.is_none() {
        return new.all_hosts().filter(|host| old.hosts.contains_key(*host)).cloned().collect();
    }
    let before = assignments(old, situation, |_| HostRole::Primary);
    let now = assignments(new, situation, |_| HostRole::Primary).into_iter();
    let lenient = now.filter(|(host, now)| before.get(host).is_some_and(|before| is_no_stricter(now, before)));
    lenient.map(|(host, _)| host).collect()
}

fn is_no_stricter(now: &RoleAssignment, before: &RoleAssignment) -> bool {
    let Some(lease) = now.lease else { return true };
    let no_later =
        before.lease.is_some_and(|before| lease.lasts <= before.lasts && lease.stop_within <= before.stop_within);
    let (old_stops, new_stops) = (stop_methods(before), stop_methods(now));
    new_stops.is_empty() || no_later && new_stops.iter().all(|(component, stop)| old_stops.get(component) == Some(stop))
}

/// The components that may run only on the primary, and how each is stopped.
fn stop_methods(assignment: &RoleAssignment) -> BTreeMap<&ComponentName, Option<&StopAction>> {
    let exclusive = assignment.components.iter().filter(|watched| watched.exclusive);
    exclusive.map(|watched| (&watched.component, watched.stop.as_ref())).collect()
}

#[cfg(test)]
mod tests {
    use baton_model::{ids::Epoch, parse::parse_group};

    use super::*;

    const FILE: &str = "group: shop
description: as it was
primary: a
members:
  a: { hosts: { database: db1 } }
  b: { hosts: { database: db2 } }
hosts: { db1: { address: 127.0.0.1 }, db2: { address: 127.0.0.1 } }
lease: { lasts: 10s, stop_within: 10s }
components:
  engine: { on: database, probe: { process: { program: engine } }, exclusive: true }
  worker: { on: database, probe: { process: { program: worker } } }
runbooks: { move: move.yaml }
";

    fn group(text: &str) -> Group {
        parse_group("shop.yaml", text).unwrap_or_else(|wrong| panic!("{wrong:?}"))
    }

    /// Replaces the text `old` with `new` in the group file, and returns the hosts whose lease requirements did not
    /// become stricter.
    fn lenient(old: &str, new: &str) -> String {
        assert!(FILE.contains(old), "{old}");
        let situation = GroupPlanningState {
            primary: "a".parse().expect("a name"),
            epoch: Epoch(1),
            revision: 1,
            facts: BTreeMap::new(),
            member_statuses: BTreeMap::new(),
            dependencies: Default::default(),
            primary_settings: None,
        };
        let hosts = hosts_with_no_stricter_requirements(&group(FILE), &group(&FILE.replace(old, new)), &situation);
        hosts.iter().map(HostName::as_str).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn outdated_config_on_agent_is_accepted_unless_lease_rules_became_stricter() {
        for (old, new, expected) in [
            ("as it was", "better told", "db1 db2"),
            ("lasts: 10s", "lasts: 5s", "db1 db2"),
            ("lease: { lasts: 10s, stop_within: 10s }\n", "", "db1 db2"),
            ("program: worker } }", "program: other } }", "db1 db2"),
            ("lasts: 10s", "lasts: 11s", ""),
            ("stop_within: 10s", "stop_within: 11s", ""),
            // This change makes the stop action target a different program name.
            ("program: engine", "program: engine2", ""),
            ("program: worker } }", "program: worker } }, exclusive: true", ""),
        ] {
            assert_eq!(lenient(old, new), expected, "{old:?} becomes {new:?}");
        }
        // In the new file, host db1 runs no primary-only (exclusive) component. Raising the lease to 20s therefore does
        // not affect db1.
        let freed = FILE.replace("{ database: db1 }", "{ web: db1 }").replace("lasts: 10s", "lasts: 20s");
        assert_eq!(lenient(FILE, &freed), "db1");
        let replaced = FILE.replace("db2", "db3");
        assert_ne!(replaced, FILE);
        assert_eq!(lenient(FILE, &replaced), "db1", "another standby");
    }
}
