//! Escapes values interpolated into an expression's string literal: `rows[0].city == '${vars.city}'`.
//!
//! An unescaped value could close the literal and inject code. Only the planner escapes values. The engine does not,
//! because it must render templates identically on coordinators of every version.

use std::collections::BTreeSet;

use super::{
    Expression, ExpressionError, ExpressionScope, literal_text,
    template::{StringTemplate, TemplatePart, as_text},
};

/// Renders the template `text`, whose result is itself a CEL expression. Values substituted inside quotes are escaped.
/// `deferred` lists the variables that are not known yet; a `${…}` that reads one is left unchanged.
pub fn escape_quoted_values(
    text: &str,
    scope: &ExpressionScope,
    deferred: &BTreeSet<String>,
) -> Result<String, ExpressionError> {
    let template = StringTemplate::parse(text)?;
    let mut written = String::new();
    let mut quote = None;
    let mut is_changed = false;
    for part in &template.parts {
        match part {
            TemplatePart::Text(literal) => {
                quote = quote_after(quote, literal);
                written.push_str(&literal.replace("${", "$${"));
            }
            TemplatePart::Secret(name) => written.push_str(&format!("${{secret('{name}')}}")),
            TemplatePart::Expression(expression) => {
                let between = quote.filter(|_| !expression.reads(deferred));
                let value = between.map(|_| as_text(expression, expression.evaluate(scope)?)).transpose()?;
                match (between, value) {
                    (Some(quote), Some(value)) if !is_safe_in_quotes(&value, quote) => {
                        is_changed = true;
                        written.push_str(&escaped(&value, quote).replace("${", "$${"));
                    }
                    _ => written.push_str(&format!("${{{}}}", expression.source())),
                }
            }
        }
    }
    Ok(if is_changed { written } else { text.to_owned() })
}

/// The quote character still open at the end of `text`, if any.
fn quote_after(mut quote: Option<char>, text: &str) -> Option<char> {
    let mut is_escaped = false;
    for c in text.chars() {
        match quote {
            Some(_) if is_escaped => is_escaped = false,
            Some(_) if c == '\\' => is_escaped = true,
            Some(open) if c == open => quote = None,
            None if matches!(c, '\'' | '"') => quote = Some(c),
            _ => {}
        }
    }
    quote
}

/// Whether a value is safe inside the quotes. A value that is already escaped counts as safe.
fn is_safe_in_quotes(value: &str, quote: char) -> bool {
    let is_plain = !value.contains([quote, '\\', '\n', '\r']);
    let whole = || Expression::parse(&format!("{quote}{value}{quote}"));
    is_plain || whole().is_ok_and(|expression| literal_text(&expression.0.tree).is_some())
}

fn escaped(value: &str, quote: char) -> String {
    let mut text = String::with_capacity(value.len() + 2);
    for c in value.chars() {
        match c {
            '\n' => text.push_str("\\n"),
            '\r' => text.push_str("\\r"),
            c if c == quote || c == '\\' => text.extend(['\\', c]),
            c => text.push(c),
        }
    }
    text
}
