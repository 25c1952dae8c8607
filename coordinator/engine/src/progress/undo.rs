//! Rolls back a run whose primary role has not moved: cancels running tasks, runs the undo actions in reverse order,
//! then finishes the run.

use std::collections::BTreeSet;

use baton_encoding::join_truncated;
use baton_model::{
    author::ChangeAuthor,
    expression::TemplateRenderer,
    ids::{HostName, StepId},
    outcome::TaskOutcome,
    plan::{PlanStep, PlannedTask},
};

use super::{
    attempt::start_pending,
    describe_task_failure,
    effect::{may_have_had_an_effect, without_undo},
    finish_run, role, scope, undo_timeout,
};
use crate::{
    level::{FeatureLevel, GatedClusterFeature},
    state::{
        ReplicatedState, Run, RunPhase, StepState, TaskState, TaskStatus,
        run::{is_undo, undo_id},
    },
    unfinished_work::set_origin,
};

/// Maximum number of tasks or steps listed in a run's final message. The history has all of them.
const LISTED_ITEMS_MAX: usize = 8;

pub(super) fn advance(state: &mut ReplicatedState, run: &mut Run, author: &ChangeAuthor, index: u64) {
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
        if let Some(task) = step.tasks.iter().find(|task| task.status.is_unsuccessful()) {
            let why = describe_task_failure(&next, "undo", task);
            run.record_event(author, format!("abort halted: {why}"));
            run.phase = RunPhase::AbortHalted { why };
            return;
        }
        if !step.is_finished() {
            // The step's `parallel` limit also applies to its undo.
            let parallel = run
                .source_step(&next)
                .and_then(|step| step.parallel)
                .filter(|_| level.has(GatedClusterFeature::PreciseUndo));
            return start_pending(run, &next, parallel, author.when, index);
        }
        step.ended = Some(author.when);
        if let Some(undo) = run.undo.as_mut() {
            undo.pop();
        }
    }
    let phase = outcome(state, run, level);
    if !run.before.is_empty() {
        let undone = is_fully_undone(run, level);
        role::restore_statuses(state, run, author, undone);
    }
    finish_run(run, author, phase, level);
}

/// Records the undo steps without running them, so that the run ends with a list of what was not undone.
pub(crate) fn skip_undo(run: &mut Run, level: FeatureLevel) {
    list_undo(run, level);
    run.undo = Some(Vec::new());
}

/// Returns the final phase of an abort. The run only counts as rolled back if everything was undone on every host.
fn outcome(state: &ReplicatedState, run: &Run, level: FeatureLevel) -> RunPhase {
    if run.transferred {
        return RunPhase::Aborted { note: describe_abort_after_transfer(state, run, level) };
    }
    let undone = undo_tasks(run).filter(|(_, task)| has_succeeded(task)).count();
    match (describe_leftovers(run, level), undone) {
        (None, 0) => RunPhase::Aborted { note: "nothing had to be undone".to_owned() },
        (None, _) => RunPhase::RolledBack,
        (Some(left), _) => RunPhase::Aborted { note: format!("undone: {undone}; {left}") },
    }
}

fn undo_tasks(run: &Run) -> impl Iterator<Item = (&StepId, &TaskState)> {
    run.steps
        .iter()
        .filter(|(id, _)| is_undo(id))
        .flat_map(|(id, state)| state.tasks.iter().map(move |task| (id, task)))
}

/// Lists the changes that the run has not undone. `None` if there are none.
pub(super) fn describe_leftovers(run: &Run, level: FeatureLevel) -> Option<String> {
    let not_undone = undo_tasks(run).filter(|(_, task)| !has_succeeded(task));
    let not_undone: Vec<String> = not_undone.map(|(id, task)| format!("{id} on {}", task.host)).collect();
    let not_undone =
        (!not_undone.is_empty()).then(|| format!("not undone: {}", join_truncated(not_undone, LISTED_ITEMS_MAX)));
    // Below feature level 4, the changes of steps that have no undo action were not reported.
    let remaining = changes_without_undo(run, level).filter(|_| level.has(GatedClusterFeature::PreciseUndo));
    let remaining = remaining.map(|remaining| format!("still in effect (no undo action): {remaining}"));
    [not_undone, remaining].into_iter().flatten().reduce(|first, second| format!("{first}; {second}"))
}

/// Returns the undo tasks that an abort would still have to perform, in that order, each with the step that it undoes.
/// Unlike an abort, this does not stop at the role transfer.
pub(crate) fn outstanding_undo(run: &Run, level: FeatureLevel) -> Vec<(&PlanStep, TaskState)> {
    let rounds = run.plan.steps().flat_map(|step| undo_steps(run, step, level).into_iter().map(move |own| (step, own)));
    let mut outstanding = Vec::new();
    for (step, (id, tasks)) in rounds.collect::<Vec<_>>().into_iter().rev() {
        let known = run.steps.get(&id).map_or(&[][..], |state| &state.tasks);
        let is_done = |task: &TaskState| known.iter().any(|own| own.host == task.host && has_succeeded(own));
        for mut task in tasks.into_iter().filter(|task| !is_done(task)) {
            set_origin(&task.action, &mut task.params, (&run.id, &undo_id(&step.id, 0)), level);
            outstanding.push((step, task));
        }
    }
    outstanding
}

/// Whether the run was aborted before the role transfer and left changes on hosts.
pub fn left_changes(run: &Run, level: FeatureLevel) -> bool {
    matches!(run.phase, RunPhase::Aborted { .. })
        && !run.transferred
        && (undo_tasks(run).any(|(_, task)| !has_succeeded(task)) || changes_without_undo(run, level).is_some())
}

fn has_succeeded(task: &TaskState) -> bool {
    matches!(task.status, TaskStatus::Ended { outcome } if outcome.is_success())
}

/// Lists the changes that remain after an abort because their steps have no undo action. `None` if there are none.
pub fn changes_without_undo(run: &Run, level: FeatureLevel) -> Option<String> {
    // A failed task is assumed to have changed nothing, so it is not listed. A task that was attempted and then skipped
    // is listed, because the operator may have completed it manually.
    let has_failed = |task: &TaskState| {
        let ended = match &task.status {
            TaskStatus::Ended { outcome } => Some(*outcome),
            TaskStatus::Pending => task.report.as_ref().map(|report| report.outcome),
            TaskStatus::Due { .. } | TaskStatus::Fencing { .. } | TaskStatus::Skipped { .. } => None,
        };
        ended == Some(TaskOutcome::Failed)
    };
    let mut steps: Vec<(&PlanStep, Vec<&HostName>)> = Vec::new();
    for (step, task) in without_undo(run, level).filter(|(_, task)| !has_failed(task)) {
        match steps.last_mut() {
            Some((last, hosts)) if last.id == step.id => hosts.push(&task.host),
            _ => steps.push((step, vec![&task.host])),
        }
    }
    let parts = steps.iter().map(|(step, hosts)| {
        let on = match hosts.as_slice() {
            [host] => host.to_string(),
            hosts => format!("{} hosts", hosts.len()),
        };
        let mut tasks = run.steps.get(&step.id).into_iter().flat_map(|state| &state.tasks);
        let is_uncertain = level.has(GatedClusterFeature::UnreachableHostDecision)
            && tasks.all(|task| task.report.as_ref().is_none_or(|report| report.outcome == TaskOutcome::Unknown));
        format!("step {} \"{}\" on {on}{}", step.id, run.name_of(step), if is_uncertain { ", if it ran" } else { "" })
    });
    (!steps.is_empty()).then(|| join_truncated(parts, LISTED_ITEMS_MAX))
}

/// Builds the final message for a run that was aborted after the primary role moved. The role is not moved back. The
/// message lists the unfinished steps, because a later switchback may depend on them.
fn describe_abort_after_transfer(state: &ReplicatedState, run: &Run, level: FeatureLevel) -> String {
    let primary = state.groups.get(&run.plan.group).map(|group| &group.primary);
    // The primary differs from the run's target only if an operator confirmed another member as primary after disaster
    // recovery.
    if let Some(primary) = primary.filter(|primary| run.plan.new.as_ref() != Some(*primary)) {
        return format!(
            "{primary} is primary, which was not this run's target: check which of its steps must be \
                 undone manually"
        );
    }
    let new = run.plan.new.as_ref().map_or("the target".to_owned(), ToString::to_string);
    let is_done =
        |step: &&PlanStep| run.steps.get(&step.id).is_some_and(|state| state.is_finished() && state.is_successful());
    let open = run.plan.steps().filter(|step| !is_done(step));
    let open: Vec<String> = open.map(|step| format!("step {} \"{}\"", step.id, run.name_of(step))).collect();
    if open.is_empty() {
        return format!("the role has moved: {new} is primary; to go back, run a switchover to {}", run.plan.old);
    }
    if level.has(GatedClusterFeature::RecoveryChecks)
        && state.last_recovery.is_some_and(|recovery| run.started.when <= recovery.at)
    {
        return format!(
            "the role has moved: {new} is primary. The coordinators were recovered during this run, so these steps may have run: {}. \
             Check them on the hosts before you repeat any",
            join_truncated(open, LISTED_ITEMS_MAX)
        );
    }
    if level.has(GatedClusterFeature::OwedSteps) {
        return format!(
            "the role has moved: {new} is primary. Steps not completed: {}",
            join_truncated(open, LISTED_ITEMS_MAX)
        );
    }
    format!(
        "the role has moved: {new} is primary. Steps not completed: {steps}. Complete them manually, \
                 even if you plan to switch back to {old}",
        steps = join_truncated(open, LISTED_ITEMS_MAX),
        old = run.plan.old
    )
}

/// Creates undo steps for the steps that may have had an effect, in plan order. The last is undone first.
fn list_undo(run: &mut Run, level: FeatureLevel) -> Vec<StepId> {
    if run.transferred {
        return Vec::new();
    }
    // A run that has returned to postponed steps has performed later stages too.
    let reached = if run.postponed.is_some() { run.plan.stages.len() } else { run.stage + 1 };
    let steps = run.plan.stages.iter().take(reached).flat_map(|stage| &stage.steps);
    let listed: Vec<(StepId, Vec<TaskState>)> = steps.flat_map(|step| undo_steps(run, step, level)).collect();
    let ids = listed.iter().map(|(id, _)| id.clone()).collect();
    run.steps.extend(listed.into_iter().map(|(id, tasks)| (id, StepState::new(tasks))));
    ids
}

/// Returns the undo steps of one step. The last is undone first.
fn undo_steps(run: &Run, step: &PlanStep, level: FeatureLevel) -> Vec<(StepId, Vec<TaskState>)> {
    let to_state = |task: PlannedTask| TaskState {
        timeout: match level.has(GatedClusterFeature::PreciseUndo) {
            true => step.timeout.max(undo_timeout::timeout_for(&task.action, &task.params)),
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
    };
    let rounds = undo_rounds(step, &affected_hosts(run, step, level)).into_iter().enumerate().rev();
    let to_step = |(number, mut tasks): (usize, Vec<PlannedTask>)| {
        resolve(run, step, &mut tasks);
        (undo_id(&step.id, number), tasks.into_iter().map(to_state).collect())
    };
    rounds.map(to_step).collect()
}

/// Renders undo parameters, which may use the step's result. An expression that cannot be evaluated is left as written,
/// and the agent rejects it.
fn resolve(run: &Run, step: &PlanStep, tasks: &mut [PlannedTask]) {
    if tasks.iter().all(|task| !task.deferred) {
        return;
    }
    let mut scope = scope::step_scope(run, step);
    scope.remove("host");
    let mut renderer = TemplateRenderer::new(&scope);
    for task in tasks.iter_mut().filter(|task| task.deferred) {
        if let Ok(params) = renderer.render(&task.params, &scope::host_scope(run, &task.host)) {
            task.params = params;
        }
    }
}

/// Splits a step's undo actions into sequential rounds with at most one task per host.
fn undo_rounds(step: &PlanStep, hosts: &BTreeSet<HostName>) -> Vec<Vec<PlannedTask>> {
    let mut rounds: Vec<Vec<PlannedTask>> = Vec::new();
    for task in step.undo.iter().filter(|task| hosts.contains(&task.host)) {
        match rounds.iter_mut().find(|round| round.iter().all(|other| other.host != task.host)) {
            Some(round) => round.push(task.clone()),
            None => rounds.push(vec![task.clone()]),
        }
    }
    rounds
}

/// Returns the hosts on which the step may have had an effect.
fn affected_hosts(run: &Run, step: &PlanStep, level: FeatureLevel) -> BTreeSet<HostName> {
    let tasks = run.steps.get(&step.id).map_or(&[][..], |state| &state.tasks).iter();
    tasks.filter(|task| may_have_had_an_effect(step, task, level)).map(|task| task.host.clone()).collect()
}

/// Whether every change that the run may have made on hosts was undone.
fn is_fully_undone(run: &Run, level: FeatureLevel) -> bool {
    undo_tasks(run).all(|(_, task)| has_succeeded(task)) && without_undo(run, level).next().is_none()
}
