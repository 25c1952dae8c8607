//! Puts the coordinators' assessment of groups, members and hosts into words. Unknown is never shown as healthy.

use baton_model::{
    assignment::ComponentHealth,
    plan::RunbookKind,
    readiness::RunbookReadiness,
    replication::{ReplicationMode, ReplicationRole, ReplicationState, StandbyPromotionReadiness},
    time::TimeSpan,
};
use baton_status::{
    verdict::{GroupVerdict, ServiceState},
    view::{ComponentView, GroupView, HostView, MemberStanding, MemberView},
};

use crate::{
    format::{self, capitalize},
    status::{Icon, Status, Tone},
};

pub fn primary(group: &GroupView) -> Option<&MemberView> {
    group.members.iter().find(|member| member.primary)
}

pub fn standbys(group: &GroupView) -> impl Iterator<Item = &MemberView> + Clone {
    group.members.iter().filter(|member| !member.primary)
}

pub fn service(group: &GroupView) -> Status {
    let service = GroupVerdict::of(group).service;
    let label = capitalize(service.label());
    match service {
        ServiceState::Serving | ServiceState::PrimaryUp => Status::ok(label),
        ServiceState::Degraded => Status::warning(label),
        ServiceState::Unknown | ServiceState::Unconfirmed | ServiceState::NoProbes => Status::unknown(label),
        ServiceState::NoCommits | ServiceState::Down | ServiceState::SplitBrain | ServiceState::RoleConflict => {
            Status::critical(label)
        }
    }
}

/// Whether all evidence speaks against a failover. An application can be up while its database does not respond.
pub fn is_primary_healthy(group: &GroupView) -> bool {
    let role = primary(group).and_then(|primary| primary.replication.as_ref()).map(|own| own.status.role);
    let mut components = group.components.iter().filter(|view| view.member.as_ref() == Some(&group.primary));
    service(group).tone == Tone::Ok
        && matches!(role, None | Some(ReplicationRole::Primary | ReplicationRole::Standalone))
        && components.all(|view| component(view).tone != Tone::Critical)
        && group.replication.as_ref().is_none_or(|replication| !replication.primary_outdated)
}

pub fn standby(member: &MemberView) -> Status {
    match (&member.standing, member.replication.as_ref().and_then(|own| own.assessment)) {
        (MemberStanding::Lost, _) => Status::critical("Lost"),
        (MemberStanding::Detached, _) => Status::warning("Detached"),
        (_, Some(StandbyPromotionReadiness::Ready)) => Status::ok("Ready"),
        (_, Some(StandbyPromotionReadiness::Lagging)) => Status::warning("Lagging"),
        (_, Some(StandbyPromotionReadiness::NotReady)) => Status::critical("Not ready"),
        (_, Some(StandbyPromotionReadiness::Unknown)) => Status::unknown("Unknown"),
        (_, None) => Status::new(Tone::Idle, Icon::Standby, "Not monitored"),
    }
}

pub fn role(member: &MemberView, group: &GroupView) -> Status {
    match &group.drift {
        Some(drift) if member.primary || drift.member == member.name => {
            Status::new(Tone::Critical, Icon::Primary, "Primary")
        }
        _ if member.primary => Status::new(Tone::Info, Icon::Primary, "Primary"),
        _ => Status::new(Tone::Idle, Icon::Standby, "Standby"),
    }
}

pub fn ready_standbys(group: &GroupView) -> usize {
    standbys(group).filter(|member| standby(member).tone == Tone::Ok).count()
}

/// Whether the primary role could move now, and one line of detail.
pub fn readiness(group: &GroupView) -> (Status, String) {
    if let Some(run) = &group.open_run {
        let status = if run.waiting { Status::critical("Blocked") } else { Status::running("Busy") };
        return (status, format!("{} is {}", run.id, run.state()));
    }
    let Some(best) = standbys(group).map(standby).min_by_key(|status| status.tone) else {
        return (Status::warning("No standby"), String::new());
    };
    let moving = group.runbooks.iter().filter(|runbook| runbook.transfers && runbook.kind != RunbookKind::Maintenance);
    let mut checks = moving.filter_map(|runbook| Some((&runbook.name, &runbook.ready.as_ref()?.readiness)));
    let has_passed = checks.clone().any(|(_, check)| *check == RunbookReadiness::Ready);
    let failed = checks.find(|(_, check)| matches!(check, RunbookReadiness::NotReady { .. }));
    let is_monitored = standbys(group).any(|member| member.replication.is_some());
    match failed {
        Some((runbook, _)) if best.tone.problem().is_none() => (Status::warning("Not ready"), format!("for {runbook}")),
        _ if is_monitored || best.tone.problem().is_some() => {
            (best, format!("{} of {}", ready_standbys(group), format::count(standbys(group).count(), "standby")))
        }
        _ if has_passed => (Status::ok("Ready"), "Dry run passed".to_owned()),
        _ => (Status::unknown("Not checked"), String::new()),
    }
}

pub fn is_connected(host: &HostView) -> bool {
    !host.reached_by.is_empty()
}

pub fn agent(host: &HostView) -> Status {
    match (is_connected(host), host.not_reached_by.is_empty()) {
        (true, _) => Status::ok("Connected"),
        (false, true) => Status::unknown("Unknown"),
        (false, false) => Status::critical("Unreachable"),
    }
}

pub fn component(view: &ComponentView) -> Status {
    let Some(health) = view.health else { return Status::unknown("no report") };
    match health {
        ComponentHealth::Healthy => Status::ok(health.as_str()),
        ComponentHealth::Failed if view.expected_down.is_some() => Status::new(Tone::Idle, Icon::Standby, "stopped"),
        ComponentHealth::Failed | ComponentHealth::Intruding => Status::critical(health.as_str()),
        ComponentHealth::Unknown => Status::unknown(health.as_str()),
        ComponentHealth::Stopped => Status::new(Tone::Idle, Icon::Standby, health.as_str()),
    }
}

/// The lease of the primary's worst host. The remaining time is shown only after renewals were missed.
pub fn lease(group: &GroupView) -> Option<Status> {
    let lease = group.lease.as_ref()?;
    Some(match lease.holders.values().min()? {
        Some(left) if left.0 * 2 >= lease.lasts.0 => Status::new(Tone::Ok, Icon::Lease, "Lease held"),
        Some(left) => Status::warning(format!("Lease: {} left", format::duration(*left))),
        None => Status::warning("No lease reported"),
    })
}

/// The replication into one standby.
pub struct ReplicationLink<'a> {
    pub upstream: &'a MemberView,
    pub state: ReplicationState,
    pub mode: Option<ReplicationMode>,
    pub lag: Option<TimeSpan>,
}

impl<'a> ReplicationLink<'a> {
    /// Returns `None` for the primary, and if the member's replication is not monitored.
    pub fn to(member: &MemberView, group: &'a GroupView) -> Option<Self> {
        let status = &member.replication.as_ref().filter(|_| !member.primary)?.status;
        let is_upstream = |host: &HostView| {
            let Some(upstream) = &status.upstream else { return false };
            let server = upstream.rsplit_once(':').map_or(upstream.as_str(), |(server, _port)| server);
            let mut names = host.address.as_deref().into_iter().chain([host.name.as_str()]);
            names.any(|name| name.eq_ignore_ascii_case(server) || name == upstream)
        };
        let named: Vec<_> = group.members.iter().filter(|other| other.hosts.iter().any(is_upstream)).collect();
        let upstream = match named[..] {
            [only] if only.name != member.name => only,
            _ => primary(group)?,
        };
        let state = match status.role {
            ReplicationRole::Standby => status.state,
            ReplicationRole::Unknown => ReplicationState::Unknown,
            ReplicationRole::Down | ReplicationRole::Primary | ReplicationRole::Standalone => ReplicationState::Broken,
        };
        Some(Self { upstream, state, mode: status.mode, lag: status.lag })
    }

    pub fn is_broken(&self) -> bool {
        matches!(self.state, ReplicationState::Broken | ReplicationState::Disconnected)
    }

    pub fn state_label(&self) -> String {
        capitalize(self.state.as_str())
    }

    pub fn mode_label(&self) -> &'static str {
        match self.mode {
            Some(ReplicationMode::Synchronous) => "sync",
            Some(ReplicationMode::Asynchronous) => "async",
            Some(ReplicationMode::Delayed) => "delayed",
            None => "",
        }
    }

    pub fn line_class(&self) -> &'static str {
        match self.state {
            ReplicationState::Replicating if self.mode == Some(ReplicationMode::Synchronous) => "sync",
            ReplicationState::Replicating => "",
            ReplicationState::Broken | ReplicationState::Disconnected => "broken crit",
            ReplicationState::Paused => "dotted warn",
            ReplicationState::Unknown => "dotted",
        }
    }
}
