//! Invariant: no task of step n+1 is sent before every task of step n has a committed outcome. Also, the log index in a
//! fencing token never exceeds the last applied log index.

use crate::state::{ReplicatedState, StepState, TaskStatus, run::ActionAfterTaskCancellation};

pub(super) fn check(state: &ReplicatedState) -> Vec<String> {
    let mut violations = Vec::new();
    for run in state.runs.values() {
        for (number, stage) in run.plan.stages.iter().enumerate() {
            for step in &stage.steps {
                let Some(step_state) = run.steps.get(&step.id) else {
                    violations.push(format!("{}: step {} has no state", run.id, step.id));
                    continue;
                };
                if number < run.stage && !step_state.is_finished() && !only_withdrawn(step_state) {
                    violations.push(format!(
                        "{}: step {} has not finished, but the run has advanced to stage {}",
                        run.id, step.id, run.stage
                    ));
                }
                if number > run.stage && step_state.tasks.iter().any(|task| task.attempt > 0) {
                    violations.push(format!("{}: step {} was due before stage {} ended", run.id, step.id, run.stage));
                }
            }
        }
        if run.undo.is_some() && !run.fences_settled() {
            violations.push(format!("{}: undo began while a plan's task may still run", run.id));
        }
        for (id, step) in &run.steps {
            for task in &step.tasks {
                if let TaskStatus::Due { index, .. } | TaskStatus::Fencing { index, .. } = task.status
                    && (index == 0 || index > state.index)
                {
                    violations.push(format!(
                        "{}: {id} on {} has fence index {index}, but the last applied index is {}",
                        run.id, task.host, state.index
                    ));
                }
                if run.phase.is_finished() && !task.status.is_finished() && task.status != TaskStatus::Pending {
                    violations.push(format!("{} has finished, but {id} on {} is {:?}", run.id, task.host, task.status));
                }
            }
        }
    }
    violations
}

/// Returns whether every task of the step has finished or is being cancelled by an abort.
///
/// An abort may cancel a task of an earlier step if its outcome is unknown. Such a cancellation does not violate the
/// order of steps.
fn only_withdrawn(step: &StepState) -> bool {
    step.tasks.iter().all(|task| {
        task.status.is_finished()
            || matches!(task.status, TaskStatus::Fencing { intent: ActionAfterTaskCancellation::Abort, .. })
    })
}
