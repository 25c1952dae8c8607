//! The drills page shows what has been tested of a failover to each site. It then lists every runbook that moves the
//! primary role, with its last successful run. Runbooks that have never succeeded come first.

use std::collections::HashMap;

use baton_encoding::join_truncated;
use baton_model::{
    ids::{GroupName, RunbookName},
    plan::RunbookKind,
    time::Moment,
};
use baton_status::view::{GroupView, RunSummary, RunbookView, SiteEvidence};
use jiff::tz::TimeZone;
use maud::{Html, html};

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
        (widgets::plain_head("Drills", "What has been tested of a failover to each site, and what has not."))
        (render_evidence(&SiteEvidence::list(groups), &context.zone))
        section.card {
            header { h2 { "Last move with each runbook, in a drill or otherwise" } }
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
) -> Html {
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

pub(super) fn render_evidence(sites: &[SiteEvidence], zone: &TimeZone) -> Html {
    html! {
        @for site in sites {
            section.card {
                header { h2 { (site.title()) } }
                @for group in &site.groups {
                    div.body {
                        h3 { (group.group) " " span.muted { "on " (join_truncated(&group.members, usize::MAX)) } }
                        dl.facts.listed {
                            @for (heading, lines) in group.sections(zone) { dt { (heading) } dd { (widgets::text_lines(&lines)) } }
                        }
                    }
                }
            }
        }
    }
}

pub(super) fn render_last_drill(group: &GroupView) -> Html {
    let last = group.tests.drills.iter().rfind(|drill| drill.succeeded);
    html! {
        @if let Some(last) = last { (format::age(group.now.since(last.at))) } @else { span.muted { "None recorded" } }
        @if group.drill_due.is_some_and(|due| due <= group.now) {
            small { (Status::warning("Overdue")) }
        } @else if let Some(outage) = last.and_then(|last| last.outage) {
            small { "Downtime " (format::downtime(outage.max_duration(group.now))) }
        }
    }
}

pub(super) fn render_last_rehearsal(group: &GroupView, context: &PageRenderContext) -> Html {
    html! {
        @match group.tests.rehearsals.last() {
            None => span.muted { "None recorded" },
            Some(last) => {
                @if last.failure.is_none() { (Status::ok("Passed")) } @else { (Status::warning("Failed")) }
                " " a href=(context.run_url(&last.run)) { (last.run) } " " (context.timestamp(last.at, group.now))
            }
        }
        @if let Some(run) = &group.tests.open_rehearsal { small { a href=(context.run_url(run)) { (run) } " is running" } }
    }
}
