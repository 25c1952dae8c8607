//! Invariant: a runbook step takes effect only after the outcomes of all tasks in earlier stages are committed to the
//! Raft log.

use baton_engine::state::{ReplicatedState, StepState, TaskStatus, run::StepStatus};
use baton_model::outcome::TaskOutcome;

use super::InvariantViolation;
use crate::simulated_hosts::RecordedHostChange;

pub fn check(effect: &RecordedHostChange, state: &ReplicatedState) -> Option<InvariantViolation> {
    let task = effect.task.as_ref()?;
    // Undo steps run in reverse order, so the normal stage ordering does not apply to them.
    if task.step.0.contains("/undo") {
        return None;
    }
    let run = state.runs.get(&task.run)?;
    let stage = run.plan.stages.iter().position(|stage| stage.steps.iter().any(|step| step.id == task.step))?;
    for earlier in run.plan.stages[..stage].iter().flat_map(|stage| &stage.steps) {
        let is_done = run.steps.get(&earlier.id).is_some_and(is_finished);
        if !is_done {
            let message = format!(
                "{:?} happened on {} for {task} before step {} had finished",
                effect.work, effect.host, earlier.id.0
            );
            return Some(InvariantViolation::new("order", message));
        }
    }
    None
}

/// Whether a step has finished, judging by the outcome that each of its hosts reported to the Raft log. The engine has
/// its own function for this, but using it could hide a bug in that function.
fn is_finished(step: &StepState) -> bool {
    let settled = match step.verdict {
        StepStatus::Open => false,
        StepStatus::Done { .. } | StepStatus::Skipped { .. } | StepStatus::Failed { .. } => true,
        StepStatus::Waiting
        | StepStatus::AwaitsWindow
        | StepStatus::Probing { .. }
        | StepStatus::AwaitsLease { .. } => {
            return false;
        }
    };
    let is_done = |status: &TaskStatus| match status {
        // A task with an unknown outcome may still be running. An operator must resolve it before the next step.
        TaskStatus::Ended { outcome } => *outcome != TaskOutcome::Unknown,
        TaskStatus::Skipped { .. } => true,
        TaskStatus::Pending => settled,
        TaskStatus::Due { .. } | TaskStatus::Fencing { .. } => false,
    };
    (settled || !step.tasks.is_empty()) && step.tasks.iter().all(|task| is_done(&task.status))
}

#[cfg(test)]
mod tests {
    use baton_engine::state::TaskState;
    use baton_model::time::{Moment, TimeSpan};

    use super::*;

    fn step(statuses: &[TaskStatus]) -> StepState {
        let task = |status: &TaskStatus| TaskState {
            host: "e1".parse().expect("a name"),
            action: "service.stop".to_owned(),
            params: serde_json::Value::Null,
            timeout: TimeSpan::from_secs(10),
            attempt: 1,
            spent: 0,
            status: status.clone(),
            dispatched: false,
            report: None,
        };
        StepState::new(statuses.iter().map(task).collect())
    }

    #[test]
    fn step_is_finished_only_when_every_host_outcome_is_known() {
        let ended = |outcome| TaskStatus::Ended { outcome };
        let due = TaskStatus::Due { index: 1, since: Moment(0), not_before: Moment(0) };
        let skipped = TaskStatus::Skipped { why: "left out".to_owned() };
        assert!(is_finished(&step(&[ended(TaskOutcome::Changed), ended(TaskOutcome::Failed), skipped])));
        assert!(!is_finished(&step(&[])));
        for open in [ended(TaskOutcome::Unknown), due, TaskStatus::Pending] {
            assert!(!is_finished(&step(&[ended(TaskOutcome::Changed), open.clone()])), "{open:?}");
        }
        let skipped_step = StepStatus::Skipped { why: "when: x is false".to_owned() };
        assert!(is_finished(&StepState { verdict: skipped_step, ..step(&[TaskStatus::Pending]) }));
        assert!(!is_finished(&StepState { verdict: StepStatus::Waiting, ..step(&[]) }));
    }

    #[test]
    fn step_with_unknown_task_outcome_counts_as_unfinished() {
        let unknown = step(&[TaskStatus::Ended { outcome: TaskOutcome::Unknown }]);
        assert!(unknown.is_finished() && !is_finished(&unknown));
    }
}
