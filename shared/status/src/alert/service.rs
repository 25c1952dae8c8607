//! Alerts about the verdict: clients cannot commit, or the next failure would miss the group's objective.

use baton_model::time::TimeSpan;

use super::{
    Alert, AlertSeverity,
    remedy::{recovery_command, status_command, synchronous_command},
};
use crate::{
    forecast::{LossForecast, LossScope},
    verdict::{GroupVerdict, ServiceState, missing_acknowledgement},
    view::{ExpectedDowntimeReason, GroupView},
};

/// How long commits may wait for the standbys to follow a new primary before that raises an alert.
const RECONNECT_TIME: TimeSpan = TimeSpan::from_secs(10);

/// Returns a critical alert while clients cannot commit, unless a run intends that. `is_reported` says whether an alert
/// about a component already reports an outage.
pub(super) fn no_commits(group: &GroupView, is_reported: bool) -> Option<Alert> {
    let GroupVerdict { service, cause, .. } = GroupVerdict::of(group);
    let (key, message, command) = match service {
        ServiceState::NoCommits if !is_commit_delay_expected(group) => {
            let command = missing_acknowledgement(group).map(|_| synchronous_command(group, " -i on=false"));
            ("commits-blocked", cause?, command.unwrap_or_else(|| status_command(group)))
        }
        ServiceState::Down if !is_reported && !is_outage_expected(group) => {
            ("service", format!("service is down: {}", cause?), recovery_command(group))
        }
        _ => return None,
    };
    Some(Alert::for_group(group, key, AlertSeverity::Critical, message).with_command(command))
}

fn is_commit_delay_expected(group: &GroupView) -> bool {
    // The alert about an outdated primary names the real cause.
    let is_outdated = group.replication.as_ref().is_some_and(|replication| replication.primary_outdated);
    let is_reconnecting = super::replication::moving_run(group).is_some_and(|run| {
        group.primary_since < run.started.when || group.now.since(group.primary_since) < RECONNECT_TIME
    });
    is_outdated || (is_reconnecting && !works_on_drained_member(group))
}

/// A run that stops the service raises its own alert if it halts.
fn is_outage_expected(group: &GroupView) -> bool {
    let is_stopped = group.open_run.as_ref().is_some_and(|run| run.changed)
        || group.components.iter().any(|view| view.expected_down == Some(ExpectedDowntimeReason::ByRun));
    is_stopped && !works_on_drained_member(group)
}

/// A run takes a member out of service so that clients do not notice its work.
fn works_on_drained_member(group: &GroupView) -> bool {
    let run = group.open_run.as_ref().map(|run| &run.id);
    run.is_some() && group.members.iter().any(|member| member.drained && member.by.as_ref() == run)
}

/// Returns an alert for the smallest loss whose forecast contradicts the group's objective.
pub(super) fn missed_objective(group: &GroupView) -> Option<Alert> {
    // Without a failover runbook the objective concerns only planned moves. At a single site, it cannot cover the site.
    let can_fail_over = group.failover_runbook().is_some();
    let has_second_site = group.members.windows(2).any(|pair| pair[0].site != pair[1].site);
    let objective = group.objective.as_ref().filter(|_| can_fail_over && group.open_run.is_none())?;
    let is_covered = |forecast: &&LossForecast| forecast.loss != LossScope::Site || has_second_site;
    group.forecast.iter().filter(is_covered).find_map(|forecast| {
        let missed = forecast.outcome.missed_objective(objective)?;
        let reason = forecast.outcome.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        let message = format!("the objective \"{missed}\" would be missed {}{reason}", forecast.condition());
        Some(Alert::for_group(group, "forecast", AlertSeverity::Warning, message).with_command(status_command(group)))
    })
}
