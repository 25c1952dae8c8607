//! Fencing tokens, which let agents reject stale commands from a former leader.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The fencing token sent with each task. An agent detects a stale task by comparing its token with the highest one
/// seen so far. It never relies on the order in which messages arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FencingToken {
    /// The cluster generation, which only disaster recovery increments. After a recovery, the higher generation makes
    /// agents reject all tasks from the coordinators of the old cluster.
    pub generation: u64,
    /// The Raft term of the sending leader.
    pub term: u64,
    /// The index of the Raft log entry that triggered the task.
    pub index: u64,
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.generation, self.term, self.index)
    }
}

/// The highest leader term an agent has acknowledged: (generation, term), compared in that order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct LeaderTerm {
    pub generation: u64,
    pub term: u64,
}

impl fmt::Display for LeaderTerm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.generation, self.term)
    }
}

impl FencingToken {
    pub fn leader_term(&self) -> LeaderTerm {
        LeaderTerm { generation: self.generation, term: self.term }
    }
}
