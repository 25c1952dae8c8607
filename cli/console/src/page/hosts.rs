//! The hosts page: each host and the coordinators that its agent is connected to. Unreachable hosts come first.

use baton_model::{
    ids::GroupName,
    time::Moment,
    view::{HostResources, HostView},
};
use maud::{Markup, html};

use super::{PageBody, PageFragment, PageRenderContext, StatusIcon};

/// Maximum number of group names shown for a host. Any further groups appear as "and N more".
const GROUPS_MAX: usize = 5;
const GIB: f64 = (1u64 << 30) as f64;

pub fn render(hosts: &[HostView], now: Moment, context: &PageRenderContext) -> PageBody {
    let mut hosts: Vec<&HostView> = hosts.iter().collect();
    hosts.sort_by_key(|host| !host.reached_by.is_empty());
    let markup = html! {
        section.sheet {
            h1 { "Hosts" }
            @if hosts.is_empty() { p.soft { "None yet. Hosts are defined in group files." } }
            table.wide {
                thead { tr { th { "host" } th { "groups" } th { "reached by" } th { "agent" } th { "memory free" } th { "load" } } }
                tbody { @for host in hosts { (render_row(host, now, context)) } }
            }
        }
    };
    PageBody { title: "Hosts".to_owned(), now, has_form: false, parts: vec![PageFragment { id: "hosts", markup }] }
}

fn render_row(host: &HostView, now: Moment, context: &PageRenderContext) -> Markup {
    let groups: Vec<&str> = host.groups.iter().take(GROUPS_MAX).map(GroupName::as_str).collect();
    let more = host.groups.len().saturating_sub(GROUPS_MAX);
    html! {
        tr {
            td { b { (host.name) } " " small { (host.address.as_deref().unwrap_or_default()) } }
            td data-of="groups" { (groups.join(", ")) @if more > 0 { " and " (more) " more" } }
            td {
                (render_connectivity(host))
                @if let Some(since) = host.away_since { " since " (context.timestamp(since, now)) }
            }
            td data-of="agent" { (host.version.as_deref().unwrap_or_default()) }
            td data-of="memory free" { @if let Some(resources) = &host.room { (format_memory(resources)) } }
            td data-of="load" { @if let Some(resources) = &host.room { (format!("{:.2} on {}", resources.load, resources.processors)) } }
        }
    }
}

/// Renders the lists of coordinators that a host is and is not connected to. Coordinators that did not respond appear
/// in neither list.
fn render_connectivity(host: &HostView) -> Markup {
    match (host.reached_by.as_slice(), host.not_reached_by.as_slice()) {
        ([], []) => html! { (StatusIcon::Unknown) "unknown" },
        ([], _) => html! { (StatusIcon::Failed) "unreachable" },
        (by, []) => html! { (StatusIcon::Healthy) (by.join(", ")) },
        (by, not) => html! { (StatusIcon::Waiting) (by.join(", ")) ", not by " (not.join(", ")) },
    }
}

fn format_memory(resources: &HostResources) -> String {
    let [free, all] = [resources.memory_free_bytes, resources.memory_bytes].map(|bytes| bytes as f64 / GIB);
    format!("{free:.1} of {all:.1} GiB")
}
