//! Type definitions for openraft.
//!
//! Only [`RaftTypes`] depends on the async runtime, as a type parameter, so that a simulation can use a deterministic
//! one without a cargo feature in production builds.

use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use openraft::AsyncRuntime;
use openraft::vote::RaftLeaderId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The runtime of production builds.
pub type RaftRuntime = openraft_runtime::Tokio;

mod openraft_runtime {
    // openraft deprecates this re-export in favor of a separate crate. It is used anyway, to avoid pinning another
    // dependency.
    #[allow(deprecated)]
    pub type Tokio = openraft::TokioRuntime;
}

/// A coordinator's name and address in the Raft membership.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RaftNode {
    /// The coordinator's name, as it appears in its TLS certificate.
    pub name: String,
    /// The `host:port` address at which peers and clients reach the coordinator.
    pub address: String,
}

impl fmt::Display for RaftNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, self.address)
    }
}

/// The payload of an entry. Cheap to clone: the log, the network and the state machine share one buffer.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ProposalBytes(pub Bytes);

impl fmt::Debug for ProposalBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} bytes)", self.0.len())
    }
}

impl fmt::Display for ProposalBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl Serialize for ProposalBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for ProposalBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ProposalBytesVisitor;
        impl serde::de::Visitor<'_> for ProposalBytesVisitor {
            type Value = ProposalBytes;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_bytes<E>(self, v: &[u8]) -> Result<ProposalBytes, E> {
                Ok(ProposalBytes(Bytes::copy_from_slice(v)))
            }

            fn visit_byte_buf<E>(self, v: Vec<u8>) -> Result<ProposalBytes, E> {
                Ok(ProposalBytes(Bytes::from(v)))
            }
        }
        deserializer.deserialize_bytes(ProposalBytesVisitor)
    }
}

/// The standard Raft leader id, which allows at most one leader per term, so that the term alone is a fencing token.
/// openraft's default allows several leaders per term.
pub type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>;
/// The part of the leader id that a log id stores: the term.
pub type CommittedLeaderId = <LeaderId as RaftLeaderId>::Committed;
/// Identifies a log entry by its term and index.
pub type LogId = openraft::LogId<CommittedLeaderId>;
/// The candidate that this node voted for, and whether a majority granted the vote.
pub type Vote = openraft::impls::Vote<LeaderId>;
pub type Membership = openraft::Membership<u64, RaftNode>;
/// The contents of a log entry: blank, a proposal ([`ProposalBytes`]), or a membership change.
pub type EntryPayload = openraft::EntryPayload<ProposalBytes, Membership>;
pub type RaftLogEntry = openraft::Entry<CommittedLeaderId, EntryPayload>;
/// A Raft membership, with the id of the log entry that set it.
pub type StoredMembership = openraft::StoredMembership<CommittedLeaderId, Membership>;
/// The last log id and the membership that a snapshot covers.
pub type SnapshotMeta = openraft::SnapshotMeta<CommittedLeaderId, Membership>;
/// A snapshot's metadata together with its serialized data.
pub type Snapshot = openraft::Snapshot<CommittedLeaderId, Membership, Bytes>;

/// openraft's type configuration over runtime `R`.
pub struct RaftTypes<R>(PhantomData<fn() -> R>);

impl<R: AsyncRuntime> openraft::RaftTypeConfig for RaftTypes<R> {
    type D = ProposalBytes;
    type R = Vec<u8>;
    type NodeId = u64;
    type Node = RaftNode;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, RaftNode>;
    type Payload = EntryPayload;
    type Entry = RaftLogEntry;
    type AsyncRuntime = R;
    type Responder<T>
        = openraft::impls::OneshotResponder<Self, T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

// openraft requires these traits on the marker type. Deriving them would also require them of `R`.
impl<R> Clone for RaftTypes<R> {
    fn clone(&self) -> Self {
        *self
    }
}
impl<R> Copy for RaftTypes<R> {}
impl<R> fmt::Debug for RaftTypes<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Types")
    }
}
impl<R> Default for RaftTypes<R> {
    fn default() -> Self {
        RaftTypes(PhantomData)
    }
}
impl<R> PartialEq for RaftTypes<R> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
impl<R> Eq for RaftTypes<R> {}
impl<R> PartialOrd for RaftTypes<R> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl<R> Ord for RaftTypes<R> {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}
