//! Compares two mappings key by key.

use std::collections::BTreeSet;

use baton_model::passwords::{HIDDEN, is_password_key, mask_arguments, mask_file_content, mask_script};
use serde::Serialize;
use serde_json::Value;

pub type Mapping = serde_json::Map<String, Value>;

/// A key that was added, removed or given another value.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct KeyChange {
    /// The key, preceded by the keys of the mappings that contain it.
    pub path: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new: Option<Value>,
}

/// Returns the differences, ordered by key. Nested mappings are compared key by key. So are lists of equally many
/// mappings, such as `undo`, with the item numbers as keys. Other lists are compared as a whole.
pub fn compare(old: &Mapping, new: &Mapping) -> Vec<KeyChange> {
    let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let changes = keys.into_iter().flat_map(|key| match (old.get(key), new.get(key)) {
        (old, new) if old == new => Vec::new(),
        (Some(Value::Object(old)), Some(Value::Object(new))) => compare_under(key, old, new),
        (Some(Value::Array(old)), Some(Value::Array(new)))
            if old.len() == new.len() && old.iter().chain(new).all(Value::is_object) =>
        {
            compare_under(key, &number_items(old), &number_items(new))
        }
        (old, new) => {
            let [old, new] = [old, new].map(|value| value.map(|value| mask_passwords(key, value)));
            vec![KeyChange { path: vec![key.clone()], old, new }]
        }
    });
    changes.collect()
}

fn compare_under(key: &str, old: &Mapping, new: &Mapping) -> Vec<KeyChange> {
    let mut changes = compare(old, new);
    changes.iter_mut().for_each(|change| change.path.insert(0, key.to_owned()));
    changes
}

fn number_items(items: &[Value]) -> Mapping {
    items.iter().enumerate().map(|(index, item)| ((index + 1).to_string(), item.clone())).collect()
}

/// Whether a key is an HTTP header that carries credentials, or names a password in any part of a `file.edit` key path.
fn names_credential(key: &str) -> bool {
    let is_header =
        ["authorization", "proxy-authorization", "cookie"].iter().any(|name| key.eq_ignore_ascii_case(name));
    is_header || key.split(['/', '\'', '"']).any(is_password_key)
}

/// Masks passwords that are written into a file. A reference such as `${secret('db')}` is not a password.
fn mask_passwords(key: &str, value: &Value) -> Value {
    let is_reference = |text: &str| text.starts_with("${") && text.find('}') == Some(text.len() - 1);
    match value {
        Value::String(text) if is_reference(text) => value.clone(),
        Value::String(_) | Value::Number(_) if names_credential(key) => HIDDEN.into(),
        Value::String(text) if key == "content" => mask_file_content(text).into(),
        Value::String(text) => mask_script(text).into(),
        Value::Object(entries) => {
            entries.iter().map(|(key, inner)| (key.clone(), mask_passwords(key, inner))).collect::<Mapping>().into()
        }
        Value::Array(items) => {
            let arguments: Option<Vec<String>> = items.iter().map(|item| item.as_str().map(str::to_owned)).collect();
            // In a command line, an option can make the next argument a password.
            match arguments.map(|arguments| mask_arguments(&arguments)) {
                Some(line) if line.contains(HIDDEN) => line.into(),
                _ => items.iter().map(|item| mask_passwords(key, item)).collect(),
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_in_headers_and_key_paths_are_masked() {
        for key in ["Authorization", "Cookie", "/appSettings/add[@key='DbPassword']/@value"] {
            assert_eq!(mask_passwords(key, &"hunter2".into()), HIDDEN, "{key}");
        }
        assert_eq!(mask_passwords("/db/host", &"pg1".into()), "pg1");
    }
}
