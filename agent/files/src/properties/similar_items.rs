//! Suggests similar items when an item is missing from a comma-separated property value, such as the same host with a
//! port or in upper case.

use super::{CommaSeparatedValue, PropertiesDocument, trimmed};
use crate::escapes::decode_with_charset;

/// Maximum number of similar items to report.
const SIMILAR_ITEMS_MAX: usize = 3;

impl PropertiesDocument {
    /// Returns the list items that contain `item` as a whole word, each formatted as `KEY=ITEM`. Searches the value of
    /// `key`, or all values if `key` is `*`.
    pub fn similar_items(&self, key: &str, item: &str) -> Vec<String> {
        let mut found = Vec::new();
        for entry in self.entries().filter(|entry| key == "*" || entry.has_key(key, self.utf8)) {
            for part in CommaSeparatedValue::of(&entry.value).items {
                let part = decode_with_charset(part, self.utf8);
                if contains_word(&part, item) {
                    found.push(format!("{}={}", decode_with_charset(&entry.key, self.utf8), trimmed(&part)));
                }
                if found.len() == SIMILAR_ITEMS_MAX {
                    return found;
                }
            }
        }
        found
    }
}

/// Whether the item appears as a whole word: `db1` is in `DB1:5432`, but not in `db10`.
fn contains_word(entry: &str, item: &str) -> bool {
    let (entry, item) = (entry.to_lowercase(), item.to_lowercase());
    !item.is_empty()
        && entry.match_indices(item.as_str()).any(|(at, _)| {
            let beside = [entry[..at].chars().next_back(), entry[at + item.len()..].chars().next()];
            !beside.into_iter().flatten().any(char::is_alphanumeric)
        })
}
