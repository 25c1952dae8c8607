//! Builds the steps with which a run takes over from the run that it supersedes.

use std::collections::BTreeSet;

use baton_model::{
    action::{ActionParams as _, ActionSpec, Capability, wait::WaitPauseParams},
    ids::{HostName, StepId},
    plan::{
        ExecutionPlan, PlanStage, PlanStep, PlannedTask, StepCondition, StepFailurePolicy, StepOperation,
        UnreachableHostPolicy,
    },
    time::TimeSpan,
};
use serde_json::json;

use crate::{
    assign,
    level::FeatureLevel,
    progress::{changing_tasks, outstanding_undo},
    state::{ReplicatedState, Run, TaskState},
};

/// How long a host gets to end the superseded run's tasks.
const CANCEL_TIMEOUT: TimeSpan = TimeSpan::from_secs(10);

/// A task that starts what the superseded run has stopped, or reverts another of its changes.
pub struct RestoringTask {
    pub name: String,
    pub task: PlannedTask,
    timeout: TimeSpan,
}

/// Returns what `plan` must restore after `run`. That excludes the hosts of former primaries, the databases, and
/// whatever the plan stops or starts itself.
pub fn restoring_tasks(run: &Run, plan: &ExecutionPlan, level: FeatureLevel) -> Vec<RestoringTask> {
    let enabled = || plan.steps().filter(|step| !matches!(step.condition, StepCondition::Never(_)));
    let is_planned = |task: &PlannedTask| enabled().any(|step| step.tasks().contains(task));
    let is_repeated =
        |step: &PlanStep, host: &HostName| step.tasks().iter().any(|task| task.host == *host && is_planned(task));
    let is_restorable = |task: &PlannedTask| {
        let member = plan.member_of(&task.host);
        let is_replaced = member.is_some_and(|member| member == plan.old || member == run.plan.old);
        let is_database = task.spec().acts_on_local_server() || task.spec().has(Capability::ConnectsToDatabase);
        !is_replaced && !is_database && !is_planned(task)
    };
    let restoring = |name: String, task: &TaskState| RestoringTask {
        name,
        timeout: task.timeout,
        task: PlannedTask {
            host: task.host.clone(),
            action: task.action.clone(),
            params: task.params.clone(),
            deferred: false,
        },
    };
    let undo = outstanding_undo(run, level).into_iter().filter(|(step, task)| !is_repeated(step, &task.host));
    let undo = undo.map(|(step, task)| restoring(format!("Undo \"{}\" of {}", run.name_of(step), run.id), &task));
    let starts = outstanding_starts(run).filter(|(stop, _, task)| !is_repeated(stop, &task.host));
    let starts =
        starts.map(|(_, step, task)| restoring(format!("Finish \"{}\" of {}", run.name_of(step), run.id), task));
    undo.chain(starts).filter(|own| is_restorable(&own.task)).collect()
}

/// Returns each step that has stopped a service and has no undo, with the step and task that were to start it again.
fn outstanding_starts(run: &Run) -> impl Iterator<Item = (&PlanStep, &PlanStep, &TaskState)> {
    let stops =
        changing_tasks(run).filter(|(step, task)| step.undo.is_empty() && task.spec().has(Capability::StopsService));
    stops.filter_map(|(stop, stopped)| {
        let (step, task) = run.planned_tasks().find(|(step, task)| {
            let is_same = task.host == stopped.host && task.params.get("name") == stopped.params.get("name");
            let is_known = step.condition == StepCondition::Always && step.tasks().iter().all(|task| !task.deferred);
            is_same && is_known && task.spec().has(Capability::StartsService) && !task.status.is_successful()
        })?;
        Some((stop, step, task))
    })
}

/// Adds a first step that starts the target's server as a standby, if `run` has stopped it and moved the role away.
pub(super) fn start_stopped_target(run: &Run, plan: &mut ExecutionPlan) {
    if !run.transferred || plan.new.as_ref() != Some(&run.plan.old) {
        return;
    }
    let mut tasks = changing_tasks(run).filter(|(_, task)| plan.member_of(&task.host) == plan.new);
    let start = tasks.find_map(|(_, stop)| {
        let (action, params) = (stop.spec().standby_start)(&stop.params)?;
        Some(PlannedTask { host: stop.host.clone(), action: action.to_owned(), params, deferred: false })
    });
    let Some(start) = start else { return };
    for step in plan.stages.iter_mut().filter(|stage| stage.precheck).flat_map(|stage| &mut stage.steps) {
        if let StepOperation::Act { tasks } = &mut step.work {
            tasks.retain(|task| task.host != start.host || !task.spec().acts_on_local_server());
        }
    }
    let (name, timeout) = (format!("Start the server that {} stopped", run.id), ActionSpec::of(&start.action).timeout);
    plan.stages.insert(first_step(plan), stage(PlanStep::of_task(step_id(1), &name, start, timeout)));
}

/// Returns the plan that the run executes. These steps are added at the start and not earlier, because the superseded run
/// continues while an operator reads the plan.
pub(crate) fn with_takeover_steps(state: &ReplicatedState, plan: &ExecutionPlan) -> ExecutionPlan {
    let mut plan = plan.clone();
    let Some(run) = super::superseded_run(state, &plan) else { return plan };
    let restoring = restoring_tasks(run, &plan, state.level);
    // The plan's own step must have the last word if it may change the same thing. Otherwise clients need not wait.
    let may_conflict =
        |task: &PlannedTask| restoring.iter().any(|own| own.task.host == task.host && own.task.action == task.action);
    let conflict = plan.stages.iter().position(|stage| stage.steps.iter().flat_map(PlanStep::tasks).any(may_conflict));
    let place = conflict.unwrap_or(plan.stages.len()).max(first_step(&plan));
    let steps = restoring.into_iter().zip(2..).map(|(RestoringTask { name, task, timeout }, number)| PlanStep {
        unreachable: UnreachableHostPolicy::Skip,
        independent: Some(format!("{} on {}", run.id, task.host)),
        ..PlanStep::of_task(step_id(number), &name, task, timeout)
    });
    plan.stages.splice(place..place, steps.map(stage));
    let first = first_step(&plan);
    plan.stages.splice(first..first, cancel_step(state, run).map(stage));
    plan
}

/// An agent ends the tasks of an earlier run before it starts one of a later run, so an empty task waits for that. The
/// role transfer itself waits for the lease holders.
fn cancel_step(state: &ReplicatedState, run: &Run) -> Option<PlanStep> {
    let holders: BTreeSet<&HostName> = assign::lease_holders(state.groups.get(&run.id.group)?).collect();
    let tasks = run.steps.values().flat_map(|step| &step.tasks);
    let running = tasks.filter(|task| task.may_be_running() && !task.spec().is_read_only());
    let hosts: BTreeSet<&HostName> = running.map(|task| &task.host).collect();
    let task = |host: &&HostName| PlannedTask {
        host: (*host).clone(),
        action: WaitPauseParams::SPEC.name.to_owned(),
        params: json!(WaitPauseParams { lasts: TimeSpan(0) }),
        deferred: false,
    };
    let tasks: Vec<PlannedTask> = hosts.difference(&holders).map(task).collect();
    let name = format!("Cancel the running tasks of {}", run.id);
    let step = PlanStep::of_task(step_id(0), &name, tasks.first()?.clone(), CANCEL_TIMEOUT);
    Some(PlanStep {
        work: StepOperation::Act { tasks },
        unreachable: UnreachableHostPolicy::Skip,
        on_failure: StepFailurePolicy::Continue,
        ..step
    })
}

fn first_step(plan: &ExecutionPlan) -> usize {
    plan.stages.iter().take_while(|stage| stage.precheck).count()
}

fn stage(step: PlanStep) -> PlanStage {
    PlanStage { precheck: false, steps: vec![step] }
}

/// The ids of added steps cannot clash with those of a runbook, which start with a digit or with `p`.
fn step_id(number: usize) -> StepId {
    StepId(format!("s{number}"))
}
