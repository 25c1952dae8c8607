//! Validates a group during `baton apply` by planning its runbooks. The group is rejected if one of its runbooks can
//! never be planned.
//!
//! If the stored version of the group already has the same error, it is only a warning. Otherwise a script that applies
//! the same files every night would start to fail.

use std::collections::BTreeMap;

use baton_engine::{
    command::{DefinitionSource, GroupDefinition},
    level::FeatureLevel,
    state,
};
use baton_model::{
    action::ActionSpec,
    diagnostic::ConfigDiagnostic,
    group::Group,
    ids::RunbookName,
    lint::{check_values, to_diagnostic},
    yaml::{self, YamlEntry, YamlNode},
};
use baton_planner::{
    DependencyPrimaries,
    validate::{ConfigSourceFile, ConfigValidationFinding, validate_group},
};
use serde_json::Value;

use crate::state::definitions;

/// Returns the group's validation warnings, or the errors for which it is rejected. `stored` is the version of the
/// group that is currently applied, if any.
pub fn validate(
    group: &Group,
    definition: &GroupDefinition,
    stored: Option<&state::Group>,
    dependencies: &DependencyPrimaries,
) -> Result<Vec<String>, Vec<ConfigDiagnostic>> {
    let none = BTreeMap::new();
    let facts = stored.map_or(&none, |stored| &stored.facts);
    let found = plan_findings(group, definition, facts, dependencies);
    let known = match stored {
        Some(stored) if found.iter().any(|finding| finding.is_fatal) => definitions::group_of(stored)
            .map_or_else(|_| Vec::new(), |group| plan_findings(&group, &stored.definition, facts, dependencies)),
        _ => Vec::new(),
    };
    let is_stored =
        |finding: &ConfigValidationFinding| known.iter().any(|known| known.is_fatal && known.key == finding.key);
    let refused = found.iter().filter(|finding| finding.is_fatal && !is_stored(finding));
    let refused: Vec<ConfigDiagnostic> = refused.map(|finding| finding.diagnostic.clone()).collect();
    if !refused.is_empty() {
        return Err(refused);
    }
    let sources = definition.runbooks.values().chain([&definition.source]);
    let files: Vec<(String, String)> = sources.map(|source| (source.path.clone(), source.text.clone())).collect();
    let mut warnings = check_values(&files);
    let source = &definition.source;
    warnings.extend(group.unverifiable_stops().into_iter().map(|gap| to_diagnostic(&source.path, &source.text, gap)));
    Ok(found.iter().map(|finding| &finding.diagnostic).chain(&warnings).map(ToString::to_string).collect())
}

fn plan_findings(
    group: &Group,
    definition: &GroupDefinition,
    facts: &BTreeMap<String, Value>,
    dependencies: &DependencyPrimaries,
) -> Vec<ConfigValidationFinding> {
    let runbooks: Vec<(&RunbookName, ConfigSourceFile<'_>)> =
        definition.runbooks.iter().map(|(name, source)| (name, file(source))).collect();
    validate_group(group, file(&definition.source), &runbooks, Some(facts), dependencies)
}

fn file(source: &DefinitionSource) -> ConfigSourceFile<'_> {
    ConfigSourceFile { path: &source.path, text: &source.text }
}

/// Returns the feature level that the coordinators need to read the group's files.
pub fn required_level(definition: &GroupDefinition) -> FeatureLevel {
    let sources = definition.runbooks.values().chain([&definition.source]);
    let roots = sources.filter_map(|source| yaml::parse(&source.path, &source.text).ok());
    roots.map(|root| actions_level(&root).max(syntax_level(&root))).fold(FeatureLevel::OLDEST_LIVE, Ord::max)
}

/// Returns the highest level that an action under `node`, or one of its parameters, requires.
fn actions_level(node: &YamlNode) -> FeatureLevel {
    let own = |entry: &YamlEntry| {
        let spec = ActionSpec::of(&entry.key);
        let used =
            spec.parameter_levels.iter().filter(|(_, keys)| keys.iter().any(|key| entry.node.entry(key).is_some()));
        FeatureLevel(used.map(|(level, _)| *level).fold(spec.level, u32::max))
    };
    let entries = node.entries().iter().map(|entry| own(entry).max(actions_level(&entry.node)));
    entries.chain(node.items().iter().map(actions_level)).max().unwrap_or_default()
}

/// Returns the level that the rest of a file requires.
fn syntax_level(root: &YamlNode) -> FeatureLevel {
    let consents = root.entry("stateless").or_else(|| root.get("automatic")?.entry("max_data_loss")).is_some();
    let components = root.get("components").map_or(&[][..], YamlNode::entries);
    let fences_replaced = components.iter().any(|component| component.node.entry("replaced_only").is_some());
    if consents || fences_replaced { FeatureLevel(10) } else { FeatureLevel::OLDEST_LIVE }
}

#[cfg(test)]
mod tests;
