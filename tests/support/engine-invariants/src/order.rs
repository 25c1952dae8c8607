//! Invariant: no task of step n+1 is sent before every task of step n has a committed outcome. Also, the log index in a
//! fencing token never exceeds the last applied log index.

use baton_model::plan::PlanStage;

use baton_engine::state::{ReplicatedState, StepState, TaskStatus, run::ActionAfterTaskCancellation};

pub(super) fn check(state: &ReplicatedState) -> Vec<String> {
    let mut violations = Vec::new();
    for run in state.runs.values() {
        // After a failure, the order holds within each independent sequence, and among the other stages.
        let is_passed_over = |stage: &PlanStage| {
            run.postponed.as_ref().is_some_and(|postponed| {
                stage.sequence().is_some_and(|name| postponed.names.contains(name))
                    || (postponed.has_returned && stage.steps.iter().all(|step| run.steps[&step.id].is_finished()))
            })
        };
        for name in run.postponed.iter().flat_map(|postponed| &postponed.names) {
            let stages = run.plan.stages.iter().filter(|stage| stage.sequence() == Some(name));
            let states = |stage: &'_ PlanStage| Vec::from_iter(stage.steps.iter().map(|step| &run.steps[&step.id]));
            let mut later = stages.map(states).skip_while(|steps| steps.iter().all(|step| step.is_finished())).skip(1);
            if later.any(|steps| steps.iter().any(|step| step.began.is_some())) {
                violations.push(format!("{}: a step of {name} began before the previous one had finished", run.id));
            }
        }
        for (number, stage) in run.plan.stages.iter().enumerate().filter(|(_, stage)| !is_passed_over(stage)) {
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
