//! The hosts page: each host and the coordinators that its agent is connected to. Unreachable hosts come first.

use baton_model::{host_resources::HostResources, time::Moment};
use baton_status::view::{GroupView, HostView};
use maud::{Html, html};

use super::{PageBody, PageRenderContext, Tab, widgets};
use crate::{format, health, query::PageQuery, status::Status};

/// Maximum number of group names shown for a host. Any further groups appear as "and N more".
const GROUPS_MAX: usize = 5;
const GIB: f64 = (1u64 << 30) as f64;

/// `group` is the group that the query filters by, if any.
pub fn render(
    hosts: &[HostView],
    group: Option<&GroupView>,
    query: &PageQuery,
    now: Moment,
    context: &PageRenderContext,
) -> PageBody {
    let text = query.get("text").trim().to_lowercase();
    let of_role = group.and_then(|group| group.roles.get(query.get("role")));
    let is_listed = |host: &&HostView| {
        let mut names =
            host.groups.iter().map(|name| name.as_str()).chain([host.name.as_str()]).chain(host.address.as_deref());
        names.any(|name| name.to_lowercase().contains(&text))
            && group.is_none_or(|group| host.groups.contains(&group.name))
            && of_role.is_none_or(|hosts| hosts.iter().any(|own| own.name == host.name))
    };
    let mut hosts: Vec<&HostView> = hosts.iter().filter(is_listed).collect();
    hosts.sort_by_key(|host| health::is_connected(host));
    let connected = hosts.iter().filter(|host| health::is_connected(host)).count();
    let subtitle = html! {
        (connected) " of " (format::count(hosts.len(), "agent")) " connected"
        @if let Some(group) = group { " in " (context.group_link(&group.name)) }
        @if of_role.is_some() { ", role " (query.get("role")) }
    };
    let search = html! {
        form.inline-form action=(context.url("hosts")) {
            label {
                input name="text" value=(query.get("text")) aria-label="Search" placeholder="Host, address or group";
            }
            button.button { "Filter" }
        }
    };
    let (rows, pages) = widgets::paginate(&hosts, &context.url("hosts"), query);
    let table = html! {
        section.card {
            table.reflow {
                thead {
                    tr {
                        th { "Host" } th { "Agent" } th { "Groups" } th { "Version" } th { "Memory free" } th { "Load" }
                    }
                }
                tbody { @for host in rows { (render_row(host, group, now, context)) } }
            }
            @if rows.is_empty() { p.empty { "No host matches." } }
        }
        (pages)
    };
    let head = widgets::page_head(&[], html! { h1 { "Hosts" } }, subtitle, search);
    PageBody::new(Tab::Hosts, "Hosts", now, vec![("head", head), ("hosts", table)]).with_form(true)
}

fn render_row(host: &HostView, group: Option<&GroupView>, now: Moment, context: &PageRenderContext) -> Html {
    let more = host.groups.len().saturating_sub(GROUPS_MAX);
    let is_partial = health::is_connected(host) && !host.not_reached_by.is_empty();
    html! {
        tr {
            th scope="row" { b { (host.name) } small { (host.address.as_deref().unwrap_or_default()) } }
            td {
                (if is_partial { Status::warning("Partly connected") } else { health::agent(host) })
                small {
                    (host.reached_by.join(", "))
                    @if is_partial { ", not " (host.not_reached_by.join(", ")) }
                    @if let Some(since) = host.away_since { " since " (context.timestamp(since, now)) }
                }
            }
            td data-label="Groups" {
                @for (number, name) in host.groups.iter().take(GROUPS_MAX).enumerate() {
                    @if number > 0 { ", " } (context.group_link(name))
                }
                @if more > 0 { " and " (more) " more" }
                @if let Some(group) = group { (render_components(host, group)) }
            }
            td data-label="Version" { (host.version.as_deref().unwrap_or_default()) }
            td data-label="Memory free" { @if let Some(resources) = &host.room { (format_memory(resources)) } }
            td data-label="Load" {
                @if let Some(resources) = &host.room {
                    (format!("{:.2} on {}", resources.load, format::count(resources.processors as usize, "CPU")))
                }
            }
        }
    }
}

pub(super) fn render_components(host: &HostView, group: &GroupView) -> Html {
    html! {
        ul.components {
            @for view in group.components.iter().filter(|view| view.host == host.name) {
                @let status = health::component(view);
                li {
                    (status.symbol()) " " (view.component) " " span.muted { (status.label) }
                    @if status.tone.problem().is_some() { small { (format::truncate(&view.what, 160)) } }
                }
            }
        }
    }
}

fn format_memory(resources: &HostResources) -> String {
    let [free, all] = [resources.memory_free_bytes, resources.memory_bytes].map(|bytes| bytes as f64 / GIB);
    format!("{free:.1} of {all:.1} GiB")
}
