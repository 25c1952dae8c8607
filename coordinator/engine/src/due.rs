//! Derives the leader's pending work from the replicated state. A new leader derives the same work from the same state.

use std::collections::BTreeMap;

use baton_model::{
    ids::{HostName, RunId, StepId, TaskId},
    plan::{RunbookKind, StepOperation, UnreachableHostPolicy},
    replication::ReplicationPosition,
    time::{Moment, TimeSpan},
};
use serde_json::Value;

use crate::{
    lease,
    level::{FeatureLevel, GatedClusterFeature},
    progress,
    state::{
        ReplicatedState, Run, RunPhase, TaskState, TaskStatus,
        run::{ActionAfterTaskCancellation, StepStatus, is_undo},
    },
    supersession::is_takeover_step,
};

/// How long the coordinator waits for a report after the task's own timeout, which the agent enforces.
const GRACE: TimeSpan = TimeSpan::from_secs(30);

/// Used instead of `GRACE` in steps that skip unreachable hosts (`unreachable: skip`). It is longer because a task on
/// such a host has certainly stopped only after the host's lease has expired. It also allows for clock drift.
const UNREACHABLE_GRACE: TimeSpan = TimeSpan::from_secs(40);

/// How long the coordinator waits for a host to acknowledge a new fencing token. After this time, the task's outcome is
/// recorded as unknown.
pub const FENCE_TIMEOUT: TimeSpan = TimeSpan::from_secs(120);

/// Returns the time at which the leader should expire the task ([`crate::command::LogCommand::ExpireTask`]) if its host
/// has not responded. Returns `None` if no response is expected.
pub fn expiry_deadline(task: &TaskState, level: FeatureLevel) -> Option<Moment> {
    match &task.status {
        TaskStatus::Due { not_before, .. } => Some(not_before.plus(task.timeout).plus(grace(task, level))),
        TaskStatus::Fencing { since, .. } => Some(since.plus(FENCE_TIMEOUT)),
        TaskStatus::Pending | TaskStatus::Ended { .. } | TaskStatus::Skipped { .. } => None,
    }
}

/// How long to wait for a task's report beyond its own timeout.
pub fn grace(task: &TaskState, level: FeatureLevel) -> TimeSpan {
    if task.dispatched && level.has(GatedClusterFeature::ClockDriftAllowance) {
        // Add 10% of the timeout, because the host measures the timeout and its clock may run slow.
        TimeSpan(task.timeout.0 / 10 + UNREACHABLE_GRACE.0)
    } else {
        GRACE
    }
}

/// Whether the run stops waiting for the task's host once that is unreachable and fenced. It does in an undo, in a
/// takeover from a superseded run, and while an abort or a skip cancels the task. A retry needs the host anyway.
pub fn can_give_up(step: &StepId, task: &TaskState, level: FeatureLevel) -> bool {
    level.has(GatedClusterFeature::UnreachableHostDecision)
        && match &task.status {
            TaskStatus::Due { .. } => is_undo(step) || is_takeover_step(step),
            TaskStatus::Fencing { intent, .. } => *intent != ActionAfterTaskCancellation::Retry,
            TaskStatus::Pending | TaskStatus::Ended { .. } | TaskStatus::Skipped { .. } => false,
        }
}

/// How long a role transfer waits for leases to end if its step has no timeout.
pub const DEFAULT_LEASE_WAIT: TimeSpan = TimeSpan::from_secs(900);

/// The work that the leader must do now, and when to check again.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct LeaderPendingWork {
    /// The tasks to send to agents, in ascending order of fencing token (a Raft log index). An agent must never receive
    /// a lower token after a higher one.
    pub orders: Vec<PendingTaskOrder>,
    pub fences: Vec<PendingFenceRequest>,
    /// Tasks whose host has neither reported nor acknowledged a new fencing token in time. The leader proposes
    /// `ExpireTask` for each.
    pub expired: Vec<TaskId>,
    /// Tasks for which [`can_give_up`] holds. The leader proposes `SkipUnreachable` if the host is unreachable.
    pub dispensable: Vec<TaskId>,
    /// Fence requests that cancel the tasks of a superseded run. No run waits for their acknowledgement.
    pub cancellations: Vec<PendingFenceRequest>,
    /// Stages (sets of steps that start together) whose maintenance windows are now open. The leader proposes
    /// `OpenWindow` once a majority of the coordinators' clocks agree.
    pub openings: Vec<StageAwaitingMaintenanceWindow>,
    /// Runs whose gate can open, or has become blocked. The leader proposes `ResolveGate` for each.
    pub gates: Vec<RunId>,
    /// Automatic failovers whose triggering failure must be checked again. The leader proposes `ConfirmCause` or
    /// `CallOffRun` for each.
    pub rechecks: Vec<RunId>,
    /// Changes of primary that are waiting for the old primary's leases to end. The leader proposes `EndLease` or
    /// `GiveUpLease` for each.
    pub leases: Vec<PendingLeaseExpiryWait>,
    /// Connection checks that the coordinators must run. The leader proposes `ReportSightings` with the results.
    pub probes: Vec<PendingConnectionCheck>,
    /// The next time at which the pending work changes without a new log entry.
    pub wake: Option<Moment>,
}

/// A task that is ready to be sent to an agent. The dispatcher adds the leader's Raft term when it sends the task.
#[derive(Debug, Clone, PartialEq)]
pub struct PendingTaskOrder {
    pub task: TaskId,
    pub index: u64,
    pub action: String,
    pub params: Value,
    pub timeout: TimeSpan,
    /// See [`baton_model::order::TaskOrder::discard_permits`].
    pub discard_permits: Option<Vec<ReplicationPosition>>,
    /// See [`baton_model::order::TaskOrder::is_planned_move`].
    pub is_planned_move: bool,
    pub since: Moment,
    pub unreachable: UnreachableHostPolicy,
    /// Whether the Raft log already records that this task is being sent. For a step with `unreachable: skip`, the
    /// leader must commit `RecordDispatch` before it sends the task.
    pub dispatched: bool,
    /// Whether that record is needed although the step does not skip unreachable hosts.
    pub needs_record: bool,
}

impl PendingTaskOrder {
    /// Returns whether the leader must commit `RecordDispatch` before sending this task. If the host later becomes
    /// unreachable, that record shows whether the task may be running.
    pub fn awaits_record(&self) -> bool {
        (self.needs_record || self.unreachable == UnreachableHostPolicy::Skip) && !self.dispatched
    }

    /// Returns whether the run's older tasks must stop on the host before this task starts.
    ///
    /// This is true for undo actions. An operator may have skipped a task whose outcome was unknown. That task may
    /// still be running, and could take effect after its undo action.
    pub fn fences_older_orders(&self) -> bool {
        is_undo(&self.task.step)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct PendingFenceRequest {
    pub run: RunId,
    pub host: HostName,
    pub index: u64,
}

/// A run whose current stage is waiting for maintenance windows that are now open.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StageAwaitingMaintenanceWindow {
    pub run: RunId,
    pub stage: usize,
}

/// A role transfer that is waiting for the leases of these hosts to end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingLeaseExpiryWait {
    pub run: RunId,
    pub step: StepId,
    /// Log index at which the wait started.
    pub index: u64,
    pub hosts: Vec<HostName>,
    /// Hosts whose lease has already ended.
    pub ended: Vec<HostName>,
    /// Time since the run started.
    pub run_for: TimeSpan,
    /// Set if an operator overrode the lease check, asserting that the unreachable hosts no longer serve clients.
    /// Contains the operator's reason.
    pub overridden: Option<String>,
    /// True if the wait for the leases has timed out. The step then fails, and an operator must decide how to continue.
    pub give_up: bool,
}

/// A connection check that the coordinators run themselves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingConnectionCheck {
    pub run: RunId,
    pub step: StepId,
    pub index: u64,
    pub endpoints: Vec<String>,
    /// The timeout for each connection attempt.
    pub timeout: TimeSpan,
}

/// Derives the pending work from the committed state alone.
pub fn pending_work(state: &ReplicatedState, now: Moment) -> LeaderPendingWork {
    pending_work_except(state, now, |_| None)
}

/// Like [`pending_work`], but omits tasks that were already sent to agents. Without this, a step with a thousand hosts
/// would copy a thousand pending tasks for each report.
///
/// `sent_index` returns the fencing token (a Raft log index) that a task was last sent with. Cancelling one task on a
/// host raises the token of the host's other tasks. Those tasks are then sent again, or the host would treat them as
/// stale.
///
/// `sent_index` returns zero if the task was sent before the host reconnected. This forces a resend, which the host may
/// be waiting for.
pub fn pending_work_except(
    state: &ReplicatedState,
    now: Moment,
    sent_index: impl Fn(&TaskId) -> Option<u64>,
) -> LeaderPendingWork {
    let mut work = LeaderPendingWork::default();
    for run in state.runs.values().filter(|run| !run.phase.is_finished()) {
        collect_run_work(state, run, now, &sent_index, &mut work);
    }
    let rehearsals = state.groups.values().filter_map(|group| state.runs.get(&group.rehearsals.as_ref()?.latest));
    work.cancellations.extend(rehearsals.filter(|run| run.phase.is_finished()).flat_map(cancellations));
    work.orders.sort_by(|a, b| (a.index, &a.task).cmp(&(b.index, &b.task)));
    work
}

/// Cancels the tasks that a finished run has left running.
fn cancellations(run: &Run) -> impl Iterator<Item = PendingFenceRequest> {
    let tasks = run.steps.values().flat_map(|step| &step.tasks).filter(|task| task.may_be_running());
    tasks.map(|task| PendingFenceRequest { run: run.id.clone(), host: task.host.clone(), index: run.mark })
}

fn collect_run_work(
    state: &ReplicatedState,
    run: &Run,
    now: Moment,
    sent_index: &impl Fn(&TaskId) -> Option<u64>,
    work: &mut LeaderPendingWork,
) {
    let needs_record = |task: &TaskState| crate::unfinished_work::needs_dispatch_record(state, &run.id, task);
    let discard_permits = |task: &TaskState| progress::discard_permits::for_task(state, run, task);
    let is_planned_move = |task: &TaskState| {
        run.plan.kind == RunbookKind::Planned
            && run.plan.transfer_stage().is_some()
            && run.plan.member_of(&task.host).is_none_or(|member| member == run.plan.old)
    };
    let wake = |work: &mut LeaderPendingWork, at: Moment| {
        work.wake = Some(work.wake.map_or(at, |other| other.min(at)));
    };
    let awaited = run.awaited_windows(&run.plan);
    if run.phase == RunPhase::Running && !awaited.is_empty() {
        if awaited.iter().all(|(_, window)| window.is_open(now)) {
            work.openings.push(StageAwaitingMaintenanceWindow { run: run.id.clone(), stage: run.stage });
        }
        let next = awaited.iter().filter_map(|(_, window)| window.next_opening(now)).map(|opening| opening.opens);
        if let Some(next) = next.min() {
            wake(work, next);
        }
    }
    if progress::pending_gate_decision(state, run).is_some() {
        work.gates.push(run.id.clone());
    }
    if run.phase == RunPhase::Checking {
        work.rechecks.push(run.id.clone());
    }
    if run.phase == RunPhase::Running {
        for lease in leases(state, run, now) {
            work.leases.push(lease);
        }
        work.probes.extend(probes(run));
    }
    let superseded = run.plan.supersedes.as_ref().and_then(|id| state.runs.get(id));
    let is_in_service = |request: &PendingFenceRequest| !state.is_host_drained(run, &request.host);
    work.cancellations.extend(superseded.into_iter().flat_map(cancellations).filter(is_in_service));
    let level = state.level;
    // Maps each host to the position of its fence request in `work.fences`.
    let mut fence_positions: BTreeMap<&HostName, usize> = BTreeMap::new();
    for (step, state) in &run.steps {
        let mut name: Option<TaskId> = None;
        for task in &state.tasks {
            let Some(deadline) = expiry_deadline(task, level) else { continue };
            if now >= deadline {
                work.expired.push(run.task_id(step, task));
                continue;
            }
            wake(work, deadline);
            if can_give_up(step, task, level) {
                work.dispensable.push(run.task_id(step, task));
            }
            match &task.status {
                TaskStatus::Due { index, not_before, since } => {
                    if now < *not_before {
                        wake(work, *not_before);
                        continue;
                    }
                    // Reuse one `TaskId` value for all tasks of the step. Most tasks were already sent, and building a
                    // new ID for each costs three allocations.
                    let id = name.get_or_insert_with(|| run.task_id(step, task));
                    id.host = task.host.clone();
                    id.attempt = task.attempt;
                    match sent_index(id) {
                        Some(fence_index) if fence_index == *index => continue,
                        // The host already has the task, but with an older fencing token. Resending the task only
                        // updates the token.
                        Some(_) => {}
                        // A halted run waits for running tasks but does not start unsent ones.
                        None if !is_dispatching(run) => continue,
                        None => {}
                    }
                    work.orders.push(PendingTaskOrder {
                        unreachable: run.source_step(step).map_or(UnreachableHostPolicy::Fail, |step| step.unreachable),
                        task: id.clone(),
                        index: *index,
                        action: task.action.clone(),
                        params: task.params.clone(),
                        timeout: task.timeout,
                        discard_permits: discard_permits(task),
                        is_planned_move: is_planned_move(task),
                        since: *since,
                        dispatched: task.dispatched,
                        needs_record: needs_record(task),
                    });
                }
                TaskStatus::Fencing { index, .. } => {
                    // Send each host a single request to acknowledge a new fencing token. Use the highest token that
                    // any of its tasks needs.
                    let at = *fence_positions.entry(&task.host).or_insert_with(|| {
                        work.fences.push(PendingFenceRequest {
                            run: run.id.clone(),
                            host: task.host.clone(),
                            index: *index,
                        });
                        work.fences.len() - 1
                    });
                    work.fences[at].index = work.fences[at].index.max(*index);
                }
                TaskStatus::Pending | TaskStatus::Ended { .. } | TaskStatus::Skipped { .. } => {}
            }
        }
    }
}

/// Returns the current stage's role transfer if it is waiting for leases to end.
fn leases(state: &ReplicatedState, run: &Run, now: Moment) -> Vec<PendingLeaseExpiryWait> {
    let Some(group) = state.groups.get(&run.id.group) else { return Vec::new() };
    let steps = run.plan.stage_steps(run.stage).iter();
    steps
        .filter_map(|step| {
            let StepStatus::AwaitsLease { index, since, ended } = &run.steps.get(&step.id)?.verdict else {
                return None;
            };
            let timeout = if step.timeout.0 == 0 { DEFAULT_LEASE_WAIT } else { step.timeout };
            Some(PendingLeaseExpiryWait {
                run: run.id.clone(),
                step: step.id.clone(),
                index: *index,
                hosts: lease::hosts_to_fence(group).filter(|host| !ended.contains_key(*host)).cloned().collect(),
                ended: ended.keys().cloned().collect(),
                run_for: now.since(run.started.when),
                overridden: run.overridden("lease").map(str::to_owned),
                give_up: now >= since.plus(timeout),
            })
        })
        .collect()
}

/// Returns the current stage's pending connection checks.
fn probes(run: &Run) -> impl Iterator<Item = PendingConnectionCheck> + '_ {
    let steps = run.plan.stage_steps(run.stage).iter();
    steps.filter_map(|step| {
        let StepOperation::ProveUnreachable { endpoints, .. } = &step.work else { return None };
        let StepStatus::Probing { index } = run.steps.get(&step.id)?.verdict else { return None };
        let (run, step_id) = (run.id.clone(), step.id.clone());
        Some(PendingConnectionCheck { run, step: step_id, index, endpoints: endpoints.clone(), timeout: step.timeout })
    })
}

/// Returns the run's fencing token (a Raft log index) for one host. The host treats tasks with a lower token as stale.
///
/// Returns `None` if the run is halted but still expects a report from that host. A higher token would make the running
/// task stale, and a halted run does not resend tasks with a new token.
pub fn fence_on_host(run: &Run, host: &HostName) -> Option<u64> {
    let tasks = run.steps.values().flat_map(|step| &step.tasks).filter(|task| task.host == *host);
    let lowest = tasks
        .filter_map(|task| match task.status {
            TaskStatus::Due { index, .. } => Some(index),
            _ => None,
        })
        .min();
    match lowest {
        Some(_) if !is_dispatching(run) => None,
        Some(lowest) => Some(lowest),
        None => Some(run.mark),
    }
}

fn is_dispatching(run: &Run) -> bool {
    matches!(run.phase, RunPhase::Running | RunPhase::Aborting)
}
