//! The planner: (group, runbook, inputs) → plan. Pure.
//!
//! It decides everything that can be decided before the run. Every refusal names the check, the value that
//! was seen and the remedy. The planner asks no host, reads no clock, and leaves no choice to the agents.

pub mod request;
pub mod rule;
pub mod target;
pub mod scope;
pub mod assign;
pub mod bind;
pub mod consequence;
pub mod meeting;
pub mod sample;
pub mod drift;
pub mod adoption;
pub mod catch_up;
pub mod prediction;
pub mod trial;

use baton_model::{action::loses_data, group::Group, outcome::Fault, plan::Plan, runbook::Runbook};
use serde_json::Value;

pub use request::{Request, Situation};

/// Binds a runbook to a group as it is now.
pub fn plan(group: &Group, runbook: &Runbook, situation: &Situation, request: &Request) -> Result<Plan, Fault> {
    let inputs = request::inputs(group, runbook, &request.inputs)?;
    request::overrides(runbook, request)?;
    bind::forced_only(runbook)?;
    request::window(group, runbook, request)?;
    let new = target::choose(group, runbook, situation, request, &inputs)?;
    let mut scope = scope::scope(group, runbook, situation, new.as_ref(), &inputs);
    scope.insert("accepted_data_loss".to_owned(), request.accepted_data_loss.into());
    rule::required(runbook, request, &scope)?;
    let binding = bind::Binding::new(group, runbook, situation, new.as_ref(), &scope, request);
    let stages = bind::stages(binding)?;
    // A step that never runs registers nothing, and expressions that read its name see null.
    for name in runbook.all_steps().filter_map(|step| step.register.as_ref()) {
        scope.entry(name.clone()).or_insert(Value::Null);
    }
    let mut plan = Plan {
        group: group.name.clone(),
        runbook: request.runbook.clone(),
        kind: runbook.kind,
        description: runbook.description.clone(),
        reason: request.reason.clone(),
        old: situation.primary.clone(),
        new,
        epoch: situation.epoch,
        group_revision: situation.revision,
        runbook_digest: runbook.digest.clone(),
        inputs,
        overrides: request.overrides.clone(),
        loses_data: false,
        scope,
        stages,
    };
    let loses = plan.tasks().any(|task| loses_data(&task.action));
    plan.loses_data = loses;
    rule::no_return_of_the_primary(&plan)?;
    Ok(plan)
}
