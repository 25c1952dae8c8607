//! Evaluates the task parameters that depend on earlier steps, and builds the variable scope for their expressions.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    expression::{ExpressionScope, TemplateRenderer},
    ids::HostName,
    plan::{PlanStep, StepOperation},
};

use crate::{
    level::{FeatureLevel, GatedClusterFeature},
    state::{Run, TaskState, TaskStatus},
};

/// Returns the variables available to a step's expressions, except `host`.
pub(super) fn step_scope(run: &Run, step: &PlanStep) -> ExpressionScope {
    let mut scope: ExpressionScope = run.plan.scope.clone();
    scope.extend(run.registered.iter().map(|(name, value)| (name.clone(), value.clone())));
    if let Some(item) = &step.item {
        scope.insert("item".to_owned(), item.clone());
    }
    scope
}

/// Returns the additional variables for a task on `host`.
pub(super) fn host_scope(run: &Run, host: &HostName) -> ExpressionScope {
    let known = run.plan.scope.get("hosts").and_then(|hosts| hosts.get(host.as_str()));
    known.map(|value| ExpressionScope::from([("host".to_owned(), value.clone())])).unwrap_or_default()
}

/// Renders the task parameters that depend on results of earlier steps, and so were unknown at planning time.
///
/// Parameters of skipped hosts are not rendered. Clusters that still use the oldest behaviour (feature level 1) do
/// render them, because old Raft logs must replay to the same state.
pub(super) fn resolve(run: &mut Run, step: &PlanStep, level: FeatureLevel) -> Result<(), String> {
    let StepOperation::Act { tasks } = &step.work else { return Ok(()) };
    if tasks.iter().all(|task| !task.deferred) {
        return Ok(());
    }
    let skipped_hosts: BTreeSet<HostName> = match run.steps.get(&step.id) {
        Some(state) if level.has(GatedClusterFeature::SkipOneHost) => {
            let skipped = state.tasks.iter().filter(|task| matches!(task.status, TaskStatus::Skipped { .. }));
            skipped.map(|task| task.host.clone()).collect()
        }
        _ => BTreeSet::new(),
    };
    let mut scope = step_scope(run, step);
    scope.remove("host");
    let mut renderer = TemplateRenderer::new(&scope);
    let mut rendered = Vec::new();
    for planned in tasks.iter().filter(|task| task.deferred && !skipped_hosts.contains(&task.host)) {
        let params = renderer
            .render(&planned.params, &host_scope(run, &planned.host))
            .map_err(|error| format!("on {}: {error}", planned.host))?;
        rendered.push((&planned.host, params));
    }
    let Some(state) = run.steps.get_mut(&step.id) else { return Ok(()) };
    let mut tasks: BTreeMap<HostName, &mut TaskState> =
        state.tasks.iter_mut().map(|task| (task.host.clone(), task)).collect();
    for (host, params) in rendered {
        if let Some(task) = tasks.get_mut(host) {
            task.params = params;
        }
    }
    Ok(())
}
