//! The replicated log: openraft and its redb storage behind a single handle.
//!
//! Only this crate uses openraft, which isolates the rest from its API changes. The crate knows nothing about groups,
//! runs or agents: it replicates bytes, and an [`RaftApplication`] interprets them.
//!
//! ```text
//! Log::propose ─▶ openraft ─▶ LogStore (one writer, one fsync per batch) ─▶ redb
//! openraft ─▶ RaftClient (gRPC) ─▶ RaftPeerService (gRPC) ─▶ openraft of a peer
//! openraft ─▶ StateMachine ─▶ ReplicatedState ─▶ Log::with
//! ```
//!
//! Invariants:
//! - Entries and votes are reported as durable only after their fsync.
//! - One leader per term, and one term per leadership: the term alone is a fencing token.
//! - Entries covered by a snapshot are purged only after the snapshot is durable.
//! - A node id belongs to one log file and is never reused.
//! - Nothing reads the wall clock. Connectors, storage and the runtime (time, randomness) are injected.
//! - Disk latency is measured but never affects behaviour.

#![warn(missing_docs)]

#[cfg(test)]
mod conformance;
#[cfg(test)]
#[path = "../tests/log/disk.rs"]
mod disk;
#[cfg(test)]
mod durability;
#[cfg(test)]
mod golden;

mod application;
mod commit_updates;
mod dead_leader;
mod encoding;
mod error;
mod leader_contact;
mod leadership;
mod log;
mod machine;
mod quorum_freshness;
mod members;
mod messages;
pub mod node_id;
mod options;
mod peer_guard;
mod peers;
mod raft;
mod reads;
mod receiver;
mod status;
mod store;
mod routes;

pub use openraft::AsyncRuntime;
pub use redb::StorageBackend;

pub use crate::application::{AppliedEntry, DeferredSnapshot, RaftApplication};
pub use crate::error::{ProposeError, RaftLogError, RaftNodeFailure};
pub use crate::leadership::LeadershipState;
pub use crate::log::{CommittedProposal, RaftLog};
pub use crate::options::{RaftOptions, StorageOptions};
pub use crate::peer_guard::PeerQuarantineReason;
pub use crate::raft::{RaftNode, RaftRuntime};
pub use crate::receiver::{AuthorizePeerFn, RaftPeerService, RaftServer};
pub use crate::routes::PeerConnector;
pub use crate::status::{MembershipVersion, RaftMember, RaftRole, RaftStatus};
pub use crate::store::{
    FsyncLatencyStats, LoggedProposal, OfflineRaftLog, RecoveredClusterInitialState, read_archive, write_recovery_log,
};
