//! Detects unknown fields in a decoded JSON document.
//!
//! Serde ignores unknown fields by default. Using `deny_unknown_fields` instead would require it on every type inside a
//! plan, report or state, including types from other crates. A field with an empty value does not count as unknown.

use serde_json::Value;

/// Returns the path of the first key that is in `raw` but missing from `decoded`.
pub(super) fn first_unknown_field(raw: &Value, decoded: &Value) -> Option<String> {
    match (raw, decoded) {
        (Value::Object(raw), Value::Object(decoded)) => raw.iter().find_map(|(key, value)| {
            let suffix = match decoded.get(key) {
                Some(known) => first_unknown_field(value, known)?,
                None if is_empty_value(value) => return None,
                None => String::new(),
            };
            Some(if suffix.is_empty() { key.clone() } else { format!("{key}.{suffix}") })
        }),
        (Value::Array(raw), Value::Array(decoded)) => {
            raw.iter().zip(decoded).enumerate().find_map(|(index, (raw, decoded))| {
                first_unknown_field(raw, decoded).map(|suffix| format!("{index}.{suffix}"))
            })
        }
        _ => None,
    }
}

/// Returns whether a value is equivalent to a missing field. Older versions wrote such empty values instead of omitting
/// the field.
fn is_empty_value(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty_value),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unknown_field_is_reported_unless_empty() {
        let decoded = json!({ "a": 1, "b": { "c": [ { "d": 2 }, 3 ] } });
        for (raw, expected) in [
            (json!({ "a": 1, "b": { "c": [ { "d": 2 }, 3 ] } }), None),
            (json!({ "a": 1, "b": { "c": [ { "d": 2, "e": 1 }, 3 ] } }), Some("b.c.0.e")),
            (json!({ "a": 1, "b": {}, "new": "word" }), Some("new")),
            (json!({ "a": 1, "new": { "deep": [true] } }), Some("new")),
            (json!({ "a": 1, "old": null, "older": [], "oldest": { "paused": false, "times": 0 } }), None),
        ] {
            assert_eq!(first_unknown_field(&raw, &decoded).as_deref(), expected, "{raw}");
        }
    }
}
