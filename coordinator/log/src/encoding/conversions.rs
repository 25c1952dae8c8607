//! Converts between openraft's types and Baton's formats. When an openraft upgrade changes a type, adapt its conversion
//! and leave `layout.rs` alone.

use std::collections::BTreeMap;
use std::io;

use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse,
    VoteResponse,
};
use openraft::{AsyncRuntime, Membership};

use super::{Encodable, invalid, layout};
use crate::messages::{AppendResponse, CandidateRequest};
use crate::raft::{
    CommittedLeaderId, EntryPayload, LogId, RaftLogEntry, RaftNode, RaftTypes, SnapshotMeta, StoredMembership, Vote,
};
use crate::store::{DiskOrClusterId, StoredSnapshotMetadata};

/// Implements [`Encodable`] for types that owe nothing to openraft.
macro_rules! own_layout {
    ($($type:ty),+) => {$(
        impl Encodable for $type {
            type Layout = Self;

            fn to_layout(&self) -> Self {
                self.to_owned()
            }

            fn from_layout(layout: Self) -> io::Result<Self> {
                Ok(layout)
            }
        }
    )+};
}

own_layout!(bool, u32, (String, u64), DiskOrClusterId);

impl<T: Encodable> Encodable for Option<T> {
    type Layout = Option<T::Layout>;

    fn to_layout(&self) -> Self::Layout {
        self.as_ref().map(T::to_layout)
    }

    fn from_layout(layout: Self::Layout) -> io::Result<Self> {
        layout.map(T::from_layout).transpose()
    }
}

impl<T: Encodable> Encodable for Vec<T> {
    type Layout = Vec<T::Layout>;

    fn to_layout(&self) -> Self::Layout {
        self.iter().map(T::to_layout).collect()
    }

    fn from_layout(layout: Self::Layout) -> io::Result<Self> {
        layout.into_iter().map(T::from_layout).collect()
    }
}

/// [`Encodable::from_layout`], for a field whose type is inferred.
fn read<T: Encodable>(layout: T::Layout) -> io::Result<T> {
    T::from_layout(layout)
}

impl Encodable for LogId {
    type Layout = layout::LogId;

    fn to_layout(&self) -> Self::Layout {
        layout::LogId { term: self.leader_id.term, index: self.index }
    }

    fn from_layout(layout::LogId { term, index }: Self::Layout) -> io::Result<Self> {
        Ok(Self::new(CommittedLeaderId::new(term), index))
    }
}

impl Encodable for Vote {
    type Layout = layout::Vote;

    fn to_layout(&self) -> Self::Layout {
        let candidate = Some(self.leader_id.voted_for);
        layout::Vote { term: self.leader_id.term, candidate, is_committed: self.committed }
    }

    fn from_layout(layout::Vote { term, candidate, is_committed }: Self::Layout) -> io::Result<Self> {
        let candidate = candidate.ok_or_else(|| invalid(format!("the vote of term {term} has no candidate")))?;
        Ok(if is_committed { Self::new_committed(term, candidate) } else { Self::new(term, candidate) })
    }
}

impl Encodable for Membership<u64, RaftNode> {
    type Layout = layout::Membership;

    fn to_layout(&self) -> Self::Layout {
        let nodes = self.nodes().map(|(id, node)| {
            let RaftNode { name, address } = node.clone();
            (*id, layout::Node { name, address })
        });
        layout::Membership { voters: self.get_joint_config().clone(), nodes: nodes.collect() }
    }

    fn from_layout(layout::Membership { voters, nodes }: Self::Layout) -> io::Result<Self> {
        let nodes = nodes.into_iter().map(|(id, layout::Node { name, address })| (id, RaftNode { name, address }));
        Self::new(voters, nodes.collect::<BTreeMap<_, _>>()).map_err(invalid)
    }
}

impl Encodable for RaftLogEntry {
    type Layout = layout::Entry;

    fn to_layout(&self) -> Self::Layout {
        let payload = match &self.payload {
            EntryPayload::Blank => layout::EntryPayload::Blank,
            EntryPayload::Normal(proposal) => layout::EntryPayload::Proposal(proposal.clone()),
            EntryPayload::Membership(membership) => layout::EntryPayload::Membership(membership.to_layout()),
        };
        layout::Entry { id: self.log_id.to_layout(), payload }
    }

    fn from_layout(layout::Entry { id, payload }: Self::Layout) -> io::Result<Self> {
        let payload = match payload {
            layout::EntryPayload::Blank => EntryPayload::Blank,
            layout::EntryPayload::Proposal(proposal) => EntryPayload::Normal(proposal),
            layout::EntryPayload::Membership(membership) => EntryPayload::Membership(read(membership)?),
        };
        Ok(Self { log_id: read(id)?, payload })
    }
}

impl Encodable for SnapshotMeta {
    type Layout = layout::SnapshotHeader;

    fn to_layout(&self) -> Self::Layout {
        layout::SnapshotHeader {
            last: self.last_log_id.to_layout(),
            membership_since: self.last_membership.log_id().to_layout(),
            membership: self.last_membership.membership().to_layout(),
            reserved: String::new(),
        }
    }

    fn from_layout(header: Self::Layout) -> io::Result<Self> {
        let last_membership = StoredMembership::new(read(header.membership_since)?, read(header.membership)?);
        Ok(Self { last_log_id: read(header.last)?, last_membership })
    }
}

impl Encodable for StoredSnapshotMetadata {
    type Layout = layout::StoredSnapshot;

    fn to_layout(&self) -> Self::Layout {
        let Self { generation, ref meta, parts, bytes } = *self;
        layout::StoredSnapshot { generation, header: meta.to_layout(), parts, bytes }
    }

    fn from_layout(layout::StoredSnapshot { generation, header, parts, bytes }: Self::Layout) -> io::Result<Self> {
        Ok(Self { generation, meta: read(header)?, parts, bytes })
    }
}

impl<R: AsyncRuntime> Encodable for SnapshotResponse<RaftTypes<R>> {
    type Layout = layout::SnapshotResponse;

    fn to_layout(&self) -> Self::Layout {
        layout::SnapshotResponse { vote: self.vote.to_layout() }
    }

    fn from_layout(response: Self::Layout) -> io::Result<Self> {
        Ok(Self { vote: read(response.vote)? })
    }
}

impl<R: AsyncRuntime> Encodable for AppendEntriesRequest<RaftTypes<R>> {
    type Layout = layout::AppendRequest;

    fn to_layout(&self) -> Self::Layout {
        layout::AppendRequest {
            vote: self.vote.to_layout(),
            previous: self.prev_log_id.to_layout(),
            entries: self.entries.to_layout(),
            committed: self.leader_commit.to_layout(),
        }
    }

    fn from_layout(request: Self::Layout) -> io::Result<Self> {
        Ok(Self {
            vote: read(request.vote)?,
            prev_log_id: read(request.previous)?,
            entries: read(request.entries)?,
            leader_commit: read(request.committed)?,
        })
    }
}

impl Encodable for AppendResponse {
    type Layout = layout::AppendResponse;

    fn to_layout(&self) -> Self::Layout {
        match self {
            Self::Accepted => layout::AppendResponse::Accepted,
            Self::AcceptedUpTo(last) => layout::AppendResponse::AcceptedUpTo(last.to_layout()),
            Self::Conflict => layout::AppendResponse::Conflict,
            Self::HigherVote(vote) => layout::AppendResponse::HigherVote(vote.to_layout()),
        }
    }

    fn from_layout(response: Self::Layout) -> io::Result<Self> {
        Ok(match response {
            layout::AppendResponse::Accepted => Self::Accepted,
            layout::AppendResponse::AcceptedUpTo(last) => Self::AcceptedUpTo(read(last)?),
            layout::AppendResponse::Conflict => Self::Conflict,
            layout::AppendResponse::HigherVote(vote) => Self::HigherVote(read(vote)?),
        })
    }
}

impl Encodable for CandidateRequest {
    type Layout = layout::VoteRequest;

    fn to_layout(&self) -> Self::Layout {
        let is_transfer = self.is_transfer;
        layout::VoteRequest { vote: self.vote.to_layout(), last: self.last_log_id.to_layout(), is_transfer }
    }

    fn from_layout(layout::VoteRequest { vote, last, is_transfer }: Self::Layout) -> io::Result<Self> {
        Ok(Self { vote: read(vote)?, last_log_id: read(last)?, is_transfer })
    }
}

impl<R: AsyncRuntime> Encodable for VoteResponse<RaftTypes<R>> {
    type Layout = layout::VoteResponse;

    fn to_layout(&self) -> Self::Layout {
        let is_granted = self.vote_granted;
        layout::VoteResponse { vote: self.vote.to_layout(), is_granted, last: self.last_log_id.to_layout() }
    }

    fn from_layout(layout::VoteResponse { vote, is_granted, last }: Self::Layout) -> io::Result<Self> {
        Ok(Self { vote: read(vote)?, vote_granted: is_granted, last_log_id: read(last)? })
    }
}

impl<R: AsyncRuntime> Encodable for TransferLeaderRequest<RaftTypes<R>> {
    type Layout = layout::TransferRequest;

    fn to_layout(&self) -> Self::Layout {
        layout::TransferRequest {
            leader: self.from_leader().to_layout(),
            successor: *self.to_node_id(),
            last: self.last_log_id().map(LogId::to_layout),
        }
    }

    fn from_layout(layout::TransferRequest { leader, successor, last }: Self::Layout) -> io::Result<Self> {
        Ok(Self::new(read(leader)?, successor, read(last)?))
    }
}

impl<R: AsyncRuntime> Encodable for TransferLeaderResponse<RaftTypes<R>> {
    type Layout = layout::TransferResponse;

    fn to_layout(&self) -> Self::Layout {
        layout::TransferResponse::Refused(match self {
            Ok(()) => return layout::TransferResponse::Accepted,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                layout::TransferRefusal::VoteChanged { expected: expected.to_layout(), actual: actual.to_layout() }
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                layout::TransferRefusal::LogNotFlushed { expected: expected.to_layout(), actual: actual.to_layout() }
            }
        })
    }

    fn from_layout(response: Self::Layout) -> io::Result<Self> {
        Ok(match response {
            layout::TransferResponse::Accepted => Ok(()),
            layout::TransferResponse::Refused(layout::TransferRefusal::VoteChanged { expected, actual }) => {
                Err(TransferLeaderError::VoteChanged { expected: read(expected)?, actual: read(actual)? })
            }
            layout::TransferResponse::Refused(layout::TransferRefusal::LogNotFlushed { expected, actual }) => {
                Err(TransferLeaderError::LogNotFlushed { expected: read(expected)?, actual: read(actual)? })
            }
        })
    }
}
