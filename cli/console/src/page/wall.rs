//! The wall display: a status page of all groups for a large shared screen. The page needs no login, so it shows no
//! user names and no text from hosts or operators.

use baton_status::{
    alert::Alert,
    view::{ClusterView, GroupView, SystemStatusView},
};
use maud::{DOCTYPE, Html, html};

use super::{
    ICONS_SVG, PageBody, PageRenderContext, Tab,
    overview::groups::{groups_by_severity, render_member},
    render_connection, render_html,
};
use crate::{health, status::Status};

pub fn render(view: &SystemStatusView, context: &PageRenderContext) -> PageBody {
    let groups = html! {
        ul.cards { @for (group, alert) in groups_by_severity(view) { (render_group_card(group, alert)) } }
        p.muted { (summarize_cluster(&view.cluster)) }
    };
    let alert =
        html! { (super::widgets::stale_banner(view.stale.as_ref(), context)) (render_top_alert(view, context)) };
    let parts = vec![("alert", alert), ("groups", groups)];
    PageBody::new(Tab::Overview, summarize_cluster(&view.cluster), view.cluster.now, parts)
}

fn summarize_cluster(cluster: &ClusterView) -> String {
    let reachable = cluster.members.iter().filter(|member| !member.silent).count();
    let leader = cluster.leader.as_ref().map_or_else(|| "no leader".to_owned(), |leader| format!("leader {leader}"));
    format!("{leader}, {reachable} of {} coordinators reachable", cluster.members.len())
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
                header.top { div { b.brand { "Baton" } p.connection { (render_connection(page_body.now, context)) } } }
                main { @for part in &page_body.parts { div id=(part.id) { (part.markup) } } }
            }
        }
    })
}

fn render_top_alert(view: &SystemStatusView, context: &PageRenderContext) -> Html {
    let Some(alert) = view.matters.first() else {
        return html! { section.card.body { h1 { (Status::ok("No open alerts")) } } };
    };
    let (severity, more) = (Status::of_severity(alert.grade), view.matters.len() - 1);
    html! {
        section.card.body.notice.(severity.tone) {
            h1 {
                (severity.symbol()) " "
                @if let Some(group) = &alert.group { (group) ": " }
                (alert.title(&view.groups))
            }
            p {
                @if let Some(since) = alert.since { "for " (context.since(since, view.cluster.now)) " " }
                @if more > 0 { "and " (more) " more" }
            }
        }
    }
}

fn render_group_card(group: &GroupView, worst: Option<&Alert>) -> Html {
    let status = match worst {
        Some(alert) => Status { label: alert.title(std::slice::from_ref(group)), ..Status::of_severity(alert.grade) },
        None => health::readiness(group).0,
    };
    html! {
        li.card.body {
            h2 { (group.name) }
            p {
                (health::service(group))
                @if let Some(site) = health::primary(group).and_then(|primary| primary.site.as_ref()) { " in " (site) }
            }
            ul.members { @for member in &group.members { (render_member(member, group)) } }
            p { (status) }
        }
    }
}
