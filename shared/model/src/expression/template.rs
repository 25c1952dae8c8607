//! `${…}` templates in strings. A string is parsed once into text, expressions and secrets. An expression's result is
//! never parsed as a template.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Expression, ExpressionError, ExpressionErrorReason, ExpressionScope, explain, truncate_source};

/// A string parsed into literal text and expressions.
#[derive(Debug, Clone, PartialEq)]
pub struct StringTemplate {
    pub parts: Vec<TemplatePart>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum TemplatePart {
    Text(String),
    Expression(Expression),
    /// `${secret('name')}`.
    Secret(String),
}

impl StringTemplate {
    /// Parses `source`. `$${` is a literal `${`. A secret must be the only content of its `${…}`.
    pub fn parse(source: &str) -> Result<Self, ExpressionError> {
        let mut parts = Vec::new();
        let mut text = String::new();
        let mut rest = source;
        while let Some(at) = rest.find('$') {
            text.push_str(&rest[..at]);
            rest = &rest[at..];
            if let Some(after) = rest.strip_prefix("$${") {
                text.push_str("${");
                rest = after;
            } else if let Some(after) = rest.strip_prefix("${") {
                let end = expression_end(after)
                    .ok_or_else(|| ExpressionError::UnclosedBrace { expression: truncate_source(rest) })?;
                if !text.is_empty() {
                    parts.push(TemplatePart::Text(std::mem::take(&mut text)));
                }
                parts.push(parse_part(&after[..end])?);
                rest = &after[end + 1..];
            } else {
                text.push('$');
                rest = &rest[1..];
            }
        }
        text.push_str(rest);
        if !text.is_empty() {
            parts.push(TemplatePart::Text(text));
        }
        Ok(Self { parts })
    }

    pub fn expressions(&self) -> impl Iterator<Item = &Expression> {
        self.parts.iter().filter_map(|part| match part {
            TemplatePart::Expression(expression) => Some(expression),
            TemplatePart::Text(_) | TemplatePart::Secret(_) => None,
        })
    }

    pub fn secrets(&self) -> impl Iterator<Item = &str> {
        self.parts.iter().filter_map(|part| match part {
            TemplatePart::Secret(name) => Some(name.as_str()),
            TemplatePart::Text(_) | TemplatePart::Expression(_) => None,
        })
    }

    /// The root variables of all its expressions.
    pub fn references(&self) -> BTreeSet<String> {
        self.expressions().flat_map(Expression::references).collect()
    }

    /// The expression, if the template is exactly one `${…}`. Its value then keeps its type.
    pub fn single_expression(&self) -> Option<&Expression> {
        match self.parts.as_slice() {
            [TemplatePart::Expression(expression)] => Some(expression),
            _ => None,
        }
    }

    /// Renders for display. Never fails: a missing value is shown as "(not known)".
    pub fn render_for_display(&self, scope: &ExpressionScope) -> String {
        let render_part = |part: &TemplatePart| match part {
            TemplatePart::Text(text) => text.clone(),
            TemplatePart::Secret(name) => format!("[secret {name}]"),
            TemplatePart::Expression(expression) => match expression.evaluate(scope) {
                Ok(Value::Null) | Err(_) => "(not known)".to_owned(),
                Ok(Value::String(text)) => text,
                Ok(other) => other.to_string(),
            },
        };
        self.parts.iter().map(render_part).collect()
    }

    fn evaluate(&self, scope: &ExpressionScope) -> Result<Value, ExpressionError> {
        self.evaluate_with(|expression| expression.evaluate(scope))
    }

    /// Renders the template, using `value_of` to evaluate each expression.
    pub(super) fn evaluate_with(
        &self,
        mut value_of: impl FnMut(&Expression) -> Result<Value, ExpressionError>,
    ) -> Result<Value, ExpressionError> {
        if let Some(expression) = self.single_expression() {
            let value = value_of(expression)?;
            reject_secret_reference(expression, &value)?;
            return Ok(value);
        }
        let mut pieces: Vec<Value> = Vec::new();
        let mut text = String::new();
        for part in &self.parts {
            match part {
                TemplatePart::Text(literal) => text.push_str(literal),
                TemplatePart::Expression(expression) => text.push_str(&as_text(expression, value_of(expression)?)?),
                TemplatePart::Secret(name) => {
                    if !text.is_empty() {
                        pieces.push(json!({ "text": std::mem::take(&mut text) }));
                    }
                    pieces.push(json!({ "secret": name }));
                }
            }
        }
        if pieces.is_empty() {
            return Ok(Value::String(text));
        }
        if !text.is_empty() {
            pieces.push(json!({ "text": text }));
        }
        Ok(json!({ "pieces": pieces }))
    }
}

fn parse_part(inner: &str) -> Result<TemplatePart, ExpressionError> {
    let expression = Expression::parse(inner)?;
    if let Some(name) = expression.secret() {
        return Ok(TemplatePart::Secret(name.to_owned()));
    }
    if expression.mentions_secret() {
        return Err(ExpressionError::EmbeddedSecret { expression: truncate_source(inner) });
    }
    Ok(TemplatePart::Expression(expression))
}

/// The offset of the `}` that closes an expression, skipping nested braces and CEL strings.
fn expression_end(text: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    let (mut at, mut depth) = (0, 0usize);
    while at < bytes.len() {
        match bytes[at] {
            b'{' => depth += 1,
            b'}' if depth == 0 => return Some(at),
            b'}' => depth -= 1,
            quote @ (b'\'' | b'"') => {
                let raw = at > 0 && matches!(bytes[at - 1], b'r' | b'R');
                at = string_end(bytes, at, quote, raw)?;
                continue;
            }
            _ => {}
        }
        at += 1;
    }
    None
}

/// The offset just past the string literal that starts at `at`.
fn string_end(bytes: &[u8], at: usize, quote: u8, raw: bool) -> Option<usize> {
    let triple = bytes[at..].starts_with(&[quote; 3]);
    let mut at = at + if triple { 3 } else { 1 };
    while at < bytes.len() {
        match bytes[at] {
            b'\\' if !raw => at += 2,
            byte if byte == quote && !triple => return Some(at + 1),
            byte if byte == quote && bytes[at..].starts_with(&[quote; 3]) => return Some(at + 3),
            _ => at += 1,
        }
    }
    None
}

/// The result of [`render`].
#[derive(Debug, Clone, PartialEq)]
pub struct RenderedTemplateValue {
    pub value: Value,
    /// True if some strings were left unrendered because their variables are not known yet. Render `value` again once
    /// they are known.
    pub deferred: bool,
}

/// Replaces `${…}` in every string of a JSON value.
///
/// A string that is exactly one `${…}` keeps the type of its value.
///
/// `deferred` lists the variables that are not known yet. A string that reads one of them is left unchanged, to be
/// rendered in a second pass. If a second pass is needed, all other strings are escaped, so that it does not alter
/// them.
///
/// `${secret('name')}` becomes a reference to the secret ([`crate::text::TextWithSecrets`]). An expression result that
/// merely looks like such a reference is rejected.
pub fn render(
    value: &Value,
    scope: &ExpressionScope,
    deferred: &BTreeSet<String>,
) -> Result<RenderedTemplateValue, ExpressionError> {
    let waits = !deferred.is_empty() && any_deferred(value, deferred)?;
    Ok(RenderedTemplateValue { value: resolve(value, scope, deferred, waits)?, deferred: waits })
}

fn any_deferred(value: &Value, deferred: &BTreeSet<String>) -> Result<bool, ExpressionError> {
    Ok(match value {
        Value::String(text) => is_deferred(&StringTemplate::parse(text)?, deferred),
        Value::Array(items) => {
            for item in items {
                if any_deferred(item, deferred)? {
                    return Ok(true);
                }
            }
            false
        }
        Value::Object(fields) => {
            for field in fields.values() {
                if any_deferred(field, deferred)? {
                    return Ok(true);
                }
            }
            false
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    })
}

fn is_deferred(template: &StringTemplate, deferred: &BTreeSet<String>) -> bool {
    template.expressions().any(|expression| expression.reads(deferred))
}

fn resolve(
    value: &Value,
    scope: &ExpressionScope,
    deferred: &BTreeSet<String>,
    again: bool,
) -> Result<Value, ExpressionError> {
    Ok(match value {
        Value::String(text) => {
            let template = StringTemplate::parse(text)?;
            if is_deferred(&template, deferred) {
                return Ok(value.clone());
            }
            let resolved = template.evaluate(scope)?;
            if again { escape(&resolved) } else { resolved }
        }
        Value::Array(items) => {
            Value::Array(items.iter().map(|item| resolve(item, scope, deferred, again)).collect::<Result<_, _>>()?)
        }
        Value::Object(fields) => Value::Object(
            fields
                .iter()
                .map(|(key, field)| Ok((key.clone(), resolve(field, scope, deferred, again)?)))
                .collect::<Result<_, ExpressionError>>()?,
        ),
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    })
}

/// Escapes every string in `value`, so that [`render`] returns it unchanged.
pub fn escape(value: &Value) -> Value {
    match value {
        Value::String(text) => Value::String(text.replace("${", "$${")),
        Value::Array(items) => Value::Array(items.iter().map(escape).collect()),
        Value::Object(fields) => {
            Value::Object(fields.iter().map(|(key, field)| (key.clone(), escape(field))).collect())
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

pub(super) fn as_text(expression: &Expression, value: Value) -> Result<String, ExpressionError> {
    match value {
        Value::String(text) => Ok(text),
        Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
        // Format a list as `["a","b"]`, which is both readable and valid in a CEL expression.
        Value::Array(_) => Ok(value.to_string()),
        other => Err(ExpressionError::Evaluation {
            expression: truncate_source(expression.source()),
            reason: ExpressionErrorReason::NotText(explain::type_name(&other)),
        }),
    }
}

/// Rejects values that imitate a secret reference, such as data from a compromised host.
fn reject_secret_reference(expression: &Expression, value: &Value) -> Result<(), ExpressionError> {
    let is_reference = match value {
        Value::Object(fields) if fields.contains_key("pieces") => true,
        Value::Object(fields) => {
            return fields.values().try_for_each(|field| reject_secret_reference(expression, field));
        }
        Value::Array(items) => return items.iter().try_for_each(|item| reject_secret_reference(expression, item)),
        _ => false,
    };
    if !is_reference {
        return Ok(());
    }
    Err(ExpressionError::Evaluation {
        expression: truncate_source(expression.source()),
        reason: ExpressionErrorReason::Other(
            "its value has a field named pieces, which is how a reference to a secret is written".to_owned(),
        ),
    })
}
