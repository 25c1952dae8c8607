//! Collects the expressions that a step contains.

use serde_json::Value;

use super::{ActionDefinition, HostSelector, StepDefinition, StepOperationDefinition};
use crate::expression::{Expression, StringTemplate};

impl StepDefinition {
    /// The step's action, followed by its undo actions.
    pub fn actions(&self) -> impl Iterator<Item = &ActionDefinition> {
        let own = match &self.work {
            StepOperationDefinition::Action(action) => Some(action),
            _ => None,
        };
        own.into_iter().chain(&self.undo)
    }

    /// Returns all expressions in the step: its conditions and every `${…}` in its templates.
    pub fn expressions(&self) -> Vec<Expression> {
        let when = self.when.iter().chain(&self.overwrites_data).filter_map(|text| Expression::parse(text).ok());
        when.chain(self.texts().into_iter().flat_map(expressions_of)).collect()
    }

    /// All strings of the step that may contain `${…}`.
    pub fn texts(&self) -> Vec<&str> {
        let mut texts = vec![self.name.as_str()];
        texts.extend(self.refuse.as_deref());
        texts.extend(self.saved_to.as_deref());
        texts.extend(self.on.iter().filter_map(|selector| match selector {
            HostSelector::Host(name) => Some(name.as_str()),
            _ => None,
        }));
        let mut values: Vec<&Value> = self.for_each.iter().collect();
        values.extend(self.undo.iter().map(|action| &action.params));
        match &self.work {
            StepOperationDefinition::Action(action) => values.push(&action.params),
            StepOperationDefinition::Unreachable { params } => values.push(params),
            StepOperationDefinition::Transfer { because, .. } => texts.extend(because.as_deref()),
            StepOperationDefinition::Rejoined { member } => texts.push(member),
            StepOperationDefinition::Detached { member, because, .. } => {
                texts.extend([member.as_str(), because.as_str()])
            }
            StepOperationDefinition::Confirm(text) | StepOperationDefinition::Approval(text) => texts.push(text),
            StepOperationDefinition::Rearm => {}
        }
        values.into_iter().for_each(|value| collect_strings(value, &mut texts));
        texts
    }
}

/// Returns the `${…}` expressions in a string, or nothing if it does not parse.
pub fn expressions_of(text: &str) -> Vec<Expression> {
    match text.contains("${").then(|| StringTemplate::parse(text)) {
        Some(Ok(template)) => template.expressions().cloned().collect(),
        _ => Vec::new(),
    }
}

/// Recursively collects the strings in a JSON value.
pub fn collect_strings<'a>(value: &'a Value, found: &mut Vec<&'a str>) {
    match value {
        Value::String(text) => found.push(text),
        Value::Array(items) => items.iter().for_each(|item| collect_strings(item, found)),
        Value::Object(fields) => fields.values().for_each(|field| collect_strings(field, found)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
