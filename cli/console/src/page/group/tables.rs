//! The tables of the group page, which hold the facts of the topology and more.

use std::collections::BTreeSet;

use baton_status::view::{GroupView, MemberView};
use maud::{Html, html};

use crate::{
    diagram::sparkline,
    health::{self, ReplicationLink},
    page::{PageRenderContext, hosts::render_components},
    status::{Status, Tone},
};

/// The hosts page lists the others.
const HOSTS_MAX: usize = 12;

pub fn render_members(view: &GroupView, context: &PageRenderContext) -> Html {
    html! {
        section.card {
            header { h2 { "Members" } span.count { (view.members.len()) } }
            table.reflow {
                thead {
                    tr {
                        th { "Member" } th { "Role" } th { "Replication" }
                        th { "Mode" } th { "Lag, last 60 min" } th { "Readiness" }
                    }
                }
                tbody { @for member in &view.members { (render_member(member, view, context)) } }
            }
        }
    }
}

fn render_member(member: &MemberView, view: &GroupView, context: &PageRenderContext) -> Html {
    let (link, readiness) = (ReplicationLink::to(member, view), health::standby(member));
    html! {
        tr id={ "member-" (member.name) } {
            th scope="row" {
                b { (member.name) }
                small.nowrap {
                    @if let [host] = &member.hosts[..] { (context.host_link(&host.name)) } @else { (member.hosts.len()) " hosts" }
                    @if let Some(site) = &member.site { " · " (site) }
                }
            }
            td { (health::role(member, view)) }
            td data-label="Replication" {
                @if let Some(link) = &link { (link.state_label()) ", from " (link.upstream.name) } @else { "–" }
                small { (member.because) }
                @if let Some(own) = &member.replication {
                    @if readiness.tone != Tone::Ok { small { (own.status.reason) } }
                    @for warning in &own.status.warnings { small { (warning) } }
                }
            }
            @if member.primary {
                @for _ in 0..3 { td.muted."if-roomy" { "–" } }
            } @else {
                td data-label="Mode" { (link.map_or("–", |link| link.mode_label())) }
                td data-label="Lag, last 60 min" { (sparkline::render_lag(member)) }
                td data-label="Readiness" { (readiness) }
            }
        }
    }
}

pub fn render_hosts(view: &GroupView, context: &PageRenderContext) -> Html {
    let failed = view.components.iter().filter(|own| health::component(own).tone == Tone::Critical);
    let failed: BTreeSet<_> = failed.map(|own| &own.host).collect();
    let mut hosts: Vec<_> = view.hosts().into_values().collect();
    hosts.sort_by_key(|host| health::is_connected(host) && !failed.contains(&host.name));
    html! {
        section.card {
            header {
                h2 { "Hosts" } span.count { (hosts.len()) }
                a.end href=(context.url(format_args!("hosts?group={}", view.name))) { "All hosts of " (view.name) }
            }
            table.reflow {
                thead { tr { th { "Host" } th { "Agent" } th { "Components" } } }
                tbody {
                    @for host in hosts.into_iter().take(HOSTS_MAX) {
                        tr {
                            th.nowrap scope="row" { (context.host_link(&host.name)) }
                            td { (health::agent(host)) }
                            td.full { (render_components(host, view)) }
                        }
                    }
                }
            }
        }
    }
}

pub fn render_drift(view: &GroupView, context: &PageRenderContext) -> Html {
    html! {
        @if !view.alike.is_empty() {
            section.card {
                header { h2 { "Configuration drift" } }
                ul.body.events {
                    @for drift in &view.alike {
                        li {
                            (context.timestamp(drift.since, view.now))
                            span {
                                b { (drift.name) } ", " (drift.host) " against " (drift.with) ": " (drift.describe(usize::MAX))
                            }
                        }
                    }
                }
            }
        }
    }
}

pub fn render_interventions(view: &GroupView, context: &PageRenderContext) -> Html {
    html! {
        @if !view.alerts.is_empty() {
            details.card open[view.alerts.iter().any(|own| own.failed)] {
                summary { "Agent interventions " span.count { (view.alerts.len()) } }
                ul.body.events {
                    @for own in view.alerts.iter().rev() {
                        li {
                            (context.timestamp(own.at, view.now))
                            span {
                                @if own.failed { (Status::critical("Failed")) " " } b { (own.host) } ": " (own.what)
                            }
                        }
                    }
                }
            }
        }
    }
}
