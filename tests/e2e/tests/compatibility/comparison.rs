//! Compares a recorded response with the current one. The current response may add fields, but must not drop any or
//! change their type.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// How a response is compared with the recorded one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponseComparisonMode {
    /// Every recorded key must still exist, with a value of the same JSON type.
    Type,
    /// Compares only keys and JSON types, like `Type`, but for a request that changes state. The request is not retried
    /// if its response does not match.
    Mutation,
    /// Every recorded value must be unchanged, except under the keys in `VOLATILE_KEYS` and `TEXT_KEYS`.
    Value,
}

/// JSON keys whose values are not compared, because they vary. Examples are the leader, the time and the connected
/// hosts. The audit trail also varies, because a later release adds an entry when it upgrades the cluster's log format.
const VOLATILE_KEYS: [&str; 13] = [
    "level",
    "audit",
    "now",
    "applied",
    "term",
    "generation",
    "leader",
    "matched",
    "reached_by",
    "not_reached_by",
    "lease_left_ms",
    "version",
    "warnings",
];
/// Keys with human-readable text, which may be reworded.
const TEXT_KEYS: [&str; 14] = [
    "says",
    "command",
    "why",
    "why_not",
    "what",
    "note",
    "summary",
    "message",
    "remedy",
    "because",
    "error",
    "waits_for",
    "limits",
    "consequence",
];
/// The objects in which further keys hold such text. Elsewhere, these keys hold stored data.
const NESTED_TEXT_KEYS: [(&str, &str); 3] =
    [(".verdict", "cause"), (".forecast[", "reason"), (".forecast[", "assumes")];
/// JSON keys that hold exit codes, HTTP statuses and gRPC codes. Clients rely on these values, so they must never
/// change.
const CODES: [&str; 3] = ["exit", "status", "code"];

/// Returns one line for each incompatible difference from the recorded response.
pub fn incompatibilities(mode: ResponseComparisonMode, recorded: &Value, current: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    for code in CODES {
        if recorded.get(code).is_some_and(|then| then.is_number()) && recorded.get(code) != current.get(code) {
            lines.push(format!("{code}: {} then, {} now", recorded[code], current[code]));
        }
    }
    let (then, now) = (types(recorded), types(current));
    for (path, then) in &then {
        match now.get(path) {
            None => lines.push(format!("{path}: gone; it was {}", list(then))),
            Some(now) if !then.is_empty() && (now.is_empty() || !now.is_subset(then)) => {
                lines.push(format!("{path}: {} then, {} now", list(then), list(now)));
            }
            Some(_) => {}
        }
    }
    if mode == ResponseComparisonMode::Value && lines.is_empty() {
        compare_values("", recorded, current, &mut lines);
    }
    lines
}

/// Returns the JSON types found at each path of the document, merging all elements of an array. A path whose value is
/// always null has an empty set.
fn types(document: &Value) -> BTreeMap<String, BTreeSet<&'static str>> {
    fn walk(path: String, value: &Value, found: &mut BTreeMap<String, BTreeSet<&'static str>>) {
        let kinds = found.entry(path.clone()).or_default();
        let kind = match value {
            Value::Null => return,
            Value::Bool(_) => "a boolean",
            Value::Number(_) => "a number",
            Value::String(_) => "a string",
            Value::Array(_) => "a list",
            Value::Object(_) => "an object",
        };
        kinds.insert(kind);
        match value {
            Value::Array(list) => list.iter().for_each(|value| walk(format!("{path}[]"), value, found)),
            Value::Object(fields) => {
                fields.iter().for_each(|(key, value)| walk(format!("{path}.{key}"), value, found));
            }
            _ => {}
        }
    }
    let mut found = BTreeMap::new();
    walk(String::new(), document, &mut found);
    found
}

fn list(kinds: &BTreeSet<&str>) -> String {
    if kinds.is_empty() { "null".to_owned() } else { kinds.iter().copied().collect::<Vec<_>>().join(" or ") }
}

fn is_text(path: &str, key: &str) -> bool {
    TEXT_KEYS.contains(&key) || NESTED_TEXT_KEYS.iter().any(|(parent, own)| path.contains(parent) && key == *own)
}

fn compare_values(path: &str, then: &Value, now: &Value, lines: &mut Vec<String>) {
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => {
            for (key, then) in then {
                if !VOLATILE_KEYS.contains(&key.as_str()) && !is_text(path, key) {
                    compare_values(&format!("{path}.{key}"), then, now.get(key).unwrap_or(&Value::Null), lines);
                }
            }
        }
        (Value::Array(then), Value::Array(now)) => {
            for (number, then) in then.iter().enumerate() {
                // Match alerts by their key and not by position, because a later release may add new alerts to the
                // list.
                let now = match then.get("key") {
                    // Skip warning alerts, because their keys are derived from their text, which may be reworded.
                    Some(Value::String(key)) if key.contains("/warning/") => continue,
                    Some(key) => now.iter().find(|now| now.get("key") == Some(key)),
                    None => now.get(number),
                };
                compare_values(&format!("{path}[{number}]"), then, now.unwrap_or(&Value::Null), lines);
            }
        }
        (then, now) if then != now => lines.push(format!("{path}: {then} then, {now} now")),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn forecast_may_be_reworded_but_stored_reason_may_not() {
        let [then, now] = ["a", "b"].map(|text| json!({ "reason": text, "forecast": [{ "reason": text }] }));
        assert_eq!(incompatibilities(ResponseComparisonMode::Value, &then, &now), [r#".reason: "a" then, "b" now"#]);
    }

    #[test]
    fn response_comparison_rejects_removed_alerts() {
        let alert = |key: &str, says: &str| json!({ "key": key, "grade": "warning", "says": says });
        let then = json!({ "matters": [alert("shop/run", "halted")] });
        let more = json!({ "matters": [alert("shop/standby/b", "paused"), alert("shop/run", "is halted")] });
        assert_eq!(incompatibilities(ResponseComparisonMode::Value, &then, &more), Vec::<String>::new());
        assert_eq!(
            incompatibilities(
                ResponseComparisonMode::Value,
                &then,
                &json!({ "matters": [alert("shop/standby/b", "paused")] })
            )
            .len(),
            1
        );
    }

    #[test]
    fn response_comparison_rejects_removed_fields() {
        let then =
            json!({ "exit": 0, "stdout": [{ "name": "a", "since": null }, { "name": "b", "open": { "id": 1 } }] });
        let more = json!({ "exit": 0, "stdout": [{ "name": "c", "since": 4, "open": { "id": 7, "new": true } }] });
        assert_eq!(incompatibilities(ResponseComparisonMode::Type, &then, &more), Vec::<String>::new());
        assert_eq!(incompatibilities(ResponseComparisonMode::Value, &then, &then), Vec::<String>::new());
        assert_eq!(
            incompatibilities(ResponseComparisonMode::Value, &then, &more)[0],
            r#".stdout[0].name: "a" then, "c" now"#
        );
        let less = json!({ "exit": 5, "stdout": [{ "title": "a", "since": 4, "open": { "id": "1" } }] });
        assert_eq!(
            incompatibilities(ResponseComparisonMode::Type, &then, &less),
            [
                "exit: 0 then, 5 now",
                ".stdout[].name: gone; it was a string",
                ".stdout[].open.id: a number then, a string now"
            ]
        );
    }
}
