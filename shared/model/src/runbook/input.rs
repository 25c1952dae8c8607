//! Runbook inputs, which the operator provides when starting a run.

use std::net::Ipv6Addr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::ids::MemberName;

/// A runbook input, available in expressions as `input.NAME`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Input")]
pub struct RunbookInput {
    #[serde(default, rename = "type")]
    pub kind: RunbookInputType,
    /// Whether the input must be provided to start a run.
    #[serde(default)]
    pub required: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<Value>,
    #[serde(default)]
    pub description: String,
    /// The allowed values for `type: choice`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub choices: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "InputType")]
pub enum RunbookInputType {
    #[default]
    String,
    Integer,
    Boolean,
    /// A list of strings; on the command line separated by commas.
    List,
    /// One of `choices`.
    Choice,
    /// The name of a group member. In expressions, the input is an object with the same fields as `old` (the old
    /// primary).
    Member,
}

impl RunbookInput {
    /// Checks that a JSON value matches the input's type.
    pub fn check(&self, value: &Value) -> Result<(), String> {
        let is_valid = match self.kind {
            RunbookInputType::String => value.is_string(),
            RunbookInputType::Integer => value.is_i64() || value.is_u64(),
            RunbookInputType::Boolean => value.is_boolean(),
            RunbookInputType::List => value.as_array().is_some_and(|items| items.iter().all(Value::is_string)),
            RunbookInputType::Choice => {
                value.as_str().is_some_and(|choice| self.choices.iter().any(|known| known == choice))
            }
            RunbookInputType::Member => value.as_str().is_some_and(|name| MemberName::new(name).is_ok()),
        };
        if is_valid { Ok(()) } else { Err(format!("{value} is not {}", self.expected())) }
    }

    /// Parses a command-line value (`-i NAME=VALUE`).
    pub fn parse_value(&self, text: &str) -> Result<Value, String> {
        let wrong = || format!("{text:?} is not {}", self.expected());
        let value = match self.kind {
            RunbookInputType::String | RunbookInputType::Choice | RunbookInputType::Member => Value::from(text),
            RunbookInputType::Integer => Value::from(text.trim().parse::<i64>().map_err(|_| wrong())?),
            RunbookInputType::Boolean => {
                Value::from(text.trim().to_ascii_lowercase().parse::<bool>().map_err(|_| wrong())?)
            }
            RunbookInputType::List => parse_list(text),
        };
        self.check(&value).map_err(|_| wrong())?;
        Ok(value)
    }

    /// Describes the expected value, such as `one of full, data`.
    pub fn expected(&self) -> String {
        match self.kind {
            RunbookInputType::String => "a string".to_owned(),
            RunbookInputType::Integer => "an integer".to_owned(),
            RunbookInputType::Boolean => "true or false".to_owned(),
            RunbookInputType::List => "a list of strings".to_owned(),
            RunbookInputType::Choice => format!("one of {}", self.choices.join(", ")),
            RunbookInputType::Member => "the name of a member".to_owned(),
        }
    }
}

/// Parses `a, b`, or `["a","b"]` as shown in plans. Also accepts `[a,b]`, because shells may strip the quotes.
fn parse_list(text: &str) -> Value {
    if let Ok(Value::Array(items)) = serde_json::from_str(text) {
        return Value::Array(items);
    }
    let inside = text.trim().strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let is_list = |inside: &&str| !inside.contains(['[', ']']) && inside.parse::<Ipv6Addr>().is_err();
    let text = inside.filter(is_list).unwrap_or(text);
    Value::from_iter(text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn boolean_input_ignores_case_and_whitespace() {
        let input: RunbookInput = serde_json::from_value(json!({ "type": "boolean" })).expect("an input");
        for (text, value) in [("true", true), ("True", true), (" FALSE ", false)] {
            assert_eq!(input.parse_value(text), Ok(json!(value)), "{text}");
        }
        assert_eq!(input.parse_value("yes"), Err("\"yes\" is not true or false".to_owned()));
    }

    #[test]
    fn list_input_accepts_comma_separated_and_json_forms() {
        let input: RunbookInput = serde_json::from_value(json!({ "type": "list" })).expect("an input");
        for text in ["a,b", " a , b,", r#"["a","b"]"#, r#" [ "a", "b" ] "#] {
            assert_eq!(input.parse_value(text), Ok(json!(["a", "b"])), "{text}");
        }
        assert_eq!(input.parse_value(r#"["a,b"]"#), Ok(json!(["a,b"])), "an item may have a comma");
        assert_eq!(input.parse_value("[a],b"), Ok(json!(["[a]", "b"])), "no JSON");
        assert_eq!(input.parse_value("[a,b]"), Ok(json!(["a", "b"])), "a shell has stripped the quotes");
        assert_eq!(input.parse_value("[::1]"), Ok(json!(["[::1]"])), "an address");
        assert_eq!(input.parse_value(""), Ok(json!([])));
        assert!(input.parse_value("[1, 2]").is_err(), "items must be strings");
    }
}
