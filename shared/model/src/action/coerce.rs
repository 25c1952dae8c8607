//! Converts numbers and booleans to strings where an action expects a string: `argv: [/bin/x, "${vars.port}"]`.
//!
//! This is needed because `"${vars.port}"` evaluates to a number despite its quotes, which surprises runbook authors. A
//! string that is a single `${…}` expression takes the type of its value. Values without `${…}` have already been
//! validated against the schema.

use serde_json::Value;

/// Converts the numbers and booleans in `value` to strings wherever `schema` accepts only strings. References in
/// `schema` resolve against `root`.
pub(crate) fn coerce_scalars(root: &Value, schema: &Value, value: &Value) -> Value {
    let variants = schema_alternatives(root, schema);
    match value {
        Value::Number(_) | Value::Bool(_) if accepts_only_strings(&variants) => Value::String(value.to_string()),
        Value::Array(items) => match variants.iter().find_map(|variant| variant.get("items")) {
            Some(schema) => items.iter().map(|item| coerce_scalars(root, schema, item)).collect(),
            None => value.clone(),
        },
        Value::Object(fields) => {
            // Find the schema for keys that are not listed by name. Ignore `additionalProperties: false`, because one
            // schema alternative may forbid a key that another allows.
            let any = variants
                .iter()
                .filter_map(|variant| variant.get("additionalProperties"))
                .find(|schema| schema.is_object());
            let of_key = |key: &str| variants.iter().find_map(|variant| variant["properties"].get(key)).or(any);
            let one = |(key, field): (&String, &Value)| {
                let value = of_key(key).map_or_else(|| field.clone(), |schema| coerce_scalars(root, schema, field));
                (key.clone(), value)
            };
            fields.iter().map(one).collect()
        }
        _ => value.clone(),
    }
}

/// Flattens a schema into its alternatives, resolving references.
pub fn schema_alternatives<'a>(root: &'a Value, schema: &'a Value) -> Vec<&'a Value> {
    let (mut pending, mut found) = (vec![schema], Vec::new());
    while let Some(schema) = pending.pop() {
        let alternatives = schema["anyOf"].as_array().or_else(|| schema["oneOf"].as_array());
        if let Some(reference) = schema["$ref"].as_str() {
            pending.push(&root["$defs"][reference.rsplit('/').next().unwrap_or_default()]);
        } else if let Some(alternatives) = alternatives {
            pending.extend(alternatives);
        } else {
            found.push(schema);
        }
    }
    found
}

fn accepts_only_strings(variants: &[&Value]) -> bool {
    let takes = |variant: &Value, kind: &str| {
        variant["type"] == kind || variant["type"].as_array().is_some_and(|kinds| kinds.iter().any(|one| one == kind))
    };
    let takes_more = |variant: &&Value| {
        // A schema without a type accepts anything.
        variant["type"].is_null() || ["number", "integer", "boolean"].iter().any(|kind| takes(variant, kind))
    };
    variants.iter().any(|variant| takes(variant, "string")) && !variants.iter().any(takes_more)
}
