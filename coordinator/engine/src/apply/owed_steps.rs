//! Keeps the steps that a run has not completed after its role transfer. They are owed until the `catch-up` runbook or
//! another run performs them, or an operator waives them. `leftovers` decides what outlasts the next move.

use std::{collections::BTreeSet, sync::Arc};

use baton_model::{
    action::Capability,
    ids::RunId,
    outcome::Fault,
    plan::{OwedSteps, PlanStage, PlanStep, StepCondition, StepFailurePolicy, StepOperation},
    runbook::CATCH_UP,
};

use super::{LogApplyContext, confirm_cause::truncate_text, define_group::group_busy, group_not_found, record_history};
use crate::{
    command::{ProposalResult, TaskSelector},
    level::{FeatureLevel, GatedClusterFeature},
    state::{Group, ReplicatedState, Run, RunPhase, StepHandover},
    unfinished_work::{held_tasks, set_origin},
};

mod leftovers;

/// Updates the group's owed steps after the run has finished.
pub(super) fn record(state: &mut ReplicatedState, id: &RunId) {
    let level = state.level;
    let Some((run, group)) = state.runs.get(id).zip(state.groups.get_mut(&id.group)) else { return };
    let (before, outdated) = match group.owed.take().map(Arc::unwrap_or_clone) {
        owed if run.transferred => (None, owed),
        owed => (owed, None),
    };
    let origin = before.as_ref().map(|owed| owed.run.clone());
    let owed = match before {
        Some(owed) if run.plan.runbook.as_str() == CATCH_UP => Some(after_catch_up(owed, run, level)),
        before => {
            let before = before.map(|owed| without_repeated(owed, run, level));
            match (before.filter(|owed| !owed.stages.is_empty()), left_by(group, run, level)) {
                // These may wait for an operator for days.
                (Some(earlier), Some(mut own)) if leftovers::has_only_changes(&earlier) && !own.stages.is_empty() => {
                    own.stages.extend(earlier.stages);
                    own.held.extend(earlier.held);
                    Some(own)
                }
                (earlier, own) => earlier.or(own),
            }
        }
    };

    let mut owed = owed.unwrap_or_else(|| OwedSteps {
        run: run.id.clone(),
        since: outdated.as_ref().map(|owed| owed.since).or(run.ended).unwrap_or_default(),
        cause: "an earlier run left them".to_owned(),
        scope: run.plan.scope.clone(),
        stages: Vec::new(),
        held: BTreeSet::new(),
    });
    leftovers::add_starts(&mut owed, run, outdated.as_ref());
    if level.has(GatedClusterFeature::UnfinishedWork) {
        let superseded = run.plan.supersedes.as_ref().and_then(|id| state.runs.get(id));
        leftovers::add_changes(&mut owed, run, superseded, outdated.as_ref());
    }

    group.owed = (!owed.stages.is_empty()).then(|| Arc::new(owed));
    if group.owed.is_none() {
        settle(state, origin.as_ref());
    }
}

/// Returns the steps that `run` owes. Without a role transfer, those are only the sequences that it has postponed.
fn left_by(group: &Group, run: &Run, level: FeatureLevel) -> Option<OwedSteps> {
    let note = match &run.phase {
        RunPhase::Aborted { note } => Some(note),
        _ if run.plan.steps().any(|step| stays_owed(step, level)) => None,
        _ => return None,
    };
    let postponed = run.postponed.as_ref().filter(|postponed| postponed.has_returned && run.undo.is_none());
    let first = match run.plan.transfer_stage() {
        // After disaster recovery, an operator may have confirmed another primary.
        Some(transfer) => (run.transferred && run.plan.new.as_ref() == Some(&group.primary)).then_some(transfer + 1)?,
        None => postponed.and(Some(run.plan.stages.len()))?,
    };
    let is_postponed = |stage: &PlanStage| {
        run.postponed.as_ref().zip(stage.sequence()).is_some_and(|(postponed, name)| postponed.names.contains(name))
    };
    let stages = run.plan.stages.iter().enumerate().filter(|(number, stage)| *number >= first || is_postponed(stage));
    let mut stages = unfinished_part(stages.map(|(_, stage)| stage), run, level);
    retain_steps(&mut stages, |step| {
        // Repairs and the `start` and `rejoin` runbooks bring such servers up to date from whatever state they are in.
        let is_repaired = group.definition.replication.is_some()
            && step.tasks().iter().any(|task| task.spec().acts_on_local_server());
        stays_owed(step, level) || (note.is_some() && !is_repaired)
    });
    // These are safe only while their member is out of service, and an installer must not start unattended.
    retain_steps(&mut stages, |step| run.maintenance_steps().all(|(own, _)| own.id != step.id));

    let mut scope = run.plan.scope.clone();
    scope.extend(run.registered.clone());
    Some(OwedSteps {
        run: run.id.clone(),
        since: run.ended.unwrap_or_default(),
        cause: describe_cause(run, note.map_or("it did not finish in time", String::as_str), level),
        scope,
        stages,
        held: held_tasks(run, level).map(|(step, _)| step.id.clone()).collect(),
    })
}

/// An operator's abort has a note that lists the steps, which the alert does too.
fn describe_cause(run: &Run, note: &str, level: FeatureLevel) -> String {
    let failures = run.planned_tasks().filter(|(step, task)| !may_fail(step, level) && task.status.is_unsuccessful());
    let mut faults = failures.filter_map(|(_, task)| Some((&task.host, task.report.as_ref()?.fault.as_ref()?)));
    match faults.next() {
        Some((host, fault)) => truncate_text(&format!("on {host}: {} {}", fault.code, fault.message)),
        None if run.undo.is_some() => "the run was aborted".to_owned(),
        None => truncate_text(note),
    }
}

fn after_catch_up(mut owed: OwedSteps, run: &Run, level: FeatureLevel) -> OwedSteps {
    if !owed.is_performed_by(&run.plan) {
        return owed;
    }
    owed.stages = unfinished_part(owed.stages.iter(), run, level);
    owed.held.extend(held_tasks(run, level).map(|(step, _)| step.id.clone()));
    owed.scope.extend(run.registered.clone());
    if let RunPhase::Aborted { note } = &run.phase
        && run.postponed.is_some()
    {
        owed.cause = describe_cause(run, note, level);
    }
    owed
}

/// Removes each independent sequence that `run` has performed completely, as `start` does with the `after_promote` hook.
fn without_repeated(mut owed: OwedSteps, run: &Run, level: FeatureLevel) -> OwedSteps {
    let is_repeated = |name: &str| {
        let mut steps = run.plan.steps().filter(|step| step.independent.as_deref() == Some(name)).peekable();
        steps.peek().is_some() && steps.all(|step| is_completed(run, step, level))
    };
    let has_step =
        |owed: &PlanStep| run.plan.steps().any(|own| own.independent == owed.independent && own.name == owed.name);
    retain_steps(&mut owed.stages, |step| !(step.independent.as_deref().is_some_and(is_repeated) && has_step(step)));
    owed
}

fn stays_owed(step: &PlanStep, level: FeatureLevel) -> bool {
    level.has(GatedClusterFeature::OwedArchiving)
        && step.tasks().iter().any(|task| task.spec().has(Capability::StaysOwed))
}

fn may_fail(step: &PlanStep, level: FeatureLevel) -> bool {
    step.on_failure == StepFailurePolicy::Continue && !stays_owed(step, level)
}

fn is_completed(run: &Run, step: &PlanStep, level: FeatureLevel) -> bool {
    matches!(step.condition, StepCondition::Never(_))
        || run.steps.get(&step.id).is_some_and(|state| {
            // A step that was cut short by the end of the run has not failed.
            let has_failed = may_fail(step, level) && state.ended.is_some();
            state.is_finished() && (state.is_successful() || has_failed)
        })
}

/// Returns the steps of `stages` that `run` has not completed, each without the hosts on which it has succeeded.
fn unfinished_part<'p>(stages: impl Iterator<Item = &'p PlanStage>, run: &Run, level: FeatureLevel) -> Vec<PlanStage> {
    let mut stages: Vec<PlanStage> = stages.cloned().collect();
    retain_steps(&mut stages, |step| !is_completed(run, step, level));
    for step in stages.iter_mut().flat_map(|stage| &mut stage.steps) {
        step.undo.clear();
        if let StepOperation::Act { tasks } = &mut step.work {
            tasks.iter_mut().for_each(|task| set_origin(&task.action, &mut task.params, (&run.id, &step.id), level));
        }
        // The copy of the data may be outdated by the time that the step runs.
        step.overwrite.iter_mut().for_each(|overwrite| overwrite.saved_to = None);
        if step.on_failure == StepFailurePolicy::Rollback || stays_owed(step, level) {
            step.on_failure = StepFailurePolicy::Halt;
        }
        // A stored result needs the reports of all hosts.
        let has_result = step.register.is_some() || step.keep.is_some();
        if let (StepOperation::Act { tasks }, Some(state), false) =
            (&mut step.work, run.steps.get(&step.id), has_result)
        {
            tasks.retain(|task| !state.tasks.iter().any(|own| own.host == task.host && own.status.is_successful()));
        }
    }
    stages
}

fn retain_steps(stages: &mut Vec<PlanStage>, is_kept: impl Fn(&PlanStep) -> bool) {
    stages.iter_mut().for_each(|stage| stage.steps.retain(&is_kept));
    stages.retain(|stage| !stage.steps.is_empty());
}

/// Marks the run that owed steps as resolved.
fn settle(state: &mut ReplicatedState, run: Option<&RunId>) {
    if let Some(run) = run.and_then(|id| state.runs.get_mut(id)) {
        run.settled = true;
        run.handover = run.handover.and(Some(StepHandover::Complete));
    }
}

pub(super) fn is_owed_by(state: &ReplicatedState, id: &RunId) -> bool {
    state.groups.get(&id.group).and_then(|group| group.owed.as_ref()).is_some_and(|owed| owed.run == *id)
}

/// Handles an operator's skip in the finished run that owes steps. Without a step, it waives them all.
pub(super) fn waive(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    id: &RunId,
    target: &TaskSelector,
) -> Result<ProposalResult, Fault> {
    if let Some(open) = state.blocking_run(&id.group) {
        return Err(group_busy(&id.group, &open.id));
    }
    if context.author.why.trim().is_empty() {
        return Err(Fault::new(
            btn::REASON_REQUIRED,
            format!("skipping in {id} needs a reason."),
            "Give one with --reason.",
        ));
    }
    let group = state.groups.get_mut(&id.group).ok_or_else(|| group_not_found(&id.group))?;
    let Some(mut owed) = group.owed.as_deref().cloned() else { return Ok(ProposalResult::Already) };
    let is_selected = |step: &PlanStep| target.step.as_ref().is_none_or(|selected| *selected == step.id);
    let steps = || owed.steps();
    let list = |steps: Vec<&PlanStep>| Vec::from_iter(steps.iter().map(|step| step.id.to_string())).join(", ");
    let (all, waived) = (list(steps().collect()), list(steps().filter(|step| is_selected(step)).collect()));
    let is_approval = |step: &PlanStep| is_selected(step) && matches!(step.work, StepOperation::Approval { .. });
    // Waiving only an approval would release the steps that it guards.
    if waived.is_empty() || target.host.is_some() || (target.step.is_some() && steps().any(is_approval)) {
        let message = format!("cannot waive that: {id} has finished, and owes these steps: {all}.");
        let remedy = "Name one step that is not an approval, or none to waive them all. Omit --host.";
        return Err(Fault::new(btn::NOTHING_TO_RETRY, message, remedy));
    }
    retain_steps(&mut owed.stages, |step| !is_selected(step));
    group.owed = (!owed.stages.is_empty()).then(|| Arc::new(owed));
    record_history(group, context.level, context, format!("waived owed steps of {id}: {waived}"));
    if group.owed.is_none() {
        settle(state, Some(id));
    }
    Ok(ProposalResult::Done)
}
