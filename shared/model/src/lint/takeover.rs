//! Warns about an automatic failover runbook that would halt if the old primary's host is unreachable. This is not an
//! error, because the runbook still works if only the service has failed and the host is up.

use std::collections::BTreeMap;

use super::{normalize_path, parse_groups_with, resolve_runbook_path, to_diagnostic};
use crate::{
    diagnostic::ConfigDiagnostic,
    group::{FailoverPolicyMode, Group, GroupConfigIssue},
    parse,
    plan::{StepFailurePolicy, UnreachableHostPolicy},
    runbook::{HostSelector, Runbook, StepDefinition},
};

pub(super) fn lint(files: &[(String, String)]) -> Vec<ConfigDiagnostic> {
    // Cache parsed runbooks: hundreds of groups may share one.
    let mut read: BTreeMap<String, Option<Runbook>> = BTreeMap::new();
    let mut found = Vec::new();
    for ((path, text), group) in parse_groups_with(files, "automatic") {
        let Some((name, file)) = runbook_of(&group) else { continue };
        let file = resolve_runbook_path(path, &file);
        let runbook = read.entry(file).or_insert_with_key(|file| {
            let (path, text) = files.iter().find(|(path, _)| normalize_path(path) == *file)?;
            parse::parse_runbook(path, text).ok()
        });
        let Some(step) = runbook.as_ref().and_then(step_requiring_old_primary) else { continue };
        let (line, step) = (step.line, &step.name);
        let message = format!(
            "automatic failover runs {name:?}, but line {line} ({step:?}) halts the run if the failed primary's host is unreachable"
        );
        let remedy = "set unreachable: skip on that step, or use a runbook that does not need the old primary";
        let gap = GroupConfigIssue::new(btn::CONTRADICTION, &["automatic", "runbook"], message, remedy);
        found.push(to_diagnostic(path, text, gap));
    }
    found
}

/// The name and file of the automatic failover runbook.
fn runbook_of(group: &Group) -> Option<(String, String)> {
    let policy = group.failover_policy()?;
    let file = group.runbooks.get(&policy.runbook).filter(|_| policy.mode != FailoverPolicyMode::Off)?;
    Some((policy.runbook.to_string(), file.clone()))
}

/// Returns the first step that would halt the run if a host of the old primary were unreachable. Steps with `when` are
/// ignored, because they may be skipped.
fn step_requiring_old_primary(runbook: &Runbook) -> Option<&StepDefinition> {
    runbook.all_steps().find(|step| {
        step.on.iter().any(|selector| matches!(selector, HostSelector::Old(_)))
            && step.unreachable == UnreachableHostPolicy::Fail
            && step.on_failure != StepFailurePolicy::Continue
            && step.when.is_none()
    })
}
