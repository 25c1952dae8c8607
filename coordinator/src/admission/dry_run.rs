//! Asks the hosts what a plan's steps would find there now, before a run exists. The queries change nothing on a host.
//!
//! An explicit dry run covers every step. Starting a run covers only the prechecks that can prevent the start. Starting
//! a drill or scheduled run also covers the steps that follow the move of the primary role. If a host does not respond,
//! the run does not start.
//!
//! The run itself repeats its prechecks, because conditions may have changed in the meantime.

use std::time::Duration;

use baton_model::{
    action::sql,
    ids::{HostName, StepId},
    outcome::{DryRunObservation, Fault},
    plan::{BlockingPrecheck, ExecutionPlan, PlanStep, PlannedTask, StepCondition, UnreachableHostPolicy},
};
use baton_status::view::TaskDryRunResult;
use futures::{StreamExt as _, stream};

use crate::agents::sessions::AgentSessionRegistry;

/// The timeout for dry-running one task on a host.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of concurrent host queries.
const CONCURRENT_QUERIES_MAX: usize = 64;
/// Maximum number of hosts listed in an error. The rest are only counted.
const LISTED_HOSTS_MAX: usize = 8;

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

/// Returns the reason why the dry run skips this task, if any. A task is skipped if it might not be read-only.
/// Prechecks that can block the run are never skipped, because the agent does not let them change anything.
fn reason_to_skip(step: &PlanStep, task: &PlannedTask) -> Option<String> {
    if step.refusal.is_some() { None } else { sql::dry_run_skip_reason(&task.action, &task.params) }
}

/// Returns the prechecks that can prevent the run from starting, except those that the operator has overridden.
fn blocking_prechecks(plan: &ExecutionPlan) -> impl Iterator<Item = (&PlanStep, &BlockingPrecheck)> {
    let is_enforced =
        |refusal: &BlockingPrecheck| refusal.guard.as_ref().is_none_or(|guard| !plan.overrides.contains_key(guard));
    plan.steps()
        .filter(|step| !matches!(step.condition, StepCondition::Never(_)))
        .filter_map(|step| Some((step, step.refusal.as_ref()?)))
        .filter(move |(_, refusal)| is_enforced(refusal))
}

/// Returns an error for the first blocking precheck that failed or has an unknown result. The error lists the hosts
/// that did not pass.
pub fn precheck_refusal(plan: &ExecutionPlan, observations: &[TaskDryRunResult]) -> Option<Fault> {
    blocking_prechecks(plan).find_map(|(step, refusal)| {
        let failures: Vec<String> =
            step.tasks().iter().filter_map(|task| host_failure(step, &task.host, observations)).collect();
        if failures.is_empty() {
            return None;
        }
        let more = match failures.len().saturating_sub(LISTED_HOSTS_MAX) {
            0 => String::new(),
            number => format!("; and {number} more hosts"),
        };
        let message = format!(
            "cannot start runbook {} of {}: precheck {} \"{}\" failed: {}{more}.",
            plan.runbook,
            plan.group,
            step.id,
            step.name,
            failures.iter().take(LISTED_HOSTS_MAX).cloned().collect::<Vec<_>>().join("; "),
        );
        let remedy = policy_fault(step, observations).map_or(&refusal.remedy, |fault| &fault.remedy);
        let remedy = remedy.trim().trim_end_matches('.');
        let remedy = match &refusal.guard {
            None => format!("{remedy}."),
            Some(guard) => format!(
                "{remedy}. Or start the run with --override {guard}=REASON. The run then halts at this \
                 precheck, and you decide whether to continue."
            ),
        };
        Some(Fault::new(btn::PRECHECK_REFUSED, message, remedy))
    })
}

/// Returns the precheck's first error if every failure came from an agent refusing the action, because of host policy
/// or a missing secret. That error's advice is then more useful than the advice in the runbook.
fn policy_fault<'a>(step: &PlanStep, observations: &'a [TaskDryRunResult]) -> Option<&'a Fault> {
    let is_failure =
        |observed: &&TaskDryRunResult| !matches!(observed.observation, Some(DryRunObservation::InPlace { .. }));
    let mut failures = observations.iter().filter(|observed| observed.step == step.id).filter(is_failure);
    let first = failures.next()?.fault.as_ref().filter(|fault| fault.is_refusal())?;
    failures.all(|observed| observed.fault.as_ref().is_some_and(Fault::is_refusal)).then_some(first)
}

/// The reason why the precheck failed on one host. A missing response counts as a failure.
fn host_failure(step: &PlanStep, host: &HostName, observations: &[TaskDryRunResult]) -> Option<String> {
    let Some(observed) = observations.iter().find(|observed| observed.step == step.id && observed.host == *host) else {
        return Some(format!("{host} was not checked"));
    };
    match (&observed.observation, &observed.fault) {
        (Some(DryRunObservation::InPlace { .. }), _) => None,
        (Some(DryRunObservation::Differs { change }), _) => {
            Some(format!("{host} needs a change: {}", change.trim_end()))
        }
        (Some(DryRunObservation::CannotTell { why: reason }), _) => {
            Some(format!("the result on {host} is unknown: {reason}"))
        }
        // An unreachable host does not fail the precheck if the step is configured to skip unreachable hosts.
        (None, Some(fault)) if fault.is_unreachable() && step.unreachable == UnreachableHostPolicy::Skip => None,
        // The runbook's advice is for the usual cause, which may not be this one.
        (None, Some(fault)) => {
            let failure = format!("no result from {host}: {} {}", fault.code, fault.message.trim_end_matches('.'));
            let remedy = fault.remedy.trim_end_matches('.');
            // `policy_fault` supplies a refusal's remedy.
            Some(if remedy.is_empty() || fault.is_refusal() { failure } else { format!("{failure}. {remedy}") })
        }
        (None, None) => Some(format!("no result from {host}")),
    }
}

#[cfg(test)]
mod tests;
