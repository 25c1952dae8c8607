//! JSON Schemas for Baton's YAML files, generated from the Rust types. Used by editors and by [`crate::parse`] for
//! validation.

use std::sync::LazyLock;

use schemars::schema_for;
use serde_json::{Map, Value, json};

use crate::{
    access::AccessRules,
    action::{self, ActionSpec, Capability, sql::Connection},
    group::{ComponentProbe, ConfigDriftCheckDefinition, Group, HostSampleDefinition, MonitoredComponent},
    notifications::NotificationConfig,
    runbook::{
        MarkMemberDetachedParams, MarkMemberRejoinedParams, RearmFailoverParams, RoleTransferParams, RunbookFile,
        RunbookPreconditionSpec, StepOptions, UnreachableCheckParams,
    },
};

macro_rules! types {
    ($($(#[$doc:meta])* $name:ident = $type:ty;)*) => {
        $($(#[$doc])* pub(crate) fn $name() -> &'static Value {
            static SCHEMA: LazyLock<Value> = LazyLock::new(|| schema_for!($type).to_value());
            &SCHEMA
        })*
    };
}

types! {
    access_types = AccessRules;
    group_types = Group;
    notices_types = NotificationConfig;
    connection_types = Connection;
    sample_types = HostSampleDefinition;
    comparison_types = ConfigDriftCheckDefinition;
    component_types = MonitoredComponent;
    probe_types = ComponentProbe;
    runbook_types = RunbookFile;
    step_types = StepOptions;
    rule_types = RunbookPreconditionSpec;
    transfer_types = RoleTransferParams;
    rejoined_types = MarkMemberRejoinedParams;
    detached_types = MarkMemberDetachedParams;
    rearm_types = RearmFailoverParams;
    unreached_types = UnreachableCheckParams;
}

/// The action catalog, cached because generating its schemas is expensive.
pub fn actions() -> &'static [action::ActionCatalogueEntry] {
    static ACTIONS: LazyLock<Vec<action::ActionCatalogueEntry>> = LazyLock::new(action::catalogue);
    &ACTIONS
}

/// The schema of a string that contains a `${…}` template.
fn template_schema() -> Value {
    json!({ "type": "string", "pattern": r"\$\{" })
}

/// The schema of a mapping that holds one of the selected actions.
fn single_action(description: &str, selects: fn(&ActionSpec) -> bool, definitions: &mut Map<String, Value>) -> Value {
    let selected = actions().iter().filter(|entry| selects(entry.spec));
    let properties: Map<String, Value> =
        selected.map(|entry| (entry.spec.name.to_owned(), published_action(entry, definitions))).collect();
    json!({
        "description": description,
        "type": "object", "properties": properties, "additionalProperties": false, "minProperties": 1, "maxProperties": 1
    })
}

/// The JSON Schema of a group file.
pub fn group_schema() -> Value {
    let mut schema = group_types().clone();
    let mut definitions = Map::new();
    let read_only = "A single read-only action and its parameters.";
    let read_only = single_action(read_only, ActionSpec::is_read_only, &mut definitions);
    let compared = "A single action that returns the names and values to compare.";
    let compared = single_action(compared, |spec| spec.has(Capability::Comparable), &mut definitions);
    schema["$defs"]["Sample"]["properties"]["action"] = read_only;
    schema["$defs"]["Likeness"]["properties"]["action"] = compared;
    let probe = published(probe_types(), &mut definitions, "probe");
    // Let a SQL probe refer to its connection by name. The schema of the probe's query is an `anyOf` with two
    // alternatives: the query object and a `${…}` template. Patch the first one.
    let query = definitions.get_mut("probe.Query");
    if let Some(connection) = query.and_then(|query| query.pointer_mut("/anyOf/0/properties/connection")) {
        *connection = allow_connection_name(connection);
    }
    if let Some(component) = schema.pointer_mut("/$defs/Component/properties") {
        component["probe"] = probe;
        let stop = "The action that stops the component. Default: stop the probe's service or process.";
        component["stop"] = single_action(stop, |spec| spec.has(Capability::StopsComponent), &mut definitions);
    }
    let connection = published(connection_types(), &mut definitions, "connection");
    schema["properties"]["connections"]["additionalProperties"] = connection;
    if let Some(known) = schema["$defs"].as_object_mut() {
        known.extend(definitions);
    }
    schema["title"] = json!("Baton group");
    schema
}

/// The JSON Schema of an access file.
pub fn access_schema() -> Value {
    let mut schema = access_types().clone();
    schema["title"] = json!("Baton access");
    schema
}

/// The JSON Schema of a runbook file.
pub fn runbook_schema() -> Value {
    let mut schema = runbook_types().clone();
    let mut definitions = Map::new();
    let mut actions = Map::new();
    for entry in action::catalogue() {
        actions.insert(entry.spec.name.to_owned(), published_action(&entry, &mut definitions));
    }
    // An action's required parameters are optional under the runbook's `defaults` key, because each step can supply
    // them.
    let without_required = |(name, action): (&String, &Value)| {
        let mut action = action.clone();
        if let Some(fields) = action.as_object_mut() {
            fields.remove("required");
        }
        (name.clone(), action)
    };
    let defaults: Map<String, Value> = actions.iter().map(without_required).collect();
    schema["properties"]["defaults"] = json!({
        "description": "Default parameters for each action, applied to all steps that use it.",
        "type": "object", "properties": defaults, "additionalProperties": false
    });
    let mut step = published(step_types(), &mut definitions, "step");
    let one_action =
        json!({ "type": "object", "properties": actions.clone(), "additionalProperties": false, "minProperties": 1 });
    let mut properties = json!({
        "name": { "type": "string", "description": "The name of the step. Default: the action and its target." },
        "on": {
            "description": "The hosts: ROLE, old.ROLE, new.ROLE, others.ROLE, host:NAME, or a list of these.",
            "anyOf": [{ "type": "string" }, { "type": "array", "items": { "type": "string" }, "minItems": 1 }]
        },
        "when": { "type": ["string", "boolean"], "description": "An expression: the step is skipped unless it is true." },
        "for": { "description": "Runs the step once for each item of this list.", "anyOf": [{ "type": "array", "minItems": 1 }, { "type": "string" }] },
        "refuse": {
            "type": "string",
            "description": "For a precheck: the run cannot start unless it passes on every host. The text tells the \
             operator what to do."
        },
        "overwrites_data": {
            "type": ["string", "boolean"],
            "description": "True, or an expression: the step destroys the data of the member on which it runs."
        },
        "saved_to": { "type": "string", "description": "With overwrites_data: where earlier steps have saved that data." },
        "undo": {
            "description": "The actions that abort runs to undo this step before the role transfer.",
            "anyOf": [one_action.clone(), { "type": "array", "items": one_action }]
        },
        "confirm": { "type": "string", "description": "Waits for an operator's confirmation." },
        "approval": { "type": "string", "description": "Waits for approval by a second operator." },
        "role.transfer": nullable(published(transfer_types(), &mut definitions, "role.transfer")),
        "role.rejoined": published(rejoined_types(), &mut definitions, "role.rejoined"),
        "role.detached": published(detached_types(), &mut definitions, "role.detached"),
        "automatic.rearm": nullable(published(rearm_types(), &mut definitions, "automatic.rearm")),
        "coordinators.unreachable": published(unreached_types(), &mut definitions, "coordinators.unreachable"),
    });
    let step_kinds = [
        "confirm",
        "approval",
        "role.transfer",
        "role.rejoined",
        "role.detached",
        "automatic.rearm",
        "coordinators.unreachable",
    ]
    .into_iter()
    .map(str::to_owned)
    .chain(actions.keys().cloned());
    step["oneOf"] = step_kinds.map(|work| json!({ "required": [work] })).collect();
    if let (Some(properties), Some(known)) = (properties.as_object_mut(), step["properties"].as_object_mut()) {
        known.append(properties);
        known.extend(actions);
    }
    definitions.insert("Step".to_owned(), step);
    let step = json!({ "$ref": "#/$defs/Step" });
    definitions.insert(
        "Block".to_owned(),
        json!({ "if": { "required": ["together"] }, "then": {
            "type": "object",
            "properties": { "together": { "type": "array", "items": step, "minItems": 1 } },
            "additionalProperties": false
        }, "else": step }),
    );
    let blocks = json!({ "type": "array", "items": { "$ref": "#/$defs/Block" } });
    schema["properties"]["prechecks"] = json!({ "description": "Read-only checks that run before the steps.", "anyOf": [blocks.clone(), { "type": "null" }] });
    schema["properties"]["steps"] = blocks;
    if let Some(required) = schema["required"].as_array_mut() {
        required.push(json!("steps"));
    }
    if !schema["$defs"].is_object() {
        schema["$defs"] = json!({});
    }
    if let Some(known) = schema["$defs"].as_object_mut() {
        known.extend(definitions);
    }
    schema["title"] = json!("Baton runbook");
    schema
}

/// The JSON Schema of a notifications file.
pub fn notices_schema() -> Value {
    let mut schema = notices_types().clone();
    schema["title"] = json!("Baton notices");
    schema
}

/// The schema of an action's parameters, also allowing connections to be referenced by name.
fn published_action(entry: &action::ActionCatalogueEntry, definitions: &mut Map<String, Value>) -> Value {
    let mut own = published(entry.schema.as_value(), definitions, entry.spec.name);
    for pointer in ["/properties/connection", "/properties/replicas/items", "/properties/replicas/anyOf/0/items"] {
        if let Some(connection) = own.pointer_mut(pointer) {
            *connection = allow_connection_name(connection);
        }
    }

    own
}

fn allow_connection_name(definition: &Value) -> Value {
    json!({
        "description": "a connection name from the group file, or an inline connection",
        "anyOf": [{ "type": "string" }, definition]
    })
}

fn nullable(schema: Value) -> Value {
    json!({ "anyOf": [schema, { "type": "null" }] })
}

/// Returns a type's JSON Schema, extended to allow `${…}` templates as values. Its subschemas are moved to
/// `definitions`. Their names are prefixed with `owner`, because two actions may have types of the same name.
fn published(schema: &Value, definitions: &mut Map<String, Value>, owner: &str) -> Value {
    let mut schema = schema.clone();
    if let Some(fields) = schema.as_object_mut() {
        fields.remove("$schema");
        fields.remove("title");
        if let Some(Value::Object(own)) = fields.remove("$defs") {
            for (name, definition) in own {
                definitions.insert(format!("{owner}.{name}"), allow_templates(definition, owner, true));
            }
        }
    }
    allow_templates(schema, owner, false)
}

/// Allows a template in place of every value that is not already a free-form string.
fn allow_templates(schema: Value, owner: &str, allow_template: bool) -> Value {
    let Value::Object(mut fields) = schema else { return schema };
    if let Some(name) = fields.get("$ref").and_then(Value::as_str).and_then(|path| path.strip_prefix("#/$defs/")) {
        let name = format!("#/$defs/{owner}.{name}");
        fields.insert("$ref".to_owned(), Value::from(name));
    }
    for key in ["properties", "patternProperties"] {
        if let Some(Value::Object(inner)) = fields.get_mut(key) {
            for (_, inner) in inner.iter_mut() {
                *inner = allow_templates(inner.take(), owner, true);
            }
        }
    }
    for key in ["additionalProperties", "items"] {
        if let Some(inner) = fields.get_mut(key).filter(|inner| inner.is_object()) {
            *inner = allow_templates(inner.take(), owner, true);
        }
    }
    let mut has_alternatives = false;
    for key in ["anyOf", "oneOf"] {
        if let Some(Value::Array(inner)) = fields.get_mut(key) {
            has_alternatives = true;
            for inner in inner.iter_mut() {
                *inner = allow_templates(inner.take(), owner, false);
            }
        }
    }
    let free_text = fields.get("type").and_then(Value::as_str) == Some("string")
        && !fields.contains_key("enum")
        && !fields.contains_key("pattern");
    let accepts_anything = fields.is_empty()
        || (!has_alternatives
            && !fields.contains_key("type")
            && !fields.contains_key("const")
            && !fields.contains_key("enum"));
    if !allow_template || free_text || accepts_anything {
        return Value::Object(fields);
    }
    let mut outer = Map::new();
    for key in ["description", "default"] {
        outer.extend(fields.remove_entry(key));
    }
    outer.insert("anyOf".to_owned(), json!([Value::Object(fields), template_schema()]));
    Value::Object(outer)
}
