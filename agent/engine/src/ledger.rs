//! The journal's content in memory: the limits below which no order begins, and the tasks of this host.
//!
//! A change is written to disk first, and then passed to [`Ledger::apply`]. The only exceptions are changes that a crash
//! may take back.

use std::{collections::BTreeMap, sync::Arc};

use baton_model::{
    assignment::{Assignment, Intervention},
    fence::{Fence, LeaderTerm},
    ids::{ComponentName, GroupName, RunId, TaskId},
    order::Order,
    outcome::Report,
    time::Moment,
};
use serde::{Deserialize, Serialize};

/// Everything in the journal.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Ledger {
    pub leader: Leader,
    /// The cluster that this host belongs to, if a leader has announced its id.
    pub cluster: Option<ClusterIdentity>,
    /// For each run, the highest log index that this host has seen, in orders too. An unknown order with a lower index
    /// has arrived late.
    pub marks: BTreeMap<RunId, u64>,
    /// For each run, the log index below which no task may begin. Only a new leader or a raised fence lifts it, so a
    /// later order of the same run does not cancel an earlier one that waits in the queue.
    pub raised: BTreeMap<RunId, u64>,
    /// For each group, a run number: all runs with a lower number have ended.
    pub floors: BTreeMap<GroupName, u64>,
    pub tasks: BTreeMap<TaskId, Entry>,
    /// The assignments of this host. Shared, because the ledger is copied for each commit.
    pub assigned: Arc<Assigned>,
    /// Interventions that have begun and not ended, by component.
    pub pending_interventions: BTreeMap<(GroupName, ComponentName), PendingIntervention>,
    /// Interventions that the coordinators have not yet recorded.
    pub interventions: BTreeMap<u64, Intervention>,
    /// The highest number of an intervention; it is never used again.
    pub intervention_last: u64,
    /// Since when this host has waited for its first lease renewal. An agent that restarts goes on with the same wait.
    pub waiting: Option<Waiting>,
}

/// Since when this host, primary of a group with a lease, has waited for a first renewal. It is kept on disk. Otherwise
/// an agent that crashes again and again would begin a new wait each time, and its services would run on without a
/// lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    /// The kernel's id of this boot. `since_ms` is of a clock that begins anew with each boot.
    pub machine: String,
    pub since_ms: u64,
}

/// The last assignments that a coordinator sent for this host's groups.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Assigned {
    /// The cluster's generation that the index belongs to: a cluster that begins anew has another log.
    pub generation: u64,
    /// The highest index that was seen. An older message is refused.
    pub index: u64,
    pub list: Vec<Assignment>,
}

/// An intervention that has begun. It is on disk before the agent acts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingIntervention {
    pub at: Moment,
    pub what: String,
}

/// The leader whose orders this host obeys.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Leader {
    #[serde(rename = "reign")]
    pub term: LeaderTerm,
    /// The coordinator that announced it: two that claim one leader term are never both obeyed.
    pub coordinator: String,
}

/// A cluster's random id. Only a recovery, which raises the generation, can move a host to a cluster with another id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIdentity {
    pub id: String,
    pub generation: u64,
}

/// The state of a task.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "few at a time; a box would be one more thing to follow")]
pub enum Entry {
    /// Ordered. No effect has begun.
    Received { order: Order, received: Moment },
    /// An effect may have happened.
    Started { order: Order, received: Moment, started: Moment },
    /// The task has ended. The coordinator may not know it yet.
    Finished { order: Order, report: Report },
    /// The outcome is committed. This entry refuses late copies of the order, until the group's floor refuses them.
    Forgotten { fence: Fence },
}

impl Entry {
    pub fn order(&self) -> Option<&Order> {
        match self {
            Entry::Received { order, .. } | Entry::Started { order, .. } | Entry::Finished { order, .. } => Some(order),
            Entry::Forgotten { .. } => None,
        }
    }
    /// Neither finished nor forgotten.
    pub fn is_open(&self) -> bool {
        matches!(self, Entry::Received { .. } | Entry::Started { .. })
    }
}

/// One change of the journal.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "lives for one commit")]
pub enum Change {
    Leader(Leader),
    Cluster(ClusterIdentity),
    Mark(RunId, u64),
    Raised(RunId, u64),
    Floor(GroupName, u64),
    Task(TaskId, Entry),
    /// A mark or a forgotten task that a floor has made superfluous.
    DropMark(RunId),
    DropTask(TaskId),
    Assignments(Arc<Assigned>),
    PendingIntervention(GroupName, ComponentName, PendingIntervention),
    /// The pending intervention has ended. A [`Change::Intervention`] records its result.
    Ended(GroupName, ComponentName),
    Intervention(Intervention),
    /// The coordinators have recorded it, or the journal has no room for it.
    DropIntervention(u64),
    Waiting(Option<Waiting>),
}

impl Ledger {
    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Leader(leader) => {
                assert!(leader.term >= self.leader.term, "a leader term never sinks");
                self.leader = leader;
            }
            Change::Cluster(cluster) => self.cluster = Some(cluster),
            Change::Mark(run, index) => {
                let mark = self.marks.entry(run).or_default();
                assert!(index >= *mark, "a mark never sinks");
                *mark = index;
            }
            Change::Raised(run, index) => {
                let raised = self.raised.entry(run).or_default();
                assert!(index >= *raised, "a raised fence never sinks");
                *raised = index;
            }
            Change::Floor(group, number) => {
                let floor = self.floors.entry(group).or_default();
                assert!(number >= *floor, "a floor never sinks");
                *floor = number;
            }
            Change::Task(task, entry) => {
                self.tasks.insert(task, entry);
            }
            Change::DropMark(run) => {
                self.marks.remove(&run);
                self.raised.remove(&run);
            }
            Change::DropTask(task) => {
                self.tasks.remove(&task);
            }
            Change::Assignments(assigned) => {
                let seen = |of: &Assigned| (of.generation, of.index);
                assert!(seen(&assigned) >= seen(&self.assigned), "an assignment's index never sinks");
                self.assigned = assigned;
            }
            Change::PendingIntervention(group, component, pending_intervention) => {
                self.pending_interventions.insert((group, component), pending_intervention);
            }
            Change::Ended(group, component) => {
                self.pending_interventions.remove(&(group, component));
            }
            Change::Intervention(intervention) => {
                assert!(intervention.number > self.intervention_last, "a deed's number is never used again");
                self.intervention_last = intervention.number;
                self.interventions.insert(intervention.number, intervention);
            }
            Change::DropIntervention(number) => {
                self.interventions.remove(&number);
            }
            Change::Waiting(waiting) => self.waiting = waiting,
        }
    }

    /// The id of the cluster that this host belongs to in this generation, if it is known.
    pub fn cluster_id(&self, generation: u64) -> Option<&str> {
        self.cluster.as_ref().filter(|cluster| cluster.generation == generation).map(|cluster| cluster.id.as_str())
    }
    pub fn mark(&self, run: &RunId) -> u64 {
        self.marks.get(run).copied().unwrap_or(0)
    }
    pub fn raised(&self, run: &RunId) -> u64 {
        self.raised.get(run).copied().unwrap_or(0)
    }
    pub fn floor(&self, group: &GroupName) -> u64 {
        self.floors.get(group).copied().unwrap_or(0)
    }
    /// Tasks that the coordinator has not acknowledged.
    pub fn unforgotten(&self) -> impl Iterator<Item = (&TaskId, &Entry)> {
        self.tasks.iter().filter(|(_, entry)| !matches!(entry, Entry::Forgotten { .. }))
    }
    /// Entries that can be deleted, because a floor refuses their orders anyway. A mark would not be enough: the same
    /// task could be ordered again with a higher index.
    pub fn superfluous(&self) -> Vec<Change> {
        let over = |run: &RunId| run.number < self.floor(&run.group);
        let tasks =
            self.tasks.iter().filter(|(task, entry)| matches!(entry, Entry::Forgotten { .. }) && over(&task.run));
        let marks = self.marks.keys().filter(|run| over(run) && !self.unforgotten().any(|(task, _)| task.run == **run));
        let tasks = tasks.map(|(task, _)| Change::DropTask(task.clone()));
        tasks.chain(marks.map(|run| Change::DropMark(run.clone()))).collect()
    }
}
