//! Checks a request against the runbook's `require` rules, and a plan against the built-in rule that the primary never
//! rejoins as a standby. Errors include the rule's message and the observed values.

use baton_model::{
    expression::{Expression, ExpressionScope, render},
    outcome::Fault,
    plan::{ExecutionPlan, StepCondition, StepFailurePolicy, StepOperation},
    runbook::{Runbook, RunbookPrecondition},
};
use serde_json::Value;

use crate::request::PlanRequest;

/// Maximum length of a value shown in an error.
const VALUE_CHARS_MAX: usize = 120;

/// Returns the rule's message if the rule is violated.
pub(crate) fn violation(rule: &RunbookPrecondition, scope: &ExpressionScope) -> Option<String> {
    match Expression::parse(&rule.expect).and_then(|expression| expression.holds(scope)) {
        Ok(true) => None,
        Ok(false) => Some(violation_message(rule, scope)),
        Err(error) => Some(format!("cannot evaluate the rule on line {}: {error}", rule.line)),
    }
}

/// Checks the `require` rules and reports all violations at once.
pub(crate) fn check_requirements(
    runbook: &Runbook,
    request: &PlanRequest,
    scope: &ExpressionScope,
) -> Result<(), Fault> {
    let mut scope = scope.clone();
    if let Some(members) = scope.get("group").and_then(|group| group.get("members")).cloned() {
        scope.insert("members".to_owned(), members);
    }
    let rules = runbook.require.iter().filter(|rule| !is_overridden(rule, request));
    let failing: Vec<(&RunbookPrecondition, String)> =
        rules.filter_map(|rule| Some((rule, violation(rule, &scope)?))).collect();
    if failing.is_empty() {
        return Ok(());
    }
    let messages: Vec<String> =
        failing.iter().map(|(rule, reason)| format!("{reason} ({})", format_with_values(rule, &scope))).collect();
    let guards: Vec<&str> = failing.iter().filter_map(|(rule, _)| rule.guard.as_deref()).collect();
    Err(Fault::new(
        btn::REQUIREMENTS_NOT_MET,
        format!("runbook {} cannot start; its requirements are not met: {}.", runbook.name, messages.join("; ")),
        match guards.len() == failing.len() {
            true => format!("Change the request, or {}.", override_hint(&guards)),
            false => "Change the request; this cannot be overridden.".to_owned(),
        },
    ))
}

/// Rejects a plan that rejoins the primary as a standby. The run would halt at that step, and earlier steps might
/// already have overwritten the primary's data.
pub(crate) fn check_primary_not_rejoined(plan: &ExecutionPlan) -> Result<(), Fault> {
    let mut primary = Some(&plan.old);
    for step in plan.steps() {
        match (&step.work, &step.condition) {
            (StepOperation::Transfer { .. }, StepCondition::Always) => primary = plan.new.as_ref(),
            // This role transfer depends on a run-time condition, so the primary is unknown from here on and later
            // steps cannot be checked.
            (StepOperation::Transfer { .. }, StepCondition::Deferred(_)) => return Ok(()),
            (StepOperation::Rejoin { member }, StepCondition::Always)
                if step.on_failure != StepFailurePolicy::Continue && primary == Some(member) =>
            {
                return Err(Fault::new(
                    btn::REQUIREMENTS_NOT_MET,
                    format!(
                        "runbook {} cannot start: step {} would rejoin {member} as a standby while {member} is primary.",
                        plan.runbook, step.id
                    ),
                    "Choose another member.",
                ));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Whether the operator has overridden the rule for this run.
pub(crate) fn is_overridden(rule: &RunbookPrecondition, request: &PlanRequest) -> bool {
    rule.guard.as_ref().is_some_and(|guard| request.overrides.contains_key(guard))
}

/// Formats a hint such as `override with --override a=REASON --override b=REASON`.
pub(crate) fn override_hint(guards: &[&str]) -> String {
    let mut named: Vec<String> = guards.iter().map(|guard| format!("--override {guard}=REASON")).collect();
    named.sort();
    named.dedup();
    format!("override with {}", named.join(" "))
}

/// Renders the message of a violated rule. Falls back to the rule's expression if the message cannot be evaluated, for
/// example when a member has no site.
fn violation_message(rule: &RunbookPrecondition, scope: &ExpressionScope) -> String {
    match render(&Value::String(rule.because.clone()), scope, &Default::default()) {
        Ok(rendered) => match rendered.value {
            Value::String(text) => text,
            other => other.to_string(),
        },
        Err(_) => format!("condition not met: {}", format_with_values(rule, scope)),
    }
}

/// Formats a rule with its observed values, such as `hosts[s].site == new.site; new.site is "east"`.
fn format_with_values(rule: &RunbookPrecondition, scope: &ExpressionScope) -> String {
    let Ok(expression) = Expression::parse(&rule.expect) else { return rule.expect.clone() };
    // Do not print the values of top-level variables, because they hold the whole group or all of its hosts.
    let paths = expression.paths().into_iter().filter(|path| path.len() > 1);
    let values: Vec<String> = paths
        .filter_map(|path| {
            let path = path.join(".");
            let value = Expression::parse(&path).ok()?.evaluate(scope).ok()?.to_string();
            let short: String = value.chars().take(VALUE_CHARS_MAX).collect();
            let more = if short.len() < value.len() { "…" } else { "" };
            Some(format!("{path} is {short}{more}"))
        })
        .collect();
    if values.is_empty() { rule.expect.clone() } else { format!("{}; {}", rule.expect, values.join(", ")) }
}
