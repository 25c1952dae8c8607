//! Chooses the alerts to send, so that one event makes one notification and its resolution.

use super::{
    Alert, AlertSeverity, group_alerts,
    incident::{Incident, IncidentKind},
    sort_alerts,
};
use crate::{
    time::TimeSpan,
    view::{ClusterView, CoordinatorView, GroupView, HostView, SystemStatusView},
};

/// How long the alert of a failover stays open at least, so that a new leader still finds it.
const FAILOVER_OPEN_MIN: TimeSpan = TimeSpan::from_secs(120);
/// How long that alert waits for the downtime to be measured.
const MEASUREMENT_TIMEOUT: TimeSpan = TimeSpan::from_secs(10);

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
            let failover = failover_alert(group, incident.as_ref());
            // Where a person must rejoin the member, each alert has its own advice.
            let is_self_healing = |own: &Incident| own.kind == IncidentKind::MembersMissing { is_self_healing: true };
            let lead = incident.filter(is_self_healing).and_then(|incident| {
                let mut lead = failover.clone().or_else(|| member_alert(group, &incident))?;
                let folded = incident.alerts.into_iter().map(|alert| alert.key);
                folded_keys.extend(folded.filter(|key| *key != lead.key));

                for CoordinatorView { name, .. } in find_lost_coordinators(group, &status.cluster) {
                    lead.says += &format!(". Coordinator {name} on that host is down too");
                    folded_keys.push(format!("coordinators/{name}"));
                }
                Some(lead)
            });

            if let Some(alert) = lead.or(failover) {
                alerts.retain(|other| other.key != alert.key && !folded_keys.contains(&other.key));
                alerts.push(alert);
            }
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

fn describe_response(incident: &Incident) -> String {
    let action = incident.action.as_ref().map_or("none needed", |action| &action.task);
    format!(". Baton: {}. Action: {action}", incident.response)
}

/// Only notifications have this alert. It lasts until the old primary has rejoined.
fn failover_alert(group: &GroupView, incident: Option<&Incident>) -> Option<Alert> {
    let failover = group.last_failover.as_ref()?;
    let age = group.now.since(failover.ended);
    let is_measured = failover.outage.is_some_and(|outage| outage.to.is_some()) || age >= MEASUREMENT_TIMEOUT;
    if !is_measured || (age >= FAILOVER_OPEN_MIN && !failover.is_unhealed(group)) {
        return None;
    }

    let is_aftermath = |own: &&Incident| matches!(own.kind, IncidentKind::MembersMissing { .. } | IncidentKind::Healed);
    let response = incident.filter(is_aftermath).map(describe_response).unwrap_or_default();
    let message = format!("{}{response}. Cause: {}", failover.describe(), failover.cause);
    let alert = Alert::for_group(group, &format!("failover/{}", failover.run), AlertSeverity::Warning, message);
    Some(alert.with_since(Some(failover.ended)).with_command(failover.run.show_command()))
}

/// The alert of a detached member lasts from its loss until it has rejoined, unlike the others.
fn member_alert(group: &GroupView, incident: &Incident) -> Option<Alert> {
    let prefix = format!("{}/member/", group.name);
    let alert = incident.alerts.iter().find(|alert| alert.key.starts_with(&prefix))?;
    Some(Alert { says: incident.event.clone() + &describe_response(incident), ..alert.clone() })
}
