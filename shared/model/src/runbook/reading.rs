//! What a step reads: every expression in its texts.

use serde_json::Value;

use super::{Selector, StepDefinition, WorkDefinition};
use crate::expression::{Expression, Template};

impl StepDefinition {
    /// Its `when`, and each `${…}` of its texts.
    pub fn expressions(&self) -> Vec<Expression> {
        let when = self.when.iter().chain(&self.overwrites_data).filter_map(|text| Expression::parse(text).ok());
        when.chain(self.texts().into_iter().flat_map(expressions_of)).collect()
    }

    /// All that may hold `${…}`.
    pub fn texts(&self) -> Vec<&str> {
        let mut texts = vec![self.name.as_str()];
        texts.extend(self.refuse.as_deref());
        texts.extend(self.saved_to.as_deref());
        texts.extend(self.on.iter().filter_map(|selector| match selector {
            Selector::Host(name) => Some(name.as_str()),
            _ => None,
        }));
        let mut values: Vec<&Value> = self.for_each.iter().collect();
        values.extend(self.undo.iter().map(|action| &action.params));
        match &self.work {
            WorkDefinition::Action(action) => values.push(&action.params),
            WorkDefinition::Unreachable { params } => values.push(params),
            WorkDefinition::Transfer { because, .. } => texts.extend(because.as_deref()),
            WorkDefinition::Rejoined { member } => texts.push(member),
            WorkDefinition::Detached { member, because } => texts.extend([member.as_str(), because.as_str()]),
            WorkDefinition::Confirm(text) | WorkDefinition::Approval(text) => texts.push(text),
            WorkDefinition::Rearm => {}
        }
        values.into_iter().for_each(|value| strings(value, &mut texts));
        texts
    }
}

/// Each `${…}` of a text; none where it cannot be read.
pub fn expressions_of(text: &str) -> Vec<Expression> {
    match text.contains("${").then(|| Template::parse(text)) {
        Some(Ok(template)) => template.expressions().cloned().collect(),
        _ => Vec::new(),
    }
}

/// Every string of a value.
pub fn strings<'a>(value: &'a Value, found: &mut Vec<&'a str>) {
    match value {
        Value::String(text) => found.push(text),
        Value::Array(items) => items.iter().for_each(|item| strings(item, found)),
        Value::Object(fields) => fields.values().for_each(|field| strings(field, found)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
