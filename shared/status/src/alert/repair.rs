//! Alerts about repairs that need an operator, and which problems the repairs will resolve without one.

use baton_model::{
    ids::{MemberName, RunId},
    replication::StandbyProblem,
};

use super::{Alert, AlertSeverity};
use crate::view::{GroupView, MemberView, RepairAttemptsView, RepairView};

pub(super) fn alerts(group: &GroupView) -> Vec<Alert> {
    let attempts = group.repairs.iter().flat_map(|repair| repair.attempts.iter().map(move |own| (repair, own)));
    let alert = |(repair, (member, attempts)): (&RepairView, (&MemberName, &RepairAttemptsView))| {
        let problem = match attempts.exhausted_until {
            Some(until) => {
                format!("has reached its rate limit of {}, and cannot start before {}", repair.rate_limit, until.utc())
            }
            None => format!("has failed {} times in a row", attempts.failures),
        };
        let error = if attempts.error.is_empty() { String::new() } else { format!(": {}", attempts.error) };
        let message = format!("repair {} of {member} {problem}{error}", repair.name);
        Alert::for_group(group, &format!("repair/{}/{member}", repair.name), AlertSeverity::Warning, message)
            .with_command(inspect_command(group, attempts))
    };
    attempts.filter(|(_, (_, attempts))| attempts.needs_operator()).map(alert).collect()
}

pub(super) fn inspect_command(group: &GroupView, attempts: &RepairAttemptsView) -> String {
    attempts.failed_run.as_ref().map_or_else(|| format!("baton runs {}", group.name), RunId::show_command)
}

/// The attempts to rejoin this member, if they keep failing. An operator's rejoin would fail in the same way.
pub(super) fn failing_rejoin<'a>(group: &'a GroupView, member: &MemberName) -> Option<&'a RepairAttemptsView> {
    let mut attempts =
        group.repairs.iter().filter(|repair| repair.rejoins).filter_map(|repair| repair.attempts.get(member));
    attempts.find(|own| own.failures > 0 && own.needs_operator()).filter(|_| !group.is_paused())
}

/// Whether a repair is expected to rejoin this detached member.
pub(super) fn will_rejoin(group: &GroupView, member: &MemberView) -> bool {
    !member.needs_manual_rejoin && will_run(group, &member.name, |repair| repair.rejoins)
}

/// Says why no repair can start to rejoin this detached member, although the group has one.
pub(super) fn rejoin_obstacle(group: &GroupView, member: &MemberView) -> Option<String> {
    group.repairs.iter().find(|repair| repair.rejoins).filter(|_| group.open_run.is_none())?;
    let is_reachable = member.hosts.iter().all(|host| !host.reached_by.is_empty() && host.away_since.is_none());
    let unreadable = member.replication.as_ref().filter(|own| own.problem == Some(StandbyProblem::NoAnswer));
    match unreadable.filter(|_| is_reachable) {
        Some(own) => Some(format!("no repair can start: {}", own.status.reason)),
        None => rejoin_refusal(group, member),
    }
}

/// Says why the repair that would rejoin this detached member was refused.
pub(super) fn rejoin_refusal(group: &GroupView, member: &MemberView) -> Option<String> {
    let rejoins = |name| group.repairs.iter().any(|repair| repair.rejoins && Some(&repair.name) == name);
    let mut refused = group.refused_runs().filter(|_| group.open_run.is_none());
    Some(refused.find(|own| rejoins(own.repair.as_ref()) && own.member.as_ref() == Some(&member.name))?.says.clone())
}

/// Whether a repair is expected to re-arm automatic failover.
pub(super) fn will_rearm(group: &GroupView) -> bool {
    will_run(group, &group.primary, |repair| repair.rearms)
}

fn will_run(group: &GroupView, member: &MemberName, is_relevant: impl Fn(&&RepairView) -> bool) -> bool {
    let is_stuck = |repair: &RepairView| repair.attempts.get(member).is_some_and(RepairAttemptsView::needs_operator);
    let repairs = || group.repairs.iter().filter(&is_relevant);
    !group.is_paused() && repairs().next().is_some() && !repairs().any(is_stuck)
}
