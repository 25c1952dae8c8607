//! Warns about runbook constructs that are valid but probably unintended.
//!
//! They are not errors, because runbooks that were already applied must keep working.

use std::collections::BTreeMap;

use serde_json::Value;

use super::position::in_step;
use crate::{
    diagnostic::ConfigDiagnostic,
    expression::Expression,
    plan::{RunbookKind, StepFailurePolicy, UnreachableHostPolicy},
    runbook::{Runbook, StepDefinition, StepOperationDefinition, expressions_of},
    yaml::{self, YamlNode},
};

/// Returns the warnings for a runbook parsed from `text`.
pub(super) fn lint(path: &str, text: &str, runbook: &Runbook) -> Vec<ConfigDiagnostic> {
    let Ok(root) = yaml::parse(path, text) else { return Vec::new() };
    let mut linter = RunbookLinter { path, root, found: Vec::new() };
    let mut earlier = EarlierStepEffects::default();
    for block in runbook.prechecks.iter().chain(&runbook.steps) {
        for step in block.steps() {
            linter.check_nullable(step, &earlier);
            linter.check_stale_values(step, &earlier);
            linter.check_ineffective_keys(step);
            linter.check_sql_injection(step);
        }
        block.steps().iter().for_each(|step| earlier.record(step));
    }
    // The parser refuses these faults, except in the actions for which released versions did not.
    for (step, action) in runbook.all_actions() {
        if let Some((message, remedy)) =
            action.spec().describe_unforced_loss().filter(|_| runbook.kind != RunbookKind::Forced)
        {
            linter.add(step, &action.name, btn::NEEDS_FORCED_RUNBOOK, message, remedy);
        }
        let expect = action.params["expect"].as_str().filter(|text| !text.contains("${"));
        if let (Some(variables), Some(Ok(expect))) = (action.spec().expect, expect.map(Expression::parse)) {
            for (message, remedy) in variables.find_unknown(&expect, "expect") {
                linter.add(step, "expect", btn::UNKNOWN_NAME, message, remedy);
            }
        }
    }
    let first = runbook.steps.iter().flat_map(|block| block.steps()).next();
    if let (Some(first), "switchover" | "failover", None) = (first, runbook.name.as_str(), earlier.transferred) {
        let message = format!("runbook {} has no role.transfer step, so it cannot change the primary", runbook.name);
        let remedy = "add \"- role.transfer: {}\" between stopping the old primary and promoting the new one";
        linter.add(first, "", btn::NO_EFFECT, message, remedy.to_owned());
    }
    linter.found
}

/// What the earlier steps of a runbook have done: which variables they set, which facts they stored, and whether they
/// transferred the primary role.
#[derive(Default)]
struct EarlierStepEffects<'a> {
    /// The variables that earlier steps set with `register`, each with the steps that set it.
    registered: BTreeMap<&'a str, Vec<&'a StepDefinition>>,
    stored_facts: BTreeMap<&'a str, u32>,
    /// The line number of the `role.transfer` step, if it is among the earlier steps.
    transferred: Option<u32>,
}

impl<'a> EarlierStepEffects<'a> {
    fn record(&mut self, step: &'a StepDefinition) {
        if let Some(name) = &step.register {
            self.registered.entry(name).or_default().push(step);
        }
        if let Some(name) = &step.keep {
            self.stored_facts.entry(name).or_insert(step.line);
        }
        if matches!(step.work, StepOperationDefinition::Transfer { .. }) {
            self.transferred = Some(step.line);
        }
    }
}

struct RunbookLinter<'a> {
    path: &'a str,
    root: YamlNode,
    found: Vec<ConfigDiagnostic>,
}

impl RunbookLinter<'_> {
    fn add(&mut self, step: &StepDefinition, about: &str, code: &'static str, message: String, remedy: String) {
        let at = in_step(&self.root, step.line, about);
        self.found.push(ConfigDiagnostic::new(self.path, at, code, message, remedy));
    }

    /// Warns about field access on a value that may be null.
    fn check_nullable(&mut self, step: &StepDefinition, earlier: &EarlierStepEffects<'_>) {
        for expression in step.expressions() {
            let fields = expression.required_paths().into_iter().filter(|path| path.len() > 1);
            for name in fields.filter_map(|path| path.into_iter().next()) {
                // Check a variable only if exactly one step sets it with `register`. If several steps set it, one of
                // them usually provides a non-null value.
                let Some([source]) = earlier.registered.get(name.as_str()).map(Vec::as_slice) else { continue };
                let Some(reason) = null_reason(source) else { continue };
                let same_condition = source.when.is_some() && source.when == step.when;
                if same_condition || has_null_check(&name, &expression) || is_guarded_by_when(&name, step) {
                    continue;
                }
                let message =
                    format!("{name} may be null here: the step at line {} that registers it {reason}", source.line);
                let remedy = format!(
                    "check for null first, as in {name} != null && {name}.…, or {name} != null ? {name}.… : ''"
                );
                self.add(step, expression.source(), btn::MAY_BE_NULL, message, remedy);
            }
        }
    }

    /// Warns if an expression reads an outdated value, such as `group.primary` after `role.transfer`. Such variables
    /// keep the value that they had at the start of the run.
    fn check_stale_values(&mut self, step: &StepDefinition, earlier: &EarlierStepEffects<'_>) {
        for expression in step.expressions() {
            for path in expression.paths() {
                let warning = match (path[0].as_str(), path.get(1).map(String::as_str), earlier.transferred) {
                    ("group", Some(name @ ("primary" | "others")), Some(line)) => Some((
                        format!("group.{name} still has its value from before role.transfer at line {line}"),
                        "use \"old\" or \"new\"",
                    )),
                    ("group", Some("epoch"), Some(line)) if uses_epoch_value(step, &expression) => {
                        let message =
                            format!("group.epoch still has its value from before role.transfer at line {line}");
                        Some((message, "use group.epoch + 1 for the new epoch"))
                    }
                    ("facts", Some(name), _) => earlier.stored_facts.get(name).map(|line| {
                        let message = format!(
                            "facts.{name} is the value stored by an earlier run, not by the step at line {line}"
                        );
                        (message, "add \"register\" to that step and use the registered value")
                    }),
                    _ => None,
                };
                if let Some((message, remedy)) = warning {
                    self.add(step, expression.source(), btn::STALE_VALUE, message, remedy.to_owned());
                }
            }
        }
    }

    /// Warns about keys that have no effect in this step.
    fn check_ineffective_keys(&mut self, step: &StepDefinition) {
        let without_time = match &step.work {
            StepOperationDefinition::Confirm(_) => Some("confirm"),
            StepOperationDefinition::Approval(_) => Some("approval"),
            StepOperationDefinition::Rejoined { .. } => Some("role.rejoined"),
            StepOperationDefinition::Detached { .. } => Some("role.detached"),
            StepOperationDefinition::Rearm => Some("automatic.rearm"),
            StepOperationDefinition::Action(_)
            | StepOperationDefinition::Transfer { .. }
            | StepOperationDefinition::Unreachable { .. } => None,
        };
        if let Some(work) = without_time.filter(|_| step.timeout.is_some()) {
            let message = format!("\"timeout\" has no effect on {work}, which waits indefinitely");
            self.add(step, "timeout", btn::NO_EFFECT, message, "remove it".to_owned());
        }
        for action in step.actions() {
            for (key, message, remedy) in [
                ("statements", "executes nothing but reports a change", "add the statements"),
                ("exit_codes", "is the same as the default, 0", "list the exit codes that mean success, or remove it"),
                ("ready", "waits for nothing", "add probe or services, or remove it"),
            ] {
                let is_empty = match action.params.get(key) {
                    Some(Value::Array(items)) => items.is_empty(),
                    Some(Value::Object(fields)) => fields.is_empty(),
                    _ => false,
                };
                if is_empty {
                    let message = format!("an empty {key:?} in {} {message}", action.name);
                    self.add(step, key, btn::NO_EFFECT, message, remedy.to_owned());
                }
            }
        }
    }

    /// Warns about inputs interpolated into SQL text, which allows SQL injection by the operator who starts the run.
    fn check_sql_injection(&mut self, step: &StepDefinition) {
        for action in step.actions().filter(|action| action.spec().query_parameter.is_some()) {
            let several = action.params.get("statements").and_then(Value::as_array).into_iter().flatten();
            let all = several.chain(action.params.get("unless")).chain([&action.params]);
            for sql in all.filter_map(|statement| statement.get("sql")?.as_str()) {
                let inputs = expressions_of(sql).into_iter().filter(|one| one.references().contains("input"));
                for expression in inputs {
                    let message =
                        format!("{expression} is interpolated into a SQL statement, which allows SQL injection");
                    let remedy = "use $1 (@P1 for SQL Server) in the statement and pass the input in \"params\"";
                    self.add(step, expression.source(), btn::INPUT_IN_SQL, message, remedy.to_owned());
                }
            }
        }
    }
}

/// Returns why the variable that a step sets with `register` may be null in later steps, or `None` if it is never null.
fn null_reason(step: &StepDefinition) -> Option<&'static str> {
    if step.when.is_some() {
        return Some("has a \"when\" condition");
    }
    if matches!(step.for_each, Some(Value::String(_))) {
        return Some("has a \"for\" list that may be empty");
    }
    if step.per_standby {
        return Some("runs only if there is a standby");
    }
    if step.unreachable == UnreachableHostPolicy::Skip {
        return Some("skips unreachable hosts");
    }
    (step.on_failure == StepFailurePolicy::Continue).then_some("may fail without halting the run")
}

fn without_spaces(text: &str) -> String {
    text.chars().filter(|c| !c.is_whitespace()).collect()
}

/// Whether the expression compares the name with null.
fn has_null_check(name: &str, expression: &Expression) -> bool {
    let source = without_spaces(expression.source());
    [format!("{name}!=null"), format!("{name}==null"), format!("null!={name}"), format!("null=={name}")]
        .iter()
        .any(|comparison| source.contains(comparison))
}

/// Whether the step is skipped if the name is null.
fn is_guarded_by_when(name: &str, step: &StepDefinition) -> bool {
    let when = step.when.as_deref().and_then(|when| Expression::parse(when).ok());
    when.is_some_and(|when| has_null_check(name, &when))
}

/// Whether the step depends on the value of `group.epoch`, which is outdated after a role transfer. This is the case if
/// the step uses it in a condition or as a whole parameter value. A use inside a longer string is harmless, because the
/// epoch is then only part of a name.
fn uses_epoch_value(step: &StepDefinition, expression: &Expression) -> bool {
    let source = expression.source();
    let plain = without_spaces(source);
    let is_condition = step.when.as_deref() == Some(source) && !plain.contains("group.epoch+1");
    let is_whole = |text: &&str| text.trim_start_matches("${").trim_end_matches('}').trim() == source;
    let is_plain = matches!(plain.as_str(), "group.epoch" | "string(group.epoch)");
    is_condition || (is_plain && step.texts().iter().any(is_whole))
}
