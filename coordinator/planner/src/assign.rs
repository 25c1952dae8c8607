//! The assignments of a group's hosts: the part of each host, what its agent watches, and how it
//! stops what must not run there. Pure, as all plans are.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    action::Action,
    assignment::{Assignment, Part, Stop, Watched},
    expression::{Expression, Scope},
    group::{Component, ComponentProbe, Group},
    ids::{ComponentName, HostName, MemberName},
    outcome::Fault,
};

use crate::{
    Situation,
    sample::{Unresolved, resolve},
    scope,
};

/// One assignment for each host of the group. `part` gives the part of a member's hosts. The sender
/// fills in `index`.
pub fn assignments(
    group: &Group,
    situation: &Situation,
    part: impl Fn(Option<&MemberName>) -> Part,
) -> BTreeMap<HostName, Assignment> {
    // One scope for all hosts. It names every host, so a copy for each would grow with the square
    // of their number.
    let mut scope = scope::of_group(group, situation, group.vars.clone().into_iter().collect());
    let places: Vec<BTreeSet<&HostName>> =
        group.components.values().map(|one| group.hosts_with_role(&one.on).into_iter().collect()).collect();
    group
        .all_hosts()
        .map(|host| {
            let member = group.member_of(host);
            scope.insert("host".to_owned(), scope::host(group, host));
            let here = group.components.iter().zip(&places).filter(|(_, hosts)| hosts.contains(host));
            let assignment = Assignment {
                group: group.name.clone(),
                epoch: situation.epoch,
                index: 0,
                member: member.cloned(),
                part: part(member),
                lease: group.lease,
                components: here.map(|((name, component), _)| watched(group, name, component, &scope)).collect(),
                forced: false,
            };
            (host.clone(), assignment)
        })
        .collect()
}

fn watched(group: &Group, name: &ComponentName, component: &Component, scope: &Scope) -> Watched {
    let probe = probe(group, component, scope).map_err(|why| {
        let message = format!("component {name} of group {} cannot be probed here: {why}.", group.name);
        Fault::new("BTN-0175", message, "Mend the group file and apply it again.")
    });
    let stop = stop(group, component, scope).and_then(Result::ok);
    Watched {
        component: name.clone(),
        probe,
        every: component.every,
        timeout: component.timeout,
        checks: component.checks,
        exclusive: component.exclusive,
        stop,
    }
}

/// The components whose `alert_when` is false. One that cannot be evaluated stays an alert.
pub fn components_without_alert<'g>(group: &'g Group, situation: &Situation) -> BTreeSet<&'g ComponentName> {
    let conditions = group.components.iter().filter_map(|(name, one)| Some((name, one.alert_when.as_deref()?)));
    let is_false = |(_, text): &(&ComponentName, &str)| {
        let scope = scope::of_group(group, situation, group.vars.clone().into_iter().collect());
        Expression::parse(text).and_then(|condition| condition.holds(&scope)) == Ok(false)
    };
    conditions.filter(is_false).map(|(name, _)| name).collect()
}

/// The probe of a component, for the host in `scope`.
pub(crate) fn probe(group: &Group, component: &Component, scope: &Scope) -> Result<ComponentProbe, Unresolved> {
    let probe = resolve(group, &component.probe, scope)?;
    ComponentProbe::read(probe).map_err(|what| Unresolved::of(what, "probe"))
}

/// The action with which the agent on that host stops an exclusive component.
pub(crate) fn stop(group: &Group, component: &Component, scope: &Scope) -> Option<Result<Stop, Unresolved>> {
    let (action, params) = component.stop_action().filter(|_| component.exclusive)?;
    let settled = resolve(group, &params, scope)
        .and_then(|params| Action::settle(&action, params).map_err(|error| Unresolved::of(error.to_string(), &action)));
    Some(settled.map(|params| Stop { action, params }))
}

/// Exclusive components that an agent could not reliably stop: the reason and the remedy.
pub fn unstoppable(group: &Group, situation: &Situation) -> BTreeSet<(String, &'static str)> {
    let all = assignments(group, situation, |_| Part::Shared);
    let mut found = BTreeSet::new();
    for (host, assignment) in &all {
        for watched in assignment.components.iter().filter(|watched| watched.exclusive) {
            let component = &watched.component;
            let why = match &watched.stop {
                None => (
                    format!("what stops {component} on {host} has no value there"),
                    "give the host the variable that the component's stop (or probe) reads",
                ),
                // The role leaves a host with a lease only after all of its exclusive components
                // are known to be stopped.
                Some(stop) if group.lease.is_some() && is_blind(stop) && !tells(&watched.probe) => (
                    format!(
                        "nobody could tell that {component} is stopped on {host}, and the role would never leave it"
                    ),
                    match &watched.probe {
                        Ok(ComponentProbe::Tcp(_) | ComponentProbe::Http(_) | ComponentProbe::Sql(_)) => CONDITION,
                        _ => "add unless or creates to the exec.run, or repeatable: true where twice does no harm",
                    },
                ),
                Some(_) => continue,
            };
            found.insert(why);
        }
    }
    found
}

/// Whether the probe itself proves that the component is stopped.
fn tells(probe: &Result<ComponentProbe, Fault>) -> bool {
    matches!(probe, Ok(ComponentProbe::Command(command)) if command.stopped.is_some())
}

/// The remedy for a component whose probe only sees a port.
const CONDITION: &str = "add unless or creates to the exec.run: a condition that holds once its processes have ended";

/// Exclusive components in a group with a lease that would count as stopped while they are still at
/// work. Their stop ends before they do and has no condition, and a closed port does not prove that
/// a process has ended. `before` is the stored group: components that were so already are accepted.
pub fn unproven(group: &Group, before: Option<&Group>) -> Vec<(String, &'static str)> {
    if group.lease.is_none() {
        return Vec::new();
    }
    // Whatever else has changed, the component is stopped and probed as before.
    let is_same = |one: &Component, other: &Component| {
        (one.exclusive, &one.probe, &one.stop) == (other.exclusive, &other.probe, &other.stop)
    };
    let is_stored = |name: &ComponentName, component: &Component| {
        let before = before.filter(|before| before.lease.is_some()).and_then(|before| before.components.get(name));
        before.is_some_and(|before| is_same(before, component))
    };
    let found = group.components.iter().filter(|(name, one)| is_unproven(one) && !is_stored(name, one));
    found
        .map(|(name, _)| (format!("{name} would count as stopped once its port is closed, and may run on"), CONDITION))
        .collect()
}

fn is_unproven(component: &Component) -> bool {
    let Some((action, params)) = component.stop_action().filter(|_| component.exclusive) else { return false };
    let is_given = |key: &str| params.get(key).is_some_and(|value| !value.is_null());
    let mut probes = component.probe.as_object().into_iter().flat_map(|probe| probe.keys());
    let sees_a_port = probes.any(|kind| ["tcp", "http", "sql"].contains(&kind.as_str()));
    let is_repeatable = params.get("repeatable").and_then(|value| value.as_bool()).unwrap_or(false);
    action == "exec.run" && is_repeatable && sees_a_port && !is_given("unless") && !is_given("creates")
}

/// Whether the stop has no condition, and may not be run again to make sure.
fn is_blind(stop: &Stop) -> bool {
    let action = Action::parse(&stop.action, &stop.params);
    matches!(action, Ok(Action::ExecRun(run)) if run.unless.is_none() && run.creates.is_none() && !run.repeatable)
}

/// For each member, the hosts with exclusive components. Their leases must have ended before the
/// role leaves the member.
pub fn holders(group: &Group) -> BTreeMap<MemberName, BTreeSet<HostName>> {
    let exclusive: Vec<&Component> = group.components.values().filter(|component| component.exclusive).collect();
    group
        .members
        .keys()
        .map(|member| {
            let hosts = exclusive.iter().flat_map(|component| group.hosts_of(member, &component.on)).cloned();
            (member.clone(), hosts.collect())
        })
        .collect()
}

/// The hosts on which each of a member's components runs.
pub fn hosts_of_components(group: &Group, member: &MemberName) -> BTreeMap<ComponentName, Vec<HostName>> {
    group
        .components
        .iter()
        .map(|(name, component)| {
            let of_member = group.hosts_of(member, &component.on);
            // A component of a shared role counts for every member.
            let hosts = match of_member {
                [] => group.roles.get(&component.on).map_or(Vec::new(), |hosts| hosts.0.clone()),
                own => own.to_vec(),
            };
            (name.clone(), hosts)
        })
        .collect()
}
