//! Errors of the Raft log, with one variant per case that callers handle differently.
//!
//! openraft's errors are converted here, so that no other crate depends on them.

use openraft::AsyncRuntime;
use openraft::errors::{ClientWriteError, Fatal, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError};

use crate::raft::{RaftNode, RaftTypes};

/// Failure to open a node or execute a command.
#[derive(Debug, thiserror::Error)]
pub enum RaftLogError {
    /// The Raft options are invalid or contradict each other.
    #[error("invalid Raft log options: {0}")]
    Options(String),
    /// The Raft log file could not be opened, read or written.
    #[error("Raft log storage error: {0}")]
    Storage(String),
    /// The Raft log file is corrupt, so none of its contents can be trusted.
    #[error("the Raft log storage is corrupt: {0}")]
    Corrupt(String),
    /// The application cannot interpret an entry or snapshot. Holds the application's message.
    #[error("{0}")]
    NotUnderstood(String),
    /// [`crate::RaftLog::initialize`] was called on a node that already has a log. Harmless on a retry.
    #[error("this node already belongs to a cluster")]
    AlreadyInitialized,
    /// Membership can only be changed by the leader.
    #[error("not the leader{}", format_leader_hint(.leader))]
    NotLeader {
        /// The current leader, if known.
        leader: Option<RaftNode>,
    },
    /// The membership change was rejected. The string is the reason.
    #[error("the membership change was refused: {0}")]
    Refused(String),
    /// The target node cannot take over leadership now. Nothing was changed.
    #[error("{0}")]
    IneligibleLeader(String),
    /// The deadline passed. The operation may still complete.
    #[error("{0} timed out")]
    Timeout(&'static str),
    /// The node stopped, on request or because its storage failed.
    #[error("the Raft node has stopped: {0}")]
    Stopped(String),
}

/// The reason a node stopped unexpectedly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RaftNodeFailure {
    /// Its storage failed, or the application panicked.
    Broken(String),
    /// openraft's core task panicked.
    Panicked,
    /// The application cannot interpret an entry or snapshot. Holds the application's message.
    NotUnderstood(String),
}

/// Failure of a proposal or a linearizable read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The request had no effect. Retry on the leader, which is `None` during an election.
    #[error("not the leader{}", format_leader_hint(.leader))]
    NotLeader {
        /// The current leader, if known.
        leader: Option<RaftNode>,
    },
    /// This node is the leader but has lost quorum. The request had no effect.
    #[error("no quorum: a majority of the coordinators is unreachable")]
    NoQuorum,
    /// **The outcome is unknown**: the entry may be, or may still become, committed. Deduplicate before repeating.
    #[error("the Raft proposal timed out; the outcome is unknown")]
    Timeout,
    /// **The outcome is unknown**: leadership changed while the entry was being replicated.
    #[error("leadership changed before the entry was committed; the outcome is unknown")]
    LeadershipLost {
        /// The current leader, if known.
        leader: Option<RaftNode>,
    },
    /// The proposed entry exceeds the size limit and was not appended to the Raft log.
    #[error("the Raft log entry is {bytes} bytes, but the limit is {limit}")]
    TooLarge {
        /// The entry's size in bytes.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The node stopped, on request or because its storage failed. The outcome is unknown.
    #[error("the Raft node has stopped: {0}")]
    Stopped(String),
}

impl ProposeError {
    /// Whether the entry may have been, or may still be, committed.
    pub fn outcome_unknown(&self) -> bool {
        match self {
            Self::Timeout | Self::LeadershipLost { .. } | Self::Stopped(_) => true,
            Self::NotLeader { .. } | Self::NoQuorum | Self::TooLarge { .. } => false,
        }
    }

    fn forward<R: AsyncRuntime>(forward: ForwardToLeader<RaftTypes<R>>) -> Self {
        match forward.reason {
            ForwardReason::LeaseExpired => Self::NoQuorum,
            // During a leadership transfer, openraft already reports the successor as the leader. The caller can retry
            // on the successor without waiting: the transfer either completes immediately or fails.
            ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => Self::NotLeader { leader: leader(forward) },
        }
    }

    pub(crate) fn from_write<R: AsyncRuntime>(error: RaftError<RaftTypes<R>, ClientWriteError<RaftTypes<R>>>) -> Self {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(f)) => Self::forward(f),
            RaftError::APIError(ClientWriteError::LogEntryDiscarded(f)) => Self::LeadershipLost { leader: leader(f) },
            RaftError::APIError(other) => Self::Stopped(other.to_string()),
            RaftError::Fatal(fatal) => Self::Stopped(fatal.to_string()),
        }
    }

    pub(crate) fn from_read<R: AsyncRuntime>(
        error: RaftError<RaftTypes<R>, LinearizableReadError<RaftTypes<R>>>,
    ) -> Self {
        match error {
            RaftError::APIError(LinearizableReadError::ForwardToLeader(f)) => Self::forward(f),
            RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => Self::NoQuorum,
            RaftError::Fatal(fatal) => Self::Stopped(fatal.to_string()),
        }
    }
}

impl RaftLogError {
    pub(crate) fn from_change<R: AsyncRuntime>(error: RaftError<RaftTypes<R>, ClientWriteError<RaftTypes<R>>>) -> Self {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(f) | ClientWriteError::LogEntryDiscarded(f)) => {
                Self::NotLeader { leader: leader(f) }
            }
            RaftError::APIError(other) => Self::Refused(other.to_string()),
            RaftError::Fatal(fatal) => Self::from_fatal(fatal),
        }
    }

    pub(crate) fn from_fatal<R: AsyncRuntime>(fatal: Fatal<RaftTypes<R>>) -> Self {
        Self::Stopped(fatal.to_string())
    }
}

fn leader<R: AsyncRuntime>(forward: ForwardToLeader<RaftTypes<R>>) -> Option<RaftNode> {
    forward.leader_node
}

fn format_leader_hint(leader: &Option<RaftNode>) -> String {
    match leader {
        Some(node) => format!("; the current leader is {node}"),
        None => "; there is currently no leader".to_owned(),
    }
}
