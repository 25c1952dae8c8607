//! Builds the configuration (role assignment) that is sent to the agent on each host of a group. It gives the host's
//! role, the components to monitor, and how to stop components that must not run on that host. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    action::Action,
    action::Capability,
    assignment::{AssignedComponent, HostRole, RoleAssignment, StopAction, SupervisionSettings},
    expression::{Expression, ExpressionScope},
    group::{ComponentProbe, Group, GroupConfigIssue, MonitoredComponent},
    ids::{ComponentName, Epoch, HostName, MemberName},
    outcome::Fault,
    time::Moment,
};

use crate::{
    GroupPlanningState,
    sample::{HostTemplateError, resolve},
    scope,
};

impl GroupPlanningState {
    /// The state of a group that has just been created.
    pub fn initial(group: &Group) -> Self {
        Self {
            primary_settings: None,
            primary: group.primary.clone(),
            epoch: Epoch(1),
            revision: 1,
            facts: BTreeMap::new(),
            member_statuses: BTreeMap::new(),
            dependencies: Default::default(),
        }
    }
}

/// Returns the role assignment for each host in the group. The `part` callback returns the role that a given member's
/// hosts have. Each assignment's `index` is left at zero, and is filled in when the assignment is sent.
pub fn assignments(
    group: &Group,
    state: &GroupPlanningState,
    part: impl Fn(Option<&MemberName>) -> HostRole,
) -> BTreeMap<HostName, RoleAssignment> {
    // Share one expression scope between all hosts. The scope lists every host, so copying it per host would take
    // quadratic time.
    let mut scope = scope::group_scope(group, state, group.vars.clone().into_iter().collect());
    let component_hosts: Vec<BTreeSet<&HostName>> = group
        .components
        .values()
        .map(|definition| group.hosts_with_role(&definition.on).into_iter().collect())
        .collect();
    let members = scope::members_by_host(group);
    let of_server =
        group.components.iter().filter(|(_, component)| group.replication.is_some() && component.probes_server());
    let server_probes: BTreeSet<ComponentName> = of_server.map(|(name, _)| name.clone()).collect();

    group
        .all_hosts()
        .map(|host| {
            let member = members.get(host).copied();
            scope.insert("host".to_owned(), scope::host_of_member(group, host, member));
            let local_components =
                group.components.iter().zip(&component_hosts).filter(|(_, hosts)| hosts.contains(host));
            let assignment = RoleAssignment {
                group: group.name.clone(),
                epoch: state.epoch,
                index: 0,
                member: member.cloned(),
                part: part(member),
                lease: group.lease,
                components: local_components
                    .map(|((name, component), _)| monitored_component(group, name, component, &scope))
                    .collect(),
                forced: false,
                fast_detection: group.fast_detection(),
                failsafe_standbys: Default::default(),
                supervision: SupervisionSettings { server_probes: server_probes.clone(), ..Default::default() },
            };
            (host.clone(), assignment)
        })
        .collect()
}

/// Adds the `replaced_only` components to the assignment of a host whose member was replaced at `since`.
pub fn add_replaced_components(
    group: &Group,
    state: &GroupPlanningState,
    host: &HostName,
    since: Moment,
    assignment: &mut RoleAssignment,
) {
    let Some(member) = &assignment.member else { return };
    let components = group.replaced_components.iter();
    for (name, component) in components.filter(|(_, own)| group.hosts_of(member, &own.on).contains(host)) {
        let mut scope = scope::group_scope(group, state, group.vars.clone().into_iter().collect());
        scope.insert("host".to_owned(), scope::host_of_member(group, host, Some(member)));

        assignment.components.push(monitored_component(group, name, component, &with_replaced_at(scope, since)));
        assignment.supervision.replaced_only.insert(name.clone());
    }
}

/// Adds `host.replaced_at`, which only `replaced_only` components can read.
pub(crate) fn with_replaced_at(mut scope: ExpressionScope, since: Moment) -> ExpressionScope {
    if let Some(host) = scope.get_mut("host") {
        host["replaced_at"] = since.0.into();
    }
    scope
}

fn monitored_component(
    group: &Group,
    name: &ComponentName,
    component: &MonitoredComponent,
    scope: &ExpressionScope,
) -> AssignedComponent {
    let probe = resolve_probe(group, component, scope).map_err(|reason| {
        let message =
            format!("cannot build the probe for component {name} of group {} on this host: {reason}.", group.name);
        Fault::new(btn::PROBE_NOT_BUILT, message, "Fix the group file and apply it again.")
    });
    let stop = resolve_stop(group, component, scope).and_then(Result::ok);
    AssignedComponent {
        component: name.clone(),
        probe,
        every: component.every,
        timeout: component.timeout,
        checks: component.checks,
        exclusive: component.exclusive,
        stop,
    }
}

/// Returns the components that must not raise alerts, because their `alert_when` condition is false. If the condition
/// cannot be evaluated, alerts stay enabled.
pub fn components_without_alert<'g>(group: &'g Group, state: &GroupPlanningState) -> BTreeSet<&'g ComponentName> {
    let conditions =
        group.components.iter().filter_map(|(name, component)| Some((name, component.alert_when.as_deref()?)));
    let is_false = |(_, text): &(&ComponentName, &str)| {
        let scope = scope::group_scope(group, state, group.vars.clone().into_iter().collect());
        Expression::parse(text).and_then(|condition| condition.holds(&scope)) == Ok(false)
    };
    conditions.filter(is_false).map(|(name, _)| name).collect()
}

/// Resolves a component's probe for the host in `scope`.
pub(crate) fn resolve_probe(
    group: &Group,
    component: &MonitoredComponent,
    scope: &ExpressionScope,
) -> Result<ComponentProbe, HostTemplateError> {
    let probe = resolve(group, &component.probe, scope)?;
    ComponentProbe::parse(probe).map_err(|message| HostTemplateError::new(message, "probe"))
}

/// Resolves the action that the agent uses to stop an exclusive (primary-only) component on the host in `scope`.
pub(crate) fn resolve_stop(
    group: &Group,
    component: &MonitoredComponent,
    scope: &ExpressionScope,
) -> Option<Result<StopAction, HostTemplateError>> {
    let (action, params) = component.stop_action().filter(|_| component.exclusive)?;
    let validated = resolve(group, &params, scope).and_then(|params| {
        Action::normalize_params(&action, params).map_err(|error| HostTemplateError::new(error.to_string(), &action))
    });
    Some(validated.map(|params| StopAction { action, params }))
}

/// Finds the exclusive (primary-only) components that an agent could not reliably stop.
pub fn unstoppable_components(group: &Group) -> Vec<GroupConfigIssue> {
    // Building the role assignments of a large group takes time.
    if !group.components.values().any(|component| component.exclusive) {
        return Vec::new();
    }
    let all = assignments(group, &GroupPlanningState::initial(group), |_| HostRole::Shared);
    let mut found = Vec::new();
    for (host, assignment) in &all {
        for watched in assignment.components.iter().filter(|watched| watched.exclusive) {
            let component = &watched.component;
            let (message, remedy) = match &watched.stop {
                None => (
                    format!("the stop action of component {component} cannot be resolved on host {host}"),
                    "define the variable that the component's stop action or probe reads for this host",
                ),
                // If the group uses a lease for fencing, the primary role moves only after every primary-only component
                // on the host is confirmed stopped. A stop that cannot be verified would therefore block the move.
                Some(stop)
                    if group.lease.is_some() && is_unchecked_stop(stop) && !probe_proves_stopped(&watched.probe) =>
                {
                    (
                        format!(
                            "Baton could not verify that component {component} is stopped on {host}, so the \
                         primary role could never move off that host"
                        ),
                        match &watched.probe {
                            Ok(ComponentProbe::Tcp(_) | ComponentProbe::Http(_) | ComponentProbe::Sql(_)) => {
                                ADD_CONDITION_REMEDY
                            }
                            _ => {
                                "add unless or creates to the exec.run, or set repeatable: true if it is safe to run twice"
                            }
                        },
                    )
                }
                Some(_) => continue,
            };
            found.push(stop_issue(component, message, remedy));
        }
    }
    found
}

fn stop_issue(component: &ComponentName, message: String, remedy: &str) -> GroupConfigIssue {
    GroupConfigIssue::new(btn::UNSTOPPABLE_COMPONENT, &["components", component.as_str()], message, remedy)
}

/// Returns whether the probe can prove that the component is stopped. This requires a command probe that has a
/// `stopped` setting.
fn probe_proves_stopped(probe: &Result<ComponentProbe, Fault>) -> bool {
    matches!(probe, Ok(ComponentProbe::Command(command)) if command.stopped.is_some())
}

/// The advice to show if Baton cannot verify that a component has stopped, because its probe only checks a port.
const ADD_CONDITION_REMEDY: &str = "use a command probe with \"stopped\", or add unless or creates to the exec.run, \
                                    with a condition that is true once the component has stopped";

/// Returns every reason to refuse the group because an agent could not reliably stop an exclusive component. `before`
/// is the group's stored definition.
pub fn stop_issues(group: &Group, before: Option<&Group>) -> Vec<GroupConfigIssue> {
    [unstoppable_components(group), unverifiable_stops(group, before)].concat()
}

/// Finds primary-only components that Baton could wrongly consider stopped. Only groups that use a lease for fencing
/// are checked.
///
/// A component is reported if its stop action may return before the component has stopped, and its probe only checks a
/// port. Components that are the same in `before`, the group's stored definition, are not reported.
pub fn unverifiable_stops(group: &Group, before: Option<&Group>) -> Vec<GroupConfigIssue> {
    if group.lease.is_none() {
        return Vec::new();
    }
    // A component counts as unchanged if its `exclusive`, `probe` and `stop` settings are the same.
    let is_same = |left: &MonitoredComponent, other: &MonitoredComponent| {
        (left.exclusive, &left.probe, &left.stop) == (other.exclusive, &other.probe, &other.stop)
    };
    let is_stored = |name: &ComponentName, component: &MonitoredComponent| {
        let before = before.filter(|before| before.lease.is_some()).and_then(|before| before.components.get(name));
        before.is_some_and(|before| is_same(before, component))
    };
    let found = group.components.iter().filter(|(name, left)| has_unverifiable_stop(left) && !is_stored(name, left));
    found
        .map(|(name, _)| {
            let message = format!(
                "component {name} would count as stopped once its port is closed, although it may still be running"
            );
            stop_issue(name, message, ADD_CONDITION_REMEDY)
        })
        .collect()
}

fn has_unverifiable_stop(component: &MonitoredComponent) -> bool {
    let Some((_, params)) = component.stop_action_that(Capability::RunsProgram) else { return false };
    let is_given = |key: &str| params.get(key).is_some_and(|value| !value.is_null());
    let mut probes = component.probe.as_object().into_iter().flat_map(|probe| probe.keys());
    let probes_port = probes.any(|kind| ["tcp", "http", "sql"].contains(&kind.as_str()));
    let is_repeatable = params.get("repeatable").and_then(|value| value.as_bool()).unwrap_or(false);
    component.exclusive && is_repeatable && probes_port && !is_given("unless") && !is_given("creates")
}

/// Returns whether the stop action's result cannot be checked. That is the case for an `exec.run` that has no `unless`
/// or `creates` condition and is not safe to repeat.
fn is_unchecked_stop(stop: &StopAction) -> bool {
    let action = Action::parse(&stop.action, &stop.params);
    matches!(action, Ok(Action::ExecRun(run)) if run.unless.is_none() && run.creates.is_none() && !run.repeatable)
}

/// Returns, for each member, the hosts that run primary-only components. The leases of those hosts must expire or be
/// released before the primary role moves to another member.
pub fn lease_holders(group: &Group) -> BTreeMap<MemberName, BTreeSet<HostName>> {
    let exclusive: Vec<&MonitoredComponent> =
        group.components.values().filter(|component| component.exclusive).collect();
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
            // The component runs on hosts that have a certain host role. If the member has no such hosts, use the
            // group's shared hosts with that role.
            let hosts = match of_member {
                [] => group.roles.get(&component.on).map_or(Vec::new(), |hosts| hosts.0.clone()),
                own => own.to_vec(),
            };
            (name.clone(), hosts)
        })
        .collect()
}
