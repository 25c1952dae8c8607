//! Finds which variables the group file and runbooks read, in order to warn about unused ones.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    diagnostic::{ConfigDiagnostic, closest_name},
    lint::{normalize_path, resolve_runbook_path},
    yaml::{self, YamlNode},
};

use super::tree;

/// A wildcard that marks all variables as read. It is used when an expression reads `vars` as a whole or computes a
/// variable's name.
const ANY_NAME: &str = "*";

pub fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// The names of the variables that some files read.
#[derive(Debug, Default)]
pub struct ReferencedVariables {
    group: BTreeSet<String>,
    host_or_member: BTreeSet<String>,
    /// The variables that are tested with `has()`.
    optional: BTreeSet<String>,
}

impl ReferencedVariables {
    /// Adds the variables that a file reads. This searches the text of its strings, because expressions appear both
    /// inside and outside `${…}`. A mention in a message therefore counts as a read.
    pub fn add(&mut self, file: &YamlNode) {
        for (text, _) in tree::strings(file) {
            for (start, word) in text.match_indices("vars") {
                let (before, after) = (&text[..start], &text[start + word.len()..]);
                if before.ends_with(is_word) || after.starts_with(is_word) {
                    continue;
                }
                let name = match (after.strip_prefix('.'), after.strip_prefix("['").or(after.strip_prefix("[\""))) {
                    (Some(rest), _) => {
                        rest.split(|c| !is_word(c)).next().filter(|name| !rest[name.len()..].starts_with('('))
                    }
                    (_, Some(rest)) => {
                        rest.split(['\'', '"']).next().filter(|name| rest[name.len()..].get(1..2) == Some("]"))
                    }
                    (None, None) => None,
                };
                let reads = if before.ends_with('.') { &mut self.host_or_member } else { &mut self.group };
                reads.insert(name.unwrap_or(ANY_NAME).to_owned());
                if before.trim_end_matches(|c| is_word(c) || c == '.').ends_with("has(") {
                    self.optional.extend(name.map(str::to_owned));
                }
            }
        }
    }

    pub fn is_optional(&self, name: &str) -> bool {
        self.optional.contains(name)
    }

    pub fn of_group(&self, name: &str) -> bool {
        self.group.contains(name) || self.group.contains(ANY_NAME)
    }

    pub fn of_host_or_member(&self, name: &str) -> bool {
        self.host_or_member.contains(name) || self.host_or_member.contains(ANY_NAME)
    }
}

/// Warns about each variable of a group file that neither it nor its runbooks read. Such a variable is often
/// misspelled, so that the steps that it should enable are skipped. `files` must contain the runbooks.
pub fn unused_variable_warnings(files: &[(String, String)]) -> Vec<ConfigDiagnostic> {
    let texts: BTreeMap<String, &str> =
        files.iter().map(|(path, text)| (normalize_path(path), text.as_str())).collect();
    files.iter().flat_map(|(path, _)| unused_variables_of(path, &texts)).collect()
}

fn unused_variables_of(path: &str, texts: &BTreeMap<String, &str>) -> Vec<ConfigDiagnostic> {
    let parse = |path: &str| yaml::parse(path, texts.get(&normalize_path(path))?).ok();
    let Some(group) = parse(path).filter(|root| root.entry("members").is_some()) else { return Vec::new() };
    // Skip this warning if the group uses a product. An unknown variable is then already an error, and a setting that
    // looks unused may supply the default of another setting.
    if group.get("product").and_then(YamlNode::text).is_some_and(|product| product.contains('@')) {
        return Vec::new();
    }
    let listed = group.entries_under("runbooks");
    let runbooks: Option<Vec<YamlNode>> =
        listed.iter().map(|entry| parse(&resolve_runbook_path(path, entry.node.text()?))).collect();
    let Some(runbooks) = runbooks.filter(|runbooks| !runbooks.is_empty()) else { return Vec::new() };
    let mut reads = ReferencedVariables::default();
    runbooks.iter().chain([&group]).for_each(|file| reads.add(file));
    let variables = group.entries_under("vars");
    let unused = variables.iter().filter(|variable| !reads.of_group(&variable.key));
    let warnings = unused.map(|variable| {
        let message = format!("nothing reads vars.{}", variable.key);
        let remedy = match closest_name(&variable.key, reads.group.iter().map(String::as_str)) {
            Some(name) => format!("did you mean {name:?}?"),
            None => "remove it".to_owned(),
        };
        ConfigDiagnostic::new(path, variable.at, btn::NO_EFFECT, message, remedy)
    });
    warnings.collect()
}
