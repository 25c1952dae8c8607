//! Renders the quarterly report, one line per group.

use baton_model::time::TimeSpan;
use baton_status::view::{GroupQuarterlyStats, QuarterlyReportView};

use super::{
    style::{OutputStyle, TextColor},
    table::TextTable,
    time,
};

/// Renders the output of `baton report --quarter`.
pub fn lines(view: &QuarterlyReportView, style: &OutputStyle) -> String {
    let mut table = TextTable::new(&["GROUP", "RUNS", "MOVES", "DOWNTIME", "DATA LOSS", "NEXT DRILL"]);
    for group in &view.groups {
        let overdue = group.drill_due.filter(|due| *due <= view.now);
        let drill = group.drill_due.map(|due| time::format_date(due, &style.zone)).unwrap_or_default();
        let drill = if overdue.is_some() { format!("overdue since {drill}") } else { drill };
        table.row([
            (TextColor::Bold, group.group.to_string()),
            (TextColor::Plain, runs(group)),
            (TextColor::Plain, moves(group)),
            outage(group),
            loss(group),
            (if overdue.is_some() { TextColor::Warn } else { TextColor::Plain }, drill),
        ]);
    }
    let incomplete_notes = view.groups.iter().filter(|group| group.incomplete);
    let incomplete_notes = incomplete_notes.map(|group| {
        format!("{}: the history may be incomplete, because older runs are no longer retained\n", group.group)
    });
    format!("{}\n{}{}", view.quarter, table.draw(style), incomplete_notes.collect::<String>())
}

fn runs(group: &GroupQuarterlyStats) -> String {
    if group.failed == 0 { group.runs.to_string() } else { format!("{}, {} failed", group.runs, group.failed) }
}

fn moves(group: &GroupQuarterlyStats) -> String {
    let kinds = [(group.forced, "forced"), (group.drills, "in drills")].into_iter().filter(|(number, _)| *number > 0);
    let kinds = kinds.map(|(number, kind)| format!(", {number} {kind}"));
    format!("{}{}", group.moves, kinds.collect::<String>())
}

/// Formats the longest outage and compares it with the RTO.
fn outage(group: &GroupQuarterlyStats) -> (TextColor, String) {
    let unmeasured = match (group.unmeasured, group.moves) {
        (0, _) => "",
        (unmeasured, moves) if unmeasured == moves => return (TextColor::Dim, "not measured".to_owned()),
        _ => "; not always measured",
    };
    let Some(longest) = &group.longest_outage else { return (TextColor::Plain, String::new()) };
    let within = group.objective.as_ref().and_then(|objective| objective.back_within);
    let (paint, verdict) = match (within, longest.kept) {
        (None, _) => (TextColor::Plain, String::new()),
        (Some(within), Some(true)) => (TextColor::Good, format!(", within {within}")),
        (Some(within), Some(false)) => (TextColor::Bad, format!(", longer than {within}")),
        (Some(within), None) => (TextColor::Warn, format!(", possibly longer than {within}")),
    };
    (paint, format!("at most {} in {}{verdict}{unmeasured}", time::format_duration(longest.lasted), longest.run))
}

fn loss(group: &GroupQuarterlyStats) -> (TextColor, String) {
    let at_most = group.objective.as_ref().and_then(|objective| objective.lose_at_most);
    match group.worst_loss {
        _ if group.moves == 0 => (TextColor::Plain, String::new()),
        None => (TextColor::Warn, "unknown".to_owned()),
        Some(TimeSpan(0)) => (TextColor::Plain, "none".to_owned()),
        Some(lost) => {
            let paint = if at_most.is_some_and(|at_most| lost > at_most) { TextColor::Bad } else { TextColor::Plain };
            (paint, format!("at most {}", time::format_duration(lost)))
        }
    }
}
