//! Finds the recoveries that have already failed during the present outage, so that the forecast does not promise them.

use baton_engine::state::{ReplicatedState, Run, TaskState, TaskStatus};
use baton_model::{
    action::Capability,
    ids::GroupName,
    outcome::TaskOutcome,
    plan::{PlanStep, StepFailurePolicy},
    replication::ReplicationRole,
    runbook::START,
};

use crate::{admission::GroupObservation, failover::targets::last_seen_as_primary};

/// Each field describes the last such failure.
#[derive(Default)]
pub struct FailedRecoveries {
    /// A run could not start the primary's server, which is still down.
    pub(super) start: Option<String>,
    /// A step such as a `fence` hook has ended an automatic failover. Admission predicts the steps on the servers.
    pub(super) automatic_failover: Option<String>,
}

impl FailedRecoveries {
    /// `state` must have the group's finished runs.
    pub fn find(state: &ReplicatedState, name: &GroupName, observed: &GroupObservation) -> Option<Self> {
        let group = state.groups.get(name)?;
        let primary = observed.replication.get(&group.primary)?;
        let last_served = last_seen_as_primary(group, &primary.host);
        let runs = || state.runs_of(name).rev().take_while(|run| run.started.when > last_served);

        // The sample fails if the data directory is damaged or missing.
        let is_down = matches!(primary.status.role, ReplicationRole::Down | ReplicationRole::Unknown);
        let start = runs().filter(|_| is_down).find(|run| {
            failed_tasks(run).any(|(step, task)| {
                let is_needed = run.plan.runbook.as_str() == START && is_required(step);
                task.host == primary.host && (is_needed || task.spec().has(Capability::StartsServer))
            })
        });

        let automatic_failover = runs().filter(|run| run.cause.is_some() && !run.transferred).find_map(|run| {
            let (step, task) =
                failed_tasks(run).find(|(step, task)| is_required(step) && !task.spec().acts_on_local_server())?;
            Some(format!("step \"{}\" of {} has failed on {}", step.name, run.id, task.host))
        });

        let start = start.map(|run| format!("{} could not start the server on {}", run.id, primary.host));
        Some(Self { start, automatic_failover })
    }
}

fn failed_tasks(run: &Run) -> impl Iterator<Item = (&PlanStep, &TaskState)> {
    run.planned_tasks().filter(|(_, task)| task.status == TaskStatus::Ended { outcome: TaskOutcome::Failed })
}

fn is_required(step: &PlanStep) -> bool {
    step.on_failure != StepFailurePolicy::Continue
}
