//! The wall display: a status page of all groups for a large shared screen. The page needs no login, so it shows no
//! user names and no text from hosts or operators.

use baton_model::{
    alert::{Alert, AlertSeverity},
    time::display,
    view::{GroupView, SystemStatusView},
};
use maud::{DOCTYPE, Markup, html};

use super::{
    ICONS_SVG, PageBody, PageFragment, PageRenderContext, StatusIcon,
    groups::{format_cluster_summary, groups_by_severity, render_healthy, render_member_status},
    render_html,
};

pub fn render(view: &SystemStatusView, context: &PageRenderContext) -> PageBody {
    let parts = vec![
        PageFragment { id: "first", markup: render_top_alert(view, context) },
        PageFragment {
            id: "all",
            markup: html! {
                ul.cards { @for (group, alerts) in groups_by_severity(view) { (render_group_card(group, &alerts)) } }
                p.soft { (format_cluster_summary(&view.cluster)) }
            },
        },
    ];
    PageBody { title: format_cluster_summary(&view.cluster), now: view.cluster.now, has_form: false, parts }
}

/// Renders the complete HTML document. It contains no links.
pub fn render_document(page_body: &PageBody, context: &PageRenderContext) -> String {
    render_html(html! {
        (DOCTYPE)
        html.wall lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width,initial-scale=1";
                title { "Baton" }
                link rel="stylesheet" href="/baton.css";
                script src="/baton.js" defer {}
                noscript { meta http-equiv="refresh" content="5"; }
            }
            body data-live="/live" data-now=(page_body.now.0) {
                (ICONS_SVG)
                header.top {
                    div {
                        b { "Baton" }
                        span.live {
                            span.asof { "as of " span #clock { (display::format_time(page_body.now, &context.zone)) } }
                            b.good { " live" }
                            b.gone.failures { "not live since " span #last {} ", " span #fault { "waiting for the coordinators" } }
                        }
                    }
                }
                main { @for part in &page_body.parts { div id=(part.id) { (part.markup) } } }
            }
        }
    })
}

fn render_top_alert(view: &SystemStatusView, context: &PageRenderContext) -> Markup {
    let Some(alert) = view.matters.first() else {
        return html! { section.sheet.first.calm { h1 { (StatusIcon::Healthy) " No active alerts" } } };
    };
    let more = view.matters.len() - 1;
    html! {
        section.sheet.first.mild[alert.grade == AlertSeverity::Warning] {
            h1 {
                (StatusIcon::from(alert.grade)) " "
                @if let Some(group) = &alert.group { (group) ": " }
                (public_alert_text(alert, &view.groups))
            }
            p {
                @if let Some(since) = alert.since { "for " (context.since(since, view.cluster.now)) " " }
                @if more > 0 { "and " (more) " more" }
            }
        }
    }
}

fn render_group_card(group: &GroupView, alerts: &[&Alert]) -> Markup {
    let worst = alerts.first();
    html! {
        li.card.trouble[worst.is_some_and(|alert| alert.grade == AlertSeverity::Critical)] {
            h2 { (group.name) }
            @for member in &group.members {
                div { @if let Some(site) = &member.site { small { (site) } " " } (render_member_status(member)) }
            }
            p {
                @match worst {
                    Some(alert) => { (StatusIcon::from(alert.grade)) (public_alert_text(alert, std::slice::from_ref(group))) }
                    None => { (render_healthy(group)) }
                }
            }
        }
    }
}

/// Describes an alert for the public status page. The text is built from the alert's key, which contains only the alert
/// type and the name of a component, member or coordinator. The alert's message is not shown, because it may quote text
/// from an operator or a host.
pub(super) fn public_alert_text(alert: &Alert, groups: &[GroupView]) -> String {
    let (scope, kind) = alert.key.split_once('/').unwrap_or_default();
    let (kind, subject) = kind.split_once('/').unwrap_or((kind, ""));
    let is_critical = alert.grade == AlertSeverity::Critical;
    match kind {
        _ if alert.group.is_none() && scope == "notices" => "a notification channel is failing".to_owned(),
        _ if alert.group.is_none() => match kind {
            "leader" => "no coordinator leader: failover is unavailable".to_owned(),
            "certificates" => "coordinator certificates expire soon".to_owned(),
            name => format!("coordinator {name} is not participating"),
        },
        "active" => format!("{subject} is running on a non-primary member"),
        "serving" if is_critical => format!("service is down: {subject} has failed"),
        "serving" => format!("{subject} has failed on a host"),
        "unclear" => format!("the state of {subject} is unknown"),
        "unstopped" => format!("{subject} is running where it must be stopped"),
        "drift" if is_critical => "two members report being primary".to_owned(),
        "drift" => "the primary was changed outside Baton".to_owned(),
        "run" => {
            let group = groups.iter().find(|group| Some(&group.name) == alert.group.as_ref());
            let run = group.and_then(|group| group.open_run.as_ref());
            run.map_or_else(
                || "a run is waiting".to_owned(),
                |run| match run.phase.as_str() {
                    "running" => format!("{} is waiting", run.id),
                    phase => format!("{} is {phase}", run.id),
                },
            )
        }
        "unfinished" => "an aborted run is unresolved".to_owned(),
        "automatic" => match subject {
            "paused" => "automatic failover is paused".to_owned(),
            "limited" => "automatic failover has reached its limit".to_owned(),
            _ => "automatic failover was needed but could not proceed".to_owned(),
        },
        "member" => format!("{subject} is detached"),
        "standby" => "no standby can take over".to_owned(),
        "repair" => "a repair needs an operator".to_owned(),
        "hosts" => "hosts are unreachable".to_owned(),
        "certificates" => "host certificates expire soon".to_owned(),
        "alike" => "configuration drift between hosts".to_owned(),
        "ready" => "a runbook is not ready".to_owned(),
        _ => "needs attention".to_owned(),
    }
}
