//! The plan page: the data-loss estimate, the changes on each host, and a button that starts exactly this plan.
//!
//! Nothing is truncated, because the operator confirms all of it.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use baton_model::{
    action::is_read_only,
    data_loss::DataLossEstimate,
    ids::{HostName, StepId},
    outcome::{DryRunObservation, Fault},
    plan::{
        ExecutionPlan, PlanDisplayText, PlanStep, PlannedTask, RunbookKind, StepCondition, StepFailurePolicy,
        StepOperation, UnreachableHostPolicy,
    },
    time::{Moment, display},
    view::{GroupView, PlanView, RunSummary, RunbookView, TaskDryRunResult},
};
use baton_platform::identity::OperatorRole;
use baton_proto::v1::PlanRequest;
use jiff::tz::TimeZone;
use maud::{Markup, html};
use serde_json::Value;

use super::{PageBody, PageFragment, PageRenderContext, StatusIcon, render_fault};

/// The group, runbook and request that a plan page is rendered for.
pub struct PlanPageParams<'a> {
    pub group: &'a GroupView,
    pub runbook: &'a RunbookView,
    /// The request as the user submitted it.
    pub request: &'a PlanRequest,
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
    let PlanPageParams { group, runbook, now, .. } = params;
    let markup = html! {
        @if let Some(refused) = refused { (render_fault(refused, context)) }
        @if let Some(offer) = offer { (render_heading(offer.view, *now, context)) }
        @else { h1 { "Plan " (runbook.name) " of " (group.name) } }
        @if let Some(run) = &group.open_run { (render_open_run_warning(run, context)) }
        (render_options_form(params, offer.map(|offer| &offer.view.plan), context))
        @if let Some(offer) = offer {
            (render_post_transfer_failures(offer.view))
            @if let Some(data_loss) = &offer.view.bill { (render_data_loss(data_loss)) }
            (render_steps(offer.view))
            (render_start_form(params, offer, context))
            (render_print_footer(offer.view, *now, context))
        }
    };
    let title = format!("{} of {}", runbook.name, group.name);
    PageBody { title, now: *now, has_form: true, parts: vec![PageFragment { id: "plan", markup }] }
}

/// Warns that the group has an unfinished run, which prevents a new run from starting, and links to that run.
fn render_open_run_warning(run: &RunSummary, context: &PageRenderContext) -> Markup {
    html! {
        section.sheet.first.mild.noprint {
            p { b { (run.id) " is " (run.phase) } ": no other run can start in " (run.group) " until it finishes" }
            p.do { a.button href=(context.url(format_args!("run/{}", run.id))) { "View " (run.id) } }
        }
    }
}

fn render_heading(view: &PlanView, now: Moment, context: &PageRenderContext) -> Markup {
    let plan = &view.plan;
    html! {
        h1 {
            (plan.runbook) " of " (plan.group) ": "
            @match (&plan.new, plan.transfer_stage()) {
                (Some(new), Some(_)) => { (plan.old) " → " (new) }
                (Some(target), None) => { (plan.old) " stays primary, " (target) " is the target" }
                (None, _) => { (plan.old) " stays primary" }
            }
            @if plan.kind == RunbookKind::Forced { " " span.failures { "forced" } }
        }
        p.soft {
            "planned at " (context.timestamp(now, now)) " from epoch " (plan.epoch) ", revision " (plan.group_revision) " · digest "
            code { (view.digest.short()) }
            @if !plan.description.is_empty() { " · " (plan.description) }
        }
    }
}

/// Renders the form in which the operator chooses the target member, runbook inputs and safety-check overrides. If
/// there is no plan yet, the form is expanded, because the operator must fill it in first.
fn render_options_form(params: &PlanPageParams, plan: Option<&ExecutionPlan>, context: &PageRenderContext) -> Markup {
    let PlanPageParams { group, runbook, request, .. } = params;
    let others = group.members.iter().filter(|member| !member.primary);
    let overrides: BTreeMap<&String, &String> = request.overrides.iter().collect();
    html! {
        details.sheet.noprint open[plan.is_none()] {
            summary { "Change target, inputs or overrides" }
            // Give the form an explicit URL, because this page may also be rendered in response to a start request at a
            // different URL.
            form.options method="get" action=(context.url(format_args!("group/{}/plan/{}", group.name, runbook.name))) {
                label {
                    span { "Target" }
                    select name="to" {
                        option value="" { "group default" }
                        @for member in others {
                            option value=(member.name) selected[member.name.as_str() == request.to] { (member.name) }
                        }
                    }
                }
                @for (name, given, taken) in inputs(runbook, request, plan) {
                    label {
                        span { "Input " (name) }
                        input name={ "input." (name) } value=(given) placeholder=(taken) autocomplete="off";
                    }
                }
                label { span { "Reason" } input name="reason" value=(request.reason) autocomplete="off"; }
                @for (guard, because) in overrides {
                    label { span { "Reason for overriding " (guard) } input name={ "override." (guard) } value=(because) autocomplete="off"; }
                }
                label {
                    span { "Safety check to override" }
                    input name="guard" placeholder="window, detached, lease, moved, standby" autocomplete="off";
                }
                label { span { "Reason for the override" } input name="because" autocomplete="off"; }
                p.do { button { "Show the plan" } }
            }
        }
    }
}

/// Returns, for each runbook input, its name, the value that the operator entered and the value that the plan uses. If
/// there is no plan yet, only the required inputs are known.
fn inputs<'a>(
    runbook: &'a RunbookView,
    request: &'a PlanRequest,
    plan: Option<&'a ExecutionPlan>,
) -> Vec<(&'a str, &'a str, String)> {
    let planned = plan.into_iter().flat_map(|plan| plan.inputs.keys());
    let names: BTreeSet<&String> = runbook.asks.iter().chain(request.inputs.keys()).chain(planned).collect();
    let input = |name: &'a String| {
        let given = request.inputs.get(name).map(String::as_str).unwrap_or_default();
        let taken = plan.and_then(|plan| plan.inputs.get(name)).map(format_input_value).unwrap_or_default();
        (name.as_str(), given, taken)
    };
    names.into_iter().map(input).collect()
}

/// Formats a value as it would be typed on the command line.
fn format_input_value(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(format_input_value).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// Warns about steps that would halt the run after the primary role has moved, when rollback is no longer possible.
fn render_post_transfer_failures(view: &PlanView) -> Markup {
    if view.fails_after_move.is_empty() {
        return Markup::default();
    }
    html! {
        section.sheet.first {
            h2 { (StatusIcon::Failed) " In the current state, this run would halt after the role has moved, and the move cannot be \
             rolled back" }
            ul { @for message in &view.fails_after_move { li { (message) } } }
        }
    }
}

fn render_data_loss(data_loss: &DataLossEstimate) -> Markup {
    let cautions = data_loss
        .databases
        .iter()
        .flat_map(|estimate| estimate.cautions.iter().map(move |message| (estimate.name.as_str(), message)));
    html! {
        section.sheet.first {
            h2 { "Estimated data loss: " (data_loss.verdict()) }
            table.wide {
                thead { tr { th { "database" } th { "last commit on old primary" } th { "last commit on target" } th { "loss" } } }
                tbody {
                    @for estimate in &data_loss.databases {
                        tr {
                            td { b { (estimate.name) } }
                            td data-of="old" { (estimate.old.last_commit.value().map_or("unknown", String::as_str)) }
                            td data-of="target" { (estimate.target.last_commit.value().map_or("unknown", String::as_str)) }
                            td data-of="loss" { (estimate.describe_loss(data_loss.made)) }
                        }
                    }
                }
            }
            @for caution in &data_loss.cautions { p.wait { (caution) } }
            @for (database, caution) in cautions { p.wait { (database) ": " (caution) } }
            p.soft { "All databases move together, so the worst case applies. An unknown loss ranks above any known loss." }
        }
    }
}

fn render_steps(view: &PlanView) -> Markup {
    let observed: HashMap<_, _> = view
        .observations
        .iter()
        .map(|observed_task| ((&observed_task.step, &observed_task.host), observed_task))
        .collect();
    let plan = &view.plan;
    html! {
        section.sheet {
            h2 { (plan.steps().count()) " steps" }
            @for warning in &view.warnings { p.wait { (warning) } }
            ol.plan {
                @for stage in &plan.stages {
                    @for step in &stage.steps {
                        li.turn[matches!(step.work, StepOperation::Transfer { .. })] {
                            span.id { (step.id) }
                            div {
                                b { (step.name) } " " span.soft { (format_step_notes(step, plan)) }
                                (render_condition(step))
                                @if !matches!(step.condition, StepCondition::Never(_)) { (render_step_work(step, stage.precheck, &observed, plan)) }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn format_step_notes(step: &PlanStep, plan: &ExecutionPlan) -> String {
    let mut remarks = Vec::new();
    if let Some(window) = &step.window {
        remarks.push(match plan.overrides.contains_key("window") {
            true => format!("ignores window {} (overridden)", window.name),
            false => format!("waits for window {} ({})", window.name, window.definition),
        });
    }
    if step.unreachable == UnreachableHostPolicy::Skip {
        remarks.push("unreachable hosts are skipped".to_owned());
    }
    if step.on_failure == StepFailurePolicy::Continue {
        remarks.push("continues on failure".to_owned());
    }
    remarks.join(", ")
}

fn render_condition(step: &PlanStep) -> Markup {
    html! {
        @match &step.condition {
            StepCondition::Always => {}
            StepCondition::Never(reason) => { p.soft { (StatusIcon::Skipped) " skipped: does not apply (" (reason) " is false)" } }
            StepCondition::Deferred(when) => { p.soft { "only if " (when) " (depends on earlier steps)" } }
        }
        @if let Some(refusal) = &step.refusal { p.soft { "The run cannot start unless this check passes: " (refusal.remedy) } }
    }
}

type DryRunResultsByTask<'a> = HashMap<(&'a StepId, &'a HostName), &'a TaskDryRunResult>;

fn render_step_work(
    step: &PlanStep,
    is_precheck: bool,
    observed: &DryRunResultsByTask,
    plan: &ExecutionPlan,
) -> Markup {
    match &step.work {
        StepOperation::Act { tasks } => html! {
            @for task in tasks { (render_task(step, task, observed.get(&(&step.id, &task.host)).copied(), is_precheck)) }
        },
        StepOperation::Transfer { detach_old, because } => {
            let new = plan.new.as_ref().map_or("the target", |new| new.as_str());
            html! {
                p { "Point of no return: " (new) " becomes primary, in epoch " (plan.epoch.0 + 1) }
                @if *detach_old { p { (format_detach(plan, plan.old.as_str(), because.as_ref())) } }
            }
        }
        StepOperation::Detach { member, because } => {
            html! { p.wait { (format_detach(plan, member.as_str(), Some(because))) } }
        }
        StepOperation::Rejoin { member } => html! { p { (member) " is marked as a healthy standby again" } },
        StepOperation::Rearm => html! { p { "automatic failover is re-armed" } },
        StepOperation::ProveUnreachable { endpoints, from, .. } => html! {
            p { "at least " (from) " coordinators must confirm that these endpoints are unreachable: " (endpoints.join(", ")) }
        },
        StepOperation::Confirm { text } => html! { p.wait { "requires confirmation: " (text) } },
        StepOperation::Approval { text } => html! { p.wait { "requires approval by a second person: " (text) } },
    }
}

fn format_detach(plan: &ExecutionPlan, member: &str, because: Option<&PlanDisplayText>) -> String {
    let reason = match because {
        Some(because) if because.deferred => " (reason depends on earlier steps)".to_owned(),
        Some(because) => format!(" ({})", because.text),
        None => String::new(),
    };
    format!("{member} is detached{reason}: {}", plan.describe_detachment())
}

/// Renders the dry-run result of one task.
fn render_task(
    step: &PlanStep,
    task: &PlannedTask,
    observed_task: Option<&TaskDryRunResult>,
    is_precheck: bool,
) -> Markup {
    let fault = observed_task.and_then(|observed_task| observed_task.fault.as_ref());
    let (icon, text, change) = match observed_task.map(|observed_task| &observed_task.observation) {
        _ if task.deferred => (StatusIcon::Pending, "depends on the results of earlier steps".to_owned(), None),
        _ if fault.is_some() => (StatusIcon::Failed, "could not be checked".to_owned(), None),
        None => (StatusIcon::Pending, "not checked".to_owned(), None),
        Some(None) => (StatusIcon::Unknown, "no response".to_owned(), None),
        Some(Some(DryRunObservation::InPlace { note })) if note.is_empty() => {
            (StatusIcon::Healthy, "nothing to do".to_owned(), None)
        }
        Some(Some(DryRunObservation::InPlace { note })) => {
            (StatusIcon::Healthy, format!("nothing to do: {note}"), None)
        }
        Some(Some(DryRunObservation::CannotTell { why: reason })) => {
            (StatusIcon::Unknown, format!("cannot determine: {reason}"), None)
        }
        Some(Some(DryRunObservation::Differs { change })) => {
            let (icon, text) = match (is_precheck, is_read_only(&task.action)) {
                (true, _) => (StatusIcon::Failed, "check fails now"),
                (false, true) if step.on_failure == StepFailurePolicy::Continue => {
                    (StatusIcon::Pending, "condition not met yet; the run continues even if it stays unmet")
                }
                (false, true) => {
                    (StatusIcon::Pending, "condition not met yet; the run waits or halts here if it stays unmet")
                }
                (false, false) => (StatusIcon::Change, "would change"),
            };
            (icon, text.to_owned(), Some(change.trim_end()))
        }
    };
    html! {
        div.t {
            (icon)
            span { (task.host) }
            span { span.soft { (task.action) ": " } (text) @if let Some(fault) = fault { ": " (fault.message) " " (fault.remedy) } }
        }
        @if let Some(change) = change {
            pre.diff { @for line in change.lines() { span.add[line.starts_with('+')].del[line.starts_with('-')] { (line) } } }
        }
    }
}

/// Renders the start form: the reason, the data-loss confirmation and the button.
fn render_start_form(params: &PlanPageParams, offer: &CachedRunPlan, context: &PageRenderContext) -> Markup {
    let CachedRunPlan { id, view } = offer;
    let (plan, accepts) = (&view.plan, params.request.accept_data_loss || view.needs_acceptance());
    let disabled_reason = match context.role {
        _ if context.read_only => Some("This console is read-only".to_owned()),
        role if role < OperatorRole::Operator => {
            Some(format!("Requires the {} role; your role is {role}", OperatorRole::Operator))
        }
        _ => None,
    };
    html! {
        section.sheet.first.mild[!accepts].noprint {
            h2 { "Start this run?" }
            p { b { (view.consequence) } }
            form method="post" action=(context.url("start")) {
                button hidden disabled {}
                input type="hidden" name="plan" value=(id);
                div.go {
                    label { "Reason" input name="reason" value=(plan.reason) autocomplete="off" maxlength="500"; }
                    @if accepts {
                        label {
                            "To accept possible data loss, type the group name"
                            input name="typed" data-wants=[disabled_reason.is_none().then_some(&plan.group)] autocomplete="off" autocapitalize="off" spellcheck="false";
                        }
                    }
                    button.main disabled[disabled_reason.is_some()] { "Start " (plan.runbook) }
                }
            }
            @if let Some(reason) = disabled_reason { p.wait { (reason) } }
            p { code.soft { (format_cli_command(params.request, accepts)) } }
        }
    }
}

/// Renders a footer for printouts, which would otherwise lack the date and the user name.
fn render_print_footer(view: &PlanView, now: Moment, context: &PageRenderContext) -> Markup {
    let [own, utc] = [&context.zone, &TimeZone::UTC].map(|zone| display::format_datetime(now, zone));
    html! {
        p.paper {
            "Baton, plan " (view.digest) " of " (view.plan.group) ", shown to " (context.user) " at " (own) " (" (utc) " UTC). "
            "The run executes exactly this plan."
            @if view.plan.reason.is_empty() { " Adding a reason at start changes the digest." }
        }
    }
}

/// Returns the equivalent CLI command.
fn format_cli_command(request: &PlanRequest, accepts: bool) -> String {
    let has_own_command = ["switchover", "failover", "adopt"].contains(&request.runbook.as_str());
    let mut args = vec!["baton".to_owned()];
    match has_own_command {
        true => args.extend([request.runbook.clone(), request.group.clone()]),
        false => args.extend(["run".to_owned(), request.group.clone(), request.runbook.clone()]),
    }
    if !request.to.is_empty() {
        args.extend(["--to".to_owned(), request.to.clone()]);
    }
    let mut pairs: Vec<(&str, &String, &String)> =
        request.inputs.iter().map(|(name, value)| ("--input", name, value)).collect();
    pairs.extend(request.overrides.iter().map(|(name, value)| ("--override", name, value)));
    pairs.sort();
    for (option, name, value) in pairs {
        args.extend([option.to_owned(), format!("{name}='{}'", value.replace('\'', r"'\''"))]);
    }
    args.push("--reason …".to_owned());
    if accepts {
        args.push("--accept-data-loss".to_owned());
    }
    args.join(" ")
}
