//! JSON Schemas for editors: the schemas of the plain files, extended with the keys that the expansion removes.
//!
//! They are looser than `baton check`. A product or a default can supply any required key, and an editor cannot see that.

use baton_model::schema::{group_schema, runbook_schema};
use serde_json::{Map, Value, json};

use super::{hooks::HOOK_POINTS, steps::INHERITED_KEYS};

/// The sections that a group file can partly override, or remove entries from, if it uses a product.
const MERGED_SECTIONS: [&str; 8] =
    ["components", "samples", "alike", "connections", "windows", "runbooks", "automatic", "lease"];

/// The schema of a runbook file.
pub fn runbook_editor_schema() -> Value {
    let mut schema = runbook_schema();
    let hooks = HOOK_POINTS.map(|(name, _)| name);
    let step = &mut schema["$defs"]["Step"];
    let inherited: Vec<(&str, Value)> =
        INHERITED_KEYS.iter().map(|key| (*key, step["properties"][key].clone())).collect();
    for (key, description) in [
        ("include", json!({ "type": "string", "description": "The name of a block, whose steps are inserted here." })),
        ("hook", json!({ "enum": hooks, "description": "Runs the steps of this hook here." })),
    ] {
        step["properties"][key] = description;
        step["oneOf"].as_array_mut().into_iter().for_each(|kinds| kinds.push(json!({ "required": [key] })));
    }
    step["properties"]["with"] = json!({ "type": "object", "description": "The parameters of the included block." });
    step["properties"]["only"] =
        json!({ "enum": ["planned", "forced"], "description": "In a hook: the kind of runbook that runs this step." });
    for pointer in ["/anyOf/0/properties", "/anyOf/1/items/properties"] {
        let undo_actions = step["properties"]["undo"].pointer_mut(pointer).and_then(Value::as_object_mut);
        undo_actions.into_iter().flat_map(Map::values_mut).for_each(allow_named_value);
    }
    for value in step["properties"].as_object_mut().into_iter().flat_map(Map::values_mut) {
        allow_named_value(value);
    }
    for (key, value) in inherited {
        schema["$defs"]["Block"]["then"]["properties"][key] = value;
    }
    let properties = &mut schema["properties"];
    properties["defaults"]["patternProperties"] = json!({ r"\.\*$": { "type": "object" } });
    properties["let"] = json!({ "type": "object", "description": "Named values, inserted wherever the name is used." });
    properties["blocks"] = json!({
        "type": "object",
        "description": "Named lists of steps, for \"include\".",
        "additionalProperties": {
            "type": "object",
            "properties": {
                "params": { "type": "array", "items": { "type": "string" } },
                "optional": { "type": "object", "description": "Optional parameters and their defaults." },
                "steps": step_list(),
            },
            "required": ["steps"],
            "additionalProperties": false,
        },
    });
    for key in ["target", "require"] {
        allow_named_value(&mut properties[key]["items"]);
    }
    // Defaults can supply an action's required parameters.
    let actions = schema["$defs"]["Step"]["properties"].as_object_mut().into_iter().flat_map(Map::values_mut);
    actions.for_each(remove_required);
    remove_required(&mut schema["properties"]["defaults"]);
    schema
}

/// The schema of a group file. `products` are the descriptions (see [`super::describe_product`]) of the products that the
/// file uses. Their settings become the schema of `vars`.
pub fn group_editor_schema(products: &[Value]) -> Value {
    let (mut schema, runbook) = (group_schema(), runbook_editor_schema());
    if !products.is_empty() {
        remove_required(&mut schema["$defs"]);
        for section in MERGED_SECTIONS {
            remove_required(&mut schema["properties"][section]);
            allow_null_entries(&mut schema["properties"][section]);
        }
        let settings: Vec<&Value> = products.iter().filter_map(|one| one["settings"].as_array()).flatten().collect();
        let select = |wanted: &dyn Fn(&Value) -> bool| -> Vec<&Value> {
            settings.iter().copied().filter(|setting| wanted(&setting["on"])).collect()
        };
        schema["properties"]["vars"] = fields_schema(&select(&Value::is_null), "");
        schema["$defs"]["Member"]["properties"]["vars"] = fields_schema(&select(&|on| on == "members"), "");
        let mut of_hosts = fields_schema(&select(&|on| on.is_string() && on != "members"), "");
        // Whether a host needs a setting depends on its role.
        of_hosts["required"] = json!([]);
        schema["$defs"]["Host"]["properties"]["vars"] = of_hosts;
    }
    for (name, definition) in runbook["$defs"].as_object().into_iter().flatten() {
        if schema["$defs"].get(name).is_none() {
            schema["$defs"][name] = definition.clone();
        }
    }
    let properties = &mut schema["properties"];
    for key in ["let", "defaults", "blocks"] {
        properties[key] = runbook["properties"][key].clone();
    }
    properties["use"] = json!({
        "description": "A product such as postgresql@3, a directory such as ./ours, or a list of them.",
        "anyOf": [{ "type": "string" }, { "type": "array", "items": { "type": "string" }, "minItems": 1 }],
    });
    let hooks: Map<String, Value> = HOOK_POINTS.iter().map(|(name, _)| ((*name).to_owned(), step_list())).collect();
    properties["hooks"] = json!({
        "description": "Steps that are inserted into every runbook that moves the primary role.",
        "type": "object",
        "properties": hooks,
        "additionalProperties": false,
    });
    schema
}

fn step_list() -> Value {
    json!({ "type": "array", "items": { "$ref": "#/$defs/Block" } })
}

/// Also allows a `${…}` template, which may name a whole list or mapping.
fn allow_named_value(schema: &mut Value) {
    let description = schema.get("description").cloned();
    *schema = json!({ "anyOf": [schema.take(), { "type": "string", "pattern": r"\$\{" }] });
    if let Some(description) = description {
        schema["description"] = description;
    }
}

/// Makes every key optional, at any depth. The alternatives of a `oneOf` are left alone, because their required keys
/// distinguish them.
fn remove_required(schema: &mut Value) {
    match schema {
        Value::Array(items) => items.iter_mut().for_each(remove_required),
        Value::Object(fields) => {
            fields.retain(|key, value| key != "required" || !value.is_array());
            fields.iter_mut().filter(|(key, _)| *key != "oneOf").for_each(|(_, value)| remove_required(value));
        }
        _ => {}
    }
}

/// Allows `null` for the entries of a section, which removes a product's entry.
fn allow_null_entries(section: &mut Value) {
    for (key, value) in section.as_object_mut().into_iter().flatten() {
        let entries: Vec<&mut Value> = match (key.as_str(), value) {
            ("patternProperties", Value::Object(patterns)) => patterns.values_mut().collect(),
            ("additionalProperties", value) if value.is_object() => vec![value],
            _ => Vec::new(),
        };
        for entry in entries {
            *entry = json!({ "anyOf": [entry.take(), { "type": "null" }] });
        }
    }
}

/// The schema of the mapping whose settings are named `prefix` followed by a key.
fn fields_schema(settings: &[&Value], prefix: &str) -> Value {
    let (mut properties, mut required) = (Map::new(), Vec::new());
    // At the top level, the user's own steps can read further variables.
    let mut others = json!(prefix.is_empty());
    for setting in settings {
        let name = setting["name"].as_str().unwrap_or_default();
        let Some(key) = name.strip_prefix(prefix).filter(|key| !key.contains('.')) else { continue };
        let mut schema = match setting["type"].as_str().unwrap_or_default() {
            "mapping" => fields_schema(settings, &format!("{name}.")),
            "choice" => json!({ "enum": setting["choices"] }),
            "list" => json!({ "type": "array" }),
            "any" => json!({}),
            super::settings::UPSTREAM => json!({ "type": "string" }),
            scalar => json!({ "type": scalar }),
        };
        if setting["description"].is_string() {
            schema["description"] = setting["description"].clone();
        }
        if key == super::settings::ANY_KEY {
            others = schema;
            continue;
        }
        if setting["required"] == true {
            required.push(key);
        }
        properties.insert(key.to_owned(), schema);
    }
    json!({ "type": "object", "properties": properties, "required": required, "additionalProperties": others })
}
