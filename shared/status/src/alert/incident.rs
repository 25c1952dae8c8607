//! The incident that explains a group's state: what has happened, what Baton is doing, and whether a person must act.

use baton_model::{
    plan::RunbookKind,
    time::{Moment, TimeSpan},
};

use super::{
    Alert, AlertSeverity, component, format_names,
    remedy::{recovery_command, status_command},
    repair,
};
use crate::{
    forecast::{LossScope, Recovery},
    verdict::{GroupVerdict, ServiceState, is_primary_unreachable, probes::is_unexpectedly_down},
    view::{
        AutomaticFailoverView, ExpectedDowntimeReason, GroupView, HostView, MemberStanding, MemberView, RunSummary,
        RunTriggerKind,
    },
};

/// How long a failover is reported after the group has healed.
const HEALED_DISPLAY_TIME: TimeSpan = TimeSpan::from_secs(86_400);
/// An automatic recovery that exceeds the lease duration by this much requires an operator.
const RECOVERY_MARGIN: TimeSpan = TimeSpan::from_secs(60);
const NO_RESPONSE: &str = "no automatic action";
/// The alerts that any missing or failed member causes, by the start of their key.
const CONSEQUENCES: [&str; 8] = [
    "automatic/limited",
    "forecast",
    "member/",
    "ready/",
    "standby",
    "synchronous",
    "warning/automatic-failover-is-on-but",
    "warning/sample-",
];
/// The further alerts that a failed primary causes.
const OUTAGE_ALERTS: [&str; 5] = ["automatic/missed", "hosts", "service", "serving/", "unclear/"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Incident {
    pub kind: IncidentKind,
    pub event: String,
    pub since: Option<Moment>,
    /// What Baton is doing.
    pub response: String,
    pub action: Option<OperatorAction>,
    /// The alerts that follow from the event.
    pub alerts: Vec<Alert>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IncidentKind {
    NoQuorum,
    FailingOver,
    SwitchingOver,
    PrimaryFailed,
    /// A run has stopped the primary without moving its role.
    PlannedStop,
    /// The primary serves, and other members are missing.
    MembersMissing {
        /// Whether repairs will rejoin all of them.
        is_self_healing: bool,
    },
    Healed,
    /// A critical alert with no known cause.
    Other,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperatorAction {
    pub severity: AlertSeverity,
    pub task: String,
    pub command: Option<String>,
}

impl OperatorAction {
    fn now(task: impl Into<String>, command: Option<String>) -> Option<Self> {
        Some(Self { severity: AlertSeverity::Critical, task: task.into(), command })
    }

    fn soon(task: impl Into<String>, command: Option<String>) -> Option<Self> {
        Some(Self { severity: AlertSeverity::Warning, task: task.into(), command })
    }
}

impl Incident {
    /// Finds the incident, and moves the alerts that it explains out of `alerts`, which has the most severe first.
    pub fn take_from(group: &GroupView, alerts: &mut Vec<Alert>) -> Option<Self> {
        let service = GroupVerdict::of(group).service;
        // Commands that rely on the recorded primary must not be recommended.
        let is_disputed =
            matches!(service, ServiceState::SplitBrain | ServiceState::RoleConflict | ServiceState::Unconfirmed)
                || !group.emergency.is_empty();
        if group.stale.is_some() || is_disputed {
            return no_quorum(group, alerts).or_else(|| critical_alert(group, alerts));
        }

        role_transfer(group, alerts)
            .or_else(|| failed_primary(group, service, alerts))
            .or_else(|| critical_alert(group, alerts))
            .or_else(|| planned_stop(group, service))
            .or_else(|| missing_members(group, alerts))
            .or_else(|| healed(group).filter(|_| service.accepts_commits() == Some(true)))
    }

    fn new(kind: IncidentKind, event: String, since: Option<Moment>) -> Self {
        Self { kind, event, since, response: NO_RESPONSE.to_owned(), action: None, alerts: Vec::new() }
    }
}

impl Alert {
    /// Whether the key, after the group's name, starts with one of these.
    fn is_any_of(&self, kinds: &[&str]) -> bool {
        self.key.split_once('/').is_some_and(|(_, key)| kinds.iter().any(|kind| key.starts_with(kind)))
    }

    fn follows_outage(&self) -> bool {
        self.is_any_of(&CONSEQUENCES) || self.is_any_of(&OUTAGE_ALERTS)
    }
}

fn take(alerts: &mut Vec<Alert>, follows: impl Fn(&Alert) -> bool) -> Vec<Alert> {
    alerts.extract_if(.., |alert| follows(alert)).collect()
}

/// Whether an automatic recovery that began at this time should have ended.
fn is_overdue(group: &GroupView, since: Moment) -> bool {
    let lease = group.lease.as_ref().map_or(0, |lease| lease.lasts.0 + lease.stop_within.0);
    group.now.since(since) > TimeSpan(lease + RECOVERY_MARGIN.0)
}

fn no_quorum(group: &GroupView, alerts: &mut Vec<Alert>) -> Option<Incident> {
    let stale = group.stale.as_ref()?;
    alerts.retain(|alert| alert.group.is_some());

    let lease = group.lease.as_ref().map(|_| ", and the primary may stop when its lease expires");
    Some(Incident {
        response: format!("cannot fail over or start a run{}", lease.unwrap_or_default()),
        action: OperatorAction::now(stale.remedy(), None),
        ..Incident::new(IncidentKind::NoQuorum, stale.describe(), Some(stale.as_of))
    })
}

fn critical_alert(group: &GroupView, alerts: &mut Vec<Alert>) -> Option<Incident> {
    alerts.first().filter(|alert| alert.grade == AlertSeverity::Critical)?;
    let alert = alerts.remove(0);

    let running = group.open_run.as_ref().filter(|run| !run.waiting && run.why.is_empty());
    let command = alert.command.filter(|command| *command != status_command(group));
    let task = if command.is_some() { "continue with" } else { "resolve this" };
    Some(Incident {
        response: running.map_or_else(|| NO_RESPONSE.to_owned(), |run| describe_run(group, run)),
        action: OperatorAction::now(task, command),
        ..Incident::new(IncidentKind::Other, alert.says, alert.since)
    })
}

fn describe_run(group: &GroupView, run: &RunSummary) -> String {
    let rejoins = group.repairs.iter().any(|repair| repair.rejoins && repair.runbook == run.runbook);
    match &run.repaired_member {
        Some(member) if rejoins => format!("rejoining {member} ({})", run.id),
        Some(member) => format!("repairing {member} ({})", run.id),
        None => format!("running {} ({})", run.runbook, run.id),
    }
}

/// A switchover or failover that continues by itself.
fn role_transfer(group: &GroupView, alerts: &mut Vec<Alert>) -> Option<Incident> {
    let run = group.open_run.as_ref().filter(|run| !run.waiting && !run.until_window && run.gate.is_none())?;
    let transfer = run.transfer.as_ref().filter(|_| run.is_running())?;
    let is_failover = run.kind == RunbookKind::Forced;
    if !is_failover && is_primary_unreachable(group) {
        return None;
    }

    let event = match run.trigger {
        Some(RunTriggerKind::AutomaticFailover) => format!("the primary {} has failed", transfer.from),
        _ => format!("{} started {}", run.started.who, run.runbook),
    };
    let (kind, verb) = match is_failover {
        true => (IncidentKind::FailingOver, "failing over"),
        false => (IncidentKind::SwitchingOver, "switching over"),
    };
    let wait = if run.why.is_empty() { String::new() } else { format!(": {}", run.why) };
    let is_stuck = !run.why.is_empty() && is_overdue(group, run.started.when);
    Some(Incident {
        response: format!("{verb} from {} to {} ({}){wait}", transfer.from, transfer.to, run.id),
        action: OperatorAction::now("see what the run waits for", Some(run.id.show_command())).filter(|_| is_stuck),
        alerts: take(alerts, |alert| alert.follows_outage() || alert.is_any_of(&["run"])),
        ..Incident::new(kind, event, Some(run.started.when))
    })
}

fn failed_primary(group: &GroupView, service: ServiceState, alerts: &mut Vec<Alert>) -> Option<Incident> {
    let (primary, is_unreachable) = (&group.primary, is_primary_unreachable(group));
    let waits_for_primary =
        |alert: &Alert| alert.is_any_of(&["owed"]) && alert.command.is_none() && group.open_run.is_none();
    let is_critical = |alert: &&Alert| alert.grade == AlertSeverity::Critical && !waits_for_primary(alert);
    // The alerts about a halted run and about owed steps that can run name a more specific remedy.
    let has_other_cause = alerts.iter().filter(is_critical).any(|alert| !alert.follows_outage());
    if has_other_cause || !(is_unreachable || service == ServiceState::Down) {
        return None;
    }
    // A route may have failed long before, and restoring it does not start the primary.
    let first = alerts.iter().filter(is_critical).min_by_key(|alert| component::is_of_route(group, alert))?.clone();

    let refusal = group.refused_failover().map(|refused| refused.reason.as_str());
    let forecast = group.forecast_for(if is_unreachable { LossScope::Host } else { LossScope::Server });
    let automatic = forecast.filter(|own| own.recovery == Recovery::Automatic && refusal.is_none());
    let automatic = automatic.filter(|_| first.since.is_some_and(|since| !is_overdue(group, since)));
    let response = match (&group.open_run, automatic) {
        (Some(run), _) if !run.waiting => describe_run(group, run),
        (_, Some(forecast)) => format!("confirming the failure; then {forecast}"),
        _ => {
            let reason = refusal.or_else(|| group.forecast_for(LossScope::Server)?.reason.as_deref());
            format!("not failing over: {}", reason.unwrap_or("no automatic failover has started"))
        }
    };

    let (event, action) = match is_unreachable {
        true => (
            format!("no coordinator can reach the primary {primary}"),
            OperatorAction::now(format!("check {primary} and its agent. If it is lost"), Some(recovery_command(group))),
        ),
        false => (
            format!("the primary {primary} is down"),
            OperatorAction::now("restore the service", first.command.filter(|own| *own != status_command(group))),
        ),
    };
    Some(Incident {
        response,
        action: action.filter(|_| automatic.is_none()),
        alerts: take(alerts, Alert::follows_outage),
        ..Incident::new(IncidentKind::PrimaryFailed, event, first.since)
    })
}

fn planned_stop(group: &GroupView, service: ServiceState) -> Option<Incident> {
    let run = group.open_run.as_ref().filter(|_| service == ServiceState::Down)?;
    let stopped = group.components.iter().find(|view| {
        view.expected_down == Some(ExpectedDowntimeReason::ByRun) && view.member.as_ref() == Some(&group.primary)
    })?;

    let is_stuck = is_overdue(group, stopped.since.unwrap_or(run.started.when));
    let event = format!("{} started {}, which has stopped {}", run.started.who, run.runbook, group.primary);
    Some(Incident {
        response: describe_run(group, run),
        action: OperatorAction::now("see what the run waits for", Some(run.id.show_command())).filter(|_| is_stuck),
        ..Incident::new(IncidentKind::PlannedStop, event, Some(run.started.when))
    })
}

fn will_rejoin(group: &GroupView, member: &MemberView) -> bool {
    let may_have_diverged = group.replication.as_ref().is_some_and(|own| own.possibly_diverged.contains(&member.name))
        || member.replication.as_ref().is_some_and(|own| own.has_own_writes);
    let has_repair = repair::will_rejoin(group, member) || repair::failing_rejoin(group, &member.name).is_some();
    !member.drained && !may_have_diverged && has_repair && repair::rejoin_refusal(group, member).is_none()
}

fn missing_members(group: &GroupView, alerts: &mut Vec<Alert>) -> Option<Incident> {
    let missing = Vec::from_iter(group.members.iter().filter(|member| member.is_missing()));
    let first = *missing.first()?;
    let names = |members: &[&MemberView]| format_names(members.iter().map(|own| &own.name));
    let failover = group.last_failover.as_ref().filter(|own| own.is_unhealed(group));

    let describe = |member: &&MemberView| match failover {
        Some(failover) if failover.from == member.name => failover.describe(),
        _ if member.drained => format!("{} is out of service for maintenance", member.name),
        _ if member.is_unreachable() => format!("no coordinator can reach the standby {}", member.name),
        _ => format!("the standby {} does not replicate", member.name),
    };
    let event = Vec::from_iter(missing.iter().map(describe)).join("; ");

    let (repaired, manual): (Vec<&MemberView>, Vec<&MemberView>) =
        missing.iter().partition(|member| will_rejoin(group, member));
    let lost = Vec::from_iter(missing.iter().copied().filter(|member| !member.drained && member.is_unreachable()));
    let running = group.open_run.as_ref().filter(|run| !run.waiting);
    let failing = repaired.iter().find_map(|own| Some((&own.name, repair::failing_rejoin(group, &own.name)?)));
    let unreadable = repaired.iter().find(|member| repair::rejoin_obstacle(group, member).is_some());
    let response = match running {
        Some(run) => describe_run(group, run),
        None if failing.is_some() => format!("will retry the rejoin of {}", names(&repaired)),
        None if repaired.is_empty() => NO_RESPONSE.to_owned(),
        None if unreadable.is_some() => format!("will rejoin {} once its state can be read", names(&repaired)),
        None if lost.is_empty() => format!("will rejoin {}", names(&repaired)),
        None => format!("will rejoin {} once reachable", names(&repaired)),
    };
    let action = match (manual.first(), failing) {
        _ if !lost.is_empty() => {
            let agents = if lost.len() == 1 { "its agent" } else { "their agents" };
            OperatorAction::soon(format!("bring back {}, and {agents}", names(&lost)), None)
        }
        (_, Some((member, attempts))) => OperatorAction::soon(
            format!("fix what makes the rejoin of {member} fail"),
            Some(repair::inspect_command(group, attempts)),
        ),
        (Some(member), None) if running.is_none() => {
            let name = &member.name;
            let task = match super::remedy::describe_keeping_diverged(group, name) {
                Some(keeping) => format!(
                    "{name} may hold commits that {} lacks: rejoin it, which discards them, {keeping}",
                    group.primary
                ),
                None if member.drained => format!("after the maintenance, rejoin {name}"),
                None => format!("rejoin {name}"),
            };
            OperatorAction::soon(task, member.way_back.clone())
        }
        _ => unreadable.and_then(|member| {
            OperatorAction::soon(format!("check {}, unless its server is still starting", member.name), None)
        }),
    };

    let own_hosts = Vec::from_iter(missing.iter().flat_map(|member| &member.hosts).map(|host| &host.name));
    let is_explained = |host: &&HostView| !host.is_unreachable() || own_hosts.contains(&&host.name);
    let explains_hosts = group.hosts().values().all(is_explained);
    let explains_component = |alert: &Alert| {
        let is_named = |name: &str| alert.key.ends_with(&format!("/serving/{name}"));
        let mut instances = group.components.iter().filter(|view| is_named(view.component.as_str()));
        alert.is_any_of(&["serving/"])
            && instances.all(|view| own_hosts.contains(&&view.host) || !is_unexpectedly_down(view))
    };
    // These alerts say why a repair does not rejoin a member, or what a rejoin would discard.
    let has_own_advice = |alert: &Alert| {
        let mut members = group.members.iter().filter(|member| !member.primary && !member.drained);
        alert.is_any_of(&["member/", "standby/"])
            && members.any(|member| {
                let is_repaired = repaired.iter().any(|own| own.name == member.name);
                let has_obstacle = repair::rejoin_obstacle(group, member).is_some() && alert.is_any_of(&["member/"]);
                alert.key.ends_with(&format!("/{}", member.name)) && (!is_repaired || has_obstacle)
            })
    };
    let follows = |alert: &Alert| {
        (alert.is_any_of(&CONSEQUENCES) && !has_own_advice(alert))
            || (alert.is_any_of(&["hosts"]) && explains_hosts)
            || explains_component(alert)
    };

    let since = first.since.or_else(|| first.hosts.iter().find_map(|host| host.away_since));
    let kind = IncidentKind::MembersMissing { is_self_healing: manual.is_empty() };
    Some(Incident { response, action, alerts: take(alerts, follows), ..Incident::new(kind, event, since) })
}

fn healed(group: &GroupView) -> Option<Incident> {
    let is_current = |own: &&AutomaticFailoverView| {
        own.to == group.primary && group.primary_since <= own.ended && group.now.since(own.ended) < HEALED_DISPLAY_TIME
    };
    let failover = group.last_failover.as_ref().filter(is_current)?;
    group.members.iter().find(|member| member.name == failover.from && member.standing == MemberStanding::Standby)?;

    Some(Incident {
        response: format!("done: {} is a standby again", failover.from),
        ..Incident::new(IncidentKind::Healed, failover.describe(), Some(failover.ended))
    })
}
