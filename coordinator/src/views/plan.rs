//! What can be foreseen about a plan before it starts: whether it would be refused, wait, or certainly fail.

use baton_model::{
    outcome::{Fault, Observation},
    plan::{Condition, Plan, Step, Work},
    time::Moment,
    view::ObservedTask,
};
use baton_planner::meeting::never_meet;

/// What prevents the start, and prechecks that do not hold now.
pub fn in_the_way(plan: &Plan, found: &[ObservedTask], blockers: &[Fault]) -> Vec<String> {
    let prechecks = plan.stages.iter().filter(|stage| stage.precheck).flat_map(|stage| &stage.steps);
    // Prechecks that can refuse the start are reported elsewhere, with their remedy.
    let prechecks = prechecks.filter(|step| step.refusal.is_none() && !matches!(step.condition, Condition::Never(_)));
    let broken = prechecks.flat_map(|step| {
        let differs = |seen: &&ObservedTask| matches!(seen.observation, Some(Observation::Differs { .. }));
        let seen = found.iter().filter(move |seen| seen.step == step.id).filter(differs);
        seen.map(move |seen| format!("precheck {} \"{}\" does not hold now on {}", step.id, step.name, seen.host))
    });
    let refused = blockers.iter().map(|fault| format!("now it would be refused: {fault}"));
    refused.chain(broken).collect()
}

/// Warnings in the order of the steps, then those for steps that wait for each other.
/// `coordinators` is the number of votes in the cluster.
pub fn ahead(plan: &Plan, now: Moment, coordinators: usize) -> Vec<String> {
    let steps = plan.steps().filter(|step| !matches!(step.condition, Condition::Never(_)));
    let of_steps = steps.flat_map(|step| [waits(plan, step, now), too_many(plan, step, coordinators)]).flatten();
    let together = plan.stages.iter().filter(|_| !plan.overrides.contains_key("window"));
    of_steps.chain(together.filter_map(|stage| Some(never_meet(&stage.steps)?.to_string()))).collect()
}

fn waits(plan: &Plan, step: &Step, now: Moment) -> Option<String> {
    let window =
        step.window.as_ref().filter(|window| !window.is_open(now) && !plan.overrides.contains_key("window"))?;
    Some(format!("step {} \"{}\" would wait for {}", step.id, step.name, window.wait(now)))
}

fn too_many(plan: &Plan, step: &Step, coordinators: usize) -> Option<String> {
    let Work::ProveUnreachable { from, guard, .. } = &step.work else { return None };
    let overridden = guard.as_ref().is_some_and(|guard| plan.overrides.contains_key(guard));
    (*from as usize > coordinators && !overridden).then(|| {
        format!(
            "step {} \"{}\" would fail: it takes the word of {from} coordinators, and the cluster has {coordinators}",
            step.id, step.name
        )
    })
}

#[cfg(test)]
mod tests;
