//! The built-in `catch-up` runbook. It runs the steps that are owed, and those that earlier runs skipped on unreachable
//! hosts, with their original parameters.

use std::collections::BTreeMap;

use baton_model::{
    group::Group,
    ids::{HostName, StepId},
    outcome::Fault,
    parse::parse_runbook,
    plan::{
        DataOverwriteDeclaration, ExecutionPlan, OwedSteps, PlanStage, PlanStep, PlannedTask, RunbookKind,
        SkippedHostTasks, SkippedTask, StepFailurePolicy,
    },
};

use crate::{GroupPlanningState, PlanRequest};

/// The YAML header of the built-in `catch-up` runbook. Its only step is a placeholder. The real steps are copied from
/// the skipped tasks instead of being written as YAML, so that their parameters are not evaluated a second time.
const RUNBOOK_HEADER: &str = "runbook: catch-up
description: Perform the steps that earlier runs did not complete
inputs: { host: { type: string, description: only this host } }
steps: [ { confirm: replaced } ]
";

pub fn plan(
    group: &Group,
    owed: Option<&OwedSteps>,
    skipped: &BTreeMap<HostName, SkippedHostTasks>,
    situation: &GroupPlanningState,
    request: &PlanRequest,
) -> Result<ExecutionPlan, Fault> {
    let runbook = parse_runbook("catch-up.yaml", RUNBOOK_HEADER).expect("the built-in runbook is valid");
    let mut plan = crate::plan(group, &runbook, situation, request)?;
    let only = request.inputs.get("host");
    let is_selected = |host: &HostName| group.hosts.contains_key(host) && only.is_none_or(|only| only == host.as_str());
    let hosts = skipped.iter().filter(|(host, _)| is_selected(host));
    let tasks = hosts.flat_map(|(host, work)| work.tasks.iter().map(move |task| (host, task)));
    let mut stages = Vec::new();
    if let Some(owed) = owed.filter(|_| only.is_none()) {
        (plan.scope, stages) = (owed.scope.clone(), owed.stages.clone());
    }
    // Owed steps keep their ids, which start with a digit.
    let prefix = if owed.is_some() { "h" } else { "" };
    let stage = |((host, task), number): (_, u32)| PlanStage {
        precheck: false,
        steps: vec![step(StepId(format!("{prefix}{number}")), host, task)],
    };
    stages.extend(tasks.zip(1..).map(stage));
    if stages.is_empty() {
        let hosts_text = only.map_or_else(|| format!("any host of {}", group.name), |host| format!("host {host:?}"));
        let remedy =
            format!("Run \"baton status {}\" to list the hosts that have skipped steps to catch up on.", group.name);
        return Err(Fault::new(
            btn::NOTHING_TO_CATCH_UP,
            format!("there is nothing to catch up: no run has skipped steps on {hosts_text}."),
            remedy,
        ));
    }
    plan.stages = stages;
    if plan.tasks().any(|task| task.spec().needs_forced_run()) {
        (plan.kind, plan.loses_data) = (RunbookKind::Forced, true);
    }
    Ok(plan)
}

fn step(id: StepId, host: &HostName, skipped: &SkippedTask) -> PlanStep {
    let task = PlannedTask {
        host: host.clone(),
        action: skipped.action.clone(),
        params: skipped.params.clone(),
        deferred: false,
    };
    PlanStep {
        on_failure: if skipped.may_fail { StepFailurePolicy::Continue } else { StepFailurePolicy::Halt },
        overwrite: skipped.overwrites_data.then_some(DataOverwriteDeclaration { saved_to: None }),
        ..PlanStep::of_task(id, &skipped.name, task, skipped.timeout)
    }
}
