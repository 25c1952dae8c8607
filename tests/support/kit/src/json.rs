//! Prepares JSON documents for a comparison.

use serde_json::Value;

/// Empties every string of several words.
pub fn blank_sentences(document: &mut Value) {
    match document {
        Value::String(text) if text.contains(' ') => text.clear(),
        Value::Array(items) => items.iter_mut().for_each(blank_sentences),
        Value::Object(fields) => fields.values_mut().for_each(blank_sentences),
        _ => {}
    }
}
