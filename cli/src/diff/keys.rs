//! Compares two mappings key by key.

use std::collections::BTreeSet;

use baton_model::passwords::{effective_key, mask_value};
use serde::Serialize;
use serde_json::Value;
use serde_with::skip_serializing_none;

pub type Mapping = serde_json::Map<String, Value>;

/// A key that was added, removed or given another value.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct KeyChange {
    /// The key, preceded by the keys of the mappings that contain it.
    pub path: Vec<String>,
    pub old: Option<Value>,
    pub new: Option<Value>,
}

/// Returns the differences, ordered by key. Nested mappings are compared key by key. So are lists of equally many
/// mappings, such as `undo`, with the item numbers as keys. Other lists are compared as a whole.
pub fn compare(old: &Mapping, new: &Mapping) -> Vec<KeyChange> {
    compare_fields("", old, new)
}

fn compare_fields(parent: &str, old: &Mapping, new: &Mapping) -> Vec<KeyChange> {
    let key_for_mask = |key| effective_key(parent, new, key);
    let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let changes = keys.into_iter().flat_map(|key| match (old.get(key), new.get(key)) {
        (old, new) if old == new => Vec::new(),
        (Some(Value::Object(old)), Some(Value::Object(new))) => {
            prefix_paths(key, compare_fields(key_for_mask(key), old, new))
        }
        (Some(Value::Array(old)), Some(Value::Array(new)))
            if old.len() == new.len() && old.iter().chain(new).all(Value::is_object) =>
        {
            prefix_paths(key, compare(&number_items(old), &number_items(new)))
        }
        (old, new) => {
            let [old, new] = [old, new].map(|value| value.map(|value| mask_value(key_for_mask(key), value)));
            vec![KeyChange { path: vec![key.clone()], old, new }]
        }
    });
    changes.collect()
}

fn prefix_paths(key: &str, mut changes: Vec<KeyChange>) -> Vec<KeyChange> {
    changes.iter_mut().for_each(|change| change.path.insert(0, key.to_owned()));
    changes
}

fn number_items(items: &[Value]) -> Mapping {
    items.iter().enumerate().map(|(index, item)| ((index + 1).to_string(), item.clone())).collect()
}
