//! In-memory copy of the agent's journal. It holds this host's tasks, and the Raft log indexes and run numbers that are
//! used to reject stale requests from coordinators.
//!
//! A change is written to disk before it is passed to [`JournalContents::apply`], unless it is safe to lose in a crash.

use std::{collections::BTreeMap, sync::Arc};

use baton_model::{
    assignment::{AgentIntervention, RoleAssignment},
    fence::{FencingToken, LeaderTerm},
    ids::{ComponentName, GroupName, RunId, TaskId},
    order::TaskOrder,
    outcome::TaskReport,
    time::Moment,
};
use serde::{Deserialize, Serialize};

/// The full contents of the agent's journal, in memory.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct JournalContents {
    pub leader: AcceptedLeader,
    /// The cluster that this host belongs to, if a leader has announced its id.
    pub cluster: Option<ClusterIdentity>,
    /// The highest Raft log index that this host has seen for each run, in any message. A new task that arrives with a
    /// lower index is rejected as stale.
    pub marks: BTreeMap<RunId, u64>,
    /// For each run, the lowest Raft log index with which a task may start.
    ///
    /// It increases only when a leader announces itself or explicitly raises the run's fencing token. The arrival of a
    /// new task does not increase it, because that would cancel queued tasks of the same run.
    pub raised: BTreeMap<RunId, u64>,
    /// For each group, the lowest run number that is still accepted. All runs with a lower number have finished.
    pub floors: BTreeMap<GroupName, u64>,
    pub tasks: BTreeMap<TaskId, JournaledTaskState>,
    /// This host's role assignments. They are in an `Arc` because the ledger is cloned for each journal commit.
    pub assigned: Arc<StoredRoleAssignments>,
    /// Interventions in progress, by component. An intervention is a stop that the agent performs on its own
    /// initiative.
    pub pending_interventions: BTreeMap<(GroupName, ComponentName), PendingComponentStop>,
    /// Interventions (component stops initiated by the agent) that the coordinators have not yet recorded.
    pub interventions: BTreeMap<u64, AgentIntervention>,
    /// The highest sequence number given to an intervention (a component stop initiated by the agent). Numbers are
    /// never reused.
    pub intervention_last: u64,
    /// When the wait for the first lease renewal began. A restarted agent continues the same wait.
    pub waiting: Option<FirstLeaseRenewalWait>,
}

/// The time at which this host, as primary, began waiting for its first lease renewal. It is stored on disk. Otherwise
/// an agent in a crash loop would begin a new wait each time, and leave its services running without a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstLeaseRenewalWait {
    /// The kernel's boot id. `since_ms` uses a clock that resets at each boot.
    pub machine: String,
    pub since_ms: u64,
}

/// The latest role assignments that a coordinator sent for this host's groups.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct StoredRoleAssignments {
    /// The cluster generation that `index` belongs to. Disaster recovery starts a new generation with a different Raft
    /// log.
    pub generation: u64,
    /// The highest Raft log index seen in a role assignment message. Messages with a lower index are rejected.
    pub index: u64,
    pub list: Vec<RoleAssignment>,
}

/// A component stop that the agent has initiated itself and not yet finished. It is journaled before the stop begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingComponentStop {
    pub at: Moment,
    pub what: String,
}

/// The coordinator leader from which this host accepts task orders.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AcceptedLeader {
    #[serde(rename = "reign")]
    pub term: LeaderTerm,
    /// The coordinator that announced the term. If two coordinators announce the same term, only the first is accepted.
    pub coordinator: String,
}

/// The random id of the coordinator cluster. A host accepts a different id only after disaster recovery, which
/// increments the cluster generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIdentity {
    pub id: String,
    pub generation: u64,
}

/// The state of a task.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "few exist at a time, so boxing is not worth the indirection")]
pub enum JournaledTaskState {
    /// The agent has received the task order but has not started the action.
    Received { order: TaskOrder, received: Moment },
    /// The agent has started the action, so the action may already have taken effect.
    Started { order: TaskOrder, received: Moment, started: Moment },
    /// The task has finished. The coordinator may not know yet.
    Finished { order: TaskOrder, report: TaskReport },
    /// The coordinators have committed the task's outcome. The entry is kept until the whole run has finished, so that
    /// a delayed duplicate request cannot run the task again.
    Forgotten { fence: FencingToken },
}

impl JournaledTaskState {
    pub fn order(&self) -> Option<&TaskOrder> {
        match self {
            JournaledTaskState::Received { order, .. }
            | JournaledTaskState::Started { order, .. }
            | JournaledTaskState::Finished { order, .. } => Some(order),
            JournaledTaskState::Forgotten { .. } => None,
        }
    }
    /// Whether the task has not finished yet.
    pub fn is_open(&self) -> bool {
        matches!(self, JournaledTaskState::Received { .. } | JournaledTaskState::Started { .. })
    }
}

/// A single change to the journal.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "lives for one commit")]
pub enum JournalChange {
    Leader(AcceptedLeader),
    Cluster(ClusterIdentity),
    Mark(RunId, u64),
    Raised(RunId, u64),
    Floor(GroupName, u64),
    Task(TaskId, JournaledTaskState),
    /// Removes the Raft log indexes stored for a run, once the run is known to have finished.
    DropMark(RunId),
    DropTask(TaskId),
    Assignments(Arc<StoredRoleAssignments>),
    PendingIntervention(GroupName, ComponentName, PendingComponentStop),
    /// The agent has finished stopping this component. A separate [`JournalChange::Intervention`] records the result.
    InterventionFinished(GroupName, ComponentName),
    Intervention(AgentIntervention),
    /// Removes the record of an agent-initiated stop, because the coordinators have stored it or the journal has no
    /// room for it.
    DropIntervention(u64),
    Waiting(Option<FirstLeaseRenewalWait>),
}

impl JournalContents {
    pub fn apply(&mut self, change: JournalChange) {
        match change {
            JournalChange::Leader(leader) => {
                assert!(leader.term >= self.leader.term, "the leader term must not decrease");
                self.leader = leader;
            }
            JournalChange::Cluster(cluster) => self.cluster = Some(cluster),
            JournalChange::Mark(run, index) => {
                let mark = self.marks.entry(run).or_default();
                assert!(index >= *mark, "a run's high-water mark must not decrease");
                *mark = index;
            }
            JournalChange::Raised(run, index) => {
                let raised = self.raised.entry(run).or_default();
                assert!(index >= *raised, "a run's fence index must not decrease");
                *raised = index;
            }
            JournalChange::Floor(group, number) => {
                let floor = self.floors.entry(group).or_default();
                assert!(number >= *floor, "a group's low-water mark must not decrease");
                *floor = number;
            }
            JournalChange::Task(task, entry) => {
                self.tasks.insert(task, entry);
            }
            JournalChange::DropMark(run) => {
                self.marks.remove(&run);
                self.raised.remove(&run);
            }
            JournalChange::DropTask(task) => {
                self.tasks.remove(&task);
            }
            JournalChange::Assignments(assigned) => {
                let position = |of: &StoredRoleAssignments| (of.generation, of.index);
                assert!(position(&assigned) >= position(&self.assigned), "the assignment index must not decrease");
                self.assigned = assigned;
            }
            JournalChange::PendingIntervention(group, component, pending_intervention) => {
                self.pending_interventions.insert((group, component), pending_intervention);
            }
            JournalChange::InterventionFinished(group, component) => {
                self.pending_interventions.remove(&(group, component));
            }
            JournalChange::Intervention(intervention) => {
                assert!(intervention.number > self.intervention_last, "intervention numbers must not be reused");
                self.intervention_last = intervention.number;
                self.interventions.insert(intervention.number, intervention);
            }
            JournalChange::DropIntervention(number) => {
                self.interventions.remove(&number);
            }
            JournalChange::Waiting(waiting) => self.waiting = waiting,
        }
    }

    /// The id of the cluster that this host belongs to in this generation, if it is known.
    pub fn cluster_id(&self, generation: u64) -> Option<&str> {
        self.cluster.as_ref().filter(|cluster| cluster.generation == generation).map(|cluster| cluster.id.as_str())
    }
    pub fn high_water_mark(&self, run: &RunId) -> u64 {
        self.marks.get(run).copied().unwrap_or(0)
    }
    pub fn fence_index(&self, run: &RunId) -> u64 {
        self.raised.get(run).copied().unwrap_or(0)
    }
    pub fn low_water_mark(&self, group: &GroupName) -> u64 {
        self.floors.get(group).copied().unwrap_or(0)
    }
    /// Tasks that the coordinator has not acknowledged.
    pub fn unacknowledged(&self) -> impl Iterator<Item = (&TaskId, &JournaledTaskState)> {
        self.tasks.iter().filter(|(_, entry)| !matches!(entry, JournaledTaskState::Forgotten { .. }))
    }
    /// Returns the changes that delete the journal entries of finished runs. Those entries are not needed, because the
    /// run number alone is enough to reject a duplicate task.
    ///
    /// Entries of a run in progress must be kept, because the same task could be sent again with a higher Raft log
    /// index.
    pub fn prunable_entries(&self) -> Vec<JournalChange> {
        let is_finished = |run: &RunId| run.number < self.low_water_mark(&run.group);
        let tasks = self
            .tasks
            .iter()
            .filter(|(task, entry)| matches!(entry, JournaledTaskState::Forgotten { .. }) && is_finished(&task.run));
        let marks = self
            .marks
            .keys()
            .filter(|run| is_finished(run) && !self.unacknowledged().any(|(task, _)| task.run == **run));
        let tasks = tasks.map(|(task, _)| JournalChange::DropTask(task.clone()));
        tasks.chain(marks.map(|run| JournalChange::DropMark(run.clone()))).collect()
    }
}
