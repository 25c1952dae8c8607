//! Alerts: the problems that need an operator, derived from the status view and sorted by severity, then by age.
//!
//! The CLI, notifications and metrics all use this list, so they always agree on severity.

use std::collections::BTreeSet;

use baton_encoding::join_truncated;
use baton_model::{
    ids::{GroupName, RunId},
    plan::RunbookKind,
    time::{Moment, TimeSpan},
};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use self::remedy::{adopt_command, can_run_on, recovery_command, status_command};
use crate::{
    forecast::LossScope,
    verdict::is_primary_unreachable,
    view::{
        ClusterView, GateKind, GroupView, MemberStanding, MemberView, QuarantineReason, RollbackRecord, RunPhaseView,
        SystemStatusView,
    },
};

pub use baton_model::notifications::AlertSeverity;

mod schedule;
mod catch_up;
mod certificate;
mod channel;
mod clock;
mod component;
mod drill;
mod emergency;
mod host;
mod incident;
mod notified;
mod summary;
mod title;
mod config_drift;
mod debounce;
mod readiness;
mod recovery;
mod rehearsal;
mod remedy;
mod repair;
mod replication;
mod round_trip;
mod stale;
mod service;

pub use debounce::reminder_interval;
pub use incident::{Incident, IncidentKind, OperatorAction};
pub use notified::{NotifiedAlerts, without_response};
pub use recovery::describe_missed_recovery;
pub use summary::GroupSummary;

/// Maximum number of names listed in a message; the rest are counted.
const NAMED_MAX: usize = 4;
/// How many words from the start of a warning's message are used to build its alert key.
const KEY_WORDS: usize = 5;
/// How long a run may be paused, or wait for other groups, before it raises an alert.
const GATE_ALERT_DELAY: TimeSpan = TimeSpan::from_secs(300);

/// The text that every split-brain alert message starts with.
const TWO_ACTIVE: &str = "TWO ACTIVE";

/// An open problem that needs an operator's attention.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// A stable identifier for the alert's lifetime: `orders/run`, `orders/member/db1`.
    pub key: String,
    pub grade: AlertSeverity,
    /// The group that the alert is about. `None` for alerts about the coordinators.
    pub group: Option<GroupName>,
    pub since: Option<Moment>,
    /// The message, without a final period.
    pub says: String,
    /// A suggested command; `…` marks values that the operator must fill in.
    pub command: Option<String>,
}

/// The alerts of all groups and of the coordinators.
pub fn all_alerts(view: &SystemStatusView) -> Vec<Alert> {
    let mut found = coordinator_alerts(&view.cluster, view.stale.is_some());
    found.extend(view.groups.iter().flat_map(collect_group_alerts));
    stale::with_quorum_alert(sort_alerts(found), view.stale.as_ref(), &view.groups)
}

pub fn group_alerts(group: &GroupView) -> Vec<Alert> {
    let found = sort_alerts(collect_group_alerts(group));
    stale::with_quorum_alert(found, group.stale.as_ref(), std::slice::from_ref(group))
}

/// Returns the keys of alerts that must stay open for now, because no health check or replication status has yet
/// confirmed that the problem is gone.
pub fn unverified_keys(group: &GroupView) -> impl Iterator<Item = String> {
    let keys = component::unverified_keys(group).chain(replication::unverified_keys(group));
    keys.map(|key| format!("{}/{key}", group.name))
}

fn sort_alerts(mut alerts: Vec<Alert>) -> Vec<Alert> {
    alerts.sort_by(|a, b| {
        (a.grade, a.since.is_none(), a.since, &a.key).cmp(&(b.grade, b.since.is_none(), b.since, &b.key))
    });
    alerts
}

impl Alert {
    fn for_group(group: &GroupView, key: &str, severity: AlertSeverity, message: String) -> Self {
        let key = format!("{}/{key}", group.name);
        Self { key, grade: severity, group: Some(group.name.clone()), since: None, says: message, command: None }
    }

    fn for_coordinators(key: &str, severity: AlertSeverity, message: String) -> Self {
        let key = format!("coordinators/{key}");
        Self { key, grade: severity, group: None, since: None, says: message, command: None }
    }

    fn with_since(self, since: Option<Moment>) -> Self {
        Self { since, ..self }
    }

    fn with_command(self, command: impl Into<Option<String>>) -> Self {
        Self { command: command.into(), ..self }
    }
}

fn coordinator_alerts(cluster: &ClusterView, is_stale: bool) -> Vec<Alert> {
    let alert = |key: &str, severity: AlertSeverity, message: String| {
        Alert::for_coordinators(key, severity, message).with_command("baton cluster members".to_owned())
    };
    let certificates = certificate::expiring_on_coordinators(cluster)
        .into_iter()
        .chain(certificate::unusable_on_coordinators(cluster))
        .chain(certificate::untrusted(cluster));
    let voters = cluster.members.iter().filter(|member| !member.spare);
    let writing =
        voters.clone().filter(|member| !member.silent && member.apart.is_none() && member.disk_stalled_ms.is_none());
    let severity = if writing.count() > voters.count() / 2 { AlertSeverity::Warning } else { AlertSeverity::Critical };
    let stalled = cluster.members.iter().filter_map(|member| {
        let message = format!(
            "the disk of coordinator {} has stalled: a write to its Raft log has been blocked for {}, so it does not \
             count towards the quorum; repair the disk, or stop that coordinator",
            member.name,
            TimeSpan::from_secs(member.disk_stalled_ms? / 1000)
        );
        Some(alert(&format!("{}/disk", member.name), severity, message))
    });
    // The alert for the lost quorum names the unreachable coordinators. These may be further causes.
    if is_stale {
        return certificates.chain(stalled).chain(round_trip::slow(cluster)).collect();
    }
    if cluster.leader.is_none() {
        let message = "the coordinators have no leader: no switchover or failover is possible".to_owned();
        return vec![alert("leader", AlertSeverity::Critical, message).with_command(None)];
    }
    let unreachable = cluster.members.iter().filter(|member| member.silent).map(|member| {
        alert(
            &member.name,
            AlertSeverity::Warning,
            format!("coordinator {} is not responding to the leader", member.name),
        )
    });
    let quarantined = cluster.members.iter().filter_map(|member| {
        let rolled_back = "was rolled back; start it with an empty data directory, then replace it";
        let reason = if member.rolled_back { rolled_back } else { member.apart?.as_str() };
        let message = format!("coordinator {} is quarantined: it {reason}", member.name);
        let replace = format!("baton cluster replace {} --reason …", member.name);
        let command = (member.apart == Some(QuarantineReason::Disk) && !member.rolled_back).then_some(replace);
        let alert = alert(&member.name, AlertSeverity::Warning, message);
        Some(Alert { command: command.or(alert.command.clone()), ..alert })
    });
    unreachable
        .chain(quarantined)
        .chain(stalled)
        .chain(recovery::cluster_alerts(cluster))
        .chain(certificates)
        .chain(clock::skewed(cluster))
        .chain(round_trip::slow(cluster))
        .chain(channel::failing(cluster))
        .collect()
}

fn collect_group_alerts(group: &GroupView) -> Vec<Alert> {
    let mut found = component::active_elsewhere(group);
    found.extend(primary_mismatch(group));
    found.extend(blocked_run(group));
    found.extend(aborted_run(group));
    found.extend(rollback(group));
    let of_components = component::health_alerts(group);
    let is_outage_reported = component::reports_outage(group, &of_components);
    found.extend(of_components);
    found.extend(service::no_commits(group, is_outage_reported));
    found.extend(service::missed_objective(group));
    found.extend(replication::alerts(group));
    found.extend(repair::alerts(group));
    found.extend(catch_up::owed(group));
    found.extend(catch_up::skipped(group));
    found.extend(automatic_failover_alerts(group));
    found.extend(host::unreachable_hosts(group));
    found.extend(host::duplicate_agents(group));
    found.extend(host::outdated_agents(group));
    found.extend(host::wrong_power_devices(group));
    found.extend(certificate::expiring_on_hosts(group));
    found.extend(certificate::unusable_on_hosts(group));
    found.extend(member_alerts(group));
    found.extend(config_drift::drift_alerts(group));
    found.extend(readiness::not_ready_alerts(group));
    found.extend(drill::overdue(group));
    found.extend(rehearsal::failed(group).chain(rehearsal::overdue(group)));
    found.extend(schedule::missed(group));
    found.extend(warnings(group));
    if host::has_duplicate_primary(group) {
        // A failover would wait until the clone is stopped, and is then not needed.
        found.iter_mut().for_each(|alert| alert.command = None);
    }
    if !group.emergency.is_empty() {
        // The runs that the other alerts suggest would be refused.
        found.iter_mut().for_each(|alert| alert.command = None);
        found.extend(emergency::alerts(group));
    }
    if let Some(unconfirmed) = recovery::unconfirmed_primary(group) {
        // After disaster recovery, the recorded primary may be wrong until an operator confirms it. Until then, remove
        // the commands that the other alerts suggest, because they would start runs or rely on the recorded primary.
        found.iter_mut().for_each(|alert| alert.command = None);
        found.push(unconfirmed);
    }
    found
}

/// Returns an alert if the actual primary differs from the recorded one.
fn primary_mismatch(group: &GroupView) -> Option<Alert> {
    let drift = group.drift.as_ref()?;
    let alert = match drift.both {
        true => {
            let message =
                format!("{TWO_ACTIVE}: {}; determine which has the newer data before stopping either", drift.says);
            Alert::for_group(group, "drift", AlertSeverity::Critical, message).with_command(status_command(group))
        }
        false => {
            let message = format!(
                "the primary role was moved outside Baton: {}; until the change is adopted, no run that \
                 relies on the recorded primary can start",
                drift.says
            );
            Alert::for_group(group, "drift", AlertSeverity::Warning, message).with_command(adopt_command(group))
        }
    };
    Some(alert.with_since(Some(drift.since)))
}

/// Returns an alert for an open run that will not continue without an operator.
fn blocked_run(group: &GroupView) -> Option<Alert> {
    let run = group.open_run.as_ref()?;
    let needs_attention = match run.gate {
        Some(gate) => gate.kind == GateKind::Blocked || group.now.since(gate.since) >= GATE_ALERT_DELAY,
        None => run.waiting || (run.phase == RunPhaseView::Running && !run.why.is_empty()),
    };
    let reason = if run.why.is_empty() { String::new() } else { format!(": {}", run.why) };
    // A partly completed run may have left the service down, so the alert is critical. It is only a warning if the run
    // has changed nothing yet, or is waiting for a maintenance window.
    let severity = if run.changed && !run.until_window { AlertSeverity::Critical } else { AlertSeverity::Warning };
    let message = format!("{} ({}) is {}{reason}", run.id, run.runbook, run.state());

    // An abort would not bring back a lost primary. A failover supersedes the run.
    let can_fail_over = group.forecast_for(LossScope::Server).is_some_and(|own| own.command.is_some());
    let needs_failover = can_fail_over && is_primary_unreachable(group) && run.kind == RunbookKind::Planned;
    needs_attention.then(|| {
        Alert::for_group(group, "run", severity, message)
            .with_since(run.gate.map(|gate| gate.since).or(run.since))
            .with_command(if needs_failover { recovery_command(group) } else { run.id.show_command() })
    })
}

/// Returns an alert if the last run was aborted and left partial changes that are still unresolved.
fn aborted_run(group: &GroupView) -> Option<Alert> {
    let run = group.unfinished.as_ref().filter(|_| group.open_run.is_none() && group.owed.is_none())?;
    let message = format!(
        "{} ({}) was aborted before it finished; {}; clean up, then clear this alert",
        run.id, run.runbook, run.why
    );
    let alert = Alert::for_group(group, "unfinished", AlertSeverity::Warning, message);
    Some(alert.with_since(run.ended).with_command(format!("baton auto rearm {} --reason …", group.name)))
}

fn rollback(group: &GroupView) -> Option<Alert> {
    let RollbackRecord { run, runbook, at, cause } = group.rollback.as_ref()?;
    let advice = format!("; run it again, or clear this alert with \"baton auto rearm {} --reason …\"", group.name);
    let advice = if group.stale.is_none() { advice.as_str() } else { "" };
    let message = format!("{run} ({runbook}) failed and was rolled back: {}{advice}", cause.trim_end_matches('.'));
    Some(
        Alert::for_group(group, "rollback", AlertSeverity::Warning, message)
            .with_since(Some(*at))
            .with_command(run.show_command()),
    )
}

/// Alerts about anything that blocks, or has blocked, automatic failover.
fn automatic_failover_alerts(group: &GroupView) -> Vec<Alert> {
    let Some(automatic) = &group.automatic else { return Vec::new() };
    let paused = automatic.paused.as_ref().map(|paused| {
        let subject =
            if group.repairs.is_empty() { "automatic failover is" } else { "automatic failover and repairs are" };
        let (message, command) = match automatic.group_stopped {
            true => (
                format!("{subject} paused until the primary runs again, because {} {}", paused.who, paused.why),
                format!("baton run {} start", group.name),
            ),
            false => (
                format!("{subject} paused by {}: {}", paused.who, paused.why),
                format!("baton auto resume {}", group.name),
            ),
        };
        let alert =
            Alert::for_group(group, "automatic/paused", AlertSeverity::Warning, message).with_since(Some(paused.when));
        alert.with_command(command)
    });
    // When an automatic failover starts, further automatic failovers are disabled. Do not alert about that while the
    // failover is still running.
    let is_running = |by: &RunId| group.open_run.as_ref().is_some_and(|run| run.id == *by);
    let limited = automatic.limited.as_ref().filter(|limited| !is_running(&limited.by)).map(|limited| {
        let (suffix, rearm) = match repair::will_rearm(group) {
            true => ("; a repair will re-arm it", Some(status_command(group))),
            false => ("", group.open_run.is_none().then(|| format!("baton auto rearm {} --reason …", group.name))),
        };
        let message = format!("limited: {}{suffix}", limited.describe());
        Alert::for_group(group, "automatic/limited", AlertSeverity::Warning, message)
            .with_since(Some(limited.since))
            .with_command(rearm)
    });
    let missed = group.refused_failover().map(|refused| {
        let message = format!("automatic failover {}", refused.says);
        Alert::for_group(group, "automatic/missed", AlertSeverity::Critical, message)
            .with_since(Some(refused.since))
            .with_command(recovery_command(group))
    });
    let missing_consent = automatic.missing_consent.clone();
    let missing_consent =
        missing_consent.map(|message| Alert::for_group(group, "automatic/consent", AlertSeverity::Critical, message));
    [paused, limited, missed, missing_consent].into_iter().flatten().collect()
}

/// Alerts about members that cannot take over.
fn member_alerts(group: &GroupView) -> Vec<Alert> {
    let others: Vec<&MemberView> = group.members.iter().filter(|member| !member.primary).collect();
    let detached = others.iter().filter(|member| member.standing == MemberStanding::Detached).map(|member| {
        let because = if member.because.is_empty() { String::new() } else { format!("{}: ", member.because) };
        let by = member.by.as_ref().map_or_else(String::new, |by| format!(" ({by})"));
        let moves = if member.way_back_moves { "; the runbook that rejoins it also moves the role to it" } else { "" };
        // With a `replication` section, a detached member does not keep the role from moving to another member.
        let (blocked, may_have_diverged) = match &group.replication {
            Some(replication) => {
                let has_own_writes = member.replication.as_ref().is_some_and(|own| own.has_own_writes);
                ("it can take over", has_own_writes || replication.possibly_diverged.contains(&member.name))
            }
            None => ("the next role change", false),
        };
        let (consequence, rejoin_command) = if may_have_diverged && !member.follows {
            let keeping = remedy::describe_keeping_diverged(group, &member.name);
            let (verb, keeping) = keeping.map_or(("may have", String::new()), |way| ("has", format!(", {way}")));
            let consequence = format!(
                " and {verb} diverged: it may hold commits that {} lacks; save the data that you need before you \
                 rejoin it{keeping}",
                group.primary
            );
            (consequence, member.way_back.clone())
        } else if let Some(obstacle) = repair::rejoin_obstacle(group, member) {
            (format!("; {obstacle}"), member.way_back.clone())
        } else if repair::will_rejoin(group, member) {
            ("; a repair will rejoin it".to_owned(), Some(status_command(group)))
        } else if member.follows {
            let consequence =
                format!("; its hosts report that it is replicating again, which must be recorded before {blocked}");
            (consequence, Some(adopt_command(group)))
        } else {
            (format!(" and must rejoin before {blocked}{moves}"), member.way_back.clone())
        };
        let (message, rejoin_command) = match member.drained {
            true => (format!("{} is out of service for maintenance{by}", member.name), member.way_back.clone()),
            false => (format!("limited: {because}{} is detached{by}{consequence}", member.name), rejoin_command),
        };
        let rejoin_command = rejoin_command.filter(|_| can_run_on(group, &member.hosts));
        Alert::for_group(group, &format!("member/{}", member.name), AlertSeverity::Warning, message)
            .with_since(member.since)
            .with_command(rejoin_command)
    });
    let mut found: Vec<Alert> = detached.collect();
    if !others.is_empty() && others.iter().all(|member| member.standing == MemberStanding::Lost) {
        let message = format!("no standby can take over from {}: all other members were declared lost", group.primary);
        found.push(
            Alert::for_group(group, "standby", AlertSeverity::Warning, message).with_command(status_command(group)),
        );
    }
    found
}

/// Converts the group's free-text warnings into alerts. Each alert key is built from the first words of the message,
/// excluding numbers because they change.
fn warnings(group: &GroupView) -> Vec<Alert> {
    let mut keys = BTreeSet::new();
    let mut found = Vec::new();
    for warning in &group.warnings {
        let is_part = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '.');
        let words = warning.split(|c: char| !is_part(c)).filter(|word| word.starts_with(char::is_alphabetic));
        let words: Vec<String> = words.take(KEY_WORDS).map(str::to_lowercase).collect();
        let mut key = format!("warning/{}", words.join("-"));
        while !keys.insert(key.clone()) {
            key.push('+');
        }
        found.push(Alert::for_group(group, &key, AlertSeverity::Warning, warning.clone()));
    }
    found
}

/// Formats names as `a, b and 3 more`.
fn format_names(names: impl IntoIterator<Item: ToString>) -> String {
    join_truncated(names, NAMED_MAX)
}

#[cfg(test)]
mod tests;
