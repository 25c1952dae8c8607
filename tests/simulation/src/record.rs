//! Reconstructs the committed log from the entries that each coordinator applies.
//!
//! An entry counts as committed when the first coordinator applies it. All others must then apply the same entry.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use baton_coordinator::state::replica::ApplyObserver;
use baton_engine::{
    apply::LogPosition,
    command::{LogCommand, Proposal, ProposalResult},
    state::{ReplicatedState, TaskStatus},
};
use baton_model::{ids::TaskId, outcome::TaskOutcome};

use crate::{
    invariant::{InvariantViolation, accurate_outcomes, agreement, one_primary, one_run, supersession},
    simulated_hosts::SimulatedHosts,
    trace::SimulationTrace,
};

/// Records the period in which a task may take effect, according to the Raft log.
#[derive(Debug, Clone)]
pub struct TaskAuthorizationPeriod {
    pub due: u64,
    /// The tick after which the task must no longer take effect, and the reason why.
    pub closed: Option<(u64, String)>,
}

pub type OrdersByTask = BTreeMap<TaskId, TaskAuthorizationPeriod>;

/// The history of committed Raft log entries. All clones share the same history.
#[derive(Clone)]
pub struct CommitHistory(Arc<Mutex<RecordedRaftHistory>>);

struct RecordedRaftHistory {
    ground: SimulatedHosts,
    trace: SimulationTrace,
    latest: Arc<ReplicatedState>,
    state_by_node: BTreeMap<String, ReplicatedState>,
    tasks: OrdersByTask,
    chain: agreement::AuditDigestsByIndex,
    primaries: one_primary::PrimariesByEpoch,
    violations: Vec<InvariantViolation>,
    entries: u64,
    last_committer: Option<String>,
    requests: CommittedRequests,
    /// For each disaster recovery, the range of Raft log indexes that it lost.
    lost: Vec<Range<u64>>,
    without_engine: bool,
}

/// The outcome of each operator request, keyed by the request's unique reason text.
pub type CommittedRequests = BTreeMap<String, CommittedRequest>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedRequest {
    index: u64,
    tick: u64,
    pub changed: bool,
    /// Whether a disaster recovery lost this request, because the surviving coordinator or the backup did not have it.
    pub is_lost: bool,
}

/// Adds the Raft log entries that one coordinator applies to the shared commit history.
struct CommitObserver {
    name: String,
    record: CommitHistory,
}

impl CommitHistory {
    pub fn new(ground: SimulatedHosts, trace: SimulationTrace) -> Self {
        Self(Arc::new(Mutex::new(RecordedRaftHistory {
            ground,
            trace,
            latest: Arc::default(),
            state_by_node: BTreeMap::new(),
            tasks: OrdersByTask::new(),
            chain: agreement::AuditDigestsByIndex::new(),
            primaries: one_primary::PrimariesByEpoch::new(),
            violations: Vec::new(),
            entries: 0,
            last_committer: None,
            requests: CommittedRequests::new(),
            lost: Vec::new(),
            without_engine: false,
        })))
    }

    pub fn observer(&self, name: &str) -> Arc<dyn ApplyObserver> {
        Arc::new(CommitObserver { name: name.to_owned(), record: self.clone() })
    }

    fn lock(&self) -> MutexGuard<'_, RecordedRaftHistory> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn latest(&self) -> Arc<ReplicatedState> {
        self.lock().latest.clone()
    }

    pub fn with_tasks<T>(&self, read: impl FnOnce(&OrdersByTask) -> T) -> T {
        read(&self.lock().tasks)
    }

    pub fn take_violation(&self) -> Option<InvariantViolation> {
        let mut history = self.lock();
        (!history.violations.is_empty()).then(|| history.violations.remove(0))
    }

    /// The index of the last entry that each coordinator has applied.
    pub fn applied(&self) -> BTreeMap<String, u64> {
        self.lock().state_by_node.iter().map(|(name, state)| (name.clone(), state.index)).collect()
    }

    /// Checks that the coordinators in `members` ended in the same state.
    pub fn check_end(&self, members: &BTreeSet<String>) -> Option<InvariantViolation> {
        let history = self.lock();
        let all = history.state_by_node.iter().filter(|(name, _)| members.contains(*name));
        agreement::check_end(&all.collect())
    }

    /// Records that a coordinator lost its data and now has this state.
    pub fn reset_node(&self, name: &str, state: ReplicatedState) {
        self.lock().state_by_node.insert(name.to_owned(), state);
    }

    /// Rolls the recorded history back to `state`, which was saved at tick `since`. Later Raft log entries count as
    /// lost, and their indexes may be reused.
    pub fn rewind(&self, state: ReplicatedState, since: u64) {
        let mut requests = self.committed_requests();
        requests.values_mut().for_each(|request| request.is_lost |= request.tick >= since);
        let mut history = self.lock();
        (history.requests, history.latest) = (requests, Arc::new(state));
        history.lost.clear();
        history.chain.clear();
    }

    pub fn disable_engine_invariants(&self) {
        self.lock().without_engine = true;
    }

    pub fn committed_requests(&self) -> CommittedRequests {
        let history = self.lock();
        let mut by_reason = history.requests.clone();
        for request in by_reason.values_mut() {
            request.is_lost |= history.lost.iter().any(|lost| lost.contains(&request.index));
        }
        by_reason
    }

    /// The coordinator that first applied the latest entry. It was the leader, because followers learn of a commit later.
    pub fn last_committer(&self) -> Option<String> {
        self.lock().last_committer.clone()
    }

    pub fn entries(&self) -> u64 {
        self.lock().entries
    }
}

impl ApplyObserver for CommitObserver {
    fn applied(
        &self,
        position: LogPosition,
        proposal: &Proposal,
        before: &ReplicatedState,
        after: &ReplicatedState,
        answer: &ProposalResult,
    ) {
        let mut history = self.record.lock();
        let history = &mut *history;
        history.violations.extend(agreement::check(&mut history.chain, &self.name, after));
        history.state_by_node.insert(self.name.clone(), after.clone());
        if !history.without_engine {
            let found = baton_engine_invariants::check(before, after, proposal).into_iter();
            let found =
                found.map(|found| InvariantViolation::new(&format!("engine: {}", found.invariant), found.message));
            history.violations.extend(found);
        }
        // If a request is committed twice, keep the record with the higher log index. This can happen after a disaster
        // recovery. A coordinator that the recovery removed from the cluster may go on accepting requests for a while,
        // and those count as accepted too.
        let is_newer = history.requests.get(&proposal.author.why).is_none_or(|request| position.index > request.index);
        if !matches!(answer, ProposalResult::Refused { .. }) && is_newer {
            let request = CommittedRequest {
                index: position.index,
                tick: history.ground.tick(),
                changed: *answer != ProposalResult::Already,
                is_lost: false,
            };
            history.requests.insert(proposal.author.why.clone(), request);
        }
        if position.index <= history.latest.index {
            return;
        }
        history.entries += 1;
        history.last_committer = Some(self.name.clone());
        history.violations.extend(one_primary::check(&mut history.primaries, before, after));
        history.violations.extend(one_run::check(after));
        let ended = track_orders(&mut history.tasks, before, after, &proposal.command, history.ground.tick());
        supersession::close_orders(&mut history.tasks, before, after, history.ground.tick());
        for (task, outcome) in ended {
            let due = history.tasks.get(&task).map_or(0, |order| order.due);
            history.violations.extend(accurate_outcomes::check(&task, outcome, due, after, &history.ground));
        }
        let rejection = match answer {
            ProposalResult::Refused { fault } => format!(", refused: {fault}"),
            _ => String::new(),
        };
        history.trace.record(
            &self.name,
            format!(
                "commits {} by {}: {}{rejection}",
                position.index,
                proposal.author.who,
                summarize_command(&proposal.command)
            ),
        );
        for (name, group) in &after.groups {
            if before.groups.get(name).is_some_and(|was| was.epoch != group.epoch) {
                history.trace.record("", format!("== {} is primary of {name} in epoch {}", group.primary, group.epoch));
            }
        }
        for (id, run) in &after.runs {
            let was = before.runs.get(id).map(|run| run.phase.as_str());
            if was != Some(run.phase.as_str()) {
                history.trace.record("", format!("== {id} ({}) is {}", run.plan.runbook, run.phase.as_str()));
            }
        }
        history.latest = Arc::new(after.clone());
    }

    fn restored(&self, state: &ReplicatedState) {
        let mut history = self.record.lock();
        let history = &mut *history;
        history.violations.extend(agreement::check(&mut history.chain, &self.name, state));
        let before = history.state_by_node.insert(self.name.clone(), state.clone());
        if state.begun > history.latest.begun {
            let last_index = before.map_or(0, |before| before.index);
            history.trace.record(&self.name, format!("recovers the cluster from its state at index {last_index}"));
            history.lost.push(last_index + 1..state.begun);
            history.latest = Arc::new(state.clone());
        }
    }
}

/// Returns a short description of a Raft log command for the trace. A run's plan is omitted because it is long.
fn summarize_command(command: &LogCommand) -> String {
    match command {
        LogCommand::StartRun { plan, cause, .. } => {
            format!("start {} of {} (cause {cause:?})", plan.runbook, plan.group)
        }
        LogCommand::StartSiteMove { start } => format!("move {} groups to {}", start.runs.len(), start.to),
        LogCommand::DefineGroup { group, .. } => format!("define {group}"),
        LogCommand::ReportTask { task, report } => {
            format!("report {task}: {} {}", report.outcome.as_str(), report.summary)
        }
        other => {
            let mut text = format!("{other:?}");
            text.truncate(text.floor_char_boundary(160));
            text
        }
    }
}

/// Updates the period in which each task may take effect, after one Raft log entry. Returns the tasks that finished,
/// with their outcomes.
///
/// A task with an unknown outcome might still be running. Its period ends only when its host confirms that it has stored
/// a fencing token and runs no older task. The same holds for a task that an abort or a skip gives up on an unreachable host.
fn track_orders(
    tasks: &mut OrdersByTask,
    before: &ReplicatedState,
    after: &ReplicatedState,
    command: &LogCommand,
    tick: u64,
) -> Vec<(TaskId, TaskOutcome)> {
    let fenced = matches!(command, LogCommand::AcknowledgeFence { .. });
    let is_unreachable = matches!(command, LogCommand::SkipUnreachable { .. });
    let mut all = Vec::new();
    for (id, run) in &after.runs {
        let was = before.runs.get(id);
        if was.is_some_and(|was| was.phase.is_finished() && run.phase.is_finished()) {
            continue;
        }
        for (step, state) in &run.steps {
            for (at, task) in state.tasks.iter().enumerate() {
                let earlier = was.and_then(|was| was.steps.get(step)).and_then(|state| state.tasks.get(at));
                if earlier.is_some_and(|earlier| earlier.status == task.status && earlier.attempt == task.attempt) {
                    continue;
                }
                if matches!(task.status, TaskStatus::Due { .. }) {
                    tasks.entry(run.task_id(step, task)).or_insert(TaskAuthorizationPeriod { due: tick, closed: None });
                }
                if let TaskStatus::Ended { outcome } = task.status {
                    all.push((run.task_id(step, task), outcome));
                }
                let Some(earlier) = earlier.filter(|earlier| earlier.attempt > 0) else { continue };
                let reason = match (&earlier.status, &task.status) {
                    (TaskStatus::Fencing { .. }, TaskStatus::Fencing { .. }) => None,
                    (TaskStatus::Fencing { .. }, _) if is_unreachable => None,
                    (TaskStatus::Due { .. }, _) if is_unreachable && step.0.ends_with("/undo") => None,
                    (TaskStatus::Fencing { .. }, TaskStatus::Ended { outcome: TaskOutcome::Unknown }) if !fenced => {
                        None
                    }
                    (TaskStatus::Fencing { .. }, now) => Some(format!("the fence was acknowledged, and it is {now:?}")),
                    (TaskStatus::Due { .. }, TaskStatus::Ended { outcome }) if *outcome != TaskOutcome::Unknown => {
                        Some(format!("its outcome is committed: {}", outcome.as_str()))
                    }
                    (TaskStatus::Due { .. }, TaskStatus::Skipped { why }) => Some(format!("it was skipped: {why}")),
                    (TaskStatus::Ended { outcome: TaskOutcome::Unknown }, TaskStatus::Ended { outcome }) => {
                        Some(format!("its late outcome is committed: {}", outcome.as_str()))
                    }
                    _ => None,
                };
                let order = tasks.get_mut(&run.task_id(step, earlier));
                if let (Some(reason), Some(order)) = (reason, order) {
                    order.closed.get_or_insert((tick, reason));
                }
            }
        }
    }
    all
}
