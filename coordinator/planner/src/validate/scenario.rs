//! A validation scenario: one direction of a runbook, with or without facts and inputs.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    diagnostic::code::UNPLANNABLE,
    expression::{Expression, ExpressionScope},
    ids::{Epoch, MemberName},
    plan::PlanStep,
    runbook::{HostSelector, RunbookInput, RunbookInputType, RunbookRule, RunbookStepGroup, StepDefinition},
    time::Moment,
};
use serde_json::Value;

use super::RunbookValidator;
use crate::{
    GroupPlanningState, PlanRequest,
    bind::{self, StepBinder, StepBindingError},
    scope,
    window_overlap::{DISJOINT_WINDOWS_CODE, check_window_overlap},
};

/// An arbitrary time used for validation. Maintenance windows recur weekly, so any timestamp works.
const NOW: Moment = Moment(1_790_000_000_000);

/// The facts from earlier runs that a scenario assumes.
#[derive(Clone, Copy)]
pub(super) enum ScenarioFacts<'a> {
    Known(&'a BTreeMap<String, Value>),
    /// The facts are unknown and assumed to be empty, so an error may be spurious.
    AssumedEmpty,
    /// The facts are unknown, and expressions that use them are not evaluated.
    Unknown,
}

#[derive(Clone, Copy)]
pub(super) struct ValidationScenario<'a> {
    pub(super) validator: &'a RunbookValidator<'a>,
    pub(super) old: &'a MemberName,
    pub(super) new: Option<&'a MemberName>,
    pub(super) facts: ScenarioFacts<'a>,
    /// Whether all inputs are supplied. Otherwise none are, as in an automatic run.
    pub(super) are_inputs_given: bool,
}

/// A planning error in one step or rule.
pub(super) struct ScenarioError {
    /// The first line of the step or rule. `None` if the error involves several.
    pub(super) line: Option<u32>,
    pub(super) subject: String,
    pub(super) message: String,
    pub(super) remedy: String,
    /// The error occurs regardless of inputs and stored facts.
    pub(super) is_certain: bool,
    pub(super) code: &'static str,
}

impl ScenarioError {
    fn new(error: StepBindingError, is_certain: bool) -> Self {
        match error {
            StepBindingError::Step { line, message, subject, remedy, .. } => {
                let remedy = remedy.unwrap_or_else(|| remedy_for(&subject)).to_owned();
                Self { line: Some(line), subject, message, remedy, is_certain, code: UNPLANNABLE }
            }
            StepBindingError::Runbook(fault) => {
                let message = fault.message.trim_end_matches('.').to_owned();
                Self {
                    line: None,
                    subject: String::new(),
                    message,
                    remedy: fault.remedy,
                    is_certain,
                    code: UNPLANNABLE,
                }
            }
        }
    }

    /// Returns a warning if the steps can be planned but their maintenance windows never overlap.
    fn from_disjoint_windows(block: &RunbookStepGroup, steps: &[PlanStep]) -> Option<Self> {
        let fault = check_window_overlap(steps)?;
        let first = block.steps().iter().find(|step| step.window.is_some());
        let message = fault.message.trim_end_matches('.').to_owned();
        let (line, subject) = (first.map(|step| step.line), "window".to_owned());
        Some(Self { line, subject, message, remedy: fault.remedy, is_certain: false, code: DISJOINT_WINDOWS_CODE })
    }
}

fn remedy_for(subject: &str) -> &'static str {
    if subject.contains("input.") {
        "give the input a default, or check it for null first"
    } else if subject.contains("facts.") {
        "check has(facts.NAME) first: a fact exists only after another runbook has stored it"
    } else {
        "fix it here, or define it in the group file"
    }
}

impl<'a> ValidationScenario<'a> {
    /// Returns a copy of this scenario with all inputs supplied. Returns `None` unless the runbook has an optional
    /// input without a default.
    pub(super) fn with_inputs(self) -> Option<Self> {
        let mut inputs = self.validator.runbook.inputs.values();
        let is_new = !self.are_inputs_given && inputs.any(|input| !input.required && input.default.is_none());
        is_new.then_some(Self { are_inputs_given: true, ..self })
    }

    /// Describes the scenario, such as `when a is primary and b is the target`.
    pub(super) fn describe(&self) -> String {
        let to = self.new.map(|new| format!(" and {new} is the target")).unwrap_or_default();
        format!("when {} is primary{to}", self.old)
    }

    /// Returns the first error of each step, or `None` if a runbook rule rejects this scenario. `budget` is the number
    /// of tasks that may still be evaluated.
    pub(super) fn errors(&self, budget: &mut usize) -> Option<Vec<ScenarioError>> {
        let RunbookValidator { group, runbook, .. } = self.validator;
        let situation = GroupPlanningState {
            primary: self.old.clone(),
            epoch: Epoch(1),
            revision: 1,
            facts: self.known_facts().cloned().unwrap_or_default(),
            member_statuses: BTreeMap::new(),
        };
        let request = PlanRequest {
            runbook: self.validator.name.clone(),
            to: self.new.cloned(),
            inputs: BTreeMap::new(),
            reason: String::new(),
            overrides: BTreeMap::new(),
            accepted_data_loss: false,
            now: NOW,
        };
        let other = group.members.keys().find(|member| *member != self.old).map(|member| Value::from(member.as_str()));
        let value = |input: &RunbookInput| match &input.default {
            Some(default) => default.clone(),
            None if self.is_unknown(input) && input.kind == RunbookInputType::Member => {
                other.clone().unwrap_or_default()
            }
            None => Value::Null,
        };
        let inputs = runbook.inputs.iter().map(|(name, input)| (name.clone(), value(input))).collect();
        let (unknown, guessed) = (self.unknown_variables(), self.guessed_variables());
        let mut scope = scope::runbook_scope(group, runbook, &situation, self.new, &inputs);
        scope.insert("accepted_data_loss".to_owned(), false.into());
        let mut faults = self.check_rules(&scope, &unknown, &guessed)?;
        let mut binding = StepBinder::new(group, runbook, &situation, self.new, &scope, &request)
            .for_validation(unknown.clone(), self.validator.host_classes);
        for (id, _, block) in bind::blocks(runbook) {
            let mut bound = Vec::new();
            for step in block.steps() {
                faults.extend(binding.check_registered_fields(step).map(|error| ScenarioError::new(error, false)));
                let is_certain = !condition_is_unknown(step, &unknown) && !reads(step, &guessed);
                let iterations = match binding.iterations(step, &id) {
                    Ok(iterations) => iterations,
                    Err(error) => {
                        faults.push(ScenarioError::new(error, is_certain));
                        continue;
                    }
                };
                for iteration in iterations {
                    if binding.evaluated_tasks >= *budget {
                        break;
                    }
                    match binding.bind_step(step, iteration) {
                        Ok(step) => bound.push(step),
                        Err(error) => {
                            faults.push(ScenarioError::new(error, is_certain));
                            break;
                        }
                    }
                }
            }
            faults.extend(ScenarioError::from_disjoint_windows(block, &bound));
            binding.end_block(block);
        }
        *budget = budget.saturating_sub(binding.evaluated_tasks.max(1));
        Some(faults)
    }

    /// Whether this input will be supplied with a value that is not known yet.
    fn is_unknown(&self, input: &RunbookInput) -> bool {
        input.default.is_none() && (input.required || self.are_inputs_given)
    }

    fn inputs(&self, filter: impl Fn(&RunbookInput) -> bool) -> BTreeSet<String> {
        let inputs = self.validator.runbook.inputs.iter().filter(|(_, input)| self.is_unknown(input) && filter(input));
        inputs.map(|(name, _)| format!("input.{name}")).collect()
    }

    fn known_facts(&self) -> Option<&'a BTreeMap<String, Value>> {
        match self.facts {
            ScenarioFacts::Known(facts) => Some(facts),
            ScenarioFacts::AssumedEmpty | ScenarioFacts::Unknown => None,
        }
    }

    /// Returns the variables that only an operator or another run can supply.
    fn unknown_variables(&self) -> BTreeSet<String> {
        let mut unknown = self.inputs(|input| input.kind != RunbookInputType::Member);
        if matches!(self.facts, ScenarioFacts::Unknown) {
            unknown.insert("facts".to_owned());
        }
        let known = self.known_facts();
        let kept =
            self.validator.stored_facts.iter().filter(|name| known.is_none_or(|facts| !facts.contains_key(**name)));
        unknown.extend(kept.map(|name| format!("facts.{name}")));
        unknown
    }

    /// Returns the variables whose value validation had to guess. For example, an input of type member is set to an
    /// arbitrary member, so an error that depends on it may not occur in a real run.
    fn guessed_variables(&self) -> BTreeSet<String> {
        let mut guessed = self.inputs(|input| input.kind == RunbookInputType::Member);
        if matches!(self.facts, ScenarioFacts::AssumedEmpty) {
            guessed.insert("facts".to_owned());
        }
        guessed
    }

    /// Returns errors for rules that cannot be evaluated, or `None` if a rule without an override rejects this
    /// scenario.
    fn check_rules(
        &self,
        scope: &ExpressionScope,
        unknown: &BTreeSet<String>,
        guessed: &BTreeSet<String>,
    ) -> Option<Vec<ScenarioError>> {
        let mut scope = scope.clone();
        let members = scope.get("group").and_then(|group| group.get("members")).cloned();
        scope.extend(members.map(|members| ("members".to_owned(), members)));
        scope.extend(self.new.map(|new| ("candidate".to_owned(), scope::member(self.validator.group, new))));
        let of_target = self.validator.runbook.target.iter().filter(|_| self.new.is_some());
        let mut faults = Vec::new();
        for RunbookRule { expect, guard, line, .. } in of_target.chain(&self.validator.runbook.require) {
            let Ok(expression) = Expression::parse(expect) else { continue };
            if expression.reads(unknown) {
                continue;
            }
            match expression.holds(&scope) {
                Ok(false) if guard.is_none() => return None,
                Ok(_) => {}
                Err(error) => faults.push(ScenarioError {
                    line: Some(*line),
                    subject: error.expression().to_owned(),
                    message: error.to_string(),
                    remedy: remedy_for(expect).to_owned(),
                    is_certain: guard.is_none() && !expression.reads(guessed),
                    code: UNPLANNABLE,
                }),
            }
        }
        Some(faults)
    }
}

fn reads(step: &StepDefinition, names: &BTreeSet<String>) -> bool {
    let is_on = || step.on.iter().any(|selector| matches!(selector, HostSelector::Input { .. }));
    !names.is_empty() && (is_on() || step.expressions().iter().any(|expression| expression.reads(names)))
}

/// Whether the step's condition depends on an unknown variable.
fn condition_is_unknown(step: &StepDefinition, unknown: &BTreeSet<String>) -> bool {
    let when = step.when.as_deref().and_then(|when| Expression::parse(when).ok());
    when.is_some_and(|when| when.reads(unknown))
}
