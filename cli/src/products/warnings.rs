//! Collects the warnings about outdated products and copied runbooks, for local files and for stored groups.

use std::{collections::BTreeMap, fmt};

use baton_model::{
    diagnostic::{ConfigDiagnostic, sort_and_limit},
    digest::Digest,
    ids::GroupName,
    lint::{normalize_path, resolve_runbook_path},
    yaml::{self, SourcePosition, YamlNode},
};
use baton_status::view::GroupView;
use serde::Serialize;

use super::{
    BUILT_IN, edited_copies::check_edits, older_expansions::check_expansion, unsafe_copies::check_copy,
    unsafe_versions::check_versions,
};
use crate::files::LoadedConfigFiles;

/// A reason to upgrade a group's runbooks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct UpgradeWarning {
    pub code: &'static str,
    pub message: String,
    pub remedy: String,
}

impl UpgradeWarning {
    fn at(self, path: &str, SourcePosition { line, column }: SourcePosition) -> ConfigDiagnostic {
        let Self { code, message, remedy } = self;
        ConfigDiagnostic { file: path.to_owned(), line, column, code, message, remedy }
    }
}

impl fmt::Display for UpgradeWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}; {}", self.code, self.message, self.remedy)
    }
}

/// A warning, and the stored groups to which it applies.
#[derive(Debug, Serialize)]
pub struct StoredGroupWarning {
    pub groups: Vec<GroupName>,
    #[serde(flatten)]
    pub warning: UpgradeWarning,
}

/// Warns about unsafe versions, unsafe copies and older expansions in stored groups.
pub fn check_stored_groups(groups: &[GroupView]) -> Vec<StoredGroupWarning> {
    let mut by_product: BTreeMap<&str, Vec<UpgradeWarning>> = BTreeMap::new();
    let mut by_warning: BTreeMap<UpgradeWarning, Vec<GroupName>> = BTreeMap::new();
    for group in groups {
        let product = group.product.as_deref().unwrap_or_default();
        let versions = by_product.entry(product).or_insert_with(|| check_versions(product, BUILT_IN)).clone();
        let copies =
            group.runbook_digests.iter().filter_map(|(name, digest)| check_copy(&format!("runbook {name}"), digest));
        let expansion = group.expansion.as_ref().and_then(|stamp| check_expansion(stamp, BUILT_IN));
        for warning in versions.into_iter().chain(copies).chain(expansion) {
            by_warning.entry(warning).or_default().push(group.name.clone());
        }
    }
    by_warning.into_iter().map(|(warning, groups)| StoredGroupWarning { groups, warning }).collect()
}

/// Adds each warning to the `warnings` of its groups, where the console shows it.
pub fn add_to_groups(groups: &mut [GroupView]) {
    for StoredGroupWarning { groups: affected, warning } in check_stored_groups(groups) {
        for group in groups.iter_mut().filter(|group| affected.contains(&group.name)) {
            group.warnings.push(warning.to_string());
        }
    }
}

/// Warns about unsafe versions and unsafe copies in local files. The positions are in the files that the user wrote.
pub fn check_local_files(loaded: &LoadedConfigFiles) -> Vec<ConfigDiagnostic> {
    let versions = labelled_groups(&loaded.files).flat_map(|(path, _, product, at)| {
        check_versions(&product, BUILT_IN).into_iter().map(move |warning| warning.at(path, at))
    });
    let copies = loaded.originals.iter().filter_map(|(path, text)| {
        Some(check_copy("this", &Digest::of_text(text))?.at(path, SourcePosition { line: 1, column: 1 }))
    });
    sort_and_limit(loaded.locate(versions.collect()).into_iter().chain(copies).collect())
}

/// Returns a note for each group that has edited copies of a built-in product's runbooks.
pub fn edited_copy_notes(loaded: &LoadedConfigFiles) -> Vec<ConfigDiagnostic> {
    let texts: BTreeMap<String, &str> =
        loaded.originals.iter().map(|(path, text)| (normalize_path(path), text.as_str())).collect();
    let notes = labelled_groups(&loaded.originals).filter_map(|(path, root, product, at)| {
        let listed = root.entries_under("runbooks").iter();
        let runbooks = listed.filter_map(|entry| {
            Some((entry.key.as_str(), *texts.get(&resolve_runbook_path(path, entry.node.text()?))?))
        });
        Some(check_edits(&product, &runbooks.collect::<Vec<_>>())?.at(path, at))
    });
    sort_and_limit(notes.collect())
}

/// Returns the path and content of each group file that has the key `product`, with that key's value and position.
fn labelled_groups(files: &[(String, String)]) -> impl Iterator<Item = (&str, YamlNode, String, SourcePosition)> {
    files.iter().filter(|(_, text)| text.contains("product")).filter_map(|(path, text)| {
        let root = yaml::parse(path, text).ok().filter(|root| root.entry("members").is_some())?;
        let product = root.get("product")?;
        let (label, at) = (product.text()?.to_owned(), product.at);
        Some((path.as_str(), root, label, at))
    })
}
