//! Locates a key or text in a file. Plans record only the line, but diagnostics also need the column.

use crate::yaml::{SourcePosition, YamlContent, YamlNode};

/// Returns the position of `needle`, which is a key or a substring. Searches the step or rule that starts at `line`,
/// and then the runbook's `defaults`. If it is not found, returns the start of the step.
pub fn in_step(root: &YamlNode, line: u32, needle: &str) -> SourcePosition {
    let mut mappings = Vec::new();
    children(root).for_each(|node| mappings_on_line(node, line, &mut mappings));
    let candidates = mappings.iter().copied().chain(root.get("defaults"));
    let found = candidates.filter(|_| !needle.is_empty()).find_map(|node| find(node, needle));
    found.or_else(|| mappings.first().map(|node| node.at)).unwrap_or(SourcePosition { line, column: 1 })
}

/// The position of `needle` under the path `keys`. Falls back to the deepest key that exists.
pub fn under_keys(root: &YamlNode, keys: &[&str], needle: &str) -> SourcePosition {
    let mut at = SourcePosition { line: 1, column: 1 };
    let mut node = root;
    for key in keys {
        let Some(entry) = node.entry(key) else { return at };
        at = entry.at;
        node = &entry.node;
    }
    let found = if needle.is_empty() { None } else { find(node, needle) };
    found.unwrap_or(at)
}

fn children(node: &YamlNode) -> impl Iterator<Item = &YamlNode> {
    node.items().iter().chain(node.entries().iter().map(|entry| &entry.node))
}

/// Collects the mappings that start on `line`, outermost first.
fn mappings_on_line<'a>(node: &'a YamlNode, line: u32, found: &mut Vec<&'a YamlNode>) {
    if node.at.line == line && matches!(node.content, YamlContent::Map(_)) {
        found.push(node);
    }
    children(node).for_each(|child| mappings_on_line(child, line, found));
}

fn find(node: &YamlNode, needle: &str) -> Option<SourcePosition> {
    if node.scalar().is_some_and(|scalar| scalar.raw.contains(needle)) {
        return Some(node.at);
    }
    let of_key = node.entries().iter().find(|entry| entry.key == needle).map(|entry| entry.at);
    of_key.or_else(|| children(node).find_map(|child| find(child, needle)))
}
