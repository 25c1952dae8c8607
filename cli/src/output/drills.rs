//! Renders the table of `baton drill`: every runbook that moves the primary role, with its last successful run.
//! Runbooks that have never succeeded come first, followed by those whose last success is oldest.

use baton_model::{
    ids::{GroupName, RunbookName},
    time::Moment,
};
use baton_status::view::{GroupView, LastPrimaryChangeView, RunbookView};
use serde::Serialize;
use serde_with::skip_serializing_none;

use super::{
    style::{OutputStyle, TextColor},
    table::TextTable,
    time,
};

/// The drill status of one runbook that moves the primary role.
#[skip_serializing_none]
#[derive(Debug, Serialize)]
pub struct FailoverDrillTableRow {
    pub group: GroupName,
    pub runbook: RunbookName,
    pub practised: Option<LastPrimaryChangeView>,
    /// The start of the group's next drill, if one is scheduled.
    pub next: Option<Moment>,
}

pub fn rows(groups: &[GroupView]) -> Vec<FailoverDrillTableRow> {
    let next = |group: &GroupView| {
        Some(group.booking.as_ref().filter(|booking| booking.drill && booking.missed.is_none())?.at)
    };
    let rows_for = |group: &GroupView| -> Vec<FailoverDrillTableRow> {
        let runbooks = group.runbooks.iter().filter(|runbook| runbook.transfers);
        let row = |runbook: &RunbookView| FailoverDrillTableRow {
            group: group.name.clone(),
            runbook: runbook.name.clone(),
            practised: runbook.practised.clone(),
            next: next(group),
        };
        runbooks.map(row).collect()
    };
    let mut rows: Vec<FailoverDrillTableRow> = groups.iter().flat_map(rows_for).collect();
    rows.sort_by_key(|row| row.practised.as_ref().map(|practised| practised.at));
    rows
}

/// Renders the output of `baton drill`.
pub fn table(rows: &[FailoverDrillTableRow], now: Moment, style: &OutputStyle) -> String {
    let mut table = TextTable::new(&["GROUP", "RUNBOOK", "LAST SUCCESS", "RUN", "DOWNTIME", "NEXT DRILL"]);
    for FailoverDrillTableRow { group, runbook, practised, next } in rows {
        let (last, run, outage) = match practised {
            None => ((TextColor::Warn, "none recorded".to_owned()), String::new(), String::new()),
            Some(LastPrimaryChangeView { run, at, drill, outage }) => {
                let run = if *drill { format!("{run} (drill)") } else { run.to_string() };
                let outage =
                    outage.map(|outage| format!("at most {}", time::format_duration(outage.max_duration(now))));
                ((TextColor::Plain, time::format_date(*at, &style.zone)), run, outage.unwrap_or_default())
            }
        };
        table.row([
            (TextColor::Bold, group.to_string()),
            (TextColor::Plain, runbook.to_string()),
            last,
            (TextColor::Plain, run),
            (TextColor::Plain, outage),
            (TextColor::Plain, next.map(|next| time::format_minute(next, &style.zone)).unwrap_or_default()),
        ]);
    }
    table.draw(style)
}
