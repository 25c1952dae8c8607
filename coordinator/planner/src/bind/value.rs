//! Evaluates a step's expressions at planning time if all values are known, and otherwise defers them until the step
//! starts.

use std::collections::BTreeSet;

use baton_model::{
    expression::{ExpressionError, ExpressionScope, RenderedTemplateValue, escape_quoted_values, render},
    plan::PlanDisplayText,
    runbook::{StepDefinition, collect_strings, expressions_of},
};
use serde_json::Value;

use super::{RunbookStepResolver, StepResolutionError};

impl RunbookStepResolver<'_> {
    pub(super) fn render(
        &self,
        step: &StepDefinition,
        value: &Value,
    ) -> Result<RenderedTemplateValue, StepResolutionError> {
        render(value, &self.scope, &self.deferred).map_err(|error| StepResolutionError::unresolved(step, &error))
    }

    /// Evaluates a value that is required at planning time. Returns `None` only during validation, if the value depends
    /// on an input that is not supplied yet.
    pub(super) fn evaluate_now(
        &self,
        step: &StepDefinition,
        value: &Value,
        field: &str,
    ) -> Result<Option<Value>, StepResolutionError> {
        let rendered = self.render(step, value)?;
        if !rendered.deferred {
            return Ok(Some(rendered.value));
        }
        match self.registered_reference(value) {
            None => Ok(None),
            Some(name) => {
                let field = format!("{field} uses {name}, which is only known at run time");
                Err(StepResolutionError::in_step(step, field, name))
            }
        }
    }

    /// If the value uses a `register` variable (a step's saved result), returns the name of that variable.
    pub(super) fn registered_reference(&self, value: &Value) -> Option<&str> {
        let mut texts = Vec::new();
        collect_strings(value, &mut texts);
        let expressions = texts.into_iter().flat_map(expressions_of);
        let roots: BTreeSet<String> = expressions.flat_map(|expression| expression.references()).collect();
        self.registered.keys().find(|name| roots.contains(*name)).map(String::as_str)
    }

    /// Returns an error if an expression reads a field that an earlier step's saved result cannot have. This is
    /// detectable only if that step runs on several hosts. Its result is then a map keyed by host name, so the field
    /// must be one of those names.
    pub(crate) fn check_registered_fields(&self, step: &StepDefinition) -> Option<StepResolutionError> {
        if self.registered.values().all(|hosts| hosts.len() < 2) {
            return None;
        }
        let paths = step.expressions().into_iter().flat_map(|expression| expression.required_paths());
        paths.filter(|path| path.len() > 1).find_map(|path| {
            let (name, field) = (&path[0], &path[1]);
            let hosts = self.registered.get(name).filter(|hosts| hosts.len() > 1)?;
            if hosts.iter().any(|host| host.as_str() == field) {
                return None;
            }
            let message = format!(
                "{name} is registered by {} hosts, so it is keyed by host name and has no field {field}",
                hosts.len()
            );
            let (line, subject) = (step.line, path.join("."));
            let remedy = Some("use NAME[host.name], or register the value on a single host");
            Some(StepResolutionError::Step { line, name: step.name.clone(), message, subject, remedy })
        })
    }

    /// Substitutes the values known at planning time into `text`. The remaining expressions in the returned template
    /// are evaluated when the step starts.
    pub(super) fn template(&self, step: &StepDefinition, text: &str) -> Result<String, StepResolutionError> {
        self.render_text(step, text).map(PlanDisplayText::into_template)
    }

    pub(super) fn render_text(
        &self,
        step: &StepDefinition,
        text: &str,
    ) -> Result<PlanDisplayText, StepResolutionError> {
        let rendered = self.render(step, &Value::String(text.to_owned()))?;
        Ok(PlanDisplayText { text: value_to_string(rendered.value), deferred: rendered.deferred })
    }
}

pub(super) fn value_to_string(value: Value) -> String {
    match value {
        Value::String(text) => text,
        other => other.to_string(),
    }
}

/// Escapes the values that are substituted into the `expect` and `stopped` parameters of an action or probe. These
/// parameters are themselves expressions, so an unescaped value could break out of the string literal that it is
/// inserted into.
pub(crate) fn render_expectations(
    params: &Value,
    scope: &ExpressionScope,
    deferred: &BTreeSet<String>,
) -> Result<Value, ExpressionError> {
    let mut params = params.clone();
    for pointer in ["/expect", "/sql/expect", "/unless/expect", "/command/stopped"] {
        if let Some(Value::String(text)) = params.pointer_mut(pointer) {
            *text = escape_quoted_values(text, scope, deferred)?;
        }
    }
    Ok(params)
}
