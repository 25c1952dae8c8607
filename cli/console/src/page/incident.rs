//! A group's incident: what has happened, what Baton is doing, and whether a person must act.

use baton_status::{
    alert::{GroupSummary, Incident, IncidentKind},
    view::GroupView,
};
use maud::{Html, html};

use super::{PageRenderContext, alerts::AlertList, widgets};
use crate::{format, status::Tone};

/// Returns the incident if it gets a card. The banner explains a lost quorum, and an incident that consists of one alert
/// has a row with a link.
pub(super) fn of(summary: &GroupSummary) -> Option<&Incident> {
    summary.incident.as_ref().filter(|own| !matches!(own.kind, IncidentKind::NoQuorum | IncidentKind::Other))
}

pub(super) fn render(
    group: &GroupView,
    summary: &GroupSummary,
    list: &AlertList<'_>,
    context: &PageRenderContext,
) -> Html {
    let Some(incident) = of(summary) else { return html! {} };
    let (color, action) = summary.describe_action();
    let command = incident.action.as_ref().and_then(|own| own.command.as_ref());

    html! {
        section.card aria-label="Incident" {
            header {
                @if list.is_on_group_page {
                    h2 { (format::capitalize(&summary.headline)) }
                } @else {
                    h2 { a href=(context.url(format_args!("group/{}", group.name))) { (group.name) } ": " (summary.headline) }
                }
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
