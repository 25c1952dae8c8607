//! Builds user-facing expression errors that name the missing path and the available alternatives.

use std::collections::BTreeSet;

use baton_encoding::join_truncated;
use cel::{ExecutionError, ParseErrors};
use serde_json::Value;

use super::{ExpressionError, ExpressionErrorReason, ExpressionScope, truncate_source};

/// CEL's reserved words.
pub(crate) const RESERVED: &[&str] = &[
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

/// Describes the first syntax error and the text at its position.
pub(super) fn describe_syntax_error(source: &str, errors: &ParseErrors) -> ExpressionErrorReason {
    let Some(first) = errors.errors.iter().min_by_key(|error| error.pos) else {
        return ExpressionErrorReason::Other("it cannot be read".to_owned());
    };
    let column = usize::try_from(first.pos.1).unwrap_or(0);
    // The CEL parser's columns are 0-based or 1-based depending on the error; either is close enough for a message.
    let rest: String = source.chars().skip(column.saturating_sub(1)).take(20).collect();
    if let Some(wrong) = source.split_whitespace().find(|word| matches!(*word, "and" | "or" | "not" | "=")) {
        let right = match wrong {
            "and" => "&&",
            "or" => "||",
            "not" => "!",
            _ => "==",
        };
        return ExpressionErrorReason::WrongOperator { found: wrong.to_owned(), expected: right };
    }
    let words = || source.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    if words().any(|word| word == "var") {
        return ExpressionErrorReason::Other("a variable is written vars.name".to_owned());
    }
    if let Some(word) = words().find(|word| RESERVED.contains(word)) {
        return ExpressionErrorReason::ReservedWord(word.to_owned());
    }
    if first.msg.contains("<EOF>") || rest.trim().is_empty() {
        return ExpressionErrorReason::UnexpectedEnd;
    }
    ExpressionErrorReason::UnexpectedText(rest)
}

pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "true or false",
        Value::Number(number) if number.is_f64() => "a number",
        Value::Number(_) => "a whole number",
        Value::String(_) => "text",
        Value::Array(_) => "a list",
        Value::Object(_) => "a map",
    }
}

pub(super) fn missing_root(source: &str, name: &str, scope: &ExpressionScope) -> ExpressionError {
    let names: Vec<&str> = scope.keys().map(String::as_str).collect();
    ExpressionError::Missing {
        expression: truncate_source(source),
        missing: format!("variable {name}"),
        there: format!("there are {}", format_names(&names)),
    }
}

/// Converts a CEL evaluation error into a message for the user. If a field is missing, the message names that field and
/// lists the fields that exist.
pub(super) fn evaluation_error(
    source: &str,
    paths: &BTreeSet<Vec<String>>,
    scope: &ExpressionScope,
    error: &ExecutionError,
) -> ExpressionError {
    if matches!(error, ExecutionError::NoSuchKey(_) | ExecutionError::NoSuchOverload(_))
        && let Some((missing, there)) = paths.iter().find_map(|path| find_missing_field(path, scope))
    {
        return ExpressionError::Missing { expression: truncate_source(source), missing, there };
    }
    let reason = match error {
        ExecutionError::NoSuchKey(key) => format!("there is no field {key}"),
        ExecutionError::UndeclaredReference(name) => format!("there is no {name}"),
        ExecutionError::NoSuchOverload(error) => {
            let types = error.argument_types().join(" and ");
            format!("{} does not work on {types}", operator(error.function()))
        }
        ExecutionError::UnsupportedBinaryOperator(operator, left, right) => {
            format!("{} does not work on {} and {}", sign(operator), left.type_of(), right.type_of())
        }
        ExecutionError::ValuesNotComparable(left, right) => {
            format!("{} cannot be compared with {}", left.type_of(), right.type_of())
        }
        ExecutionError::DivisionByZero(_) | ExecutionError::RemainderByZero(_) => "division by zero".to_owned(),
        ExecutionError::IndexOutOfBounds(_) => {
            return ExpressionError::Evaluation {
                expression: truncate_source(source),
                reason: ExpressionErrorReason::IndexOutOfRange,
            };
        }
        ExecutionError::Overflow(..) => "the number is too large".to_owned(),
        other => truncate_source(&other.to_string()),
    };
    ExpressionError::Evaluation { expression: truncate_source(source), reason: ExpressionErrorReason::Other(reason) }
}

/// Converts a CEL operator name such as `_+_` to its symbol.
fn operator(function: &str) -> String {
    match function {
        "_[_]" => "[ ]".to_owned(),
        "_?_:_" => "? :".to_owned(),
        name => name.trim_matches(['_', '@']).to_owned(),
    }
}

fn sign(operator: &str) -> &str {
    match operator {
        "add" => "+",
        "sub" => "-",
        "mul" => "*",
        "div" => "/",
        "rem" => "%",
        other => other,
    }
}

fn find_missing_field(path: &[String], scope: &ExpressionScope) -> Option<(String, String)> {
    let mut at = scope.get(&path[0])?;
    for (depth, field) in path.iter().enumerate().skip(1) {
        let so_far = path[..depth].join(".");
        match at {
            Value::Object(fields) => match fields.get(field) {
                Some(found) => at = found,
                None => {
                    let names: Vec<&str> = fields.keys().map(String::as_str).collect();
                    let there = if names.is_empty() {
                        "it is empty".to_owned()
                    } else {
                        format!("it has {}", format_names(&names))
                    };
                    return Some((format!("field {field} in {so_far}"), there));
                }
            },
            other => return Some((format!("field {field} in {so_far}"), format!("{so_far} is {}", type_name(other)))),
        }
    }
    None
}

/// Joins up to twelve names for a message.
pub(super) fn format_names(names: &[&str]) -> String {
    if names.is_empty() { "none".to_owned() } else { join_truncated(names, 12) }
}
