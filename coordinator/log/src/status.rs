//! The state of a node, as `baton cluster members` shows it.
//!
//! It is a copy of openraft's metrics, which may be outdated when it is read.

use std::collections::BTreeMap;

use openraft::{AsyncRuntime, RaftMetrics, ServerState};

use crate::raft::{LogId, RaftNode, RaftTypes};

/// A node's current Raft role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftRole {
    /// The node replicates the log, but does not vote.
    Learner,
    /// The node follows a leader, or is waiting for one.
    Follower,
    /// The node is requesting votes in an election.
    Candidate,
    /// The node is the Raft leader.
    Leader,
    /// The node has stopped, on request or because its storage failed.
    Stopped,
}

/// A cluster member as seen by this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftMember {
    /// The member's name and address.
    pub node: RaftNode,
    /// Whether the member counts towards the quorum.
    pub voter: bool,
    /// The last log index replicated to the member. Available only on the leader.
    pub matched: Option<u64>,
}

/// Identifies one version of the Raft membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MembershipVersion(pub(crate) Option<LogId>);

/// The Raft status of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftStatus {
    /// This node's id.
    pub node_id: u64,
    /// The current Raft role.
    pub role: RaftRole,
    /// The error that stopped the node, if any.
    pub failure: Option<String>,
    /// The current term.
    pub term: u64,
    /// The current leader's id, if known.
    pub leader_id: Option<u64>,
    /// Index of the last log entry; 0 if the log is empty.
    pub last_index: u64,
    /// Index of the last entry known to be committed.
    pub committed_index: u64,
    /// Index of the last applied entry.
    pub applied_index: u64,
    /// Index of the last entry that the snapshot covers.
    pub snapshot_index: u64,
    /// Index of the last purged entry.
    pub purged_index: u64,
    /// All voters and learners, by node id.
    pub members: BTreeMap<u64, RaftMember>,
    /// Whether the cluster is in joint consensus: until the change of voters completes, it needs a majority of both the
    /// old and the new set.
    pub is_joint: bool,
    /// The version of the membership in `members`.
    pub membership_version: MembershipVersion,
}

impl RaftStatus {
    pub(crate) fn from_metrics<R: AsyncRuntime>(metrics: &RaftMetrics<RaftTypes<R>>) -> Self {
        let membership = metrics.membership_config.membership();
        let matched = |id: &u64| {
            if *id == metrics.id {
                return metrics.last_log_index;
            }
            let replication = metrics.replication.as_ref()?;
            replication.get(id)?.as_ref().map(|log_id| log_id.index())
        };
        let voters: Vec<u64> = membership.voter_ids().collect();
        let members = membership.nodes().map(|(id, node)| {
            let matched = if metrics.state == ServerState::Leader { matched(id) } else { None };
            (*id, RaftMember { node: node.clone(), voter: voters.contains(id), matched })
        });
        let failure = metrics.running_state.as_ref().err().map(ToString::to_string);
        let role = match metrics.state {
            _ if failure.is_some() => RaftRole::Stopped,
            ServerState::Learner => RaftRole::Learner,
            ServerState::Follower => RaftRole::Follower,
            ServerState::Candidate => RaftRole::Candidate,
            ServerState::Leader => RaftRole::Leader,
            ServerState::Shutdown => RaftRole::Stopped,
        };
        Self {
            node_id: metrics.id,
            role,
            failure,
            term: metrics.current_term,
            leader_id: metrics.current_leader,
            last_index: metrics.last_log_index.unwrap_or(0),
            committed_index: metrics.local_committed.map_or(0, |l| l.index()),
            applied_index: metrics.last_applied.map_or(0, |l| l.index()),
            snapshot_index: metrics.snapshot.map_or(0, |l| l.index()),
            purged_index: metrics.purged.map_or(0, |l| l.index()),
            members: members.collect(),
            is_joint: membership.get_joint_config().len() > 1,
            membership_version: MembershipVersion(*metrics.membership_config.log_id()),
        }
    }
}
