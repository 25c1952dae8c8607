//! Alerts about components that are running where they must not, are down where they should run, or are in an unknown
//! state.

use std::collections::BTreeSet;

use baton_model::{
    assignment::ComponentHealth, ids::MemberName, plan::RunbookKind, replication::ReplicationRole, time::TimeSpan,
};

use super::{
    Alert, AlertSeverity, TWO_ACTIVE, format_names,
    remedy::{can_run_on, failover_plan_command, plan_command, recovery_command, status_command},
};
use crate::{
    verdict::probes::{
        all_exclusive_are_up, by_component, exclusive_is_up, is_failing_over, is_of_primary, is_unexpectedly_down,
        is_up, output_suffix, primary_has_failed,
    },
    view::{AgentInterventionView, AutoFailoverMode, ComponentView, ExpectedDowntimeReason, GroupView, RunSummary},
};

/// How long a state must be unknown before it is reported. Shorter periods may be a restart or a newly started agent.
const UNKNOWN_ALERT_DELAY: TimeSpan = TimeSpan::from_secs(300);
/// The shortest such delay for a component that triggers automatic failover.
const UNKNOWN_TRIGGER_DELAY_MIN: TimeSpan = TimeSpan::from_secs(15);
/// A probe failure that begins within this time after an agent has stopped a component is attributed to that stop.
const FENCING_REPORT_WINDOW: TimeSpan = TimeSpan::from_secs(60);

/// Returns an alert for each primary-only (`exclusive`) component that runs on a member that is not primary. This is a
/// split brain only if the component also runs on the primary. Otherwise, it may be the only instance that is serving
/// clients, and must not simply be stopped.
pub(super) fn active_elsewhere(group: &GroupView) -> Vec<Alert> {
    let alert = |found: &String| {
        // The message starts with the component name: "daemon runs on dm1 and dm2 at once".
        let component = found.split(' ').next().unwrap_or_default();
        let instances = group.components.iter().filter(|view| view.exclusive && view.component.as_str() == component);
        let up: Vec<&ComponentView> = instances.filter(|view| is_up(view)).collect();
        let members: BTreeSet<&MemberName> = up.iter().filter_map(|view| view.member.as_ref()).collect();
        let since = up.iter().filter_map(|view| view.since).max();
        let (message, command) = match members.first() {
            Some(only) if members.len() == 1 => {
                let message = format!(
                    "{found}, where it is not running as far as Baton can tell; move the role to the member \
                     that runs it, or start it on the primary before stopping it"
                );
                (message, failover_plan_command(group, Some(*only)))
            }
            _ => {
                let others = up.iter().filter(|view| !is_of_primary(group, view)).map(|view| view.host.as_str());
                (format!("{TWO_ACTIVE}: {found}; stop it on {}", format_names(others)), status_command(group))
            }
        };
        let key = format!("active/{component}");
        Alert::for_group(group, &key, AlertSeverity::Critical, message).with_since(since).with_command(command)
    };
    group.dual_active.iter().map(alert).collect()
}

/// Alerts about components that are down, in an unknown state, or running without a lease.
pub(super) fn health_alerts(group: &GroupView) -> Vec<Alert> {
    let components = by_component(group).into_values();
    components
        .flat_map(|views| [failed(group, &views), unknown_state(group, &views), unstopped(group, &views)])
        .flatten()
        .collect()
}

/// Returns the alert keys of components that have not been seen healthy on every host where they should run.
pub(super) fn unverified_keys(group: &GroupView) -> impl Iterator<Item = String> {
    let is_unverified = |view: &&ComponentView| {
        let must_run = view.member.is_none() || is_of_primary(group, view);
        view.health == Some(ComponentHealth::Failed) || (must_run && view.health != Some(ComponentHealth::Healthy))
    };
    let components = by_component(group).into_iter();
    components.filter(move |(_, views)| views.iter().any(is_unverified)).map(|(name, _)| format!("serving/{name}"))
}

/// The failure alert for one component across all of its hosts.
fn failed(group: &GroupView, views: &[&ComponentView]) -> Option<Alert> {
    let down: Vec<&ComponentView> = views.iter().copied().filter(|view| is_unexpectedly_down(view)).collect();
    let component = views.first()?;
    let is_outage = if component.exclusive && component.serves_clients != Some(false) {
        // It is not an outage if the component runs on another member, because that member may be serving. A separate
        // alert covers that case.
        exclusive_is_up(group, views) == Some(false)
            && (is_failing_over(group) || down.iter().any(|view| is_of_primary(group, view)))
    } else {
        // Report an outage for this component only if no primary-only service is down. Otherwise the alert for that
        // service already reports the outage.
        primary_has_failed(group, views) && all_exclusive_are_up(group) != Some(false)
    };
    let detail = match down.first() {
        Some(first) => {
            let hosts = format_names(down.iter().map(|view| &view.host));
            let is_trigger =
                group.automatic.as_ref().is_some_and(|automatic| automatic.watches.contains(&first.component));
            let doubt = match is_trigger && down.iter().any(|view| view.never_passed && is_of_primary(group, view)) {
                true => "; this probe has never passed, so it starts no failover",
                false => "",
            };
            format!("{} has failed on {hosts}{}{doubt}", first.component, output_suffix(&first.what))
        }
        None if is_outage => format!("{} is not running on any member", component.component),
        None => return None,
    };
    let key = format!("serving/{}", component.component);
    let since = down.iter().filter_map(|view| view.since).min();
    let alert = match is_outage {
        true => {
            let fencing = down.iter().find_map(|view| find_fencing(group, view));
            let cause = fencing.map(|fencing| format!("; its agent reported{}", output_suffix(&fencing.what)));
            let message = format!("service is down: {detail}{}", cause.unwrap_or_default());
            let can_start = fencing.is_some() || lacks_only_virtual_ip(group) || is_primary_read_only(group);
            let start = start_command(group).filter(|_| can_start);
            let start = restore_command(group, &down).filter(|_| lacks_only_virtual_ip(group)).or(start);
            let (message, command) = match (start, find_run_that_blocks_start(group)) {
                (Some(start), _) => (message, start),
                (None, Some(run)) => (
                    format!("{message}; abort {}, and then run \"baton run {} start\"", run.id, group.name),
                    format!("baton abort {} --reason …", run.id),
                ),
                (None, None) => (message, recovery_command(group)),
            };
            Alert::for_group(group, &key, AlertSeverity::Critical, message).with_command(command)
        }
        false if down.iter().any(|view| view.server_commits) => {
            let message = format!(
                "the primary commits, but {detail}; compare the group file with the server's address, port and process"
            );
            Alert::for_group(group, &key, AlertSeverity::Critical, message).with_command(status_command(group))
        }
        false if component.route.is_some() && !component.exclusive => {
            let message = format!("clients may not reach the primary: {detail}");
            Alert::for_group(group, &key, AlertSeverity::Critical, message)
                .with_command(restore_command(group, &down).unwrap_or_else(|| status_command(group)))
        }
        false => {
            let is_spare = component.exclusive && component.serves_clients == Some(false);
            let can_start = is_spare && group.dual_active.is_empty() && can_run_on(group, []);
            let command = start_command(group).filter(|_| can_start).unwrap_or_else(|| status_command(group));
            Alert::for_group(group, &key, AlertSeverity::Warning, detail).with_command(command)
        }
    };
    Some(alert.with_since(since))
}

/// Finds the agent's own action that explains why a component of the primary is down, such as an expired lease.
fn find_fencing<'a>(group: &'a GroupView, down: &ComponentView) -> Option<&'a AgentInterventionView> {
    let latest = group.alerts.iter().rfind(|action| action.host == down.host)?;
    let is_cause = latest.at >= group.primary_since && down.since?.since(latest.at) <= FENCING_REPORT_WINDOW;
    (is_cause && !latest.failed && is_of_primary(group, down)).then_some(latest)
}

/// Whether the primary's server responds but does not accept writes, as MariaDB does after a reboot.
fn is_primary_read_only(group: &GroupView) -> bool {
    let primary = group.primary_replication();
    primary.is_some_and(|own| own.status.role == ReplicationRole::Standby && own.status.upstream.is_none())
}

/// Whether the primary itself is healthy. Another route may have failed too.
fn lacks_only_virtual_ip(group: &GroupView) -> bool {
    let is_down = |view: &&ComponentView| is_of_primary(group, view) && view.health != Some(ComponentHealth::Healthy);
    group.components.iter().filter(is_down).all(|view| view.virtual_ip || view.route.is_some())
}

/// The command that restores a route. If that cannot work, its plan says what an operator must do first.
fn restore_command(group: &GroupView, down: &[&ComponentView]) -> Option<String> {
    let name = down.first()?.route.as_ref()?;
    let runbook = group.runbook(name.as_str())?;
    Some(match down.iter().any(|view| view.repairable) {
        true => format!("baton run {} {name}", group.name),
        false => plan_command(group, runbook, None),
    })
}

/// Whether one of these alerts says that the service is down. A failed route does not, and must not hide an outage.
pub(super) fn reports_outage(group: &GroupView, alerts: &[Alert]) -> bool {
    alerts.iter().any(|alert| alert.grade == AlertSeverity::Critical && !is_of_route(group, alert))
}

pub(super) fn is_of_route(group: &GroupView, alert: &Alert) -> bool {
    let mut routes = group.components.iter().filter(|view| view.route.is_some() && !view.exclusive);
    routes.any(|view| alert.key == format!("{}/serving/{}", group.name, view.component))
}

/// The command that previews the `start` runbook, which ends an outage without a failover.
fn start_command(group: &GroupView) -> Option<String> {
    let start = group.runbook("start")?;
    group.open_run.is_none().then(|| plan_command(group, start, None))
}

/// The open maintenance run, if only that keeps `start` from making a read-only primary writable. A failover would
/// supersede the run, but would move the role needlessly, and possibly to the member that the run is rebuilding.
fn find_run_that_blocks_start(group: &GroupView) -> Option<&RunSummary> {
    group.runbook("start")?;
    let run = group.open_run.as_ref().filter(|run| run.kind == RunbookKind::Maintenance)?;
    (run.runbook.as_str() != "start" && is_primary_read_only(group)).then_some(run)
}

/// Alerts when a component's state has been unknown for a while. Unknown is not failed, so it does not trigger
/// automatic failover.
fn unknown_state(group: &GroupView, views: &[&ComponentView]) -> Option<Alert> {
    let automatic = group.automatic.as_ref().filter(|automatic| automatic.mode == AutoFailoverMode::On);
    let is_trigger = |view: &ComponentView| {
        is_of_primary(group, view) && automatic.is_some_and(|automatic| automatic.watches.contains(&view.component))
    };
    // Working probes reach a result within the detection time, so a trigger or a route need not wait for longer.
    let delay = |view: &ComponentView| match view.detection_time {
        Some(time) if is_trigger(view) || view.route.is_some() => {
            time.clamp(UNKNOWN_TRIGGER_DELAY_MIN, UNKNOWN_ALERT_DELAY)
        }
        _ => UNKNOWN_ALERT_DELAY,
    };
    let lasts = |view: &ComponentView| view.since.is_some_and(|since| group.now.since(since) >= delay(view));
    let is_affected = |view: &&ComponentView| {
        view.health == Some(ComponentHealth::Unknown) && view.expected_down.is_none() && lasts(view)
    };
    let unknown: Vec<&ComponentView> = views.iter().copied().filter(is_affected).collect();
    let first = unknown.first()?;
    let (severity, consequence) = match unknown.iter().any(|view| is_trigger(view)) {
        true => (AlertSeverity::Critical, ", so automatic failover will not trigger"),
        false => (AlertSeverity::Warning, ""),
    };
    let hosts = format_names(unknown.iter().map(|view| &view.host));
    let message =
        format!("the state of {} on {hosts} is unknown{consequence}{}", first.component, output_suffix(&first.what));
    let since = unknown.iter().filter_map(|view| view.since).min();
    let key = format!("unclear/{}", first.component);
    Some(Alert::for_group(group, &key, severity, message).with_since(since).with_command(status_command(group)))
}

/// Returns an alert if the primary's lease has expired but its agent has not stopped the component.
fn unstopped(group: &GroupView, views: &[&ComponentView]) -> Option<Alert> {
    let is_affected = |view: &&&ComponentView| {
        // Ignore a component that a run is already stopping. During a role transfer, it is normal for the component to
        // keep running briefly on the old primary without a lease.
        view.health == Some(ComponentHealth::Intruding)
            && is_of_primary(group, view)
            && view.expected_down != Some(ExpectedDowntimeReason::ByRun)
    };
    let view = views.iter().find(is_affected)?;
    let message = format!(
        "{} runs on {} without a lease, and its agent has not stopped it{}",
        view.component,
        view.host,
        output_suffix(&view.what)
    );
    let key = format!("unstopped/{}", view.component);
    Some(
        Alert::for_group(group, &key, AlertSeverity::Critical, message)
            .with_since(view.since)
            .with_command(status_command(group)),
    )
}
