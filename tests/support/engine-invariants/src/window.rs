//! Invariant: a step with a maintenance window starts only after a Raft log entry has allowed it to. That entry's
//! timestamp must be inside the window, unless an operator overrode the check.

use baton_engine::state::{ReplicatedState, run::StepStatus};

pub(super) fn check(before: &ReplicatedState, after: &ReplicatedState) -> Vec<String> {
    let mut violations = Vec::new();
    for (id, run) in &after.runs {
        for step in run.plan.steps() {
            let (Some(window), Some(state)) = (&step.window, run.steps.get(&step.id)) else { continue };
            let ordered = state.tasks.iter().any(|task| task.attempt > 0);
            let skipped = matches!(state.verdict, StepStatus::Skipped { .. }) && !ordered;
            let begun = (state.began.is_some() && !skipped) || ordered;
            match state.window_opened {
                Some(opened) if !window.is_open(opened) => {
                    violations.push(format!(
                        "{id}: step {} was released at {}, outside its window",
                        step.id,
                        opened.utc()
                    ));
                }
                Some(_) => {}
                None if begun && run.overridden("window").is_none() => {
                    violations
                        .push(format!("{id}: step {} started although its window was never confirmed open", step.id));
                }
                None => {}
            }
            let earlier = before.runs.get(id).and_then(|run| run.steps.get(&step.id));
            let fresh = earlier.is_some_and(|earlier| earlier.window_opened.is_none());
            if fresh && state.window_opened.is_some_and(|opened| opened > after.latest) {
                violations.push(format!("{id}: step {} was released at a time later than any log entry", step.id));
            }
            if state.verdict == StepStatus::AwaitsWindow && (state.began.is_some() || ordered) {
                violations.push(format!("{id}: step {} has started but is still waiting for its window", step.id));
            }
        }
        // The steps of a stage start together, so none may start while one of them waits for its maintenance window.
        // After a retry, however, steps that were already running may continue.
        let stage = run.plan.stages.get(run.stage).filter(|_| run.undo.is_none());
        let earlier = before.runs.get(id).filter(|earlier| earlier.stage == run.stage);
        let awaits = |step: &baton_model::plan::PlanStep| {
            run.steps.get(&step.id).is_some_and(|state| state.verdict == StepStatus::AwaitsWindow)
        };
        let first_wait = earlier.is_none_or(|earlier| {
            stage.is_some_and(|stage| {
                let never = |step: &baton_model::plan::PlanStep| {
                    earlier.steps.get(&step.id).is_none_or(|state| state.began.is_none())
                };
                stage.steps.iter().all(never)
            })
        });
        if let Some(stage) = stage.filter(|stage| first_wait && stage.steps.iter().any(awaits)) {
            for step in &stage.steps {
                if run.steps.get(&step.id).is_some_and(|state| state.began.is_some()) {
                    violations
                        .push(format!("{id}: step {} began while another of its stage waits for a window", step.id));
                }
            }
        }
    }
    violations
}
