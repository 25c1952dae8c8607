//! Chooses the alerts to send, so that one event makes one notification and its resolution.

use baton_model::time::TimeSpan;

use super::{
    Alert, AlertSeverity, group_alerts,
    incident::{Incident, IncidentKind},
    sort_alerts,
};
use crate::view::{ClusterView, CoordinatorView, GroupView, HostView, SystemStatusView};

/// How long the alert of a failover stays open at least, so that a new leader still finds it.
const FAILOVER_OPEN_MIN: TimeSpan = TimeSpan::from_secs(120);
/// How long that alert waits, so that the downtime is measured and a lost host is known to be unreachable.
const SETTLING_TIME: TimeSpan = TimeSpan::from_secs(10);
/// Starts the last part of a message, which is true only while the alert is open.
const RESPONSE_PREFIX: &str = ". Baton: ";

#[derive(Debug, Default)]
pub struct NotifiedAlerts {
    pub alerts: Vec<Alert>,
    /// The keys of active alerts that another one stands for. Those that were sent earlier must not be resolved.
    pub folded_keys: Vec<String>,
}

impl NotifiedAlerts {
    pub fn of(status: &SystemStatusView) -> Self {
        let (mut alerts, mut folded_keys) = (status.matters.clone(), Vec::new());
        for group in &status.groups {
            let incident = Incident::take_from(group, &mut group_alerts(group));
            folded_keys.extend(list_earlier_failovers(group));

            // Where a person must rejoin the member, each alert has its own advice.
            let is_self_healing = |own: &&Incident| own.kind == IncidentKind::MembersMissing { is_self_healing: true };
            let healing = incident.as_ref().filter(is_self_healing);
            let Some(mut lead) = failover_alert(group).or_else(|| member_alert(group, healing?)) else { continue };

            if let Some(incident) = healing {
                let later_loss = has_lost_host_after(group, &lead).then(|| format!("{}/hosts", group.name));
                let folded = incident.alerts.iter().map(|alert| alert.key.clone());
                folded_keys.extend(folded.filter(|key| *key != lead.key && Some(key) != later_loss.as_ref()));

                for CoordinatorView { name, .. } in find_lost_coordinators(group, &status.cluster) {
                    lead.says += &format!(". Coordinator {name} on that host is down too");
                    folded_keys.push(format!("coordinators/{name}"));
                }
            }
            lead.says += &incident.as_ref().and_then(describe_response).unwrap_or_default();

            alerts.retain(|other| other.key != lead.key && !folded_keys.contains(&other.key));
            alerts.push(lead);
        }
        Self { alerts: sort_alerts(alerts), folded_keys }
    }
}

/// The coordinators that run on an unreachable host of a member, judging by their name or address.
fn find_lost_coordinators<'a>(group: &GroupView, cluster: &'a ClusterView) -> Vec<&'a CoordinatorView> {
    let runs_on = |coordinator: &CoordinatorView, host: &HostView| {
        let address = coordinator.address.rsplit_once(':').map(|(address, _)| address.trim_matches(['[', ']']));
        coordinator.name == host.name.as_str() || address.is_some_and(|own| host.address.as_deref() == Some(own))
    };
    let lost_hosts = || group.members.iter().flat_map(|member| &member.hosts).filter(|host| host.is_unreachable());
    cluster.members.iter().filter(|own| own.silent && lost_hosts().any(|host| runs_on(own, host))).collect()
}

/// Returns the keys that earlier runs' failover alerts would have, while those runs' members have not rejoined.
fn list_earlier_failovers(group: &GroupView) -> impl Iterator<Item = String> {
    let last = group.last_failover.as_ref().map(|failover| &failover.run);
    let runs = group.members.iter().filter_map(|member| member.by.as_ref()).filter(move |run| Some(*run) != last);
    runs.map(|run| format!("{}/failover/{run}", group.name))
}

/// Whether a host became unreachable too late for this alert's notification to mention it.
fn has_lost_host_after(group: &GroupView, alert: &Alert) -> bool {
    let sent = alert.since.map(|since| since.plus(SETTLING_TIME.max(alert.notification_delay())));
    let mut lost = group.members.iter().flat_map(|member| &member.hosts).filter(|host| host.is_unreachable());
    lost.any(|host| host.away_since > sent)
}

fn describe_response(incident: &Incident) -> Option<String> {
    let is_aftermath = matches!(incident.kind, IncidentKind::MembersMissing { .. } | IncidentKind::Healed);
    let action = incident.action.as_ref().map_or("none needed", |action| &action.task);
    is_aftermath.then(|| format!("{RESPONSE_PREFIX}{}. Action: {action}", incident.response))
}

/// Returns an alert's message as its resolution repeats it: without what Baton and the operator had to do.
pub fn without_response(message: &str) -> &str {
    message.rsplit_once(RESPONSE_PREFIX).map_or(message, |(event, _)| event)
}

/// Only notifications have this alert. It lasts until the old primary has rejoined.
fn failover_alert(group: &GroupView) -> Option<Alert> {
    let failover = group.last_failover.as_ref()?;
    let age = group.now.since(failover.ended);
    if age < SETTLING_TIME || (age >= FAILOVER_OPEN_MIN && !failover.is_unhealed(group)) {
        return None;
    }

    let message = format!("{}. Cause: {}", failover.describe(), failover.cause);
    let alert = Alert::for_group(group, &format!("failover/{}", failover.run), AlertSeverity::Warning, message);
    Some(alert.with_since(Some(failover.ended)).with_command(failover.run.show_command()))
}

/// The alert of a detached member lasts from its loss until it has rejoined, unlike the others.
fn member_alert(group: &GroupView, incident: &Incident) -> Option<Alert> {
    let prefix = format!("{}/member/", group.name);
    let alert = group_alerts(group).into_iter().find(|alert| alert.key.starts_with(&prefix))?;
    // An alert that the incident does not explain names an obstacle.
    let says = if incident.alerts.contains(&alert) { incident.event.clone() } else { alert.says.clone() };
    Some(Alert { says, ..alert })
}
