//! Components that run where they must not, that do not run where they must, or whose state is unknown.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Grade, Matter, TWO_ACTIVE, named,
    remedy::{look, way_out},
};
use crate::{
    assignment::Health,
    ids::{ComponentName, MemberName},
    plan::Kind,
    time::Span,
    view::{ComponentView, ExpectedDown, GroupView},
};

/// How many characters of a host's text a sentence repeats: a probe's answer may hold a whole program.
const SAID_MAX: usize = 160;
/// How long a state must be unknown to be reported. Before that it may be a restart, or an agent that has just started.
const UNCLEAR_AFTER: Span = Span::from_secs(300);

fn is_up(view: &ComponentView) -> bool {
    matches!(view.health, Some(Health::Healthy | Health::Intruding))
}

fn is_of_primary(group: &GroupView, view: &ComponentView) -> bool {
    view.member.as_ref() == Some(&group.primary)
}

/// An exclusive component runs where the role is not. Only if it runs on the primary too, two are active. Otherwise,
/// whoever stops it may stop the only one that serves.
pub(super) fn active_elsewhere(group: &GroupView) -> Vec<Matter> {
    let matter = |found: &String| {
        // "daemon runs on dm1 and dm2 at once": the component comes first.
        let component = found.split(' ').next().unwrap_or_default();
        let of_it = group.components.iter().filter(|view| view.exclusive && view.component.as_str() == component);
        let up: Vec<&ComponentView> = of_it.filter(|view| is_up(view)).collect();
        let members: BTreeSet<&MemberName> = up.iter().filter_map(|view| view.member.as_ref()).collect();
        let since = up.iter().filter_map(|view| view.since).max();
        let (says, command) = match members.first() {
            Some(only) if members.len() == 1 => {
                let says = format!(
                    "{found}, where it is not seen to run; let the role follow it, or start it there before you stop it"
                );
                (says, way_out(group, Some(*only)))
            }
            _ => {
                let others = up.iter().filter(|view| !is_of_primary(group, view)).map(|view| view.host.as_str());
                (format!("{TWO_ACTIVE}: {found}; stop it on {}", named(others.collect())), look(group))
            }
        };
        let key = format!("active/{component}");
        Matter::of(group, &key, Grade::Critical, says).lasting(since).typed(command)
    };
    group.dual_active.iter().map(matter).collect()
}

/// Components that should run and do not, or run and must not.
pub(super) fn unwell(group: &GroupView) -> Vec<Matter> {
    let components = by_component(group).into_values();
    components
        .flat_map(|views| [failed(group, &views), unclear(group, &views), unstopped(group, &views)])
        .flatten()
        .collect()
}

/// The views of each component that is meant to run.
fn by_component(group: &GroupView) -> BTreeMap<&ComponentName, Vec<&ComponentView>> {
    let mut by_name: BTreeMap<&ComponentName, Vec<&ComponentView>> = BTreeMap::new();
    let is_off = |view: &ComponentView| view.expected_down == Some(ExpectedDown::Configured) && !is_up(view);
    for view in group.components.iter().filter(|view| !is_off(view)) {
        by_name.entry(&view.component).or_default().push(view);
    }
    by_name
}

/// Whether the probes show the service up. `None` if they cannot tell.
pub fn is_serving(group: &GroupView) -> Option<bool> {
    let has_failed = by_component(group).values().any(|views| primary_has_failed(group, views));
    if has_failed { Some(false) } else { all_exclusive_are_up(group) }
}

/// Whether the component is down on the whole primary, and is a reason for automatic failover in whatever mode. That is
/// an outage even while the exclusive components run, as those of a hung server do.
fn primary_has_failed(group: &GroupView, views: &[&ComponentView]) -> bool {
    let is_watched = |view: &ComponentView| {
        group.automatic.as_ref().is_some_and(|automatic| automatic.watches_any.contains(&view.component))
    };
    let mut required = views.iter().filter(|view| view.member.is_none() || is_of_primary(group, view)).peekable();
    // Another member may serve instead, which is an alert of its own.
    group.dual_active.is_empty()
        && required.peek().is_some()
        && required.all(|view| is_watched(view) && is_unexpectedly_down(view))
}

fn is_unexpectedly_down(view: &ComponentView) -> bool {
    view.health == Some(Health::Failed) && view.expected_down.is_none()
}

fn all_exclusive_are_up(group: &GroupView) -> Option<bool> {
    let components = by_component(group).into_values();
    let exclusive = components.filter(|views| views.iter().any(|view| view.exclusive));
    exclusive.filter_map(|views| exclusive_is_up(group, &views)).min()
}

fn exclusive_is_up(group: &GroupView, views: &[&ComponentView]) -> Option<bool> {
    if views.iter().any(|view| is_up(view)) {
        return Some(true);
    }
    let is_down = |view: &&ComponentView| matches!(view.health, Some(Health::Failed | Health::Stopped));
    // During a forced run the probes of both members are in flux. Only a healthy one ends the outage.
    let is_down = is_failing_over(group) || views.iter().any(|view| is_of_primary(group, view) && is_down(view));
    is_down.then_some(false)
}

fn is_failing_over(group: &GroupView) -> bool {
    group.open_run.as_ref().is_some_and(|run| run.kind == Kind::Forced && run.changed)
}

/// Components that are not seen healthy on every host where they should run.
pub(super) fn unverified_keys(group: &GroupView) -> impl Iterator<Item = String> {
    let is_unverified = |view: &&ComponentView| {
        let must_run = view.member.is_none() || is_of_primary(group, view);
        view.health == Some(Health::Failed) || (must_run && view.health != Some(Health::Healthy))
    };
    let components = by_component(group).into_iter();
    components.filter(move |(_, views)| views.iter().any(is_unverified)).map(|(name, _)| format!("serving/{name}"))
}

/// One component, on every host that has it.
fn failed(group: &GroupView, views: &[&ComponentView]) -> Option<Matter> {
    let down: Vec<&ComponentView> = views.iter().copied().filter(|view| is_unexpectedly_down(view)).collect();
    let component = views.first()?;
    let is_outage = if component.exclusive {
        // If another member has it running, that member serves, or may serve. That is a matter of its own.
        exclusive_is_up(group, views) == Some(false)
            && (is_failing_over(group) || down.iter().any(|view| is_of_primary(group, view)))
    } else {
        // An exclusive component that is down reports the same outage.
        primary_has_failed(group, views) && all_exclusive_are_up(group) != Some(false)
    };
    let what = match down.first() {
        Some(first) => {
            let hosts = named(down.iter().map(|view| view.host.as_str()).collect());
            format!("{} has failed on {hosts}{}", first.component, said(&first.what))
        }
        None if is_outage => format!("{} is not running on any member", component.component),
        None => return None,
    };
    let key = format!("serving/{}", component.component);
    let since = down.iter().filter_map(|view| view.since).min();
    let matter = match is_outage {
        true => {
            let says = format!("nobody serves: {what}");
            Matter::of(group, &key, Grade::Critical, says).typed(way_out(group, None))
        }
        false => Matter::of(group, &key, Grade::Warning, what).typed(look(group)),
    };
    Some(matter.lasting(since))
}

/// The state has been unknown for a while. Unknown does not count as failed, so no automatic failover begins either.
fn unclear(group: &GroupView, views: &[&ComponentView]) -> Option<Matter> {
    let lasts = |view: &ComponentView| view.since.is_some_and(|since| group.now.since(since) >= UNCLEAR_AFTER);
    let is_it =
        |view: &&ComponentView| view.health == Some(Health::Unknown) && view.expected_down.is_none() && lasts(view);
    let unclear: Vec<&ComponentView> = views.iter().copied().filter(is_it).collect();
    let first = unclear.first()?;
    let automatic = group.automatic.as_ref().filter(|automatic| automatic.mode == "on");
    let is_watched = automatic.is_some_and(|automatic| automatic.watches.contains(&first.component));
    let (grade, so) = match is_watched && unclear.iter().any(|view| is_of_primary(group, view)) {
        true => (Grade::Critical, ", and as long as that is so it does not fail over by itself"),
        false => (Grade::Warning, ""),
    };
    let hosts = named(unclear.iter().map(|view| view.host.as_str()).collect());
    let says = format!("nobody can tell how {} is on {hosts}{so}{}", first.component, said(&first.what));
    let since = unclear.iter().filter_map(|view| view.since).min();
    let key = format!("unclear/{}", first.component);
    Some(Matter::of(group, &key, grade, says).lasting(since).typed(look(group)))
}

/// The primary's lease has expired, and its agent has not stopped the component. On other members `active_elsewhere` reports it.
fn unstopped(group: &GroupView, views: &[&ComponentView]) -> Option<Matter> {
    let is_it = |view: &&&ComponentView| {
        // A role transfer has the old primary's agent stop it.
        view.health == Some(Health::Intruding)
            && is_of_primary(group, view)
            && view.expected_down != Some(ExpectedDown::ByRun)
    };
    let view = views.iter().find(is_it)?;
    let says = format!(
        "{} runs on {} without a lease, and its agent has not stopped it{}",
        view.component,
        view.host,
        said(&view.what)
    );
    let key = format!("unstopped/{}", view.component);
    Some(Matter::of(group, &key, Grade::Critical, says).lasting(view.since).typed(look(group)))
}

/// A host's text, after a colon.
fn said(what: &str) -> String {
    let mut text: String = what.chars().take(SAID_MAX).collect();
    if text.len() < what.len() {
        text.push('…');
    }
    if text.is_empty() { text } else { format!(": {text}") }
}
