//! Replaces the values that are known only during a run with placeholders, so that an action's parameters can be parsed
//! and its other requirements determined.
//!
//! A placeholder is the expression's source between two private-use characters. A number's placeholder is 0.

use std::collections::BTreeSet;

use baton_model::{
    action::schema_alternatives,
    expression::{Expression, ExpressionError, ExpressionScope, StringTemplate, TemplatePart, render},
    ids::Epoch,
    schema,
};
use serde_json::{Map, Value, json};

const START: char = '\u{e000}';
const END: char = '\u{e001}';

/// The placeholder of `group.epoch`. It is a number, so that expressions can compute with it.
pub(super) const EPOCH: Epoch = Epoch(4_738_291_650_500);
/// The digits that are the same in [`EPOCH`] and in nearby numbers, such as `group.epoch + 1`.
const EPOCH_PREFIX: &str = "4738291650";

/// Replaces each number that was derived from the group's epoch.
pub fn replace_epochs(text: &str, replacement: &str) -> String {
    let mut parts = text.split(EPOCH_PREFIX);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| text + replacement + part.trim_start_matches(|c: char| c.is_ascii_digit()))
}

/// Whether a part of the text is known only during a run.
pub fn has_placeholder(text: &str) -> bool {
    text.contains(START)
}

/// Formats each placeholder as `<EXPRESSION>`.
pub fn display_placeholders(text: &str) -> String {
    text.replace(START, "<").replace(END, ">")
}

/// Renders the parameters of a deferred task. Unknown expressions become placeholders.
pub(super) fn render_params(
    action: &str,
    params: &Value,
    scope: &ExpressionScope,
    is_unknown: &dyn Fn(&Expression) -> bool,
) -> Result<Value, ExpressionError> {
    let params = render(&insert_placeholders(params, is_unknown)?, scope, &BTreeSet::new())?.value;
    let schema = schema::actions().iter().find(|entry| entry.spec.name == action).map(|entry| entry.schema.as_value());
    Ok(schema.and_then(|schema| fit_to_schema(schema, schema, &params)).unwrap_or(params))
}

fn insert_placeholders(value: &Value, is_unknown: &dyn Fn(&Expression) -> bool) -> Result<Value, ExpressionError> {
    let escape = |text: &str| text.replace("${", "$${");
    let format_part = |part: &TemplatePart| match part {
        TemplatePart::Text(text) => escape(text),
        TemplatePart::Secret(name) => format!("${{secret({})}}", json!(name)),
        TemplatePart::Expression(one) if is_unknown(one) => format!("{START}{}{END}", escape(one.source())),
        TemplatePart::Expression(one) => format!("${{{one}}}"),
    };
    match value {
        Value::String(text) => Ok(Value::String(StringTemplate::parse(text)?.parts.iter().map(format_part).collect())),
        Value::Array(items) => items.iter().map(|item| insert_placeholders(item, is_unknown)).collect(),
        Value::Object(fields) => {
            fields.iter().map(|(key, field)| Ok((key.clone(), insert_placeholders(field, is_unknown)?))).collect()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => Ok(value.clone()),
    }
}

/// Gives each placeholder the type that the schema requires. Returns `None` for a value that must be left out because
/// no placeholder is valid there, such as a duration.
fn fit_to_schema(root: &Value, schema: &Value, value: &Value) -> Option<Value> {
    let variants = schema_alternatives(root, schema);
    match value {
        Value::String(text) if has_placeholder(text) => {
            variants.iter().find_map(|variant| build_placeholder(root, variant, value))
        }
        Value::Array(items) => Some(match variants.iter().find_map(|variant| variant.get("items")) {
            Some(schema) => items.iter().filter_map(|item| fit_to_schema(root, schema, item)).collect(),
            None => value.clone(),
        }),
        Value::Object(fields) => {
            let of_other_keys =
                variants.iter().map(|variant| &variant["additionalProperties"]).find(|schema| schema.is_object());
            let fit = |(key, field): (&String, &Value)| match variants
                .iter()
                .find_map(|variant| variant["properties"].get(key))
                .or(of_other_keys)
            {
                Some(schema) => Some((key.clone(), fit_to_schema(root, schema, field)?)),
                None => Some((key.clone(), field.clone())),
            };
            Some(fields.iter().filter_map(fit).collect())
        }
        _ => Some(value.clone()),
    }
}

/// Builds a value of one schema alternative, with `placeholder` wherever a string goes.
fn build_placeholder(root: &Value, variant: &Value, placeholder: &Value) -> Option<Value> {
    if let Some(fixed) = variant.get("const").or(variant["enum"].get(0)) {
        return Some(fixed.clone());
    }
    // The type of an optional value is a list, in which "null" comes last.
    match variant["type"].as_str().or(variant["type"][0].as_str()) {
        None => Some(placeholder.clone()),
        Some("string") => {
            let has_own_syntax = variant.get("pattern").is_some() || *variant == root["$defs"]["Size"];
            (!has_own_syntax).then(|| placeholder.clone())
        }
        Some("integer" | "number") => Some(json!(0)),
        Some("boolean") => Some(json!(false)),
        Some("array") => Some(fit_to_schema(root, &variant["items"], placeholder).into_iter().collect()),
        Some("object") => {
            let required = variant["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
            let field =
                |key: &str| Some((key.to_owned(), fit_to_schema(root, &variant["properties"][key], placeholder)?));
            required.map(field).collect::<Option<Map<String, Value>>>().map(Value::Object)
        }
        Some(_) => None,
    }
}
