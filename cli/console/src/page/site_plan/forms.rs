//! The form of a site move's preview: the sites, one group's options, and the start.

use std::cmp::Reverse;

use baton_platform::identity::OperatorRole;
use baton_status::view::{GroupView, site_move_kind};
use maud::{Html, html};

use super::SitePlanPage;
use crate::{
    format,
    page::{PageRenderContext, overview, runbook_form::RunbookForm, widgets},
    site_requests::{DisplayedSitePlan, describe_sites, group_request},
    status::Icon,
};

/// The whole page is one form, so a start submits the options as the operator sees them.
pub fn render_form(page: &SitePlanPage, content: Html, context: &PageRenderContext) -> Html {
    // Without a plan, the options that led to the error would lead to it again.
    let open = page.selected.map(|group| format!("{}:", group.name));
    let is_kept = |name: &str| match page.plan {
        None => name.ends_with(":except"),
        Some(_) if matches!(name, "group" | "reason") => true,
        Some(_) => name.contains(':') && open.as_ref().is_none_or(|prefix| !name.starts_with(prefix)),
    };
    html! {
        form.whole-page method="get" action=(context.url("site")) {
            input type="hidden" name="chosen_for" value=(describe_sites(page.query));
            @for (name, value) in page.query.iter().filter(|(name, _)| is_kept(name)) {
                input type="hidden" name=(name) value=(value);
            }
            (content)
        }
    }
}

pub fn render_sites(page: &SitePlanPage) -> Html {
    let mut sites = Vec::from_iter(overview::sites(&page.status.groups));
    sites.sort_by_key(|(_, primaries)| Reverse(*primaries));
    let options = sites.iter().map(|(site, _)| (*site, *site));
    let query = match sites.get(1) {
        Some((second, _)) if !page.query.has("to") => page.query.clone().with("to", second),
        _ => page.query.clone(),
    };
    html! {
        div.inline-form.no-print data-options {
            label { "From" (widgets::select("from", &query, options.clone())) }
            label { "To" (widgets::select("to", &query, options)) }
            label { "Kind" (widgets::select("kind", &query, [("", "Switchover"), ("failover", "Forced failover")])) }
            button.button.primary[page.plan.is_none()] formnovalidate {
                @if page.plan.is_some() { "New plan" } @else { "Show the plan" }
            }
        }
    }
}

pub fn render_group_options(shown: &DisplayedSitePlan, group: &GroupView) -> Html {
    let (query, prefix, default) = (&shown.query, format!("{}:", group.name), site_move_kind(shown.view.forced));
    let request = group_request(query, group.name.as_str());
    let chosen = if request.runbook.is_empty() { default } else { &request.runbook };
    let runbooks = group.runbooks.iter().filter(|runbook| runbook.transfers);
    let names = runbooks.clone().map(|runbook| runbook.name.as_str()).filter(|name| *name != default);
    let options = [("", default)].into_iter().chain(names.map(|name| (name, name)));
    let except = format!("{prefix}except");
    html! {
        section #selected .card.no-print {
            header { h2 { "Options of " (group.name) } }
            div.body.fields data-options {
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

pub fn render_start(shown: &DisplayedSitePlan, context: &PageRenderContext) -> Html {
    let (view, accepts) = (&shown.view, shown.request.accept_data_loss);
    let denial =
        context.denial(OperatorRole::Operator, view.groups.iter().find_map(|group| group.preview.refused.as_ref()));
    let has_variants = view.forced || accepts || shown.lacks_consent();
    let is_dangerous =
        has_variants || view.groups.iter().any(|group| !group.preview.plan.overwritten_data().is_empty());
    html! {
        section.card.no-print.danger[is_dangerous].confirm[!is_dangerous] {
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
                div.body {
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
                div.body {
                    p { b { (view.summarize()) } }
                    (widgets::reason_field(&shown.request.reason, true))
                    @if accepts { (widgets::consent_field("source site’s", view.from.as_str(), denial.is_none())) }
                    @if shown.lacks_consent() {
                        p { "This move can lose data. Accept that, or leave the groups at risk behind under their Steps." }
                    }
                    div.buttons data-start {
                        @if !shown.lacks_consent() {
                            button.button.danger[is_dangerous].primary[!is_dangerous] name="plan" value=(context.page_id)
                                formmethod="post" formaction=(context.url("site")) disabled[denial.is_some()] {
                                (Icon::Move) @if view.forced { "Fail over " } @else { "Switch over " }
                                (format::count(view.groups.len(), "group")) " to " (view.to)
                            }
                        }
                        @if has_variants { (widgets::variant_button(accepts)) }
                        a.button href=(context.url("")) { "Cancel" }
                    }
                    @if let Some(reason) = denial { p.toned.warn { (reason) } }
                    @if !shown.lacks_consent() { (widgets::command(&shown.command())) }
                }
            }
        }
    }
}
