//! Finds the work of earlier runs that would be forgotten when a run supersedes them or moves the role.
//!
//! `outdated` holds the steps that were owed until the run moved the role.

use baton_model::{
    action::{ActionEffect, Capability},
    ids::{RunId, StepId},
    plan::{OwedSteps, PlanStage, PlanStep, PlannedTask, StepCondition, StepOperation},
    runbook::CATCH_UP,
};

use crate::{
    progress::changing_tasks,
    service_starts::ServiceStart,
    state::{Run, TaskStatus},
    supersession::{inherited_starts, is_takeover_step},
    unfinished_work::is_overtaken,
};

/// Starts the id of each step that [`add_changes`] adds.
const CHANGE_PREFIX: char = 'r';

/// Adds the starts of services on shared hosts: the outdated ones, or those that `run` has taken over if it has ended
/// before its role transfer.
pub(super) fn add_starts(owed: &mut OwedSteps, run: &Run, outdated: Option<&OwedSteps>) {
    let earlier = outdated.into_iter().flat_map(OwedSteps::steps);
    let earlier = earlier.filter(|step| step.condition == StepCondition::Always);
    let inherited = inherited_starts(run).filter(|_| !run.transferred).map(|(step, _)| step);
    let starts = earlier.chain(inherited).flat_map(|step| step.tasks().iter().map(move |task| (step, task)));
    let is_due = |task: &PlannedTask| {
        let outlasts = |start: ServiceStart<'_>| !run.transferred || start.outlasts(&run.plan);
        run.plan.member_of(&task.host).is_none() && ServiceStart::of(task).is_some_and(outlasts)
    };

    for ((step, task), number) in starts.filter(|(_, task)| is_due(task)).zip(1..) {
        if !owed.steps().any(|own| own.tasks().contains(task)) {
            let is_held = outdated.is_some_and(|outdated| outdated.held.contains(&step.id));
            push(owed, format!("c{}.{number}", run.id.number), single_task(step, task), is_held);
        }
    }
}

/// Adds all other work. It was planned for another primary, so it waits for an operator.
pub(super) fn add_changes(owed: &mut OwedSteps, run: &Run, superseded: Option<&Run>, outdated: Option<&OwedSteps>) {
    let mut steps = unfinished_undo(run);
    steps.extend(superseded.into_iter().flat_map(|superseded| changes_without_undo(superseded, run)));
    steps.extend(outdated.into_iter().flat_map(|outdated| outdated_steps(outdated, run)));

    for (step, number) in steps.into_iter().zip(1..) {
        push(owed, format!("{CHANGE_PREFIX}{}.{number}", run.id.number), step, true);
    }
}

/// Returns the undo actions that `run` has taken over and not performed.
fn unfinished_undo(run: &Run) -> Vec<PlanStep> {
    let unfinished = run.planned_tasks().filter(|(step, task)| {
        let is_done = task.status.is_successful() && matches!(task.status, TaskStatus::Ended { .. });
        is_takeover_step(&step.id) && !is_done
    });
    let tasks = unfinished.filter_map(|(step, _)| Some((step, step.tasks().first()?)));
    tasks
        .filter(|(_, task)| is_change(task))
        .map(|(step, task)| unless_overwritten(single_task(step, task), run))
        .collect()
}

/// Leaves an undo action to the operator if it would also revert what `run` has written since.
fn unless_overwritten(undo: PlanStep, run: &Run) -> PlanStep {
    let overwrites = |own: &PlannedTask, task: &PlannedTask| {
        let is_same_kind =
            !own.params["path"].is_null() || (own.action == task.action && own.spec().executes.is_empty());
        own.host == task.host && is_change(own) && is_same_kind && own.params["path"] == task.params["path"]
    };
    let mut later = run.plan.steps().filter(|step| !is_takeover_step(&step.id)).flat_map(PlanStep::tasks);
    match later.any(|own| undo.tasks().iter().any(|task| overwrites(own, task))) {
        true => by_hand(undo),
        false => undo,
    }
}

fn changes_without_undo(superseded: &Run, run: &Run) -> Vec<PlanStep> {
    // After a role transfer, the steps that revert a change are among the outdated ones.
    if superseded.transferred || superseded.plan.runbook.as_str() == CATCH_UP {
        return Vec::new();
    }

    let is_maintenance = |step: &PlanStep| superseded.maintenance_steps().any(|(own, _)| own.id == step.id);
    let changes = changing_tasks(superseded).filter(|(step, _)| !is_takeover_step(&step.id) && !is_maintenance(step));
    let tasks = changes.filter_map(|(step, task)| Some((step, step.tasks().iter().find(|own| own.host == task.host)?)));
    let forgotten =
        tasks.filter(|(step, task)| (step.undo.is_empty() || is_statement(task)) && is_forgotten(step, task, run));
    forgotten.map(|(step, task)| manual_step("Revert", &superseded.id, step, task)).collect()
}

/// The effect of the user's SQL may have replicated, and no failover takes over its undo action.
fn is_statement(task: &PlannedTask) -> bool {
    task.spec().has(Capability::ConnectsToDatabase) && task.spec().has(Capability::RunsOnce)
}

/// Whether all the steps come from [`add_changes`], and so depend on no run's variables.
pub(super) fn has_only_changes(owed: &OwedSteps) -> bool {
    owed.steps().all(|step| step.id.0.starts_with(CHANGE_PREFIX))
}

fn outdated_steps(outdated: &OwedSteps, run: &Run) -> Vec<PlanStep> {
    let mut steps = Vec::new();
    for step in outdated.steps() {
        if step.id.0.starts_with(CHANGE_PREFIX) {
            steps.push(unless_overwritten(step.clone(), run));
        } else {
            let forgotten = step.tasks().iter().filter(|task| is_forgotten(step, task, run));
            steps.extend(forgotten.map(|task| manual_step("Finish", &outdated.run, step, task)));
        }
    }
    steps
}

fn is_change(task: &PlannedTask) -> bool {
    task.spec().effect == ActionEffect::Mutating && ServiceStart::of(task).is_none()
}

/// Whether `run` has no step that takes the place of an earlier run's task on its host.
fn is_forgotten(earlier: &PlanStep, task: &PlannedTask, run: &Run) -> bool {
    let is_replacement = |step: &PlanStep, own: &PlannedTask| match task.spec() {
        spec if spec.manages_service() => own.spec().manages_service() && own.params["name"] == task.params["name"],
        spec if spec.has(Capability::RestoresFiles) || own.action != task.action => false,
        spec if spec.executes.is_empty() => own.params["path"] == task.params["path"],
        // Nothing is known about the effect of the user's command.
        _ => step.name == earlier.name || own.params == task.params,
    };
    let mut enabled = run.plan.steps().filter(|step| !matches!(step.condition, StepCondition::Never(_)));
    let is_replaced =
        enabled.any(|step| step.tasks().iter().any(|own| own.host == task.host && is_replacement(step, own)));
    is_change(task) && (is_statement(task) || !is_overtaken(task, &run.plan)) && !is_replaced
}

fn single_task(step: &PlanStep, task: &PlannedTask) -> PlanStep {
    PlanStep { name: step.name.clone(), ..PlanStep::of_task(step.id.clone(), "", task.clone(), step.timeout) }
}

fn manual_step(verb: &str, origin: &RunId, step: &PlanStep, task: &PlannedTask) -> PlanStep {
    let name = format!("{verb} \"{}\" of {origin} on {}", step.name, task.host);
    by_hand(PlanStep::of_task(step.id.clone(), &name, task.clone(), step.timeout))
}

/// A prompt for work that Baton cannot do: it has no undo action, or its parameters may name the wrong primary.
fn by_hand(step: PlanStep) -> PlanStep {
    let Some(task) = step.tasks().first() else { return step };
    let prompt =
        PlanStep::of_task(step.id.clone(), &format!("{} by hand, if necessary", step.name), task.clone(), step.timeout);
    PlanStep { work: StepOperation::Confirm { text: prompt.name.clone() }, ..prompt }
}

fn push(owed: &mut OwedSteps, id: String, step: PlanStep, is_held: bool) {
    let step = PlanStep { id: StepId(id.clone()), independent: Some(id), ..step };
    owed.held.extend(is_held.then(|| step.id.clone()));
    owed.stages.push(PlanStage { precheck: false, steps: vec![step] });
}
