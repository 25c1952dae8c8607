//! Says which steps a dry run covers, and whether its results prevent the start. The run itself repeats its prechecks,
//! because conditions may have changed in the meantime.

use baton_model::{
    action::sql,
    ids::HostName,
    outcome::{DryRunObservation, Fault},
    plan::{BlockingPrecheck, ExecutionPlan, PlanStep, PlannedTask, StepCondition, UnreachableHostPolicy},
};
use baton_status::view::TaskDryRunResult;

/// Maximum number of hosts listed in an error. The rest are only counted.
const LISTED_HOSTS_MAX: usize = 8;

/// Returns the reason why the dry run skips this task, if any. A task is skipped if it might not be read-only.
/// Prechecks that can block the run are never skipped, because the agent does not let them change anything.
pub fn reason_to_skip(step: &PlanStep, task: &PlannedTask) -> Option<String> {
    if step.refusal.is_some() { None } else { sql::dry_run_skip_reason(&task.action, &task.params) }
}

/// Returns the prechecks that can prevent the run from starting, except those that the operator has overridden.
pub fn blocking_prechecks(plan: &ExecutionPlan) -> impl Iterator<Item = (&PlanStep, &BlockingPrecheck)> {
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
