//! The forms of a site move's preview: the sites, one group's options, and the start.

use std::cmp::Reverse;

use baton_model::view::{GroupView, site_move_kind};
use baton_platform::identity::OperatorRole;
use maud::{Markup, html};

use super::SitePlanPage;
use crate::{
    format,
    page::{PageRenderContext, overview, runbook_form::RunbookForm, widgets},
    query::PageQuery,
    site_requests::{DisplayedSitePlan, group_request},
    status::Icon,
};

pub fn render_sites(page: &SitePlanPage, context: &PageRenderContext) -> Markup {
    let mut sites = Vec::from_iter(overview::sites(&page.status.groups));
    sites.sort_by_key(|(_, primaries)| Reverse(*primaries));
    let options = sites.iter().map(|(site, _)| (*site, *site));
    let query = match sites.get(1) {
        Some((second, _)) if !page.query.has("to") => page.query.clone().with("to", second),
        _ => page.query.clone(),
    };
    html! {
        form.inline-form data-options action=(context.url("site")) {
            // Other options can name a member or runbook that does not fit the new choice.
            (hidden_fields(&query, |name| name.ends_with(":except")))
            label { "From" (widgets::select("from", &query, options.clone())) }
            label { "To" (widgets::select("to", &query, options)) }
            label { "Kind" (widgets::select("kind", &query, [("", "Switchover"), ("failover", "Forced failover")])) }
            button.button.primary[page.plan.is_none()] {
                @if page.plan.is_some() { "New plan" } @else { "Show the plan" }
            }
        }
    }
}

fn hidden_fields(query: &PageQuery, is_kept: impl Fn(&str) -> bool) -> Markup {
    html! {
        @for (name, value) in query.iter().filter(|(name, _)| is_kept(name)) {
            input type="hidden" name=(name) value=(value);
        }
    }
}

pub fn render_group_options(shown: &DisplayedSitePlan, group: &GroupView, context: &PageRenderContext) -> Markup {
    let (query, prefix, default) = (&shown.query, format!("{}:", group.name), site_move_kind(shown.view.forced));
    let request = group_request(query, group.name.as_str());
    let chosen = if request.runbook.is_empty() { default } else { &request.runbook };
    let runbooks = group.runbooks.iter().filter(|runbook| runbook.transfers);
    let names = runbooks.clone().map(|runbook| runbook.name.as_str()).filter(|name| *name != default);
    let options = [("", default)].into_iter().chain(names.map(|name| (name, name)));
    let except = format!("{prefix}except");
    html! {
        section #selected .card {
            header { h2 { "Options of " (group.name) } }
            form.body.fields data-options action=(context.url("site")) {
                (hidden_fields(query, |name| !name.starts_with(&prefix)))
                label.field { span { "Runbook" } (widgets::select(&format!("{prefix}runbook"), query, options)) }
                @for runbook in runbooks.filter(|runbook| runbook.name.as_str() == chosen) {
                    @let form = RunbookForm { group, runbook, request: &request, prefix: &prefix };
                    (form.render_target(false)) (form.render_inputs(false)) (form.render_overrides(shown.view.blocked.get(&group.name)))
                }
                label.check {
                    input type="checkbox" name=(except) checked[query.has(&except)]; b { "Do not move " (group.name) }
                }
                div.wide-field { button.button formnovalidate { "Plan again" } }
            }
        }
    }
}

pub fn render_start(shown: &DisplayedSitePlan, context: &PageRenderContext) -> Markup {
    let (view, accepts) = (&shown.view, shown.request.accept_data_loss);
    let denial =
        context.denial(OperatorRole::Operator, view.groups.iter().find_map(|group| group.preview.refused.as_ref()));
    let is_dangerous =
        view.forced || accepts || view.groups.iter().any(|group| !group.preview.plan.overwritten_data().is_empty());
    html! {
        section.card.danger[is_dangerous].confirm[!is_dangerous] {
            header {
                h2 { "Start the site " (site_move_kind(view.forced)) }
                p.end {
                    @if view.forced { "A group whose plan changes is left behind" } @else { "Starts exactly this plan, or nothing" }
                }
            }
            @if view.groups.is_empty() {
                p.empty { (view.summarize()) }
            } @else if view.start_blocker().is_some() {
                // Leaving a group behind can add warnings, so the operator sees the plan again.
                form.body action=(context.url("site")) {
                    (hidden_fields(&shown.query, |name| name != "group"))
                    @for group in view.blocked.keys() {
                        label.check {
                            input type="checkbox" name={ (group) ":except" } required;
                            span {
                                b { "Leave " (group) " in " (view.from) }
                                small { "Required, because " (group) " cannot move." }
                            }
                        }
                    }
                    div.buttons { button.button.primary { "Plan the other groups…" } }
                }
            } @else {
                form.body method="post" action=(context.url("site")) {
                    (widgets::ignore_enter())
                    input type="hidden" name="plan" value=(context.page_id);
                    p { b { (view.summarize()) } }
                    (widgets::reason_field(&shown.request.reason, true))
                    @if accepts { (widgets::consent_field("source site’s", view.from.as_str(), denial.is_none())) }
                    div.buttons {
                        button.button.danger[is_dangerous].primary[!is_dangerous] disabled[denial.is_some()] {
                            (Icon::Move) @if view.forced { "Fail over " } @else { "Switch over " }
                            (format::count(view.groups.len(), "group")) " to " (view.to)
                        }
                        a.button href=(context.url("")) { "Cancel" }
                    }
                    @if let Some(reason) = denial { p.toned.warn { (reason) } }
                    (widgets::command(&shown.command()))
                }
            }
        }
    }
}
