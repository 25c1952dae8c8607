//! Alerts about replication: standbys that are not ready, and problems with synchronous replication.

use super::{Grade, Matter, remedy::look};
use crate::{
    plan::Kind,
    replication::{Assessment, MemberReplication, StandbyProblem},
    view::{GroupView, MemberView, RunSummary},
};

pub(super) fn alerts(group: &GroupView) -> Vec<Matter> {
    // A role transfer interrupts replication by design.
    let is_moving =
        |run: &RunSummary| run.kind != Kind::Maintenance && run.changed && !run.waiting && !run.until_window;
    if group.open_run.as_ref().is_some_and(is_moving) {
        return Vec::new();
    }
    let unready = unready_standbys(group).filter(|(_, standby)| standby.problem != Some(StandbyProblem::NotSampled));
    let unready = unready.filter_map(|(member, standby)| {
        let says = format!("standby {} is {}: {}", member.name, label(standby)?, standby.status.reason);
        Some(Matter::of(group, &standby_key(member), Grade::Warning, says).typed(look(group)))
    });
    unready.chain(blocked_commits(group)).chain(synchronous_off(group)).collect()
}

pub(super) fn unverified_keys(group: &GroupView) -> impl Iterator<Item = String> {
    unready_standbys(group).map(|(member, _)| standby_key(member))
}

fn standby_key(member: &MemberView) -> String {
    format!("standby/{}", member.name)
}

fn label(standby: &MemberReplication) -> Option<&'static str> {
    match standby.assessment? {
        Assessment::Unknown => Some("in an unknown state"),
        other => Some(other.as_str()),
    }
}

/// Detached and lost members have alerts of their own.
fn unready_standbys(group: &GroupView) -> impl Iterator<Item = (&MemberView, &MemberReplication)> {
    let standbys = || {
        let standbys = group.members.iter().filter(|member| member.standing == "standby");
        standbys.filter_map(|member| Some((member, member.replication.as_ref()?)))
    };
    // A delay is intended, unless it leaves no standby that could take over.
    let is_delayed = |standby: &MemberReplication| standby.problem == Some(StandbyProblem::Delayed);
    let all_delayed = standbys().all(|(_, standby)| is_delayed(standby));
    standbys().filter(move |(_, standby)| standby.problem.is_some() && (all_delayed || !is_delayed(standby)))
}

fn blocked_commits(group: &GroupView) -> Option<Matter> {
    let reason = group.members.iter().find_map(|member| member.replication.as_ref()?.blocked_commits.as_ref())?;
    let says = format!(
        "commits on {} are blocked: {reason}; restore the standby, or turn synchronous replication off",
        group.primary
    );
    Some(Matter::of(group, "commits-blocked", Grade::Critical, says).typed(synchronous_command(group, " -i on=false")))
}

fn synchronous_off(group: &GroupView) -> Option<Matter> {
    let since = group.synchronous_off_since?;
    let says = format!(
        "synchronous replication on {} is no longer as Baton set it up: a failover without data loss needs the primary's host",
        group.primary
    );
    let alert = Matter::of(group, "synchronous", Grade::Warning, says).lasting(Some(since));
    Some(alert.typed(synchronous_command(group, "")))
}

fn synchronous_command(group: &GroupView, arguments: &str) -> String {
    match group.runbooks.iter().any(|runbook| runbook.name.as_str() == "synchronous") {
        true => format!("baton run {} synchronous{arguments}", group.name),
        false => look(group),
    }
}
