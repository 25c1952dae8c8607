//! Advances a run after a state change: to the next stage (a set of steps that start together), a retry, a halt or
//! completion.
//!
//! This code runs while a Raft log entry is applied. The entry that finishes one stage therefore also starts the next,
//! and its index goes into the new tasks' fencing tokens. Each step needs only one Raft commit.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use baton_model::{
    author::ChangeAuthor,
    expression::Expression,
    ids::{HostName, StepId},
    outcome::TaskOutcome,
    plan::{PlanStep, StepCondition, StepFailurePolicy, StepOperation},
};
use serde_json::Value;

use crate::{
    lease,
    level::{FeatureLevel, GatedClusterFeature},
    state::{ReplicatedState, Run, RunPhase, StepState, TaskState, TaskStatus, run::StepStatus},
};

mod attempt;
mod unknown_outcome;
pub(crate) mod discard_permits;
mod downtime;
mod effect;
mod gate;
mod restarted_standby;
mod results;
mod undo_timeout;
mod role;
mod rollback;
mod messages;
mod scope;
mod undo;
mod outdated_primary;
mod planned_stop;
mod postponement;
mod proof;
mod synchronous_set;
mod unattended;

pub(crate) use attempt::{fence, set_task_status};
pub use downtime::measures_downtime;
pub(crate) use effect::changes_host;
pub use effect::{changing_tasks, may_have_changed};
pub(crate) use gate::apply_gate_decision;
pub use gate::{GateDecision, decide_gate, pending_gate_decision};
pub(crate) use outdated_primary::detect_outdated_primary;
pub(crate) use planned_stop::{pause_if_stopped, resume_if_started};
pub(crate) use restarted_standby::track_standby_log;
pub(crate) use results::previous_result;
pub(crate) use rollback::begin as begin_rollback;
pub(crate) use rollback::fence_open_tasks;
pub(crate) use synchronous_set::{
    clear_disproved_divergence, record_replica_report, record_unproven_transfer, weaken_contradicted_set,
};
pub(crate) use unattended::{abandon, supersede};
pub use unattended::{
    can_end_for_lost_host, can_end_in_hook, can_expire_early, can_leave_rest_to_repairs, can_roll_back_for_lost_target,
    is_in_hook_after_move, is_optional, is_unattended,
};
pub use undo::{changes_without_undo, left_changes};
pub(crate) use undo::{outstanding_undo, skip_undo};

/// Advances the run as far as possible without external input.
pub(crate) fn advance(state: &mut ReplicatedState, run: &mut Run, author: &ChangeAuthor, index: u64) {
    advance_stages(state, run, author, index);
    downtime::record(state, run);
    if let RunPhase::Halted { why } | RunPhase::AbortHalted { why } = &run.phase
        && is_unattended(state, run)
    {
        let note = why.clone();
        abandon(state, run, author, note);
    }
}

fn advance_stages(state: &mut ReplicatedState, run: &mut Run, author: &ChangeAuthor, index: u64) {
    while !gate::wait_at_gate(run, author.when) {
        match run.phase {
            RunPhase::Running => {}
            // An automatic failover does nothing until the coordinators confirm that the triggering failure still
            // exists.
            RunPhase::Checking => return,
            RunPhase::Aborting => return undo::advance(state, run, author, index),
            RunPhase::Halted { .. }
            | RunPhase::AbortHalted { .. }
            | RunPhase::Succeeded
            | RunPhase::Aborted { .. }
            | RunPhase::RolledBack => return,
        }
        let plan = Arc::clone(&run.plan);
        let Some(stage) = plan.stages.get(run.stage) else {
            if postponement::return_to_postponed(run) {
                continue;
            }
            return finish_run(run, author, RunPhase::Succeeded, state.level);
        };
        if postponement::passes_over(run, stage) {
            (run.stage, run.stage_begun) = (run.stage + 1, false);
            continue;
        }
        let steps = &stage.steps;
        if !run.stage_begun {
            if state.level.has(GatedClusterFeature::StepTextValues) {
                steps.iter().for_each(|step| messages::render_step_texts(run, step));
            }
            let awaited = await_windows(run, steps, author);
            // The steps of a stage start together, so wait while any of them waits for a maintenance window. Do not
            // wait if some steps have already started, as they may have before a retry.
            let fresh = steps.iter().all(|step| run.steps.get(&step.id).is_none_or(|state| state.began.is_none()));
            if awaited && fresh {
                return;
            }
            run.stage_begun = !awaited;
            for step in steps {
                start_step(state, run, step, author, index);
            }
        }
        // Check whether the run must halt before scheduling more tasks. A halted run does not send tasks, so newly
        // scheduled ones would time out without ever running.
        if let Some(reason) = halt_reason(run, steps, state.level) {
            if rollback::is_automatic(run, steps, state.level) && state.moved_dependency(run).is_none() {
                rollback::begin(run, reason, author, index);
                continue;
            }
            if let Some(sequence) = postponement::find_sequence(run, stage) {
                // The step's other hosts finish first, with all their attempts.
                steps.iter().for_each(|step| attempt::retry_failed(run, step, author, index));
                let mut tasks = steps.iter().filter_map(|step| run.steps.get(&step.id)).flat_map(|step| &step.tasks);
                if tasks.any(|task| task.status.is_open()) {
                    return;
                }
                postponement::postpone(run, sequence, &reason, author);
                continue;
            }
            let suffix = run.cancel_failback();
            run.record_event(author, format!("halted: {reason}{suffix}"));
            run.phase = RunPhase::Halted { why: reason };
            return;
        }
        for step in steps {
            attempt::retry_failed(run, step, author, index);
            attempt::start_pending(run, &step.id, step.parallel, author.when, index);
        }
        if !steps.iter().all(|step| run.steps.get(&step.id).is_some_and(StepState::is_finished)) {
            return;
        }
        let mut stored_all = true;
        for step in steps {
            stored_all &= results::store_result(state, run, step, author.when);
        }
        if stored_all {
            run.stage += 1;
            run.stage_begun = false;
        }
    }
}

/// A fast check, called after the task at `position` has succeeded. Returns `true` if the step certainly has other
/// unfinished tasks. The run then cannot advance, so the caller can skip [`advance`], which scans the whole stage.
///
/// `false` does not prove that the step is finished. It means only that the caller must call [`advance`].
pub(crate) fn has_outstanding_tasks(run: &Run, step: &StepId, position: usize) -> bool {
    let planned = run.plan.stage_steps(run.stage).iter().find(|planned| planned.id == *step);
    let (Some(planned), Some(state)) = (planned, run.steps.get(step)) else { return false };
    // Return `false`, so that the caller calls `advance`, if the stage has not started or the step has a `parallel`
    // limit. With such a limit, each finished task lets another one start.
    if run.phase != RunPhase::Running
        || !run.stage_begun
        || planned.parallel.is_some()
        || state.verdict != StepStatus::Open
    {
        return false;
    }
    // Search the tasks after `position` first. Reports arrive roughly in the sequence in which tasks were sent, so
    // unfinished tasks are most likely at the end.
    let (before, after) = state.tasks.split_at(position);
    after.iter().skip(1).chain(before).any(|task| !task.status.is_finished())
}

/// Whether [`advance`] would change nothing. Debug assertions use this to verify [`has_outstanding_tasks`]. Large runs are
/// not checked, because each report would clone them.
pub(crate) fn advance_is_noop(state: &ReplicatedState, run: &Run, author: &ChangeAuthor, index: u64) -> bool {
    const TASKS_MAX: usize = 64;
    if run.steps.values().map(|step| step.tasks.len()).sum::<usize>() > TASKS_MAX {
        return true;
    }
    let (mut state_after, mut run_after) = (state.clone(), run.clone());
    advance(&mut state_after, &mut run_after, author, index);
    (&state_after, &run_after) == (state, run)
}

/// A step that blocks a run until an operator decides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunBlocker {
    pub step: StepId,
    /// The hosts whose tasks block the run. Empty if the step itself failed before any task was sent.
    pub hosts: BTreeSet<HostName>,
}

/// Returns the failures in the current stage or undo step that need an operator's decision.
pub fn blockers(run: &Run, level: FeatureLevel) -> Vec<RunBlocker> {
    let bad = |step: &StepId, is_bad: &dyn Fn(&TaskState) -> bool| {
        let tasks = run.steps.get(step)?.tasks.iter().filter(|task| is_bad(task));
        let hosts: BTreeSet<HostName> = tasks.map(|task| task.host.clone()).collect();
        (!hosts.is_empty()).then(|| RunBlocker { step: step.clone(), hosts })
    };
    if let Some(undo) = &run.undo {
        return undo.last().and_then(|step| bad(step, &|task| task.status.is_unsuccessful())).into_iter().collect();
    }
    let steps = run.plan.stage_steps(run.stage).iter();
    let blocker = |step: &PlanStep| match run.steps.get(&step.id).and_then(|state| failure(step, state)) {
        Some(_) => Some(RunBlocker { step: step.id.clone(), hosts: BTreeSet::new() }),
        None => bad(&step.id, &|task| blocks_run(step, task, level)),
    };
    steps.filter_map(blocker).collect()
}

pub(crate) fn is_blocked(run: &Run, level: FeatureLevel) -> bool {
    !blockers(run, level).is_empty()
}

/// Returns the reason to halt the run at these steps, if any.
fn halt_reason(run: &Run, steps: &[PlanStep], level: FeatureLevel) -> Option<String> {
    steps.iter().find_map(|step| {
        let state = run.steps.get(&step.id)?;
        if let Some(reason) = failure(step, state) {
            return Some(format!("step {} \"{}\": {reason}", step.id, run.name_of(step)));
        }
        let bad = state.tasks.iter().find(|task| blocks_run(step, task, level));
        bad.map(|task| describe_task_failure(&step.id, run.name_of(step), task))
    })
}

/// Returns why the step failed, unless it has not failed or is allowed to fail.
fn failure<'s>(step: &PlanStep, state: &'s StepState) -> Option<&'s str> {
    match &state.verdict {
        StepStatus::Failed { why: reason } if must_succeed(step) => Some(reason),
        _ => None,
    }
}

/// Returns whether the task halts the run. A task with an unknown outcome does so even in a step that is allowed to
/// fail, because it may still be running. The exceptions are read-only actions, and idempotent actions that the agent
/// has killed.
fn blocks_run(step: &PlanStep, task: &TaskState, level: FeatureLevel) -> bool {
    let unknown = task.status == TaskStatus::Ended { outcome: TaskOutcome::Unknown };
    let is_blocking = must_succeed(step) || (unknown && !unknown_outcome::is_harmless(task, level));
    task.status.is_unsuccessful() && !attempt::can_retry(step, task) && is_blocking
}

/// Returns whether a failure of this step halts the run. This is always true for the step that moves the primary role.
fn must_succeed(step: &PlanStep) -> bool {
    step.on_failure != StepFailurePolicy::Continue || matches!(step.work, StepOperation::Transfer { .. })
}

fn describe_task_failure(step: &StepId, name: &str, task: &TaskState) -> String {
    let outcome = match &task.status {
        TaskStatus::Ended { outcome } => outcome.as_str(),
        _ => "open",
    };
    let reason = task.report.as_ref().map_or(String::new(), |report| {
        format!(
            ": {}",
            report
                .fault
                .as_ref()
                .map_or_else(|| report.summary.clone(), |fault| format!("{} {}", fault.code, fault.message))
        )
    });
    format!("step {step} \"{name}\" {outcome} on {}{reason}", task.host)
}

/// Starts a step: evaluates its condition, then starts its work.
fn start_step(state: &mut ReplicatedState, run: &mut Run, step: &PlanStep, author: &ChangeAuthor, index: u64) {
    let now = author.when;
    // After a retry, other steps of the stage may already be running or skipped. Do not restart them.
    if run.steps.get(&step.id).is_none_or(|current| current.began.is_some() || current.verdict != StepStatus::Open) {
        return;
    }
    let verdict = match skip_reason_of(run, step) {
        Err(reason) => StepStatus::Failed { why: reason },
        Ok(Some(skip_reason)) => StepStatus::Skipped { why: skip_reason },
        Ok(None) => match &step.work {
            StepOperation::Act { tasks } if tasks.is_empty() => {
                StepStatus::Done { note: "no hosts to run on".to_owned(), by: None }
            }
            StepOperation::Act { .. } => match scope::resolve(run, step, state.level)
                .and_then(|()| synchronous_set::prepare_step(state, run, step))
            {
                Ok(()) => StepStatus::Open,
                Err(reason) => StepStatus::Failed { why: reason },
            },
            // The role transfer is already done, because an operator confirmed the new primary after disaster recovery.
            StepOperation::Transfer { .. } if run.transferred => {
                StepStatus::Done { note: "the role had moved already".to_owned(), by: None }
            }
            // Fail before the old primary is demoted, if the role cannot move anyway.
            StepOperation::Transfer { .. } if let Err(why) = proof::for_transfer(state, run) => {
                StepStatus::Failed { why }
            }
            StepOperation::Transfer { detach_old, because } if let Some(standbys) = proof::quorum_fence(state, run) => {
                let names: Vec<&str> = standbys.iter().map(HostName::as_str).collect();
                run.record_event(author, format!("the old primary is fenced by {}", names.join(", ")));
                run.replication.fenced_by = standbys;
                role::transfer(state, run, step, *detach_old, because.as_ref(), author)
            }
            StepOperation::Transfer { detach_old, because } => {
                let group = state.groups.get(&run.plan.group);
                let needs_fencing = group.is_some_and(|group| lease::hosts_to_fence(group).next().is_some());
                let overridden = run.overridden("lease").map(str::to_owned);
                // If an operator has overridden the `lease` safety check, the run does not wait for unreachable hosts.
                // Connected hosts must still report that they have stopped, except in older clusters (below feature
                // level 3).
                let waits_for_connected = state.level.has(GatedClusterFeature::LeaseOverridePerHost);
                if let Some(reason) = overridden.as_ref().filter(|_| needs_fencing) {
                    let note = format!(
                        "not waiting for the old primary's unreachable hosts because the lease check is overridden: {reason}"
                    );
                    run.record_event(author, note);
                }
                let waits = needs_fencing && (overridden.is_none() || waits_for_connected);
                match waits {
                    true => StepStatus::AwaitsLease { index, since: now, ended: BTreeMap::new() },
                    false => role::transfer(state, run, step, *detach_old, because.as_ref(), author),
                }
            }
            StepOperation::Rearm => role::rearm(state, run, author),
            StepOperation::Rejoin { member } => role::rejoin(state, run, member),
            StepOperation::Detach { member, because, .. } => role::detach(state, run, step, member, because, author),
            StepOperation::ProveUnreachable { guard, .. } => {
                let overridden = guard.as_ref().and_then(|guard| Some((guard, run.overridden(guard)?)));
                match overridden {
                    Some((guard, reason)) => StepStatus::Skipped { why: format!("{guard} is overridden: {reason}") },
                    None => StepStatus::Probing { index },
                }
            }
            StepOperation::Confirm { .. } | StepOperation::Approval { .. } => StepStatus::Waiting,
        },
    };
    run.mark = index;
    let Some(current) = run.steps.get_mut(&step.id) else { return };
    current.began = Some(now);
    if !matches!(
        verdict,
        StepStatus::Open | StepStatus::Waiting | StepStatus::Probing { .. } | StepStatus::AwaitsLease { .. }
    ) {
        current.ended = Some(now);
        for task in &mut current.tasks {
            if task.status == TaskStatus::Pending
                && let StepStatus::Skipped { why: reason } = &verdict
            {
                task.set(TaskStatus::Skipped { why: reason.clone() });
            }
        }
    }
    current.verdict = verdict;
}

/// Moves the role after the leases of all the old primary's hosts have ended, or records why it cannot move.
pub(crate) fn transfer_now(state: &mut ReplicatedState, run: &mut Run, step: &PlanStep, author: &ChangeAuthor) {
    let StepOperation::Transfer { detach_old, because } = &step.work else { return };
    let verdict = role::transfer(state, run, step, *detach_old, because.as_ref(), author);
    let Some(current) = run.steps.get_mut(&step.id) else { return };
    current.verdict = verdict;
    current.ended = Some(author.when);
}

/// Updates which steps are waiting for their maintenance window. Returns whether any step waits.
fn await_windows(run: &mut Run, steps: &[PlanStep], author: &ChangeAuthor) -> bool {
    let mut any_waits = false;
    for step in steps {
        let waits = must_wait(run, step);
        any_waits |= waits;
        let Some(state) = run.steps.get_mut(&step.id) else { continue };
        match (waits, &state.verdict) {
            (true, StepStatus::Open) => {
                state.verdict = StepStatus::AwaitsWindow;
                if let Some(window) = step.window.as_ref().filter(|window| !window.is_open(author.when)) {
                    run.record_event(
                        author,
                        format!("step {} waits for {}", step.id, window.describe_wait(author.when)),
                    );
                }
            }
            (false, StepStatus::AwaitsWindow) => state.verdict = StepStatus::Open,
            _ => {}
        }
    }
    any_waits
}

/// Returns whether the step must wait for its maintenance window. Only an `OpenWindow` log entry or an override ends
/// the wait.
fn must_wait(run: &Run, step: &PlanStep) -> bool {
    let Some(state) = run.steps.get(&step.id) else { return false };
    step.window.is_some()
        && state.began.is_none()
        && state.window_opened.is_none()
        && matches!(state.verdict, StepStatus::Open | StepStatus::AwaitsWindow)
        && run.overridden("window").is_none()
        // Do not wait for the maintenance window if the step's condition is false, because the step will be skipped. If
        // the condition cannot be evaluated, the error is reported when the step starts.
        && !matches!(skip_reason_of(run, step), Ok(Some(_)))
}

/// Returns `Ok(None)` if the step's condition is true, or `Ok(Some(reason))` if the step is skipped.
fn skip_reason_of(run: &Run, step: &PlanStep) -> Result<Option<String>, String> {
    match &step.condition {
        StepCondition::Always => Ok(None),
        StepCondition::Never(expression) => Ok(Some(format!("when: {expression} is false"))),
        StepCondition::Deferred(text) => {
            let expression = Expression::parse(text).map_err(|error| error.to_string())?;
            match expression.evaluate(&scope::step_scope(run, step)).map_err(|error| error.to_string())? {
                Value::Bool(true) => Ok(None),
                Value::Bool(false) => Ok(Some(format!("when: {text} is false"))),
                other => Err(format!("when: {text} is {other}, not true or false")),
            }
        }
    }
}

/// Finishes the run and adds a "run finished" event to its history.
///
/// The event is shown under the name of the log entry's author, which is often just the last agent to report. Its
/// wording must therefore not suggest that the author ended the run.
fn finish_run(run: &mut Run, author: &ChangeAuthor, phase: RunPhase, level: FeatureLevel) {
    let outcome = phase.as_str();
    run.record_event(
        author,
        if level.has(GatedClusterFeature::DetailedHistory) {
            format!("run finished: {outcome}")
        } else {
            outcome.to_owned()
        },
    );
    run.phase = phase;
    run.gates.clear();
    run.ended = Some(author.when);
}
