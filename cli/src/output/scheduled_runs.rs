//! Renders scheduled runs.

use baton_status::view::ScheduledRunView;

use super::{
    style::{OutputStyle, TextColor},
    table::TextTable,
    time,
};

/// Renders the output of `baton schedule list`.
pub fn list(scheduled_runs: &[ScheduledRunView], style: &OutputStyle) -> String {
    if scheduled_runs.is_empty() {
        return "no runs are scheduled\n".to_owned();
    }
    let mut table = TextTable::new(&["GROUP", "RUNBOOK", "TO", "AT", "BY", "WHY NOT STARTED"]);
    for scheduled_run in scheduled_runs {
        table.row([
            (TextColor::Bold, scheduled_run.group.to_string()),
            (TextColor::Plain, scheduled_run.runbook.to_string()),
            (TextColor::Plain, scheduled_run.to.as_ref().map(ToString::to_string).unwrap_or_default()),
            (TextColor::Plain, time::format_minute(scheduled_run.at, &style.zone)),
            (TextColor::Plain, scheduled_run.by.who.to_string()),
            (TextColor::Bad, scheduled_run.missed.clone().unwrap_or_default()),
        ]);
    }
    table.draw(style)
}

/// Confirms a newly scheduled run, with its time in the local zone and in UTC.
pub fn format_scheduled(scheduled_run: &ScheduledRunView, style: &OutputStyle) -> String {
    let ScheduledRunView { group, runbook, to, at, .. } = scheduled_run;
    let to = to.as_ref().map_or_else(String::new, |to| format!(" to {to}"));
    format!("{group}: {runbook}{to} is scheduled for {} ({})\n", time::format_minute(*at, &style.zone), at.utc())
}
