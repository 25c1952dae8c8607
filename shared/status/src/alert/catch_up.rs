//! Alerts about steps that a finished run did not complete.

use baton_model::{replication::ReplicationRole, runbook::CATCH_UP};

use super::{Alert, AlertSeverity, format_names, remedy::can_run_on};
use crate::{
    verdict::is_primary_unreachable,
    view::{GroupView, HostView, OwedStepsView, SkippedHostView},
};

fn command(group: &GroupView) -> String {
    format!("baton run {} {CATCH_UP}", group.name)
}

/// Returns an alert for steps that are owed since the role moved. Clients may still be sent to the old primary.
pub(super) fn owed(group: &GroupView) -> Option<Alert> {
    let OwedStepsView { run, since, cause, steps, is_retried, overwrites_data } = group.owed.as_ref()?;
    let steps = format_names(steps);
    let remedy = if *is_retried { "retries them" } else { "performs them" };
    let message = format!(
        "{run} left steps undone: {steps} ({}); {CATCH_UP} {remedy}, and \"baton skip {run} --reason …\" waives them",
        cause.trim_end_matches('.')
    );
    let alert = Alert::for_group(group, "owed", AlertSeverity::Critical, message).with_since(Some(*since));
    // The service may be down only because these steps are owed.
    let can_run = group.open_run.is_none() && !is_primary_unreachable(group) && !needs_start_first(group);
    let acceptance = if *overwrites_data { " --accept-data-loss" } else { "" };
    Some(alert.with_command(can_run.then(|| command(group) + acceptance)))
}

/// With `replication`, starting and promoting the server are never owed: the `start` runbook does both.
fn needs_start_first(group: &GroupView) -> bool {
    let primary = group.primary_replication();
    group.replication.is_some()
        && primary.is_some_and(|own| matches!(own.status.role, ReplicationRole::Standby | ReplicationRole::Down))
}

/// Returns an alert for hosts that a run skipped, and that therefore still have their old configuration. It is critical
/// once such a host is back, if that configuration names a former primary.
pub(super) fn skipped(group: &GroupView) -> Option<Alert> {
    let first = group.skipped_hosts.first()?;
    let hosts = format_names(group.skipped_hosts.iter().map(|skipped| &skipped.host));
    let steps = format_names(&first.steps);
    let message =
        format!("{} skipped steps on {hosts} while unreachable; not done on {}: {steps}", first.run, first.host);
    let all = group.hosts();
    let skipped: Vec<(&SkippedHostView, &HostView)> =
        group.skipped_hosts.iter().filter_map(|own| Some((own, *all.get(&own.host)?))).collect();
    let is_misdirected = skipped.iter().any(|(own, host)| own.transferred && !host.reached_by.is_empty());
    let severity = if is_misdirected { AlertSeverity::Critical } else { AlertSeverity::Warning };
    let command = can_run_on(group, skipped.iter().map(|(_, host)| *host)).then(|| command(group));
    Some(Alert::for_group(group, "skipped", severity, message).with_since(Some(first.since)).with_command(command))
}
