//! A group in a few lines, for the terminal and the console.

use super::{
    Alert, AlertSeverity, group_alerts,
    incident::{Incident, IncidentKind},
};
use crate::{
    verdict::{GroupVerdict, Protection, ServiceState},
    view::{GroupView, TextColor},
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupSummary {
    /// Whether clients are served, such as `serving from db1, protected`.
    pub headline: String,
    pub color: TextColor,
    pub incident: Option<Incident>,
    /// The alerts that do not follow from the incident.
    pub other_alerts: Vec<Alert>,
}

impl GroupSummary {
    pub fn of(group: &GroupView) -> Self {
        let mut other_alerts = group_alerts(group);
        let incident = Incident::take_from(group, &mut other_alerts);
        let (color, headline) = describe_service(group, incident.as_ref().map(|own| own.kind));
        Self { headline, color, incident, other_alerts }
    }

    /// Says whether a person must act. The action's command may follow the text.
    pub fn describe_action(&self) -> (TextColor, String) {
        let action = self.incident.as_ref().and_then(|own| own.action.as_ref());
        let worst = self.other_alerts.first().map(|alert| alert.grade);
        match (action, worst) {
            (Some(action), _) if action.severity == AlertSeverity::Critical => {
                (TextColor::Bad, format!("needed now: {}", action.task))
            }
            (_, Some(AlertSeverity::Critical)) => (TextColor::Bad, "needed now: see the alerts below".to_owned()),
            (Some(action), _) => (TextColor::Warn, format!("needed soon: {}", action.task)),
            (None, Some(_)) => (TextColor::Warn, "needed soon: see the alerts below".to_owned()),
            (None, None) => (TextColor::Good, "none needed".to_owned()),
        }
    }

    /// Whether the forecast concerns a further failure. During an outage, it would only repeat or contradict the action.
    pub fn shows_forecast(&self) -> bool {
        let kind = self.incident.as_ref().map(|own| own.kind);
        matches!(kind, None | Some(IncidentKind::MembersMissing { .. } | IncidentKind::Healed))
    }
}

fn describe_service(group: &GroupView, incident: Option<IncidentKind>) -> (TextColor, String) {
    let GroupVerdict { service, protection, .. } = GroupVerdict::of(group);
    let primary = &group.primary;
    let (color, protection) = match protection {
        _ if incident == Some(IncidentKind::NoQuorum) => (TextColor::Warn, " when last seen"),
        Protection::Automatic => (TextColor::Good, ", protected"),
        Protection::Manual => (TextColor::Good, ", failover is manual"),
        Protection::Lossy => (TextColor::Warn, ", a failover may lose commits"),
        Protection::None => (TextColor::Warn, ", not protected"),
        Protection::Unknown => (TextColor::Good, ""),
    };

    let is_up = service.accepts_commits() == Some(true);
    match (service, incident) {
        (_, Some(IncidentKind::FailingOver)) if !is_up => (TextColor::Warn, "not serving during a failover".to_owned()),
        (_, Some(IncidentKind::SwitchingOver)) if !is_up => (TextColor::Active, "switchover in progress".to_owned()),
        (_, Some(IncidentKind::NoQuorum)) if is_up => {
            (color, format!("unknown without a quorum; {primary} was up{protection}"))
        }
        (ServiceState::Serving, _) => (color, format!("serving from {primary}{protection}")),
        (ServiceState::PrimaryUp, _) => (color, format!("primary {primary} is up{protection}")),
        (ServiceState::NoProbes, _) => (TextColor::Dim, format!("primary {primary} is not monitored")),
        (ServiceState::Degraded, _) => (TextColor::Warn, format!("degraded on {primary}{protection}")),
        (ServiceState::NoCommits, _) => (TextColor::Bad, format!("not serving, {primary} cannot commit")),
        (ServiceState::Down, _) => (TextColor::Bad, "not serving".to_owned()),
        (ServiceState::Unknown, _) => (TextColor::Warn, format!("unknown whether {primary} is serving")),
        (ServiceState::SplitBrain | ServiceState::RoleConflict | ServiceState::Unconfirmed, _) => {
            (TextColor::Bad, service.label().to_owned())
        }
    }
}
