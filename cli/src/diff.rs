//! Compares a group's stored files with new ones, for `baton apply --dry-run`.
//!
//! The parsed YAML is compared, so comments, quoting, key order and layout make no difference. Values that look like
//! passwords are masked, because the output of a dry run often ends up in CI logs.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{diagnostic::ConfigDiagnostic, ids::GroupName, yaml};
use baton_planner::expand::ProductHistory;
use baton_status::view::GroupFilesView;
use serde::Serialize;
use serde_json::Value;

mod keys;
mod steps;
#[cfg(test)]
mod tests;

pub use keys::KeyChange;
pub use steps::StepChange;

/// The group file and runbooks that are about to be applied.
pub struct NewGroupFiles<'a> {
    pub group_file: &'a str,
    /// The text of each runbook, by name.
    pub runbooks: BTreeMap<String, &'a str>,
    /// The products that the group file uses.
    pub products: &'a [ProductHistory],
}

/// How new files would change a stored group.
#[derive(Debug, Serialize)]
pub struct GroupDiff {
    pub group: GroupName,
    pub stored_revision: u64,
    /// The changelog entries of the product versions that the group would gain.
    pub changelog: Vec<GainedVersion>,
    /// The changed keys of the group file.
    pub keys: Vec<KeyChange>,
    /// The runbooks that differ.
    pub runbooks: Vec<RunbookDiff>,
}

#[derive(Debug, Serialize)]
pub struct GainedVersion {
    /// The name and version, as in `postgresql@2`.
    pub product: String,
    pub summary: String,
    pub earlier_versions_unsafe: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after_upgrade: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeKind {
    Added,
    Removed,
    Changed,
}

#[derive(Debug, Serialize)]
pub struct RunbookDiff {
    pub name: String,
    pub change: ChangeKind,
    /// The changed keys, other than the prechecks and steps.
    pub keys: Vec<KeyChange>,
    pub steps: Vec<StepChange>,
}

/// Fails if one of the files is not valid YAML.
pub fn compare(stored: &GroupFilesView, new: &NewGroupFiles<'_>) -> Result<GroupDiff, Vec<ConfigDiagnostic>> {
    let read = |text: &str| yaml::parse(&stored.group_file.path, text).map(|root| root.to_json());
    let (old_group, new_group) = (read(&stored.group_file.text)?, read(new.group_file)?);
    let previous_products = old_group["product"].as_str().unwrap_or_default();
    let changelog = new.products.iter().flat_map(|history| {
        history.entries_since(previous_products).map(move |entry| GainedVersion {
            product: format!("{}@{}", history.label.product.name, entry.version),
            summary: entry.summary.clone(),
            earlier_versions_unsafe: entry.earlier_versions_unsafe,
            after_upgrade: entry.after_upgrade.as_ref().map(|text| text.replace("GROUP", stored.group.as_str())),
        })
    });
    let old_names = stored.runbooks.keys().map(|name| name.as_str());
    let mut runbooks = Vec::new();
    for name in old_names.chain(new.runbooks.keys().map(String::as_str)).collect::<BTreeSet<_>>() {
        let old = stored.runbooks.get(name).map(|file| file.text.as_str());
        runbooks.extend(compare_runbook(name, old, new.runbooks.get(name).copied())?);
    }
    Ok(GroupDiff {
        group: stored.group.clone(),
        stored_revision: stored.revision,
        changelog: changelog.collect(),
        // The paths of the runbooks have no effect. Their contents are compared instead.
        keys: keys::compare(&without(&old_group, &["runbooks"]), &without(&new_group, &["runbooks"])),
        runbooks,
    })
}

fn compare_runbook(
    name: &str,
    old: Option<&str>,
    new: Option<&str>,
) -> Result<Option<RunbookDiff>, Vec<ConfigDiagnostic>> {
    let change = match (old, new) {
        (None, _) => ChangeKind::Added,
        (_, None) => ChangeKind::Removed,
        _ => ChangeKind::Changed,
    };
    let read = |text: Option<&str>| text.map(|text| steps::RunbookContent::read(name, text)).transpose();
    let (old, new) = (read(old)?.unwrap_or_default(), read(new)?.unwrap_or_default());
    let keys = keys::compare(&old.settings, &new.settings);
    let steps = [steps::compare(&old.prechecks, &new.prechecks), steps::compare(&old.steps, &new.steps)].concat();
    Ok((!keys.is_empty() || !steps.is_empty()).then(|| RunbookDiff { name: name.to_owned(), change, keys, steps }))
}

/// Returns the entries of a mapping, except for some keys.
fn without(mapping: &Value, keys: &[&str]) -> keys::Mapping {
    let entries = mapping.as_object().into_iter().flatten().filter(|(key, _)| !keys.contains(&key.as_str()));
    entries.map(|(key, value)| (key.clone(), value.clone())).collect()
}
