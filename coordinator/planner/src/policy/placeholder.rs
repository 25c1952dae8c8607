//! Replaces the values that are known only during a run with placeholders, so that an action's parameters can be parsed
//! and its other requirements determined.
//!
//! A placeholder is the expression's source between two private-use characters. A third may introduce the
//! [hole](pattern) that allows its values. A number's placeholder is 0.

use std::collections::BTreeSet;

use baton_model::{
    action::schema_alternatives,
    expression::{Expression, ExpressionError, ExpressionScope, StringTemplate, TemplatePart, escape, render},
    ids::Epoch,
    policy::pattern,
    schema,
};
use serde_json::{Map, Value, json};

use super::possible_values::{PossibleValues, combine};

const START: char = '\u{e000}';
const END: char = '\u{e001}';
const HOLE: char = '\u{e002}';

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

/// Returns the placeholder of a value whose form is unknown.
pub(super) fn any_word(source: &str) -> String {
    format!("{START}{source}{END}")
}

pub(super) fn with_hole(source: &str, hole: &str) -> String {
    format!("{START}{source}{HOLE}{hole}{END}")
}

/// Returns a text that stands for any of `texts`.
pub(super) fn one_of(source: &str, texts: &BTreeSet<String>) -> String {
    let to_regex = |text: &String| -> String {
        let regex = |piece: TextPiece<'_>| match piece {
            TextPiece::Literal(text) => pattern::escape_in_hole(text),
            TextPiece::Placeholder { hole, .. } => format!("({})", pattern::hole_regex(hole.unwrap_or(pattern::WORD))),
        };
        split(text).map(regex).collect()
    };
    match Vec::from_iter(texts).as_slice() {
        [] => any_word(source),
        [only] => (*only).clone(),
        _ => with_hole(source, &Vec::from_iter(texts.iter().map(to_regex)).join("|")),
    }
}

enum TextPiece<'a> {
    Literal(&'a str),
    Placeholder { source: &'a str, hole: Option<&'a str> },
}

fn split(text: &str) -> impl Iterator<Item = TextPiece<'_>> {
    text.split([START, END]).enumerate().map(|(position, piece)| match piece.split_once(HOLE) {
        _ if position % 2 == 0 => TextPiece::Literal(piece),
        Some((source, hole)) => TextPiece::Placeholder { source, hole: Some(hole) },
        None => TextPiece::Placeholder { source: piece, hole: None },
    })
}

/// Formats each placeholder as `<EXPRESSION>`.
pub fn display_placeholders(text: &str) -> String {
    let display = |piece: TextPiece<'_>| match piece {
        TextPiece::Literal(text) => text.to_owned(),
        TextPiece::Placeholder { source, .. } => format!("<{source}>"),
    };
    split(text).map(display).collect()
}

/// Formats a text for a policy's `commands`, with a hole for each placeholder and epoch.
pub fn format_pattern(text: &str) -> String {
    const DIGITS: &str = "[0-9]+";
    let is_long_option = |text: &str| {
        let name = text.strip_prefix("--").and_then(|text| text.strip_suffix('='));
        name.is_some_and(|name| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-'))
    };

    let mut formatted = String::new();
    for piece in split(text) {
        formatted += &match piece {
            TextPiece::Literal(text) => {
                let marked = replace_epochs(text, &HOLE.to_string());
                Vec::from_iter(marked.split(HOLE).map(pattern::escape)).join(&pattern::hole(DIGITS))
            }
            TextPiece::Placeholder { hole: Some(hole), .. } => pattern::hole(&replace_epochs(hole, DIGITS)),
            TextPiece::Placeholder { .. } if is_long_option(&formatted) => pattern::hole(pattern::VALUE),
            TextPiece::Placeholder { .. } => pattern::hole(pattern::WORD),
        };
    }
    formatted
}

/// Renders the parameters that a deferred task may have. Unknown expressions become placeholders.
pub(super) fn render_params(
    action: &str,
    params: &Value,
    scope: &ExpressionScope,
    is_unknown: &dyn Fn(&Expression) -> bool,
) -> Result<Vec<Value>, ExpressionError> {
    let schema = schema::actions().iter().find(|entry| entry.spec.name == action).map(|entry| entry.schema.as_value());
    let render_variant = |variant: &Value| {
        let params = render(variant, scope, &BTreeSet::new())?.value;
        Ok(schema.and_then(|schema| fit_to_schema(schema, schema, &params)).unwrap_or(params))
    };
    insert_placeholders(params, &PossibleValues { scope, is_unknown })?.iter().map(render_variant).collect()
}

/// Returns one template for each structure that the value may have.
fn insert_placeholders(value: &Value, possible: &PossibleValues<'_>) -> Result<Vec<Value>, ExpressionError> {
    let combine_children = |children: Vec<&Value>| {
        let choices = children.into_iter().map(|child| insert_placeholders(child, possible));
        Ok::<_, ExpressionError>(combine(choices.collect::<Result<_, _>>()?))
    };
    let variants = match value {
        Value::String(text) => Some(insert_into_text(&StringTemplate::parse(text)?, possible)),
        Value::Array(items) => {
            combine_children(items.iter().collect())?.map(|rows| rows.into_iter().map(Value::Array).collect())
        }
        Value::Object(fields) => combine_children(fields.values().collect())?
            .map(|rows| rows.into_iter().map(|row| fields.keys().cloned().zip(row).collect()).collect()),
        Value::Null | Value::Bool(_) | Value::Number(_) => Some(vec![value.clone()]),
    };
    Ok(variants.unwrap_or_else(|| vec![any_word("too many variants").into()]))
}

fn insert_into_text(template: &StringTemplate, possible: &PossibleValues<'_>) -> Vec<Value> {
    if let Some(only) = template.single_expression().filter(|one| (possible.is_unknown)(one)) {
        return possible.list(only).iter().map(escape).collect();
    }
    let escape_text = |text: &str| text.replace("${", "$${");
    let format_part = |part: &TemplatePart| match part {
        TemplatePart::Text(text) => escape_text(text),
        TemplatePart::Secret(name) => format!("${{secret({})}}", json!(name)),
        TemplatePart::Expression(one) if (possible.is_unknown)(one) => escape_text(&possible.text(one)),
        TemplatePart::Expression(one) => format!("${{{one}}}"),
    };
    vec![Value::String(template.parts.iter().map(format_part).collect())]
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
