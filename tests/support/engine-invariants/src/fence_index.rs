//! Invariant: a task's fencing token (a Raft log index) never decreases, and the task's action does not change after it
//! has been sent.

use std::collections::BTreeMap;

use baton_model::ids::{HostName, StepId};

use baton_engine::state::{ReplicatedState, Run, RunPhase, TaskState, TaskStatus};

pub(super) fn check(before: &ReplicatedState, after: &ReplicatedState) -> Vec<String> {
    let mut violations = Vec::new();
    for (id, run) in &after.runs {
        let earlier = before.runs.get(id);
        if earlier.is_some_and(|earlier| earlier.mark > run.mark) {
            violations.push(format!("{id}: the fence index decreased to {}", run.mark));
        }
        let mut newest: BTreeMap<&HostName, u64> = BTreeMap::new();
        for task in run.steps.values().flat_map(|step| &step.tasks) {
            let newest = newest.entry(&task.host).or_default();
            *newest = fence_index(task).map_or(*newest, |index| index.max(*newest));
        }
        let previous = earlier.map_or(BTreeMap::new(), tasks_by_step_and_host);
        for (key, task) in tasks_by_step_and_host(run) {
            let location = || format!("{id}: {} on {}", key.0, key.1);
            let attempts = previous.get(&key).map_or(0, |earlier| earlier.attempt);
            if task.attempt != attempts && task.attempt != attempts + 1 {
                violations.push(format!("{}: attempt {attempts} became {}", location(), task.attempt));
            }
            if task.attempt > attempts && !matches!(run.phase, RunPhase::Running | RunPhase::Aborting) {
                violations.push(format!("{} was ordered in a run that is {}", location(), run.phase.as_str()));
            }
            if let TaskStatus::Due { index, .. } | TaskStatus::Fencing { index, .. } = task.status
                && index > run.mark
            {
                violations.push(format!(
                    "{}: fence index {index} exceeds the run's highest index {}",
                    location(),
                    run.mark
                ));
            }
            if let TaskStatus::Due { index, .. } = task.status
                && newest.get(&task.host).is_some_and(|newest| index < *newest)
            {
                violations.push(format!(
                    "{}: the host would reject fence index {index}, because another order there has a newer one",
                    location()
                ));
            }
            let Some(earlier) = previous.get(&key).filter(|earlier| earlier.attempt == task.attempt && attempts > 0)
            else {
                continue;
            };
            if earlier.params != task.params || earlier.action != task.action || earlier.timeout != task.timeout {
                violations
                    .push(format!("{}: the action, parameters or timeout of attempt {attempts} changed", location()));
            }
            if fence_index(earlier).zip(fence_index(task)).is_some_and(|(old, new)| new < old) {
                violations.push(format!("{}: the fence index of attempt {attempts} decreased", location()));
            }
            if matches!(task.status, TaskStatus::Due { .. }) && !matches!(earlier.status, TaskStatus::Due { .. }) {
                violations.push(format!("{}: attempt {attempts} is due a second time", location()));
            }
        }
    }
    violations
}

fn tasks_by_step_and_host(run: &Run) -> BTreeMap<(&StepId, &HostName), &TaskState> {
    run.steps.iter().flat_map(|(step, state)| state.tasks.iter().map(move |task| ((step, &task.host), task))).collect()
}

fn fence_index(task: &TaskState) -> Option<u64> {
    match task.status {
        TaskStatus::Due { index, .. } | TaskStatus::Fencing { index, .. } => Some(index),
        TaskStatus::Pending | TaskStatus::Ended { .. } | TaskStatus::Skipped { .. } => None,
    }
}
