//! Renders a run's step names, prompts and reasons, filling in the results that earlier steps stored with `register`.
//!
//! These texts never affect control flow: a missing value is shown as unknown, and the run continues.

use std::collections::BTreeSet;

use baton_model::{
    expression::{self, ExpressionScope, StringTemplate},
    plan::{PlanDisplayText, PlanStep, StepOperation},
};
use serde_json::Value;

use super::scope;
use crate::{
    level::{FeatureLevel, GatedClusterFeature},
    state::{DETACH_REASON_BYTES_MAX, Run},
};

/// Renders the step's name and prompt when it starts. Values registered later do not change them.
pub(super) fn render_step_texts(run: &mut Run, step: &PlanStep) {
    let prompt = match &step.work {
        StepOperation::Confirm { text } | StepOperation::Approval { text } => Some(text),
        StepOperation::Act { .. }
        | StepOperation::Transfer { .. }
        | StepOperation::Rejoin { .. }
        | StepOperation::Detach { .. }
        | StepOperation::Rearm
        | StepOperation::ProveUnreachable { .. } => None,
    };
    let name = render_template(run, step, &step.name);
    let question = prompt.and_then(|text| render_template(run, step, text));
    if let Some(state) = run.steps.get_mut(&step.id).filter(|state| state.began.is_none()) {
        (state.name, state.question) = (name, question);
    }
}

/// Fills in the `${…}` expressions of a step's name or prompt. Returns `None` if `text` has none or cannot be parsed.
fn render_template(run: &Run, step: &PlanStep, text: &str) -> Option<String> {
    if !text.contains("${") {
        return None;
    }
    let template = StringTemplate::parse(text).ok()?;
    let has_expressions = template.expressions().next().is_some();
    let scope = if has_expressions { scope::step_scope(run, step) } else { ExpressionScope::new() };
    Some(normalize_text(&template.render_for_display(&scope)))
}

/// Renders the reason that a step gives for detaching a member, that is, for marking it unusable as a standby until it
/// rejoins.
pub(super) fn render_detach_reason(
    run: &Run,
    step: &PlanStep,
    sentence: &PlanDisplayText,
    level: FeatureLevel,
) -> Result<String, String> {
    if !sentence.deferred {
        return Ok(normalize_text(&sentence.text));
    }
    let scope = scope::step_scope(run, step);
    // If the template cannot be rendered, use its raw text as the reason. Below feature level 4 the step fails instead.
    // If that step moves the primary role, the run then halts and cannot continue.
    if level.has(GatedClusterFeature::StepTextValues) {
        let message = StringTemplate::parse(&sentence.text).map(|template| template.render_for_display(&scope));
        return Ok(normalize_text(&message.unwrap_or_else(|_| sentence.text.clone())));
    }
    let rendered = expression::render(&Value::String(sentence.text.clone()), &scope, &BTreeSet::new())
        .map_err(|error| format!("because: {error}"))?;
    Ok(match rendered.value {
        Value::String(text) => normalize_text(&text),
        other => normalize_text(&other.to_string()),
    })
}

/// Collapses the text to one line and truncates it to the state's limit.
fn normalize_text(text: &str) -> String {
    let mut text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if text.len() > DETACH_REASON_BYTES_MAX {
        text.truncate(text.floor_char_boundary(DETACH_REASON_BYTES_MAX - "…".len()));
        text.push('…');
    }
    text
}
