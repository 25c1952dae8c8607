//! The built-in `catch-up` runbook. It runs the steps that earlier runs skipped on unreachable hosts, with their
//! original parameters.

use std::collections::BTreeMap;

use baton_model::{
    group::Group,
    ids::{HostName, StepId},
    outcome::Fault,
    parse::parse_runbook,
    plan::{
        DataOverwriteDeclaration, ExecutionPlan, PlanStage, PlanStep, PlannedTask, RetryPolicy, SkippedHostTasks,
        SkippedTask, StepCondition, StepFailurePolicy, StepOperation, UnreachableHostPolicy,
    },
    time::TimeSpan,
};

use crate::{GroupPlanningState, PlanRequest};

/// The YAML header of the built-in `catch-up` runbook. Its only step is a placeholder. The real steps are copied from
/// the skipped tasks instead of being written as YAML, so that their parameters are not evaluated a second time.
const RUNBOOK_HEADER: &str = "runbook: catch-up
description: Perform the steps that were skipped on unreachable hosts
inputs: { host: { type: string, description: only this host } }
steps: [ { confirm: replaced } ]
";

pub fn plan(
    group: &Group,
    skipped: &BTreeMap<HostName, SkippedHostTasks>,
    situation: &GroupPlanningState,
    request: &PlanRequest,
) -> Result<ExecutionPlan, Fault> {
    let runbook = parse_runbook("catch-up.yaml", RUNBOOK_HEADER).expect("the built-in runbook is valid");
    let plan = crate::plan(group, &runbook, situation, request)?;
    let only = request.inputs.get("host");
    let is_selected = |host: &HostName| group.hosts.contains_key(host) && only.is_none_or(|only| only == host.as_str());
    let hosts = skipped.iter().filter(|(host, _)| is_selected(host));
    let tasks = hosts.flat_map(|(host, work)| work.tasks.iter().map(move |task| (host, task)));
    let stage = |((host, task), number)| PlanStage { precheck: false, steps: vec![step(number, host, task)] };
    let stages: Vec<PlanStage> = tasks.zip(1..).map(stage).collect();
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
    Ok(ExecutionPlan { stages, ..plan })
}

fn step(number: u32, host: &HostName, skipped: &SkippedTask) -> PlanStep {
    let task = PlannedTask {
        host: host.clone(),
        action: skipped.action.clone(),
        params: skipped.params.clone(),
        deferred: false,
    };
    PlanStep {
        id: StepId(number.to_string()),
        // Escape `${`, because the step name is rendered as a template again.
        name: skipped.name.replace("${", "$${"),
        work: StepOperation::Act { tasks: vec![task] },
        condition: StepCondition::Always,
        timeout: skipped.timeout,
        retry: RetryPolicy { attempts: 1, delay: TimeSpan(0) },
        on_failure: if skipped.may_fail { StepFailurePolicy::Continue } else { StepFailurePolicy::Halt },
        unreachable: UnreachableHostPolicy::Fail,
        parallel: None,
        register: None,
        keep: None,
        item: None,
        window: None,
        refusal: None,
        undo: Vec::new(),
        overwrite: skipped.overwrites_data.then_some(DataOverwriteDeclaration { saved_to: None }),
        depends_on_earlier_steps: false,
    }
}
