//! Describes a step's expressions in words. Expanded expressions run to hundreds of characters, so only JSON
//! output shows them.

use std::collections::BTreeSet;

use baton_encoding::join_truncated;
use baton_model::{
    expression::{Expression, StringTemplate},
    plan::{PlanStep, StepCondition},
};
use serde_json::Value;

const NAMES_MAX: usize = 4;
/// A single comparison of at most this length, such as `output == 'ready'`, is clearer than any words for it.
const QUOTED_CHARS_MAX: usize = 40;

/// Conditions on one variable, written `_`, and what is known about the variable if the condition is false.
const SIMPLE_CONDITIONS: [(&str, &str); 8] = [
    ("_", "is false"),
    ("!_", "is true"),
    ("has(_)", "is not set"),
    ("!has(_)", "is set"),
    ("_ != null", "has no value"),
    ("_ == null", "has a value"),
    ("_ != ''", "is empty"),
    ("size(_) > 0", "is empty"),
];

/// Says why a step whose condition is false does not run.
pub(super) fn describe_false(source: &str) -> String {
    // A newer coordinator may accept an expression that this version cannot parse.
    let paths = Expression::parse(source).map(|expression| expression.paths()).unwrap_or_default();
    let simple = paths.iter().map(|path| path.join(".")).find_map(|name| {
        let (_, state) = SIMPLE_CONDITIONS.iter().find(|(form, _)| form.replace('_', &name) == source.trim())?;
        Some(format!("{name} {state}"))
    });
    let on = name_variables(" on", &paths);
    format!("does not apply ({})", simple.unwrap_or_else(|| format!("its condition{on} is false")))
}

/// Names the `earlier` steps whose results a condition reads during the run.
pub(super) fn describe_deferred<'a>(source: &str, earlier: impl Iterator<Item = &'a PlanStep>) -> String {
    let variables = Expression::parse(source).map(|expression| expression.references()).unwrap_or_default();
    let read = earlier.filter(|step| step.register.as_ref().is_some_and(|name| variables.contains(name)));
    let ids =
        Vec::from_iter(read.filter(|step| !matches!(step.condition, StepCondition::Never(_))).map(|step| &step.id));
    let steps = match ids[..] {
        [] => "earlier steps".to_owned(),
        [id] => format!("step {id}"),
        _ => format!("steps {}", join_truncated(ids, NAMES_MAX)),
    };
    format!("may be skipped, depending on the results of {steps}")
}

fn name_variables<'a>(preposition: &str, paths: impl IntoIterator<Item = &'a Vec<String>>) -> String {
    let names = BTreeSet::from_iter(paths.into_iter().map(|path| path[..path.len().min(2)].join(".")));
    if names.is_empty() { String::new() } else { format!("{preposition} {}", join_truncated(names, NAMES_MAX)) }
}

fn is_compound(source: &str) -> bool {
    source.len() > QUOTED_CHARS_MAX || ["&&", "||", "?"].iter().any(|operator| source.contains(operator))
}

/// Replaces the `expect` expression that an agent's `message` quotes.
pub(super) fn describe_expectation(message: &str, params: &Value) -> String {
    let quoted = [&params["expect"], &params["unless"]["expect"]].into_iter().filter_map(Value::as_str).map(str::trim);
    let compound = quoted.filter(|source| is_compound(source));
    compound.fold(message.to_owned(), |message, source| message.replace(source, "the step's condition"))
}

/// Replaces the expressions in parameters that are evaluated during the run by the names of what they read.
pub(super) fn describe_templates(params: &Value) -> Value {
    match params {
        Value::String(text) => {
            let Ok(template) = StringTemplate::parse(text) else { return params.clone() };
            let compound = template.expressions().filter(|expression| is_compound(expression.source()));
            let replace = |text: String, expression: &Expression| {
                text.replace(expression.source(), &format!("computed{}", name_variables(" from", &expression.paths())))
            };
            compound.fold(text.clone(), replace).into()
        }
        Value::Array(items) => items.iter().map(describe_templates).collect(),
        Value::Object(fields) => fields.iter().map(|(key, own)| (key.clone(), describe_templates(own))).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => params.clone(),
    }
}
