//! Turns planned tasks into operations, with placeholders for the values that the planner deferred.

use std::collections::BTreeSet;

use baton_model::{
    expression::{Expression, ExpressionScope},
    ids::HostName,
    plan::{PlanStep, PlannedTask, StepOperation},
    runbook::Runbook,
};
use serde_json::Value;

use super::{HostOperation, placeholder};

pub(super) struct TaskOperationBuilder<'a> {
    /// The scenario's variables. There are no facts, and every step result is null.
    scope: &'a mut ExpressionScope,
    /// The inputs that can have any value.
    typed: BTreeSet<String>,
    /// The facts, the sampled settings and the results of steps.
    results: BTreeSet<String>,
}

impl<'a> TaskOperationBuilder<'a> {
    pub(super) fn new(runbook: &Runbook, scope: &'a mut ExpressionScope, typed: BTreeSet<String>) -> Self {
        let mut results: BTreeSet<String> = runbook.all_steps().filter_map(|step| step.register.clone()).collect();
        scope.extend(results.iter().map(|name| (name.clone(), Value::Null)));
        results.extend(["facts", "group.primary_settings"].map(str::to_owned));
        Self { scope, typed, results }
    }

    pub(super) fn build(&mut self, steps: &[PlanStep]) -> Vec<(HostName, HostOperation)> {
        let mut found = Vec::new();
        for step in steps {
            let own = match &step.work {
                StepOperation::Act { tasks } => tasks.as_slice(),
                _ => &[],
            };
            // Most steps give all their hosts the same task.
            let is_same = |one: &PlannedTask, other: &PlannedTask| {
                !one.deferred && !other.deferred && one.action == other.action && one.params == other.params
            };
            for tasks in own.chunk_by(is_same).chain(step.undo.chunk_by(is_same)) {
                let operations = self.build_task(step, &tasks[0]);
                found.extend(
                    tasks.iter().flat_map(|task| operations.iter().map(|one| (task.host.clone(), one.clone()))),
                );
            }
        }
        found
    }

    fn build_task(&mut self, step: &PlanStep, task: &PlannedTask) -> Vec<HostOperation> {
        if !task.deferred {
            return vec![HostOperation::from_params(&task.action, &task.params)];
        }
        let host = self.scope.get("hosts").and_then(|hosts| hosts.get(task.host.as_str())).cloned();
        self.scope.insert("host".to_owned(), host.unwrap_or_default());
        self.scope.insert("item".to_owned(), step.item.clone().unwrap_or_default());
        let mut typed = self.typed.clone();
        typed.extend(step.item.is_none().then(|| "item".to_owned()));
        let render = |is_unknown: &dyn Fn(&Expression) -> bool| match placeholder::render_params(
            &task.action,
            &task.params,
            self.scope,
            is_unknown,
        ) {
            Ok(variants) => variants.iter().map(|params| HostOperation::from_params(&task.action, params)).collect(),
            Err(error) => vec![HostOperation::Unresolved(format!("{}: {error}", task.action))],
        };
        let is_action = |operation: &HostOperation| matches!(operation, HostOperation::Action(_));

        let mut found: Vec<HostOperation> = render(&|one| one.reads(&typed) || one.reads(&self.results));
        // A variant with invalid parameters never runs.
        if found.iter().any(is_action) {
            found.retain(is_action);
        }

        // An expression such as `has(facts.path) ? facts.path : vars.path` has a fallback that is known offline.
        let has_fallback = |one: &Expression| one.evaluate(self.scope).is_ok_and(|value| !value.is_null());
        let with_fallbacks = render(&|one| one.reads(&typed) || (one.reads(&self.results) && !has_fallback(one)));
        found.extend(with_fallbacks.into_iter().filter(is_action));
        found
    }
}
