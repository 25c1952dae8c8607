//! The runs page: runs of all groups, newest first.

use baton_model::{
    time::{Moment, display},
    view::RunSummary,
};
use maud::{Markup, html};

use super::{PageBody, PageFragment, PageRenderContext, group::run_icon};

/// Maximum number of runs listed. Older runs appear on their group's page.
const RUNS_MAX: usize = 200;

pub fn render(runs: &[RunSummary], now: Moment, context: &PageRenderContext) -> PageBody {
    let markup = html! {
        section.sheet {
            h1 { "Runs" }
            @if runs.is_empty() { p.soft { "None yet" } }
            table.wide {
                thead { tr { th { "run" } th { "started" } th { "by" } th { "duration" } th { "state" } } }
                tbody { @for run in runs.iter().take(RUNS_MAX) { (render_row(run, now, context)) } }
            }
            @if runs.len() > RUNS_MAX {
                p.soft { "and " (runs.len() - RUNS_MAX) " older runs, listed on their group pages" }
            }
        }
    };
    PageBody { title: "Runs".to_owned(), now, has_form: false, parts: vec![PageFragment { id: "runs", markup }] }
}

fn render_row(run: &RunSummary, now: Moment, context: &PageRenderContext) -> Markup {
    html! {
        tr {
            td { a href=(context.url(format_args!("run/{}", run.id))) { (run.id) } " " (run.runbook) }
            td data-of="started" { (context.timestamp(run.started.when, now)) }
            td data-of="by" { (run.started.who) }
            td data-of="duration" {
                @match run.ended {
                    Some(ended) => { (display::format_duration(ended.since(run.started.when))) }
                    None => { (context.since(run.started.when, now)) }
                }
            }
            td { (run_icon(run)) (run.phase) @if !run.why.is_empty() { ": " span.soft { (run.why) } } }
        }
    }
}
