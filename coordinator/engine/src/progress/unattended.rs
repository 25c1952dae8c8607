//! Ends runs that must not wait for an operator: repairs, and automatic failovers of a group that repairs itself.

use baton_model::{author::ChangeAuthor, outcome::TaskOutcome};

use super::finish_run;
use crate::state::{ReplicatedState, Run, RunPhase, TaskStatus};

/// Whether the run ends instead of halting. Repairs then take the group from wherever the run has left it.
pub fn is_unattended(state: &ReplicatedState, run: &Run) -> bool {
    let repairs_itself = state.groups.get(&run.id.group).is_some_and(|group| {
        let definition = &group.definition;
        definition.replication.is_some() && definition.automatic.as_ref().is_some_and(|rule| !rule.repairs.is_empty())
    });
    run.repair.is_some() || (run.cause.is_some() && repairs_itself)
}

/// Ends the run at once. Its unfinished tasks get an unknown outcome, and nothing is undone.
pub(crate) fn abandon(state: &mut ReplicatedState, run: &mut Run, author: &ChangeAuthor, note: String) {
    for task in run.steps.values_mut().flat_map(|step| &mut step.tasks) {
        if matches!(task.status, TaskStatus::Due { .. } | TaskStatus::Fencing { .. }) {
            task.set(TaskStatus::Ended { outcome: TaskOutcome::Unknown });
        }
    }
    // The group may still have no working primary, so it must be able to fail over again after the cooldown.
    if let Some(group) = state.groups.get_mut(&run.id.group) {
        group.automatic.limited.take_if(|lockout| lockout.by == run.id);
    }
    run.settled = true;
    finish_run(run, author, RunPhase::Aborted { note }, state.level);
}
