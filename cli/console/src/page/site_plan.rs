//! The preview of a site move: the order of the groups, their estimated downtime, and the form that starts the move.

use baton_encoding::join_truncated;
use baton_model::{ids::GroupName, outcome::Fault};
use baton_status::view::{GroupView, SitePlanGroupView, SitePlanView, SystemStatusView, site_move_kind};
use maud::{Html, html};

use super::{
    PageBody, PageRenderContext, Tab,
    plan::{self, render_point},
    render_fault, site_move, widgets,
};
use crate::{
    diagram::site_chart::SiteChart,
    format, health,
    query::PageQuery,
    site_requests::DisplayedSitePlan,
    status::{Icon, Status, Tone},
};

mod forms;

const NAMES_MAX: usize = 4;

pub struct SitePlanPage<'a> {
    pub status: &'a SystemStatusView,
    pub query: &'a PageQuery,
    /// The console caches it under the page's ID.
    pub plan: Option<&'a DisplayedSitePlan>,
    /// The group whose options and steps are open.
    pub selected: Option<&'a GroupView>,
    pub error: Option<&'a Fault>,
}

impl SitePlanPage<'_> {
    pub fn render(&self, context: &PageRenderContext) -> PageBody {
        let (now, view) = (self.status.cluster.now, self.plan.map(|plan| &plan.view));
        let title = view.map_or_else(
            || "Move site".to_owned(),
            |view| format!("Site {}: {} → {}", site_move_kind(view.forced), view.from, view.to),
        );
        let heading =
            html! { h1 { (title) } @if view.is_some() { (Status::new(Tone::Info, Icon::Note, "Plan").badge()) } };
        let subtitle = html! {
            @if view.is_some() { "Planned at " (context.timestamp(now, now)) ". Nothing has been changed." }
            @else {
                "Moves every group whose primary is at a site, in the order of their dependencies. A plan changes nothing."
            }
        };
        let sites = forms::render_sites(self);
        let content = html! {
            (widgets::page_head(&[(context.url(""), "Overview")], heading, subtitle, html! { @if view.is_some() { (sites) } }))
            @if let Some(fault) = self.error { (render_fault(fault, context)) }
            @if let Some(shown) = self.plan {
                @let (view, chart) = (&shown.view, SiteChart::estimate(&shown.view));
                (render_figures(view, &chart))
                (self.render_order(view, &chart, context))
                @for group in &view.groups { (plan::render_data_loss(&group.preview)) }
                div.columns.even { (self.render_notes(view, context)) (forms::render_start(shown, context)) }
                @if let Some(group) = self.selected {
                    (forms::render_group_options(shown, group))
                    @for own in view.groups.iter().filter(|own| own.group == group.name) {
                        (plan::steps::render(&own.preview))
                    }
                }
            } @else {
                section.card.body { (sites) }
            }
        };
        let markup = forms::render_form(self, content, context);
        PageBody::new(Tab::Overview, title, now, vec![("site", markup)])
    }

    fn group(&self, name: &GroupName) -> Option<&GroupView> {
        self.status.groups.iter().find(|group| group.name == *name)
    }

    fn render_order(&self, view: &SitePlanView, chart: &SiteChart, context: &PageRenderContext) -> Html {
        let details = |group: &GroupName, label: &str| {
            html! {
                @let url = context.url(format_args!("site{}#selected", self.query.clone().with("group", group)));
                td.right.details { a.muted href=(url) aria-label={ (label) " of " (group) } { (label) } }
            }
        };
        let downtimes = view.estimate_downtimes();
        let rows = html! {
            @for SitePlanGroupView { group, order, depends_on, rto, preview, .. } in &view.groups {
                @let new = preview.plan.new.as_ref().unwrap_or(&preview.plan.old);
                @let target = self.group(group).and_then(|group| group.members.iter().find(|member| member.name == *new));
                @let downtime = downtimes.get(group).copied();
                tr {
                    (site_move::render_group_cells(*order, group, depends_on, context))
                    td {
                        span.muted { (preview.plan.old) " → " } b { (new) }
                        @if let Some(target) = target { small { (health::standby(target)) } }
                    }
                    td.chart { (chart.render_row(group)) }
                    td.estimate data-label="Estimated downtime" {
                        div {
                            b.num { (widgets::optional_duration(downtime)) } @if let Some(rto) = rto {
                                small { "RTO " (format::duration(*rto)) }
                            }
                        }
                        @if let Some((downtime, rto)) = downtime.zip(*rto) { (widgets::meter(downtime, rto)) }
                    }
                    (details(group, "Steps"))
                }
            }
            @for (group, fault) in &view.blocked {
                tr.blocked {
                    td { span.order { (Status::warning("Blocked").symbol()) } }
                    th scope="row" { (context.group_link(group)) small { "Stays in " (view.from) } }
                    td colspan="3" {
                        b { "Cannot move: " (widgets::fault_title(fault)) }
                        div.muted { (widgets::fault_detail(&with_console_remedy(fault), context)) }
                    }
                    (details(group, "Options"))
                }
            }
            @for (group, reason) in &view.excluded {
                tr {
                    td {} th scope="row" { (context.group_link(group)) }
                    td.muted colspan="3" { (reason) } (details(group, "Options"))
                }
            }
        };
        site_move::render_chart(chart, "Estimated downtime", rows)
    }

    fn render_notes(&self, view: &SitePlanView, context: &PageRenderContext) -> Html {
        let healthy = view
            .groups
            .iter()
            .filter_map(|own| self.group(&own.group))
            .filter(|group| health::is_primary_healthy(group));
        let healthy = join_truncated(healthy.map(|group| &group.name), NAMES_MAX);
        let staying = join_truncated(view.blocked.keys().chain(view.excluded.keys()), NAMES_MAX);
        html! {
            section.card {
                header { h2 { "Before you start" } }
                ul.body.points {
                    @if view.forced && !healthy.is_empty() {
                        (render_point(&Status::critical(format!("{} has healthy primaries", view.from)), html! {
                            p { (healthy) ". Use a switchover, unless the site has failed or is unreachable." }
                        }))
                    }
                    @if !staying.is_empty() {
                        (render_point(&Status::warning(format!("Not every group leaves {}", view.from)), html! { p { "This plan does not move " (staying) "." } }))
                    }
                    @for id in &view.unfinished {
                        (render_point(&Status::warning("An earlier move has not finished"), html! { p { a href=(context.url(id)) { (id) } } }))
                    }
                    @if !view.warnings.is_empty() {
                        (render_point(&Status::warning("Warnings for the site"), html! { @for warning in &view.warnings { p { (warning) } } }))
                    }
                    @for group in &view.groups { (plan::render_warnings(&group.preview)) }
                    (render_point(&Status::new(Tone::Idle, Icon::Note, "Groups that have moved are not rolled back"), html! { p { "If a run halts, the groups that depend on it wait." } }))
                }
            }
        }
    }
}

/// Replaces a remedy that only names a command-line option.
fn with_console_remedy(fault: &Fault) -> Fault {
    let remedy = match fault.code.as_str() {
        btn::NO_SUCH_RUNBOOK => "Choose another runbook under Options.",
        btn::INVALID_INPUTS => "Set the inputs under Options.",
        btn::AMBIGUOUS_TARGET => "Choose the new primary under Options.",
        btn::OLD_PRIMARY_UNFENCED => "Make sure that the old primary is off, and say so under Options.",
        _ => &fault.remedy,
    };
    Fault { remedy: remedy.to_owned(), ..fault.clone() }
}

fn render_figures(view: &SitePlanView, chart: &SiteChart) -> Html {
    let estimates = view.estimate_downtimes();
    let downtimes = view.groups.iter().filter_map(|own| Some((*estimates.get(&own.group)?, own)));
    let late = downtimes.clone().filter(|(downtime, own)| own.rto.is_some_and(|rto| *downtime > rto));
    let late = join_truncated(late.map(|(_, own)| &own.group), NAMES_MAX);
    let (measured, longest) = (downtimes.clone().count(), downtimes.max_by_key(|(downtime, _)| *downtime));
    let at_risk = view.describe_groups_losing_data();
    html! {
        dl.card.figures {
            div {
                dt { "Groups to move" }
                dd {
                    (view.groups.len()) " "
                    span.unit {
                        "of " (view.groups.len() + view.blocked.len() + view.excluded.len()) " in " (view.from)
                    }
                    @if !view.blocked.is_empty() {
                        small {
                            (Status::warning(format!("{} cannot move", join_truncated(view.blocked.keys(), NAMES_MAX))))
                        }
                    }
                }
            }
            div {
                dt { "Estimated duration" }
                dd {
                    (widgets::optional_duration(chart.duration))
                    small {
                        @if view.forced { "It depends on the failure" } @else { "From each group’s last switchover" }
                    }
                }
            }
            div {
                dt { "Longest downtime" }
                dd {
                    (widgets::optional_duration(longest.map(|(downtime, _)| downtime)))
                    @if let Some((_, own)) = longest {
                        " " span.unit { "for " (own.group) }
                        @if late.is_empty() {
                            small { "Estimated for " (measured) " of " (format::count(view.groups.len(), "group")) }
                        }
                        @else { small { (Status::warning(format!("Exceeds the RTO of {late}"))) } }
                    }
                }
            }
            div.crit[!at_risk.is_empty()] {
                dt { "Data loss" }
                dd { @if at_risk.is_empty() { "None expected" } @else { "Possible" small { "In " (at_risk) } } }
            }
        }
    }
}
