//! The overview page: incidents, open alerts, the coordinators' quorum, and where each group's primary is.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::ids::RunId;
use baton_status::{
    alert::{GroupSummary, IncidentKind},
    view::{ClusterView, CoordinatorView, GroupView, RunView, SystemStatusView, TextColor},
};
use maud::{Html, html};

use super::{
    PageBody, PageRenderContext, Tab,
    alerts::{self, AlertList},
    incident, widgets,
};
use crate::{
    format, health,
    status::{Icon, Status, Tone},
};

pub(super) mod groups;

/// The alerts of further incidents are listed with the others.
const INCIDENTS_MAX: usize = 3;

/// Returns the run of the most severe alert that refers to one. The page names that run's failed step.
pub fn top_alert_run(view: &SystemStatusView) -> Option<&RunId> {
    view.matters.iter().find_map(|alert| alerts::run_of(alert, &view.groups)).map(|run| &run.id)
}

pub fn render(view: &SystemStatusView, run: Option<&RunView>, context: &PageRenderContext) -> PageBody {
    let now = view.cluster.now;
    let title = match view.matters.len() {
        0 => "Overview".to_owned(),
        number => format!("({number}) Overview"),
    };
    let list = AlertList { groups: &view.groups, run, is_on_group_page: false, now };

    let incidents = list_incidents(view);
    let explained = incidents.iter().filter_map(|(_, summary)| summary.incident.as_ref()).flat_map(|own| &own.alerts);
    let explained = BTreeSet::from_iter(explained.map(|alert| &alert.key));
    let others = Vec::from_iter(view.matters.iter().filter(|alert| !explained.contains(&alert.key)).cloned());
    let (heading, none) =
        if incidents.is_empty() { ("Open alerts", "No open alerts") } else { ("Other alerts", "No other alerts") };

    let alerts = html! {
        @for (group, summary) in &incidents { (incident::render(group, summary, &list, context)) }
        div.columns {
            section.card.alerts {
                header { h2 { (heading) } span.count aria-live="assertive" { (others.len()) } }
                @if others.is_empty() { p.empty { (Status::ok(none)) } } @else { (list.render(&others, context)) }
            }
            (render_quorum(&view.cluster))
        }
    };
    let parts =
        vec![("head", render_head(view, context)), ("alerts", alerts), ("groups", groups::render(view, context))];
    PageBody::new(Tab::Overview, title, now, parts)
}

/// Returns the incidents that have not healed, the urgent ones first.
fn list_incidents(view: &SystemStatusView) -> Vec<(&GroupView, GroupSummary)> {
    let is_open = |summary: &GroupSummary| incident::of(summary).is_some_and(|own| own.kind != IncidentKind::Healed);
    let summaries = view.groups.iter().map(|group| (group, GroupSummary::of(group)));
    let mut incidents = Vec::from_iter(summaries.filter(|(_, summary)| is_open(summary)));
    incidents.sort_by_key(|(_, summary)| summary.describe_action().0 != TextColor::Bad);
    incidents.truncate(INCIDENTS_MAX);
    incidents
}

/// Returns each site with its number of primaries.
pub(super) fn sites(groups: &[GroupView]) -> BTreeMap<&str, usize> {
    let mut sites = BTreeMap::new();
    for member in groups.iter().flat_map(|group| &group.members) {
        if let Some(site) = &member.site {
            *sites.entry(site.as_str()).or_default() += usize::from(member.primary);
        }
    }
    sites
}

fn render_head(view: &SystemStatusView, context: &PageRenderContext) -> Html {
    let tones: Vec<_> = view.groups.iter().map(|group| health::service(group).tone).collect();
    let [up, unknown] = [Tone::Ok, Tone::Idle].map(|tone| tones.iter().filter(|own| **own == tone).count());
    let hosts: BTreeMap<_, _> = view.groups.iter().flat_map(GroupView::hosts).collect();
    let connected = hosts.values().filter(|host| health::is_connected(host)).count();
    let subtitle = html! {
        b { (up) " of " (format::count(tones.len(), "group")) " up" } @if unknown > 0 { ", " (unknown) " unknown" }
        " · " (connected) " of " (format::count(hosts.len(), "agent")) " connected"
    };
    let moves: BTreeSet<_> =
        view.groups.iter().filter_map(|group| group.open_run.as_ref()?.site_move.as_ref()).collect();
    let actions = html! {
        @if view.stale.is_none() {
            div.buttons {
                @for id in moves { a.button.primary href=(context.url(id)) { (Icon::Running) "Watch " (id) } }
                @if sites(&view.groups).len() > 1 { a.button href=(context.url("site")) { (Icon::Move) "Move site…" } }
            }
        }
    };
    html! {
        (widgets::stale_banner(view.stale.as_ref(), context))
        (widgets::page_head(&[], html! { h1 { "Overview" } }, subtitle, actions))
    }
}

fn coordinator_status(member: &CoordinatorView) -> Status {
    match member {
        CoordinatorView { silent: true, .. } => Status::critical("Unreachable"),
        CoordinatorView { apart: Some(_), .. } => Status::critical("Quarantined"),
        CoordinatorView { diverged: true, .. } => Status::critical("Diverged"),
        CoordinatorView { disk_stalled_ms: Some(_), .. } => Status::critical("Disk stalled"),
        CoordinatorView { leader: true, .. } => Status::ok("Leader"),
        CoordinatorView { spare: true, .. } => Status::ok("Non-voting"),
        _ => Status::ok("Follower"),
    }
}

fn render_quorum(cluster: &ClusterView) -> Html {
    let voters = cluster.members.iter().filter(|member| !member.spare);
    let is_up =
        |member: &&CoordinatorView| !member.silent && member.apart.is_none() && member.disk_stalled_ms.is_none();
    let reachable = voters.clone().filter(is_up).count();
    let voters = voters.count();
    let needed = voters / 2 + 1;
    let (status, outlook) = match reachable.checked_sub(needed).filter(|_| cluster.leader.is_some()) {
        None => (Status::critical("No quorum"), "No run can start.".to_owned()),
        Some(0) => (Status::warning("Quorum at risk"), "The next failure loses the quorum.".to_owned()),
        Some(spare) => {
            (Status::ok("Quorum"), format!("The quorum survives the loss of {}.", format::count(spare, "voter")))
        }
    };
    html! {
        section.card.alerts {
            header { h2 { "Coordinators" } span.end { (status.badge()) } }
            ol.quorum {
                @for member in &cluster.members {
                    @let status = coordinator_status(member);
                    li class=(status.tone.problem().unwrap_or(if member.leader { Tone::Info } else { Tone::Idle })) {
                        (status.symbol()) " " b { (member.name) } small { (status.label) }
                    }
                }
            }
            footer {
                b { (reachable) " of " (format::count(voters, "voter")) " reachable" } ", " (needed) " needed. " br; (outlook)
            }
        }
    }
}
