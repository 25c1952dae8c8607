//! Skips a step or a host at an operator's request. A task that may still be running is skipped only after its host
//! confirms that the task has stopped.
//!
//! If the request names a host, only that host is skipped. If it names no step, only the tasks that halt the run are
//! skipped.
//!
//! Old Raft logs must replay with the old behaviour, which depends on the cluster's feature level (its compatibility
//! version). Below level 2, skipping one host of an unstarted step skipped all its hosts. Below level 4, a request that
//! named no step skipped all failed tasks.

use std::collections::BTreeSet;

use baton_model::{
    ids::{RunId, StepId},
    outcome::Fault,
    plan::StepOperation,
};

use crate::{
    command::{ProposalResult, TaskSelector},
    level::{FeatureLevel, GatedClusterFeature},
    progress::{self, RunBlocker},
    state::{
        ReplicatedState, Run, StepState, TaskState, TaskStatus,
        run::{ActionAfterTaskCancellation, StepStatus},
    },
};

use super::{
    LogApplyContext, confirm_step,
    retry_tasks::{
        awaits_retry, describe_steps, no_matching_task_error, not_halted_error, restart_step, resume_if_unblocked,
        run_finished_error,
    },
    with_run,
};

pub(super) fn skip(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
    target: &TaskSelector,
) -> Result<ProposalResult, Fault> {
    with_run(state, id, |state, run| {
        if run.phase.is_finished() {
            return Err(run_finished_error(run, "skip"));
        }
        if context.author.why.trim().is_empty() {
            return Err(Fault::new(
                btn::REASON_REQUIRED,
                format!("skipping in {id} needs a reason."),
                "Give one with --reason.",
            ));
        }
        if target.step.is_none() && !run.phase.is_halted() {
            return Err(not_halted_error(run, "skip"));
        }
        let reason = format!("{}: {}", context.author.who, context.author.why);
        let one_host = target.host.is_some() && state.level.has(GatedClusterFeature::SkipOneHost);
        let leaves_out_whole = |state: &StepState, step: &StepId| !one_host && skips_whole_step(state, step, target);
        let blocker = match target.step {
            None if state.level.has(GatedClusterFeature::StepwiseDecisions) => {
                Some(single_blocker(run, target, state.level)?)
            }
            _ => None,
        };
        let steps: Vec<StepId> = match &blocker {
            Some(entry) => vec![entry.step.clone()],
            None => run.current_steps(),
        };
        // Validate everything before changing any state.
        for step in &steps {
            if run.steps.get(step).is_none_or(|state| !leaves_out_whole(state, step)) {
                continue;
            }
            match run.planned_step(step).map(|planned| &planned.work) {
                Some(StepOperation::Transfer { .. }) => return Err(transfer_not_skippable_error(run)),
                Some(StepOperation::Approval { .. }) => {
                    confirm_step::require_second_operator(state, run, step, context)?
                }
                _ => {}
            }
        }
        let halted = run.phase.is_halted();
        let mut skipped = Vec::new();
        for step in steps {
            let named = target.step.as_ref() == Some(&step);
            let Some(step_state) = run.steps.get_mut(&step) else { continue };
            let is_whole_step = leaves_out_whole(step_state, &step);
            if is_whole_step {
                for task in step_state.tasks.iter_mut().filter(|task| task.status == TaskStatus::Pending) {
                    task.set(TaskStatus::Skipped { why: reason.clone() });
                }
                step_state.verdict = StepStatus::Skipped { why: reason.clone() };
                step_state.ended = Some(context.author.when);
                skipped.push((step, 1));
                continue;
            }
            // A step fails before sending any task if its condition or parameters cannot be evaluated. An operator may
            // then skip a single host of that step, but only while the run is halted.
            let never_started = one_host && matches!(step_state.verdict, StepStatus::Failed { .. });
            if never_started && !halted {
                continue;
            }
            let hosts: Vec<_> = step_state
                .tasks
                .iter()
                .filter(|task| target.covers(&step, &task.host))
                .filter(|task| match &blocker {
                    // Skip only the hosts that halt the run. The step may still be retrying on other hosts.
                    Some(entry) if !entry.hosts.is_empty() => entry.hosts.contains(&task.host),
                    _ => task.status.is_unsuccessful() || ((named || never_started) && !task.status.is_finished()),
                })
                .map(|task| (task.host.clone(), task.status.clone()))
                .collect();
            if never_started && !hosts.is_empty() {
                restart_step(run, &step);
            }
            let (mut count, mut running) = (0, BTreeSet::new());
            for (host, status) in hosts {
                match status {
                    TaskStatus::Due { .. } => drop(running.insert(host)),
                    // An earlier retry, skip or abort is still waiting for the host to confirm that this task has
                    // stopped. That request takes effect first, so leave the task unchanged.
                    TaskStatus::Fencing { .. } => continue,
                    TaskStatus::Pending | TaskStatus::Ended { .. } => {
                        progress::set_task_status(run, &step, &host, TaskStatus::Skipped { why: reason.clone() });
                    }
                    TaskStatus::Skipped { .. } => continue,
                }
                count += 1;
            }
            let intent = ActionAfterTaskCancellation::Skip { why: reason.clone() };
            progress::fence(run, &step, &running, &intent, context.author.when, context.index);
            if count > 0 && state.level.has(GatedClusterFeature::SkipOneHost) {
                finish_if_all_skipped(run, &step, &reason, context);
            }
            if count > 0 {
                skipped.push((step, count));
            }
        }
        if skipped.is_empty() {
            return Err(nothing_to_skip_error(run, target, state.level));
        }
        run.record_event(context.author, format!("skip of {}", describe_steps(&skipped)));
        resume_if_unblocked(run, state.level);
        progress::advance(state, run, context.author, context.index);
        Ok(ProposalResult::Done)
    })
}

/// Finds the step to skip when the operator named none. Returns an error unless exactly one step blocks the run.
fn single_blocker(run: &Run, target: &TaskSelector, level: FeatureLevel) -> Result<RunBlocker, Fault> {
    let mut blockers = progress::blockers(run, level);
    if let Some(host) = &target.host {
        let is_of =
            |step: &StepId| run.steps.get(step).is_some_and(|state| state.tasks.iter().any(|t| t.host == *host));
        blockers.retain(|entry| entry.hosts.contains(host) || (entry.hosts.is_empty() && is_of(&entry.step)));
        blockers.iter_mut().for_each(|entry| entry.hosts.retain(|blocker| blocker == host));
        // Also consider steps that have a retry queued for this host, because the skip cancels that retry.
        let waits = run.current_steps().into_iter().filter(|step| awaits_retry(run, step, target));
        blockers.extend(waits.map(|step| RunBlocker { step, hosts: BTreeSet::from([host.clone()]) }));
    }
    match blockers.as_slice() {
        [] => Err(nothing_to_skip_error(run, target, level)),
        [only] => Ok(only.clone()),
        several => {
            let steps: Vec<String> = several.iter().map(|entry| entry.step.to_string()).collect();
            Err(Fault::new(
                btn::SEVERAL_BLOCKING_STEPS,
                format!(
                    "{run} is blocked at {count} steps: {steps}.",
                    run = run.id,
                    count = steps.len(),
                    steps = steps.join(", ")
                ),
                format!(
                    "Skip each step by name, for example \"baton skip {run} {step} --reason …\".",
                    run = run.id,
                    step = steps[0]
                ),
            ))
        }
    }
}

fn nothing_to_skip_error(run: &Run, target: &TaskSelector, level: FeatureLevel) -> Fault {
    let one_host = target.host.is_some() && level.has(GatedClusterFeature::SkipOneHost);
    let whole = run
        .current_steps()
        .into_iter()
        .find(|step| one_host && run.steps.get(step).is_some_and(|state| skips_whole_step(state, step, target)));
    whole.map_or_else(|| no_matching_task_error(run, target, level), |step| host_not_skippable_error(run, &step))
}

/// Returns whether skipping `target` would skip an approval step, whether or not the request names that step. Skipping
/// an approval requires the same permission as approving.
pub fn skips_approval(state: &ReplicatedState, id: &RunId, target: &TaskSelector) -> bool {
    skips_work(state, id, target, |work| matches!(work, StepOperation::Approval { .. }))
}

/// Returns whether skipping `target` would skip a step that asks the operator for confirmation.
pub fn skips_confirmation(state: &ReplicatedState, id: &RunId, target: &TaskSelector) -> bool {
    skips_work(state, id, target, |work| matches!(work, StepOperation::Confirm { .. }))
}

fn skips_work(
    state: &ReplicatedState,
    id: &RunId,
    target: &TaskSelector,
    matches_work: fn(&StepOperation) -> bool,
) -> bool {
    let Some(run) = state.runs.get(id) else { return false };
    let is_skipped = |step: &StepId| {
        run.planned_step(step).is_some_and(|planned| matches_work(&planned.work))
            && (target.step.as_ref() == Some(step)
                || run.steps.get(step).is_some_and(|state| skips_whole_step(state, step, target)))
    };
    run.current_steps().iter().chain(&target.step).any(is_skipped)
}

/// Finishes an unstarted step once its last host is skipped, so that the step does not wait for its maintenance window
/// or evaluate its parameters.
fn finish_if_all_skipped(run: &mut Run, step: &StepId, reason: &str, context: &LogApplyContext<'_>) {
    let Some(state) = run.steps.get_mut(step) else { return };
    let is_skipped = |task: &TaskState| matches!(task.status, TaskStatus::Skipped { .. });
    if state.began.is_none() && !state.tasks.is_empty() && state.tasks.iter().all(is_skipped) {
        state.verdict = StepStatus::Skipped { why: reason.to_owned() };
        state.ended = Some(context.author.when);
    }
}

/// Whether the whole step is skipped, as opposed to individual tasks.
fn skips_whole_step(state: &StepState, step: &StepId, target: &TaskSelector) -> bool {
    match state.verdict {
        StepStatus::Failed { .. } => target.step.as_ref().is_none_or(|selected| selected == step),
        StepStatus::Waiting
        | StepStatus::AwaitsWindow
        | StepStatus::Probing { .. }
        | StepStatus::AwaitsLease { .. } => target.step.as_ref() == Some(step),
        StepStatus::Open | StepStatus::Done { .. } | StepStatus::Skipped { .. } => false,
    }
}

/// Builds the error for `baton skip --host` when the step cannot be skipped on that host: the step does not include the
/// host, or does not run on hosts at all.
fn host_not_skippable_error(run: &Run, step: &StepId) -> Fault {
    let hosts: Vec<&str> =
        run.steps.get(step).into_iter().flat_map(|state| &state.tasks).map(|task| task.host.as_str()).collect();
    let (message, remedy) = match hosts.as_slice() {
        [] => (
            format!("cannot skip step {step} of {run} on one host: it does not run on hosts.", run = run.id),
            format!("Omit --host to skip the whole step: \"baton skip {run} {step} --reason …\".", run = run.id),
        ),
        hosts => (
            format!(
                "step {step} of {run} has nothing to skip on that host; it runs on {hosts}.",
                run = run.id,
                hosts = hosts.join(", ")
            ),
            format!("See \"baton show {}\".", run.id),
        ),
    };
    Fault::new(btn::NOTHING_TO_RETRY, message, remedy)
}

/// Builds the error for an attempt to skip the step that moves the primary role. Skipping that step would let the run
/// continue as if the role had moved.
fn transfer_not_skippable_error(run: &Run) -> Fault {
    Fault::new(
        btn::TRANSFER_NOT_SKIPPABLE,
        format!("the transfer of the role cannot be skipped in {}.", run.id),
        format!("Run \"baton retry {run}\" or \"baton abort {run} --reason …\".", run = run.id),
    )
}
