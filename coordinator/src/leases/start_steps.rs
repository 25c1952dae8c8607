//! Plans the `start` runbook in advance, so that `baton-agent take-control` can perform it without coordinators.

use std::collections::BTreeMap;

use baton_engine::state;
use baton_model::{
    action::{ActionSpec, Capability},
    assignment::{LocalStep, RoleAssignment},
    group::Group,
    ids::{HostName, MemberName},
    plan::{ExecutionPlan, PlanStep, StepCondition},
    runbook::START,
    time::Moment,
};
use baton_planner::{GroupPlanningState, PlanRequest};

use crate::state::definitions;

/// A boolean input that is true under emergency control, if the runbook declares it.
const EMERGENCY_INPUT: &str = "emergency";

/// Returns the steps up to the first one that needs another host, an operator or an earlier result.
pub fn plan(
    stored: &state::Group,
    group: &Group,
    host: &HostName,
    assignment: &RoleAssignment,
) -> Option<Vec<LocalStep>> {
    let plan = plan_start(stored, group, assignment.member.as_ref()?)?;
    let steps = plan.steps().filter(|step| !matches!(step.condition, StepCondition::Never(_)));
    Some(steps.map_while(|step| local_step(step, host)).collect())
}

/// Plans as if `member` were primary. Returns `None` if the agents can reverse every stop action themselves.
pub fn plan_start(stored: &state::Group, group: &Group, member: &MemberName) -> Option<ExecutionPlan> {
    let mut stops = group.components.values().filter_map(|component| component.stop_action());
    stops.find(|(action, _)| ActionSpec::of(action).has(Capability::RunsProgram))?;

    let name = stored.definition.runbooks.keys().find(|name| name.as_str() == START)?;
    let state = GroupPlanningState { primary: member.clone(), ..definitions::situation_of(stored) };
    let mut request = PlanRequest {
        runbook: name.clone(),
        to: None,
        inputs: BTreeMap::new(),
        reason: "emergency control".to_owned(),
        overrides: BTreeMap::new(),
        accepted_data_loss: false,
        now: Moment(0),
    };
    definitions::runbook_of(stored, group.name.as_str(), name)
        .and_then(|runbook| {
            if runbook.inputs.contains_key(EMERGENCY_INPUT) {
                request.inputs.insert(EMERGENCY_INPUT.to_owned(), true.to_string());
            }
            baton_planner::plan(group, &runbook, &state, &request)
        })
        .inspect_err(
            |fault| tracing::info!(group = %group.name, %fault, "emergency control cannot use the start runbook"),
        )
        .ok()
}

fn local_step(step: &PlanStep, host: &HostName) -> Option<LocalStep> {
    let [task] = step.tasks() else { return None };
    let is_local = task.host == *host && !task.deferred && step.condition == StepCondition::Always;
    (is_local && step.overwrite.is_none()).then(|| LocalStep {
        name: step.name.clone(),
        action: task.action.clone(),
        params: task.params.clone(),
        timeout: step.timeout,
        remedy: step.refusal.as_ref().map(|refusal| refusal.remedy.clone()),
    })
}
