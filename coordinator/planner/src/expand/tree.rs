//! Builds, inspects and measures YAML nodes.

use baton_model::yaml::{
    DEPTH_MAX, FILE_BYTES_MAX, NODES_MAX, SourcePosition, YamlContent, YamlEntry, YamlNode, YamlScalar,
};
use serde_json::Value;

use super::source::{ExpandResult, error, unknown_name};

pub fn string(at: SourcePosition, text: impl Into<String>) -> YamlNode {
    from_json(at, &Value::String(text.into()))
}

pub fn list(at: SourcePosition, items: Vec<YamlNode>) -> YamlNode {
    YamlNode { at, content: YamlContent::List(items) }
}

pub fn map(at: SourcePosition, entries: Vec<YamlEntry>) -> YamlNode {
    YamlNode { at, content: YamlContent::Map(entries) }
}

pub fn entry(key: &str, node: YamlNode) -> YamlEntry {
    YamlEntry { key: key.to_owned(), at: node.at, node }
}

pub fn from_json(at: SourcePosition, value: &Value) -> YamlNode {
    let scalar =
        |raw, plain| YamlNode { at, content: YamlContent::Scalar(YamlScalar { raw, plain, value: value.clone() }) };
    match value {
        Value::Array(items) => list(at, items.iter().map(|item| from_json(at, item)).collect()),
        Value::Object(fields) => map(at, fields.iter().map(|(key, field)| entry(key, from_json(at, field))).collect()),
        Value::String(text) => scalar(text.clone(), false),
        Value::Null | Value::Bool(_) | Value::Number(_) => scalar(value.to_string(), true),
    }
}

pub fn is_map(node: &YamlNode) -> bool {
    matches!(node.content, YamlContent::Map(_))
}

/// Sets a key of a mapping, keeping its place if it exists. Does nothing to other nodes.
pub fn set(node: &mut YamlNode, key: &str, value: YamlNode) {
    let YamlContent::Map(entries) = &mut node.content else { return };
    match entries.iter_mut().find(|existing| existing.key == key) {
        Some(existing) => existing.node = value,
        None => entries.push(entry(key, value)),
    }
}

/// Returns a copy of a mapping without these keys.
pub fn without(node: &YamlNode, keys: &[&str]) -> YamlNode {
    match is_map(node) {
        true => {
            map(node.at, node.entries().iter().filter(|entry| !keys.contains(&entry.key.as_str())).cloned().collect())
        }
        false => node.clone(),
    }
}

/// Returns a copy of a mapping with each value converted. Other nodes are copied unchanged.
pub fn map_values(
    node: &YamlNode,
    mut convert: impl FnMut(&YamlEntry) -> ExpandResult<YamlNode>,
) -> ExpandResult<YamlNode> {
    if !is_map(node) {
        return Ok(node.clone());
    }
    let entries = node.entries().iter().map(|entry| Ok(entry.with_node(convert(entry)?)));
    Ok(map(node.at, entries.collect::<ExpandResult<_>>()?))
}

/// Returns the entries of the mapping under `key`. A missing or empty value has none.
pub fn entries_of<'a>(parent: &'a YamlNode, key: &str) -> ExpandResult<&'a [YamlEntry]> {
    match parent.get(key) {
        Some(node) if !is_map(node) && !node.is_null() => {
            Err(error(node.at, btn::WRONG_VALUE, format!("{key:?} must be a mapping (key: value)"), ""))
        }
        node => Ok(node.map_or(&[], YamlNode::entries)),
    }
}

/// Returns the items of the list under `key`. A missing or empty value has none.
pub fn items_of<'a>(parent: &'a YamlNode, key: &str) -> ExpandResult<&'a [YamlNode]> {
    match parent.get(key) {
        Some(node) if !matches!(node.content, YamlContent::List(_)) && !node.is_null() => {
            Err(error(node.at, btn::WRONG_VALUE, format!("{key:?} must be a list"), "start each item with \"- \""))
        }
        node => Ok(node.map_or(&[], YamlNode::items)),
    }
}

pub fn text_of<'a>(node: &'a YamlNode, subject: &str) -> ExpandResult<&'a str> {
    node.text().ok_or_else(|| error(node.at, btn::WRONG_VALUE, format!("{subject} must be a string"), ""))
}

/// Fails unless the node is a mapping with no other keys than `known`.
pub fn check_keys(node: &YamlNode, known: &[&str], subject: &str) -> ExpandResult<()> {
    if !is_map(node) {
        return Err(error(node.at, btn::WRONG_VALUE, format!("{subject} must be a mapping (key: value)"), ""));
    }
    match node.entries().iter().find(|entry| !known.contains(&entry.key.as_str())) {
        Some(entry) => {
            let message = format!("unknown key {:?} in {subject}", entry.key);
            Err(unknown_name(entry.at, btn::UNKNOWN_KEY, message, &entry.key, known.iter().copied()))
        }
        None => Ok(()),
    }
}

/// Returns every string in the tree, with its position.
pub fn strings(node: &YamlNode) -> Vec<(&str, SourcePosition)> {
    match &node.content {
        YamlContent::Scalar(_) => node.text().map(|text| (text, node.at)).into_iter().collect(),
        YamlContent::List(items) => items.iter().flat_map(strings).collect(),
        YamlContent::Map(entries) => entries.iter().flat_map(|entry| strings(&entry.node)).collect(),
    }
}

/// Enforces the file size limits while a YAML tree is being expanded. Each level of named values or included blocks can
/// double the tree's size, so checking only at the end would be too late.
#[derive(Debug, Default)]
pub struct ExpansionSizeBudget {
    nodes: usize,
    bytes: usize,
}

impl ExpansionSizeBudget {
    /// Adds a tree's size to the running total. If that exceeds a limit, returns an error at position `at`.
    pub fn charge(&mut self, node: &YamlNode, at: SourcePosition) -> ExpandResult<()> {
        let depth = self.count(node);
        let exceeded = if self.nodes > NODES_MAX {
            format!("has more than {NODES_MAX} values")
        } else if self.bytes > FILE_BYTES_MAX {
            format!("is larger than {FILE_BYTES_MAX} bytes")
        } else if depth > DEPTH_MAX {
            format!("is nested more than {DEPTH_MAX} levels deep")
        } else {
            return Ok(());
        };
        Err(error(
            at,
            btn::LIMIT_EXCEEDED,
            format!("the expanded file {exceeded}"),
            "repeat fewer blocks and named values",
        ))
    }

    /// Adds the tree's size, and returns its depth.
    fn count(&mut self, node: &YamlNode) -> usize {
        self.nodes += 1;
        match &node.content {
            YamlContent::Scalar(scalar) => {
                self.bytes += scalar.raw.len();
                0
            }
            YamlContent::List(items) => 1 + items.iter().map(|item| self.count(item)).max().unwrap_or(0),
            YamlContent::Map(entries) => {
                self.bytes += entries.iter().map(|entry| entry.key.len()).sum::<usize>();
                1 + entries.iter().map(|entry| self.count(&entry.node)).max().unwrap_or(0)
            }
        }
    }
}
