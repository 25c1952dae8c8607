//! The planner: a pure function from group, runbook and inputs to a plan.
//!
//! It makes every decision that can be made before the run. Each error names the check, the observed value and the
//! remedy. The planner contacts no host, reads no clock, and leaves no decisions to the agents.

pub mod request;
pub mod rule;
pub mod target;
pub mod scope;
pub mod assign;
pub mod bind;
pub mod summary;
pub mod window_overlap;
pub mod sample;
pub mod drift;
pub mod adoption;
pub mod catch_up;
pub mod prediction;
pub mod validate;
pub mod policy;
pub mod expand;
pub mod discovery;

use baton_model::{group::Group, outcome::Fault, plan::ExecutionPlan, runbook::Runbook};
use serde_json::Value;

pub use request::{DependencyPrimaries, GroupPlanningState, MemberUnavailableReason, PlanRequest};

/// Builds a plan from a runbook and the group's current state.
pub fn plan(
    group: &Group,
    runbook: &Runbook,
    group_state: &GroupPlanningState,
    request: &PlanRequest,
) -> Result<ExecutionPlan, Fault> {
    let inputs = request::parse_inputs(group, runbook, &request.inputs)?;
    request::check_overrides(runbook, request)?;
    bind::check_data_loss_is_forced(runbook)?;
    request::check_window(group, runbook, request)?;
    let new = target::choose_target(group, runbook, group_state, request, &inputs)?;
    let mut scope = scope::runbook_scope(group, runbook, group_state, new.as_ref(), &inputs);
    scope.insert("accepted_data_loss".to_owned(), request.accepted_data_loss.into());
    rule::check_requirements(runbook, request, &scope)?;
    let binding = bind::RunbookStepResolver::new(group, runbook, group_state, new.as_ref(), scope.clone(), request);
    let stages = bind::bind_stages(binding)?;
    // Default every `register` variable to null, so that expressions can read it even if its step is skipped.
    for name in runbook.all_steps().filter_map(|step| step.register.as_ref()) {
        scope.entry(name.clone()).or_insert(Value::Null);
    }
    let mut plan = ExecutionPlan {
        group: group.name.clone(),
        runbook: request.runbook.clone(),
        kind: runbook.kind,
        description: runbook.description.clone(),
        reason: request.reason.clone(),
        old: group_state.primary.clone(),
        new,
        epoch: group_state.epoch,
        group_revision: group_state.revision,
        runbook_digest: runbook.digest.clone(),
        inputs,
        overrides: request.overrides.clone(),
        loses_data: false,
        supersedes: None,
        scope,
        stages,
    };
    // With a `replication` section, a detached member never blocks a move to another.
    let passes_detached = group.replication.is_none() && target::is_repeated_failover(runbook, group_state, request);
    if passes_detached || target::is_last_resort(runbook, group_state, request) {
        plan.overrides.entry("detached".to_owned()).or_insert_with(|| "data loss is accepted".to_owned());
    }
    let loses = plan.tasks().any(|task| task.spec().needs_forced_run());
    plan.loses_data = loses;
    rule::check_primary_not_rejoined(&plan)?;
    Ok(plan)
}
