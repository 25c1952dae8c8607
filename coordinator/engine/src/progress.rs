//! What follows from a change: the next stage, another attempt, a halt, the end.
//!
//! Runs inside `apply`, so that the entry which ends a stage is also the authority for the next one: one commit a step.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use baton_model::{
    author::Author,
    expression::Expression,
    ids::{HostName, StepId},
    outcome::Outcome,
    plan::{Condition, OnFailure, Step, Work},
};
use serde_json::Value;

use crate::state::{Phase, Run, State, StepState, TaskState, TaskStatus, run::Verdict};
use crate::{assign, level::Level};

mod attempt;
mod doubt;
mod effect;
mod found;
mod patience;
mod role;
mod rollback;
mod said;
mod scope;
mod undo;

pub(crate) use attempt::{fence, set};
pub(crate) use effect::changes_host;
pub use effect::may_have_changed;
pub(crate) use found::reported_before;
pub(crate) use rollback::fence_open_tasks;
pub use undo::{leaves_something, stays_done};

/// Carries the run as far as it goes without news from outside.
pub(crate) fn advance(state: &mut State, run: &mut Run, author: &Author, index: u64) {
    loop {
        match run.phase {
            Phase::Running => {}
            // An automatic run does nothing before its cause is confirmed.
            Phase::Checking => return,
            Phase::Aborting => return undo::advance(state, run, author, index),
            Phase::Halted { .. }
            | Phase::AbortHalted { .. }
            | Phase::Succeeded
            | Phase::Aborted { .. }
            | Phase::RolledBack => return,
        }
        let plan = Arc::clone(&run.plan);
        let Some(stage) = plan.stages.get(run.stage) else {
            return end(run, author, Phase::Succeeded, state.level);
        };
        let steps = &stage.steps;
        if !run.stage_begun {
            if state.level >= Level(4) {
                steps.iter().for_each(|step| said::name(run, step));
            }
            let awaited = await_windows(run, steps, author);
            // The steps of a stage begin together, once none waits. What had begun before a retry goes on.
            let fresh = steps.iter().all(|step| run.steps.get(&step.id).is_none_or(|state| state.began.is_none()));
            if awaited && fresh {
                return;
            }
            run.stage_begun = !awaited;
            for step in steps {
                begin(state, run, step, author, index);
            }
        }
        // This comes before any task is made due. In a halted run the order would not be sent, and
        // its deadline would run.
        if let Some(why) = held_up_by(run, steps, state.level) {
            if rollback::is_automatic(run, steps, state.level) {
                rollback::begin(run, why, author, index);
                continue;
            }
            let also = run.forget_way_back();
            run.note(author, format!("halted: {why}{also}"));
            run.phase = Phase::Halted { why };
            return;
        }
        for step in steps {
            attempt::try_again(run, step, author, index);
            attempt::fill(run, &step.id, step.parallel, author.when, index);
        }
        if !steps.iter().all(|step| run.steps.get(&step.id).is_some_and(StepState::is_over)) {
            return;
        }
        let mut kept_all = true;
        for step in steps {
            kept_all &= found::finish(state, run, step, author.when);
        }
        if kept_all {
            run.stage += 1;
            run.stage_begun = false;
        }
    }
}

/// Whether the run still waits for other tasks of this step, after the one at `position` has
/// succeeded. Then nothing can follow yet, and [`advance`] need not look at every task of the
/// stage, which is too much for each report of thousands of hosts. `false` promises nothing.
pub(crate) fn others_are_awaited(run: &Run, step: &StepId, position: usize) -> bool {
    let stage = run.plan.stages.get(run.stage);
    let planned = stage.and_then(|stage| stage.steps.iter().find(|planned| planned.id == *step));
    let (Some(planned), Some(state)) = (planned, run.steps.get(step)) else { return false };
    // With `parallel`, the end of one task makes another one due. A stage that has not begun is
    // looked at each time.
    if run.phase != Phase::Running || !run.stage_begun || planned.parallel.is_some() || state.verdict != Verdict::Open {
        return false;
    }
    // The search begins behind this task. Reports come roughly in the order of the orders, so the
    // open tasks are there.
    let (before, after) = state.tasks.split_at(position);
    after.iter().skip(1).chain(before).any(|task| !task.status.is_over())
}

/// Whether [`advance`] would change nothing. Debug assertions check with it what [`others_are_awaited`]
/// promises. A large run is not checked, because it would be copied with each report.
pub(crate) fn is_at_rest(state: &State, run: &Run, author: &Author, index: u64) -> bool {
    const TASKS_MAX: usize = 64;
    if run.steps.values().map(|step| step.tasks.len()).sum::<usize>() > TASKS_MAX {
        return true;
    }
    let (mut state_after, mut run_after) = (state.clone(), run.clone());
    advance(&mut state_after, &mut run_after, author, index);
    (&state_after, &run_after) == (state, run)
}

/// Where a run waits for somebody's decision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    pub step: StepId,
    /// Empty if the step itself failed before anything was ordered.
    pub hosts: BTreeSet<HostName>,
}

/// What went wrong in the current stage or undo step and still needs a decision.
pub fn holds(run: &Run, level: Level) -> Vec<Hold> {
    let bad = |step: &StepId, is_bad: &dyn Fn(&TaskState) -> bool| {
        let tasks = run.steps.get(step)?.tasks.iter().filter(|task| is_bad(task));
        let hosts: BTreeSet<HostName> = tasks.map(|task| task.host.clone()).collect();
        (!hosts.is_empty()).then(|| Hold { step: step.clone(), hosts })
    };
    if let Some(undo) = &run.undo {
        return undo.last().and_then(|step| bad(step, &|task| task.status.is_bad())).into_iter().collect();
    }
    let steps = run.plan.stages.get(run.stage).map_or(&[][..], |stage| &stage.steps).iter();
    let hold = |step: &Step| match run.steps.get(&step.id).and_then(|state| failure(step, state)) {
        Some(_) => Some(Hold { step: step.id.clone(), hosts: BTreeSet::new() }),
        None => bad(&step.id, &|task| holds_up(step, task, level)),
    };
    steps.filter_map(hold).collect()
}

pub(crate) fn held_up(run: &Run, level: Level) -> bool {
    !holds(run, level).is_empty()
}

/// Why the run halts at these steps.
fn held_up_by(run: &Run, steps: &[Step], level: Level) -> Option<String> {
    steps.iter().find_map(|step| {
        let state = run.steps.get(&step.id)?;
        if let Some(why) = failure(step, state) {
            return Some(format!("step {} \"{}\": {why}", step.id, run.name_of(step)));
        }
        let bad = state.tasks.iter().find(|task| holds_up(step, task, level));
        bad.map(|task| bad_end(&step.id, run.name_of(step), task))
    })
}

/// Why the step itself has failed, if it is one that must succeed.
fn failure<'s>(step: &Step, state: &'s StepState) -> Option<&'s str> {
    match &state.verdict {
        Verdict::Failed { why } if must_succeed(step) => Some(why),
        _ => None,
    }
}

/// Whether the task halts the run. A step that may fail may end unknown only where that is
/// harmless: the run does not go past a task that may still be at work.
fn holds_up(step: &Step, task: &TaskState, level: Level) -> bool {
    let unknown = task.status == TaskStatus::Ended { outcome: Outcome::Unknown };
    let holds = must_succeed(step) || (unknown && !doubt::is_harmless(task, level));
    task.status.is_bad() && !attempt::tries_again(step, task) && holds
}

/// Whether the run halts if the step fails. A failed transfer always halts it.
fn must_succeed(step: &Step) -> bool {
    step.on_failure != OnFailure::Continue || matches!(step.work, Work::Transfer { .. })
}

fn bad_end(step: &StepId, name: &str, task: &TaskState) -> String {
    let outcome = match &task.status {
        TaskStatus::Ended { outcome } => outcome.as_str(),
        _ => "open",
    };
    let why = task.report.as_ref().map_or(String::new(), |report| {
        format!(
            ": {}",
            report
                .fault
                .as_ref()
                .map_or_else(|| report.summary.clone(), |fault| format!("{} {}", fault.code, fault.message))
        )
    });
    format!("step {step} \"{name}\" {outcome} on {}{why}", task.host)
}

/// Begins a step: its condition, then its work.
fn begin(state: &mut State, run: &mut Run, step: &Step, author: &Author, index: u64) {
    let now = author.when;
    // After a retry, other steps of the stage may be at work or skipped already. They do not begin again.
    if run.steps.get(&step.id).is_none_or(|current| current.began.is_some() || current.verdict != Verdict::Open) {
        return;
    }
    let verdict = match condition_holds(run, step) {
        Err(why) => Verdict::Failed { why },
        Ok(Some(why_not)) => Verdict::Skipped { why: why_not },
        Ok(None) => match &step.work {
            Work::Act { tasks } if tasks.is_empty() => Verdict::Done { note: "no host".to_owned(), by: None },
            Work::Act { .. } => match scope::resolve(run, step, state.level) {
                Ok(()) => Verdict::Open,
                Err(why) => Verdict::Failed { why },
            },
            // A person has confirmed the new primary after the cluster began anew.
            Work::Transfer { .. } if run.transferred => {
                Verdict::Done { note: "the role had moved already".to_owned(), by: None }
            }
            Work::Transfer { detach_old, because } => {
                let group = state.groups.get(&run.plan.group);
                let held = group.is_some_and(|group| assign::holders(group).next().is_some());
                let overridden = run.overridden("lease").map(str::to_owned);
                // An override speaks for hosts that are out of reach. Connected hosts report
                // themselves when they have stopped; before level 3 nobody asked them.
                let asks_hosts = state.level >= Level(3);
                if let Some(why) = overridden.as_ref().filter(|_| held) {
                    let whose = if asks_hosts { "silent hosts are" } else { "lease is" };
                    run.note(author, format!("the old primary's {whose} not waited for: lease is overridden: {why}"));
                }
                let waits = held && (overridden.is_none() || asks_hosts);
                match waits {
                    true => Verdict::AwaitsLease { index, since: now, ended: BTreeMap::new() },
                    false => role::transfer(state, run, step, *detach_old, because.as_ref(), author),
                }
            }
            Work::Rearm => role::rearm(state, run, author),
            Work::Rejoin { member } => role::rejoin(state, run, member),
            Work::Detach { member, because } => role::detach(state, run, step, member, because, author),
            Work::ProveUnreachable { guard, .. } => {
                let overridden = guard.as_ref().and_then(|guard| Some((guard, run.overridden(guard)?)));
                match overridden {
                    Some((guard, why)) => Verdict::Skipped { why: format!("{guard} is overridden: {why}") },
                    None => Verdict::Probing { index },
                }
            }
            Work::Confirm { .. } | Work::Approval { .. } => Verdict::Waiting,
        },
    };
    run.mark = index;
    let Some(current) = run.steps.get_mut(&step.id) else { return };
    current.began = Some(now);
    if !matches!(verdict, Verdict::Open | Verdict::Waiting | Verdict::Probing { .. } | Verdict::AwaitsLease { .. }) {
        current.ended = Some(now);
        for task in &mut current.tasks {
            if task.status == TaskStatus::Pending
                && let Verdict::Skipped { why } = &verdict
            {
                task.set(TaskStatus::Skipped { why: why.clone() });
            }
        }
    }
    current.verdict = verdict;
}

/// The old primary's lease has ended on all of its hosts. Moves the role, or records why it cannot move.
pub(crate) fn transfer_now(state: &mut State, run: &mut Run, step: &Step, author: &Author) {
    let Work::Transfer { detach_old, because } = &step.work else { return };
    let verdict = role::transfer(state, run, step, *detach_old, because.as_ref(), author);
    let Some(current) = run.steps.get_mut(&step.id) else { return };
    current.verdict = verdict;
    current.ended = Some(author.when);
}

/// Marks the steps that must wait for their windows, and no others. Returns whether any step waits.
fn await_windows(run: &mut Run, steps: &[Step], author: &Author) -> bool {
    let mut one_waits = false;
    for step in steps {
        let waits = must_wait(run, step);
        one_waits |= waits;
        let Some(state) = run.steps.get_mut(&step.id) else { continue };
        match (waits, &state.verdict) {
            (true, Verdict::Open) => {
                state.verdict = Verdict::AwaitsWindow;
                if let Some(window) = step.window.as_ref().filter(|window| !window.is_open(author.when)) {
                    run.note(author, format!("step {} waits for {}", step.id, window.wait(author.when)));
                }
            }
            (false, Verdict::AwaitsWindow) => state.verdict = Verdict::Open,
            _ => {}
        }
    }
    one_waits
}

/// Whether the step must wait for its window. Only an entry ends the wait: `OpenWindow` or an override.
fn must_wait(run: &Run, step: &Step) -> bool {
    let Some(state) = run.steps.get(&step.id) else { return false };
    step.window.is_some()
        && state.began.is_none()
        && state.window_opened.is_none()
        && matches!(state.verdict, Verdict::Open | Verdict::AwaitsWindow)
        && run.overridden("window").is_none()
        // A step that its condition leaves out needs no window. A condition that has no value is
        // reported when the step begins.
        && !matches!(condition_holds(run, step), Ok(Some(_)))
}

/// `Ok(None)`: the condition holds. `Ok(Some(_))`: why the step is left out.
fn condition_holds(run: &Run, step: &Step) -> Result<Option<String>, String> {
    match &step.condition {
        Condition::Always => Ok(None),
        Condition::Never(expression) => Ok(Some(format!("when: {expression} is false"))),
        Condition::Deferred(text) => {
            let expression = Expression::parse(text).map_err(|error| error.to_string())?;
            match expression.evaluate(&scope::of_step(run, step)).map_err(|error| error.to_string())? {
                Value::Bool(true) => Ok(None),
                Value::Bool(false) => Ok(Some(format!("when: {text} is false"))),
                other => Err(format!("when: {text} is {other}, not true or false")),
            }
        }
    }
}

/// Ends the run. The author is often an agent that reported the last task, so the record must not
/// read as if it had ended the run.
fn end(run: &mut Run, author: &Author, phase: Phase, level: Level) {
    let how = phase.as_str();
    run.note(author, if level >= Level(4) { format!("the run is over: {how}") } else { how.to_owned() });
    run.phase = phase;
    run.ended = Some(author.when);
}
