//! Alerts about rehearsals that have failed or are overdue.

use super::{Alert, AlertSeverity};
use crate::view::{GroupView, MemberStanding, RehearsalView};

/// A failure is reported until the same runbook passes on the same member, or that member is no standby.
pub(super) fn failed(group: &GroupView) -> impl Iterator<Item = Alert> {
    group.tests.rehearsals.iter().filter_map(|RehearsalView { run, runbook, member, at, failure, .. }| {
        let is_standby = group.members.iter().any(|own| own.name == *member && own.standing == MemberStanding::Standby);
        let failure = failure.as_ref().filter(|_| is_standby && group.tests.rehearsal_runbooks.contains(runbook))?;
        let message = format!("rehearsal {run} failed on {member}: {}", failure.trim_end_matches('.'));
        let alert = Alert::for_group(group, &format!("rehearsal/{runbook}/{member}"), AlertSeverity::Warning, message);
        Some(alert.with_since(Some(*at)).with_command(format!("baton run {} {runbook} --to {member}", group.name)))
    })
}

/// No scheduled rehearsal has passed for two intervals.
pub(super) fn overdue(group: &GroupView) -> Option<Alert> {
    let schedule = group.tests.rehearsal_schedule.as_ref()?;
    let scheduled = group.tests.rehearsals.iter().filter(|rehearsal| rehearsal.runbook == schedule.runbook);
    let passed = scheduled.filter_map(|rehearsal| rehearsal.last_passed).max();
    let due = passed.unwrap_or(group.primary_since).plus(schedule.every.span()).plus(schedule.every.span());
    let last = passed.map_or_else(|| "yet".to_owned(), |at| format!("since {}", at.utc()));
    let message =
        format!("a rehearsal is overdue: one is scheduled every {}, but none has passed {last}", schedule.every);
    let alert = Alert::for_group(group, "rehearsal", AlertSeverity::Warning, message).with_since(Some(due));
    (due <= group.now).then(|| alert.with_command(format!("baton run {} {}", group.name, schedule.runbook)))
}
