//! Builds the commands that alerts suggest. Each can be run as is, after filling in any `…`.

use baton_model::{ids::MemberName, plan::RunbookKind};

use crate::{
    forecast::LossScope,
    verdict::{GroupVerdict, ServiceState},
    view::{GroupView, HostView, MemberStanding, RunbookView},
};

/// The command that shows the group's full status.
pub(super) fn status_command(group: &GroupView) -> String {
    format!("baton status {}", group.name)
}

/// The command that records a role change made outside Baton.
pub(super) fn adopt_command(group: &GroupView) -> String {
    format!("baton adopt {} --reason …", group.name)
}

/// For a member that has diverged, says how to keep its data instead of the primary's.
pub(super) fn describe_keeping_diverged(group: &GroupView, member: &MemberName) -> Option<String> {
    group.replication.as_ref()?.diverged.contains(member).then(|| {
        format!(
            "or keep its data instead with \"baton failover {} --to {member} --accept-data-loss --override standby=REASON\"",
            group.name
        )
    })
}

/// Returns the command that previews the best way to restore a service that is down. The forecast includes whatever has
/// failed already, so its run would be accepted.
pub(super) fn recovery_command(group: &GroupView) -> String {
    // Older coordinators send no forecast.
    let Some(forecast) = group.forecast_for(LossScope::Server) else { return failover_plan_command(group, None) };
    let runbook = group.runbooks.iter().find(|runbook| Some(&runbook.name) == forecast.runbook.as_ref());
    runbook.map_or_else(|| status_command(group), |runbook| plan_command(group, runbook, forecast.to.as_ref()))
}

/// Returns the command that previews a failover. `to` is the required target, or `None` if any standby will do.
pub(super) fn failover_plan_command(group: &GroupView, to: Option<&MemberName>) -> String {
    // A group may have several runbooks of one kind. Prefer those named "failover" and "switchover".
    let rank = |runbook: &&RunbookView| match (runbook.kind, runbook.name.as_str()) {
        (RunbookKind::Forced, "failover") => 0,
        (RunbookKind::Forced, _) => 1,
        (RunbookKind::Planned, "switchover") => 2,
        (RunbookKind::Planned | RunbookKind::Maintenance, _) => 3,
    };
    let runbook = group.runbooks.iter().filter(|runbook| runbook.transfers).min_by_key(rank);
    // A failover supersedes any run except another one.
    let can_start = |runbook: &&RunbookView| {
        group.open_run.as_ref().is_none_or(|run| runbook.kind == RunbookKind::Forced && run.kind != runbook.kind)
    };
    match runbook.filter(can_start).filter(|_| standby_count(group) > 0 || to.is_some()) {
        Some(runbook) => plan_command(group, runbook, to),
        None => status_command(group),
    }
}

/// The command that previews a runbook and shows what blocks it.
pub(super) fn plan_command(group: &GroupView, runbook: &RunbookView, to: Option<&MemberName>) -> String {
    let target = match to {
        Some(to) => format!(" --to {to}"),
        None if runbook.transfers && standby_count(group) > 1 => {
            let best = group.forecast_for(LossScope::Server).and_then(|forecast| forecast.to.as_ref());
            format!(" --to {}", best.map_or("…", MemberName::as_str))
        }
        None => String::new(),
    };
    let inputs: String = runbook.asks.iter().map(|input| format!(" -i {input}=…")).collect();
    format!("baton plan {} {}{target}{inputs}", group.name, runbook.name)
}

/// Whether a maintenance run that needs the primary and these hosts would be accepted and could succeed.
pub(super) fn can_run_on<'a>(group: &GroupView, hosts: impl IntoIterator<Item = &'a HostView>) -> bool {
    let primary = group.members.iter().filter(|member| member.primary).flat_map(|member| &member.hosts);
    let is_reachable = |host: &HostView| !host.reached_by.is_empty();
    let hosts: Vec<&HostView> = hosts.into_iter().collect();
    group.open_run.is_none()
        && GroupVerdict::of(group).service != ServiceState::Down
        && primary.clone().any(is_reachable)
        && (hosts.is_empty() || hosts.into_iter().any(is_reachable))
}

/// The command that changes synchronous replication.
pub(super) fn synchronous_command(group: &GroupView, arguments: &str) -> String {
    // No other run can start until a switchover or failover has ended.
    if let Some(run) = group.open_run.as_ref().filter(|run| run.kind != RunbookKind::Maintenance) {
        return run.id.show_command();
    }
    match group.runbook("synchronous").is_some() {
        true => format!("baton run {} synchronous{arguments}", group.name),
        false => status_command(group),
    }
}

fn standby_count(group: &GroupView) -> usize {
    group.members.iter().filter(|member| member.standing == MemberStanding::Standby).count()
}
