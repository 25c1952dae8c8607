//! Computes each host's least-privilege policy file from group files and their runbooks.

use std::collections::BTreeMap;

use baton_model::{
    diagnostic::ConfigDiagnostic,
    ids::{GroupName, HostName},
    lint::{ConfigFileKind, detect_file_kind, normalize_path, resolve_runbook_path},
    parse::{parse_group, parse_runbook},
};
use baton_planner::policy::{HostOperation, list_operations};

use crate::{exit::CliExitStatus, failure::CliError};

mod changes;
mod document;
mod permission;

pub use changes::describe_host_changes;
use document::PolicyDocument;

/// Returns the text of each host's policy, by host name. `files` are the paths and texts of expanded group files and
/// their runbooks. A host that belongs to several groups gets the permissions of all of them.
pub fn format_policies(files: &[(String, String)]) -> Result<BTreeMap<String, String>, CliError> {
    let documents = collect_documents(files)?;
    Ok(documents.into_iter().map(|(host, document)| (host.to_string(), document.format(&host))).collect())
}

/// Returns the files for each host's `policy.d`, by host and then by group.
pub fn format_group_policies(
    files: &[(String, String)],
) -> Result<BTreeMap<String, BTreeMap<String, String>>, CliError> {
    let mut policies: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
    for_each_host_of_group(files, |host, group, operations| {
        let mut document = PolicyDocument::default();
        document.add_group(group, operations);
        policies.entry(host.to_string()).or_default().insert(group.to_string(), document.format(&host));
    })?;
    Ok(policies)
}

fn collect_documents(files: &[(String, String)]) -> Result<BTreeMap<HostName, PolicyDocument>, CliError> {
    let mut documents: BTreeMap<HostName, PolicyDocument> = BTreeMap::new();
    for_each_host_of_group(files, |host, group, operations| {
        documents.entry(host).or_default().add_group(group, operations)
    })?;
    Ok(documents)
}

fn for_each_host_of_group(
    files: &[(String, String)],
    mut visit: impl FnMut(HostName, &GroupName, &[(String, HostOperation)]),
) -> Result<(), CliError> {
    let texts: BTreeMap<String, &str> =
        files.iter().map(|(path, text)| (normalize_path(path), text.as_str())).collect();
    for (path, text) in files {
        if !matches!(detect_file_kind(path, text), Ok(ConfigFileKind::Group)) {
            continue;
        }
        let group = parse_group(path, text).map_err(invalid_file)?;
        let mut runbooks = Vec::new();
        for (name, file) in &group.runbooks {
            let path = resolve_runbook_path(path, file);
            let text = texts.get(&path).ok_or_else(|| cannot_compute(&format!("the runbook {path} is missing")))?;
            runbooks.push((name, parse_runbook(&path, text).map_err(invalid_file)?));
        }
        let operations =
            list_operations(&group, &runbooks).map_err(|fault| CliError { exit: CliExitStatus::Usage, fault })?;
        for (host, operations) in operations.by_host {
            visit(host, &group.name, &operations);
        }
    }
    Ok(())
}

fn invalid_file(diagnostics: Vec<ConfigDiagnostic>) -> CliError {
    cannot_compute(&baton_encoding::join_truncated(diagnostics, 1))
}

fn cannot_compute(reason: &str) -> CliError {
    let message = format!("cannot compute the policies: {reason}.");
    CliError::new(CliExitStatus::Usage, btn::INVALID_FILES, message, "Run \"baton check\" on the group file.")
}
