//! Builds the commands that alerts suggest. Each can be run as is, after filling in any `…`.

use crate::{
    ids::MemberName,
    plan::RunbookKind,
    view::{GroupView, RunbookView},
};

/// The command that shows the group's full status.
pub(super) fn status_command(group: &GroupView) -> String {
    format!("baton status {}", group.name)
}

/// The command that records a role change made outside Baton.
pub(super) fn adopt_command(group: &GroupView) -> String {
    format!("baton adopt {} --reason …", group.name)
}

/// Returns the command that previews a failover, for a primary that is not serving. `to` is the required target, or
/// `None` if any standby will do.
pub(super) fn failover_plan_command(group: &GroupView, to: Option<&MemberName>) -> String {
    // A group may have several runbooks of one kind. Prefer those named "failover" and "switchover".
    let rank = |runbook: &&RunbookView| match (runbook.kind, runbook.name.as_str()) {
        (RunbookKind::Forced, "failover") => 0,
        (RunbookKind::Forced, _) => 1,
        (RunbookKind::Planned, "switchover") => 2,
        (RunbookKind::Planned | RunbookKind::Maintenance, _) => 3,
    };
    let runbook = group.runbooks.iter().filter(|runbook| runbook.transfers).min_by_key(rank);
    match runbook.filter(|_| group.open_run.is_none() && (standby_count(group) > 0 || to.is_some())) {
        Some(runbook) => plan_command(group, runbook, to),
        None => status_command(group),
    }
}

/// The command that previews a runbook and shows what blocks it.
pub(super) fn plan_command(group: &GroupView, runbook: &RunbookView, to: Option<&MemberName>) -> String {
    let target = match to {
        Some(to) => format!(" --to {to}"),
        None if runbook.transfers && standby_count(group) > 1 => " --to …".to_owned(),
        None => String::new(),
    };
    let inputs: String = runbook.asks.iter().map(|input| format!(" -i {input}=…")).collect();
    format!("baton plan {} {}{target}{inputs}", group.name, runbook.name)
}

fn standby_count(group: &GroupView) -> usize {
    group.members.iter().filter(|member| member.standing == "standby").count()
}
