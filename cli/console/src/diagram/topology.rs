//! Draws a group's topology: the path of its clients, its sites and members, and the replication between them.

use baton_encoding::join_truncated;
use baton_status::view::GroupView;
use maud::{Html, html};

use super::{fit, icon, sparkline, text};
use crate::{
    format, health,
    page::PageRenderContext,
    status::{Icon, Tone},
};

mod clients;
mod layout;

use clients::{ClientNode, ClientTiers};
use layout::{Arrow, MemberNode, PlacedLink, Rectangle, TopologyLayout};

const LEGEND: [(&str, &str); 5] = [
    ("info", "Client traffic"),
    ("sync", "Synchronous"),
    ("", "Asynchronous"),
    ("broken crit", "Broken"),
    ("dotted", "Paused or unknown"),
];

/// Renders both layouts. The stylesheet shows the one that fits.
pub fn render(group: &GroupView, context: &PageRenderContext) -> Html {
    let clients = ClientTiers::of(group);
    html! {
        div.canvas {
            @if let Some(layout) = TopologyLayout::wide(group, &clients) { (draw("wide", &layout, group, context)) }
            (draw("narrow", &TopologyLayout::stacked(group, &clients), group, context))
        }
        footer {
            ul.legend {
                @for (class, name) in LEGEND {
                    li { svg width="26" height="12" aria-hidden="true" { path.edge.(class) d="M0 6H26" {} } (name) }
                }
            }
        }
    }
}

fn draw(class: &str, layout: &TopologyLayout, group: &GroupView, context: &PageRenderContext) -> Html {
    let service = health::service(group).tone;
    let traffic = match service {
        Tone::Critical => "broken crit",
        Tone::Ok => "info",
        Tone::Info | Tone::Idle | Tone::Warning => "dotted info",
    };
    html! {
        svg class=(class) viewBox={ "0 0 " (layout.width) " " (layout.height) } role="group" aria-label={ "Topology of " (group.name) } {
            @for (name, area) in &layout.sites {
                (rectangle("site-area", *area, 14))
                @if let Some(name) = name {
                    g { title { (name) } (text("t-name end", area.right() - 16, area.y + 26, &fit(name, 112))) }
                }
            }
            @for arrow in &layout.traffic { (draw_arrow(arrow, "info", false)) }
            @for arrow in &layout.into_primary { (draw_arrow(arrow, traffic, service == Tone::Critical)) }
            @for placed in &layout.links {
                (draw_arrow(&placed.arrow, placed.link.line_class(), placed.link.is_broken()))
            }
            @for (node, area) in &layout.clients { (draw_client(node, *area, context)) }
            @for placed in &layout.links { (draw_link_label(placed)) }
            @for node in &layout.members { (draw_member(node, group)) }
        }
    }
}

fn rectangle(class: &str, area: Rectangle, radius: i32) -> Html {
    html! { rect class=(class) x=(area.x) y=(area.y) width=(area.width) height=(area.height) rx=(radius) {} }
}

fn draw_arrow(Arrow { path, tip: (x, y), direction: (dx, dy) }: &Arrow, class: &str, is_broken: bool) -> Html {
    html! {
        path.edge.(class) d=(path) {}
        @if is_broken {
            @let (x, y) = (x - 13 * dx, y - 13 * dy);
            circle.edge-label.crit cx=(x) cy=(y) r="9" {}
            path.edge.crit d=(format!("M{x} {y}m-3.5-3.5l7 7m0-7-7 7")) {}
        } @else {
            path.arrowhead.(class) d=(format!("M{x} {y}l{} {} {} {}z", -9 * dx - 5 * dy, -9 * dy - 5 * dx, 10 * dy, 10 * dx)) {}
        }
    }
}

fn draw_client(node: &ClientNode, area: Rectangle, context: &PageRenderContext) -> Html {
    let Rectangle { x, y, width, .. } = area;
    html! {
        a.node.crit[node.has_failed()] href=[node.hosts.as_ref().map(|filter| context.url(format_args!("hosts{filter}")))] {
            title { (node.name) ", " (node.detail) @if let Some(status) = &node.status { ": " (status.label) } }
            (rectangle("box", area, 10))
            (icon(node.icon, Tone::Idle, x + 13, y + 18, 18))
            (text("t-bold", x + 41, y + 24, &fit(&node.name, width - 68)))
            (text("t-small", x + 41, y + 41, &fit(&node.detail, width - 44)))
            @if let Some(status) = &node.status { (icon(status.icon, status.tone, area.right() - 25, y + 12, 14)) }
        }
    }
}

fn draw_link_label(PlacedLink { member, link, label, .. }: &PlacedLink) -> Html {
    let tone = if link.is_broken() { Some(Tone::Critical) } else { health::standby(member).tone.problem() };
    let lag = link.lag.map_or_else(|| "unknown".to_owned(), format::duration);
    html! {
        g class=[tone] {
            title { (link.upstream.name) " to " (member.name) }
            (rectangle("edge-label", *label, 9))
            (text("t-bold", label.x + 12, label.y + 21, link.mode_label()))
            (text(if tone.is_some() { "t-tone end" } else { "t-small end" }, label.right() - 12, label.y + 21, &link.state_label()))
            (text("t-small", label.x + 12, label.y + 42, &format!("{}lag {lag}", if link.is_broken() && link.lag.is_some() { "last " } else { "" })))
            (sparkline::render(member, label.right() - 64, label.y + 26, 52))
        }
    }
}

fn draw_member(&MemberNode { member, others, area, .. }: &MemberNode, group: &GroupView) -> Html {
    let Rectangle { x, y, width, .. } = area;
    let role = health::role(member, group);
    let status = if member.primary { health::service(group) } else { health::standby(member) };
    let tone = status.tone.problem().unwrap_or(role.tone).max(role.tone);
    let hosts = match &member.hosts[..] {
        _ if others > 0 => format!("and {others} more, all ready"),
        [host] if let Some(address) = &host.address => format!("{} · {address}", host.name),
        hosts if hosts.len() > 2 => format::count(hosts.len(), "host"),
        hosts => join_truncated(hosts.iter().map(|host| &host.name), 2),
    };
    let agents = match member.hosts.iter().filter(|host| !health::is_connected(host)).count() {
        0 => String::new(),
        away => format!("{away} unreachable"),
    };
    let lease = health::lease(group).zip(group.lease.as_ref()).filter(|_| member.primary);
    let rows = [(status, agents)]
        .into_iter()
        .chain(lease.map(|(status, lease)| (status, format!("lasts {}", format::duration(lease.lasts)))));
    let pill = Rectangle { x: area.right() - 84, y: y + 11, width: 72, height: 22 };
    let (pill_class, role_class) =
        if role.tone == Tone::Idle { ("tile", "t-tone middle") } else { ("solid", "t-solid middle") };
    html! {
        a.node.(tone) href={ "#member-" (member.name) } {
            title { (member.name) ", " (hosts) }
            (rectangle("box", area, 10))
            (rectangle("tile", Rectangle { x: x + 14, y: y + 14, width: 36, height: 36 }, 9))
            (icon(if member.replication.is_some() { Icon::Database } else { Icon::Host }, tone, x + 22, y + 22, 20))
            (text("t-name", x + 61, y + 28, &fit(member.name.as_str(), width - 156)))
            (text("t-small", x + 61, y + 48, &fit(&hosts, width - 50)))
            g class=(role.tone) {
                (rectangle(pill_class, pill, 11)) (text(role_class, pill.centre().0, y + 26, &role.label))
            }
            @for ((status, detail), top) in rows.zip([y + 64, y + 100]) {
                line.rule x1=(x + 1) y1=(top) x2=(area.right() - 1) y2=(top) {}
                (icon(status.icon, status.tone, x + 14, top + 10, 16))
                (text("t-bold", x + 37, top + 23, &status.label))
                (text("t-small end", area.right() - 12, top + 22, &detail))
            }
        }
    }
}
