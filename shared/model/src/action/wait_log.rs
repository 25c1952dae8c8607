//! The parameters of `wait.log`.

use regex::Regex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::validate::{InvalidActionParams, check_path};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WaitLogParams {
    /// The absolute path of a log file.
    #[serde(default)]
    pub path: Option<String>,
    /// The systemd unit whose journal is read, instead of a file.
    #[serde(default)]
    pub unit: Option<String>,
    /// A regular expression for the line to wait for. Without it, the step only registers the end of the log as
    /// `offset`.
    #[serde(default)]
    pub matches: Option<String>,
    /// A regular expression for a line that fails the step.
    #[serde(default)]
    pub fail_on: Option<String>,
    /// The `offset` that an earlier `wait.log` step registered. Default: the end of the log when this step starts.
    #[serde(default)]
    pub since: Option<String>,
}

impl WaitLogParams {
    /// Finds a parameter that is invalid on every host.
    pub fn find_invalid_params(&self) -> Option<InvalidActionParams> {
        let invalid_source = match (&self.path, &self.unit) {
            (Some(path), None) => check_path("wait.log", path),
            (None, Some(unit)) => check_unit(unit),
            (None, None) => Some(("wait.log names no log".to_owned(), "add path or unit")),
            (Some(_), Some(_)) => Some(("wait.log has both path and unit".to_owned(), "remove one of them")),
        };
        let has_unused_keys = self.matches.is_none() && (self.fail_on.is_some() || self.since.is_some());
        let unused_keys = || ("wait.log has fail_on or since, but no line to wait for".to_owned(), "add matches");
        invalid_source
            .or_else(|| has_unused_keys.then(unused_keys))
            .or_else(|| check_pattern("matches", self.matches.as_deref()?))
            .or_else(|| check_pattern("fail_on", self.fail_on.as_deref()?))
    }
}

/// Rejects patterns, which would select the journals of units that the policy does not list.
fn check_unit(unit: &str) -> Option<InvalidActionParams> {
    let is_valid = unit.starts_with(|first: char| first.is_ascii_alphanumeric())
        && unit.bytes().all(|byte| byte.is_ascii_alphanumeric() || br":-_.\@".contains(&byte));
    (!is_valid).then(|| (format!("{unit:?} is not a valid unit name"), "name one systemd unit, such as nginx"))
}

fn check_pattern(key: &str, pattern: &str) -> Option<InvalidActionParams> {
    if pattern.is_empty() {
        return Some((format!("{key} is empty, so it matches every line"), "write the text to look for"));
    }
    Regex::new(pattern).is_err().then(|| {
        (format!("{key} {pattern:?} is not a valid regular expression"), "write \\( for a literal parenthesis")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::action::Action;

    #[test]
    fn invalid_wait_log_parameters_are_rejected() {
        for (params, expected) in [
            (json!({}), "names no log"),
            (json!({ "path": "/a", "unit": "b" }), "both path and unit"),
            (json!({ "path": "app.log" }), "not an absolute path"),
            (json!({ "unit": "app*" }), "not a valid unit name"),
            (json!({ "unit": "app", "fail_on": "FATAL" }), "no line to wait for"),
            (json!({ "unit": "app", "matches": "" }), "matches every line"),
            (json!({ "unit": "app", "matches": "up", "fail_on": "(" }), "not a valid regular expression"),
        ] {
            let problem = Action::parse("wait.log", &params).expect("parameters").find_invalid_params();
            assert!(problem.as_ref().is_some_and(|(message, _)| message.contains(expected)), "{params}: {problem:?}");
        }
    }
}
