//! The way back, before the role has moved: fences first, then the steps' undo actions in reverse order, then the end.

use std::{collections::BTreeSet, sync::Arc};

use baton_model::{
    author::Author,
    expression::Renderer,
    ids::{HostName, StepId},
    outcome::Outcome,
    plan::{Step, Task},
};

use super::{
    attempt::fill,
    bad_end,
    effect::{may_have_had_an_effect, without_undo},
    end, patience, role, scope,
};
use crate::{
    level::Level,
    state::{
        Phase, Run, State, StepState, TaskState, TaskStatus,
        run::{is_undo, undo_id},
    },
};

/// Tasks or steps that the last line of a run names. Its record has all of them.
const LEFT_NAMED_MAX: usize = 8;

pub(super) fn advance(state: &mut State, run: &mut Run, author: &Author, index: u64) {
    let level = state.level;
    if run.undo.is_none() {
        if !run.fences_settled() {
            return;
        }
        run.undo = Some(list_undo(run, level));
    }
    while let Some(next) = run.undo.as_ref().and_then(|undo| undo.last().cloned()) {
        let Some(step) = run.steps.get_mut(&next) else { break };
        step.began.get_or_insert(author.when);
        if let Some(task) = step.tasks.iter().find(|task| task.status.is_bad()) {
            let why = bad_end(&next, "undo", task);
            run.note(author, format!("abort halted: {why}"));
            run.phase = Phase::AbortHalted { why };
            return;
        }
        if !step.is_over() {
            // A step that must not be done everywhere at once must not be undone so either.
            let parallel = run.ruling_step(&next).and_then(|step| step.parallel).filter(|_| level >= Level(4));
            return fill(run, &next, parallel, author.when, index);
        }
        step.ended = Some(author.when);
        if let Some(undo) = run.undo.as_mut() {
            undo.pop();
        }
    }
    let phase = outcome(state, run, level);
    if !run.before.is_empty() {
        let undone = nothing_is_left(run);
        role::take_back(state, run, author, undone);
    }
    end(run, author, phase, level);
}

/// How the abort ended. The run counts as rolled back only if everything was undone everywhere.
fn outcome(state: &State, run: &Run, level: Level) -> Phase {
    if run.transferred {
        return Phase::Aborted { note: moved(state, run, level) };
    }
    let mut undone = 0;
    let mut left = Vec::new();
    for (id, state) in run.steps.iter().filter(|(id, _)| is_undo(id)) {
        for task in &state.tasks {
            match was_done(task) {
                true => undone += 1,
                false => left.push(format!("{id} on {}", task.host)),
            }
        }
    }
    // Before level 4, steps without undo actions were not looked at.
    let stays = if level >= Level(4) { stays_done(run) } else { None };
    if left.is_empty() && stays.is_none() {
        return match undone {
            0 => Phase::Aborted { note: "nothing had to be undone".to_owned() },
            _ => Phase::RolledBack,
        };
    }
    let mut told = vec![format!("undone: {undone}")];
    if !left.is_empty() {
        told.push(format!("not undone: {}", named(left)));
    }
    told.extend(stays.map(|stays| format!("stays done, since it has no undo: {stays}")));
    Phase::Aborted { note: told.join("; ") }
}

/// Whether the run was aborted before the role had moved, and left something changed on hosts.
pub fn leaves_something(run: &Run) -> bool {
    let mut undo = run.steps.iter().filter(|(id, _)| is_undo(id)).flat_map(|(_, state)| &state.tasks);
    matches!(run.phase, Phase::Aborted { .. })
        && !run.transferred
        && (undo.any(|task| !was_done(task)) || stays_done(run).is_some())
}

fn was_done(task: &TaskState) -> bool {
    matches!(task.status, TaskStatus::Ended { outcome } if outcome.is_success())
}

/// What an abort leaves changed, because the steps have no undo action for it. `None` if there is nothing.
pub fn stays_done(run: &Run) -> Option<String> {
    // A failed task changed nothing. One that a person has skipped after an attempt may have been done by hand.
    let has_failed = |task: &TaskState| {
        let ended = match &task.status {
            TaskStatus::Ended { outcome } => Some(*outcome),
            TaskStatus::Pending => task.report.as_ref().map(|report| report.outcome),
            TaskStatus::Due { .. } | TaskStatus::Fencing { .. } | TaskStatus::Skipped { .. } => None,
        };
        ended == Some(Outcome::Failed)
    };
    let mut steps: Vec<(&Step, Vec<&HostName>)> = Vec::new();
    for (step, task) in without_undo(run).filter(|(_, task)| !has_failed(task)) {
        match steps.last_mut() {
            Some((last, hosts)) if last.id == step.id => hosts.push(&task.host),
            _ => steps.push((step, vec![&task.host])),
        }
    }
    let told = steps.iter().map(|(step, hosts)| {
        let on = match hosts.as_slice() {
            [host] => host.to_string(),
            hosts => format!("{} hosts", hosts.len()),
        };
        format!("step {} \"{}\" on {on}", step.id, run.name_of(step))
    });
    (!steps.is_empty()).then(|| named(told.collect()))
}

/// The last line of an abort after the transfer. The role stays where it is, and the line names the
/// steps that were not done: a switchover back may need them.
fn moved(state: &State, run: &Run, level: Level) -> String {
    let primary = state.groups.get(&run.plan.group).map(|group| &group.primary);
    // A person has confirmed another primary after the cluster began anew.
    if let Some(primary) = primary.filter(|primary| run.plan.new.as_ref() != Some(*primary)) {
        return format!(
            "{primary} is primary, which this run did not want: see what is to be undone of its steps by hand"
        );
    }
    let new = run.plan.new.as_ref().map_or("the target".to_owned(), ToString::to_string);
    let is_done = |step: &&Step| run.steps.get(&step.id).is_some_and(|state| state.is_over() && state.is_good());
    let open = run.plan.steps().filter(|step| !is_done(step));
    let open: Vec<String> = open.map(|step| format!("step {} \"{}\"", step.id, run.name_of(step))).collect();
    if level < Level(4) || open.is_empty() {
        return format!("the role has moved: {new} is primary; to go back, run a switchover to {}", run.plan.old);
    }
    if level >= Level(7) && state.anew.is_some_and(|recovery| run.started.when <= recovery.at) {
        return format!(
            "the role has moved: {new} is primary. The coordinators were recovered during this run, so these steps may have run: {}. \
             Check them on the hosts before you repeat any",
            named(open)
        );
    }
    format!(
        "the role has moved: {new} is primary. Not done: {}. Do that by hand, also before you run a switchover to {}",
        named(open),
        run.plan.old
    )
}

/// The first of them, and how many more.
fn named(mut all: Vec<String>) -> String {
    let more = all.len().saturating_sub(LEFT_NAMED_MAX);
    all.truncate(LEFT_NAMED_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    format!("{}{more}", all.join(", "))
}

/// Undo steps for what may have had an effect, in the order of the steps: the last is undone first.
fn list_undo(run: &mut Run, level: Level) -> Vec<StepId> {
    if run.transferred {
        return Vec::new();
    }
    let mut listed = Vec::new();
    let plan = Arc::clone(&run.plan);
    for step in plan.stages.iter().take(run.stage + 1).flat_map(|stage| &stage.steps) {
        let touched = touched(run, step, level);
        for (number, mut chunk) in undo_in_turns(step, &touched).into_iter().enumerate().rev() {
            let id = undo_id(&step.id, number);
            resolve(run, step, &mut chunk);
            let tasks = chunk
                .into_iter()
                .map(|task| TaskState {
                    timeout: match level >= Level(4) {
                        true => step.timeout.max(patience::with(&task.action, &task.params)),
                        false => step.timeout,
                    },
                    params: task.params,
                    host: task.host,
                    action: task.action,
                    attempt: 0,
                    spent: 0,
                    dispatched: false,
                    status: TaskStatus::Pending,
                    report: None,
                })
                .collect();
            run.steps.insert(id.clone(), StepState::new(tasks));
            listed.push(id);
        }
    }
    listed
}

/// Fills in what the step found, to which an undo action may refer. An expression without a value
/// stays as it is written, and the agent refuses it.
fn resolve(run: &Run, step: &Step, tasks: &mut [Task]) {
    if tasks.iter().all(|task| !task.deferred) {
        return;
    }
    let mut scope = scope::of_step(run, step);
    scope.remove("host");
    let mut renderer = Renderer::new(&scope);
    for task in tasks.iter_mut().filter(|task| task.deferred) {
        if let Ok(params) = renderer.render(&task.params, &scope::of_host(run, &task.host)) {
            task.params = params;
        }
    }
}

/// A step may undo with several actions, one after the other; each turn holds at most one task a host.
fn undo_in_turns(step: &Step, hosts: &BTreeSet<HostName>) -> Vec<Vec<Task>> {
    let mut turns: Vec<Vec<Task>> = Vec::new();
    for task in step.undo.iter().filter(|task| hosts.contains(&task.host)) {
        match turns.iter_mut().find(|turn| turn.iter().all(|other| other.host != task.host)) {
            Some(turn) => turn.push(task.clone()),
            None => turns.push(vec![task.clone()]),
        }
    }
    turns
}

/// Hosts on which the step may have had an effect.
fn touched(run: &Run, step: &Step, level: Level) -> BTreeSet<HostName> {
    let tasks = run.steps.get(&step.id).map_or(&[][..], |state| &state.tasks).iter();
    tasks.filter(|task| may_have_had_an_effect(step, task, level)).map(|task| task.host.clone()).collect()
}

/// Whether everything that the run may have changed on hosts was undone there.
fn nothing_is_left(run: &Run) -> bool {
    let mut undone = run.steps.iter().filter(|(id, _)| is_undo(id)).flat_map(|(_, state)| &state.tasks);
    undone.all(was_done) && without_undo(run).next().is_none()
}
