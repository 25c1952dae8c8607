//! The verdict on a group: whether clients can commit, why not, and what protects them from the next failure.
//!
//! Status, alerts, metrics and the console only display it. It never starts a run: failovers and repairs need the
//! evidence of a majority of the coordinators.

use baton_model::{
    plan::RunbookKind,
    replication::{ReplicationRole, StandbyProblem},
};
use serde::{Deserialize, Serialize};

use crate::{
    forecast::{DataLoss, LossScope, Recovery},
    view::{GroupReplicationView, GroupView, HostView},
};

pub(crate) mod probes;

pub use probes::probes_show_service;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupVerdict {
    pub service: ServiceState,
    /// Why the service is not known to be up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    pub protection: Protection,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServiceState {
    Serving,
    /// The database runs as the primary, and no probe shows that clients are served.
    PrimaryUp,
    /// The database is not known to be down, but a component that the primary needs has failed, or a part of its
    /// data is unusable.
    Degraded,
    /// The primary responds, but cannot commit.
    NoCommits,
    Down,
    SplitBrain,
    /// Another member than the recorded primary is active.
    RoleConflict,
    /// The coordinators were recovered, and no operator has confirmed the primary.
    Unconfirmed,
    /// The group has neither probes nor replication samples.
    NoProbes,
    #[serde(other)]
    Unknown,
}

impl ServiceState {
    /// Whether clients can commit, if that is known.
    pub fn accepts_commits(self) -> Option<bool> {
        match self {
            Self::Serving | Self::PrimaryUp => Some(true),
            Self::NoCommits | Self::Down => Some(false),
            Self::Degraded
            | Self::SplitBrain
            | Self::RoleConflict
            | Self::Unconfirmed
            | Self::NoProbes
            | Self::Unknown => None,
        }
    }

    pub fn label(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::PrimaryUp => "primary up",
            Self::Degraded => "degraded",
            Self::NoCommits => "no commits",
            Self::Down => "down",
            Self::SplitBrain => "split brain",
            Self::RoleConflict => "role conflict",
            Self::Unconfirmed => "unconfirmed",
            Self::NoProbes => "no probes",
            Self::Unknown => "unknown",
        }
    }
}

/// The forecast for the loss of the primary's host, in one word.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protection {
    /// An automatic failover without data loss.
    Automatic,
    /// A manual failover without data loss.
    Manual,
    /// A failover that can lose commits.
    Lossy,
    None,
    #[serde(other)]
    Unknown,
}

impl Protection {
    pub fn label(self) -> &'static str {
        match self {
            Self::Automatic => "automatic",
            Self::Manual => "manual",
            Self::Lossy => "may lose commits",
            Self::None => "none",
            Self::Unknown => "unknown",
        }
    }
}

impl GroupVerdict {
    pub fn of(group: &GroupView) -> Self {
        let (service, cause) = judge_service(group);
        Self { service, cause, protection: judge_protection(group) }
    }
}

fn judge_service(group: &GroupView) -> (ServiceState, Option<String>) {
    let name = &group.primary;
    if let Some(conflict) = group.drift.as_ref().map(|drift| &drift.says).or(group.dual_active.first()) {
        let is_split = group.drift.as_ref().is_some_and(|drift| drift.both) || probes::has_two_active(group);
        return (if is_split { ServiceState::SplitBrain } else { ServiceState::RoleConflict }, Some(conflict.clone()));
    }
    if group.unsettled.is_some() {
        return (ServiceState::Unconfirmed, Some(format!("no operator has confirmed that {name} is primary")));
    }
    let primary = group.members.iter().find(|member| member.primary);
    let Some(primary) = primary.filter(|primary| primary.hosts.iter().any(|host| !host.reached_by.is_empty())) else {
        return (ServiceState::Unknown, Some(format!("no coordinator can reach {name}")));
    };
    let sampled = primary.replication.as_ref().map(|sampled| &sampled.status);
    let probed = probes::probes_show_service(group).into_iter().chain(probes::serving_components_are_up(group)).min();
    // The run may have stopped an application that has no probe.
    let is_moving = group.open_run.as_ref().is_some_and(|run| run.changed && run.kind != RunbookKind::Maintenance);
    let problem = primary.replication.as_ref().and_then(|sampled| sampled.problem);
    // Until its next sample, nothing is known about a database whose host has no probe.
    let is_unobserved = primary.replication.as_ref().is_some_and(|own| {
        own.status.role == ReplicationRole::Unknown && group.components.iter().all(|probed| probed.host != own.host)
    });
    let reason = sampled.map(|status| status.reason.clone()).filter(|reason| !reason.is_empty());
    let unmonitored = probes::describe_unmonitored(group);
    match (probed, sampled.map(|status| status.role), find_commit_obstacle(group)) {
        (Some(false), ..) => (ServiceState::Down, Some(probes::describe_outage(group))),
        (_, Some(ReplicationRole::Down), _) => {
            (ServiceState::Down, Some(format!("the server of {name} is not running")))
        }
        (_, _, Some(obstacle)) => (ServiceState::NoCommits, Some(obstacle)),
        // The probes may cover only the application.
        _ if problem == Some(StandbyProblem::Down) => (ServiceState::Down, reason),
        _ if problem.is_some() || is_unobserved => (ServiceState::Unknown, reason),
        _ if let Some(component) = probes::find_unobservable(group) => {
            (ServiceState::Unknown, Some(format!("no coordinator can reach a host that observes {component}")))
        }
        _ if let Some(cause) = describe_unusable_data(group) => (ServiceState::Degraded, Some(cause)),
        _ if let Some(failed) = probes::describe_failed(group).filter(|_| !is_moving || probed.is_some()) => {
            (ServiceState::Degraded, Some(failed))
        }
        (Some(true), ..) if unmonitored.is_none() => (ServiceState::Serving, None),
        (Some(true), ..) => (ServiceState::PrimaryUp, unmonitored),
        (None, Some(ReplicationRole::Primary | ReplicationRole::Standalone), _) if !is_moving => {
            (ServiceState::PrimaryUp, unmonitored)
        }
        (None, None, _) if group.components.is_empty() => (ServiceState::NoProbes, None),
        (None, ..) => (ServiceState::Unknown, reason),
    }
}

/// Whether the coordinators have lost all hosts of the primary, so that its last probes are outdated.
pub fn is_primary_unreachable(group: &GroupView) -> bool {
    let mut hosts = group.members.iter().filter(|member| member.primary).flat_map(|member| &member.hosts).peekable();
    hosts.peek().is_some() && hosts.all(HostView::is_unreachable)
}

fn find_commit_obstacle(group: &GroupView) -> Option<String> {
    let refusal = || group.replication_statuses().find_map(|own| own.cannot_commit.clone());
    let waiting = missing_acknowledgement(group)
        .map(|reason| format!("{reason}; restore the standby, or turn synchronous replication off"));
    Some(format!("commits on {} are blocked: {}", group.primary, refusal().or(waiting)?))
}

/// Why clients cannot use a part of the primary's data, if they cannot.
pub(crate) fn describe_unusable_data(group: &GroupView) -> Option<String> {
    let primary = group.primary_replication()?;
    Some(format!("{} serves only in part: {}", group.primary, primary.status.unusable_data.as_ref()?))
}

/// Why commits wait for a synchronous standby, if they do.
pub(crate) fn missing_acknowledgement(group: &GroupView) -> Option<&str> {
    let sampled = group.replication_statuses().find_map(|own| own.blocked_commits.as_deref());
    let is_below_minimum = group.replication.as_ref().is_some_and(GroupReplicationView::blocks_commits);
    sampled.or(is_below_minimum.then_some("fewer standbys are available than replication.synchronous.min"))
}

fn judge_protection(group: &GroupView) -> Protection {
    let Some(forecast) = group.forecast_for(LossScope::Host) else { return Protection::Unknown };
    match (forecast.recovery, forecast.data_loss) {
        (Recovery::None, _) | (_, None) => Protection::None,
        (_, Some(DataLoss::Possible)) => Protection::Lossy,
        (Recovery::Automatic, Some(DataLoss::None)) => Protection::Automatic,
        (Recovery::Manual, Some(DataLoss::None)) => Protection::Manual,
    }
}
