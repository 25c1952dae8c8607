//! A log outside of Raft: reads one that no node uses, and writes one for a cluster that begins
//! anew with what one node knows.
//!
//! No majority has agreed to such a log. It therefore gets a lineage of its own, and refuses every
//! coordinator with another one or with none.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use openraft::storage::RaftLogStorage;
use openraft::{LogIdOptionExt, Membership};

use super::committer::Change;
use super::{LogStore, RandomId, failed};
use crate::error::Error;
use crate::options::Storage;
use crate::raft::{CommittedLeaderId, EntryPayload, LogId, Node, SnapshotMeta, StoredMembership, Tokio, Types, Vote};

type T = Types<Tokio>;

/// The contents of a node's log.
#[derive(Debug, Clone)]
pub struct Archive {
    /// The application's last snapshot.
    pub snapshot: Option<Bytes>,
    /// Every proposal after the snapshot. For the last ones, it is not known here whether a majority had them.
    pub proposals: Vec<ArchivedProposal>,
    /// The highest term that the node has heard of.
    term: u64,
    /// The lineages of this cluster and its predecessors, by which its coordinators can be recognised.
    ids: Vec<RandomId>,
}

/// A proposal, with its place in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchivedProposal {
    /// Its place in the log.
    pub index: u64,
    /// The term it was written in.
    pub term: u64,
    /// What was proposed.
    pub payload: Bytes,
}

/// Reads a log that no node uses. It changes nothing, and closes the file.
pub fn read_archive(storage: Storage) -> Result<Archive, Error> {
    let store = LogStore::open(storage.inline_commit())?;
    let snapshot = store.load_snapshot().map_err(failed)?;
    let after = snapshot.as_ref().map_or(0, |(meta, _)| meta.last_log_id.next_index());
    let entries = store.read(after..u64::MAX, usize::MAX).map_err(failed)?;
    let term_of = |log_id: &LogId| **log_id.committed_leader_id();
    let memory = store.memory();
    let terms = [memory.vote.map(|vote| vote.leader_id.term), memory.last.as_ref().map(term_of)];
    let proposals = entries.into_iter().filter_map(|entry| match entry.payload {
        EntryPayload::Normal(payload) => {
            Some(ArchivedProposal { index: entry.log_id.index, term: term_of(&entry.log_id), payload: payload.0 })
        }
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    });
    Ok(Archive {
        snapshot: snapshot.map(|(_, snapshot)| snapshot),
        proposals: proposals.collect(),
        term: terms.into_iter().flatten().max().unwrap_or(0),
        ids: memory.identity.ids(),
    })
}

/// The beginning of a cluster with one node.
#[derive(Debug, Clone)]
pub struct Beginning {
    /// The cluster's name.
    pub cluster: String,
    /// A new id for the node that begins it.
    pub node_id: u64,
    /// Its name and address.
    pub node: Node,
    /// Index of the last entry that the state shows.
    pub index: u64,
    /// The application's snapshot.
    pub state: Vec<u8>,
    /// The ids of disks and histories that are left behind, from [`crate::Log::ids`] of the former cluster.
    pub left: Vec<String>,
}

/// Writes a new log with this beginning. The log is complete when this returns, and useless before,
/// so write it beside the place where a node looks for it. `before` is the node's former log, if it
/// has one.
pub async fn begin_anew(storage: Storage, beginning: Beginning, before: Option<&Archive>) -> Result<(), Error> {
    let Beginning { cluster, node_id, node, index, state, left: said } = beginning;
    let mut store = LogStore::open(storage.inline_commit())?;
    store.claim(&cluster, node_id, RandomId::new::<Tokio>())?;
    let members =
        Membership::new(vec![BTreeSet::from([node_id])], BTreeMap::from([(node_id, node)])).map_err(failed)?;
    let last = LogId::new(CommittedLeaderId::new(before.map_or(0, |before| before.term) + 1), index);
    let known = before.into_iter().flat_map(|before| before.ids.iter().copied());
    let ids = said.iter().filter_map(|id| id.parse::<RandomId>().ok()).chain(known);
    store.write(Change::Left(ids.collect())).await.map_err(failed)?;
    write(&mut store, Vote::new_committed(last.leader_id.term, node_id), last, members, Bytes::from(state))
        .await
        .map_err(failed)
}

async fn write(
    store: &mut LogStore,
    vote: Vote,
    last: LogId,
    members: Membership<u64, Node>,
    state: Bytes,
) -> io::Result<()> {
    store.set_lineage(RandomId::anew::<Tokio>()).await?;
    RaftLogStorage::<T>::save_vote(store, &vote).await?;
    let last_membership = StoredMembership::new(Some(last), members);
    store.save_snapshot(&SnapshotMeta { last_log_id: Some(last), last_membership }, &state).await?;
    // This looks as if every entry up to there had been applied and purged.
    RaftLogStorage::<T>::save_committed(store, Some(last)).await?;
    RaftLogStorage::<T>::purge(store, last).await?;
    store.close().await
}
