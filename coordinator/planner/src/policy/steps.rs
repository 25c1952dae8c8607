//! Plans a runbook for one scenario after another, and lists the actions of its steps and undo actions.
//!
//! A step counts unless its condition is known to be false.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    expression::{Expression, ExpressionScope},
    group::Group,
    ids::{HostName, MemberName, RunbookName},
    outcome::Fault,
    plan::PlanStep,
    runbook::{HostSelector, Runbook, RunbookPrecondition, StepDefinition, collect_strings, expressions_of},
    time::Moment,
};
use serde_json::{Value, json};

use super::{
    HostOperation,
    scenario::{PolicyScenario, loop_reads, selector_reads},
    state_with_primary,
    tasks::TaskOperationBuilder,
};
use crate::{
    PlanRequest,
    bind::{self, RunbookStepResolver, StepResolutionError},
    rule, scope,
};

/// The variables that earlier runs change.
const RUN_STATE: [&str; 2] = ["facts", "group.epoch"];

type HostOperations = Vec<(HostName, HostOperation)>;

/// A step's position in the runbook, the old and new primary, and the values of the inputs that the step reads.
type StepVariant<'a> = (usize, &'a MemberName, Option<&'a MemberName>, String);

pub(super) struct RunbookOperationLister<'a> {
    group: &'a Group,
    name: &'a RunbookName,
    runbook: &'a Runbook,
    /// For each step, the names of the inputs that it reads.
    inputs_by_step: Vec<Vec<&'a str>>,
    /// The steps planned so far, with the operations that have not been returned yet. Most steps read few inputs, so
    /// most scenarios need to plan few steps.
    planned: BTreeMap<StepVariant<'a>, Result<HostOperations, Fault>>,
}

impl<'a> RunbookOperationLister<'a> {
    pub(super) fn new(group: &'a Group, name: &'a RunbookName, runbook: &'a Runbook) -> Self {
        let inputs_by_step = runbook.all_steps().map(|step| inputs_read_by(group, runbook, step)).collect();
        Self { group, name, runbook, inputs_by_step, planned: BTreeMap::new() }
    }

    /// Returns the scenario's operations, except for steps that an earlier call has returned. Returns `None` if a rule
    /// that cannot be overridden rejects the scenario, and an error if it cannot be planned.
    pub(super) fn list_operations(&mut self, scenario: &PolicyScenario<'a>) -> Result<Option<HostOperations>, Fault> {
        let (group, runbook) = (self.group, self.runbook);
        let state = state_with_primary(scenario.old);
        let inputs =
            scenario.inputs.iter().map(|(name, value)| ((*name).to_owned(), value.clone().unwrap_or_default()));
        let mut scope = scope::runbook_scope(group, runbook, &state, scenario.new, &inputs.collect());
        scope.insert("accepted_data_loss".to_owned(), scenario.accepted_data_loss.into());
        let typed = scenario.inputs.iter().filter(|(_, value)| value.is_none());
        let mut typed: BTreeSet<String> = typed.map(|(name, _)| format!("input.{name}")).collect();
        // Like an input, the location of another group cannot be known from this group's files.
        typed.extend(group.depends_on.first().map(|_| baton_model::group::DEPENDENCIES.to_owned()));
        let unknown: BTreeSet<String> = typed.iter().cloned().chain(RUN_STATE.map(str::to_owned)).collect();
        if is_rejected(runbook, &scope, &unknown) {
            return Ok(None);
        }
        let request = PlanRequest {
            runbook: self.name.clone(),
            to: scenario.new.cloned(),
            inputs: BTreeMap::new(),
            reason: String::new(),
            overrides: BTreeMap::new(),
            accepted_data_loss: scenario.accepted_data_loss,
            now: Moment(0),
        };
        // With a class for each host, no host is left out as similar to another.
        let classes = group.all_hosts().map(|host| (host.clone(), host.to_string())).collect();
        let mut resolver = RunbookStepResolver::new(group, runbook, &state, scenario.new, &scope, &request)
            .for_validation(unknown.clone(), &classes);
        let mut tasks = TaskOperationBuilder::new(runbook, scope, typed);
        let mut variants = Vec::new();
        for (id, _, block) in bind::blocks(runbook) {
            for step in block.steps() {
                let variant = self.variant(variants.len(), scenario);
                let planned = self.planned.entry(variant.clone()).or_insert_with(|| {
                    let mut plan = |step: &StepDefinition| Ok(tasks.build(&bind_iterations(&mut resolver, step, &id)?));
                    list_step_operations(group, step, &unknown, &mut plan).map_err(|error| error.build_fault(runbook))
                });
                planned.as_ref().map_err(Fault::clone)?;
                variants.push(variant);
            }
            resolver.end_block(block);
        }
        let mut found = Vec::new();
        for variant in &variants {
            if let Some(Ok(operations)) = self.planned.get_mut(variant) {
                found.append(operations);
            }
        }
        Ok(Some(found))
    }

    fn variant(&self, position: usize, scenario: &PolicyScenario<'a>) -> StepVariant<'a> {
        // The list tells an unknown value from null.
        let values: Vec<&[Value]> =
            self.inputs_by_step[position].iter().map(|name| scenario.inputs[name].as_slice()).collect();
        (position, scenario.old, scenario.new, json!([scenario.accepted_data_loss, values]).to_string())
    }
}

fn inputs_read_by<'a>(group: &Group, runbook: &'a Runbook, step: &StepDefinition) -> Vec<&'a str> {
    let mut connection_texts = Vec::new();
    group.connections.values().for_each(|connection| collect_strings(connection, &mut connection_texts));
    let mut expressions = step.expressions();
    expressions.extend(connection_texts.into_iter().flat_map(expressions_of));
    let is_read = |input: &&str| {
        let names = BTreeSet::from([format!("input.{input}")]);
        expressions.iter().any(|expression| expression.reads(&names))
            || step.on.iter().any(|selector| matches!(selector, HostSelector::Input { name, .. } if name == input))
    };
    runbook.inputs.keys().map(String::as_str).filter(is_read).collect()
}

fn list_step_operations(
    group: &Group,
    step: &StepDefinition,
    unknown: &BTreeSet<String>,
    plan: &mut dyn FnMut(&StepDefinition) -> Result<HostOperations, StepResolutionError>,
) -> Result<HostOperations, StepResolutionError> {
    let (open, known): (Vec<HostSelector>, Vec<HostSelector>) =
        step.on.iter().cloned().partition(|selector| selector_reads(step, selector, unknown));
    let mut found = match plan(&StepDefinition { on: known, ..step.clone() }) {
        // The runs that skip this step can still start.
        Err(_) if may_be_skipped(step, unknown) => Vec::new(),
        planned => planned?,
    };
    for host in group.all_hosts().filter(|_| !open.is_empty()) {
        let on_host = StepDefinition { on: vec![HostSelector::Host(host.to_string())], ..step.clone() };
        // A step that cannot be planned for a host never runs there.
        found.extend(plan(&on_host).unwrap_or_default().into_iter().map(|(host, operation)| match operation {
            HostOperation::Action(action) => (host, HostOperation::PossibleAction(action)),
            other => (host, other),
        }));
    }
    Ok(found)
}

fn is_rejected(runbook: &Runbook, scope: &ExpressionScope, unknown: &BTreeSet<String>) -> bool {
    if runbook.target.is_empty() && runbook.require.is_empty() {
        return false;
    }
    let mut scope = scope.clone();
    let members = scope.get("group").and_then(|group| group.get("members")).cloned();
    scope.extend(members.map(|members| ("members".to_owned(), members)));
    let candidate = scope.get("new").cloned();
    let target_rules = if candidate.is_some() { runbook.target.as_slice() } else { &[] };
    scope.extend(candidate.map(|candidate| ("candidate".to_owned(), candidate)));
    let is_binding = |rule: &&RunbookPrecondition| rule.guard.is_none() && !reads(&rule.expect, unknown);
    target_rules.iter().chain(&runbook.require).filter(is_binding).any(|one| rule::violation(one, &scope).is_some())
}

fn may_be_skipped(step: &StepDefinition, unknown: &BTreeSet<String>) -> bool {
    step.when.as_deref().is_some_and(|when| reads(when, unknown)) || loop_reads(step, unknown)
}

fn reads(expression: &str, names: &BTreeSet<String>) -> bool {
    Expression::parse(expression).is_ok_and(|expression| expression.reads(names))
}

fn bind_iterations(
    resolver: &mut RunbookStepResolver<'_>,
    step: &StepDefinition,
    id: &str,
) -> Result<Vec<PlanStep>, StepResolutionError> {
    resolver.iterations(step, id)?.into_iter().map(|iteration| resolver.bind_step(step, iteration)).collect()
}
