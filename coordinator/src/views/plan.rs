//! Predictions about a plan before it starts: whether it would be rejected, have to wait, or certainly fail.

use baton_engine::{level::FeatureLevel, state::Run, supersession::restoring_tasks};
use baton_model::{
    outcome::{DryRunObservation, Fault},
    plan::{ExecutionPlan, PlanStep, StepCondition, StepOperation},
    time::Moment,
};
use baton_planner::window_overlap::check_window_overlap;
use baton_status::view::TaskDryRunResult;

/// Lists the reasons why the run would not start, and the prechecks that currently fail.
pub fn start_problems(plan: &ExecutionPlan, observed: &[TaskDryRunResult], blockers: &[Fault]) -> Vec<String> {
    let prechecks = plan.stages.iter().filter(|stage| stage.precheck).flat_map(|stage| &stage.steps);
    // Omit the prechecks whose failure prevents the run from starting. They are reported separately, together with how
    // to fix them.
    let prechecks =
        prechecks.filter(|step| step.refusal.is_none() && !matches!(step.condition, StepCondition::Never(_)));
    let failing = prechecks.flat_map(|step| {
        let differs = |task: &&TaskDryRunResult| matches!(task.observation, Some(DryRunObservation::Differs { .. }));
        let task = observed.iter().filter(move |task| task.step == step.id).filter(differs);
        task.map(move |task| format!("precheck {} \"{}\" currently fails on {}", step.id, step.name, task.host))
    });
    let rejections = blockers.iter().map(|fault| format!("the start would be rejected: {fault}"));
    rejections.chain(failing).collect()
}

/// Returns the warnings for individual steps of the plan. Also warns if parallel steps have maintenance windows that
/// never overlap. `coordinators` is the number of voting coordinators.
pub fn step_warnings(plan: &ExecutionPlan, now: Moment, coordinators: usize) -> Vec<String> {
    let steps = plan.steps().filter(|step| !matches!(step.condition, StepCondition::Never(_)));
    let of_steps = steps
        .flat_map(|step| [window_warning(plan, step, now), coordinator_count_warning(plan, step, coordinators)])
        .flatten();
    let together = plan.stages.iter().filter(|_| !plan.overrides.contains_key("window"));
    of_steps.chain(together.filter_map(|stage| Some(check_window_overlap(&stage.steps)?.to_string()))).collect()
}

fn window_warning(plan: &ExecutionPlan, step: &PlanStep, now: Moment) -> Option<String> {
    let window =
        step.window.as_ref().filter(|window| !window.is_open(now) && !plan.overrides.contains_key("window"))?;
    Some(format!("step {} \"{}\" would wait for {}", step.id, step.name, window.describe_wait(now)))
}

fn coordinator_count_warning(plan: &ExecutionPlan, step: &PlanStep, coordinators: usize) -> Option<String> {
    let StepOperation::ProveUnreachable { from, guard, .. } = &step.work else { return None };
    let overridden = guard.as_ref().is_some_and(|guard| plan.overrides.contains_key(guard));
    (*from as usize > coordinators && !overridden).then(|| {
        format!(
            "step {} \"{}\" would fail: it needs confirmation from {from} coordinators, but the cluster has \
             {coordinators}",
            step.id, step.name
        )
    })
}

/// Says what becomes of the run that `plan` supersedes.
pub fn describe_supersession(run: &Run, plan: &ExecutionPlan, level: FeatureLevel) -> String {
    let restoring = restoring_tasks(run, plan, level);
    let restoring: Vec<String> = restoring.iter().map(|own| format!("{} on {}", own.name, own.task.host)).collect();
    let added = match restoring.is_empty() {
        true => String::new(),
        false => format!(", and this run gains steps for what it has left: {}", restoring.join("; ")),
    };
    let (id, runbook, phase) = (&run.id, &run.plan.runbook, run.phase.as_str());
    format!("this run supersedes {id} ({runbook}, {phase}): that run ends without a rollback{added}")
}

#[cfg(test)]
mod tests;
