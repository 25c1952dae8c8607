//! Messages between coordinators and agents. Once sent, a message may be delayed, reordered, duplicated or lost.
//!
//! Baton's real sessions deliver messages in order. The model guarantees less than that, so it covers every behaviour
//! of a real session.

use baton_model::{
    ids::{GroupName, HostName, RunId, TaskId},
    outcome::TaskOutcome,
};

/// Identifies a coordinator and a term in which it leads, or believes it does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaderIdentity {
    pub coordinator: &'static str,
    pub term: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ModelNetworkMessage {
    /// A message from a coordinator to an agent.
    ToAgent {
        leader: LeaderIdentity,
        host: HostName,
        body: CoordinatorMessage,
    },
    /// An agent's report to the leader that a task finished with this outcome.
    Finished(TaskId, TaskOutcome),
    Declined(TaskId),
    /// An agent acknowledges a new fencing token to the coordinator that sent the token.
    Fenced {
        leader: LeaderIdentity,
        run: RunId,
        host: HostName,
        index: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CoordinatorMessage {
    /// A coordinator announces to an agent that it is the leader. `request` is the session number.
    AnnounceLeader {
        request: u8,
        marks: Vec<(RunId, u64)>,
        floors: Vec<(GroupName, u64)>,
    },
    Execute(TaskId, u64),
    Raise(RunId, u64),
    Forget(TaskId),
}
