//! Parses a file into a group or runbook, or reports all of its errors.
//!
//! Keys, types and names are validated against the JSON Schemas generated from the Rust types. Editors use the same
//! schemas, so they always agree with the parser. Rules that a schema cannot express are checked on the YAML tree, so
//! that errors have line numbers.

use baton_encoding::join_truncated;

use crate::{
    access::AccessRules,
    diagnostic::{ConfigDiagnostic, sort_and_limit},
    group::Group,
    notifications::NotificationConfig,
    runbook::Runbook,
    yaml::{self, SourcePosition, YamlNode},
};

mod access;
mod address;
mod component;
mod defaults;
mod expectation;
mod group;
pub(crate) mod names;
mod notifications;
pub(crate) mod rules;
mod runbook;
mod sample;
mod schema_check;
mod step;

pub use defaults::{merge_params, merge_runbook_defaults};
use names::CrossFileReferences;
pub use names::ROOTS;

/// Reads a group file. `path` is for messages only.
pub fn parse_group(path: &str, text: &str) -> Result<Group, Vec<ConfigDiagnostic>> {
    let (group, _, faults) = read_group(path, text);
    group.filter(|_| faults.is_empty()).ok_or_else(|| sort_and_limit(faults))
}

/// Reads a runbook file. `path` is for messages only.
pub fn parse_runbook(path: &str, text: &str) -> Result<Runbook, Vec<ConfigDiagnostic>> {
    let (runbook, _, faults) = read_runbook(path, text);
    runbook.filter(|_| faults.is_empty()).ok_or_else(|| sort_and_limit(faults))
}

/// Reads an access file. `path` is for messages only.
pub fn parse_access(path: &str, text: &str) -> Result<AccessRules, Vec<ConfigDiagnostic>> {
    let (access, faults) = read_access(path, text);
    access.filter(|_| faults.is_empty()).ok_or_else(|| sort_and_limit(faults))
}

pub(crate) fn read_access(path: &str, text: &str) -> (Option<AccessRules>, Vec<ConfigDiagnostic>) {
    let mut faults = DiagnosticSink::new(path);
    let access = match yaml::parse(path, text) {
        Ok(root) => access::read(&root, &mut faults),
        Err(found) => return (None, found),
    };
    (access, faults.list)
}

/// Reads a notification file. `path` is for messages only.
pub fn parse_notices(path: &str, text: &str) -> Result<NotificationConfig, Vec<ConfigDiagnostic>> {
    let (notices, _, faults) = read_notices(path, text);
    notices.filter(|_| faults.is_empty()).ok_or_else(|| sort_and_limit(faults))
}

/// Parses a group file. Returns the group, the names that it references in other files, and its errors. The group may
/// be returned despite errors, so that checks across files can still run.
pub(crate) fn read_group(path: &str, text: &str) -> (Option<Group>, CrossFileReferences, Vec<ConfigDiagnostic>) {
    read_file(path, text, group::read)
}

/// Parses a runbook file. Returns the runbook, the names that it references in other files, and its errors.
pub(crate) fn read_runbook(path: &str, text: &str) -> (Option<Runbook>, CrossFileReferences, Vec<ConfigDiagnostic>) {
    read_file(path, text, |root, uses, faults| runbook::read(root, text, uses, faults))
}

/// Returns the notification configuration, the names it uses, and its errors.
pub(crate) fn read_notices(
    path: &str,
    text: &str,
) -> (Option<NotificationConfig>, CrossFileReferences, Vec<ConfigDiagnostic>) {
    read_file(path, text, notifications::read)
}

fn read_file<T>(
    path: &str,
    text: &str,
    read: impl FnOnce(&YamlNode, &mut CrossFileReferences, &mut DiagnosticSink<'_>) -> Option<T>,
) -> (Option<T>, CrossFileReferences, Vec<ConfigDiagnostic>) {
    let mut faults = DiagnosticSink::new(path);
    let mut uses = CrossFileReferences::default();
    let content = match yaml::parse(path, text) {
        Ok(root) => read(&root, &mut uses, &mut faults),
        Err(found) => return (None, uses, found),
    };
    uses.warnings = faults.warnings;
    (content, uses, faults.list)
}

/// Collects the errors and warnings of one file.
pub(crate) struct DiagnosticSink<'a> {
    file: &'a str,
    pub(crate) list: Vec<ConfigDiagnostic>,
    /// Warnings about misleading values.
    pub(crate) warnings: Vec<ConfigDiagnostic>,
}

impl<'a> DiagnosticSink<'a> {
    pub(crate) fn new(file: &'a str) -> Self {
        Self { file, list: Vec::new(), warnings: Vec::new() }
    }

    pub(crate) fn add(
        &mut self,
        at: SourcePosition,
        code: &'static str,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        let (message, mut remedy): (String, String) = (message.into(), remedy.into());
        if let Some(hint) = baton_encoding::hint_for_message(&message) {
            remedy = if remedy.is_empty() { hint } else { format!("{remedy}; {hint}") };
        }
        self.list.push(ConfigDiagnostic::new(self.file, at, code, message, remedy));
    }

    /// Adds a warning, which does not reject the file.
    pub(crate) fn warn(&mut self, at: SourcePosition, code: &'static str, message: String, remedy: String) {
        self.warnings.push(ConfigDiagnostic::new(self.file, at, code, message, remedy));
    }

    /// Reports an undefined name, suggesting the closest known name or listing all of them.
    pub(crate) fn unknown_name<'n>(
        &mut self,
        at: SourcePosition,
        message: impl Into<String>,
        written: &str,
        known: impl IntoIterator<Item = &'n str>,
        fallback_remedy: &str,
    ) {
        let known: Vec<&str> = known.into_iter().collect();
        let remedy = match crate::diagnostic::closest_name(written, known.iter().copied()) {
            Some(name) => format!("did you mean {name:?}?"),
            None if known.is_empty() => fallback_remedy.to_owned(),
            None => format!("there are {}", format_names(&known)),
        };
        self.add(at, btn::UNKNOWN_NAME, message, remedy);
    }
}

/// Joins up to fifteen names for a message.
pub fn format_names(names: &[&str]) -> String {
    if names.is_empty() { "none".to_owned() } else { join_truncated(names, 15) }
}
