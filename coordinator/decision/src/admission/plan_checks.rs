//! Checks between showing a plan and starting its run: the operator's acceptance of data loss, steps that would fail
//! now, and changes since the plan was shown.
//!
//! This module is pure: it queries no hosts and sends nothing.

use std::collections::{BTreeMap, HashMap};

use baton_engine::apply::check_data_loss_accepted;
use baton_model::{
    data_loss::{DataLossAcceptance, DataLossEstimate},
    expression::Expression,
    ids::{HostName, MemberName, StepId},
    outcome::Fault,
    plan::{ExecutionPlan, PlanStep, StepCondition},
    runbook::{collect_strings, expressions_of},
};
use baton_status::view::{DryRunFailure, TaskDryRunResult};
use serde_json::Value;

/// Checks that the operator has accepted the possible data loss. The acceptance covers only the estimate that the
/// operator was shown, so the check fails if the estimate has worsened since.
pub fn check_data_loss_acceptance(
    plan: &ExecutionPlan,
    estimate: &DataLossEstimate,
    typed: &str,
    shown: &[u8],
) -> Result<DataLossAcceptance, Fault> {
    let confirmation = Some(typed).filter(|typed| !typed.is_empty());
    check_data_loss_accepted(plan, confirmation).map_err(|refused| {
        let ExecutionPlan { group, runbook, .. } = plan;
        let remedy = format!(
            "Review the data-loss estimate (\"baton plan {group} {runbook}\"), then pass --accept-data-loss={group}."
        );
        let message = match confirmation {
            None => format!("{}: {}.", refused.message.trim_end_matches('.'), estimate.verdict()),
            Some(_) => refused.message,
        };
        Fault::new(&refused.code, message, remedy)
    })?;
    let worse = match serde_json::from_slice::<DataLossEstimate>(shown) {
        Ok(shown) => estimate.worse_than(&shown),
        Err(_) => vec!["the data-loss estimate that you were shown cannot be parsed".to_owned()],
    };
    if !worse.is_empty() {
        let message = format!(
            "the data-loss estimate has worsened since it was shown: {}. Current estimate: {}.",
            worse.join("; "),
            estimate.verdict()
        );
        return Err(Fault::new(btn::DATA_LOSS_INCREASED, message, "Review the new estimate and decide again."));
    }
    Ok(DataLossAcceptance { typed: typed.to_owned(), bill: estimate.clone() })
}

/// Builds a map from step id to step. A plan may have thousands of steps, so a linear search would be slow.
fn steps_by_id(plan: &ExecutionPlan) -> HashMap<&StepId, &PlanStep> {
    plan.steps().map(|step| (&step.id, step)).collect()
}

/// Warnings for inputs that contain literal quotes, invisible characters, or a Windows line ending.
fn stray_character_warnings(inputs: &BTreeMap<String, Value>) -> impl Iterator<Item = String> {
    let texts = inputs.iter().flat_map(|(name, value)| {
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        items.iter().filter_map(move |item| Some((name, item.as_str()?)))
    });
    texts.filter_map(|(name, text)| {
        let remedy = if text.ends_with('\r') {
            r"\r is a Windows line ending: save the calling script with this system's line endings".to_owned()
        } else {
            baton_encoding::find_stray_character(text).and_then(baton_encoding::remedy)?
        };
        Some(format!("input {name} is literally {text:?}: {remedy}"))
    })
}

/// Warnings to show the operator before the start.
pub fn warnings(plan: &ExecutionPlan, observations: &[TaskDryRunResult]) -> Vec<String> {
    let failures = DryRunFailure::list(plan, observations);
    stray_character_warnings(&plan.inputs).chain(failures.iter().map(DryRunFailure::warning)).collect()
}

/// Builds the error for a plan that has changed since it was shown to the operator. `shown` is `None` if the earlier
/// plan cannot be decoded.
pub fn out_of_date(shown: Option<&ExecutionPlan>, now: &ExecutionPlan) -> Fault {
    let difference = shown
        .map_or_else(|| "the plan that you were shown cannot be parsed".to_owned(), |shown| difference(shown, now));
    let remedy = format!("Run \"baton plan {} {}\" again and start the new plan.", now.group, now.runbook);
    Fault::new(btn::PLAN_OUTDATED, format!("the plan is out of date: {difference}."), remedy)
}

/// Describes how a fresh plan differs from the scheduled one. `None` if they are equivalent. Elapsed time and changes
/// that do not affect the plan are ignored.
pub fn scheduled_plan_difference(shown: &ExecutionPlan, now: &ExecutionPlan) -> Option<String> {
    let normalize = |plan: &ExecutionPlan| {
        let mut plan = ExecutionPlan {
            epoch: now.epoch,
            group_revision: now.group_revision,
            runbook_digest: now.runbook_digest.clone(),
            ..plan.clone()
        };
        let steps = plan.stages.iter_mut().flat_map(|stage| &mut stage.steps);
        steps.filter_map(|step| step.window.as_mut()).for_each(|window| window.openings.clear());
        plan
    };
    let (shown, now) = (normalize(shown), normalize(now));
    let summary = |plan: &ExecutionPlan| (plan.kind, plan.old.clone(), plan.new.clone(), plan.inputs.clone());
    if summary(&shown) != summary(&now) || shown.stages != now.stages {
        return Some(difference(&shown, &now));
    }
    let before = deferred_values(&shown);
    let changed = deferred_values(&now).into_iter().find(|(path, value)| before.get(path) != Some(value));
    changed.map(|(path, _)| format!("the value of {} has changed", path.join(".")))
}

/// Returns the group's values that steps read at run time and not at planning time. They are stored in the plan's
/// variables, not in its steps. Comparing only the steps of two plans would therefore miss a change to them.
fn deferred_values(plan: &ExecutionPlan) -> BTreeMap<Vec<String>, Value> {
    let mut read = BTreeMap::new();
    let mut note = |host: Option<&HostName>, expression: &Expression| {
        for mut path in expression.paths() {
            // Within a task, `host` refers to the task's own host.
            if let Some(host) = host.filter(|_| path.first().is_some_and(|root| root == "host")) {
                path[0] = "hosts".to_owned();
                path.insert(1, host.to_string());
            }
            let Some((root, keys)) = path.split_first() else { continue };
            let value = keys.iter().fold(plan.scope.get(root), |value, key| value?.get(key.as_str()));
            let value = value.cloned().unwrap_or_default();
            read.insert(path, value);
        }
    };
    for step in plan.steps() {
        if let StepCondition::Deferred(text) = &step.condition {
            Expression::parse(text).iter().for_each(|expression| note(None, expression));
        }
        for task in step.tasks().iter().chain(&step.undo).filter(|task| task.deferred) {
            let mut texts = Vec::new();
            collect_strings(&task.params, &mut texts);
            texts.into_iter().flat_map(expressions_of).for_each(|expression| note(Some(&task.host), &expression));
        }
    }
    read
}

/// Describes for an operator how the new plan differs from the one that was shown.
pub fn difference(shown: &ExecutionPlan, now: &ExecutionPlan) -> String {
    let mut parts = Vec::new();
    if shown.epoch != now.epoch || shown.old != now.old {
        parts.push(format!(
            "planned when {} was primary in epoch {}, but now {} is primary in epoch {}",
            shown.old, shown.epoch, now.old, now.epoch
        ));
    }
    if shown.group_revision != now.group_revision {
        parts.push(format!(
            "planned at revision {} of group {}, now {}",
            shown.group_revision, now.group, now.group_revision
        ));
    }
    if shown.runbook_digest != now.runbook_digest {
        parts.push(format!(
            "planned from runbook {} with digest {}, now {}",
            now.runbook,
            shown.runbook_digest.short(),
            now.runbook_digest.short()
        ));
    }
    if shown.new != now.new {
        let name_of = |member: &Option<MemberName>| member.as_ref().map_or("none".to_owned(), ToString::to_string);
        parts.push(format!("the target was {}, now {}", name_of(&shown.new), name_of(&now.new)));
    }
    if shown.inputs != now.inputs {
        parts.push("the inputs differ".to_owned());
    }
    if shown.stages != now.stages {
        let before = steps_by_id(shown);
        let changed: Vec<&str> = now
            .steps()
            .filter(|step| before.get(&step.id) != Some(step))
            .map(|step| step.id.0.as_str())
            .take(5)
            .collect();
        parts.push(format!("steps differ: {}", changed.join(", ")));
    }
    if parts.is_empty() { "its digest differs".to_owned() } else { parts.join("; ") }
}

#[cfg(test)]
mod tests {
    use baton_model::plan::StepOperation;
    use serde_json::json;

    use super::*;
    use crate::fixtures::{UNFENCED, planned};

    #[test]
    fn scheduled_plan_comparison_ignores_epoch_and_elapsed_time() {
        let step = |name: &str, keys: &str| {
            format!(
                "steps:\n  - {{ on: new.database, service.start: {{ name: {name} }}{keys} }}\n  - role.transfer: {{}}\n"
            )
        };
        let (_, shown) = planned(UNFENCED, &step("db", ", window: noon"));
        let mut later = shown.clone();
        (later.epoch.0, later.group_revision) = (7, 9);
        let window = later.stages[0].steps[0].window.as_mut().expect("the step has a maintenance window");
        window.openings.remove(0);
        assert_eq!(scheduled_plan_difference(&shown, &later), None);
        assert!(
            out_of_date(Some(&shown), &later).message.contains("in epoch 7"),
            "an immediate start treats it as a different plan"
        );
        let (_, other) = planned(UNFENCED, &step("web", ", window: noon"));
        assert_eq!(scheduled_plan_difference(&shown, &other).as_deref(), Some("steps differ: 1"));
        later.old = "b".parse().expect("a name");
        assert!(
            scheduled_plan_difference(&shown, &later)
                .is_some_and(|reason| reason.starts_with("planned when a was primary"))
        );
    }

    #[test]
    fn scheduled_plan_counts_as_changed_if_variable_it_uses_changes() {
        let (_, mut shown) =
            planned(UNFENCED, "steps:\n  - { on: new.database, service.start: { name: db } }\n  - role.transfer: {}\n");
        let StepOperation::Act { tasks } = &mut shown.stages[0].steps[0].work else {
            panic!("the step must have tasks")
        };
        tasks[0].deferred = true;
        tasks[0].params = json!({ "name": "${found + vars.unit}" });
        let unlike = |unit: &str, other: u8| {
            let with = |vars: Value| {
                let mut plan = shown.clone();
                plan.scope.insert("vars".to_owned(), vars);
                plan
            };
            scheduled_plan_difference(
                &with(json!({ "unit": "db", "other": 1 })),
                &with(json!({ "unit": unit, "other": other })),
            )
        };
        assert_eq!(unlike("db", 2), None);
        assert_eq!(unlike("web", 1).as_deref(), Some("the value of vars.unit has changed"));
    }

    #[test]
    fn input_with_stray_characters_produces_warning() {
        let inputs =
            [("from", json!("“db1”")), ("why", json!("l’hiver")), ("n", json!(1)), ("path", json!("/a\u{a0}"))];
        let inputs = inputs.map(|(name, value)| (name.to_owned(), value)).into();
        let warnings: Vec<String> = stray_character_warnings(&inputs).collect();
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].starts_with("input from is literally \"“db1”\": “ is a typographic quote"), "{warnings:?}");
        assert!(warnings[1].contains("a no-break space"), "{warnings:?}");
        let inputs = [("hosts", json!(["db1", "“db2”"])), ("to", json!("db1\r")), ("two", json!("a\r\nb"))];
        let inputs = inputs.map(|(name, value)| (name.to_owned(), value)).into();
        let warnings: Vec<String> = stray_character_warnings(&inputs).collect();
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(
            warnings[0].starts_with("input hosts is literally \"“db2”\"")
                && warnings[1].contains("a Windows line ending"),
            "{warnings:?}"
        );
    }
}
