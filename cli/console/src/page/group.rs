//! The group page: alerts, the topology, the actions, the members and the recent runs.

use baton_status::{
    alert::{self, GroupSummary, IncidentKind},
    view::{GroupView, RunSummary, RunView},
};
use maud::{Html, html};

use super::{PageBody, PageRenderContext, Tab, alerts::AlertList, incident, runs, widgets};
use crate::{
    diagram::topology,
    format, health,
    status::{Icon, Status},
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
    let summary = GroupSummary::of(view);
    let incident = incident::of(&summary);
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
                @if incident.is_none() || summary.shows_forecast() { (actions::render_forecast(view)) }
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
        (incident::render(view, &summary, &list, context))
        @if !alerts.is_empty() { section.card.tinted aria-label="Alerts" { (list.render(&alerts, context)) } }
    };
    let parts = vec![
        ("head", render_head(view, is_failing_over, context)),
        ("alerts", alerts),
        ("picture", picture),
        ("details", details),
    ];
    PageBody::new(Tab::Overview, view.name.as_str(), view.now, parts).with_form(true)
}

/// The badges are omitted during a failover and without a quorum, when the samples behind them are outdated.
fn render_head(view: &GroupView, is_failing_over: bool, context: &PageRenderContext) -> Html {
    let (ready, standbys) = (health::ready_standbys(view), health::standbys(view).count());
    let label = format!("{ready} of {} ready", format::count(standbys, "standby"));
    let readiness = if ready == standbys { Status::ok(label) } else { Status::warning(label) };
    let title = html! {
        h1 { (view.name) }
        @if !is_failing_over && view.stale.is_none() {
            (health::service(view).badge())
            @if health::standbys(view).any(|member| member.replication.is_some()) { (readiness.badge()) }
        }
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
