//! Alerts about hosts that are unreachable, have two agents, or could not be fenced.

use std::collections::BTreeMap;

use baton_model::ids::HostName;

use super::{Alert, AlertSeverity, format_names, remedy::recovery_command};
use crate::{
    verdict::{is_primary_unreachable, probes::find_unobservable},
    view::{GroupView, HostView, MemberStanding},
};

/// Returns all hosts of the group, except those that belong only to members that were declared lost.
pub(super) fn expected_hosts(group: &GroupView) -> BTreeMap<&HostName, &HostView> {
    let of_members =
        group.members.iter().filter(|member| member.standing != MemberStanding::Lost).flat_map(|member| &member.hosts);
    of_members.chain(group.roles.values().flatten()).map(|host| (&host.name, host)).collect()
}

/// The major and minor version of the oldest agent that understands every role assignment.
const OLDEST_AGENT: (u32, u32) = (0, 5);

/// Such an agent keeps its session, because a refusal would end its lease.
pub(super) fn outdated_agents(group: &GroupView) -> Option<Alert> {
    let is_outdated = |version: &str| {
        let mut numbers = version.split('.').map_while(|number| number.parse().ok());
        numbers.next().zip(numbers.next()).is_some_and(|release| release < OLDEST_AGENT)
    };
    let hosts = expected_hosts(group).into_values().filter(|host| host.version.as_deref().is_some_and(is_outdated));
    let names = Vec::from_iter(hosts.map(|host| host.name.as_str()));
    if names.is_empty() {
        return None;
    }

    let message =
        format!("upgrade baton-agent on {}: these coordinators no longer support its version", format_names(names));
    Some(
        Alert::for_group(group, "agent-version", AlertSeverity::Warning, message)
            .with_command("baton hosts".to_owned()),
    )
}

/// Returns an alert for hosts that no coordinator can reach. It is critical if that leaves it unknown whether clients
/// are served.
pub(super) fn unreachable_hosts(group: &GroupView) -> Option<Alert> {
    let is_needed = |host: &HostView| !host.needs_no_agent || is_primary_unreachable(group);
    let unreachable: Vec<&HostView> =
        expected_hosts(group).into_values().filter(|host| host.is_unreachable() && is_needed(host)).collect();
    if unreachable.is_empty() {
        return None;
    }
    let since = unreachable.iter().filter_map(|host| host.away_since).min();
    let (revoked, silent): (Vec<&HostView>, Vec<&HostView>) = unreachable.iter().partition(|host| host.revoked);
    let names_of = |hosts: &[&HostView]| format_names(hosts.iter().map(|host| &host.name));
    let replace = (!revoked.is_empty())
        .then(|| format!("replace the revoked certificate of {} (see \"baton ca agent --help\")", names_of(&revoked)));
    let message = |parts: [Option<String>; 2]| {
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        format!("no coordinator can reach {}: {}", names_of(&unreachable), parts.join("; "))
    };
    let alert = if is_primary_unreachable(group) {
        let unknown = format!("it is unknown whether {} is serving", group.primary);
        Alert::for_group(group, "hosts", AlertSeverity::Critical, message([Some(unknown), replace]))
            .with_command(recovery_command(group))
    } else if let Some(component) = find_unobservable(group) {
        let unknown = format!("it is unknown whether {component} is serving");
        Alert::for_group(group, "hosts", AlertSeverity::Critical, message([Some(unknown), replace]))
            .with_command("baton hosts".to_owned())
    } else {
        let place = if revoked.is_empty() { "there".to_owned() } else { format!("on {}", names_of(&silent)) };
        let check = (!silent.is_empty()).then(|| format!("check that baton-agent is running {place}"));
        Alert::for_group(group, "hosts", AlertSeverity::Warning, message([replace, check]))
            .with_command("baton hosts".to_owned())
    };
    Some(alert.with_since(since))
}

pub(super) fn duplicate_agents(group: &GroupView) -> impl Iterator<Item = Alert> {
    expected_hosts(group).into_values().filter_map(|host| {
        let duplicate = host.duplicate_agent.as_ref()?;
        let addresses = Vec::from_iter(duplicate.addresses.iter().map(String::as_str)).join(" and ");
        let from = if addresses.is_empty() { String::new() } else { format!(" from {addresses}") };
        let (name, code) = (&host.name, btn::DUPLICATE_AGENT);
        let (severity, problem) = if duplicate.is_refused {
            (
                AlertSeverity::Warning,
                format!("a second agent tries to connect as {name}{from}, and is refused ({code})"),
            )
        } else {
            let effect = "so it gets no lease and cannot be fenced";
            (AlertSeverity::Critical, format!("two agents connect as {name}{from} ({code}), {effect}"))
        };
        let message = format!("{problem}; stop the agent on the cloned machine");
        let alert = Alert::for_group(group, &format!("duplicate/{name}"), severity, message);
        Some(alert.with_since(Some(duplicate.since)))
    })
}

pub(super) fn has_duplicate_primary(group: &GroupView) -> bool {
    let mut hosts = group.members.iter().filter(|member| member.primary).flat_map(|member| &member.hosts);
    hosts.any(|host| host.duplicate_agent.as_ref().is_some_and(|duplicate| !duplicate.is_refused))
}

pub(super) fn wrong_power_devices(group: &GroupView) -> impl Iterator<Item = Alert> {
    group.wrong_power_devices.iter().map(|host| {
        let message = format!(
            "the power device of {host} says \"off\" while that host responds, so it cannot fence it; correct its \
             power_device, and apply the group file"
        );
        Alert::for_group(group, &format!("power/{host}"), AlertSeverity::Critical, message)
    })
}
