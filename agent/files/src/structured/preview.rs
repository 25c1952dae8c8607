//! Hides values in the diff of `file.edit`. They are found by position, because escaping changes their text.

use std::{collections::BTreeSet, ops::Range};

use baton_agent_host::secrets::passwords::{HIDDEN, is_password_key};
use baton_model::action::file::key_path::KeyPath;

use super::{editor::DocumentEditor, tree::DocumentNode};
use crate::diff::DiffRedactions;

const CHANGED: &str = "[hidden, changed]";
/// A shorter value is hidden only at its own key, because it would also match parts of ordinary words.
const SEARCHED_BYTES_MIN: usize = 4;
/// An XML document has its declaration on a line of its own.
const MINIFIED_LINES_MAX: usize = 2;

/// A document's text and the values in it that a diff must not show.
pub struct MaskedDocument {
    text: String,
    /// The range and the decoded text of each value, sorted by position.
    values: Vec<(Range<usize>, String)>,
}

impl MaskedDocument {
    /// Finds the values of `secret_keys`, and those whose key indicates a password. A diff shows whole lines, so in a
    /// minified document every value but those of `edited_keys` is hidden too: another step may have put a secret there.
    pub fn of(editor: &DocumentEditor, edited_keys: &[KeyPath], secret_keys: &[&KeyPath]) -> Self {
        let mut nodes: Vec<&DocumentNode> = secret_keys.iter().filter_map(|key| editor.find(key)).collect();
        collect_passwords(editor.root(), &mut nodes);
        if editor.text().trim().lines().count() <= MINIFIED_LINES_MAX {
            let edited: Vec<_> =
                edited_keys.iter().filter_map(|key| editor.find(key)).map(|node| &node.value).collect();
            collect_other_values(editor.root(), &edited, &mut nodes);
        }
        let nodes = nodes.into_iter().filter(|node| !node.text.is_empty());
        let mut values: Vec<_> = nodes.map(|node| (node.value.clone(), node.text.clone())).collect();
        values.sort_by_key(|(range, _)| range.start);
        Self { text: editor.text().to_owned(), values }
    }

    /// Returns the text with a placeholder for each hidden value. A value that `original` lacks is marked as changed.
    pub fn render(&self, original: &Self) -> String {
        let known: BTreeSet<&String> = original.values.iter().map(|(_, value)| value).collect();
        let (mut masked, mut copied) = (String::with_capacity(self.text.len()), 0);
        for (range, value) in &self.values {
            // A value can be listed twice: as a secret and as a password.
            if let Some(between) = self.text.get(copied..range.start) {
                masked.push_str(between);
                masked.push_str(if known.contains(value) { HIDDEN } else { CHANGED });
            }
            copied = copied.max(range.end);
        }
        masked + &self.text[copied..]
    }

    /// The old values of the keys that get a secret. Copies of them elsewhere in the file are hidden too.
    pub fn redactions(editor: &DocumentEditor, secret_keys: &[&KeyPath]) -> DiffRedactions {
        let values =
            secret_keys.iter().filter_map(|key| editor.find(key)).map(|node| node.text.trim_matches(['"', '\'']));
        let values = values.filter(|value| value.len() >= SEARCHED_BYTES_MIN).map(str::to_owned).collect();
        DiffRedactions { values, whole_file: false, omit_context: true }
    }
}

fn collect_other_values<'a>(node: &'a DocumentNode, edited: &[&Range<usize>], found: &mut Vec<&'a DocumentNode>) {
    for child in &node.children {
        if child.is_single_value() && !edited.contains(&&child.value) {
            found.push(child);
        }
        collect_other_values(child, edited, found);
    }
}

/// Collects values such as `password: x`, and the `value` of pairs such as `{ name: DB_PASSWORD, value: x }`.
fn collect_passwords<'a>(node: &'a DocumentNode, found: &mut Vec<&'a DocumentNode>) {
    let is_named = |child: &DocumentNode, name: &str| child.name.trim_start_matches('@').eq_ignore_ascii_case(name);
    let names_password = node
        .children
        .iter()
        .any(|child| (is_named(child, "name") || is_named(child, "key")) && is_password_key(child.text.trim()));
    if names_password && node.is_single_value() {
        found.push(node);
    }
    for child in &node.children {
        if child.is_single_value() && (is_password_key(&child.name) || (names_password && is_named(child, "value"))) {
            found.push(child);
        }
        collect_passwords(child, found);
    }
}
