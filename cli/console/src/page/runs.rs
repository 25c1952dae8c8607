//! The runs page: the runs of all groups, with filters. Open runs come first, and then the newest.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::time::{Moment, TimeSpan};
use baton_status::view::{RunSummary, RunTriggerKind};
use maud::{Html, html};

use super::{PageBody, PageRenderContext, Tab, widgets};
use crate::{
    format,
    query::PageQuery,
    status::{Icon, Status},
};

const STATES: [(&str, &str); 4] = [
    ("attention", "Needs attention"),
    ("running", "Running"),
    ("succeeded", "Succeeded"),
    ("failed", "Failed or aborted"),
];
const PERIODS: [(&str, &str); 4] =
    [("1", "Last hour"), ("24", "Last day"), ("168", "Last 7 days"), ("720", "Last 30 days")];
const TRIGGERS: [RunTriggerKind; 5] = [
    RunTriggerKind::Operator,
    RunTriggerKind::Schedule,
    RunTriggerKind::Drill,
    RunTriggerKind::AutomaticFailover,
    RunTriggerKind::AutomaticRepair,
];
const DETAIL_CHARACTERS_MAX: usize = 70;

/// `runs` is sorted newest first.
pub fn render(runs: &[RunSummary], query: &PageQuery, now: Moment, context: &PageRenderContext) -> PageBody {
    let is_routine = |run: &&RunSummary| {
        trigger(run) == RunTriggerKind::AutomaticRepair
            && run.has_succeeded()
            && !query.has("repairs")
            && !query.has("trigger")
    };
    let (hidden, mut shown): (Vec<_>, Vec<_>) =
        runs.iter().filter(|run| matches(run, query, now)).partition(is_routine);
    shown.sort_by_key(|run| run.over);
    // The runs of a site move follow the first of them.
    let (mut first_rows, mut row) = (BTreeMap::new(), 0);
    shown.sort_by_cached_key(|run| {
        row += 1;
        run.site_move.as_ref().map_or(row, |id| *first_rows.entry(id).or_insert(row))
    });
    let url = context.url("runs");
    let (rows, pages) = widgets::paginate(&shown, &url, query);
    let table = html! {
        section.card {
            (render_table(rows, true, now, context))
            footer.buttons {
                span {
                    @if let Some(oldest) = runs.last() {
                        "The coordinators keep each group's latest runs. The oldest is from " (context.timestamp(oldest.started.when, now)) ". "
                    }
                    @if !hidden.is_empty() {
                        a href={ (url) (query.clone().with("repairs", "shown")) } {
                            "Show " (format::count(hidden.len(), "successful automatic repair"))
                        }
                    }
                }
                (pages)
            }
        }
    };
    let head = widgets::plain_head("Runs", &format!("{} of {}", shown.len(), format::count(runs.len(), "run")));
    let parts = vec![("head", head), ("filters", render_filters(runs, query, &url)), ("runs", table)];
    PageBody::new(Tab::Runs, "Runs", now, parts).with_form(true)
}

fn trigger(run: &RunSummary) -> RunTriggerKind {
    run.trigger.unwrap_or(RunTriggerKind::Other)
}

/// Returns the value in a query, the label and the icon.
fn describe_trigger(trigger: RunTriggerKind) -> (&'static str, &'static str, Icon) {
    match trigger {
        RunTriggerKind::Operator => ("operator", "Operator", Icon::User),
        RunTriggerKind::Schedule => ("schedule", "Schedule", Icon::Drill),
        RunTriggerKind::Drill => ("drill", "Drill", Icon::Drill),
        RunTriggerKind::AutomaticFailover => ("failover", "Automatic failover", Icon::Move),
        RunTriggerKind::AutomaticRepair => ("repair", "Automatic repair", Icon::Repair),
        RunTriggerKind::Other => ("other", "Automatic", Icon::Repair),
    }
}

fn matches(run: &RunSummary, query: &PageQuery, now: Moment) -> bool {
    let state = match (run.over, run.waiting) {
        (false, true) => "attention",
        (false, false) => "running",
        (true, _) if run.has_succeeded() => "succeeded",
        (true, _) => "failed",
    };
    let values = [
        ("group", run.group.as_str()),
        ("runbook", run.runbook.as_str()),
        ("state", state),
        ("trigger", describe_trigger(trigger(run)).0),
    ];
    let period = query.get("hours").parse::<u32>().ok().map(|hours| TimeSpan::from_secs(u64::from(hours) * 3600));
    let text = || format!("{} {} {}", run.id, run.started.who, run.started.why).to_lowercase();
    values.into_iter().all(|(name, value)| !query.has(name) || query.get(name) == value)
        && (!query.has("hours") || period.is_some_and(|period| now.since(run.started.when) <= period))
        && (!query.has("text") || text().contains(&query.get("text").trim().to_lowercase()))
}

fn render_filters(runs: &[RunSummary], query: &PageQuery, url: &str) -> Html {
    let names = |field: &str, name: fn(&RunSummary) -> &str| {
        let names: BTreeSet<_> = runs.iter().map(name).chain(query.has(field).then(|| query.get(field))).collect();
        names.into_iter().map(|name| (name, name)).collect::<Vec<_>>()
    };
    let menus = [
        ("Group", "group", names("group", |run| run.group.as_str())),
        ("Runbook", "runbook", names("runbook", |run| run.runbook.as_str())),
        ("State", "state", STATES.to_vec()),
        ("Trigger", "trigger", TRIGGERS.map(describe_trigger).map(|(value, label, _)| (value, label)).to_vec()),
        ("Period", "hours", PERIODS.to_vec()),
    ];
    html! {
        form.card.body.filters action=(url) {
            @for (label, name, options) in menus {
                label.field {
                    span { (label) } (widgets::select(name, query, [("", "All")].into_iter().chain(options)))
                }
            }
            label.field {
                span { "Search" } input name="text" value=(query.get("text")) placeholder="Run, author, reason";
            }
            div.buttons { button.button.primary { "Filter" } a.button href=(url) { "Clear" } }
        }
    }
}

/// With `all_groups`, the table names each run's group, and nests the runs of a site move.
pub(super) fn render_table(runs: &[&RunSummary], all_groups: bool, now: Moment, context: &PageRenderContext) -> Html {
    if runs.is_empty() {
        return html! { p.empty { "No runs" } };
    }
    html! {
        table.reflow {
            thead {
                tr {
                    th { "Run" } @if all_groups { th { "Group" } }
                    th { "Runbook" } th { "Trigger" } th { "Result" } th { "Started" } th.right { "Duration" }
                }
            }
            tbody {
                @for runs in runs.chunk_by(|run, next| run.site_move == next.site_move) {
                    @if let Some(id) = runs[0].site_move.as_ref().filter(|_| all_groups) {
                        tr {
                            th.full colspan="7" {
                                a.name href=(context.url(id)) { (Icon::Move) " " (id) }
                                " " span.muted { (runs[0].started.why) }
                            }
                        }
                    }
                    @for run in runs { (render_row(run, all_groups, now, context)) }
                }
            }
        }
    }
}

fn render_row(run: &RunSummary, all_groups: bool, now: Moment, context: &PageRenderContext) -> Html {
    let (_, label, icon) = describe_trigger(trigger(run));
    let detail = match run.transfer.as_ref().and_then(|transfer| transfer.outage) {
        _ if !run.why.is_empty() => run.why.clone(),
        Some(outage) if outage.to.is_some() => format!("Downtime {}", format::downtime(outage.max_duration(now))),
        _ => run.started.why.clone(),
    };
    html! {
        tr.nested[all_groups && run.site_move.is_some()] {
            th scope="row" { a.name.nowrap href=(context.run_url(&run.id)) { (run.id) } }
            @if all_groups { td { a href=(context.url(format_args!("group/{}", run.group))) { (run.group) } } }
            td.full {
                (run.runbook)
                @if let Some(transfer) = &run.transfer { " " (transfer.from) " → " (transfer.to) }
                @else if let Some(member) = &run.repaired_member { " " (member) }
                small { (format::truncate(&detail, DETAIL_CHARACTERS_MAX)) }
            }
            td {
                span.trigger {
                    (icon) @if trigger(run) == RunTriggerKind::Operator { (run.started.who) } @else { (label) }
                }
            }
            td { (Status::of_run(run)) }
            td.muted data-label="Started" { (context.timestamp(run.started.when, now)) }
            td.right.muted.num data-label="Duration" {
                @match run.ended {
                    Some(ended) => { (format::duration(ended.since(run.started.when))) }
                    None => { (context.since(run.started.when, now)) }
                }
            }
        }
    }
}
