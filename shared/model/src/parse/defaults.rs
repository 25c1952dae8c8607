//! Merges a runbook's `defaults` into its steps before they are parsed.
//!
//! Later stages see the steps as if they were written in full, and diagnostics keep the original positions.

use super::{DiagnosticSink, format_names};
use crate::{
    action::is_absolute,
    diagnostic::closest_name,
    schema,
    yaml::{YamlContent, YamlEntry, YamlNode},
};

/// Returns the runbook with its valid defaults merged into its steps. Parsing the runbook reports the invalid ones.
pub fn merge_runbook_defaults(root: &YamlNode) -> YamlNode {
    apply_defaults(root, &mut DiagnosticSink::new("")).unwrap_or_else(|| root.clone())
}

/// The runbook with its defaults merged into its steps; `None` if it has no defaults.
pub(super) fn apply_defaults(root: &YamlNode, faults: &mut DiagnosticSink<'_>) -> Option<YamlNode> {
    let defaults = root.entry("defaults").filter(|defaults| !defaults.node.is_null())?;
    if !matches!(defaults.node.content, YamlContent::Map(_)) {
        let remedy = "add exec.run: { argv: [/path/to/program] } below it";
        faults.add(defaults.at, btn::WRONG_VALUE, "\"defaults\" must be a mapping (key: value)", remedy);
        return None;
    }
    let known: Vec<YamlEntry> =
        defaults.node.entries().iter().filter_map(|entry| validate_default(entry, faults)).collect();
    let spread = |entry: &YamlEntry| match entry.key.as_str() {
        "prechecks" | "steps" => entry.with_node(apply_to_steps(&entry.node, &known)),
        _ => entry.clone(),
    };
    Some(YamlNode { at: root.at, content: YamlContent::Map(root.entries().iter().map(spread).collect()) })
}

/// Validates one action's defaults and drops unknown parameters. The values are checked in each step that uses them.
fn validate_default(entry: &YamlEntry, faults: &mut DiagnosticSink<'_>) -> Option<YamlEntry> {
    let catalogue = schema::actions();
    let Some(action) = catalogue.iter().find(|action| action.spec.name == entry.key) else {
        let remedy = match closest_name(&entry.key, catalogue.iter().map(|action| action.spec.name)) {
            Some(name) => format!("did you mean {name:?}?"),
            None => "defaults contains actions with their parameters, such as exec.run: { argv: [/path/to/program] }"
                .to_owned(),
        };
        faults.add(entry.at, btn::UNKNOWN_KEY, format!("unknown key {:?} in defaults", entry.key), remedy);
        return None;
    };
    let YamlContent::Map(inner) = &entry.node.content else {
        let message = format!("the defaults of {} must be a mapping (key: value)", entry.key);
        faults.add(entry.at, btn::WRONG_VALUE, message, "add its parameters below it");
        return None;
    };
    let properties = action.schema.as_value()["properties"].as_object();
    let names: Vec<&str> =
        properties.into_iter().flat_map(|properties| properties.keys()).map(String::as_str).collect();
    let (valid, unknown): (Vec<YamlEntry>, Vec<YamlEntry>) =
        inner.iter().cloned().partition(|inner| names.contains(&inner.key.as_str()));
    for inner in unknown {
        let remedy = match closest_name(&inner.key, names.iter().copied()) {
            Some(name) => format!("did you mean {name:?}?"),
            None => format!("it takes {}", format_names(&names)),
        };
        let message = format!("unknown key {:?} in the defaults of {}", inner.key, entry.key);
        faults.add(inner.at, btn::UNKNOWN_KEY, message, remedy);
    }
    Some(entry.with_node(YamlNode { at: entry.node.at, content: YamlContent::Map(valid) }))
}

/// Applies the defaults to a list of steps or undo actions.
fn apply_to_steps(list: &YamlNode, defaults: &[YamlEntry]) -> YamlNode {
    match &list.content {
        YamlContent::List(items) => YamlNode {
            at: list.at,
            content: YamlContent::List(items.iter().map(|item| apply_to_step(item, defaults)).collect()),
        },
        YamlContent::Map(_) | YamlContent::Scalar(_) => list.clone(),
    }
}

fn apply_to_step(node: &YamlNode, defaults: &[YamlEntry]) -> YamlNode {
    let one = |entry: &YamlEntry| match (entry.key.as_str(), &entry.node.content) {
        ("together", _) | ("undo", YamlContent::List(_)) => entry.with_node(apply_to_steps(&entry.node, defaults)),
        ("undo", _) => entry.with_node(apply_to_step(&entry.node, defaults)),
        (key, _) => match defaults.iter().find(|default| default.key == key) {
            Some(default) => entry.with_node(merge_params(&default.node, &entry.node)),
            None => entry.clone(),
        },
    };
    match &node.content {
        YamlContent::Map(entries) => {
            YamlNode { at: node.at, content: YamlContent::Map(entries.iter().map(one).collect()) }
        }
        YamlContent::List(_) | YamlContent::Scalar(_) => node.clone(),
    }
}

/// Merges default parameters into a step's parameters. The step's values take precedence, and its `argv` is appended to
/// the default `argv`.
///
/// If the defaults have an `argv` and the step's `argv` starts with an absolute path, the defaults are ignored. They
/// were meant for a different program.
pub fn merge_params(defaults: &YamlNode, own: &YamlNode) -> YamlNode {
    let first = |node: &YamlNode| node.get("argv").and_then(|argv| argv.items().first()?.text().map(str::to_owned));
    let names_program = first(own).is_some_and(|program| is_absolute(&program));
    let entries = match &own.content {
        YamlContent::Map(entries) if !(names_program && defaults.entry("argv").is_some()) => entries.as_slice(),
        YamlContent::Scalar(_) if own.is_null() => &[],
        YamlContent::Map(_) | YamlContent::List(_) | YamlContent::Scalar(_) => return own.clone(),
    };
    let mut merged: Vec<YamlEntry> = entries
        .iter()
        .map(|entry| match defaults.get(&entry.key) {
            Some(default) => entry.with_node(merge_value(&entry.key, default, &entry.node)),
            None => entry.clone(),
        })
        .collect();
    merged.extend(defaults.entries().iter().filter(|default| own.entry(&default.key).is_none()).cloned());
    YamlNode { at: own.at, content: YamlContent::Map(merged) }
}

fn merge_value(key: &str, default: &YamlNode, own: &YamlNode) -> YamlNode {
    let content = match (key, &default.content, &own.content) {
        ("argv", YamlContent::List(first), YamlContent::List(more)) => {
            YamlContent::List([first.as_slice(), more.as_slice()].concat())
        }
        ("environment", YamlContent::Map(all), YamlContent::Map(more)) => {
            let rest = all.iter().filter(|entry| own.entry(&entry.key).is_none());
            YamlContent::Map(more.iter().chain(rest).cloned().collect())
        }
        _ => return own.clone(),
    };
    YamlNode { at: own.at, content }
}
