//! The parameters of `wait.log`.

use regex::Regex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    requirements::PolicyRequirement,
    spec::spec,
    validate::{InvalidActionParams, check_path},
};

/// Waits for a new line in a log file, or in the journal of a systemd unit.
///
/// - Policy: the file under `paths`, or the unit under `services`.
/// - Registers: `offset`. After a match, this is the position after the line, and `line` is the line with passwords
///   hidden.
///
/// Give either `path` or `unit`. Register the end of the log before the step that causes the line, and wait from that
/// position. Without `since`, a line is missed if it is logged before the step starts, or while the agent restarts.
///
/// ```yaml
/// - { on: new.app, wait.log: { path: /var/log/shop.log }, register: log }
/// - { on: new.app, service.start: { name: shop } }
/// - on: new.app
///   wait.log:
///     path: /var/log/shop.log
///     since: "${log.offset}"
///     matches: Started in
///     fail_on: FATAL
/// ```
///
/// If the log is rotated, by renaming or by `copytruncate`, the agent reads the rest of the old file before the new
/// one. The old file must be uncompressed and in the same directory. Unless its name is the log's name followed by a
/// number or date, it must have been renamed rather than copied, and the policy must allow its path.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WaitLogParams {
    /// The absolute path of a log file, which need not exist yet. It is read as UTF-8, or as UTF-16 if it has a byte
    /// order mark.
    #[serde(default)]
    pub path: Option<String>,
    /// The systemd unit whose journal is read, instead of a file.
    #[serde(default)]
    pub unit: Option<String>,
    /// A regular expression for the line to wait for. Only complete lines are matched. Without it, the step only
    /// registers the end of the log as `offset`.
    #[serde(default)]
    pub matches: Option<String>,
    /// A regular expression for a line that fails the step, even if the line also satisfies `matches`.
    #[serde(default)]
    pub fail_on: Option<String>,
    /// The `offset` that an earlier step registered for the same log and host. If that step ran on several hosts, write
    /// `${log[host.name].offset}`. Default: the end of the log when this step starts.
    #[serde(default)]
    pub since: Option<String>,
}

spec! {
    WaitLogParams = "wait.log", ReadOnly, level: 7, timeout: 300, [Waits],
        run_time_parameter: Some("since");
    policy: |p, needs| {
        p.path.iter().for_each(|path| needs.path(path));
        needs.declared.extend(p.unit.clone().map(PolicyRequirement::Service));
    };
    check: |p, _| p.find_invalid_params();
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
