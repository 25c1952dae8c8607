//! Finds what a release's answer had and today's answer lacks. Today's answer may have more, but nothing may be missing
//! or of another type.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// How an answer is compared with the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum By {
    /// Each key exists and has the same type.
    Type,
    /// The same, for the answer to a change, which is asked for only once.
    Deed,
    /// Each value is the same, except for values that change by themselves and for sentences.
    Value,
}

/// Keys whose values change by themselves: the leader, the time, the connected hosts. A later release also raises the
/// feature level, which adds a line to the audit trail.
const MOVES: [&str; 13] = [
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
/// Keys with sentences, which may be reworded.
const SENTENCES: [&str; 14] = [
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
/// Keys whose values are a contract: exit codes, and HTTP and gRPC statuses.
const CODES: [&str; 3] = ["exit", "status", "code"];

/// A line for each difference from the record.
pub fn missing(by: By, recorded: &Value, today: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    for code in CODES {
        if recorded.get(code).is_some_and(|then| then.is_number()) && recorded.get(code) != today.get(code) {
            lines.push(format!("{code}: {} then, {} now", recorded[code], today[code]));
        }
    }
    let (then, now) = (types(recorded), types(today));
    for (path, then) in &then {
        match now.get(path) {
            None => lines.push(format!("{path}: gone; it was {}", list(then))),
            Some(now) if !then.is_empty() && (now.is_empty() || !now.is_subset(then)) => {
                lines.push(format!("{path}: {} then, {} now", list(then), list(now)));
            }
            Some(_) => {}
        }
    }
    if by == By::Value && lines.is_empty() {
        values("", recorded, today, &mut lines);
    }
    lines
}

/// The types at each path, with all elements of a list together. Empty if the value was always null.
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

fn values(path: &str, then: &Value, now: &Value, lines: &mut Vec<String>) {
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => {
            for (key, then) in then {
                if !MOVES.contains(&key.as_str()) && !SENTENCES.contains(&key.as_str()) {
                    values(&format!("{path}.{key}"), then, now.get(key).unwrap_or(&Value::Null), lines);
                }
            }
        }
        (Value::Array(then), Value::Array(now)) => {
            for (number, then) in then.iter().enumerate() {
                // Alerts are matched by their key, because a later release may add others between them.
                let now = match then.get("key") {
                    // The key of a warning is made from the first words of its sentence.
                    Some(Value::String(key)) if key.contains("/warning/") => continue,
                    Some(key) => now.iter().find(|now| now.get("key") == Some(key)),
                    None => now.get(number),
                };
                values(&format!("{path}[{number}]"), then, now.unwrap_or(&Value::Null), lines);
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
    fn alerts_may_be_added_and_reworded_but_not_removed() {
        let alert = |key: &str, says: &str| json!({ "key": key, "grade": "warning", "says": says });
        let then = json!({ "matters": [alert("shop/run", "halted")] });
        let more = json!({ "matters": [alert("shop/standby/b", "paused"), alert("shop/run", "is halted")] });
        assert_eq!(missing(By::Value, &then, &more), Vec::<String>::new());
        assert_eq!(missing(By::Value, &then, &json!({ "matters": [alert("shop/standby/b", "paused")] })).len(), 1);
    }

    #[test]
    fn more_is_no_difference_and_less_is() {
        let then =
            json!({ "exit": 0, "stdout": [{ "name": "a", "since": null }, { "name": "b", "open": { "id": 1 } }] });
        let more = json!({ "exit": 0, "stdout": [{ "name": "c", "since": 4, "open": { "id": 7, "new": true } }] });
        assert_eq!(missing(By::Type, &then, &more), Vec::<String>::new());
        assert_eq!(missing(By::Value, &then, &then), Vec::<String>::new());
        assert_eq!(missing(By::Value, &then, &more)[0], r#".stdout[0].name: "a" then, "c" now"#);
        let less = json!({ "exit": 5, "stdout": [{ "title": "a", "since": 4, "open": { "id": "1" } }] });
        assert_eq!(
            missing(By::Type, &then, &less),
            [
                "exit: 0 then, 5 now",
                ".stdout[].name: gone; it was a string",
                ".stdout[].open.id: a number then, a string now"
            ]
        );
    }
}
