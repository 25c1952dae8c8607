//! Lists the values that an expression may have during a run, so that a policy allows those and no others.

use std::collections::BTreeSet;

use baton_model::{
    expression::{Expression, ExpressionForm, ExpressionScope},
    policy::pattern,
};
use serde_json::Value;

use super::placeholder::{self, has_placeholder};

/// Beyond this many combinations, a value counts as entirely unknown.
const COMBINATIONS_MAX: usize = 256;

pub(super) struct PossibleValues<'a> {
    pub(super) scope: &'a ExpressionScope,
    pub(super) is_unknown: &'a dyn Fn(&Expression) -> bool,
}

impl PossibleValues<'_> {
    /// Returns at least one value. Several texts become one placeholder, which keeps a policy short.
    pub(super) fn list(&self, expression: &Expression) -> Vec<Value> {
        let values = self.list_by_form(expression).filter(|values| !values.is_empty());
        match values {
            Some(values) if values.len() > 1 && values.iter().all(|value| as_text(value).is_some()) => {
                vec![join_texts(expression, &values).into()]
            }
            Some(values) => values,
            None => vec![placeholder::any_word(expression.source()).into()],
        }
    }

    /// Like [`Self::list`], for an expression within a text.
    pub(super) fn text(&self, expression: &Expression) -> String {
        join_texts(expression, &self.list(expression))
    }

    fn list_by_form(&self, expression: &Expression) -> Option<Vec<Value>> {
        if !(self.is_unknown)(expression) {
            // A part that fails would halt the run, so it has no value.
            return Some(expression.evaluate(self.scope).into_iter().collect());
        }
        match expression.form() {
            ExpressionForm::Conditional { condition, then, otherwise, then_matches } => {
                let holds = if (self.is_unknown)(&condition) { None } else { condition.holds(self.scope).ok() };
                let whole = then_matches.as_deref().and_then(|regex| regex.strip_prefix('^')?.strip_suffix('$'));
                let branch = |branch: &Expression| {
                    self.list_by_form(branch).unwrap_or_else(|| vec![placeholder::any_word(branch.source()).into()])
                };

                let mut values = match whole {
                    _ if holds == Some(false) => Vec::new(),
                    Some(regex) if holds.is_none() => vec![placeholder::with_hole(then.source(), regex).into()],
                    _ => branch(&then),
                };
                if holds != Some(true) {
                    values.extend(branch(&otherwise));
                }
                Some(values)
            }
            ExpressionForm::Sum(left, right) => {
                let pairs = combine(vec![self.list(&left), self.list(&right)])?;
                pairs.iter().map(|pair| add(&pair[0], &pair[1])).collect()
            }
            ExpressionForm::List(elements) => {
                let lists = combine(elements.iter().map(|element| self.list(element)).collect())?;
                Some(lists.into_iter().map(Value::Array).collect())
            }
            ExpressionForm::Map(entries) => {
                let key = |(key, _): &(Expression, Expression)| as_text(&key.evaluate(self.scope).ok()?);
                let keys: Vec<String> = entries.iter().map(key).collect::<Option<_>>()?;
                let rows = combine(entries.iter().map(|(_, value)| self.list(value)).collect())?;
                Some(rows.into_iter().map(|row| keys.iter().cloned().zip(row).collect()).collect())
            }
            ExpressionForm::Mapped { variable, element } => {
                let variable = BTreeSet::from([variable]);
                let is_unknown = |one: &Expression| one.reads(&variable) || (self.is_unknown)(one);
                match (PossibleValues { scope: self.scope, is_unknown: &is_unknown }).list(&element).as_slice() {
                    [Value::String(text)] => Some(vec![vec![repeat(text)].into()]),
                    _ => None,
                }
            }
            ExpressionForm::Other => None,
        }
    }
}

/// Returns every way to choose one value from each list, unless there are too many.
pub(super) fn combine(choices: Vec<Vec<Value>>) -> Option<Vec<Vec<Value>>> {
    let mut rows = vec![Vec::new()];
    for values in choices {
        if rows.len() * values.len() > COMBINATIONS_MAX {
            return None;
        }
        let Some((last, others)) = values.split_last() else { return Some(Vec::new()) };
        let mut longer = Vec::new();
        for mut row in rows {
            longer.extend(others.iter().map(|value| [row.as_slice(), std::slice::from_ref(value)].concat()));
            row.push(last.clone());
            longer.push(row);
        }
        rows = longer;
    }
    Some(rows)
}

fn add(left: &Value, right: &Value) -> Option<Value> {
    // Next to a list, a placeholder stands for a list.
    let as_list = |value: &Value| match value {
        Value::Array(items) => Some(items.clone()),
        Value::String(text) if has_placeholder(text) => Some(vec![repeat(text)]),
        _ => None,
    };
    match (left, right) {
        (Value::String(left), Value::String(right)) => Some(format!("{left}{right}").into()),
        _ => Some([as_list(left)?, as_list(right)?].concat().into()),
    }
}

fn repeat(text: &str) -> Value {
    format!("{text}{}", placeholder::with_hole(pattern::REPEAT, pattern::REPEAT)).into()
}

fn join_texts(expression: &Expression, values: &[Value]) -> String {
    let texts: BTreeSet<String> = values.iter().filter_map(as_text).collect();
    placeholder::one_of(expression.source(), &texts)
}

fn as_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}
