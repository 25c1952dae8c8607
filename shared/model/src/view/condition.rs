//! Describes a step's `when` condition in words. Expanded expressions run to hundreds of characters, so only JSON
//! output shows them.

use std::collections::BTreeSet;

use baton_encoding::join_truncated;

use crate::{
    expression::Expression,
    plan::{PlanStep, StepCondition},
};

const NAMES_MAX: usize = 4;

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
    let names = BTreeSet::from_iter(paths.iter().map(|path| path[..path.len().min(2)].join(".")));
    let on = if names.is_empty() { String::new() } else { format!(" on {}", join_truncated(names, NAMES_MAX)) };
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
