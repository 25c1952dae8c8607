//! Warns about a service that a runbook starts and no component watches. Status would say "serving" while it is down.

use std::collections::{BTreeMap, BTreeSet};

use super::{normalize_path, parse_groups_with, resolve_runbook_path, to_diagnostic};
use crate::{
    action::{ActionParams as _, service::ServiceStartParams},
    diagnostic::ConfigDiagnostic,
    group::{Group, GroupConfigIssue, MonitoredComponent},
    ids::HostRole,
    parse,
    runbook::{HostSelector, Runbook, StepOperationDefinition},
};

pub(super) fn lint(files: &[(String, String)]) -> Vec<ConfigDiagnostic> {
    let starters: BTreeMap<String, Vec<(HostRole, String)>> = files
        .iter()
        .filter(|(_, text)| text.contains(ServiceStartParams::SPEC.name))
        .filter_map(|(path, text)| {
            Some((normalize_path(path), started_services(&parse::parse_runbook(path, text).ok()?)))
        })
        .filter(|(_, started)| !started.is_empty())
        .collect();
    if starters.is_empty() {
        return Vec::new();
    }

    let mut found = Vec::new();
    // Status does not claim that a group without components is serving.
    for ((path, text), group) in parse_groups_with(files, "components") {
        let started = group.runbooks.values().filter_map(|file| starters.get(&resolve_runbook_path(path, file)));
        let unwatched: BTreeSet<_> = started.flatten().filter(|(role, name)| !is_watched(&group, role, name)).collect();
        for (role, name) in unwatched {
            let message = format!("a runbook starts {name} on {role}, but status would not notice that it has stopped");
            let remedy = format!("add a component: {{ on: {role}, probe: {{ service: {{ name: {name} }} }} }}");
            let issue = GroupConfigIssue::new(btn::SERVICE_NOT_MONITORED, &["components"], message, remedy);
            found.push(to_diagnostic(path, text, issue));
        }
    }
    found
}

/// The services that the runbook starts, with the host role. A name that is a template cannot be compared.
fn started_services(runbook: &Runbook) -> Vec<(HostRole, String)> {
    let mut started = Vec::new();
    for step in runbook.all_steps() {
        let StepOperationDefinition::Action(action) = &step.work else { continue };
        let name = action.params["name"].as_str().filter(|name| !name.contains("${"));
        let Some(name) = name.filter(|_| action.name == ServiceStartParams::SPEC.name) else { continue };

        for selector in &step.on {
            use HostSelector::{Host, Input, New, Old, Others, Role};
            match selector {
                Role(role) | Old(role) | New(role) | Others(role) | Input { role, .. } => {
                    started.push((role.clone(), name.to_owned()));
                }
                Host(_) => {}
            }
        }
    }
    started
}

fn is_watched(group: &Group, role: &HostRole, service: &str) -> bool {
    // Any other kind of probe may reach the service through its port or process.
    let may_watch = |component: &MonitoredComponent| {
        component.probe["service"]["name"].as_str().is_none_or(|name| name == service || name.contains("${"))
    };
    let components = group.components.values().filter(|component| may_watch(component));
    let watched_roles =
        components.map(|component| &component.on).chain(group.samples.values().map(|sample| &sample.on));
    let watched: BTreeSet<_> = watched_roles.flat_map(|role| group.hosts_with_role(role)).collect();
    group.components.is_empty() || group.hosts_with_role(role).iter().all(|host| watched.contains(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn started_service_without_probe_is_reported_once() {
        let warnings = |component: &str| {
            let group = format!(
                "group: shop\nprimary: a\nmembers:\n  a: {{ hosts: {{ db: db1, web: web1 }} }}\n  \
                 b: {{ hosts: {{ db: db2, web: web2 }} }}\nhosts:\n  db1: {{ address: 10.0.0.1 }}\n  \
                 db2: {{ address: 10.0.0.2 }}\n  web1: {{ address: 10.0.0.3 }}\n  web2: {{ address: 10.0.0.4 }}\n\
                 runbooks: {{ start: start.yaml }}\ncomponents:\n  own: {{ {component} }}\n"
            );
            let step =
                |on: &str| format!("  - {{ name: Start on {on}, on: {on}, service.start: {{ name: nginx }} }}\n");
            let runbook = format!("runbook: start\nsteps:\n{}{}", step("old.web"), step("others.web"));
            lint(&[("shop.yaml".to_owned(), group), ("start.yaml".to_owned(), runbook)]).len()
        };

        assert_eq!(warnings("on: db, probe: { service: { name: nginx } }"), 1);
        assert_eq!(warnings("on: web, probe: { service: { name: cron } }"), 1);
        assert_eq!(warnings("on: web, probe: { service: { name: nginx } }"), 0);
        assert_eq!(warnings("on: web, probe: { tcp: { host: localhost, port: 80 } }"), 0);
    }
}
