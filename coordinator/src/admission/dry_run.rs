//! Asks the hosts what a plan's steps would find there now, before a run exists. The queries change nothing on a host.
//!
//! An explicit dry run covers every step. Starting a run covers only the prechecks that can prevent the start. Starting
//! a drill or scheduled run also covers the steps that follow the move of the primary role. If a host does not respond,
//! the run does not start.

use std::time::Duration;

use baton_decision::admission::prechecks::{blocking_prechecks, reason_to_skip};
use baton_model::{
    ids::StepId,
    outcome::{DryRunObservation, Fault},
    plan::{ExecutionPlan, PlanStep, PlannedTask},
};
use baton_status::view::TaskDryRunResult;
use futures::{StreamExt as _, stream};

use crate::agents::sessions::AgentSessionRegistry;

/// The timeout for dry-running one task on a host.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of concurrent host queries.
const CONCURRENT_QUERIES_MAX: usize = 64;

/// Dry-runs every step of the plan.
pub async fn all_steps(sessions: &AgentSessionRegistry, plan: &ExecutionPlan) -> Vec<TaskDryRunResult> {
    observe_steps(sessions, plan.steps()).await
}

/// Dry-runs the prechecks that can prevent the run from starting. If `after_transfer` is true, also dry-runs the steps
/// after the role transfer.
pub async fn before_start(
    sessions: &AgentSessionRegistry,
    plan: &ExecutionPlan,
    after_transfer: bool,
) -> Vec<TaskDryRunResult> {
    let prechecks = blocking_prechecks(plan).map(|(step, _)| step);
    let steps: Vec<&PlanStep> = prechecks.chain(plan.halting_after_transfer().filter(|_| after_transfer)).collect();
    observe_steps(sessions, steps).await
}

async fn observe_steps<'a>(
    sessions: &AgentSessionRegistry,
    steps: impl IntoIterator<Item = &'a PlanStep>,
) -> Vec<TaskDryRunResult> {
    let queries: Vec<(StepId, PlannedTask, Option<String>)> = steps
        .into_iter()
        .flat_map(|step| {
            step.tasks()
                .iter()
                .map(|task| (step.id.clone(), task.clone(), reason_to_skip(step, task)))
                .collect::<Vec<_>>()
        })
        .collect();
    stream::iter(queries)
        .map(|(step, task, skip_reason)| async move {
            let result = if task.deferred {
                Err(Fault::new(
                    btn::DEPENDS_ON_EARLIER_STEPS,
                    "cannot dry-run this step: its parameters depend on the results of earlier steps.",
                    "",
                ))
            } else if let Some(skip_reason) = skip_reason {
                Ok(DryRunObservation::CannotTell { why: format!("not asked: {skip_reason}") })
            } else {
                sessions.observe(&task.host, &task.action, &task.params, OBSERVE_TIMEOUT).await
            };
            let (observation, fault) = match result {
                Ok(observation) => (Some(observation), None),
                Err(fault) => (None, Some(fault)),
            };
            TaskDryRunResult { step, host: task.host, observation, fault }
        })
        .buffered(CONCURRENT_QUERIES_MAX)
        .collect()
        .await
}
