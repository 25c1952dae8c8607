//! Plans a runbook for one scenario, and lists the actions of its steps and undo actions.
//!
//! A step counts unless its condition is known to be false.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    expression::{Expression, ExpressionScope},
    group::Group,
    ids::{HostName, RunbookName},
    outcome::Fault,
    plan::{PlanStep, PlannedTask, StepOperation},
    runbook::{HostSelector, Runbook, RunbookPrecondition, StepDefinition},
    time::Moment,
};

use super::{
    HostOperation, placeholder,
    scenario::{PolicyScenario, loop_reads, selector_reads},
    state_with_primary,
};
use crate::{
    PlanRequest,
    bind::{self, RunbookStepResolver, StepResolutionError},
    rule, scope,
};

/// The variables that earlier runs change.
const RUN_STATE: [&str; 2] = ["facts", "group.epoch"];

/// Returns `None` if a rule that cannot be overridden rejects the scenario, and an error if it cannot be planned.
pub(super) fn list_operations(
    group: &Group,
    name: &RunbookName,
    runbook: &Runbook,
    scenario: &PolicyScenario<'_>,
) -> Result<Option<Vec<(HostName, HostOperation)>>, Fault> {
    let state = state_with_primary(scenario.old);
    let inputs = scenario.inputs.iter().map(|(name, value)| ((*name).to_owned(), value.clone().unwrap_or_default()));
    let mut scope = scope::runbook_scope(group, runbook, &state, scenario.new, &inputs.collect());
    scope.insert("accepted_data_loss".to_owned(), scenario.accepted_data_loss.into());
    let typed = scenario.inputs.iter().filter(|(_, value)| value.is_none()).map(|(name, _)| format!("input.{name}"));
    let unknown: BTreeSet<String> = typed.chain(RUN_STATE.map(str::to_owned)).collect();
    if is_rejected(runbook, &scope, &unknown) {
        return Ok(None);
    }
    let request = PlanRequest {
        runbook: name.clone(),
        to: scenario.new.cloned(),
        inputs: BTreeMap::new(),
        reason: String::new(),
        overrides: BTreeMap::new(),
        accepted_data_loss: scenario.accepted_data_loss,
        now: Moment(0),
    };
    // With a class for each host, no host is left out as similar to another.
    let classes: BTreeMap<HostName, String> = group.all_hosts().map(|host| (host.clone(), host.to_string())).collect();
    let mut resolver = RunbookStepResolver::new(group, runbook, &state, scenario.new, &scope, &request)
        .for_validation(unknown.clone(), &classes);
    let results = runbook.all_steps().filter_map(|step| step.register.clone());
    let deferred = unknown.iter().cloned().chain(results).collect();
    let mut tasks = TaskOperationBuilder { scope, deferred };
    let mut found = Vec::new();
    for (id, _, block) in bind::blocks(runbook) {
        for step in block.steps() {
            let (open, known): (Vec<HostSelector>, Vec<HostSelector>) =
                step.on.iter().cloned().partition(|selector| selector_reads(step, selector, &unknown));
            match bind_iterations(&mut resolver, &StepDefinition { on: known, ..step.clone() }, &id) {
                Ok(steps) => found.extend(tasks.build(&steps)),
                // The runs that skip this step can still start.
                Err(_) if may_be_skipped(step, &unknown) => {}
                Err(error) => return Err(error.build_fault(runbook)),
            }
            for host in group.all_hosts().filter(|_| !open.is_empty()) {
                let on_host = StepDefinition { on: vec![HostSelector::Host(host.to_string())], ..step.clone() };
                // A step that cannot be planned for a host never runs there.
                let steps = bind_iterations(&mut resolver, &on_host, &id).unwrap_or_default();
                found.extend(tasks.build(&steps).into_iter().map(|(host, operation)| match operation {
                    HostOperation::Action(action) => (host, HostOperation::PossibleAction(action)),
                    other => (host, other),
                }));
            }
        }
        resolver.end_block(block);
    }
    Ok(Some(found))
}

fn is_rejected(runbook: &Runbook, scope: &ExpressionScope, unknown: &BTreeSet<String>) -> bool {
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

/// Turns planned tasks into operations, with placeholders for the values that the planner deferred.
struct TaskOperationBuilder {
    scope: ExpressionScope,
    deferred: BTreeSet<String>,
}

impl TaskOperationBuilder {
    fn build(&mut self, steps: &[PlanStep]) -> Vec<(HostName, HostOperation)> {
        let mut found = Vec::new();
        for step in steps {
            let own = match &step.work {
                StepOperation::Act { tasks } => tasks.as_slice(),
                _ => &[],
            };
            found.extend(own.iter().chain(&step.undo).map(|task| (task.host.clone(), self.build_one(step, task))));
        }
        found
    }

    fn build_one(&mut self, step: &PlanStep, task: &PlannedTask) -> HostOperation {
        if !task.deferred {
            return HostOperation::from_params(&task.action, &task.params);
        }
        let host = self.scope.get("hosts").and_then(|hosts| hosts.get(task.host.as_str())).cloned();
        self.scope.insert("host".to_owned(), host.unwrap_or_default());
        self.scope.insert("item".to_owned(), step.item.clone().unwrap_or_default());
        let mut deferred = self.deferred.clone();
        deferred.extend(step.item.is_none().then(|| "item".to_owned()));
        match placeholder::render_params(&task.action, &task.params, &self.scope, &deferred) {
            Ok(params) => HostOperation::from_params(&task.action, &params),
            Err(error) => HostOperation::Unresolved(format!("{}: {error}", task.action)),
        }
    }
}
