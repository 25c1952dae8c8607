//! Replaces known passwords in texts and documents, wherever they have been inserted.

use std::collections::BTreeSet;

use aho_corasick::{AhoCorasick, MatchKind};
use serde_json::Value;

use super::{HIDDEN, remnants::RemnantMask};

#[derive(Debug, Clone, Default)]
pub struct PasswordMask {
    whole: Option<AhoCorasick>,
    remnants: Option<RemnantMask>,
}

impl PasswordMask {
    pub(crate) fn new<'a>(passwords: impl Iterator<Item = &'a str>) -> Self {
        let forms: BTreeSet<String> = passwords.flat_map(written_forms).collect();
        if forms.is_empty() {
            return Self::default();
        }

        let whole = AhoCorasick::builder()
            .match_kind(MatchKind::LeftmostLongest)
            .build(&forms)
            .expect("the limits on files and inputs keep the automaton small");
        Self { whole: Some(whole), remnants: Some(RemnantMask::new(&forms)) }
    }

    pub fn is_empty(&self) -> bool {
        self.whole.is_none()
    }

    /// The length of the longest text that is masked, in bytes.
    pub fn longest(&self) -> usize {
        self.whole.as_ref().map_or(0, AhoCorasick::max_pattern_len)
    }

    pub fn matches(&self, bytes: &[u8]) -> bool {
        self.whole.as_ref().is_some_and(|finder| finder.is_match(bytes))
    }

    pub fn mask_text(&self, text: &mut String) {
        if let Some(finder) = self.whole.as_ref().filter(|finder| finder.is_match(text.as_str())) {
            *text = finder.replace_all(text, &vec![HIDDEN; finder.patterns_len()]);
        }
        if let Some(remnants) = &self.remnants {
            remnants.mask_text(text);
        }
    }

    pub fn mask_document(&self, document: &mut Value) {
        self.mask_field(document, FieldKind::Typed);
    }

    fn mask_field(&self, value: &mut Value, kind: FieldKind) {
        match value {
            _ if kind == FieldKind::Command => {}
            // A form would submit the masked value. Without one, it leaves the input to its real default.
            _ if kind == FieldKind::Default => {
                let mut masked = value.clone();
                self.mask_field(&mut masked, FieldKind::UserData);
                if masked != *value {
                    *value = Value::Null;
                }
            }
            Value::String(text) if kind != FieldKind::Typed || !is_word(text) => self.mask_text(text),
            Value::Number(number)
                if matches!(kind, FieldKind::UserData | FieldKind::Input) && self.is_password(&number.to_string()) =>
            {
                *value = HIDDEN.into();
            }
            Value::Array(items) => items.iter_mut().for_each(|item| self.mask_field(item, kind)),
            Value::Object(fields) => fields.iter_mut().for_each(|(key, field)| self.mask_field(field, kind.of(key))),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }

    fn is_password(&self, text: &str) -> bool {
        self.whole.as_ref().and_then(|finder| finder.find(text)).is_some_and(|found| found.len() == text.len())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FieldKind {
    /// A single word is a name, a state or a duration that clients parse. It must stay whole even if a weak password is
    /// part of it.
    Typed,
    /// Any string will do.
    Text,
    /// Any value will do.
    UserData,
    /// The inputs of a run, or their declarations.
    Inputs,
    /// One of these. A value may be anything, and a declaration has typed fields.
    Input,
    /// The default value in a declaration.
    Default,
    /// A step, whose name is free text.
    Step,
    /// A suggested command. It consists of names, and must stay usable.
    Command,
}

impl FieldKind {
    fn of(self, key: &str) -> Self {
        match key {
            _ if self == Self::UserData => self,
            _ if self == Self::Inputs => Self::Input,
            "inputs" => Self::Inputs,
            "params" | "scope" | "item" | "data" | "facts" => Self::UserData,
            "default" => Self::Default,
            "steps" => Self::Step,
            "name" if self == Self::Step => Self::Text,
            "command" => Self::Command,
            "head" | "tail" | "text" | "summary" | "message" | "note" | "change" | "question" | "reason"
            | "description" | "why" | "says" => Self::Text,
            _ => Self::Typed,
        }
    }
}

fn is_word(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:".contains(c))
}

/// A password as messages, SQL and shell commands quote it, and as it is joined into one line.
fn written_forms(password: &str) -> [String; 6] {
    let escaped = password.replace('\\', r"\\").replace('"', "\\\"");
    let with_escaped_whitespace = escaped.replace('\n', r"\n").replace('\r', r"\r").replace('\t', r"\t");
    let joined = password.split_whitespace().collect::<Vec<_>>().join(" ");
    [
        password.to_owned(),
        escaped,
        with_escaped_whitespace,
        joined,
        password.replace('\'', "''"),
        password.replace('\'', r"'\''"),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn masked(passwords: &[&str], mut document: Value) -> Value {
        PasswordMask::new(passwords.iter().copied()).mask_document(&mut document);
        document
    }

    #[test]
    fn password_is_masked_in_data_and_messages() {
        let document = json!({
            "params": { "argv": ["/bin/tool", "it's"], "pin": 123_456 },
            "inputs": { "word": "hunter2", "pin": 123_456 },
            "warnings": ["SELECT 'it''s' failed"],
        });
        let expected = json!({
            "params": { "argv": ["/bin/tool", HIDDEN], "pin": HIDDEN },
            "inputs": { "word": HIDDEN, "pin": HIDDEN },
            "warnings": ["SELECT '[hidden]' failed"],
        });
        assert_eq!(masked(&["it's", "123456", "hunter2"], document), expected);
    }

    #[test]
    fn default_with_a_password_is_left_out() {
        let document =
            json!({ "inputs": { "tables": { "default": ["orders", "calls"] }, "port": { "default": 5433 } } });
        let expected = json!({ "inputs": { "tables": { "default": null }, "port": { "default": 5433 } } });
        assert_eq!(masked(&["orders"], document), expected);
    }

    #[test]
    fn weak_password_leaves_names_and_states_parseable() {
        let document = json!({ "id": "orders-1", "command": "baton show orders-1", "phase": "running", "epoch": 1234, "inputs": { "n": { "type": "string" } } });
        assert_eq!(masked(&["orders", "running", "1234", "string"], document.clone()), document);
    }
}
