//! Format 1 of the log file and of the messages between coordinators.
//!
//! Postcard writes fields and variants by position. Adding, removing or reordering one therefore makes a new format,
//! which released coordinators cannot read.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::raft::ProposalBytes;

#[derive(Serialize, Deserialize)]
pub(crate) struct LogId {
    pub(super) term: u64,
    pub(super) index: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Vote {
    pub(super) term: u64,
    /// Always set.
    pub(super) candidate: Option<u64>,
    /// Whether a majority has granted the vote.
    pub(super) is_committed: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Node {
    pub(super) name: String,
    pub(super) address: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Membership {
    /// One set, or two during a joint consensus.
    pub(super) voters: Vec<BTreeSet<u64>>,
    /// The voters and the learners.
    pub(super) nodes: BTreeMap<u64, Node>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(super) id: LogId,
    pub(super) payload: EntryPayload,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum EntryPayload {
    Blank,
    Proposal(ProposalBytes),
    Membership(Membership),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotHeader {
    pub(super) last: Option<LogId>,
    /// The entry that set `membership`.
    pub(super) membership_since: Option<LogId>,
    pub(super) membership: Membership,
    /// Written empty, and ignored.
    pub(super) reserved: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredSnapshot {
    pub(super) generation: u64,
    pub(super) header: SnapshotHeader,
    pub(super) parts: u32,
    pub(super) bytes: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotResponse {
    pub(super) vote: Vote,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct AppendRequest {
    pub(super) vote: Vote,
    /// The entry before `entries`.
    pub(super) previous: Option<LogId>,
    pub(super) entries: Vec<Entry>,
    pub(super) committed: Option<LogId>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    Accepted,
    AcceptedUpTo(Option<LogId>),
    /// The follower lacks the request's `previous` entry.
    Conflict,
    HigherVote(Vote),
}

/// Requests a vote or a pre-vote.
#[derive(Serialize, Deserialize)]
pub(crate) struct VoteRequest {
    pub(super) vote: Vote,
    pub(super) last: Option<LogId>,
    /// Whether the leader asked the candidate to take over, so that voters need not wait for the leader's lease.
    pub(super) is_transfer: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteResponse {
    pub(super) vote: Vote,
    pub(super) is_granted: bool,
    pub(super) last: Option<LogId>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct TransferRequest {
    pub(super) leader: Vote,
    pub(super) successor: u64,
    pub(super) last: Option<LogId>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum TransferResponse {
    Accepted,
    Refused(TransferRefusal),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum TransferRefusal {
    VoteChanged { expected: Vote, actual: Vote },
    LogNotFlushed { expected: Option<LogId>, actual: Option<LogId> },
}
