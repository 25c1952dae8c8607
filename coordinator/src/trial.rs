//! Plans an applied group on trial. Runbooks that could never be planned are refused, unless the
//! group is stored with the same fault already.
//!
//! A script that applies the same files every night must not fail because of an old fault. It gets
//! a warning instead.

use std::collections::BTreeMap;

use baton_engine::{
    command::{Definition, Source},
    level::Level,
    state,
};
use baton_model::{
    check::{check_values, place},
    diagnostic::Diagnostic,
    expression::Expression,
    group::Group,
    ids::RunbookName,
    yaml::{self, Entry, Node},
};
use baton_planner::trial::{File, Finding, findings};
use serde_json::Value;

use crate::definitions;

/// The warnings for the group, or the faults for which it is refused. `stored` is the present group.
pub fn judge(
    group: &Group,
    definition: &Definition,
    stored: Option<&state::Group>,
) -> Result<Vec<String>, Vec<Diagnostic>> {
    let none = BTreeMap::new();
    let facts = stored.map_or(&none, |stored| &stored.facts);
    let found = tried(group, definition, facts);
    let known = match stored {
        Some(stored) if found.iter().any(|finding| finding.is_fatal) => {
            definitions::group_of(stored).map_or_else(|_| Vec::new(), |group| tried(&group, &stored.definition, facts))
        }
        _ => Vec::new(),
    };
    let is_stored = |finding: &Finding| known.iter().any(|known| known.is_fatal && known.of == finding.of);
    let refused = found.iter().filter(|finding| finding.is_fatal && !is_stored(finding));
    let refused: Vec<Diagnostic> = refused.map(|finding| finding.diagnostic.clone()).collect();
    if !refused.is_empty() {
        return Err(refused);
    }
    let sources = definition.runbooks.values().chain([&definition.source]);
    let files: Vec<(String, String)> = sources.map(|source| (source.path.clone(), source.text.clone())).collect();
    let mut doubts = check_values(&files);
    let source = &definition.source;
    doubts.extend(group.unproven_ends().into_iter().map(|gap| place(&source.path, &source.text, gap)));
    Ok(found.iter().map(|finding| &finding.diagnostic).chain(&doubts).map(ToString::to_string).collect())
}

fn tried(group: &Group, definition: &Definition, facts: &BTreeMap<String, Value>) -> Vec<Finding> {
    let runbooks: Vec<(&RunbookName, File<'_>)> =
        definition.runbooks.iter().map(|(name, source)| (name, file(source))).collect();
    findings(group, file(&definition.source), &runbooks, Some(facts))
}

fn file(source: &Source) -> File<'_> {
    File { path: &source.path, text: &source.text }
}

/// Actions that coordinators below level 4 do not know.
const ACTIONS: [&str; 4] = ["exec.check", "file.digest", "host.room", "wait.pause"];
/// Parameters that these coordinators do not know, of actions that they know.
const PARAMETERS: [(&str, &[&str]); 5] = [
    ("file.line", &["encoding"]),
    ("file.replace", &["encoding"]),
    ("file.template", &["owner"]),
    ("slony.start", &["arguments_contain", "watchdogs"]),
    ("wait.until", &["environment", "user", "directory", "stdin", "expect"]),
];

/// Parameters that coordinators below level 5 do not know. They prove something by a program's output.
const PROOFS: [(&str, &str); 2] = [("exec.run", "expect"), ("command", "stopped")];

/// The prefix of the actions for PostgreSQL's own replication. Coordinators below level 5 know none of them.
const POSTGRESQL: &str = "pg.";

/// The level that coordinators need to read these files. `None` if the first release can read them.
pub fn level_of(definition: &Definition) -> Option<Level> {
    let sources = definition.runbooks.values().chain([&definition.source]);
    let roots: Vec<Node> = sources.filter_map(|source| yaml::parse(&source.path, &source.text).ok()).collect();
    if roots.iter().any(is_of_level_7) {
        return Some(Level(7));
    }
    let is_of_level_5 = |root: &Node| {
        has_proof(root)
            || tells_readiness(root)
            || ["objective", "drills"].iter().any(|key| root.entry(key).is_some())
            || has(root, &|entry| entry.key.starts_with(POSTGRESQL))
    };
    if roots.iter().any(is_of_level_5) {
        return Some(Level(5));
    }
    roots.iter().any(is_of_level_4).then_some(Level(4))
}

fn is_of_level_7(root: &Node) -> bool {
    let any_has = |section: &str, keys: &[&str]| {
        let entries = root.get(section).map_or(&[][..], Node::entries);
        entries.iter().any(|entry| keys.iter().any(|key| entry.node.entry(key).is_some()))
    };
    let is_new = |entry: &Entry| match entry.key.as_str() {
        "overwrites_data" | "depends_on_earlier_steps" | "pg.logical.state" => true,
        "on_failure" => entry.node.text() == Some("rollback"),
        _ => false,
    };
    let reads_output_fields = |entry: &Entry| {
        let primary = entry.node.get("primary").and_then(Node::text).and_then(|text| Expression::parse(text).ok());
        primary.is_some_and(|primary| ["lines", "fields"].iter().any(|name| primary.references().contains(*name)))
    };
    root.entry("on_failure").is_some()
        || any_has("samples", &["healthy", "max_lag"])
        || root.get("samples").is_some_and(|samples| samples.entries().iter().any(reads_output_fields))
        || any_has("components", &["alert_when"])
        || has(root, &is_new)
}

fn is_of_level_4(root: &Node) -> bool {
    let names_member = || {
        let inputs = root.get("inputs").map_or(&[][..], Node::entries);
        inputs.iter().any(|input| input.node.get("type").and_then(Node::text) == Some("member"))
    };
    let tells_role = || {
        let samples = root.get("samples").map_or(&[][..], Node::entries);
        samples.iter().any(|sample| sample.node.entry("primary").is_some())
    };
    let has_newer_key = ["defaults", "alike"].iter().any(|key| root.entry(key).is_some());
    has_newer_key || names_member() || tells_role() || has_newer_action(root)
}

/// Whether a file has keys about readiness, which coordinators below level 5 do not know.
fn tells_readiness(root: &Node) -> bool {
    let has = |step: &Node| step.entry("holds").is_some();
    let prechecks = root.get("prechecks").map_or(&[][..], Node::items);
    root.entry("ready").is_some()
        || prechecks.iter().any(|step| has(step) || step.get("together").map_or(&[][..], Node::items).iter().any(has))
}

fn has_newer_action(node: &Node) -> bool {
    has(node, &|entry| {
        let added = PARAMETERS.iter().find(|(action, _)| *action == entry.key).map_or(&[][..], |(_, keys)| *keys);
        ACTIONS.contains(&entry.key.as_str()) || added.iter().any(|key| entry.node.entry(key).is_some())
    })
}

fn has_proof(root: &Node) -> bool {
    let is_one = |entry: &Entry| PROOFS.iter().any(|(of, key)| *of == entry.key && entry.node.entry(key).is_some());
    has(root, &|entry| is_one(entry) || reads_stderr(entry))
}

/// Whether an expression reads `stderr`. Older coordinators know its key, but not that name.
fn reads_stderr(entry: &Entry) -> bool {
    let expect = entry.node.get("expect").and_then(Node::text);
    let expect = expect.filter(|_| ["exec.check", "wait.until"].contains(&entry.key.as_str()));
    let read = expect.and_then(|text| Expression::parse(text).ok());
    read.is_some_and(|expression| expression.references().contains("stderr"))
}

/// Whether there is such an entry at any depth.
fn has(node: &Node, is_meant: &dyn Fn(&Entry) -> bool) -> bool {
    let below = |entry: &Entry| is_meant(entry) || has(&entry.node, is_meant);
    node.items().iter().any(|item| has(item, is_meant)) || node.entries().iter().any(below)
}

#[cfg(test)]
mod tests;
