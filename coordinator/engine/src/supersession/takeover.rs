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
    lease,
    level::FeatureLevel,
    progress::{changing_tasks, outstanding_undo},
    service_starts::ServiceStart,
    state::{ReplicatedState, Run, TaskState},
    unfinished_work::{is_overtaken, needs_origin},
};

/// The id of the step that [`start_stopped_target`] adds.
const TARGET_START: &str = "s1";

/// How long a host gets to end the superseded run's tasks.
const CANCEL_TIMEOUT: TimeSpan = TimeSpan::from_secs(10);

/// How long an undo action of the superseded run may delay the failover.
const UNDO_TIMEOUT_MAX: TimeSpan = TimeSpan::from_secs(30);

/// A task that starts what the superseded run has stopped, or reverts another of its changes.
pub struct RestoringTask {
    pub name: String,
    pub task: PlannedTask,
    timeout: TimeSpan,
}

/// Returns what `plan` must restore after `run`. That excludes the hosts of former primaries, the databases, and
/// whatever the plan does itself. Once `run` has moved the role, its undo actions would point at the wrong primary, so
/// only its services are started.
pub fn restoring_tasks(run: &Run, plan: &ExecutionPlan, level: FeatureLevel) -> Vec<RestoringTask> {
    let enabled = || plan.steps().filter(|step| !matches!(step.condition, StepCondition::Never(_)));
    let is_planned = |task: &PlannedTask| enabled().any(|step| step.tasks().contains(task));
    let is_repeated =
        |step: &PlanStep, host: &HostName| step.tasks().iter().any(|task| task.host == *host && is_planned(task));
    let is_restorable = |task: &PlannedTask| {
        let member = plan.member_of(&task.host);
        let was_replaced = member != plan.new && member.as_ref() == Some(&run.plan.old);
        let is_due = match ServiceStart::of(task) {
            Some(start) => !start.is_decided_by(plan),
            None => !run.transferred && !is_planned(task),
        };
        !was_replaced && !is_overtaken(task, plan) && is_due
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
    // After its role transfer, the run may have meant a service to stay stopped, unless the role returns.
    let is_wanted = |undo: &TaskState| {
        !run.transferred || plan.new.as_ref() == Some(&run.plan.old) || unfinished_start(run, undo).is_some()
    };
    let undo = outstanding_undo(run, level).into_iter();
    let undo = undo
        .filter(|(step, task)| (needs_origin(task.spec(), level) || !is_repeated(step, &task.host)) && is_wanted(task));
    let undo = undo.map(|(step, task)| restoring(format!("Undo \"{}\" of {}", run.name_of(step), run.id), &task));
    let starts = outstanding_starts(run)
        .map(|(step, task)| restoring(format!("Finish \"{}\" of {}", run.name_of(step), run.id), task));
    let inherited = inherited_starts(run).map(|(step, task)| restoring(run.name_of(step).to_owned(), task));
    undo.chain(starts).chain(inherited).filter(|own| is_restorable(&own.task)).collect()
}

/// Returns the starts of services that `run` has taken over from an earlier run, and has not performed.
pub(crate) fn inherited_starts(run: &Run) -> impl Iterator<Item = (&PlanStep, &TaskState)> {
    run.planned_tasks().filter(|(step, task)| {
        is_takeover_step(&step.id) && task.spec().has(Capability::StartsService) && !task.status.is_successful()
    })
}

/// Returns the tasks that were to start the services that steps without an undo have stopped.
fn outstanding_starts(run: &Run) -> impl Iterator<Item = (&PlanStep, &TaskState)> {
    let stops =
        changing_tasks(run).filter(|(step, task)| step.undo.is_empty() && task.spec().has(Capability::StopsService));
    let is_known =
        |step: &PlanStep| step.condition == StepCondition::Always && step.tasks().iter().all(|task| !task.deferred);
    stops.filter_map(|(_, stop)| unfinished_start(run, stop)).filter(move |(step, _)| is_known(step))
}

/// Returns the run's unfinished start of the service that `other` acts on.
fn unfinished_start<'r>(run: &'r Run, other: &TaskState) -> Option<(&'r PlanStep, &'r TaskState)> {
    run.planned_tasks().find(|(_, task)| {
        let is_same = task.host == other.host && task.params.get("name") == other.params.get("name");
        is_same && task.spec().has(Capability::StartsService) && !task.status.is_successful()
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
    plan.stages
        .insert(first_step(plan), stage(PlanStep::of_task(StepId(TARGET_START.to_owned()), &name, start, timeout)));
}

/// Returns the plan that the run executes. These steps are added at the start and not earlier, because the superseded run
/// continues while an operator reads the plan.
pub(crate) fn with_takeover_steps(state: &ReplicatedState, plan: &ExecutionPlan) -> ExecutionPlan {
    let mut plan = plan.clone();
    let Some(run) = super::superseded_run(state, &plan) else { return plan };
    let mut first_steps = Vec::from_iter(cancel_step(state, run));
    for (RestoringTask { name, task, timeout }, number) in restoring_tasks(run, &plan, state.level).into_iter().zip(2..)
    {
        let step = PlanStep {
            unreachable: UnreachableHostPolicy::Skip,
            ..PlanStep::of_task(step_id(number), &name, task.clone(), timeout)
        };
        if ServiceStart::of(&task).is_some() {
            let step = PlanStep { independent: Some(format!("{} on {}", run.id, task.host)), ..step };
            plan.stages.insert(place_of_start(&plan, &task.host), stage(step));
        } else {
            // An undo action assumes that the role has not moved, so it runs first and no repair retries it.
            let timeout = timeout.min(UNDO_TIMEOUT_MAX);
            first_steps.push(PlanStep { on_failure: StepFailurePolicy::Continue, timeout, ..step });
        }
    }
    let first = first_step(&plan);
    plan.stages.splice(first..first, first_steps.into_iter().map(stage));
    plan
}

/// Services start last, so that clients need not wait for them. But the plan's steps on another host than the target's
/// may expect them to be running.
fn place_of_start(plan: &ExecutionPlan, host: &HostName) -> usize {
    let acts_there = |step: &PlanStep| !is_takeover_step(&step.id) && step.tasks().iter().any(|own| own.host == *host);
    let mut later = plan.stages.iter().enumerate().skip(plan.transfer_stage().map_or(0, |transfer| transfer + 1));
    let first = later.find(|(_, stage)| plan.member_of(host) != plan.new && stage.steps.iter().any(acts_there));
    first.map_or(plan.stages.len(), |(number, _)| number)
}

/// An agent ends the tasks of an earlier run before it starts one of a later run, so an empty task waits for that. The
/// role transfer itself waits for the lease holders.
fn cancel_step(state: &ReplicatedState, run: &Run) -> Option<PlanStep> {
    let holders: BTreeSet<&HostName> = lease::hosts_to_fence(state.groups.get(&run.id.group)?).collect();
    let tasks = run.steps.values().flat_map(|step| &step.tasks);
    let running = tasks.filter(|task| task.may_be_running() && !task.spec().is_read_only());
    let is_in_service = |host: &&HostName| !state.is_host_drained(run, host);
    let hosts: BTreeSet<&HostName> = running.map(|task| &task.host).filter(is_in_service).collect();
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

/// Whether [`with_takeover_steps`] has added this step.
pub(crate) fn is_takeover_step(id: &StepId) -> bool {
    id.0.starts_with('s') && id.0 != TARGET_START
}
