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
    runbook::{
        HostSelector, Runbook, RunbookPrecondition, StepDefinition, StepOperationDefinition, collect_strings,
        expressions_of,
    },
    time::Moment,
};
use serde_json::{Value, json};

use super::{
    HostOperation,
    scenario::{PolicyScenario, loop_reads, selector_reads},
    scopes::ScenarioScopes,
    state_with_primary,
    tasks::TaskOperationBuilder,
};
use crate::{
    PlanRequest,
    bind::{self, RunbookStepResolver, StepResolutionError},
    rule,
};

/// The variables that earlier runs and samples change.
const RUN_STATE: [&str; 3] = ["facts", "group.epoch", "group.primary_settings"];

type HostOperations = Vec<(HostName, HostOperation)>;

/// A part of a step, with those values of a scenario that can affect it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct StepVariant<'a> {
    position: usize,
    /// One host of the selector `others`, or `None` for the step's remaining selectors.
    other: Option<&'a HostName>,
    old: Option<&'a MemberName>,
    new: Option<&'a MemberName>,
    inputs: String,
}

/// A step without its undo actions, or those alone, with the parts of a scenario that its expressions read. An action
/// often reads the new primary, and its undo the old one.
struct StepHalf<'a> {
    step: StepDefinition,
    reads_old: bool,
    reads_new: bool,
    inputs: Vec<&'a str>,
}

pub(super) struct RunbookOperationLister<'a> {
    group: &'a Group,
    name: &'a RunbookName,
    runbook: &'a Runbook,
    /// The halves of the steps in each of the runbook's blocks.
    blocks: Vec<Vec<StepHalf<'a>>>,
    /// With a class for each host, no host is left out as similar to another.
    classes: BTreeMap<HostName, String>,
    scopes: ScenarioScopes<'a>,
    /// The steps planned so far, with the operations that have not been returned yet. Most steps read little of a
    /// scenario, so most scenarios need to plan few steps.
    planned: BTreeMap<StepVariant<'a>, Result<HostOperations, Fault>>,
}

impl<'a> RunbookOperationLister<'a> {
    pub(super) fn new(group: &'a Group, name: &'a RunbookName, runbook: &'a Runbook) -> Self {
        let blocks = bind::blocks(runbook).map(|(_, _, block)| {
            block.steps().iter().flat_map(split_undo).map(|step| StepHalf::new(group, runbook, step)).collect()
        });
        Self {
            group,
            name,
            runbook,
            blocks: blocks.collect(),
            classes: group.all_hosts().map(|host| (host.clone(), host.to_string())).collect(),
            scopes: ScenarioScopes::default(),
            planned: BTreeMap::new(),
        }
    }

    /// Returns the scenario's operations, except for steps that an earlier call has returned. Returns `None` if a rule
    /// that cannot be overridden rejects the scenario, and an error if it cannot be planned.
    pub(super) fn list_operations(&mut self, scenario: &PolicyScenario<'a>) -> Result<Option<HostOperations>, Fault> {
        let Self { group, runbook, scopes, planned, .. } = self;
        scopes.set_scenario(group, runbook, scenario);
        let typed = scenario.inputs.iter().filter(|(_, value)| value.is_none());
        let mut typed: BTreeSet<String> = typed.map(|(name, _)| format!("input.{name}")).collect();
        // Like an input, the location of another group cannot be known from this group's files.
        typed.extend(group.depends_on.first().map(|_| baton_model::group::DEPENDENCIES.to_owned()));
        let unknown: BTreeSet<String> = typed.iter().cloned().chain(RUN_STATE.map(str::to_owned)).collect();
        if is_rejected(runbook, &scopes.rules, &unknown) {
            return Ok(None);
        }

        let state = state_with_primary(scenario.old);
        let request = PlanRequest {
            runbook: self.name.clone(),
            to: scenario.new.cloned(),
            inputs: BTreeMap::new(),
            reason: String::new(),
            overrides: BTreeMap::new(),
            accepted_data_loss: scenario.accepted_data_loss,
            now: Moment(0),
        };
        let scope = std::mem::take(&mut scopes.steps);
        let mut resolver = RunbookStepResolver::new(group, runbook, &state, scenario.new, scope, &request)
            .for_validation(unknown.clone(), &self.classes);
        let mut tasks = TaskOperationBuilder::new(runbook, &mut scopes.tasks, typed);

        let mut variants = Vec::new();
        let mut positions = 0..;
        let outcome = bind::blocks(runbook).zip(&self.blocks).try_for_each(|((id, _, block), halves)| {
            for (half, position) in halves.iter().zip(&mut positions) {
                for variant in half.list_variants(group, position, scenario) {
                    let operations = planned.entry(variant.clone()).or_insert_with(|| {
                        let mut plan =
                            |step: &StepDefinition| Ok(tasks.build(&bind_iterations(&mut resolver, step, &id)?));
                        list_step_operations(group, &select_part(&half.step, variant.other), &unknown, &mut plan)
                            .map_err(|error| error.build_fault(runbook))
                    });
                    if !operations.as_ref().map_err(Fault::clone)?.is_empty() {
                        variants.push(variant);
                    }
                }
            }
            resolver.end_block(block);
            Ok::<_, Fault>(())
        });
        scopes.steps = resolver.into_scope();
        outcome?;

        let mut found = Vec::new();
        for variant in &variants {
            if let Some(Ok(operations)) = planned.get_mut(variant) {
                found.append(operations);
            }
        }
        Ok(Some(found))
    }
}

impl<'a> StepHalf<'a> {
    fn new(group: &Group, runbook: &'a Runbook, step: StepDefinition) -> Self {
        let mut connection_texts = Vec::new();
        group.connections.values().for_each(|connection| collect_strings(connection, &mut connection_texts));
        let mut expressions = step.expressions();
        expressions.extend(connection_texts.into_iter().flat_map(expressions_of));
        let reads_any = |names: &[&str]| {
            let names = names.iter().map(|name| (*name).to_owned()).collect();
            expressions.iter().any(|expression| expression.reads(&names))
        };

        let is_read = |input: &&str| {
            reads_any(&[&format!("input.{input}")])
                || step.on.iter().any(|selector| matches!(selector, HostSelector::Input { name, .. } if name == input))
        };
        Self {
            reads_old: step.per_standby || reads_any(&["old", "group.primary", "group.others"]),
            reads_new: reads_any(&["new"]),
            inputs: runbook.inputs.keys().map(String::as_str).filter(is_read).collect(),
            step,
        }
    }

    /// Each host of `others` is planned on its own, because it gets the same task in most scenarios.
    fn list_variants(&self, group: &'a Group, position: usize, scenario: &PolicyScenario<'a>) -> Vec<StepVariant<'a>> {
        let Self { step, reads_old, reads_new, inputs } = self;
        // The list tells an unknown value from null.
        let values: Vec<&[Value]> = inputs.iter().map(|name| scenario.inputs[name].as_slice()).collect();
        let common = StepVariant {
            position,
            other: None,
            old: reads_old.then_some(scenario.old),
            new: scenario.new.filter(|_| *reads_new),
            inputs: json!([scenario.accepted_data_loss, scenario.new.is_some(), values]).to_string(),
        };

        let (mut rest, mut variants) = (common.clone(), Vec::new());
        let others = group.members.keys().filter(|member| *member != scenario.old && Some(*member) != scenario.new);
        for selector in &step.on {
            match selector {
                HostSelector::Old(_) => rest.old = Some(scenario.old),
                HostSelector::New(_) => rest.new = scenario.new,
                HostSelector::Others(role) => {
                    let hosts = others.clone().flat_map(|member| group.hosts_of(member, role));
                    variants.extend(hosts.map(|host| StepVariant { other: Some(host), ..common.clone() }));
                }
                HostSelector::Role(_) | HostSelector::Host(_) | HostSelector::Input { .. } => {}
            }
        }
        variants.insert(0, rest);
        variants
    }
}

/// Restricts the step to one host of `others`, or to its remaining selectors.
fn select_part(step: &StepDefinition, other: Option<&HostName>) -> StepDefinition {
    let on = match other {
        Some(host) => vec![HostSelector::Host(host.to_string())],
        None => step.on.iter().filter(|selector| !matches!(selector, HostSelector::Others(_))).cloned().collect(),
    };
    StepDefinition { on, ..step.clone() }
}

/// Returns the step without its undo actions, and then a step that has only those.
fn split_undo(step: &StepDefinition) -> impl Iterator<Item = StepDefinition> {
    let undo = StepDefinition { work: StepOperationDefinition::Rearm, ..step.clone() };
    let undo = Some(undo).filter(|undo| !undo.undo.is_empty());
    [StepDefinition { undo: Vec::new(), ..step.clone() }].into_iter().chain(undo)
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
    let target_rules = if scope.contains_key("candidate") { runbook.target.as_slice() } else { &[] };
    let is_binding = |rule: &&RunbookPrecondition| rule.guard.is_none() && !reads(&rule.expect, unknown);
    target_rules.iter().chain(&runbook.require).filter(is_binding).any(|one| rule::violation(one, scope).is_some())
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
