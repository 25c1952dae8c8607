//! The run report: a single printable HTML file without scripts that embeds the run's JSON document.
//!
//! It shows whether the recovery objectives were met, the operator decisions, the steps, and the remaining alerts.
//! Values that were not measured are never estimated.

use baton_encoding::join_truncated;
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    plan::RunbookKind,
    time::{Moment, display},
};
use baton_status::{
    alert,
    view::{GroupView, RunSummary, RunTriggerKind, RunView, SiteEvidence, SiteMoveView, TaskView, site_move_kind},
};
use jiff::tz::TimeZone;
use maud::{DOCTYPE, Html, html};

use super::{ICONS_SVG, drills, is_hidden, render_html, run::figures, widgets};
use crate::{diagram::timeline, format, run_facts::RunFacts, status::Status};

mod post_mortem;

/// The hosts named for a step. The embedded document has all of them.
const HOSTS_MAX: usize = 12;

/// Renders the report of `run` as a complete HTML document. `group` is the group's current state, which supplies the
/// alerts that are still active. `runs` supplies the repairs that followed an automatic failover.
pub fn render_document(run: &RunView, group: &GroupView, runs: &[RunSummary], zone: &TimeZone) -> String {
    render_frame(&run.summary.id.to_string(), run.now, zone, &render_run(run, group, runs, zone), run)
}

/// Renders the report of a site move: a summary, and then the report of each run that has not been pruned.
pub fn render_site_document(site_move: &SiteMoveView, runs: &[(RunView, GroupView)], zone: &TimeZone) -> String {
    let SiteMoveView { started, from, to, .. } = site_move;
    let kind = format::capitalize(site_move_kind(site_move.forced));
    let title = html! { h1 { (kind) " of site " (from) " to " (to) ": " (site_move.phase.as_str()) } };
    let body = html! {
        (widgets::page_head(&[], title, render_request(started, site_move.ended, &started.why, zone), html! {}))
        @if let Some(aborted) = &site_move.aborted { p { "Aborted by " (aborted.who) ": " (aborted.why) } }
        section.card {
            table.reflow {
                thead {
                    tr {
                        th { "Order" } th { "Run" } th { "Primary" }
                        th { "Result" } th { "Downtime" } th { "Data loss" }
                    }
                }
                @for group in &site_move.groups {
                    tr {
                        td { (group.order) } td { (group.run) }
                        td { (group.old) " to " (group.new) } td { (group.state) }
                        @if let Some((run, view)) = runs.iter().find(|(run, _)| run.summary.id == group.run) {
                            @let facts = RunFacts::new(run, Some(view));
                            td data-label="Downtime" { (figures::render_downtime(&facts)) }
                            td data-label="Data loss" { (figures::render_data_loss(&facts)) }
                        } @else {
                            td colspan="2" { "the run has been pruned" }
                        }
                    }
                }
            }
        }
        @if !site_move.left_behind.is_empty() {
            (card("Left behind", html! { @for (group, reason) in &site_move.left_behind { p { b { (group) } ": " (reason) } } }))
        }
        @for (run, group) in runs { (render_run(run, group, &[], zone)) }
    };
    let document =
        serde_json::json!({ "site_move": site_move, "runs": Vec::from_iter(runs.iter().map(|(run, _)| run)) });
    render_frame(&site_move.id.to_string(), site_move.now, zone, &body, &document)
}

/// Renders what has been tested of a failover to each site.
pub fn render_evidence_document(sites: &[SiteEvidence], now: Moment, zone: &TimeZone) -> String {
    let body = html! {
        (widgets::plain_head("Failover tests", "What has been tested of a failover to each site, and what has not."))
        (drills::render_evidence(sites, zone))
    };
    render_frame("failover tests", now, zone, &body, &sites)
}

fn render_frame(id: &str, now: Moment, zone: &TimeZone, body: &Html, document: &impl serde::Serialize) -> String {
    render_html(html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width,initial-scale=1";
                title { "Report of " (id) }
                style {
                    (Html::from_already_escaped_const(include_str!("../../asset/baton.css")))
                    (Html::from_already_escaped_const(include_str!("../../asset/report.css")))
                }
            }
            body {
                (ICONS_SVG)
                main {
                    div.mast {
                        span { b { "Baton" } ", report of " (id) } span { "as of " (format_local_and_utc(now, zone)) }
                    }
                    (body)
                    div.signatures { span { "reviewed by" } span { "follow-up actions" } span { "date" } }
                }
                script type="application/json" id="document" { (Html::from_already_escaped(embedded_json(document))) }
            }
        }
    })
}

fn card(title: &str, content: Html) -> Html {
    html! { section.card { header { h2 { (title) } } div.body { (content) } } }
}

fn render_request(started: &ChangeAuthor, ended: Option<Moment>, reason: &str, zone: &TimeZone) -> Html {
    html! {
        "Requested by " (started.who) " at " (format_local_and_utc(started.when, zone))
        @if let Some(ended) = ended { ", finished at " (format_local_and_utc(ended, zone)) }
        @if !reason.is_empty() { ": " (reason) }
    }
}

fn render_run(run: &RunView, group: &GroupView, runs: &[RunSummary], zone: &TimeZone) -> Html {
    let (summary, facts) = (&run.summary, RunFacts::new(run, Some(group)));
    let title = html! { h1 { (title(run)) } (Status::of_run(summary).badge()) };
    let rehearsal = group.tests.rehearsals.iter().find(|rehearsal| rehearsal.run == summary.id);
    let rpo = group.objective.as_ref().and_then(|objective| objective.lose_at_most);
    let evidence = html! {
        p { "Plan " code { (run.digest) } ", identical as displayed and as executed." }
        p { "This file embeds the output of " code { (format!("baton show {} -o json", summary.id)) } "." }
    };
    html! {
        (widgets::page_head(&[], title, render_request(&summary.started, summary.ended, &run.reason, zone), html! {}))
        @if !summary.why.is_empty() { p { (summary.why) } }
        @match rehearsal {
            Some(rehearsal) => (card("Rehearsal", widgets::text_lines(&rehearsal.lines(rpo, zone)))),
            None => (figures::render(&facts, zone)),
        }
        @if summary.trigger == Some(RunTriggerKind::AutomaticFailover) { (post_mortem::render(run, group, runs, zone)) }
        (timeline::render(&facts, None, zone))
        (card("Operator decisions", render_decisions(run, zone)))
        (render_steps(&facts))
        @if let Some(loss) = &run.accepted_loss {
            (card("Accepted data loss", html! {
                p { (summary.describe_acceptance(loss)) ": " (loss.bill.verdict()) }
            }))
        }
        (card(&format!("Active alerts for {}", summary.group), render_active_alerts(group, zone)))
        (card("Evidence", evidence))
    }
}

fn title(run: &RunView) -> String {
    let (summary, old) = (&run.summary, &run.old);
    let force = if summary.kind == RunbookKind::Forced { " (forced)" } else { "" };
    match &run.new {
        Some(new) if run.transferred => format!("{} moved from {old} to {new}{force}", summary.group),
        Some(new) if summary.kind == RunbookKind::Maintenance => {
            format!("{} of {} on {new}", summary.runbook, summary.group)
        }
        Some(new) => {
            let stays = if summary.over { "did not move" } else { "has not moved yet" };
            format!("{} of {}, {old} to {new}: the role {stays}", summary.runbook, summary.group)
        }
        None => format!("{} of {}", summary.runbook, summary.group),
    }
}

/// Formats a time in both the local zone and UTC, because printouts have no tooltips.
fn format_local_and_utc(moment: Moment, zone: &TimeZone) -> String {
    let [local, utc] = [zone, &TimeZone::UTC].map(|zone| display::format_datetime(moment, zone));
    if local == utc { format!("{utc} UTC") } else { format!("{local} ({utc} UTC)") }
}

fn render_decisions(run: &RunView, zone: &TimeZone) -> Html {
    let lines =
        run.history.iter().filter(|line| matches!(line.author.who, ChangeActor::Operator(_)) && !line.is_run_outcome());
    html! {
        @for line in lines {
            p {
                time.muted { (display::format_time(line.author.when, zone)) }
                " " b { (line.author.who) } " " (line.what)
                @if !line.author.why.is_empty() { ": “" (line.author.why) "”" }
            }
        }
    }
}

fn render_steps(facts: &RunFacts) -> Html {
    let host = |task: &TaskView| match task.attempt {
        0 | 1 => task.host.to_string(),
        attempts => format!("{} ({attempts} attempts)", task.host),
    };
    html! {
        section.card {
            table.reflow {
                thead { tr { th { "Step" } th { "Hosts" } th { "Result" } th.right { "Duration" } } }
                @for step in &facts.run.steps {
                    tr.transfer[facts.is_transfer(step)] {
                        td.full { span.muted { (step.id) } " " (facts.step_name(step)) small { (step.format_note()) } }
                        td.full { (join_truncated(step.tasks.iter().map(host), HOSTS_MAX)) }
                        td { (Status::of_step(step)) }
                        td.right {
                            @if let Some((began, ended)) = step.began.zip(step.ended) {
                                (format::duration(ended.since(began)))
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Renders the group's active alerts, whether or not this run caused them.
fn render_active_alerts(group: &GroupView, zone: &TimeZone) -> Html {
    let alerts = alert::group_alerts(group);
    html! {
        @if alerts.is_empty() { p { "No active alerts." } }
        @for alert in &alerts {
            p { (alert.says) @if let Some(since) = alert.since { ", since " (display::format_minute(since, zone)) } }
        }
    }
}

/// Serializes the run as JSON that is safe to embed in HTML: `<` and hidden characters become `\u` escapes.
fn embedded_json(document: &impl serde::Serialize) -> String {
    let json = serde_json::to_string(document).expect("a run view serializes to JSON");
    let mut text = String::with_capacity(json.len());
    for c in json.chars() {
        if c == '<' || is_hidden(c) {
            c.encode_utf16(&mut [0; 2]).iter().for_each(|unit| text.push_str(&format!("\\u{unit:04x}")));
        } else {
            text.push(c);
        }
    }
    text
}
