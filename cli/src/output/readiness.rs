//! Renders runbook readiness: a summary line for all groups, and a table for one group.

use baton_model::readiness::RunbookReadiness;
use baton_status::view::{GroupView, RunbookReadinessView, RunbookView};

use super::{
    line::{StyledLine, draw_all},
    style::{OutputStyle, TextColor},
    table::TextTable,
    text, time,
};

/// Maximum number of groups that the summary line lists by name as not ready.
const NAMED_MAX: usize = 4;

/// Returns the group's runbooks that have a readiness check result, each with that result.
fn checked_runbooks(group: &GroupView) -> impl Iterator<Item = (&RunbookView, &RunbookReadinessView)> {
    group.runbooks.iter().filter_map(|runbook| Some((runbook, runbook.ready.as_ref()?)))
}

fn is_ready(group: &GroupView) -> bool {
    !checked_runbooks(group).any(|(_, view)| matches!(view.readiness, RunbookReadiness::NotReady { .. }))
}

/// Summarizes how many groups have all runbooks ready. Empty if nothing has been checked yet.
pub fn line(groups: &[GroupView], style: &OutputStyle) -> String {
    let known: Vec<&GroupView> = groups.iter().filter(|group| checked_runbooks(group).next().is_some()).collect();
    if known.is_empty() {
        return String::new();
    }
    let unready: Vec<&str> = known.iter().filter(|group| !is_ready(group)).map(|group| group.name.as_str()).collect();
    let ready = format!("ready: {} of {}", known.len() - unready.len(), text::count(known.len(), "group"));
    let more = if unready.len() > NAMED_MAX { format!(" {}", style.ellipsis()) } else { String::new() };
    let named: Vec<&str> = unready.iter().copied().take(NAMED_MAX).collect();
    let (paint, message) = match unready.is_empty() {
        true => (TextColor::Plain, ready),
        false => (
            TextColor::Warn,
            format!("{ready}; not ready: {}{more} (\"baton status GROUP\" says why)", named.join(", ")),
        ),
    };
    draw_all(&StyledLine::new(0).with(paint, message).wrap(2, style), style)
}

/// Renders a table of the group's runbooks. Each row shows whether the runbook is ready to run, since when, and the
/// reason if it is not ready.
pub fn table(group: &GroupView, style: &OutputStyle) -> String {
    let mut table = TextTable::new(&["RUNBOOK", "READY", "SINCE", "REASON, OR STEPS NOT CHECKED"]);
    let mut rows = 0;
    for (runbook, view) in checked_runbooks(group) {
        let (paint, ready, details) = match &view.readiness {
            RunbookReadiness::Ready => (TextColor::Good, "yes", view.left_out.join("; ")),
            RunbookReadiness::NotReady { because } => (TextColor::Warn, "no", because.to_string()),
            RunbookReadiness::NotTried { because } => (TextColor::Dim, "not checked", because.clone()),
        };
        table.row([
            (TextColor::Bold, runbook.name.to_string()),
            (paint, ready.to_owned()),
            (TextColor::Plain, time::format_minute(view.since, &style.zone)),
            (TextColor::Plain, details),
        ]);
        rows += 1;
    }
    if rows == 0 { String::new() } else { format!("\n{}", table.draw(style)) }
}
