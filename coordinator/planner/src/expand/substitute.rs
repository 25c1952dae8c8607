//! Substitutes values for the names that are defined with `let` or passed to a block with `with`.
//!
//! A value is inserted without being evaluated, so it may refer to `host`, `item` or a step's result. Inserted text is
//! not scanned for further names.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    expression::{EXPRESSION_BYTES_MAX, Expression, ExpressionScope, StringTemplate, TemplatePart, render},
    parse::ROOTS,
    yaml::{SourcePosition, YamlContent, YamlEntry, YamlNode},
};
use serde_json::Value;

use super::{
    precedence::{is_identifier, parenthesize, tokens},
    source::{ExpandResult, error, unknown_name},
    tree::{self, ExpansionSizeBudget},
};

/// Words that cannot be used as names because expressions reserve them, in addition to [`ROOTS`].
const RESERVED: [&str; 9] = ["candidate", "hosts", "members", "secret", "rows", "in", "true", "false", "null"];
/// The CEL macros whose first argument declares a loop variable.
const LOOP_MACROS: [&str; 5] = ["map", "filter", "all", "exists", "exists_one"];

/// The named values that are visible at one place.
#[derive(Debug, Clone, Default)]
pub struct NamedValues(BTreeMap<String, YamlNode>);

impl NamedValues {
    /// Creates a set of substitutions without validating the names, so that built-in names such as `host` can be
    /// replaced too.
    pub fn replacing<'a>(values: impl IntoIterator<Item = (&'a str, YamlNode)>) -> Self {
        Self(values.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
    }

    pub fn contains(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Defines a name. The names inside `value` must already be replaced.
    pub fn define(&mut self, name: &str, at: SourcePosition, value: YamlNode) -> ExpandResult<()> {
        let problem = if !is_identifier(name) {
            "it may contain only letters, digits and _"
        } else if ROOTS.contains(&name) || RESERVED.contains(&name) {
            "it is reserved in expressions"
        } else if self.contains(name) {
            "it is already defined"
        } else {
            self.0.insert(name.to_owned(), value);
            return Ok(());
        };
        Err(error(at, btn::CONTRADICTION, format!("cannot define the name {name:?}: {problem}"), "choose another name"))
    }

    /// Defines the names of a `let` mapping. Each may use the names above it.
    pub fn define_all(&mut self, entries: &[YamlEntry]) -> ExpandResult<()> {
        let mut pending: BTreeSet<&str> = entries.iter().map(|entry| entry.key.as_str()).collect();
        let mut budget = ExpansionSizeBudget::default();
        for entry in entries {
            if let Some((name, at)) =
                references(&entry.node).into_iter().find(|(name, _)| pending.contains(name.as_str()))
            {
                let message = format!("{:?} uses {name:?} before it is defined", entry.key);
                return Err(error(
                    at,
                    btn::CONTRADICTION,
                    message,
                    "a name under \"let\" can use only the names above it",
                ));
            }
            pending.remove(entry.key.as_str());
            self.define(&entry.key, entry.at, self.substitute(&entry.node)?)?;
            budget.charge(&self.0[&entry.key], entry.at)?;
        }
        Ok(())
    }

    /// Replaces the names in every `${…}` of a tree.
    pub fn substitute(&self, node: &YamlNode) -> ExpandResult<YamlNode> {
        self.substitute_within(node, &mut ExpansionSizeBudget::default())
    }

    /// Like [`Self::substitute`], for a key such as `when` whose value may be an expression without `${…}`.
    pub fn substitute_expression(&self, node: &YamlNode) -> ExpandResult<YamlNode> {
        let Some(source) = node.text().filter(|text| !text.contains("${")) else { return self.substitute(node) };
        if let Some(value) = self.lookup_whole(source, node.at)? {
            return Ok(value.clone());
        }
        let replaced = self.replace_in_expression(source, node.at)?;
        Ok(if replaced == source { node.clone() } else { tree::string(node.at, replaced) })
    }

    fn substitute_within(&self, node: &YamlNode, budget: &mut ExpansionSizeBudget) -> ExpandResult<YamlNode> {
        match &node.content {
            YamlContent::Map(_) => tree::map_values(node, |entry| self.substitute_within(&entry.node, budget)),
            YamlContent::List(items) => {
                let items = items.iter().map(|item| self.substitute_within(item, budget));
                Ok(tree::list(node.at, items.collect::<ExpandResult<_>>()?))
            }
            YamlContent::Scalar(_) => {
                let replaced = self.substitute_template(node, budget)?;
                budget.charge(&replaced, node.at)?;
                Ok(replaced)
            }
        }
    }

    fn substitute_template(&self, node: &YamlNode, budget: &mut ExpansionSizeBudget) -> ExpandResult<YamlNode> {
        // Leave an invalid template unchanged. It is reported later, when the expanded files are validated.
        let Some(template) = parse_template(node) else { return Ok(node.clone()) };
        if !template.references().iter().any(|name| self.contains(name)) {
            return Ok(node.clone());
        }
        if let Some(expression) = template.single_expression()
            && let Some(value) = self.lookup_whole(expression.source(), node.at)?
        {
            return Ok(value.clone());
        }
        let mut text = TemplateText::default();
        for part in &template.parts {
            let TemplatePart::Expression(expression) = part else {
                text.push(part);
                continue;
            };
            match self.lookup_whole(expression.source(), node.at)? {
                Some(value) if value.scalar().is_some() && !value.is_null() => {
                    budget.charge(value, node.at)?;
                    match parse_template(value) {
                        Some(inner) => inner.parts.iter().for_each(|part| text.push(part)),
                        None => text.0.push_str(value.scalar().map_or("", |scalar| &scalar.raw)),
                    }
                }
                _ => text.push_expression(&self.replace_in_expression(expression.source(), node.at)?),
            }
        }
        Ok(tree::string(node.at, text.0))
    }

    /// Returns a named value if the whole expression is just that name, or one of its fields such as `server.port`.
    fn lookup_whole(&self, source: &str, at: SourcePosition) -> ExpandResult<Option<&YamlNode>> {
        let tokens = tokens(source);
        Ok(self.lookup(&tokens, at)?.filter(|(_, length)| *length == tokens.len()).map(|(value, _)| value))
    }

    /// If the tokens start with a defined name, returns its value and the number of tokens used. Fields of a mapping,
    /// as in `server.port`, are selected here.
    fn lookup(&self, tokens: &[(usize, &str)], at: SourcePosition) -> ExpandResult<Option<(&YamlNode, usize)>> {
        let token = |index: usize| tokens.get(index).map_or("", |(_, text)| *text);
        let Some(mut value) = self.0.get(token(0)).filter(|_| token(1) != "(") else { return Ok(None) };
        let mut length = 1;
        while tree::is_map(value) && token(length) == "." && token(length + 2) != "(" {
            let field = token(length + 1);
            value = value.get(field).ok_or_else(|| {
                let message = format!("{:?} has no field {field:?}", token(length - 1));
                unknown_name(
                    at,
                    btn::UNKNOWN_NAME,
                    message,
                    field,
                    value.entries().iter().map(|entry| entry.key.as_str()),
                )
            })?;
            length += 2;
        }
        Ok(Some((value, length)))
    }

    fn replace_in_expression(&self, source: &str, at: SourcePosition) -> ExpandResult<String> {
        let tokens = tokens(source);
        let token = |index: usize| tokens.get(index).map_or("", |(_, text)| *text);
        let is_loop = |index: &usize| LOOP_MACROS.contains(&token(*index)) && token(index + 1) == "(";
        let loop_variables: BTreeSet<&str> = (0..tokens.len()).filter(is_loop).map(|index| token(index + 2)).collect();
        let (mut replaced, mut copied, mut index) = (String::new(), 0, 0);
        while index < tokens.len() {
            let before = index.checked_sub(1).map_or("", token);
            let found = if before == "." { None } else { self.lookup(&tokens[index..], at)? };
            let Some((value, length)) = found else {
                index += 1;
                continue;
            };
            let name = token(index);
            let used = references(value);
            let mut names = used.iter().map(|(name, _)| name.as_str()).chain([name]);
            if let Some(hidden) = names.find(|name| loop_variables.contains(name)) {
                let message =
                    format!("the loop variable {hidden:?} would change the meaning of the named value {name:?}");
                return Err(error(at, btn::CONTRADICTION, message, "rename the loop variable"));
            }
            let (last_start, last) = tokens[index + length - 1];
            replaced.push_str(&source[copied..tokens[index].0]);
            replaced.push_str(&parenthesize(&to_expression(value, at)?, before, token(index + length)));
            if replaced.len() > EXPRESSION_BYTES_MAX {
                let message = format!("the expanded expression is longer than {EXPRESSION_BYTES_MAX} bytes");
                return Err(error(at, btn::LIMIT_EXCEEDED, message, "split it up with a step's \"register\""));
            }
            (copied, index) = (last_start + last.len(), index + length);
        }
        Ok(replaced + &source[copied..])
    }
}

/// A template that is being written part by part.
#[derive(Default)]
struct TemplateText(String);

impl TemplateText {
    fn push(&mut self, part: &TemplatePart) {
        match part {
            TemplatePart::Expression(expression) => self.push_expression(expression.source()),
            TemplatePart::Secret(name) => self.push_expression(&format!("secret({})", quote(name))),
            TemplatePart::Text(text) => {
                if text.starts_with('{') || text.starts_with("${") {
                    self.protect_trailing_dollar();
                }
                self.0.push_str(&text.replace("${", "$${"));
            }
        }
    }

    fn push_expression(&mut self, source: &str) {
        self.protect_trailing_dollar();
        self.0.push_str(&format!("${{{source}}}"));
    }

    /// Keeps a literal `$` from combining with the next part into `${` or `$${`.
    fn protect_trailing_dollar(&mut self) {
        let literal = self.0.trim_end_matches('$').len();
        let dollars = self.0.split_off(literal);
        if !dollars.is_empty() {
            self.0.push_str(&format!("${{'{dollars}'}}"));
        }
    }
}

fn parse_template(node: &YamlNode) -> Option<StringTemplate> {
    StringTemplate::parse(node.text()?).ok()
}

/// Returns the root variables that the templates in a tree read, with their positions.
pub fn references(node: &YamlNode) -> Vec<(String, SourcePosition)> {
    let templates =
        tree::strings(node).into_iter().filter_map(|(text, at)| Some((StringTemplate::parse(text).ok()?, at)));
    templates.flat_map(|(template, at)| template.references().into_iter().map(move |name| (name, at))).collect()
}

/// Returns the expression of a condition, which may be written with or without `${…}`.
pub fn condition_source(node: &YamlNode) -> ExpandResult<String> {
    let scalar = node.scalar().filter(|_| !node.is_null());
    let text = scalar.ok_or_else(|| error(node.at, btn::WRONG_VALUE, "\"when\" must be an expression", ""))?.raw.trim();
    let template = StringTemplate::parse(text).ok();
    Ok(template.as_ref().and_then(StringTemplate::single_expression).map_or(text, Expression::source).to_owned())
}

/// Writes a value as a CEL expression.
fn to_expression(node: &YamlNode, used_at: SourcePosition) -> ExpandResult<String> {
    let join = |parts: ExpandResult<Vec<String>>, separator: &str| parts.map(|parts| parts.join(separator));
    match &node.content {
        YamlContent::List(items) => {
            Ok(format!("[{}]", join(items.iter().map(|item| to_expression(item, used_at)).collect(), ", ")?))
        }
        YamlContent::Map(entries) => {
            let field =
                |entry: &YamlEntry| Ok(format!("{}: {}", quote(&entry.key), to_expression(&entry.node, used_at)?));
            Ok(format!("{{{}}}", join(entries.iter().map(field).collect(), ", ")?))
        }
        YamlContent::Scalar(scalar) => {
            let Value::String(text) = &scalar.value else { return Ok(scalar.value.to_string()) };
            let template = StringTemplate::parse(text)
                .map_err(|syntax| error(node.at, btn::INVALID_EXPRESSION, syntax.to_string(), ""))?;
            if let Some(expression) = template.single_expression() {
                return Ok(expression.source().to_owned());
            }
            let parts = template.parts.iter().map(|part| match part {
                TemplatePart::Text(text) => Ok(quote(text)),
                TemplatePart::Expression(expression) => Ok(format!("string({expression})")),
                TemplatePart::Secret(name) => {
                    let message = format!("this expression uses a named value that contains the secret {name:?}");
                    Err(error(used_at, btn::MISPLACED_SECRET, message, "use the name on its own, as in \"${name}\""))
                }
            });
            if template.parts.is_empty() { Ok(quote("")) } else { join(parts.collect(), " + ") }
        }
    }
}

fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'").replace('\n', "\\n").replace('\r', "\\r"))
}

/// Evaluates the templates in a tree now. The result is plain data, in which `${` is not escaped.
pub fn evaluate(node: &YamlNode, scope: &ExpressionScope) -> ExpandResult<Value> {
    let rendered = render(&node.to_json(), scope, &BTreeSet::new());
    rendered
        .map(|rendered| rendered.value)
        .map_err(|failure| error(node.at, btn::INVALID_EXPRESSION, failure.to_string(), ""))
}

/// Evaluates the templates under the given keys now, if they read only `vars`. The expanded file format allows no
/// templates in these keys.
pub fn resolve_keys(node: &YamlNode, keys: &[&str], scope: &ExpressionScope) -> ExpandResult<YamlNode> {
    tree::map_values(node, |entry| {
        let read = if keys.contains(&entry.key.as_str()) { references(&entry.node) } else { Vec::new() };
        match !read.is_empty() && read.iter().all(|(name, _)| scope.contains_key(name)) {
            true => {
                Ok(tree::from_json(entry.node.at, &baton_model::expression::escape(&evaluate(&entry.node, scope)?)))
            }
            false => Ok(entry.node.clone()),
        }
    })
}
