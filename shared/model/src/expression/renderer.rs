//! Renders the templates in many JSON values against one shared set of variables, such as a step's parameters for each
//! of its hosts.
//!
//! The variables may hold results from thousands of hosts, so they are converted to CEL values only once. Speed
//! matters, because every coordinator renders templates while it applies a Raft log entry.

use std::collections::{BTreeMap, BTreeSet};

use cel::Context;
use serde_json::Value;

use super::{Expression, ExpressionError, ExpressionScope, StringTemplate, base_context, value};

/// Renders templates in JSON values like [`super::render`], but caches parsed templates and converted variables between
/// calls.
pub struct TemplateRenderer<'a> {
    roots: SharedTemplateScope<'a>,
    /// Cache of parsed templates.
    templates: BTreeMap<String, StringTemplate>,
}

/// The variables that all rendered values share.
struct SharedTemplateScope<'a> {
    scope: &'a ExpressionScope,
    /// Holds the variables converted so far.
    context: Context<'static, 'static>,
    converted: BTreeSet<String>,
}

impl<'a> TemplateRenderer<'a> {
    pub fn new(scope: &'a ExpressionScope) -> Self {
        let roots = SharedTemplateScope { scope, context: base_context(), converted: BTreeSet::new() };
        Self { roots, templates: BTreeMap::new() }
    }

    /// Replaces `${…}` in every string of `value`. `own` holds per-call variables, which shadow the shared scope.
    pub fn render(&mut self, value: &Value, own: &ExpressionScope) -> Result<Value, ExpressionError> {
        Ok(match value {
            Value::String(text) if text.contains('$') => {
                if !self.templates.contains_key(text) {
                    self.templates.insert(text.clone(), StringTemplate::parse(text)?);
                }
                let roots = &mut self.roots;
                self.templates[text].evaluate_with(|expression| roots.value_of(expression, own))?
            }
            Value::Array(items) => {
                Value::Array(items.iter().map(|item| self.render(item, own)).collect::<Result<_, _>>()?)
            }
            Value::Object(fields) => Value::Object(
                fields
                    .iter()
                    .map(|(key, field)| Ok((key.clone(), self.render(field, own)?)))
                    .collect::<Result<_, ExpressionError>>()?,
            ),
            Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
        })
    }
}

impl SharedTemplateScope<'_> {
    fn value_of(&mut self, expression: &Expression, own: &ExpressionScope) -> Result<Value, ExpressionError> {
        if let Some(value) = self.try_evaluate_cached(expression, own) {
            return Ok(value);
        }
        // Evaluation with the cached variables failed. Evaluate again with the shared and per-call variables merged, to
        // get a descriptive error.
        let mut scope = self.scope.clone();
        scope.extend(own.iter().map(|(name, found)| (name.clone(), found.clone())));
        expression.evaluate(&scope)
    }

    fn try_evaluate_cached(&mut self, expression: &Expression, own: &ExpressionScope) -> Option<Value> {
        for name in expression.references() {
            if own.contains_key(&name) || self.converted.contains(&name) {
                continue;
            }
            let found = value::from_json(self.scope.get(&name)?);
            self.context.add_variable_from_value(name.clone(), found);
            self.converted.insert(name);
        }
        let mut context = self.context.new_inner_scope();
        for (name, found) in own {
            context.add_variable_from_value(name.clone(), value::from_json(found));
        }
        expression.evaluate_in(&context).ok()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::expression::render;

    fn scope(value: Value) -> ExpressionScope {
        value.as_object().expect("an object").clone().into_iter().collect()
    }

    #[test]
    fn cached_renderer_matches_uncached_rendering() {
        let shared = scope(json!({ "found": { "h1": { "rows": 1 }, "h2": { "rows": 2 } }, "vars": { "a": "$${x}" } }));
        let mut renderer = TemplateRenderer::new(&shared);
        let tree =
            json!({ "rows": "${found[host.name].rows}", "text": ["$${b} ${vars.a} on ${host.name}", 7, "plain"] });
        for name in ["h1", "h2", "h3"] {
            let own = scope(json!({ "host": { "name": name } }));
            let whole: ExpressionScope = shared.clone().into_iter().chain(own.clone()).collect();
            let alone = render(&tree, &whole, &BTreeSet::new()).map(|rendered| rendered.value);
            assert_eq!(renderer.render(&tree, &own), alone, "{name}");
            assert_eq!(alone.is_ok(), name != "h3");
        }
        assert_eq!((renderer.roots.converted.len(), renderer.templates.len()), (2, 2));
        for wrong in ["${nobody.there}", "${found.h1 + 1}", "${"] {
            let alone = render(&json!(wrong), &shared, &BTreeSet::new()).map(|rendered| rendered.value);
            assert_eq!(renderer.render(&json!(wrong), &ExpressionScope::new()), alone, "{wrong}");
        }
    }
}
