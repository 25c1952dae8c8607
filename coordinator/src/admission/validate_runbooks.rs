//! Validates a group during `baton apply` by planning its runbooks. The group is rejected if one of its runbooks can
//! never be planned.
//!
//! If the stored version of the group already has the same error, it is only a warning. Otherwise a script that applies
//! the same files every night would start to fail.

use std::collections::BTreeMap;

use baton_engine::{
    command::{DefinitionSource, GroupDefinition},
    level::{FeatureLevel, GatedClusterFeature},
    state,
};
use baton_model::{
    action::ActionSpec,
    diagnostic::ConfigDiagnostic,
    expression::Expression,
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

/// Returns the feature level (cluster-wide compatibility version) that the coordinators need to read the group's files.
/// `None` if Baton's first release can read them.
pub fn required_level(definition: &GroupDefinition) -> Option<FeatureLevel> {
    let sources = definition.runbooks.values().chain([&definition.source]);
    let roots = sources.filter_map(|source| yaml::parse(&source.path, &source.text).ok());
    let levels = roots.map(|root| actions_level(&root).max(syntax_level(&root)));
    levels.max().filter(|level| !level.is_first())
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
    let has_output_check =
        |entry: &YamlEntry| (entry.key == "command" && entry.node.entry("stopped").is_some()) || reads_stderr(entry);
    let is_independent = |step: &YamlNode| step.entry("independent").is_some();
    let mut steps = ["prechecks", "steps"].into_iter().filter_map(|key| root.get(key)).flat_map(YamlNode::items);
    let consents = root.entry("stateless").or_else(|| root.get("automatic")?.entry("max_data_loss")).is_some();
    let components = root.get("components").map_or(&[][..], YamlNode::entries);
    if consents {
        GatedClusterFeature::AdvanceConsent.level()
    } else if components.iter().any(|component| component.node.entry("replaced_only").is_some()) {
        REPLACED_ONLY_LEVEL
    } else if root.get("replication").and_then(|section| section.get("fencing")?.text()) == Some("standbys") {
        STANDBY_FENCING_LEVEL
    } else if root.get("components").is_some_and(|all| all.entries().iter().any(has_level_9_key)) {
        PROBE_LISTS_LEVEL
    } else if contains_entry(root, &is_maintenance_syntax) {
        MAINTENANCE_LEVEL
    } else if steps.any(|step| {
        is_independent(step) || step.get("together").is_some_and(|own| own.items().iter().any(is_independent))
    }) {
        GatedClusterFeature::OwedSteps.level()
    } else if root.entry("rehearsal").is_some() {
        REHEARSAL_LEVEL
    } else if contains_entry(root, &is_route_syntax) {
        ROUTES_LEVEL
    } else if root.get("replication").is_some_and(|section| {
        contains_entry(section, &|entry| ["site", "keep_synchronous"].contains(&entry.key.as_str()))
    }) {
        SYNCHRONOUS_CHOICES_LEVEL
    } else if requires_level_7(root) {
        GatedClusterFeature::AutomaticRollback.level()
    } else if contains_entry(root, &has_output_check)
        || has_readiness_keys(root)
        || ["objective", "drills"].iter().any(|key| root.entry(key).is_some())
    {
        GatedClusterFeature::PostgresActions.level()
    } else if requires_level_4(root) {
        GatedClusterFeature::HostCheckActions.level()
    } else {
        FeatureLevel::FIRST
    }
}

const MAINTENANCE_LEVEL: FeatureLevel = FeatureLevel(9);

fn is_maintenance_syntax(entry: &YamlEntry) -> bool {
    let has_steps = ["prechecks", "steps", "together"].contains(&entry.key.as_str());
    let loops = has_steps && entry.node.items().iter().any(|step| step.entry("per_standby").is_some());
    loops || (entry.key == "role.detached" && entry.node.entry("maintenance").is_some())
}

/// The level of components that are routes, and of their probes and repairs.
const ROUTES_LEVEL: FeatureLevel = FeatureLevel(8);
const SYNCHRONOUS_CHOICES_LEVEL: FeatureLevel = FeatureLevel(8);
const STANDBY_FENCING_LEVEL: FeatureLevel = FeatureLevel(9);
const REPLACED_ONLY_LEVEL: FeatureLevel = FeatureLevel(10);
const PROBE_LISTS_LEVEL: FeatureLevel = FeatureLevel(9);
const REHEARSAL_LEVEL: FeatureLevel = FeatureLevel(8);

fn has_level_9_key(component: &YamlEntry) -> bool {
    let is_new = |probe: &YamlNode| ["all", "any", "mysql"].iter().any(|kind| probe.entry(kind).is_some());
    component.node.entry("serves_clients").is_some() || component.node.get("probe").is_some_and(is_new)
}

fn is_route_syntax(entry: &YamlEntry) -> bool {
    match entry.key.as_str() {
        "components" => entry.node.entries().iter().any(|component| component.node.entry("route").is_some()),
        "probe" => ["dns_record", "pgbouncer"].iter().any(|kind| entry.node.entry(kind).is_some()),
        "when" => entry.node.text().is_some_and(|condition| condition.contains("repairable_components")),
        _ => false,
    }
}

const LEVEL_7_CONNECTION_KEYS: [&str; 2] = ["authentication", "instance_name"];

fn has_new_connection_key(connection: &YamlNode) -> bool {
    LEVEL_7_CONNECTION_KEYS.iter().any(|key| connection.entry(key).is_some())
}

fn requires_level_7(root: &YamlNode) -> bool {
    let any_has = |section: &str, keys: &[&str]| {
        let entries = root.get(section).map_or(&[][..], YamlNode::entries);
        entries.iter().any(|entry| keys.iter().any(|key| entry.node.entry(key).is_some()))
    };
    let has_several_standbys = root.get("members").is_some_and(|members| members.entries().len() > 2);
    let is_new_policy = |policy: &YamlNode| {
        ["repairs", "unreachable_after"].iter().any(|key| policy.entry(key).is_some())
            || policy.get("to").is_some_and(|to| !to.items().is_empty())
            || (has_several_standbys && policy.entry("runbook").is_some() && policy.get("to").is_none())
    };
    if root.entry("replication").or(root.entry("depends_on")).is_some()
        || root.get("automatic").is_some_and(is_new_policy)
    {
        return true;
    }
    let is_new = |entry: &YamlEntry| match entry.key.as_str() {
        "overwrites_data" | "depends_on_earlier_steps" => true,
        "probe" => entry.node.entry("virtual_ip").is_some(),
        "run" | "get" => {
            entry.node.entry("cmdlet").is_some()
                && ["credentials", "secure_strings", "properties"].iter().any(|key| entry.node.entry(key).is_some())
        }
        "connection" => has_new_connection_key(&entry.node),
        "replicas" => entry.node.items().iter().any(has_new_connection_key),
        "on_failure" => entry.node.text() == Some("rollback"),
        _ => false,
    };
    let reads_output_fields = |entry: &YamlEntry| {
        let primary = entry.node.get("primary").and_then(YamlNode::text).and_then(|text| Expression::parse(text).ok());
        primary.is_some_and(|primary| ["lines", "fields"].iter().any(|name| primary.references().contains(*name)))
    };
    root.entry("on_failure").is_some()
        || any_has("samples", &["healthy", "max_lag"])
        || root.get("samples").is_some_and(|samples| samples.entries().iter().any(reads_output_fields))
        || any_has("components", &["alert_when"])
        || any_has("connections", &LEVEL_7_CONNECTION_KEYS)
        || contains_entry(root, &is_new)
}

fn requires_level_4(root: &YamlNode) -> bool {
    let has_member_input = || {
        let inputs = root.get("inputs").map_or(&[][..], YamlNode::entries);
        inputs.iter().any(|input| input.node.get("type").and_then(YamlNode::text) == Some("member"))
    };
    let reports_role = || {
        let samples = root.get("samples").map_or(&[][..], YamlNode::entries);
        samples.iter().any(|sample| sample.node.entry("primary").is_some())
    };
    let has_newer_key = ["defaults", "alike"].iter().any(|key| root.entry(key).is_some());
    has_newer_key || has_member_input() || reports_role()
}

/// Returns whether a file uses the runbook readiness keys `ready` or `holds`, which require feature level 5.
fn has_readiness_keys(root: &YamlNode) -> bool {
    let has = |step: &YamlNode| step.entry("holds").is_some();
    let prechecks = root.get("prechecks").map_or(&[][..], YamlNode::items);
    root.entry("ready").is_some()
        || prechecks
            .iter()
            .any(|step| has(step) || step.get("together").map_or(&[][..], YamlNode::items).iter().any(has))
}

/// Returns whether an `expect` expression reads `stderr`. Older coordinators support the `expect` key, but not that
/// variable.
fn reads_stderr(entry: &YamlEntry) -> bool {
    let expect = entry.node.get("expect").and_then(YamlNode::text);
    let expect = expect.filter(|_| ActionSpec::of(&entry.key).expect.is_some_and(|own| own.names.contains(&"stderr")));
    let read = expect.and_then(|text| Expression::parse(text).ok());
    read.is_some_and(|expression| expression.references().contains("stderr"))
}

/// Returns whether any YAML mapping entry under `node`, at any depth, matches the predicate.
fn contains_entry(node: &YamlNode, predicate: &dyn Fn(&YamlEntry) -> bool) -> bool {
    let below = |entry: &YamlEntry| predicate(entry) || contains_entry(&entry.node, predicate);
    node.items().iter().any(|item| contains_entry(item, predicate)) || node.entries().iter().any(below)
}

#[cfg(test)]
mod tests;
