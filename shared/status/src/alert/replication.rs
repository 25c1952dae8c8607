//! Alerts about replication: standbys that are not ready, and problems with synchronous replication.

use baton_model::{
    plan::RunbookKind,
    replication::{
        MemberReplicationStatus, ReplicationMode, ReplicationRole, ReplicationState, StandbyProblem,
        StandbyPromotionReadiness,
    },
};

use super::{
    Alert, AlertSeverity,
    remedy::{can_run_on, status_command, synchronous_command},
};
use crate::{
    verdict::describe_unusable_data,
    view::{GroupView, MemberStanding, MemberView, RunSummary},
};

const LOG_TRUNCATION_KEY: &str = "log-truncation";

/// The open run, if it is moving the primary role, which interrupts replication on purpose.
pub(super) fn moving_run(group: &GroupView) -> Option<&RunSummary> {
    let is_moving =
        |run: &&RunSummary| run.kind != RunbookKind::Maintenance && run.changed && !run.waiting && !run.until_window;
    group.open_run.as_ref().filter(is_moving)
}

pub(super) fn alerts(group: &GroupView) -> Vec<Alert> {
    if moving_run(group).is_some() {
        return Vec::new();
    }
    // The other alerts would blame the standbys, and advise turning synchronous replication off.
    if group.replication.as_ref().is_some_and(|replication| replication.primary_outdated) {
        return vec![outdated_primary(group)];
    }
    let is_primary_up = group.primary_replication().is_some_and(|own| own.status.role == ReplicationRole::Primary);
    let unready = unready_standbys(group).filter(|(_, standby)| standby.problem != Some(StandbyProblem::NotSampled));
    let unready = unready.filter_map(|(member, standby)| {
        let message = format!("standby {} is {}: {}", member.name, label(standby)?, standby.status.reason);
        // A rejoin needs a working primary, and must not overwrite a standby that is in fact the primary.
        let can_rejoin = group.drift.is_none() && group.open_run.is_none() && is_primary_up;
        let command = member.way_back.clone().filter(|_| can_rejoin).unwrap_or_else(|| status_command(group));
        Some(Alert::for_group(group, &standby_key(member), AlertSeverity::Warning, message).with_command(command))
    });
    let synchronous = synchronous_off(group)
        .or_else(|| asynchronous_fallback(group))
        .or_else(|| server_fallback(group))
        .or_else(|| restarted_standby(group))
        .or_else(|| wrong_site(group));
    let of_primary = [
        blocked_log_truncation(group),
        archive_failure(group),
        recent_crashes(group),
        shared_standby_name(group),
        consumers_ahead(group),
        synchronous,
    ];
    let unusable_data = describe_unusable_data(group)
        .map(|cause| Alert::for_group(group, "unusable-data", AlertSeverity::Critical, cause));
    unready.chain(unusable_data).chain(unusable_databases(group)).chain(of_primary.into_iter().flatten()).collect()
}

fn unusable_databases(group: &GroupView) -> impl Iterator<Item = Alert> {
    group.members.iter().filter_map(|member| {
        let own = member.replication.as_ref().filter(|own| !own.status.database_problems.is_empty())?;
        let message = format!("on {}, {}", own.host, own.status.database_problems.join("; "));
        Some(Alert::for_group(group, &format!("databases/{}", member.name), AlertSeverity::Warning, message))
    })
}

fn outdated_primary(group: &GroupView) -> Alert {
    let message = format!(
        "{} was restarted on an old copy of its data, and lacks commits that its standbys have; run \
         \"baton failover {}\", or keep its data by rejoining each standby with --accept-data-loss",
        group.primary, group.name
    );
    Alert::for_group(group, "outdated-primary", AlertSeverity::Critical, message).with_command(status_command(group))
}

pub(super) fn unverified_keys(group: &GroupView) -> impl Iterator<Item = String> {
    // SQL Server reports only one reason why it cannot truncate a log, and may alternate between the replica and a
    // pending log backup. So the alert stays open while a standby is paused or disconnected.
    let is_stalled = |member: &MemberView| {
        let state = member.replication.as_ref().map(|replication| replication.status.state);
        !member.primary && matches!(state, Some(ReplicationState::Paused | ReplicationState::Disconnected))
    };
    let log_truncation = group.members.iter().any(is_stalled).then(|| LOG_TRUNCATION_KEY.to_owned());
    unready_standbys(group).map(|(member, _)| standby_key(member)).chain(log_truncation)
}

fn standby_key(member: &MemberView) -> String {
    format!("standby/{}", member.name)
}

fn label(standby: &MemberReplicationStatus) -> Option<&'static str> {
    match standby.assessment? {
        StandbyPromotionReadiness::Unknown => Some("in an unknown state"),
        other => Some(other.as_str()),
    }
}

/// Returns the standbys that are not ready for promotion. Members marked as detached (not replicating) or lost are
/// excluded, because they have their own alerts.
fn unready_standbys(group: &GroupView) -> impl Iterator<Item = (&MemberView, &MemberReplicationStatus)> {
    let standbys = || {
        let standbys = group.members.iter().filter(|member| member.standing == MemberStanding::Standby);
        standbys.filter_map(|member| Some((member, member.replication.as_ref()?)))
    };
    // An intentionally delayed standby raises no alert, unless no other standby could take over.
    let is_delayed = |standby: &MemberReplicationStatus| standby.problem == Some(StandbyProblem::Delayed);
    let all_delayed = standbys().all(|(_, standby)| is_delayed(standby));
    standbys().filter(move |(_, standby)| match standby.problem {
        Some(_) => all_delayed || !is_delayed(standby),
        // A problem with a database has its own alert.
        None => standby.would_serve_worse() && standby.status.database_problems.is_empty(),
    })
}

/// Detached and lost members count here too, because SQL Server keeps the log for them all the same.
fn blocked_log_truncation(group: &GroupView) -> Option<Alert> {
    let reason = group.replication_statuses().find_map(|own| own.blocked_log_truncation.as_ref())?;
    let message = format!(
        "the transaction log on {} cannot be truncated: {reason}; a full log stops all writes (error 9002), so \
         resume or reconnect the replica, or remove it from the availability group",
        group.primary
    );
    Some(
        Alert::for_group(group, LOG_TRUNCATION_KEY, AlertSeverity::Warning, message)
            .with_command(status_command(group)),
    )
}

fn consumers_ahead(group: &GroupView) -> Option<Alert> {
    const RUNBOOK: &str = "confirm-consumers";

    let slots = Some(&group.replication.as_ref()?.consumers_ahead).filter(|slots| !slots.is_empty())?;
    // The group loses this runbook with its last permanent slot.
    group.runbook(RUNBOOK)?;

    let message = format!(
        "the logical consumer of slot {} may be ahead of the primary since a failover: it may have rows that were \
         never acknowledged, and skip new changes. Compare its data or resynchronize it, and then confirm that",
        slots.join(", ")
    );
    let alert = Alert::for_group(group, "consumers-ahead", AlertSeverity::Warning, message);
    Some(alert.with_command(format!("baton run {} {RUNBOOK}", group.name)))
}

fn archive_failure(group: &GroupView) -> Option<Alert> {
    let reason = group.replication_statuses().find_map(|own| own.archive_failure.as_ref())?;
    let message = format!(
        "WAL of {} is not being archived: {reason}; see the PostgreSQL log. WAL accumulates meanwhile, and a move \
         leaves a gap in the archive if it exceeds wal_keep_size",
        group.primary
    );
    Some(Alert::for_group(group, "archive", AlertSeverity::Warning, message).with_command(status_command(group)))
}

fn recent_crashes(group: &GroupView) -> Option<Alert> {
    let primary = group.primary_replication()?;
    let crashes = primary.status.recent_crashes?;
    let times = if crashes.count == 1 { "once".to_owned() } else { format!("{} times", crashes.count) };

    let message = format!(
        "the server on {} has crashed and recovered {times}; every crash ends all sessions, so find the cause in the \
         server's log",
        primary.host
    );
    let severity = if crashes.is_loop() { AlertSeverity::Critical } else { AlertSeverity::Warning };
    Some(Alert::for_group(group, "crashes", severity, message).with_command(status_command(group)))
}

fn shared_standby_name(group: &GroupView) -> Option<Alert> {
    let name = group.replication_statuses().find_map(|own| own.shared_standby_names.first())?;
    let message = format!(
        "several servers replicate from {} as {name:?}, so that standby cannot count as synchronous; find them in \
         pg_stat_replication, and stop the copy or change its application_name",
        group.primary
    );
    let alert = Alert::for_group(group, "shared-standby-name", AlertSeverity::Warning, message);
    Some(alert.with_command(status_command(group)))
}

fn synchronous_off(group: &GroupView) -> Option<Alert> {
    let since = group.synchronous_off_since?;
    let message = format!(
        "synchronous replication on {} may no longer match Baton's configuration{}: a failover without data \
         loss now requires the primary's host to be reachable",
        group.primary,
        unprotected_commits(group).map(|reason| format!(" ({reason})")).unwrap_or_default()
    );
    let alert = Alert::for_group(group, "synchronous", AlertSeverity::Warning, message).with_since(Some(since));
    Some(alert.with_command(enable_synchronous_command(group)))
}

/// Returns an alert if the group file asks for synchronous replication, but no standby is recorded as synchronous.
fn asynchronous_fallback(group: &GroupView) -> Option<Alert> {
    let replication = group.replication.as_ref()?;
    if replication.required_acks > 0 || replication.configured_acks == 0 || replication.disabled {
        return None;
    }
    let mut standbys = group.replication_statuses();
    let problem = match standbys.any(|standby| standby.status.mode == Some(ReplicationMode::Synchronous)) {
        true => format!("Baton has not recorded the synchronous standbys of {} yet", group.primary),
        false => format!("replication from {} is asynchronous, but should be synchronous", group.primary),
    };
    let message = format!("{problem}: a failover without data loss requires the primary's host to be reachable");
    let command = enable_synchronous_command(group);
    Some(Alert::for_group(group, "synchronous", AlertSeverity::Warning, message).with_command(command))
}

fn server_fallback(group: &GroupView) -> Option<Alert> {
    let reason = group.replication_statuses().find_map(|own| own.asynchronous_fallback.as_ref())?;
    let message = format!("{} has fallen back to asynchronous replication: {reason}", group.primary);
    Some(Alert::for_group(group, "synchronous", AlertSeverity::Warning, message).with_command(status_command(group)))
}

/// Returns an alert if a synchronous standby has restarted, and no repair will record that.
fn restarted_standby(group: &GroupView) -> Option<Alert> {
    let host =
        group.replication.as_ref()?.restarted.first().filter(|_| group.is_paused() || group.repairs.is_empty())?;
    let message = format!(
        "synchronous standby {host} has restarted: until the set is updated, a failover without data loss requires \
         the primary's host to be reachable"
    );
    let alert = Alert::for_group(group, "synchronous", AlertSeverity::Warning, message);
    Some(alert.with_command(enable_synchronous_command(group)))
}

fn wrong_site(group: &GroupView) -> Option<Alert> {
    let host = group.replication.as_ref()?.at_wrong_site.first()?;
    let message =
        format!("{host} is a synchronous standby, although it is not at the site that the group file asks for");
    Some(Alert::for_group(group, "synchronous", AlertSeverity::Warning, message).with_command(status_command(group)))
}

fn unprotected_commits(group: &GroupView) -> Option<&str> {
    group.replication_statuses().find_map(|own| Some(&*own.unprotected_commits.as_ref()?.reason))
}

/// Turning synchronous replication on needs a primary whose commits would wait, and a standby that replicates.
fn enable_synchronous_command(group: &GroupView) -> String {
    let replicates = |member: &&MemberView| {
        member.standing == MemberStanding::Standby
            && member.replication.as_ref().is_none_or(|standby| standby.problem.is_none())
    };
    let standby = group.members.iter().find(replicates);
    match unprotected_commits(group).is_none() && standby.is_some_and(|standby| can_run_on(group, &standby.hosts)) {
        true => synchronous_command(group, ""),
        false => status_command(group),
    }
}
