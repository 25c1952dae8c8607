//! Rules for the tasks that one run leaves to another.

use baton_model::{
    action::{ActionSpec, Capability, file::TaskOrigin},
    ids::{RunId, StepId},
    plan::{ExecutionPlan, PlanStep, PlannedTask},
};
use serde_json::{Value, json};

use crate::{
    level::{FeatureLevel, GatedClusterFeature},
    state::{ReplicatedState, Run, TaskState},
};

/// Whether the action depends on its run, so that an equal task of another run does something else.
pub(crate) fn needs_origin(spec: &ActionSpec, level: FeatureLevel) -> bool {
    spec.has(Capability::RestoresFiles) && level.has(GatedClusterFeature::UnfinishedWork)
}

/// Prepares a task of this run and step for a later run.
pub(crate) fn set_origin(action: &str, params: &mut Value, (run, step): (&RunId, &StepId), level: FeatureLevel) {
    if let Some(params) = params.as_object_mut().filter(|_| needs_origin(ActionSpec::of(action), level)) {
        params.entry("origin").or_insert_with(|| json!(TaskOrigin { run: run.number, step: step.to_string() }));
    }
}

/// Whether a repair must later know if this task was ever sent.
pub(crate) fn needs_dispatch_record(state: &ReplicatedState, run: &RunId, task: &TaskState) -> bool {
    let rule = state.groups.get(&run.group).and_then(|group| group.definition.automatic.as_ref());
    state.level.has(GatedClusterFeature::UnfinishedWork)
        && rule.is_some_and(|rule| !rule.repairs.is_empty())
        && !task.spec().is_repeatable(&task.params)
}

/// Returns the tasks of a finished run that no repair may start again: an operator has aborted them, or they may have
/// taken effect and are not repeatable.
pub(crate) fn held_tasks(run: &Run, level: FeatureLevel) -> impl Iterator<Item = (&PlanStep, &TaskState)> {
    run.planned_tasks().filter(move |(step, task)| {
        let was_sent = task.dispatched || task.report.is_some();
        let is_uncertain = was_sent && task.may_be_running() && !task.spec().is_repeatable(&task.params);
        level.has(GatedClusterFeature::UnfinishedWork) && (is_uncertain || run.aborted_at.contains(&step.id))
    })
}

/// Whether `plan` and the later rejoin make a task of an earlier run irrelevant. They set up the databases, and all
/// hosts of the primary that is replaced.
pub(crate) fn is_overtaken(task: &PlannedTask, plan: &ExecutionPlan) -> bool {
    task.spec().acts_on_local_server()
        || task.spec().has(Capability::ConnectsToDatabase)
        || plan.member_of(&task.host).as_ref() == Some(&plan.old)
}
