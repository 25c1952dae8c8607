//! Decides how the agent handles a task order, which is a coordinator's request to run a task. The agent may run the
//! task, resend its outcome, reject the request, or check the host's state first.
//!
//! Each decision depends only on the message and the contents of the agent's journal. It returns the changes that must
//! be written to the journal before the decision takes effect.

use std::collections::BTreeMap;

use baton_model::{
    fence::{FencingToken, LeaderTerm},
    ids::{GroupName, HostName, RunId, TaskId},
    order::TaskOrder,
    outcome::{DryRunObservation, Fault, TaskReport},
    time::Moment,
};

use crate::ledger::{AcceptedLeader, ClusterIdentity, JournalChange, JournalContents, JournaledTaskState};

/// Maximum number of tasks whose outcome the coordinators have not acknowledged. Further task orders are rejected.
pub const TASKS_MAX: usize = 4096;
/// Maximum number of journal entries, including acknowledged tasks.
pub const ENTRIES_MAX: usize = 32 * 1024;

/// The agent's decision on a task order received from the coordinator.
#[derive(Debug, Clone, PartialEq)]
pub enum TaskOrderDecision {
    /// The task is new. Write these changes to the journal, accept the request and run the task.
    Run(Vec<JournalChange>),
    /// The task is already running. Write these changes to the journal to record the newer fencing token, then accept
    /// the request again.
    AlreadyRunning(Vec<JournalChange>),
    /// The task was received before the agent restarted and may have taken effect. Check the host's state before
    /// running it again.
    ObserveFirst(Vec<JournalChange>),
    /// The task has finished: resend its outcome.
    RepeatOutcome(TaskReport),
    /// The task order is rejected, and nothing changes.
    Refuse { fault: Fault, seen: FencingToken },
}

/// Whether this agent process is executing a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskExecutionState {
    Absent,
    /// The task is running or queued.
    Running,
    /// The task is running and has been asked to stop.
    Stopping,
}

pub fn admit(
    ledger: &JournalContents,
    from: &str,
    host: &HostName,
    order: &TaskOrder,
    presence: TaskExecutionState,
    now: Moment,
) -> TaskOrderDecision {
    let task = &order.task;
    let LeaderTerm { generation, term } = ledger.leader.term;
    let current = FencingToken { generation, term, index: ledger.high_water_mark(&task.run) };
    let refuse = |code: &str, message: String, remedy: &str| TaskOrderDecision::Refuse {
        fault: Fault::new(code, message, remedy),
        seen: current,
    };
    if task.host != *host {
        return refuse(
            btn::ORDER_FOR_OTHER_HOST,
            format!("task order rejected: task {task} is addressed to host {}, but this host is {host}", task.host),
            "",
        );
    }
    if let Err(fault) = check_leader(ledger, from, order.fence.leader_term()) {
        return TaskOrderDecision::Refuse { fault, seen: current };
    }
    if let Some(entry) = ledger.tasks.get(task) {
        return match entry {
            JournaledTaskState::Finished { report, .. } => TaskOrderDecision::RepeatOutcome(report.clone()),
            JournaledTaskState::Forgotten { .. } => {
                let message = format!(
                    "task order rejected: task {task} has already run and the coordinators have recorded its outcome"
                );
                refuse(btn::TASK_FINISHED, message, "To run it again, retry the step, which creates a new attempt.")
            }
            JournaledTaskState::Received { .. } | JournaledTaskState::Started { .. } => match presence {
                TaskExecutionState::Absent => TaskOrderDecision::ObserveFirst(refresh_fence(ledger, entry, order)),
                TaskExecutionState::Running => TaskOrderDecision::AlreadyRunning(refresh_fence(ledger, entry, order)),
                TaskExecutionState::Stopping => TaskOrderDecision::AlreadyRunning(Vec::new()),
            },
        };
    }
    if let Err(fault) = may_begin(ledger, task, order.fence) {
        return TaskOrderDecision::Refuse { fault, seen: current };
    }
    // Reject a new task whose Raft log index is lower than the highest one seen for its run. The task is obsolete: if
    // the coordinator still needed it, it would resend it with the latest index.
    if order.fence.index < current.index {
        return TaskOrderDecision::Refuse {
            fault: superseded_error(task, order.fence.index, current.index),
            seen: current,
        };
    }
    if ledger.unacknowledged().count() >= TASKS_MAX || ledger.tasks.len() >= ENTRIES_MAX {
        let message = format!("task order rejected: the task journal on {host} is full ({} tasks)", ledger.tasks.len());
        return refuse(btn::JOURNAL_FULL, message, "Check why the coordinators are not acknowledging task outcomes.");
    }
    let mut changes = Vec::new();
    if order.fence.index > ledger.high_water_mark(&task.run) {
        changes.push(JournalChange::Mark(task.run.clone(), order.fence.index));
    }
    // A group has only one run at a time, so the arrival of this task proves that the group's earlier runs have
    // finished. From now on, reject lower run numbers. The journal entries of those earlier runs can then be removed.
    if task.run.number > ledger.low_water_mark(&task.run.group) {
        changes.push(JournalChange::Floor(task.run.group.clone(), task.run.number));
    }
    changes
        .push(JournalChange::Task(task.clone(), JournaledTaskState::Received { order: order.clone(), received: now }));
    TaskOrderDecision::Run(changes)
}

/// Handles a known task that the coordinator has resent with a newer fencing token. Only the token in its journal entry
/// is updated.
fn refresh_fence(ledger: &JournalContents, entry: &JournaledTaskState, order: &TaskOrder) -> Vec<JournalChange> {
    let task = &order.task;
    let mut entry = entry.clone();
    let (JournaledTaskState::Received { order: known, .. } | JournaledTaskState::Started { order: known, .. }) =
        &mut entry
    else {
        return Vec::new();
    };
    // A new leader may resend the task with a lower Raft log index than the one already stored. Keep the higher index.
    let fence = FencingToken { index: order.fence.index.max(known.fence.index), ..order.fence };
    if fence <= known.fence {
        return Vec::new();
    }
    known.fence = fence;
    let mut changes = vec![JournalChange::Task(task.clone(), entry)];
    if order.fence.index > ledger.high_water_mark(&task.run) {
        changes.push(JournalChange::Mark(task.run.clone(), order.fence.index));
    }
    changes
}

fn superseded_error(task: &TaskId, index: u64, mark: u64) -> Fault {
    Fault::new(
        btn::STALE_ORDER,
        format!(
            "stale task order rejected: it was issued at Raft log index {index}, but run {} has advanced to \
         index {mark}",
            task.run
        ),
        "",
    )
}

/// Checks that `from` is the leader that announced this term to this host.
pub(crate) fn check_leader(ledger: &JournalContents, from: &str, leader_term: LeaderTerm) -> Result<(), Fault> {
    let current = &ledger.leader;
    if leader_term < current.term {
        let message = format!(
            "task order from stale leader term {leader_term} rejected: the current leader is {} (term {})",
            current.coordinator, current.term
        );
        return Err(Fault::new(btn::STALE_LEADER, message, ""));
    }
    if leader_term > current.term || current.coordinator.is_empty() {
        let message = format!(
            "task order rejected: leader term {leader_term} has not been announced to this host (last \
             announced term: {})",
            current.term
        );
        return Err(Fault::new(
            btn::UNANNOUNCED_LEADER,
            message,
            "The leader will announce its term and resend the task.",
        ));
    }
    if from != current.coordinator {
        let message =
            format!("task order from {from} rejected: the leader of term {leader_term} is {}", current.coordinator);
        return Err(Fault::new(btn::UNANNOUNCED_LEADER, message, ""));
    }
    Ok(())
}

/// Checks that a task may start. Called when the coordinator's request arrives, and again just before the action takes
/// effect.
pub fn may_begin(ledger: &JournalContents, task: &TaskId, fence: FencingToken) -> Result<(), Fault> {
    let floor = ledger.low_water_mark(&task.run.group);
    if task.run.number < floor {
        let message = format!(
            "task order rejected: run {} has finished (for group {}, this host accepts only run number \
             {floor} or higher)",
            task.run, task.run.group
        );
        return Err(Fault::new(btn::RUN_FINISHED, message, ""));
    }
    let raised = ledger.fence_index(&task.run);
    if fence.index < raised {
        return Err(superseded_error(task, fence.index, raised));
    }
    Ok(())
}

/// Whether this run has an unfinished task on this host whose fencing token has a Raft log index below `index`.
pub fn has_open_task_below(ledger: &JournalContents, run: &RunId, index: u64) -> bool {
    ledger.tasks.iter().any(|(task, entry)| {
        task.run == *run && entry.is_open() && entry.order().is_some_and(|order| order.fence.index < index)
    })
}

/// Whether this task must wait for unfinished tasks of the same run that have an outdated fencing token. This task may
/// be undoing one of them, so they must not run concurrently.
pub fn waits_for_superseded(ledger: &JournalContents, task: &TaskId, fence: FencingToken) -> bool {
    let raised = ledger.fence_index(&task.run);
    fence.index >= raised && has_open_task_below(ledger, &task.run, raised)
}

/// Finds an unfinished task from an earlier run of the same group. Tasks of later runs wait for it, because both may
/// touch the same service.
///
/// A finished run can leave a task behind in two ways: an operator abandoned a rollback, or skipped a step with an
/// unknown outcome.
pub fn open_task_of_earlier_run<'l>(ledger: &'l JournalContents, task: &TaskId) -> Option<&'l TaskId> {
    let is_earlier = |run: &RunId| run.group == task.run.group && run.number < task.run.number;
    ledger.tasks.iter().find(|(other, entry)| entry.is_open() && is_earlier(&other.run)).map(|(other, _)| other)
}

/// Handles a leader announcement. Returns the changes to persist before acknowledging it, or the reason for rejecting
/// it.
pub fn accept_leader(
    ledger: &JournalContents,
    from: &str,
    leader_term: LeaderTerm,
    marks: &[(RunId, u64)],
    floors: &[(GroupName, u64)],
) -> Result<Vec<JournalChange>, Fault> {
    let current = &ledger.leader;
    let has_other_leader =
        leader_term == current.term && !current.coordinator.is_empty() && from != current.coordinator;
    if leader_term < current.term || has_other_leader {
        let message = format!(
            "rejected leader announcement from {from} (term {leader_term}): the current leader is {1} (term {0})",
            current.term, current.coordinator
        );
        return Err(Fault::new(btn::STALE_LEADER, message, ""));
    }
    let mut changes = Vec::new();
    if leader_term > current.term || current.coordinator.is_empty() {
        changes.push(JournalChange::Leader(AcceptedLeader { term: leader_term, coordinator: from.to_owned() }));
    }
    let (marks, floors) = (highest(marks), highest(floors));
    if leader_term.generation > current.term.generation {
        let unknown = unknown_runs(ledger, |run| {
            marks.contains_key(run) || floors.get(&run.group).is_some_and(|floor| run.number <= *floor)
        });
        changes.extend(unknown.into_iter().flat_map(|(run, index)| advance_fence(ledger, run, index)));
    }
    changes.extend(marks.into_iter().flat_map(|(run, index)| advance_fence(ledger, run, index)));
    let floors = floors.into_iter().filter(|(group, number)| *number > ledger.low_water_mark(group));
    changes.extend(floors.map(|(group, number)| JournalChange::Floor(group.clone(), number)));
    Ok(changes)
}

/// Checks that the leader belongs to the same coordinator cluster as this host. Another cluster, such as one that was
/// bootstrapped again, is rejected, because its terms, log indexes and epochs are not comparable with those in the
/// journal.
///
/// If no cluster id is stored for this generation yet, returns the journal change that stores it.
pub fn accept_cluster(
    ledger: &JournalContents,
    from: &str,
    generation: u64,
    id: &str,
) -> Result<Option<JournalChange>, Fault> {
    match ledger.cluster_id(generation) {
        _ if id.is_empty() => Ok(None),
        None => Ok(Some(JournalChange::Cluster(ClusterIdentity { id: id.to_owned(), generation }))),
        Some(known) if known == id => Ok(None),
        Some(known) => {
            let message =
                format!("rejected leader {from}: it belongs to cluster {id}, but this host belongs to cluster {known}");
            Err(Fault::new(btn::STALE_LEADER, message, "Run \"baton status\" for recovery instructions."))
        }
    }
}

/// Finds runs that have unfinished tasks on this host, but that the coordinators no longer know after a disaster
/// recovery.
///
/// Returns one Raft log index per run, which is higher than the index of each of its unfinished tasks. Raising the
/// run's fencing token to that index blocks those tasks.
fn unknown_runs(ledger: &JournalContents, is_known: impl Fn(&RunId) -> bool) -> BTreeMap<&RunId, u64> {
    let mut above = BTreeMap::new();
    for (task, entry) in ledger.tasks.iter().filter(|(task, entry)| entry.is_open() && !is_known(&task.run)) {
        let index = entry.order().map_or(0, |order| order.fence.index + 1);
        let max = above.entry(&task.run).or_insert(index);
        *max = index.max(*max);
    }
    above
}

/// Returns the highest number for each key. A message may repeat a key, and the numbers stored in the journal must
/// never decrease.
fn highest<K: Ord>(named: &[(K, u64)]) -> BTreeMap<&K, u64> {
    let mut highest = BTreeMap::new();
    for (key, number) in named {
        let max = highest.entry(key).or_insert(*number);
        *max = (*max).max(*number);
    }
    highest
}

/// Raises a run's fencing token. The agent acknowledges this only after the run's tasks with an older token have
/// finished.
pub fn raise(
    ledger: &JournalContents,
    from: &str,
    run: &RunId,
    fence: FencingToken,
) -> Result<Vec<JournalChange>, Fault> {
    check_leader(ledger, from, fence.leader_term())?;
    Ok(advance_fence(ledger, run, fence.index))
}

/// Returns the journal changes that raise two values of a run to `index`: the highest Raft log index seen, and the
/// fencing token. Neither value is ever lowered.
fn advance_fence(ledger: &JournalContents, run: &RunId, index: u64) -> Vec<JournalChange> {
    let current = (index > ledger.high_water_mark(run)).then(|| JournalChange::Mark(run.clone(), index));
    let raised = (index > ledger.fence_index(run)).then(|| JournalChange::Raised(run.clone(), index));
    current.into_iter().chain(raised).collect()
}

/// Records that the coordinators have committed the task's outcome. Accepted only from the leader, and only for a
/// finished task.
pub fn forget(ledger: &JournalContents, from: &str, task: &TaskId) -> Vec<JournalChange> {
    match ledger.tasks.get(task) {
        Some(JournaledTaskState::Finished { order, .. }) if from == ledger.leader.coordinator => {
            vec![JournalChange::Task(task.clone(), JournaledTaskState::Forgotten { fence: order.fence })]
        }
        _ => Vec::new(),
    }
}

/// How to handle a task that had started before the agent crashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashRecoveryDecision {
    /// The task took full effect before the crash.
    InPlace,
    /// Perform the task again.
    Act,
    /// The task did not take full effect. It must not be run again, because it has timed out or its fencing token is
    /// outdated.
    NotDone,
    /// The outcome cannot be determined.
    Unknown,
}

/// Decides how to handle a task that was interrupted by an agent crash.
///
/// `repeatable`: the task is safe to rerun if a check of the host shows that it did not take effect.
///
/// `blind`: the task is safe to rerun even if that check is inconclusive.
///
/// `may_act`: the task's fencing token is still valid, and the task has not timed out.
pub fn recover(observation: &DryRunObservation, repeatable: bool, blind: bool, may_act: bool) -> CrashRecoveryDecision {
    match observation {
        DryRunObservation::InPlace { .. } => CrashRecoveryDecision::InPlace,
        DryRunObservation::Differs { .. } if repeatable && may_act => CrashRecoveryDecision::Act,
        DryRunObservation::Differs { .. } if repeatable => CrashRecoveryDecision::NotDone,
        // An inconclusive check permits a rerun only if the runbook declares the command idempotent.
        DryRunObservation::CannotTell { .. } if blind && may_act => CrashRecoveryDecision::Act,
        DryRunObservation::Differs { .. } | DryRunObservation::CannotTell { .. } => CrashRecoveryDecision::Unknown,
    }
}

/// Whether to run a new task, based on the first check of the host's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskStartDecision {
    /// The desired state already exists.
    InPlace,
    Act,
    /// A newer fencing token arrived and cancelled the task while the host's state was being checked.
    Fenced,
    /// The state check failed. The action must not run, because an earlier attempt with an unknown outcome may already
    /// have applied it.
    ObservationFailed,
}

/// Decides whether a new task should run, given its first state check. `repeatable` and `blind` have the same meaning
/// as in [`recover`].
pub fn begin(observation: &DryRunObservation, repeatable: bool, blind: bool, ended: bool) -> TaskStartDecision {
    match observation {
        DryRunObservation::InPlace { .. } => TaskStartDecision::InPlace,
        DryRunObservation::Differs { .. } | DryRunObservation::CannotTell { .. } if ended => TaskStartDecision::Fenced,
        DryRunObservation::CannotTell { .. } if repeatable && !blind => TaskStartDecision::ObservationFailed,
        DryRunObservation::Differs { .. } | DryRunObservation::CannotTell { .. } => TaskStartDecision::Act,
    }
}

#[cfg(test)]
mod tests;
