//! Retries failed tasks. If the outcome of the last attempt is unknown, the host must first confirm that the attempt is
//! no longer running.

use std::collections::BTreeSet;

use baton_encoding::truncate_list;
use baton_model::{
    ids::{RunId, StepId},
    outcome::{Fault, TaskOutcome},
};

use crate::{
    command::{ProposalResult, TaskSelector},
    level::{FeatureLevel, GatedClusterFeature},
    progress::{self, RunBlocker},
    state::{
        ReplicatedState, Run, RunPhase, TaskState, TaskStatus,
        run::{ActionAfterTaskCancellation, StepStatus},
    },
};

use super::{LogApplyContext, with_run};

/// Maximum number of tasks listed in an error.
const LISTED_TASKS_MAX: usize = 8;

pub(super) fn retry(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
    target: &TaskSelector,
) -> Result<ProposalResult, Fault> {
    with_run(state, id, |state, run| {
        if !run.phase.is_halted() {
            return Err(not_halted_error(run, "retry"));
        }
        let mut retried = Vec::new();
        for step in run.current_steps() {
            let Some(step_state) = run.steps.get_mut(&step) else { continue };
            if matches!(step_state.verdict, StepStatus::Failed { .. })
                && target.step.as_ref().is_none_or(|selected| *selected == step)
            {
                restart_step(run, &step);
                retried.push((step, 1));
                continue;
            }
            let mut hosts = Vec::new();
            let bad = |task: &&mut TaskState| task.status.is_unsuccessful() && target.covers(&step, &task.host);
            for task in step_state.tasks.iter_mut().filter(bad) {
                // Give the task its full number of automatic retries again, because the operator has presumably fixed
                // the cause.
                if state.level.has(GatedClusterFeature::RetryResetsAttempts) {
                    task.spent = task.attempt;
                }
                hosts.push((task.host.clone(), task.status.clone()));
            }
            let (count, mut unknown) = (hosts.len(), BTreeSet::new());
            for (host, status) in hosts {
                if status == (TaskStatus::Ended { outcome: TaskOutcome::Unknown }) {
                    unknown.insert(host);
                } else {
                    progress::set_task_status(run, &step, &host, TaskStatus::Pending);
                }
            }
            progress::fence(
                run,
                &step,
                &unknown,
                &ActionAfterTaskCancellation::Retry,
                context.author.when,
                context.index,
            );
            if count > 0 {
                retried.push((step, count));
            }
        }
        if retried.is_empty() {
            // It is not an error to request a retry that is already queued. A retry stays queued until all failures
            // that halt the run are resolved.
            let is_already_requested = run.current_steps().iter().any(|step| awaits_retry(run, step, target));
            let is_already_requested = is_already_requested && state.level.has(GatedClusterFeature::StepwiseDecisions);
            return if is_already_requested {
                Ok(ProposalResult::Already)
            } else {
                Err(no_matching_task_error(run, target, state.level))
            };
        }
        run.record_event(context.author, format!("retry of {}", describe_steps(&retried)));
        resume_if_unblocked(run, state.level);
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}

/// Returns whether a task selected by `target` has a queued retry. Retries stay queued until all failures that halt the
/// run are resolved.
pub(super) fn awaits_retry(run: &Run, step: &StepId, target: &TaskSelector) -> bool {
    let waits = |task: &TaskState| task.status == TaskStatus::Pending && task.attempt > 0;
    let mut tasks = run.steps.get(step).into_iter().flat_map(|state| &state.tasks);
    run.phase.is_halted() && tasks.any(|task| waits(task) && target.covers(step, &task.host))
}

/// Formats the affected steps, each with its number of tasks.
pub(super) fn describe_steps(steps: &[(StepId, usize)]) -> String {
    let describe = |(step, count): &(StepId, usize)| match count {
        1 => format!("step {step}"),
        count => format!("step {step} on {count} hosts"),
    };
    steps.iter().map(describe).collect::<Vec<_>>().join(", ")
}

/// Resets a step that failed on the coordinator before any of its tasks was sent. Also restarts the step's stage (the
/// steps that start together with it).
pub(super) fn restart_step(run: &mut Run, step: &StepId) {
    let Some(state) = run.steps.get_mut(step) else { return };
    state.verdict = StepStatus::Open;
    state.began = None;
    state.ended = None;
    // A step that never started must wait for its maintenance window again. A step that has started may continue at any
    // time.
    if state.tasks.iter().all(|task| task.attempt == 0) {
        state.window_opened = None;
    }
    run.stage_begun = false;
}

/// Resumes a halted run if all the failures that halted it are resolved. Queued retries start only then.
pub(super) fn resume_if_unblocked(run: &mut Run, level: FeatureLevel) {
    if run.phase.is_halted() && !progress::is_blocked(run, level) {
        run.phase = if run.phase.is_abort() { RunPhase::Aborting } else { RunPhase::Running };
    }
}

pub(super) fn run_finished_error(run: &Run, verb: &str) -> Fault {
    Fault::new(
        btn::RUN_IS_OVER,
        format!("run {} has finished ({}); there is nothing to {verb}.", run.id, run.phase.as_str()),
        format!("See \"baton show {}\".", run.id),
    )
}

pub(super) fn not_halted_error(run: &Run, verb: &str) -> Fault {
    Fault::new(
        btn::RUN_NOT_HALTED,
        format!("run {} is {}, not halted; there is nothing to {verb}.", run.id, run.phase.as_str()),
        format!("Watch it with \"baton watch {}\".", run.id),
    )
}

pub(super) fn no_matching_task_error(run: &Run, target: &TaskSelector, level: FeatureLevel) -> Fault {
    let at = if level.has(GatedClusterFeature::StepwiseDecisions) {
        blocked_tasks(run, level)
    } else {
        unfinished_tasks(run)
    };
    if at.is_empty() && run.phase.is_halted() {
        let message = format!("nothing in run {} needs a retry or a skip any more.", run.id);
        return Fault::new(btn::NOTHING_TO_RETRY, message, format!("Continue with \"baton resume {}\".", run.id));
    }
    let step = target.step.as_ref().map_or("any step".to_owned(), ToString::to_string);
    let host = target.host.as_ref().map_or("any host".to_owned(), ToString::to_string);
    let open = if at.is_empty() { "nothing".to_owned() } else { at.join(", ") };
    Fault::new(
        btn::NOTHING_TO_RETRY,
        format!("{run} is not blocked at {step} on {host}; it is blocked at: {open}.", run = run.id),
        format!("See \"baton show {}\".", run.id),
    )
}

/// Lists the steps and hosts that need an operator's decision.
fn blocked_tasks(run: &Run, level: FeatureLevel) -> Vec<String> {
    let at = |blocker: RunBlocker| match blocker.hosts.len() {
        0 => vec![blocker.step.to_string()],
        _ => blocker.hosts.iter().map(|host| format!("{} on {host}", blocker.step)).collect(),
    };
    truncate_list(progress::blockers(run, level).into_iter().flat_map(at).collect(), LISTED_TASKS_MAX)
}

/// Lists all tasks of the current steps that have not succeeded, including those with a queued retry. This is the older
/// form of `blocked_tasks`, for clusters below feature level (compatibility version) 4.
fn unfinished_tasks(run: &Run) -> Vec<String> {
    run.current_steps()
        .iter()
        .flat_map(|step| {
            run.steps.get(step).into_iter().flat_map(move |state| {
                state
                    .tasks
                    .iter()
                    .filter(|task| !task.status.is_successful())
                    .map(move |task| format!("{step} on {}", task.host))
            })
        })
        .collect()
}
