//! The plan page: the data-loss estimate, the changes on each host, and a button that starts exactly this plan.
//!
//! Nothing is truncated, because the operator confirms all of it. The page is one form, so a start submits the options
//! as the operator sees them.

use baton_model::{
    outcome::Fault,
    plan::RunbookKind,
    time::{Moment, display},
};
use baton_platform::identity::OperatorRole;
use baton_proto::v1::PlanRequest;
use baton_status::view::{GroupView, PlanView, RunbookView, TextColor};
use jiff::tz::TimeZone;
use maud::{Html, html};

use super::{
    PageBody, PageRenderContext, Tab, group::render_primary_warning, render_fault, runbook_form::RunbookForm, widgets,
};
use crate::{
    format::capitalize,
    plan_requests::format_command,
    status::{Icon, Status, Tone},
};

pub(super) mod steps;

/// The group, runbook and request that a plan page is rendered for.
pub struct PlanPageParams<'a> {
    pub group: &'a GroupView,
    pub runbook: &'a RunbookView,
    /// The request as the user submitted it.
    pub request: &'a PlanRequest,
    /// The start time as the user typed it.
    pub start_at: &'a str,
    /// Whether the run is to be started as a drill, whose options the group file sets.
    pub is_drill: bool,
    pub now: Moment,
}

/// A plan shown on the plan page, and the ID under which the console caches it. The start form sends this ID, so that
/// the run executes exactly this plan.
pub struct CachedRunPlan<'a> {
    pub id: &'a str,
    pub view: &'a PlanView,
}

/// Renders the plan page, including any error that prevented planning or starting the run.
pub fn render(
    params: &PlanPageParams,
    offer: Option<&CachedRunPlan>,
    refused: Option<&Fault>,
    context: &PageRenderContext,
) -> PageBody {
    let (PlanPageParams { group, runbook, now, .. }, view) = (params, offer.map(|offer| offer.view));
    let blockers = view.iter().flat_map(|view| &view.blockers).filter(|blocker| Some(*blocker) != refused);
    let blockers: Vec<&Fault> = refused.into_iter().chain(blockers).collect();
    let markup = html! {
        (render_head(params, view, context))
        @if runbook.kind == RunbookKind::Forced {
            section.card.body.notice.crit { p { (render_primary_warning(group)) } }
        }
        @if let Some(run) = &group.open_run {
            section.card.body.notice.warn.no-print {
                p {
                    a href=(context.run_url(&run.id)) { b { (run.id) " is " (run.state()) } }
                    ": no other run can start in " (run.group) " until it finishes"
                }
            }
        }
        // An ambiguous target is a question that the form asks, and not an error.
        @for fault in blockers.iter().filter(|fault| fault.code != btn::AMBIGUOUS_TARGET) {
            (render_fault(fault, context))
        }
        // The URL is explicit, because this page is also the response to a refused start.
        form.whole-page method="get" action=(context.url(format_args!("group/{}/plan/{}", group.name, runbook.name))) {
            @if params.is_drill {
                (widgets::ignore_enter())
                input type="hidden" name="drill" value="1";
            } @else {
                (render_options(params, view, &blockers, context))
            }
            @if let Some(offer) = offer {
                @let warnings = render_warnings(offer.view);
                @if !warnings.clone().into_string().is_empty() {
                    section.card { header { h2 { "Before you start" } } ul.body.points { (warnings) } }
                }
                (render_data_loss(offer.view))
                (steps::render(offer.view))
                (render_start(params, offer, context))
                (render_print_footer(offer.view, *now, context))
            }
        }
    };
    PageBody::new(Tab::Overview, format!("{} of {}", runbook.name, group.name), *now, vec![("plan", markup)])
}

fn render_head(params: &PlanPageParams, view: Option<&PlanView>, context: &PageRenderContext) -> Html {
    let PlanPageParams { group, runbook, now, .. } = params;
    let title = html! {
        h1 {
            (capitalize(runbook.name.as_str())) " of " (group.name)
            @if let Some(PlanView { plan, .. }) = view {
                @if let (Some(new), Some(_)) = (&plan.new, plan.transfer_stage()) { ": " (plan.old) " → " (new) }
            }
        }
        (Status::new(Tone::Info, Icon::Note, "Plan").badge())
        @if runbook.kind == RunbookKind::Forced {
            @let (color, kind) = view.map_or((TextColor::Bad, "forced"), PlanView::describe_kind);
            @let status = if color == TextColor::Bad { Status::critical } else { Status::warning };
            (status(capitalize(kind)).badge())
        }
    };
    let subtitle = html! {
        @if !runbook.description.is_empty() { (runbook.description) " · " }
        @if let Some(view) = view {
            "Plan " code #digest { (view.digest.short()) } " from epoch " (view.plan.epoch) " at " (context.timestamp(*now, *now)) ". "
        }
        "Nothing has been changed."
    };
    let crumbs =
        [(context.url(""), "Overview"), (context.url(format_args!("group/{}", group.name)), group.name.as_str())];
    widgets::page_head(&crumbs, title, subtitle, html! {})
}

fn render_options(
    params: &PlanPageParams,
    view: Option<&PlanView>,
    blockers: &[&Fault],
    context: &PageRenderContext,
) -> Html {
    let PlanPageParams { group, runbook, .. } = params;
    let mut request = params.request.clone();
    if let Some(PlanView { plan, .. }) = view {
        request.to = plan.new.as_ref().map_or(request.to, ToString::to_string);
    }
    let form = RunbookForm { group, runbook, request: &request, prefix: "" };
    let is_ambiguous = blockers.iter().any(|fault| fault.code == btn::AMBIGUOUS_TARGET);
    html! {
        section.card.no-print {
            header { h2 { "Options" } @if is_ambiguous { p.end { "Several members are eligible. Choose one." } } }
            div.body.fields data-options {
                @if runbook.transfers || is_ambiguous || !request.to.is_empty() { (form.render_target(false)) }
                (form.render_inputs(false))
                (form.render_overrides(blockers.iter().copied()))
                @if runbook.kind != RunbookKind::Forced || !params.start_at.is_empty() {
                    label.field {
                        span { "Start at " small { (context.zone.iana_name().unwrap_or("the console's time")) "; empty for now" } }
                        input name="at" value=(params.start_at) placeholder="YYYY-MM-DD HH:MM" autocomplete="off";
                    }
                }
                @if !request.reason.is_empty() { input type="hidden" name="reason" value=(request.reason); }
                div.wide-field {
                    button.button.primary[view.is_none()] {
                        @if view.is_some() { "Plan again" } @else { "Show the plan" }
                    }
                }
            }
        }
    }
}

fn scheduled_time(params: &PlanPageParams, context: &PageRenderContext) -> Option<String> {
    let at = Some(params.request.at_unix_ms).filter(|at| *at != 0)?;
    Some(display::format_minute(Moment(at), &context.zone))
}

pub(super) fn render_point(status: &Status, content: Html) -> Html {
    html! { li { (status.symbol()) div { h3 { (status.label) } (content) } } }
}

/// Renders the plan's risks as list items.
pub(super) fn render_warnings(view: &PlanView) -> Html {
    let group = &view.plan.group;
    html! {
        @for risks in view.risks().chunk_by(|risk, next| risk.color == next.color) {
            @let status = match risks[0].color {
                TextColor::Bad => Status::critical(format!("Risks for {group}")),
                _ => Status::warning(format!("Warnings for {group}")),
            };
            (render_point(&status, html! { @for risk in risks { p { (risk.text) } } }))
        }
    }
}

pub(super) fn render_data_loss(view: &PlanView) -> Html {
    let Some(loss) = &view.bill else { return Html::default() };
    html! {
        section.card.danger {
            header { (Icon::Warning) h2 { "Estimated data loss of " (view.plan.group) } }
            p.body { b { (loss.verdict()) } }
            @if !loss.databases.is_empty() {
                table.reflow {
                    thead {
                        tr {
                            th { "Database" } th { "Last commit on old primary" }
                            th { "Last commit on target" } th { "Loss" }
                        }
                    }
                    @for own in &loss.databases {
                        tr {
                            th.full scope="row" { b { (own.name) } }
                            td data-label="Old primary" {
                                (own.old.last_commit.value().map_or("unknown", String::as_str))
                            }
                            td data-label="Target" {
                                (own.target.last_commit.value().map_or("unknown", String::as_str))
                            }
                            td.full data-label="Loss" {
                                (own.describe_loss(loss.made)) @for caution in &own.cautions {
                                    p.toned.warn { (caution) }
                                }
                            }
                        }
                    }
                }
            }
            @if !loss.cautions.is_empty() { div.body { @for caution in &loss.cautions { p.toned.warn { (caution) } } } }
            footer {
                "All databases move together, so the worst case applies. An unknown loss ranks above any known loss."
            }
        }
    }
}

fn render_start(
    params: &PlanPageParams,
    CachedRunPlan { id, view }: &CachedRunPlan,
    context: &PageRenderContext,
) -> Html {
    let (plan, accepts) = (&view.plan, params.request.accept_data_loss);
    let lacks_consent = view.needs_acceptance() && !accepts && !params.is_drill;
    let has_variants = accepts || lacks_consent || plan.kind == RunbookKind::Forced;
    let is_dangerous = has_variants || !plan.overwritten_data().is_empty();
    let denial = context.denial(OperatorRole::Operator, view.refused.as_ref());
    let (command, accepted) = (format_command(params.request), if accepts { " --accept-data-loss" } else { "" });
    let drill = params.group.tests.drill_schedule.as_ref().filter(|_| params.is_drill);
    let (label, command) = match (drill, scheduled_time(params, context)) {
        (Some(_), _) => ("Start the drill".to_owned(), format!("baton drill start {} --reason …", plan.group)),
        (None, Some(at)) => {
            (format!("Schedule {} for {at}", plan.runbook), format!("{command} --at '{at}' --reason …"))
        }
        (None, None) => (format!("Start {}", plan.runbook), format!("{command} --reason …{accepted}")),
    };
    html! {
        section.card.no-print.danger[is_dangerous].confirm[!is_dangerous] {
            header { h2 { "Start this run" } p.end { "Starts exactly this plan, or nothing" } }
            div.body.prose {
                p { b { (view.consequence) } }
                @if let Some(drill) = drill {
                    p { "This is a drill: groups that depend on " (plan.group) " move with it, and all move back after " (drill.stay) "." }
                }
                (widgets::reason_field(&plan.reason, false))
                @if accepts { (widgets::consent_field("group", plan.group.as_str(), denial.is_none())) }
                @if lacks_consent { p { "This run can lose data, so it starts only if you accept that." } }
                div.buttons data-start {
                    @if !lacks_consent {
                        button.button.danger[is_dangerous].primary[!is_dangerous] name="plan" value=(id)
                            formmethod="post" formaction=(context.url("start")) disabled[denial.is_some()] { (label) }
                    }
                    @if has_variants { (widgets::variant_button(accepts)) }
                    a.button href=(context.url(format_args!("group/{}", plan.group))) { "Cancel" }
                }
                @if let Some(reason) = denial { p.toned.warn { (reason) } }
                @if !lacks_consent { (widgets::command(&command)) }
            }
        }
    }
}

/// Renders a footer for printouts, which would otherwise lack the date and the user name.
fn render_print_footer(view: &PlanView, now: Moment, context: &PageRenderContext) -> Html {
    let [own, utc] = [&context.zone, &TimeZone::UTC].map(|zone| display::format_datetime(now, zone));
    html! {
        p.paper {
            "Baton, plan " (view.digest) " of " (view.plan.group) ", shown to " (context.user) " at " (own) " (" (utc) " UTC). "
            "The run executes exactly this plan."
            @if view.plan.reason.is_empty() { " Adding a reason at start changes the digest." }
        }
    }
}
