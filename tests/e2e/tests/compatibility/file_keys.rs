//! Checks that a group or runbook file with a key that a release does not know requires a higher feature level.
//! Otherwise a newer leader would store a file that this release's coordinators cannot read.

use std::{collections::BTreeSet, fs};

use baton_coordinator::admission::validate_runbooks::required_level;
use baton_engine::{command::GroupDefinition, level::FeatureLevel};
use baton_model::schema::{group_schema, runbook_schema};
use serde_json::{Value, json};

use crate::{RecordedRelease, installation::RecordedInstallation};

/// The file in a recording that holds the release's feature level and its schemas.
pub const SCHEMAS_FILE: &str = "schemas.json";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PathSegment<'a> {
    Key(&'a str),
    ListItem,
    /// One of the fixed values of a key.
    Choice(&'a str),
}

type KeyPath<'a> = Vec<PathSegment<'a>>;

/// Saves the release's feature level and schemas. The cluster must be running.
pub fn record(installation: &RecordedInstallation) {
    let schemas = json!({
        "level": installation.document(&["cluster", "members"])["stdout"]["level"],
        "group": installation.document(&["schema", "group"])["stdout"],
        "runbook": installation.document(&["schema", "runbook"])["stdout"],
    });
    fs::write(installation.root().join(SCHEMAS_FILE), schemas.to_string()).expect("written");
}

/// Returns the path of every key and choice that a JSON Schema allows.
fn key_paths(root: &Value) -> BTreeSet<KeyPath<'_>> {
    let mut paths = BTreeSet::new();
    let mut pending = vec![(KeyPath::new(), root)];
    while let Some((path, schema)) = pending.pop() {
        assert!(path.len() < 32, "the schema is recursive at {path:?}");
        let below = |segment| [path.as_slice(), &[segment]].concat();
        let entries = |keyword: &str| schema[keyword].as_object().into_iter().flatten();
        let items = |keyword: &str| schema[keyword].as_array().into_iter().flatten();

        let referenced = schema["$ref"].as_str().map(|target| root.pointer(&target[1..]).expect("a definition"));
        let branches = ["then", "else"].into_iter().filter_map(|keyword| schema.get(keyword));
        let alternatives = ["anyOf", "oneOf", "allOf"].into_iter().flat_map(items).chain(branches).chain(referenced);
        pending.extend(alternatives.map(|inner| (path.clone(), inner)));

        let named = entries("patternProperties").map(|(_, inner)| inner).chain(schema.get("additionalProperties"));
        pending.extend(named.filter(|inner| **inner != false).map(|inner| (below(PathSegment::Key("NAME")), inner)));
        pending.extend(entries("properties").map(|(key, inner)| (below(PathSegment::Key(key)), inner)));
        pending.extend(schema.get("items").map(|inner| (below(PathSegment::ListItem), inner)));

        let choices = items("enum").chain(schema.get("const")).filter_map(Value::as_str);
        paths.extend(choices.map(|choice| below(PathSegment::Choice(choice))));
        paths.insert(path);
    }
    paths
}

/// Returns a file that has nothing but this path.
fn file_with(path: &KeyPath<'_>) -> String {
    let document = path.iter().rfold(json!({}), |inner, segment| match *segment {
        PathSegment::Key(key) => json!({ key: inner }),
        PathSegment::ListItem => json!([inner]),
        PathSegment::Choice(choice) => json!(choice),
    });
    document.to_string()
}

fn level_of(file: &str) -> FeatureLevel {
    let source = json!({ "path": "file.yaml", "text": file });
    let definition = json!({ "members": [], "first_primary": "a", "hosts": [], "source": source, "runbooks": {} });
    let definition: GroupDefinition = serde_json::from_value(definition).expect("a group definition");
    required_level(&definition)
}

/// Returns a file for each key that only the `current` schema has, but that a cluster at `level` would store.
fn ungated_files(current: &Value, released: &Value, level: FeatureLevel) -> Vec<String> {
    key_paths(current).difference(&key_paths(released)).map(file_with).filter(|file| level_of(file) <= level).collect()
}

#[test]
fn keys_unknown_to_newest_release_require_a_higher_level() {
    let bytes = fs::read(RecordedRelease::newest().unpacked().path().join(SCHEMAS_FILE)).expect("its schemas");
    let schemas: Value = serde_json::from_slice(&bytes).expect("JSON");
    let level: FeatureLevel = serde_json::from_value(schemas["level"].clone()).expect("a feature level");
    for (kind, current) in [("group", group_schema()), ("runbook", runbook_schema())] {
        let files = ungated_files(&current, &schemas[kind], level);
        assert!(
            files.is_empty(),
            "coordinators of feature level {level} cannot read these {kind} files:\n{}\nAdd an action's parameter \
                 to `parameter_levels` in its spec, and any other key to `syntax_level` in validate_runbooks.rs.",
            files.join("\n")
        );
    }
}

#[test]
fn only_new_keys_without_a_level_are_reported() {
    let current = runbook_schema();
    let mut released = current.clone();
    let step_keys = released["$defs"]["Step"]["properties"].as_object_mut().expect("the keys of a step");
    for key in ["pg.finish_shutdown", "confirm"] {
        step_keys.remove(key).expect("a key of a step");
    }

    assert_eq!(
        ungated_files(&current, &released, FeatureLevel::OLDEST_LIVE),
        [
            r#"{"prechecks":[{"confirm":{}}]}"#,
            r#"{"prechecks":[{"together":[{"confirm":{}}]}]}"#,
            r#"{"steps":[{"confirm":{}}]}"#,
            r#"{"steps":[{"together":[{"confirm":{}}]}]}"#,
        ]
    );
}
