//! The drills page lists every runbook that moves the primary role, with its last successful run. Runbooks that have
//! never succeeded come first, followed by those whose last success is oldest.
//!
//! A real failover counts as a drill too. If the coordinators no longer retain a run, the page shows only a one-line
//! summary of it.

use std::collections::HashMap;

use baton_model::{
    ids::{GroupName, RunbookName},
    plan::RunbookKind,
    time::{Moment, display},
    view::{GroupView, RunSummary, RunbookView},
};
use maud::{Markup, html};

use super::{PageBody, PageFragment, PageRenderContext, StatusIcon};

/// Renders the drills page. `runs` must be sorted newest first.
pub fn render(groups: &[GroupView], runs: &[RunSummary], now: Moment, context: &PageRenderContext) -> PageBody {
    let mut last: HashMap<(&GroupName, &RunbookName), &RunSummary> = HashMap::new();
    for run in runs.iter().filter(|run| run.phase == "succeeded") {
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
        section.sheet {
            h1 { "Drills" }
            p.soft { "The last successful run of each switchover or failover runbook, in a drill or in a real incident." }
            table.wide {
                thead { tr { th { "group" } th { "runbook" } th { "last success" } th { "duration" } th { "downtime" } } }
                tbody { @for (run, group, runbook) in rows { (render_row(run, group, runbook, now, context)) } }
            }
        }
    };
    PageBody { title: "Drills".to_owned(), now, has_form: false, parts: vec![PageFragment { id: "drills", markup }] }
}

fn render_row(
    run: Option<&RunSummary>,
    group: &GroupView,
    runbook: &RunbookView,
    now: Moment,
    context: &PageRenderContext,
) -> Markup {
    let took = run.and_then(|run| Some(display::format_duration(run.ended?.since(run.started.when))));
    html! {
        tr {
            td { a href=(context.url(format_args!("group/{}", group.name))) { (group.name) } }
            td data-of="runbook" { (runbook.name) @if runbook.kind == RunbookKind::Forced { " " span.failures { "forced" } } }
            td {
                @match run {
                    Some(run) => { a href=(context.url(format_args!("run/{}", run.id))) { (run.id) } " " (context.timestamp(run.started.when, now)) }
                    None => {
                        @match &runbook.practised {
                            Some(practised) => { (practised.run) " " (context.timestamp(practised.at, now)) }
                            None => { (StatusIcon::Unknown) "none recorded" }
                        }
                    }
                }
            }
            td data-of="duration" { (took.unwrap_or_default()) }
            td data-of="downtime" {
                @if let Some(outage) = runbook.practised.as_ref().and_then(|practised| practised.outage) {
                    "at most " (display::format_duration(outage.max_duration(now)))
                }
            }
        }
    }
}
