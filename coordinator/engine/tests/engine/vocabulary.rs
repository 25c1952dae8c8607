//! Checks that every serialized field of a log entry or of the replicated state is assigned a feature level (the
//! cluster-wide compatibility version). Older coordinators would stop at a new field that has none. The test collects
//! the fields from the types' JSON schemas.
//!
//! `tests/golden/vocabulary/1.txt` lists the fields of the first release. At release time, run with
//! `BATON_CLOSE_LEVEL=1` to write the file for [`FeatureLevel::SUPPORTED`]. Fields added after that belong to the next
//! feature level.

use std::{collections::BTreeSet, fs, path::PathBuf};

use baton_engine::{
    command::Proposal,
    level::{FEATURES_BY_LEVEL, FeatureLevel},
    state::ReplicatedState,
};
use schemars::{JsonSchema, generate::SchemaSettings};
use serde_json::{Map, Value};

/// Schema keywords that do not affect the data's structure.
const IGNORED_KEYWORDS: [&str; 14] = [
    "$schema",
    "$defs",
    "title",
    "description",
    "default",
    "examples",
    "pattern",
    "minimum",
    "maximum",
    "minLength",
    "maxLength",
    "minItems",
    "maxItems",
    "uniqueItems",
];

/// Walks a JSON schema and collects the path of every field, in the syntax of [`FEATURES_BY_LEVEL`]. Each path ends
/// with `:type`, and optional fields are marked with `?`.
struct SchemaPathCollector<'a> {
    definitions: &'a Map<String, Value>,
    /// The types on the current path, for cycle detection.
    type_stack: Vec<String>,
    paths: BTreeSet<String>,
}

impl SchemaPathCollector<'_> {
    fn read(&mut self, path: &str, schema: &Value) {
        let Value::Object(schema) = schema else {
            assert_eq!(schema, &Value::Bool(true), "at {path}");
            self.paths.insert(format!("{path}:any"));
            return;
        };
        let mut rest: BTreeSet<&str> = schema.keys().map(String::as_str).collect();
        rest.retain(|key| !IGNORED_KEYWORDS.contains(key));
        if rest.is_empty() {
            self.paths.insert(format!("{path}:any"));
            return;
        }
        let tag = tag(schema);
        let path = &tag.map_or_else(|| path.to_owned(), |(key, entry)| format!("{path}[{key}={entry}]"));
        if tag.is_some() {
            self.paths.insert(path.clone());
        }
        for key in rest {
            let value = &schema[key];
            match key {
                "$ref" => self.follow(path, value.as_str().expect("a reference")),
                "const" => drop(self.paths.insert(format!("{path}={}", value.as_str().expect("a word")))),
                "enum" => {
                    for entry in value.as_array().expect("words") {
                        self.paths.insert(format!("{path}={}", entry.as_str().unwrap_or("null")));
                    }
                }
                "oneOf" | "anyOf" | "allOf" => {
                    value.as_array().expect("schemas").iter().for_each(|item| self.read(path, item));
                }
                "properties" => self.fields(path, schema, tag.map(|(key, _)| key)),
                "required" | "format" => {}
                "additionalProperties" if value == &Value::Bool(false) => {}
                "additionalProperties" | "items" => self.read(&format!("{path}.*"), value),
                "patternProperties" => {
                    value.as_object().expect("schemas").values().for_each(|item| self.read(&format!("{path}.*"), item));
                }
                "prefixItems" => {
                    let items = value.as_array().expect("schemas").iter().enumerate();
                    items.for_each(|(at, item)| self.read(&format!("{path}.{at}"), item));
                }
                "type" => self.kinds(path, schema, value),
                other => panic!("{path}: this test does not know what {other:?} means in a schema"),
            }
        }
    }

    fn follow(&mut self, path: &str, reference: &str) {
        let name = reference.strip_prefix("#/$defs/").expect("a definition").to_owned();
        assert!(!self.type_stack.contains(&name), "{path}: {name} is within itself, and its paths have no end");
        let definition = &self.definitions[&name];
        self.type_stack.push(name);
        self.read(path, definition);
        self.type_stack.pop();
    }

    fn fields(&mut self, path: &str, schema: &Map<String, Value>, tag: Option<&str>) {
        let always = |key: &str| {
            schema.get("required").and_then(Value::as_array).is_some_and(|keys| keys.iter().any(|item| item == key))
        };
        for (key, field) in schema["properties"].as_object().expect("fields") {
            if Some(key.as_str()) != tag {
                let optional_mark = if always(key) { "" } else { "?" };
                self.read(&format!("{path}.{key}{optional_mark}"), field);
            }
        }
    }

    fn kinds(&mut self, path: &str, schema: &Map<String, Value>, kinds: &Value) {
        let several = kinds.as_array().map_or_else(|| vec![kinds], |kinds| kinds.iter().collect());
        for kind in several.into_iter().map(|kind| kind.as_str().expect("a type")) {
            let entry = match kind {
                // Add no path for an object or array itself. Its `properties` or `items` keyword produces the paths.
                "object" | "array" => continue,
                // Record the number format, such as `uint32`, because an older coordinator may be unable to read a
                // wider number type.
                "integer" | "number" => schema.get("format").and_then(Value::as_str).unwrap_or(kind),
                kind if schema.contains_key("const") || schema.contains_key("enum") => match kind {
                    "null" => kind,
                    _ => continue,
                },
                kind => kind,
            };
            self.paths.insert(format!("{path}:{entry}"));
        }
    }
}

/// Returns the tag key and value if the schema is an enum variant.
fn tag(schema: &Map<String, Value>) -> Option<(&str, &str)> {
    let fields = schema.get("properties")?.as_object()?;
    fields.iter().find_map(|(key, field)| Some((key.as_str(), field.get("const")?.as_str()?)))
}

fn schema_paths<T: JsonSchema>(root: &str) -> BTreeSet<String> {
    let schema = SchemaSettings::draft2020_12().for_serialize().into_generator().into_root_schema_for::<T>();
    let schema = schema.as_value();
    let definitions = schema["$defs"].as_object().expect("definitions");
    let mut collector = SchemaPathCollector { definitions, type_stack: Vec::new(), paths: BTreeSet::new() };
    collector.read(root, schema);
    collector.paths
}

fn current_paths() -> BTreeSet<String> {
    let proposals = schema_paths::<Proposal>("").into_iter().map(|entry| entry.trim_start_matches('.').to_owned());
    proposals.chain(schema_paths::<ReplicatedState>("state")).collect()
}

fn file(level: FeatureLevel) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/vocabulary/{level}.txt"))
}

/// Returns the last released feature level and its schema paths.
fn released() -> (FeatureLevel, BTreeSet<String>) {
    let level = (FeatureLevel::OLDEST_LIVE.0..)
        .map(FeatureLevel)
        .take_while(|level| file(*level).exists())
        .last()
        .expect("a vocabulary");
    let text = fs::read_to_string(file(level)).expect("the field list is readable");
    (level, text.lines().map(str::to_owned).collect())
}

/// Returns whether the schema path `entry` equals `path` or is nested under it. `path` comes from `FEATURES_BY_LEVEL`.
fn covers(path: &str, entry: &str) -> bool {
    let entry = entry.replace('?', "");
    entry.strip_prefix(path).is_some_and(|below| below.is_empty() || below.starts_with(['.', '[', '=', ':']))
}

#[test]
fn new_serialized_fields_are_assigned_a_feature_level() {
    let current = current_paths();
    if std::env::var_os("BATON_CLOSE_LEVEL").is_some() && !file(FeatureLevel::SUPPORTED).exists() {
        let text: String = current.iter().map(|entry| format!("{entry}\n")).collect();
        fs::write(file(FeatureLevel::SUPPORTED), text).expect("write the vocabulary");
    }
    let (level, known) = released();
    let is_newer = |entry: &&String| !FEATURES_BY_LEVEL.iter().any(|(of, path)| *of > level && covers(path, entry));
    let new: Vec<&String> = current.difference(&known).filter(is_newer).collect();
    assert!(
        new.is_empty(),
        "released coordinators of feature level {level} do not know these fields: {new:#?}\nAdd each to \
         FEATURES_BY_LEVEL in coordinator/engine/src/level.rs with the level after {level}, and raise \
         FeatureLevel::SUPPORTED to match. Omit a new field when it is empty. In the state, let `apply` set \
         it only if `state.level` is high enough."
    );
    let gone: Vec<&String> = known.difference(&current).collect();
    assert!(
        gone.is_empty(),
        "existing logs and snapshots contain these fields, and coordinators of feature level {level} expect \
     them: {gone:#?}"
    );
}

#[test]
fn feature_level_table_lists_only_existing_fields_and_levels() {
    let current = current_paths();
    for (level, path) in FEATURES_BY_LEVEL {
        assert!(current.iter().any(|entry| covers(path, entry)), "nothing is at {path}");
        assert!(*level > FeatureLevel::OLDEST_LIVE && *level <= FeatureLevel::SUPPORTED, "{path} is of level {level}");
    }
}
