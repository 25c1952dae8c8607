//! Lists what agents do outside runs: probes, stopping and killing components, start conditions, samples and
//! configuration drift checks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use baton_model::{
    action::{Action, process::ProcessStopParams},
    assignment::{AssignedComponent, HostRole, RoleAssignment},
    group::{ComponentProbe, Group},
    ids::HostName,
    policy::{probe_actions, systemd_services},
    time::{Moment, TimeSpan},
};
use serde_json::json;

use super::{HostOperation, placeholder};
use crate::{GroupPlanningState, assign, sample};

/// Whether the operations could differ with the primary. Expressions see it only through the variable `group`.
pub(super) fn may_read_primary(group: &Group) -> bool {
    json!([group.components, group.replaced_components, group.samples, group.alike, group.connections])
        .to_string()
        .contains("group")
}

/// Returns each operation with its host and origin.
pub(super) fn list_operations(group: &Group, state: &GroupPlanningState) -> Vec<(HostName, String, HostOperation)> {
    let mut assignments = assign::assignments(group, state, |_| HostRole::Standby);
    for (host, assignment) in &mut assignments {
        assign::add_replaced_components(group, state, host, Moment::default(), assignment);
    }
    let mut found = list_remote_probes(group, &assignments);
    for (host, assignment) in &assignments {
        for component in &assignment.components {
            let origin = format!("component {}", component.component);
            let operations = component_operations(component, assignment.member.is_some());
            found.extend(operations.into_iter().map(|operation| (host.clone(), origin.clone(), operation)));
        }
    }
    let samples = ("sample", sample::sample_queries(group, state));
    for (kind, queries) in [samples, ("drift check", sample::comparison_queries(group, state))] {
        for query in queries {
            let operation = match query.action {
                Ok(sampled) => HostOperation::from_params(&sampled.action, &sampled.params),
                Err(fault) => HostOperation::Unresolved(fault.message),
            };
            found.push((query.host, format!("{kind} {}", query.sample), operation));
        }
    }
    found
}

/// While a host's agent is down, the other hosts with the same component run those of its command probes that name
/// its address. Probes that differ only in that address become one operation.
fn list_remote_probes(
    group: &Group,
    assignments: &BTreeMap<HostName, RoleAssignment>,
) -> Vec<(HostName, String, HostOperation)> {
    const ADDRESS: &str = "host.address";
    let any_address = placeholder::any_word(ADDRESS);
    let mut hosts: BTreeMap<_, Vec<&HostName>> = BTreeMap::new();
    let mut probes: BTreeMap<_, Vec<(_, BTreeSet<String>)>> = BTreeMap::new();
    for (host, assignment) in assignments {
        let Some(address) = group.hosts.get(host).map(|host| &host.address) else { continue };
        for component in &assignment.components {
            hosts.entry(&component.component).or_default().push(host);
            let Ok(ComponentProbe::Command(command)) = &component.probe else { continue };
            if !command.argv.contains(address) {
                continue;
            }
            let mut command = command.clone();
            replace_argument(&mut command.argv, address, &any_address);
            let probes = probes.entry(&component.component).or_default();
            match probes.iter_mut().find(|(known, _)| *known == command) {
                Some((_, addresses)) => drop(addresses.insert(address.clone())),
                None => probes.push((command, BTreeSet::from([address.clone()]))),
            }
        }
    }

    let mut found = Vec::new();
    for (component, probes) in probes {
        for (mut command, addresses) in probes {
            replace_argument(&mut command.argv, &any_address, &placeholder::one_of(ADDRESS, &addresses));
            for action in probe_actions(&ComponentProbe::Command(command)) {
                let operation = HostOperation::Action(Arc::new(action));
                let on_host = |host: &&HostName| ((*host).clone(), format!("component {component}"), operation.clone());
                found.extend(hosts[component].iter().map(on_host));
            }
        }
    }
    found
}

fn replace_argument(argv: &mut [String], old: &str, new: &str) {
    argv.iter_mut().filter(|argument| *argument == old).for_each(|argument| new.clone_into(argument));
}

fn component_operations(component: &AssignedComponent, is_on_member: bool) -> Vec<HostOperation> {
    let mut found = match &component.probe {
        Ok(probe) => probe_actions(probe).into_iter().map(Arc::new).map(HostOperation::Action).collect(),
        Err(fault) => vec![HostOperation::Unresolved(fault.message.clone())],
    };
    found.extend(component.stop.iter().map(|stop| HostOperation::from_params(&stop.action, &stop.params)));
    // A shared host may always serve, so its agent neither kills a component nor keeps one from starting.
    if !component.exclusive || !is_on_member {
        return found;
    }
    let stop = component.stop.as_ref().and_then(|stop| Action::parse(&stop.action, &stop.params).ok());
    // If the stop action hangs and names no processes itself, the agent kills those that the probe selects.
    if let Ok(ComponentProbe::Process(selector)) = &component.probe
        && !matches!(stop, Some(Action::ProcessStop(_) | Action::PgStop(_)))
    {
        found.push(HostOperation::Action(Arc::new(Action::ProcessStop(ProcessStopParams {
            program: selector.program.clone(),
            arguments_contain: selector.arguments_contain.clone(),
            user: selector.user.clone(),
            watchdogs: Vec::new(),
            grace: TimeSpan(0),
            settle: TimeSpan(0),
        }))));
    }
    // Such a stop action may leave the service running as a replica, which a start condition would keep from starting.
    let may_run_as_replica =
        matches!(&stop, Some(Action::ExecRun(run)) if run.unless.is_some() || run.creates.is_some());
    if !may_run_as_replica {
        found.extend(systemd_services(component).into_iter().map(HostOperation::StartCondition));
    }
    found
}
