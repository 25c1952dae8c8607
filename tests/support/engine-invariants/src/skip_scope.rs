//! Invariant: an operator's skip affects only the tasks that it selects.

use baton_model::ids::{HostName, StepId};

use baton_engine::{
    command::{LogCommand, Proposal, TaskSelector},
    level::FeatureLevel,
    progress,
    state::{ReplicatedState, Run, TaskStatus, run::ActionAfterTaskCancellation},
};

pub(super) fn check(before: &ReplicatedState, after: &ReplicatedState, proposal: &Proposal) -> Vec<String> {
    let LogCommand::SkipTasks { run: id, target } = &proposal.command else { return Vec::new() };
    let (Some(earlier), Some(run)) = (before.runs.get(id), after.runs.get(id)) else { return Vec::new() };
    // Before feature level 2, skipping one host skipped all hosts of the step.
    if before.level < FeatureLevel(2) {
        return Vec::new();
    }
    let skip_reason = format!("{}: {}", proposal.author.who, proposal.author.why);
    let is_skipped = |status: &TaskStatus| match status {
        TaskStatus::Skipped { why } | TaskStatus::Fencing { intent: ActionAfterTaskCancellation::Skip { why }, .. } => {
            *why == skip_reason
        }
        _ => false,
    };
    let mut violations = Vec::new();
    for (step, state) in &run.steps {
        let known = earlier.steps.get(step).map_or(&[][..], |state| &state.tasks);
        for task in state.tasks.iter().filter(|task| is_skipped(&task.status)) {
            let was_skipped = known.iter().any(|known| known.host == task.host && known.status == task.status);
            if !was_skipped && !is_selected(earlier, before.level, target, step, &task.host) {
                violations
                    .push(format!("{id}: step {step} was skipped on {}, which the command did not target", task.host));
            }
        }
    }
    violations
}

/// Returns whether the operator's skip request (`target`) applies to the task of `step` on `host`.
///
/// Since feature level 4, a request that names neither a step nor a host applies only to the tasks that block the run.
fn is_selected(run: &Run, level: FeatureLevel, target: &TaskSelector, step: &StepId, host: &HostName) -> bool {
    let is_blocker = || {
        progress::blockers(run, level)
            .iter()
            .any(|blocker| blocker.step == *step && (blocker.hosts.is_empty() || blocker.hosts.contains(host)))
    };
    let is_in_scope = target.step.is_some() || level < FeatureLevel(4) || target.host.is_some() || is_blocker();
    target.covers(step, host) && is_in_scope
}
