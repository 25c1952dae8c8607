//! Reads from the components' probes whether the service is up.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{assignment::ComponentHealth, ids::ComponentName, plan::RunbookKind};

use crate::view::{ComponentView, ExpectedDowntimeReason, GroupView};

/// Maximum characters of probe output quoted in a message, since the output can be arbitrarily long.
const QUOTED_OUTPUT_MAX: usize = 160;

pub(crate) fn is_up(view: &ComponentView) -> bool {
    view.server_commits || matches!(view.health, Some(ComponentHealth::Healthy | ComponentHealth::Intruding))
}

pub(crate) fn is_of_primary(group: &GroupView, view: &ComponentView) -> bool {
    view.member.as_ref() == Some(&group.primary)
}

/// Groups the per-host status entries by component. Omits a component that is down on a host where the configuration
/// expects it to be down.
pub(crate) fn by_component(group: &GroupView) -> BTreeMap<&ComponentName, Vec<&ComponentView>> {
    let mut by_name: BTreeMap<&ComponentName, Vec<&ComponentView>> = BTreeMap::new();
    let is_off = |view: &ComponentView| view.expected_down == Some(ExpectedDowntimeReason::Configured) && !is_up(view);
    for view in group.components.iter().filter(|view| !is_off(view)) {
        by_name.entry(&view.component).or_default().push(view);
    }
    by_name
}

/// Whether the health probes show that the group's service is up. `None` if they are inconclusive.
pub fn probes_show_service(group: &GroupView) -> Option<bool> {
    let has_failed = by_component(group).values().any(|views| primary_has_failed(group, views));
    if has_failed { Some(false) } else { all_exclusive_are_up(group) }
}

/// Whether this component triggers automatic failover and is down on all of the primary's hosts. It does not matter
/// whether automatic failover is enabled. Such a failure is an outage even if the primary-only services are still
/// running, for example if the server hangs.
pub(crate) fn primary_has_failed(group: &GroupView, views: &[&ComponentView]) -> bool {
    let is_watched = |view: &ComponentView| {
        group.automatic.as_ref().is_some_and(|automatic| automatic.watches_any.contains(&view.component))
    };
    let mut required = views.iter().filter(|view| view.member.is_none() || is_of_primary(group, view)).peekable();
    // If a primary-only component runs on another member, that member may be serving clients. A separate alert covers
    // that case.
    group.dual_active.is_empty()
        && required.peek().is_some()
        && required.all(|view| is_watched(view) && is_unexpectedly_down(view) && !view.server_commits)
}

pub(crate) fn is_unexpectedly_down(view: &ComponentView) -> bool {
    view.health == Some(ComponentHealth::Failed) && view.expected_down.is_none()
}

pub(crate) fn all_exclusive_are_up(group: &GroupView) -> Option<bool> {
    let components = by_component(group).into_values();
    let is_needed = |view: &&ComponentView| view.exclusive && view.serves_clients != Some(false);
    let exclusive = components.filter(|views| views.iter().any(is_needed));
    exclusive.filter_map(|views| exclusive_is_up(group, &views)).min()
}

pub(crate) fn exclusive_is_up(group: &GroupView, views: &[&ComponentView]) -> Option<bool> {
    if views.iter().any(|view| is_up(view)) {
        return Some(true);
    }
    let is_down =
        |view: &&ComponentView| matches!(view.health, Some(ComponentHealth::Failed | ComponentHealth::Stopped));
    // During a forced failover, count the service as down until it is healthy on some member. Until then, the probe
    // results of both the old and the new primary are still changing.
    let is_down = is_failing_over(group) || views.iter().any(|view| is_of_primary(group, view) && is_down(view));
    is_down.then_some(false)
}

pub(crate) fn is_failing_over(group: &GroupView) -> bool {
    group.open_run.as_ref().is_some_and(|run| run.kind == RunbookKind::Forced && run.changed)
}

/// Formats probe output as a `: text` suffix, truncated if needed.
pub(crate) fn output_suffix(detail: &str) -> String {
    let mut text: String = detail.chars().take(QUOTED_OUTPUT_MAX).collect();
    if text.len() < detail.len() {
        text.push('…');
    }
    if text.is_empty() { text } else { format!(": {text}") }
}

/// Whether a primary-only component runs on two members.
pub(super) fn has_two_active(group: &GroupView) -> bool {
    by_component(group).values().any(|views| {
        let active = views.iter().filter(|view| view.exclusive && is_up(view)).filter_map(|view| view.member.as_ref());
        active.collect::<BTreeSet<_>>().len() > 1
    })
}

/// The components that the primary needs: its own and those on shared hosts.
fn needed_components(group: &GroupView) -> impl Iterator<Item = &ComponentView> {
    by_component(group).into_values().flatten().filter(|view| view.member.is_none() || is_of_primary(group, view))
}

fn is_known(view: &ComponentView) -> bool {
    view.health.is_some_and(|health| health != ComponentHealth::Unknown)
}

fn serves_clients(group: &GroupView, view: &ComponentView) -> bool {
    view.serves_clients.unwrap_or(Some(&view.component) == group.served_by.as_ref())
}

/// Whether each component that serves clients is up on some host, as far as its state is known.
pub(super) fn serving_components_are_up(group: &GroupView) -> Option<bool> {
    let mut is_up_by_name: BTreeMap<&ComponentName, bool> = BTreeMap::new();
    for view in needed_components(group).filter(|view| serves_clients(group, view) && is_known(view)) {
        *is_up_by_name.entry(&view.component).or_default() |= is_up(view);
    }
    is_up_by_name.into_values().min()
}

/// Returns a component that serves clients, if every host that could observe it is unreachable.
pub(crate) fn find_unobservable(group: &GroupView) -> Option<&ComponentName> {
    let hosts = || group.members.iter().flat_map(|member| &member.hosts).chain(group.roles.values().flatten());
    let is_lost = |view: &ComponentView| hosts().any(|host| host.name == view.host && host.is_unreachable());
    let mut serving = needed_components(group).filter(|view| serves_clients(group, view)).map(|view| &view.component);
    serving.find(|name| needed_components(group).filter(|view| view.component == **name).all(is_lost))
}

/// Names a component that the primary needs and whose state no host knows: its probe cannot run, or has not failed
/// often enough yet.
pub(super) fn describe_unmonitored(group: &GroupView) -> Option<String> {
    let observed: BTreeSet<&ComponentName> =
        needed_components(group).filter(|view| is_known(view)).map(|view| &view.component).collect();
    let view = needed_components(group).find(|view| !observed.contains(&view.component))?;
    Some(format!("{} is not known to be healthy on {}{}", view.component, view.host, output_suffix(&view.what)))
}

/// Names the component that is down, preferring a primary-only one.
pub(super) fn describe_outage(group: &GroupView) -> String {
    let is_down = |view: &&ComponentView| match view.health {
        Some(ComponentHealth::Failed) => true,
        health => view.exclusive && health == Some(ComponentHealth::Stopped),
    };
    let rank = |view: &&ComponentView| (!view.exclusive, !serves_clients(group, view));
    match needed_components(group).filter(is_down).min_by_key(rank) {
        Some(view) => format!("{} is down on {}{}", view.component, view.host, output_suffix(&view.what)),
        None => format!("it is not running on {}", group.primary),
    }
}

/// Names a component that the primary needs and that has failed, even if a run has stopped it.
pub(super) fn describe_failed(group: &GroupView) -> Option<String> {
    let view = needed_components(group).find(|view| view.health == Some(ComponentHealth::Failed))?;
    Some(format!("{} has failed on {}", view.component, view.host))
}
