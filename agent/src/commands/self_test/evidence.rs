//! The self-test report file, whose format is described in `docs/how-to/self-test.md`. Other programs read it, so
//! fields may be added but never renamed.
//!
//! Passwords and keys are redacted here, because the file leaves the host. Values that merely look like credentials are
//! redacted too.

use std::{
    fmt,
    sync::{Arc, LazyLock},
};

use baton_model::outcome::Fault;
use regex::{Captures, Regex};
use serde::Serialize;
use serde_json::Value;
use serde_with::skip_serializing_none;

use crate::secrets::{
    SecretRedactor,
    passwords::{self, HIDDEN},
};

/// Version of the report format.
pub const FORMAT_VERSION: u32 = 1;

#[derive(Debug, Serialize)]
pub struct SelfTestReport {
    /// The report format version, [`FORMAT_VERSION`].
    pub evidence: u32,
    pub product: String,
    /// The version of the agent.
    pub version: &'static str,
    /// The host's name in the group's file.
    pub host: String,
    pub taken: String,
    pub answers: Vec<SelfTestCheckOutcome>,
    pub doubts: Vec<SelfTestWarning>,
}

/// The result of one self-test check. Either `found` (the data) or `fault` (the error) is set.
#[skip_serializing_none]
#[derive(Debug, Serialize)]
pub struct SelfTestCheckOutcome {
    pub question: String,
    /// The list item that was checked, if the check runs once for each item of a list.
    pub of: Option<String>,
    pub action: String,
    /// The action's parameters. Database connections are shown by name only.
    pub params: Value,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub says: String,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub found: Value,
    pub fault: Option<Fault>,
}

/// A problem with the installation that would keep Baton from working.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SelfTestWarning {
    pub question: String,
    pub of: Option<String>,
    pub says: String,
}

impl fmt::Display for SelfTestWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let of = self.of.as_ref().map(|of| format!(" of {of}")).unwrap_or_default();
        write!(f, "{}{of}: {}", self.question, self.says)
    }
}

/// Matches long base64-like strings, which may be keys or encrypted passwords.
static KEY_PATTERN: LazyLock<Regex> =
    LazyLock::new(|| Regex::new("[A-Za-z0-9+/]{32,}={0,2}").expect("the pattern is fixed and a test uses it"));
/// The threshold for telling file paths from base64 keys, which can both contain slashes. A string with more than one
/// slash per 16 characters is treated as a path, and is not redacted.
const CHARS_PER_SLASH: usize = 16;

/// Redacts passwords and keys, including those that are not among the agent's secrets.
pub fn redact_credentials(found: Value) -> Value {
    match found {
        Value::String(text) => Value::String(redact_keys(&passwords::mask_file_content(&text))),
        Value::Array(items) => items.into_iter().map(redact_credentials).collect(),
        Value::Object(fields) => {
            let field = |(name, value): (String, Value)| match value {
                Value::String(_) if passwords::is_password_key(&name) => (name, Value::from(HIDDEN)),
                value => (name, redact_credentials(value)),
            };
            fields.into_iter().map(field).collect()
        }
        other => other,
    }
}

fn redact_keys(text: &str) -> String {
    let shown = |found: &Captures<'_>| {
        let word = &found[0];
        let has = |kind: fn(&char) -> bool| word.chars().any(|sign| kind(&sign));
        let is_mixed = has(char::is_ascii_lowercase) && has(char::is_ascii_uppercase) && has(char::is_ascii_digit);
        let is_path = word.matches('/').count() * CHARS_PER_SLASH > word.len();
        if is_mixed && !is_path { HIDDEN.to_owned() } else { word.to_owned() }
    };
    KEY_PATTERN.replace_all(text, shown).into_owned()
}

impl SelfTestReport {
    /// Serializes the report to JSON. The redactors of all checks are applied, because one check's secret may appear in
    /// another check's result.
    pub fn to_json(&self, redactors: &[Arc<SecretRedactor>]) -> String {
        let whole = serde_json::to_value(self).expect("it has string keys and no failing serializers");
        let whole = redactors.iter().fold(whole, |whole, redactor| redactor.redact_value(whole));
        format!("{whole:#}\n")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::secrets::Secret;

    #[test]
    fn self_test_report_redacts_passwords_and_keys() {
        let key = "aB3".repeat(12);
        let found = redact_credentials(json!({
            "output": format!("db.user=pom\ndb.password=hunter2\nlicence={key}==\nhome=/opt/Avaya/ExperiencePortal9/POM/x\n"),
            "rows": [{ "login": "app", "password_hash": "0x01hunter2", "sid": "6F9619FF-8B86-D011-B42D-00C04FC964FF" }],
            "count": 7,
        }));
        let output = "db.user=pom\ndb.password=[hidden]\nlicence=[hidden]\nhome=/opt/Avaya/ExperiencePortal9/POM/x\n";
        assert_eq!(found["output"], output);
        assert_eq!(
            found["rows"][0],
            json!({ "login": "app", "password_hash": HIDDEN, "sid": "6F9619FF-8B86-D011-B42D-00C04FC964FF" })
        );
        let redactor = Arc::new(SecretRedactor::default());
        redactor.remember("sql", &Secret::new("Winter7".to_owned()));
        let answer = SelfTestCheckOutcome {
            question: "settings".into(),
            of: None,
            action: "exec.check".into(),
            params: json!({}),
            says: String::new(),
            found: json!({ "output": "colour=Winter7" }),
            fault: None,
        };
        let evidence = SelfTestReport {
            evidence: FORMAT_VERSION,
            product: "avaya-pom".into(),
            version: "0",
            host: "pom1".into(),
            taken: String::new(),
            answers: vec![answer],
            doubts: Vec::new(),
        };
        let written = evidence.to_json(&[redactor]);
        assert!(written.contains("colour=[secret sql]") && !written.contains("Winter7"), "{written}");
    }
}
