//! Resolves the names used in expressions. Decides whether a string is a template, checks that each name is in scope,
//! and records the names that a file references.

use std::collections::{BTreeMap, BTreeSet};

use super::DiagnosticSink;
use crate::{
    diagnostic::ConfigDiagnostic,
    expression::{Expression, ExpressionError, RESERVED, StringTemplate},
    group::DEPENDENCIES,
    runbook::HostSelector,
    yaml::{SourcePosition, YamlNode},
};

/// The built-in root variables.
pub const ROOTS: &[&str] = &["group", "old", "new", "host", "input", "vars", "facts", "item", "accepted_data_loss"];

/// The names that a file references in other files, with their positions.
#[derive(Debug, Default)]
pub(crate) struct CrossFileReferences {
    pub(crate) vars: Vec<(String, SourcePosition)>,
    pub(crate) dependencies: Vec<(String, SourcePosition)>,
    pub(crate) connections: Vec<(String, SourcePosition)>,
    pub(crate) windows: Vec<(String, SourcePosition)>,
    pub(crate) selectors: Vec<(HostSelector, SourcePosition)>,
    /// The member names that runbook inputs use as default values.
    pub(crate) members: Vec<(String, SourcePosition)>,
    /// A group's runbooks: local name, file path, and the position of the path.
    pub(crate) runbooks: Vec<(String, String, SourcePosition)>,
    /// Warnings about misleading values.
    pub(crate) warnings: Vec<ConfigDiagnostic>,
}

/// The names that an expression may reference at a given point in a file.
#[derive(Debug, Clone, Default)]
pub(crate) struct NamesInScope {
    /// The variables in scope besides `group`, `old`, `new` and `vars`. These can be `host`, `input`, `facts`, and
    /// results that earlier steps saved with `register`.
    pub(crate) known: BTreeSet<String>,
    /// The declared inputs.
    pub(crate) inputs: BTreeSet<String>,
    /// Whether an expression may read any `input.NAME`, even an undeclared one. This is true for a group's connections,
    /// which may read the inputs of any runbook that uses them.
    pub(crate) any_input: bool,
    /// The runbook inputs whose value is the name of a group member.
    pub(crate) members: BTreeSet<String>,
    /// The variables that later steps define with `register`, each with its line number in the file.
    pub(crate) later: BTreeMap<String, u32>,
    /// Whether the expression is inside a step with a `for` loop, which defines the variable `item`.
    pub(crate) item: bool,
}

/// Whether the strings in a YAML tree are literals or templates.
pub(crate) enum YamlStringMode<'n> {
    /// Strings are literal. `${` is an error because it would never be substituted; `$${` is a literal `${`.
    Literal,
    Templates {
        names: &'n NamesInScope,
        uses: &'n mut CrossFileReferences,
    },
}

impl YamlStringMode<'_> {
    pub(crate) fn is_templates(&self) -> bool {
        matches!(self, YamlStringMode::Templates { .. })
    }

    /// Whether `text` should be parsed as a template.
    pub(crate) fn is_template(&self, text: &str) -> bool {
        self.is_templates() && text.contains("${")
    }

    /// Validates a template and returns whether it is exactly one `${…}`. Returns `None` after reporting an error.
    pub(crate) fn check_template(
        &mut self,
        text: &str,
        at: SourcePosition,
        label: &str,
        secrets: bool,
        faults: &mut DiagnosticSink<'_>,
    ) -> Option<bool> {
        let YamlStringMode::Templates { names, uses } = self else { return Some(false) };
        let template = match StringTemplate::parse(text) {
            Ok(template) => template,
            Err(error) => {
                report_syntax_error(&error, at, faults);
                return None;
            }
        };
        for expression in template.expressions() {
            names.check(expression, at, uses, faults);
        }
        if !secrets && let Some(secret) = template.secrets().next() {
            let message = format!("secret('{secret}') is not allowed in {label}, which appears in plans and logs");
            let remedy =
                "use secrets only in fields that are resolved on the host: password, environment, stdin, content, set";
            faults.add(at, btn::MISPLACED_SECRET, message, remedy);
            return None;
        }
        Some(template.single_expression().is_some())
    }

    /// Validates and unescapes a string that is not a template.
    pub(crate) fn literal(
        &self,
        text: &str,
        at: SourcePosition,
        label: &str,
        faults: &mut DiagnosticSink<'_>,
    ) -> String {
        if self.is_templates() || !text.contains('$') {
            return text.to_owned();
        }
        if text.replace("$${", "").contains("${") {
            let message = format!("${{…}} is not supported in {label}");
            faults.add(
                at,
                btn::INVALID_EXPRESSION,
                message,
                "use a literal value, or move ${…} into the step; write a literal ${ as $${",
            );
        }
        text.replace("$${", "${")
    }

    pub(crate) fn use_connection(&mut self, node: &YamlNode) {
        if let (YamlStringMode::Templates { uses, .. }, Some(name)) = (self, node.text()) {
            uses.connections.push((name.to_owned(), node.at));
        }
    }
}

impl NamesInScope {
    /// Validates and records the names that an expression references.
    pub(crate) fn check(
        &self,
        expression: &Expression,
        at: SourcePosition,
        uses: &mut CrossFileReferences,
        faults: &mut DiagnosticSink<'_>,
    ) {
        if expression.mentions_secret() {
            let remedy = "secrets are resolved on the host and can only be used alone, as ${secret('name')}";
            faults.add(
                at,
                btn::MISPLACED_SECRET,
                format!("secret() is not allowed inside the expression {:?}", expression.source()),
                remedy,
            );
        }
        for root in expression.references() {
            self.check_root(&root, expression, at, faults);
        }
        for path in expression.required_paths() {
            match (path[0].as_str(), path.get(1)) {
                ("input", Some(name))
                    if !self.any_input && !self.inputs.contains(name) && self.known.contains("input") =>
                {
                    let message =
                        format!("{}, which is not declared", describe_reference(expression, &format!("input.{name}")));
                    let fallback_remedy = format!("add under inputs: {name}: {{ type: string, required: true }}");
                    faults.unknown_name(at, message, name, self.inputs.iter().map(String::as_str), &fallback_remedy);
                }
                ("vars", Some(name)) => uses.vars.push((name.clone(), at)),
                (DEPENDENCIES, Some(name)) => uses.dependencies.push((name.clone(), at)),
                _ => {}
            }
        }
    }

    fn check_root(&self, root: &str, expression: &Expression, at: SourcePosition, faults: &mut DiagnosticSink<'_>) {
        let known = matches!(root, "group" | "old" | "new" | "vars")
            || self.known.contains(root)
            || (root == "item" && self.item);
        if known {
            return;
        }
        if root == "item" {
            let message = format!("{}, but the step has no \"for\"", describe_reference(expression, "item"));
            faults.add(at, btn::UNKNOWN_NAME, message, "add for: [first, second] to the step");
        } else if let Some(line) = self.later.get(root) {
            let message =
                format!("{}, which is not registered until line {line}", describe_reference(expression, root));
            faults.add(
                at,
                btn::UNKNOWN_NAME,
                message,
                "move that step before this one, outside the same \"together\" block",
            );
        } else if ROOTS.contains(&root) || root == DEPENDENCIES {
            let message = format!("{}, which is not available here", describe_reference(expression, root));
            faults.add(at, btn::UNKNOWN_NAME, message, "use group, old, new or vars");
        } else {
            let message = format!("{}, which is not defined", describe_reference(expression, root));
            let candidates = ["group", "old", "new", "vars"].into_iter().chain(self.known.iter().map(String::as_str));
            let remedy = match crate::diagnostic::closest_name(root, candidates) {
                Some(name) => format!("did you mean {name:?}?"),
                None => {
                    format!("write vars.{root} for a variable, input.{root} for an input, or '{root}' for a string")
                }
            };
            faults.add(at, btn::UNKNOWN_NAME, message, remedy);
        }
    }
}

/// Builds the start of an error message: `"EXPRESSION" refers to NAME`. If the expression consists only of that name,
/// returns `the expression refers to NAME` instead.
fn describe_reference(expression: &Expression, subject: &str) -> String {
    if expression.source() == subject {
        format!("the expression refers to {subject}")
    } else {
        format!("{:?} refers to {subject}", expression.source())
    }
}

/// Reports an expression or template that does not parse.
pub(crate) fn report_syntax_error(error: &ExpressionError, at: SourcePosition, faults: &mut DiagnosticSink<'_>) {
    let (message, remedy) = match error {
        ExpressionError::UnclosedBrace { expression } => {
            (format!("{expression:?}: the closing }} is missing"), "close it; a literal ${ is written $${".to_owned())
        }
        ExpressionError::Syntax { .. } => {
            (error.to_string(), "use an expression such as vars.port > 0 && input.mode == 'full'".to_owned())
        }
        other => (other.to_string(), String::new()),
    };
    let secret = matches!(error, ExpressionError::EmbeddedSecret { .. });
    faults.add(at, if secret { btn::MISPLACED_SECRET } else { btn::INVALID_EXPRESSION }, message, remedy);
}

/// Checks that the name of a variable, input or registered result is a valid identifier in expressions.
pub(crate) fn check_identifier(name: &str, subject: &str, at: SourcePosition, faults: &mut DiagnosticSink<'_>) {
    let begins = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') && !name.starts_with("__");
    let plain = begins && name.len() <= 63 && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let reserved = RESERVED.contains(&name) || matches!(name, "true" | "false" | "null" | "in");
    if plain && !reserved {
        return;
    }
    let fixed: String = name.trim().chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
    let remedy = if fixed != name && fixed.starts_with(|c: char| c.is_ascii_alphabetic()) {
        format!("use {fixed:?}: expressions allow only letters, digits and _")
    } else {
        "use letters, digits and _, start with a letter, and avoid reserved words".to_owned()
    };
    faults.add(at, btn::WRONG_VALUE, format!("{name:?} cannot be the name of {subject}"), remedy);
}
