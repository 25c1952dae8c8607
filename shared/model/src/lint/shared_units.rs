//! Warns if two groups share a host, and stopping one group's systemd unit there would also stop the other group's
//! server.
//!
//! Each group is valid on its own. The problem appears only when one of the groups fails over.

use std::collections::{BTreeMap, BTreeSet};

use super::{parse_groups_with, to_diagnostic};
use crate::{
    action::Capability,
    diagnostic::ConfigDiagnostic,
    group::{Group, GroupConfigIssue, MonitoredComponent},
    ids::{ComponentName, HostName},
};

/// A group's component on a host, with the systemd unit that stops it.
struct ComponentSystemdUnit<'a> {
    file: &'a (String, String),
    group: &'a Group,
    component: &'a ComponentName,
    unit: String,
}

pub(super) fn lint(files: &[(String, String)]) -> Vec<ConfigDiagnostic> {
    let groups: Vec<_> = parse_groups_with(files, "exclusive").collect();
    let mut servers: BTreeMap<&HostName, Vec<ComponentSystemdUnit<'_>>> = BTreeMap::new();
    for (file, group) in &groups {
        for (name, component) in group.components.iter().filter(|(_, component)| component.exclusive) {
            let Some(unit) = unit_of(component) else { continue };
            for host in group.hosts_with_role(&component.on) {
                let server = ComponentSystemdUnit { file, group, component: name, unit: unit.clone() };
                servers.entry(host).or_default().push(server);
            }
        }
    }
    let mut reported = BTreeSet::new();
    let mut found = Vec::new();
    for (host, servers) in &servers {
        for server in servers {
            let others = servers.iter().filter(|other| other.group.name != server.group.name);
            for (other, message) in others.filter_map(|other| Some((other, unit_conflict(server, other, host)?))) {
                // Warn once, even if the groups share several hosts.
                if reported.insert((&server.group.name, server.component, &other.group.name, &other.unit)) {
                    let key_path = ["components", server.component.as_str()];
                    let remedy = "give each group its own unit, such as postgresql@15-main";
                    let gap = GroupConfigIssue::new(btn::SHARED_UNIT, &key_path, message, remedy);
                    found.push(to_diagnostic(&server.file.0, &server.file.1, gap));
                }
            }
        }
    }
    found
}

/// Returns the systemd unit that stops a component, or `None` if its name is a template.
fn unit_of(component: &MonitoredComponent) -> Option<String> {
    let (_, params) = component.stop_action_that(Capability::StopsService)?;
    let name = params.get("name")?.as_str().filter(|name| !name.contains("${"))?;
    Some(name.strip_suffix(".service").unwrap_or(name).to_owned())
}

fn unit_conflict(
    server: &ComponentSystemdUnit<'_>,
    other: &ComponentSystemdUnit<'_>,
    host: &HostName,
) -> Option<String> {
    let (unit, other_unit, group) = (&server.unit, &other.unit, &other.group.name);
    if unit == other_unit {
        return Some(format!(
            "{unit} on {host} is also used by group {group}: neither group stops it while the other may run it there"
        ));
    }
    let is_instance = other_unit.strip_prefix(unit.as_str()).is_some_and(|rest| rest.starts_with('@'));
    is_instance.then(|| {
        format!("{unit} on {host} includes {other_unit}, which group {group} uses: a step that stops it stops both")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(name: &str, unit: &str) -> (String, String) {
        let text = format!(
            "group: {name}\nprimary: a\nmembers:\n  a: {{ hosts: {{ database: db1 }} }}\n  b: {{ hosts: {{ database: db2 }} }}\n\
             hosts: {{ db1: {{ address: 10.0.0.1 }}, db2: {{ address: 10.0.0.2 }} }}\ncomponents:\n\
             \x20 db: {{ on: database, probe: {{ service: {{ name: \"{unit}\" }} }}, exclusive: true }}\nlease: 10s\n"
        );
        (format!("{name}.yaml"), text)
    }

    #[test]
    fn groups_sharing_a_systemd_unit_produce_one_warning() {
        for (one, other, expected) in [
            ("postgresql", "postgresql@15-b", vec!["shop.yaml:8 postgresql on db1 includes postgresql@15-b"]),
            (
                "postgresql.service",
                "postgresql",
                vec![
                    "bank.yaml:8 postgresql on db1 is also used by group shop",
                    "shop.yaml:8 postgresql on db1 is also used by group bank",
                ],
            ),
            ("postgresql@15-a", "postgresql@15-b", vec![]),
            ("postgresql", "postgresql-proxy", vec![]),
            ("${vars.service}", "postgresql", vec![]),
        ] {
            let reported = crate::diagnostic::sort_and_limit(lint(&[group("shop", one), group("bank", other)]));
            let reported: Vec<String> =
                reported.iter().map(|one| format!("{}:{} {}", one.file, one.line, one.message)).collect();
            let has_prefix = |(reported, expected): (&String, &&str)| reported.starts_with(expected);
            assert!(
                reported.len() == expected.len() && reported.iter().zip(&expected).all(has_prefix),
                "{one} {other}: {reported:?}"
            );
        }
    }
}
