//! The steps of a plan, with what each would change on its hosts.

use std::collections::{BTreeSet, HashMap};

use baton_model::{
    ids::{HostName, StepId},
    outcome::DryRunObservation,
    plan::{
        ExecutionPlan, PlanDisplayText, PlanStep, PlannedTask, StepCondition, StepFailurePolicy, StepOperation,
        UnreachableHostPolicy,
    },
    view::{PlanView, TaskDryRunResult},
};
use maud::{Markup, html};

use crate::status::{Icon, Status, Tone};

const EXPANDED_HOSTS_MAX: usize = 12;

pub fn render(view: &PlanView) -> Markup {
    let plan = &view.plan;
    let observed: HashMap<_, _> = view.observations.iter().map(|task| ((&task.step, &task.host), task)).collect();
    let overwriting: BTreeSet<_> = plan.overwritten_data().into_iter().map(|data| &data.step.id).collect();
    html! {
        section.card {
            header { h2 { "Steps of " (plan.group) } span.count { (plan.steps().count()) } }
            ol.plan-steps {
                @for stage in &plan.stages {
                    @for step in &stage.steps {
                        li.transfer[matches!(step.work, StepOperation::Transfer { .. })] {
                            span.muted { (step.id) }
                            div {
                                div.title {
                                    h3 { (step.name) }
                                    @if overwriting.contains(&step.id) { (Status::critical("OVERWRITES DATA").badge()) }
                                    small { (format_step_notes(step, plan)) }
                                }
                                (render_condition(step))
                                @if !matches!(step.condition, StepCondition::Never(_)) {
                                    (render_step_work(step, stage.precheck, &observed, plan))
                                }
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
    if step.on_failure == StepFailurePolicy::Rollback && plan.is_before_transfer(step) {
        remarks.push("rolls back on failure".to_owned());
    }
    remarks.join(", ")
}

fn render_condition(step: &PlanStep) -> Markup {
    html! {
        @match &step.condition {
            StepCondition::Always => {}
            StepCondition::Never(reason) => {
                p.muted { (Icon::Skipped) " skipped: does not apply (" (reason) " is false)" }
            }
            StepCondition::Deferred(when) => { p.muted { "only if " (when) " (depends on earlier steps)" } }
        }
        @if let Some(refusal) = &step.refusal {
            p.muted { "The run cannot start unless this check passes: " (refusal.remedy) }
        }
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
        StepOperation::Act { tasks } => {
            // Hosts with the same result share a line.
            let mut results: Vec<(Markup, Vec<&str>)> = Vec::new();
            for task in tasks {
                let result = render_task(step, task, observed.get(&(&step.id, &task.host)).copied(), is_precheck);
                match results.iter_mut().find(|(known, _)| known.0 == result.0) {
                    Some((_, hosts)) => hosts.push(task.host.as_str()),
                    None => results.push((result, vec![task.host.as_str()])),
                }
            }
            html! {
                @for (result, hosts) in results {
                    div.result {
                        @if hosts.len() <= EXPANDED_HOSTS_MAX { span { (hosts.join(", ")) } }
                        @else { details { summary { (hosts.len()) " hosts" } (hosts.join(", ")) } }
                        div { (result) }
                    }
                }
            }
        }
        StepOperation::Transfer { detach_old, because } => {
            let new = plan.new.as_ref().map_or("the target", |new| new.as_str());
            html! {
                p { "Point of no return: " (new) " becomes primary, in epoch " (plan.epoch.0 + 1) }
                @if *detach_old { p { (format_detach(plan, plan.old.as_str(), because.as_ref())) } }
            }
        }
        StepOperation::Detach { member, because } => {
            html! { p.toned.warn { (format_detach(plan, member.as_str(), Some(because))) } }
        }
        StepOperation::Rejoin { member } => html! { p { (member) " is marked as a healthy standby again" } },
        StepOperation::Rearm => html! { p { "automatic failover is re-armed" } },
        StepOperation::ProveUnreachable { endpoints, from, .. } => html! {
            p {
                "at least " (from) " coordinators must confirm that these endpoints are unreachable: " (endpoints.join(", "))
            }
        },
        StepOperation::Confirm { text } => html! { p.toned.warn { "requires confirmation: " (text) } },
        StepOperation::Approval { text } => html! { p.toned.warn { "requires approval by a second person: " (text) } },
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
        _ if task.deferred => (Status::pending("Pending"), "depends on the results of earlier steps".to_owned(), None),
        _ if fault.is_some() => (Status::critical("Failed"), "could not be checked".to_owned(), None),
        None => (Status::pending("Pending"), "not checked".to_owned(), None),
        Some(None) => (Status::unknown("Unknown"), "no response".to_owned(), None),
        Some(Some(DryRunObservation::InPlace { note })) if note.is_empty() => {
            (Status::ok("In place"), "nothing to do".to_owned(), None)
        }
        Some(Some(DryRunObservation::InPlace { note })) => {
            (Status::ok("In place"), format!("nothing to do: {note}"), None)
        }
        Some(Some(DryRunObservation::CannotTell { why: reason })) => {
            (Status::unknown("Unknown"), format!("cannot determine: {reason}"), None)
        }
        Some(Some(DryRunObservation::Differs { change })) => {
            let (icon, text) = match (is_precheck, task.spec().is_read_only()) {
                (true, _) => (Status::critical("Failed"), "check fails now"),
                (false, true) if step.on_failure == StepFailurePolicy::Continue => {
                    (Status::pending("Pending"), "condition not met yet; the run continues even if it stays unmet")
                }
                (false, true) => {
                    (Status::pending("Pending"), "condition not met yet; the run waits or halts here if it stays unmet")
                }
                (false, false) => (Status::new(Tone::Info, Icon::Change, "Change"), "would change"),
            };
            (icon, text.to_owned(), Some(change.trim_end()))
        }
    };
    html! {
        p {
            (icon.symbol()) " "
            span {
                span.muted { (task.action) ": " } (text) @if let Some(fault) = fault.filter(|_| !task.deferred) {
                    ": " (fault.message) " " (fault.remedy)
                }
            }
        }
        @if let Some(change) = change {
            pre.diff {
                @for line in change.lines() { span.ok[line.starts_with('+')].crit[line.starts_with('-')] { (line) } }
            }
        }
    }
}
