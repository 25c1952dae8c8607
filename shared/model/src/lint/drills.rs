//! Warns about two problems with a failover drill schedule. One is a drill that can never start, because its runbooks'
//! maintenance windows are closed at the scheduled time. The other is drills that run less often than the recovery
//! objective requires. Neither is an error, because an operator can start a drill at any time.

use super::{normalize_path, parse_groups_with, resolve_runbook_path, to_diagnostic};
use crate::{
    diagnostic::ConfigDiagnostic,
    group::{DrillSchedule, Group, GroupConfigIssue, MaintenanceWindow},
    ids::RunbookName,
    parse,
    time::{Moment, TimeSpan},
};

/// A fixed Monday from which to list maintenance window openings. Windows repeat weekly, so the check does not depend
/// on today's date.
const REFERENCE_MONDAY: Moment = Moment(1_767_571_200_000);
const OPENINGS: usize = 60;
/// The shortest and longest delay between a drill's scheduled time and its start. A drill that cannot start immediately
/// is retried for 15 minutes.
const START_DELAYS: [TimeSpan; 2] = [TimeSpan(0), TimeSpan::from_secs(14 * 60)];

pub(super) fn lint(files: &[(String, String)]) -> Vec<ConfigDiagnostic> {
    let mut found = Vec::new();
    for ((path, text), group) in parse_groups_with(files, "drills") {
        let Some(drills) = &group.drills else { continue };
        let window_of = |runbook: &RunbookName| {
            let file = resolve_runbook_path(path, group.runbooks.get(runbook)?);
            let (path, text) = files.iter().find(|(path, _)| normalize_path(path) == file)?;
            parse::parse_runbook(path, text).ok()?.window
        };
        let windows = [&drills.there, &drills.back].map(window_of);
        let gaps = [check_windows(&group, drills, &windows), check_frequency(&group, drills)];
        found.extend(gaps.into_iter().flatten().map(|gap| to_diagnostic(path, text, gap)));
    }
    found
}

/// Checks that the runbooks' maintenance windows allow a drill to start. `windows` holds the window names of the
/// switchover and failback runbooks, if any.
fn check_windows(group: &Group, drills: &DrillSchedule, windows: &[Option<String>; 2]) -> Option<GroupConfigIssue> {
    let [there, back] = windows.each_ref().map(|name| group.windows.get(name.as_ref()?));
    let is_open = |window: Option<&MaintenanceWindow>, at: Moment| window.is_none_or(|window| window.is_open(at));
    let begins = group.windows.get(&drills.window)?.openings(REFERENCE_MONDAY, OPENINGS);
    let moments = begins.iter().flat_map(|(opens, _)| START_DELAYS.map(|late| opens.plus(late)));
    let starts: Vec<Moment> = moments.filter(|at| is_open(there, *at)).collect();
    let (runbook, closed, when) = match starts.iter().any(|at| is_open(back, at.plus(drills.stay))) {
        true => return None,
        false if starts.is_empty() => (&drills.there, &windows[0], "at that time".to_owned()),
        false => (&drills.back, &windows[1], format!("{} later", drills.stay)),
    };
    let closed = closed.as_deref().unwrap_or_default();
    let message = format!(
        "drills can never start: they begin when window {:?} opens, but {runbook} requires window \
         {closed:?}, which is closed {when}",
        drills.window
    );
    let remedy = "use another window for drills, or change \"stay\"";
    Some(GroupConfigIssue::new(btn::CONTRADICTION, &["drills", "window"], message, remedy))
}

/// Warns if drills are scheduled less often than the recovery objective requires. The group would then be reported as
/// overdue for a drill before every one.
fn check_frequency(group: &Group, drills: &DrillSchedule) -> Option<GroupConfigIssue> {
    let required = group.objective.as_ref()?.drill_every.filter(|required| *required < drills.every)?;
    let message =
        format!("the objective requires a drill every {required}, but drills run only every {}", drills.every);
    let remedy = format!("set this to {required} or less, or raise drill_every in the objective");
    Some(GroupConfigIssue::new(btn::CONTRADICTION, &["drills", "every"], message, remedy))
}
