//! The run report: a single printable HTML file without scripts that embeds the run's JSON document.
//!
//! It shows whether the recovery objectives were met, the operator decisions, the steps, and the remaining alerts.
//! Values that were not measured are never estimated.

use std::collections::BTreeSet;

use baton_model::{
    alert,
    author::{ChangeActor, ChangeAuthor},
    ended_run,
    group::RecoveryObjective,
    plan::RunbookKind,
    time::{Moment, TimeSpan, display},
    view::{GroupView, RunView, SiteMoveView, StepDisplayState, StepView, TaskView},
};
use jiff::tz::TimeZone;
use maud::{DOCTYPE, Markup, PreEscaped, html};

use super::{ICONS_SVG, StatusIcon, is_hidden, render_html, run::is_transfer_step};

/// Renders the report of `run` as a complete HTML document. `group` is the group's current state, which supplies the
/// alerts that are still active.
pub fn render_document(run: &RunView, group: &GroupView, zone: &TimeZone) -> String {
    render_frame(&run.summary.id.to_string(), run.now, zone, &render_run(run, group, zone), run)
}

/// Renders the report of a site move: a summary, and then the report of each run that has not been pruned.
pub fn render_site_document(site_move: &SiteMoveView, runs: &[(RunView, GroupView)], zone: &TimeZone) -> String {
    let SiteMoveView { started, from, to, .. } = site_move;
    let body = html! {
        h1 { @if site_move.forced { "Failover" } @else { "Switchover" } " of site " (from) " to " (to) ": " (site_move.phase.as_str()) }
        p.soft {
            "Requested by " (started.who) " at " (format_local_and_utc(started.when, zone))
            @if let Some(ended) = site_move.ended { ", finished at " (format_local_and_utc(ended, zone)) }
            @if !started.why.is_empty() { ": " (started.why) }
        }
        @if let Some(aborted) = &site_move.aborted { p { "Aborted by " (aborted.who) ": " (aborted.why) } }
        table {
            tr { th { "order" } th { "run" } th { "primary" } th { "result" } th { "RTO" } th { "RPO" } }
            @for group in &site_move.groups {
                tr {
                    td { (group.order) } td { (group.run) } td { (group.old) " to " (group.new) } td { (group.state) }
                    @if let Some((run, view)) = runs.iter().find(|(run, _)| run.summary.id == group.run) {
                        td { (render_downtime(run, view.objective.as_ref())) }
                        td { @if run.transferred { (render_data_loss(run, view.objective.as_ref())) } }
                    } @else {
                        td colspan="2" { "the run has been pruned" }
                    }
                }
            }
        }
        @if !site_move.left_behind.is_empty() {
            h2 { "Left behind" }
            dl { @for (group, reason) in &site_move.left_behind { dt { (group) } dd { (reason) } } }
        }
        @for (run, group) in runs { section { (render_run(run, group, zone)) } }
    };
    let document =
        serde_json::json!({ "site_move": site_move, "runs": Vec::from_iter(runs.iter().map(|(run, _)| run)) });
    render_frame(&site_move.id.to_string(), site_move.now, zone, &body, &document)
}

fn render_frame(id: &str, now: Moment, zone: &TimeZone, body: &Markup, document: &impl serde::Serialize) -> String {
    render_html(html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width,initial-scale=1";
                title { "Report of " (id) }
                style { (PreEscaped(include_str!("../../asset/baton.css"))) (PreEscaped(include_str!("../../asset/report.css"))) }
            }
            body {
                (ICONS_SVG)
                main {
                    div.mast { span { b { "Baton" } ", report of " (id) } span { "as of " (format_local_and_utc(now, zone)) } }
                    (body)
                    div.operator { span { "reviewed by" } span { "follow-up actions" } span { "date" } }
                }
                script type="application/json" id="document" { (PreEscaped(embedded_json(document))) }
            }
        }
    })
}

fn render_run(run: &RunView, group: &GroupView, zone: &TimeZone) -> Markup {
    let summary = &run.summary;
    let ChangeAuthor { who, when, .. } = &summary.started;
    html! {
        h1 { (title(run)) }
        p.soft {
            "Requested by " (who) " at " (format_local_and_utc(*when, zone))
            @if let Some(ended) = summary.ended { ", finished at " (format_local_and_utc(ended, zone)) }
            @if !run.reason.is_empty() { ": " (run.reason) }
        }
        (render_summary(run, group))
        (render_decisions(run, zone))
        (render_steps(run))
        @if let Some(loss) = &run.accepted_loss {
            h2 { "Accepted data loss" }
            p { (who) " accepted it by typing " code { (loss.typed) } ": " (loss.bill.verdict()) }
        }
        (render_active_alerts(run, group, zone))
        h2 { "Evidence" }
        dl {
            dt { "plan" } dd { code { (run.digest) } ", identical as displayed and as executed" }
            dt { "run" } dd { "this file embeds the output of " code { (format!("baton show {} -o json", summary.id)) } "." }
        }
    }
}

fn title(run: &RunView) -> String {
    let (summary, old) = (&run.summary, &run.old);
    let force = if summary.kind == RunbookKind::Forced { " (forced)" } else { "" };
    match &run.new {
        Some(new) if run.transferred => format!("{} moved from {old} to {new}{force}", summary.group),
        Some(new) => {
            let stays = if summary.over { "did not move" } else { "has not moved yet" };
            format!("{} of {}, {old} to {new}: the role {stays}", summary.runbook, summary.group)
        }
        None => format!("{} of {}", summary.runbook, summary.group),
    }
}

/// Formats a time in both the local zone and UTC, because printouts have no tooltips.
fn format_local_and_utc(moment: Moment, zone: &TimeZone) -> String {
    format!("{} ({} UTC)", display::format_datetime(moment, zone), display::format_datetime(moment, &TimeZone::UTC))
}

fn render_summary(run: &RunView, group: &GroupView) -> Markup {
    let summary = &run.summary;
    let lasted = summary.ended.unwrap_or(run.now).since(summary.started.when);
    let people: BTreeSet<&String> = run
        .history
        .iter()
        .filter_map(|line| match &line.author.who {
            ChangeActor::Operator(name) => Some(name),
            ChangeActor::Agent(_) | ChangeActor::Coordinator(_) => None,
        })
        .collect();
    html! {
        div.verdict {
            div { small { "result" } " " b { (summary.phase) } small { (summary.why) } }
            div { small { "duration" } " " b { (display::format_duration(lasted)) } @if !summary.over { small { "so far" } } }
            (render_downtime(run, group.objective.as_ref()))
            @if run.transferred { (render_data_loss(run, group.objective.as_ref())) }
            div { small { "operators" } " " b { (people.len()) } small { (people.into_iter().cloned().collect::<Vec<_>>().join(", ")) } }
        }
    }
}

/// Renders the downtime and compares it with the RTO.
fn render_downtime(run: &RunView, objective: Option<&RecoveryObjective>) -> Markup {
    let text = match (&run.outage, objective) {
        (_, None) => String::new(),
        (Some(outage), Some(RecoveryObjective { back_within: Some(within), .. })) => {
            format!("objective {within}: {}", objective_label(outage.meets_objective(*within, run.now)))
        }
        (Some(_), Some(_)) => "no downtime objective is set".to_owned(),
        (None, Some(_)) if !run.transferred => "the role did not move".to_owned(),
        (None, Some(_)) => "no coordinator observed when the service was last available".to_owned(),
    };
    html! {
        div {
            small { "downtime" } " "
            b {
                @match &run.outage {
                    Some(outage) => { "at most " (display::format_duration(outage.max_duration(run.now))) }
                    None => { "not measured" }
                }
            }
            @if !text.is_empty() { small { (text) } }
        }
    }
}

/// Renders the loss of transactions committed on the old primary, and compares it with the RPO.
fn render_data_loss(run: &RunView, objective: Option<&RecoveryObjective>) -> Markup {
    let lost = ended_run::loss(run.summary.kind, run.accepted_loss.as_ref());
    let at_most = objective.and_then(|objective| objective.lose_at_most);
    html! {
        div {
            small { "data loss" } " "
            b {
                @match lost {
                    Some(TimeSpan(0)) => { "none" }
                    Some(lost) => { "at most " (display::format_duration(lost)) }
                    None => { "unknown" }
                }
            }
            @if let Some(at_most) = at_most {
                small { "objective " (at_most) ": " (objective_label(lost.map(|lost| lost <= at_most))) }
            }
        }
    }
}

fn objective_label(verdict: Option<bool>) -> &'static str {
    match verdict {
        Some(true) => "met",
        Some(false) => "missed",
        None => "unknown",
    }
}

fn render_decisions(run: &RunView, zone: &TimeZone) -> Markup {
    let text =
        run.history.iter().filter(|line| matches!(line.author.who, ChangeActor::Operator(_)) && !line.is_run_outcome());
    html! {
        h2 { "Operator decisions" }
        table {
            @for line in text {
                tr {
                    td.nb.soft { (display::format_time(line.author.when, zone)) }
                    td { (line.author.who) }
                    td { (line.what) @if !line.author.why.is_empty() { ": “" (line.author.why) "”" } }
                }
            }
        }
    }
}

fn render_steps(run: &RunView) -> Markup {
    let took = |step: &StepView| Some(display::format_duration(step.ended?.since(step.began?)));
    let host = |task: &TaskView| match task.attempt {
        0 | 1 => task.host.to_string(),
        attempts => format!("{} ({attempts} attempts)", task.host),
    };
    html! {
        h2 { "Steps" }
        table {
            @for step in &run.steps {
                tr.turn[is_transfer_step(step, run)] {
                    td.soft { (step.id) }
                    td { (step.name) @if !step.note.is_empty() { " " span.soft { (step.note) } } }
                    td { (step.tasks.iter().map(host).collect::<Vec<_>>().join(", ")) }
                    td.nb { (step_icon(step.state)) (step_label(step.state)) }
                    td.nb { (took(step).unwrap_or_default()) }
                }
            }
        }
    }
}

fn step_icon(state: StepDisplayState) -> StatusIcon {
    match state {
        StepDisplayState::Pending => StatusIcon::Pending,
        StepDisplayState::Running => StatusIcon::Running,
        StepDisplayState::Waiting => StatusIcon::Waiting,
        StepDisplayState::Done => StatusIcon::Healthy,
        StepDisplayState::Skipped => StatusIcon::Skipped,
        StepDisplayState::Failed => StatusIcon::Failed,
        StepDisplayState::Unknown => StatusIcon::Unknown,
    }
}

fn step_label(state: StepDisplayState) -> &'static str {
    match state {
        StepDisplayState::Pending => "not run",
        StepDisplayState::Running => "running",
        StepDisplayState::Waiting => "waiting",
        StepDisplayState::Done => "done",
        StepDisplayState::Skipped => "skipped",
        StepDisplayState::Failed => "failed",
        StepDisplayState::Unknown => "unknown",
    }
}

/// Renders the group's active alerts, whether or not this run caused them.
fn render_active_alerts(run: &RunView, group: &GroupView, zone: &TimeZone) -> Markup {
    let alerts = alert::group_alerts(group);
    html! {
        h2 { "Active alerts for " (run.summary.group) }
        @if alerts.is_empty() { p { "No active alerts." } }
        ul {
            @for alert in &alerts {
                li { (alert.says) @if let Some(since) = alert.since { ", since " (display::format_minute(since, zone)) } }
            }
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
