//! Strings that may reference secrets. A secret is resolved only on the host that uses it.

use std::fmt;
use std::sync::LazyLock;

use crate::passwords;
use regex::Regex;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

/// A string that may contain secret references, written `"${secret('name')}"` in a runbook. Only fields of this type
/// accept secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "expected a string; put numbers, true and false in quotes: \"9.10\"")]
pub enum TextWithSecrets {
    Plain(String),
    Pieces { pieces: Vec<TextSegment> },
}

/// One segment of a [`TextWithSecrets`]: literal text or a secret reference.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TextSegment {
    Text(String),
    /// The name of a secret, resolved by the agent.
    Secret(String),
}

/// Matches a secret reference in a template that has not been rendered yet.
static SECRET: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\$\{\s*secret\(\s*'([^']*)'\s*\)\s*\}").expect("valid regex"));

impl TextWithSecrets {
    /// Returns the text for display, with passwords masked and secrets shown by name.
    pub fn masked(&self) -> String {
        let text = match self {
            Self::Plain(text) => SECRET.replace_all(text, "[secret $1]").into_owned(),
            Self::Pieces { pieces } => {
                let shown = |piece: &TextSegment| match piece {
                    TextSegment::Text(text) => text.clone(),
                    TextSegment::Secret(name) => format!("[secret {name}]"),
                };
                pieces.iter().map(shown).collect()
            }
        };
        passwords::mask_shown_script(&text)
    }

    /// The plain string, if there is no secret in it.
    pub fn plain(&self) -> Option<&str> {
        match self {
            TextWithSecrets::Plain(text) => Some(text),
            TextWithSecrets::Pieces { .. } => None,
        }
    }
}

impl From<&str> for TextWithSecrets {
    fn from(text: &str) -> Self {
        TextWithSecrets::Plain(text.to_owned())
    }
}

/// Formats a secret as its reference, `${secret('name')}`, and never as its value.
impl fmt::Display for TextWithSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TextWithSecrets::Plain(text) => f.write_str(text),
            TextWithSecrets::Pieces { pieces } => pieces.iter().try_for_each(|piece| match piece {
                TextSegment::Text(text) => f.write_str(text),
                TextSegment::Secret(name) => write!(f, "${{secret('{name}')}}"),
            }),
        }
    }
}

impl JsonSchema for TextWithSecrets {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Text".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        schemars::json_schema!({
            "type": "string",
            "description": "a string; ${secret('name')} is resolved on the host that uses it"
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_in_string_field_is_rejected_with_quoting_hint() {
        let set: Result<std::collections::BTreeMap<String, TextWithSecrets>, _> =
            serde_json::from_str(r#"{ "release": 9.1 }"#);
        let refused = set.expect_err("a number is not a string").to_string();
        assert!(refused.contains("expected a string") && refused.contains("in quotes: \"9.10\""), "{refused}");
    }
}
