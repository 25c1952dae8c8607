//! Parses a runbook's `target` and `require` rules. Each rule is an expression that must be true, with a message to
//! show if it is not.
//!
//! The planner evaluates the rules before a run exists, so they cannot reference a host or the results of steps.

use std::collections::BTreeSet;

use super::{
    DiagnosticSink,
    names::{CrossFileReferences, NamesInScope, YamlStringMode, report_syntax_error},
    schema_check::SchemaValidator,
};
use crate::{
    expression::{Expression, StringTemplate},
    ids::ComponentName,
    runbook::{BUILT_IN_GUARDS, RunbookPrecondition, RunbookPreconditionSpec},
    schema,
    yaml::{SourcePosition, YamlContent, YamlEntry, YamlNode},
};

/// Parses `target` or `require`. A rule that cannot be parsed is reported and skipped.
pub(super) fn read(
    entry: Option<&YamlEntry>,
    inputs: &BTreeSet<String>,
    uses: &mut CrossFileReferences,
    faults: &mut DiagnosticSink<'_>,
) -> Vec<RunbookPrecondition> {
    let Some(entry) = entry else { return Vec::new() };
    let of_target = entry.key == "target";
    let YamlContent::List(items) = &entry.node.content else {
        let message = format!("{:?} must be a list of rules", entry.key);
        faults.add(entry.at, btn::WRONG_VALUE, message, "add - { expect: EXPRESSION, because: TEXT } for each rule");
        return Vec::new();
    };
    let mut known: BTreeSet<String> =
        ["input", "facts", "hosts", "members", crate::group::DEPENDENCIES].map(str::to_owned).into();
    if of_target {
        known.insert("candidate".to_owned());
    }
    let names = NamesInScope { known, inputs: inputs.clone(), ..NamesInScope::default() };
    items.iter().filter_map(|item| read_rule(item, of_target, &names, uses, faults)).collect()
}

fn read_rule(
    node: &YamlNode,
    of_target: bool,
    names: &NamesInScope,
    uses: &mut CrossFileReferences,
    faults: &mut DiagnosticSink<'_>,
) -> Option<RunbookPrecondition> {
    let schema = schema::rule_types();
    let strings = YamlStringMode::Templates { names, uses };
    let read = SchemaValidator { root: schema, strings, faults }.read(node, schema, "a rule", node.at);
    let file: RunbookPreconditionSpec = serde_json::from_value(read).ok()?;
    let at = |key: &str| node.get(key).map_or(node.at, |value| value.at);
    let expect = parse_expectation(&file.expect, at("expect"), names, uses, faults)?;
    if of_target {
        let because = StringTemplate::parse(&file.because).ok();
        let of_text = because.iter().flat_map(StringTemplate::expressions).flat_map(Expression::references);
        let references = expect.references().into_iter().map(|root| (root, at("expect")));
        for (_, at) in references.chain(of_text.map(|root| (root, at("because")))).filter(|(root, _)| root == "new") {
            let remedy = "use \"candidate\", the member being evaluated";
            faults.add(
                at,
                btn::UNKNOWN_NAME,
                "\"new\" is not available in target rules, because no target has been chosen yet",
                remedy,
            );
        }
    }
    if file.because.trim().is_empty() {
        faults.add(at("because"), btn::WRONG_VALUE, "\"because\" is empty", "explain the rule to the operator");
    }
    if let Some(guard) = &file.guard {
        check_guard(guard, at("guard"), faults);
    }
    Some(RunbookPrecondition {
        expect: expect.source().to_owned(),
        because: file.because,
        guard: file.guard,
        line: node.at.line,
    })
}

/// Parses an expression, with or without a surrounding `${}`.
fn parse_expectation(
    text: &str,
    at: SourcePosition,
    names: &NamesInScope,
    uses: &mut CrossFileReferences,
    faults: &mut DiagnosticSink<'_>,
) -> Option<Expression> {
    let whole = StringTemplate::parse(text.trim()).ok().and_then(|template| template.single_expression().cloned());
    // An expression written as `${…}` has already been validated during schema validation, so do not check it again.
    if let Some(expression) = whole {
        return Some(expression);
    }
    match Expression::parse(text) {
        Ok(expression) => {
            names.check(&expression, at, uses, faults);
            Some(expression)
        }
        Err(error) => {
            report_syntax_error(&error, at, faults);
            None
        }
    }
}

/// Validates the name of a safety check, which operators type in `--override NAME=REASON`.
pub(super) fn check_guard(guard: &str, at: SourcePosition, faults: &mut DiagnosticSink<'_>) {
    if BUILT_IN_GUARDS.contains(&guard) {
        let message = format!("{guard:?} is the name of a built-in guard");
        faults.add(at, btn::CONTRADICTION, message, "choose a different name");
    } else if ComponentName::new(guard).is_err() {
        let message = format!("{guard:?} is not a valid guard name");
        faults.add(at, btn::WRONG_VALUE, message, "use letters, digits and -, as in guard: other-site");
    }
}
