//! The overview's table of groups, with a column for each site.

use std::collections::BTreeMap;

use baton_model::replication::ReplicationState;
use baton_status::{
    alert::Alert,
    view::{GroupView, MemberView, SystemStatusView},
};
use maud::{Html, html};

use crate::{
    diagram::sparkline,
    format,
    health::{self, ReplicationLink},
    page::{PageRenderContext, drills},
    status::{Icon, Status, Tone},
};

const SITE_COLUMNS_MAX: usize = 3;

#[derive(Clone, Copy)]
enum MemberColumn<'a> {
    Site { name: &'a str, primaries: usize },
    Primary,
    Standbys,
    All,
}

impl<'a> MemberColumn<'a> {
    fn list(groups: &'a [GroupView]) -> Vec<Self> {
        let sites = super::sites(groups);
        let all_have_sites = groups.iter().flat_map(|group| &group.members).all(|member| member.site.is_some());
        match sites.len() {
            0 | 1 => vec![Self::All],
            2..=SITE_COLUMNS_MAX if all_have_sites => {
                sites.into_iter().map(|(name, primaries)| Self::Site { name, primaries }).collect()
            }
            _ => vec![Self::Primary, Self::Standbys],
        }
    }

    fn name(self) -> &'a str {
        match self {
            Self::Site { name, .. } => name,
            Self::Primary => "Primary",
            Self::Standbys => "Standbys",
            Self::All => "Members",
        }
    }

    fn members(self, group: &GroupView) -> Vec<&MemberView> {
        let members = health::primary(group).into_iter().chain(health::standbys(group));
        let is_listed = |member: &&MemberView| match self {
            Self::Site { name, .. } => member.site.as_deref() == Some(name),
            Self::Primary => member.primary,
            Self::Standbys => !member.primary,
            Self::All => true,
        };
        members.filter(is_listed).collect()
    }
}

/// Returns every group with its most severe alert, sorted by severity and then by name.
pub fn groups_by_severity(view: &SystemStatusView) -> Vec<(&GroupView, Option<&Alert>)> {
    let worst: BTreeMap<_, _> =
        view.matters.iter().rev().filter_map(|alert| Some((alert.group.as_ref()?, alert))).collect();
    let mut groups: Vec<_> = view.groups.iter().map(|group| (group, worst.get(&group.name).copied())).collect();
    groups.sort_by_key(|&(group, alert)| (alert.is_none(), alert.map(|alert| alert.grade), &group.name));
    groups
}

pub fn render(view: &SystemStatusView, context: &PageRenderContext) -> Html {
    if view.groups.is_empty() {
        return html! { p.card.empty { "There are no groups yet. Create one with \"baton apply GROUP-FILE\"." } };
    }
    let columns = MemberColumn::list(&view.groups);
    html! {
        section.card {
            header {
                h2 { "Groups" } span.count { (view.groups.len()) }
                p.end { "Lag of the most current standby, last 60 min" }
            }
            table.groups.reflow {
                thead {
                    tr {
                        th { "Group" } th style="width:8.25rem" { "Status" }
                        @for (number, column) in columns.iter().enumerate() {
                            @if (number, columns.len()) == (1, 2) { th.link style="width:7.25rem" { "Replication" } }
                            th.site style="width:15%" {
                                b { (format::truncate(column.name(), 12)) }
                                @if let MemberColumn::Site { primaries, .. } = column {
                                    " " (primaries) @if *primaries == 1 { " primary" } @else { " primaries" }
                                }
                            }
                        }
                        th { "Replication lag" } th { "Readiness" } th { "Last drill" }
                    }
                }
                tbody { @for (group, _) in groups_by_severity(view) { (render_row(group, &columns, context)) } }
            }
        }
    }
}

fn render_row(group: &GroupView, columns: &[MemberColumn], context: &PageRenderContext) -> Html {
    let (readiness, detail) = health::readiness(group);
    let lags = health::standbys(group).filter_map(|member| Some((member.replication.as_ref()?.status.lag?, member)));
    let most_current = lags.min_by_key(|(lag, member)| (health::standby(member).tone, *lag));
    let description = group.product.as_ref().filter(|_| group.description.is_empty()).unwrap_or(&group.description);
    html! {
        tr {
            th scope="row" { (context.group_link(&group.name)) small { (format::truncate(description, 48)) } }
            td { (health::service(group)) }
            @for (number, column) in columns.iter().enumerate() {
                @if (number, columns.len()) == (1, 2) { td.link { (render_links(group, columns)) } }
                td.site data-label=(column.name()) {
                    ul.members { @for member in column.members(group) { (render_member(member, group)) } }
                    @if let (MemberColumn::Primary, Some(MemberView { site: Some(site), .. })) = (column, health::primary(group)) {
                        small { "in " (site) }
                    }
                }
            }
            td data-label="Replication lag" {
                @if let Some((_, member)) = most_current { (sparkline::render_lag(member)) } @else { div.lag.muted { "–" } }
            }
            td data-label="Readiness" {
                (readiness)
                @if let Some(run) = &group.open_run { small { a href=(context.run_url(&run.id)) { (detail) } } }
                @else if !detail.is_empty() { small { (detail) } }
            }
            td data-label="Last drill" { (drills::render_last_drill(group)) }
        }
    }
}

pub fn render_member(member: &MemberView, group: &GroupView) -> Html {
    let status = match (health::role(member, group), health::standby(member)) {
        (role, _) if role.icon == Icon::Primary => role,
        (role, Status { tone: Tone::Ok, .. } | Status { icon: Icon::Standby, .. }) => role,
        (_, problem) => problem,
    };
    html! { li.member.(status.tone) { (status.icon) b { (member.name) } " " span { (status.label.to_lowercase()) } } }
}

/// Draws an arrow beside each standby in the column opposite the primary.
fn render_links(group: &GroupView, columns: &[MemberColumn]) -> Html {
    let points_right = columns[0].members(group).iter().any(|member| member.primary);
    html! {
        @for member in columns[usize::from(points_right)].members(group) {
            @if let Some(link) = ReplicationLink::to(member, group) {
                @let label = if link.state == ReplicationState::Replicating { link.mode_label() } else {
                    link.state.as_str()
                };
                svg width="96" height="28" role="img" aria-label={ (link.upstream.name) " to " (member.name) ": " (label) } {
                    text class=(if link.is_broken() { "t-tone crit middle" } else { "t-small middle" }) x="48" y="8" {
                        (label)
                    }
                    g transform=[(!points_right).then_some("matrix(-1 0 0 1 96 0)")] {
                        path.edge.(link.line_class()) d="M0 16H87" {}
                        @if link.is_broken() { path.edge.crit d="m88 12 8 8m0-8-8 8" {} }
                        @else { path.arrowhead d="M96 16l-9-5v10z" {} }
                    }
                }
            } @else {
                small { "–" }
            }
        }
    }
}
