//! The drills page lists every runbook that moves the primary role, with its last successful run. Runbooks that have
//! never succeeded come first, followed by those whose last success is oldest.
//!
//! A real failover counts as a drill too. If the coordinators no longer retain a run, the page shows only a one-line
//! summary of it.

use std::collections::HashMap;

use baton_model::{
    ids::{GroupName, RunbookName},
    plan::RunbookKind,
    time::Moment,
    view::{GroupView, RunSummary, RunbookView},
};
use maud::{Markup, html};

use super::{PageBody, PageRenderContext, Tab, widgets};
use crate::{format, status::Status};

/// Renders the drills page. `runs` must be sorted newest first.
pub fn render(groups: &[GroupView], runs: &[RunSummary], now: Moment, context: &PageRenderContext) -> PageBody {
    let mut last: HashMap<(&GroupName, &RunbookName), &RunSummary> = HashMap::new();
    for run in runs.iter().filter(|run| run.has_succeeded()) {
        last.entry((&run.group, &run.runbook)).or_insert(run);
    }
    let mut rows = Vec::new();
    for group in groups {
        for runbook in group.runbooks.iter().filter(|runbook| runbook.transfers) {
            rows.push((last.get(&(&group.name, &runbook.name)).copied(), group, runbook));
        }
    }
    rows.sort_by_key(|(run, _, runbook)| {
        run.map(|run| run.started.when).or(runbook.practised.as_ref().map(|practised| practised.at))
    });
    let markup = html! {
        (widgets::plain_head("Drills", "The last successful run of each switchover or failover runbook, in a drill or in a real incident."))
        section.card {
            table.reflow {
                thead {
                    tr {
                        th { "Group" } th { "Runbook" } th { "Last success" }
                        th { "Duration" } th { "Downtime" } th { "RTO" }
                    }
                }
                tbody { @for (run, group, runbook) in rows { (render_row(run, group, runbook, now, context)) } }
            }
        }
    };
    PageBody::new(Tab::Drills, "Drills", now, vec![("drills", markup)])
}

fn render_row(
    run: Option<&RunSummary>,
    group: &GroupView,
    runbook: &RunbookView,
    now: Moment,
    context: &PageRenderContext,
) -> Markup {
    let dash = || "–".to_owned();
    let took = run.and_then(|run| Some(run.ended?.since(run.started.when)));
    let downtime = runbook.practised.as_ref().and_then(|last| Some(last.outage?.max_duration(now)));
    let rto = group.objective.as_ref().and_then(|objective| objective.back_within);
    html! {
        tr {
            th scope="row" { (context.group_link(&group.name)) }
            td { (runbook.name) @if runbook.kind == RunbookKind::Forced { " " span.toned.crit { "forced" } } }
            td data-label="Last success" {
                @match (run, &runbook.practised) {
                    (Some(run), _) => {
                        a href=(context.run_url(&run.id)) { (run.id) } " " (context.timestamp(run.started.when, now))
                    }
                    (None, Some(last)) => { (last.run) " " (context.timestamp(last.at, now)) }
                    (None, None) => { (Status::unknown("None recorded")) }
                }
            }
            td data-label="Duration" { (took.map_or_else(dash, format::duration)) }
            td data-label="Downtime" { (downtime.map_or_else(dash, format::downtime)) }
            td data-label="RTO" { (rto.map_or_else(dash, format::duration)) }
        }
    }
}

/// When the group last moved its primary role successfully.
pub(super) fn render_last_drill(group: &GroupView) -> Markup {
    let last = group.runbooks.iter().filter_map(|runbook| runbook.practised.as_ref()).max_by_key(|last| last.at);
    html! {
        @if let Some(last) = last { (format::age(group.now.since(last.at))) } @else { span.muted { "None recorded" } }
        @if group.drill_due.is_some_and(|due| due <= group.now) {
            small { (Status::warning("Overdue")) }
        } @else if let Some(outage) = last.and_then(|last| last.outage) {
            small { "Downtime " (format::downtime(outage.max_duration(group.now))) }
        }
    }
}
