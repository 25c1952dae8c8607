//! JSON for `file.edit`. Comments and trailing commas are accepted.

use baton_model::action::file::key_path::KEY_PATH_STEPS_MAX;
use jsonc_parser::{CollectOptions, ParseOptions, ast::Value, common::Ranged, parse_to_ast};

use super::{
    brackets,
    editor::DocumentSyntax,
    error::DocumentError,
    layout::{CommentSyntax, Splice},
    tree::{DocumentNode, NodeKind},
};

const COMMENTS: CommentSyntax = CommentSyntax { line: Some("//"), block: Some(("/*", "*/")) };

const OPTIONS: ParseOptions = ParseOptions {
    allow_comments: true,
    allow_trailing_commas: true,
    // Python writes NaN and Infinity by default.
    allow_non_finite_numbers: true,
    allow_loose_object_property_names: false,
    allow_missing_commas: false,
    allow_single_quoted_strings: false,
    allow_hexadecimal_numbers: false,
    allow_unary_plus_numbers: false,
    allow_bare_decimal_point_numbers: false,
    allow_extended_string_escapes: false,
};

pub struct JsonSyntax;

impl DocumentSyntax for JsonSyntax {
    fn parse(&self, text: &str) -> Result<DocumentNode, DocumentError> {
        let parsed = parse_to_ast(text, &CollectOptions::default(), &OPTIONS)
            .map_err(|error| DocumentError::Syntax(error.to_string()))?;
        convert(text, &parsed.value.ok_or_else(|| DocumentError::Syntax("it is empty".to_owned()))?, 0)
    }

    fn replace(&self, _: &str, old: &DocumentNode, new: &DocumentNode) -> Result<Vec<Splice>, DocumentError> {
        Ok(vec![Splice::replace(old.value.clone(), brackets::format_value(new, quote))])
    }

    fn insert(&self, text: &str, parent: &DocumentNode, new: &DocumentNode) -> Result<Vec<Splice>, DocumentError> {
        Ok(brackets::insert(text, COMMENTS, parent, brackets::format_entry(parent, new, quote)))
    }

    fn remove(&self, text: &str, parent: &DocumentNode, index: usize) -> Result<Vec<Splice>, DocumentError> {
        Ok(brackets::remove(text, COMMENTS, parent, index))
    }
}

fn convert(text: &str, value: &Value<'_>, depth: usize) -> Result<DocumentNode, DocumentError> {
    let range = value.range().start..value.range().end;
    if depth > KEY_PATH_STEPS_MAX {
        return Err(DocumentError::too_deep(text, range.start));
    }
    let mut children = Vec::new();
    let node = match value {
        Value::StringLit(string) => DocumentNode::new(NodeKind::String, string.value.as_ref()),
        Value::NumberLit(_) | Value::BooleanLit(_) => DocumentNode::new(NodeKind::Literal, &text[range.clone()]),
        Value::NullKeyword(_) => DocumentNode::new(NodeKind::Null, "null"),
        Value::Array(array) => {
            for item in &array.elements {
                children.push(convert(text, item, depth + 1)?);
            }
            DocumentNode::new(NodeKind::List, "")
        }
        Value::Object(object) => {
            for property in &object.properties {
                let child = convert(text, &property.value, depth + 1)?;
                let entry = property.start()..child.value.end;
                children.push(DocumentNode { name: property.name.as_str().to_owned(), entry, ..child });
            }
            DocumentNode::new(NodeKind::Mapping, "")
        }
    };
    Ok(DocumentNode { children, entry: range.clone(), value: range, ..node })
}

pub fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
