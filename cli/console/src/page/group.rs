//! The group page: alerts, the topology, the actions, the members and the recent runs.

use baton_model::{
    alert::{self, GroupSummary, Incident, IncidentKind},
    view::{GroupView, RunSummary, RunView},
};
use maud::{Markup, html};

use super::{PageBody, PageRenderContext, Tab, alerts::AlertList, runs, widgets};
use crate::{
    diagram::topology,
    format, health,
    status::{Icon, Status, Tone},
};

mod actions;
mod tables;

pub(super) use actions::render_primary_warning;

const RUNS_MAX: usize = 8;

/// `runs` holds all runs of the group, newest first. `halted` is its open run, if that is halted.
pub fn render(
    view: &GroupView,
    runs: &[RunSummary],
    halted: Option<&RunView>,
    context: &PageRenderContext,
) -> PageBody {
    // Compute the alerts here, because older coordinators do not send them.
    let summary = GroupSummary::of(view);
    // The banner explains a lost quorum, and other incidents that consist of one alert have a row with a link.
    let has_card = |own: &&Incident| !matches!(own.kind, IncidentKind::NoQuorum | IncidentKind::Other);
    let incident = summary.incident.as_ref().filter(has_card);
    let alerts = if incident.is_some() { summary.other_alerts.clone() } else { alert::group_alerts(view) };
    let is_failing_over = incident.is_some_and(|own| own.kind == IncidentKind::FailingOver);
    let list = AlertList { groups: std::slice::from_ref(view), run: halted, is_on_group_page: true, now: view.now };
    let sampled = view.members.iter().filter_map(|member| member.replication.as_ref()?.seen).min();
    let picture = html! {
        div.columns {
            div.stack {
                section.card.topology {
                    header {
                        h2 { "Topology" } @if let Some(at) = sampled {
                            p.end { "Oldest sample " (context.since(at, view.now)) " ago" }
                        }
                    }
                    (topology::render(view, context))
                }
                (actions::render_forecast(view))
                (tables::render_members(view, context))
            }
            div #actions .stack {
                @if view.stale.is_none() && !is_failing_over { (actions::render_moves(view, context)) }
                (actions::render_protection(view, context))
            }
        }
    };
    let details = html! {
        div.columns {
            div.stack {
                (tables::render_hosts(view, context))
                (tables::render_drift(view, context))
                @if view.stale.is_none() {
                    section.card {
                        header {
                            h2 { "Recent runs" }
                            a.end href=(context.url(format_args!("runs?group={}", view.name))) {
                                "All runs of " (view.name)
                            }
                        }
                        (runs::render_table(&Vec::from_iter(runs.iter().take(RUNS_MAX)), false, view.now, context))
                    }
                }
            }
            @if view.stale.is_none() { (actions::render_other_runbooks(view, context)) }
        }
        (tables::render_interventions(view, context))
        (widgets::history(&view.record, view.now, context))
    };
    let alerts = html! {
        @if let Some(incident) = incident { (render_incident(&summary, incident, &list, context)) }
        @if !alerts.is_empty() { section.card.tinted aria-label="Alerts" { (list.render(&alerts, context)) } }
    };
    let parts =
        vec![("head", render_head(view, context)), ("alerts", alerts), ("picture", picture), ("details", details)];
    PageBody::new(Tab::Overview, view.name.as_str(), view.now, parts).with_form(true)
}

fn render_incident(
    summary: &GroupSummary,
    incident: &Incident,
    list: &AlertList<'_>,
    context: &PageRenderContext,
) -> Markup {
    let (color, action) = summary.describe_action();
    let command = incident.action.as_ref().and_then(|own| own.command.as_ref());
    html! {
        section.card aria-label="Incident" {
            header {
                h2 { (format::capitalize(&summary.headline)) }
                @if let Some(since) = incident.since { p.end { (context.timestamp(since, list.now)) } }
            }
            dl.body.facts.listed {
                dt { "Event" } dd { (incident.event) }
                dt { "Baton" } dd { (incident.response) }
                dt { "Action" } dd {
                    b.toned.(Tone::of_color(color).unwrap_or(Tone::Idle)) { (action) }
                    @if let Some(command) = command { (widgets::command(command)) }
                }
            }
            @if !incident.alerts.is_empty() {
                details {
                    summary { (format::count(incident.alerts.len(), "alert")) " with this cause" }
                    (list.render(&incident.alerts, context))
                }
            }
        }
    }
}

fn render_head(view: &GroupView, context: &PageRenderContext) -> Markup {
    let (ready, standbys) = (health::ready_standbys(view), health::standbys(view).count());
    let label = format!("{ready} of {} ready", format::count(standbys, "standby"));
    let readiness = if ready == standbys { Status::ok(label) } else { Status::warning(label) };
    let title = html! {
        h1 { (view.name) } (health::service(view).badge())
        @if health::standbys(view).any(|member| member.replication.is_some()) { (readiness.badge()) }
    };
    let subtitle = html! {
        @for text in [&view.description].into_iter().chain(&view.product).filter(|text| !text.is_empty()) {
            (text) " · "
        }
        "Primary " b { (view.primary) }
        @if let Some(site) = health::primary(view).and_then(|primary| primary.site.as_ref()) { " in " (site) }
        " since " (context.timestamp(view.primary_since, view.now)) " · Epoch " (view.epoch)
    };
    let actions = html! {
        @if view.stale.is_some() {
            @if let Some(run) = &view.open_run { span { (run.id) " " (Status::of_run(run)) } }
        } @else if let Some(run) = &view.open_run {
            a.button href=(context.run_url(&run.id)) { (run.id) (Status::of_run(run)) }
        }
        @else { a.button."if-narrow" href="#actions" { (Icon::Move) "Go to actions" } }
    };
    html! {
        (widgets::stale_banner(view.stale.as_ref(), context))
        (widgets::page_head(&[(context.url(""), "Overview")], title, subtitle, actions))
    }
}
