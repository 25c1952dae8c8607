//! Hosts of a group whose agents no coordinator reaches, and hosts that a run skipped for that reason.

use std::collections::BTreeMap;

use super::{Grade, Matter, named, remedy::way_out};
use crate::{
    ids::HostName,
    runbook::CATCH_UP,
    view::{GroupView, HostView},
};

/// Every host of the group, without those that only lost members have.
pub(super) fn wanted(group: &GroupView) -> BTreeMap<&HostName, &HostView> {
    let of_members = group.members.iter().filter(|member| member.standing != "lost").flat_map(|member| &member.hosts);
    of_members.chain(group.roles.values().flatten()).map(|host| (&host.name, host)).collect()
}

/// Hosts whose agents no coordinator reaches. If the primary has no others, nobody can tell whether it serves.
pub(super) fn out_of_reach(group: &GroupView) -> Option<Matter> {
    let is_away = |host: &HostView| host.reached_by.is_empty() && !host.not_reached_by.is_empty();
    let away: Vec<&HostView> = wanted(group).into_values().filter(|host| is_away(host)).collect();
    if away.is_empty() {
        return None;
    }
    let since = away.iter().filter_map(|host| host.away_since).min();
    let names = named(away.iter().map(|host| host.name.as_str()).collect());
    let of_primary: Vec<&HostView> =
        group.members.iter().filter(|member| member.primary).flat_map(|member| &member.hosts).collect();
    let matter = if !of_primary.is_empty() && of_primary.iter().all(|host| is_away(host)) {
        let says = format!("no coordinator reaches {names}: whether {} serves is not known", group.primary);
        Matter::of(group, "hosts", Grade::Critical, says).typed(way_out(group, None))
    } else {
        let says = format!("no coordinator reaches {names}: see whether baton-agent runs there");
        Matter::of(group, "hosts", Grade::Warning, says).typed("baton hosts".to_owned())
    };
    Some(matter.lasting(since))
}

/// Hosts that still have the configuration from before a run.
pub(super) fn skipped(group: &GroupView) -> Option<Matter> {
    let first = group.skipped_hosts.first()?;
    let hosts = named(group.skipped_hosts.iter().map(|skipped| skipped.host.as_str()).collect());
    let steps = named(first.steps.iter().map(String::as_str).collect());
    let says = format!("{} skipped steps on {hosts} while unreachable; not done on {}: {steps}", first.run, first.host);
    let command = group.open_run.is_none().then(|| format!("baton run {} {CATCH_UP}", group.name));
    Some(Matter::of(group, "skipped", Grade::Warning, says).lasting(Some(first.since)).typed(command))
}
