//! The replicated log: all of openraft, and the redb file below it, behind one handle.
//!
//! openraft is used inside this crate only, so that its releases and their differences end here. The crate
//! knows nothing of groups, runs or agents: it replicates bytes, and an [`Application`] interprets them.
//!
//! ```text
//! Log::propose ─▶ openraft ─▶ LogStore (one writer, one fsync a batch) ─▶ redb
//!                    │  ▲
//!     Peers (gRPC) ◀─┘  └─ Receiver (gRPC)
//!                    │
//!                    └─▶ Machine ─▶ Application ─▶ Log::with
//! ```
//!
//! Invariants:
//! - An entry is reported as durable only after the fsync that covers it; votes likewise.
//! - One leader per term, and one term per leadership: the term alone fences.
//! - The log below a snapshot is thrown away only after the snapshot is durable.
//! - A node id belongs to one log file, and is never used again.
//! - Nothing here reads the wall clock. Connectors, storage and the runtime (time, randomness) are
//!   injected. The time that the disk takes is measured, but decides nothing.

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
mod encoding;
mod error;
mod leadership;
mod log;
mod machine;
mod majority;
mod members;
pub mod node_id;
mod options;
mod peer_guard;
mod peers;
mod raft;
mod reads;
mod receiver;
mod status;
mod store;
mod ways;

pub use openraft::AsyncRuntime;
pub use redb::StorageBackend;

pub use crate::application::{Application, AppliedEntry, Frozen};
pub use crate::error::{Error, Failure, ProposeError};
pub use crate::leadership::Leadership;
pub use crate::log::{Log, Proposed};
pub use crate::options::{Options, Storage};
pub use crate::peer_guard::Estranged;
pub use crate::raft::{Node, Tokio};
pub use crate::receiver::{Authorize, RaftServer, Receiver};
pub use crate::status::{Member, MembershipVersion, Role, Status};
pub use crate::store::{Archive, ArchivedProposal, Beginning, SyncTimes, begin_anew, read_archive};
pub use crate::ways::PeerConnector;
