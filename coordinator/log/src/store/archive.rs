//! Offline log access for disaster recovery: reads a stopped node's log, and writes a new single-node log from one
//! node's state.
//!
//! No quorum has agreed to the new log, so it gets a new cluster history id (lineage). A node that runs on this log
//! rejects every coordinator that has a different history id or none.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use openraft::storage::RaftLogStorage;
use openraft::{LogIdOptionExt, Membership};

use super::committer::LogStoreChange;
use super::{DiskOrClusterId, LogStore, storage_error};
use crate::error::RaftLogError;
use crate::options::StorageOptions;
use crate::raft::{
    CommittedLeaderId, EntryPayload, LogId, RaftNode, RaftRuntime, RaftTypes, SnapshotMeta, StoredMembership, Vote,
};

type DefaultRaftTypes = RaftTypes<RaftRuntime>;

/// The contents of a stopped node's Raft log, read for disaster recovery.
#[derive(Debug, Clone)]
pub struct OfflineRaftLog {
    /// The application's last snapshot.
    pub snapshot: Option<Bytes>,
    /// Every proposal after the snapshot. The last ones may not have been committed.
    pub proposals: Vec<LoggedProposal>,
    /// The highest term that the node has seen.
    term: u64,
    /// The ids (lineages) of this cluster and of the earlier clusters that it replaced through disaster recovery. They
    /// are used to recognise coordinators of those clusters.
    ids: Vec<DiskOrClusterId>,
}

/// A proposal with its log position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedProposal {
    /// Log index of the entry.
    pub index: u64,
    /// Term in which the entry was written.
    pub term: u64,
    /// The proposed bytes.
    pub payload: Bytes,
}

/// Reads the log of a stopped node without changing it, and closes the file.
pub fn read_archive(storage: StorageOptions) -> Result<OfflineRaftLog, RaftLogError> {
    let store = LogStore::open(storage.inline_commit())?;
    let snapshot = store.load_snapshot().map_err(storage_error)?;
    let after = snapshot.as_ref().map_or(0, |(meta, _)| meta.last_log_id.next_index());
    let entries = store.read(after..u64::MAX, usize::MAX).map_err(storage_error)?;
    let term_of = |log_id: &LogId| **log_id.committed_leader_id();
    let memory = store.cache();
    let terms = [memory.vote.map(|vote| vote.leader_id.term), memory.last.as_ref().map(term_of)];
    let proposals = entries.into_iter().filter_map(|entry| match entry.payload {
        EntryPayload::Normal(payload) => {
            Some(LoggedProposal { index: entry.log_id.index, term: term_of(&entry.log_id), payload: payload.0 })
        }
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    });
    Ok(OfflineRaftLog {
        snapshot: snapshot.map(|(_, snapshot)| snapshot),
        proposals: proposals.collect(),
        term: terms.into_iter().flatten().max().unwrap_or(0),
        ids: memory.identity.ids(),
    })
}

/// The initial state of a single-node cluster created by disaster recovery.
#[derive(Debug, Clone)]
pub struct RecoveredClusterInitialState {
    /// The cluster's name.
    pub cluster: String,
    /// A new id for the cluster's only node.
    pub node_id: u64,
    /// The node's name and address.
    pub node: RaftNode,
    /// Index of the last entry applied to the state.
    pub index: u64,
    /// The application's snapshot.
    pub state: Vec<u8>,
    /// The cluster ids and disk ids of the clusters that the new one replaces, from [`crate::RaftLog::ids`]. The new
    /// cluster uses them to recognise the old coordinators.
    pub replaced_ids: Vec<String>,
}

/// Writes a new single-node Raft log with the initial state in `seed`. The log is unusable until this function returns,
/// so write it to a temporary path. `previous` is the node's old log, if it had one.
pub async fn write_recovery_log(
    storage: StorageOptions,
    seed: RecoveredClusterInitialState,
    previous: Option<&OfflineRaftLog>,
) -> Result<(), RaftLogError> {
    let RecoveredClusterInitialState { cluster, node_id, node, index, state, replaced_ids: given_ids } = seed;
    let mut store = LogStore::open(storage.inline_commit())?;
    store.claim(&cluster, node_id, DiskOrClusterId::new::<RaftRuntime>())?;
    let members =
        Membership::new(vec![BTreeSet::from([node_id])], BTreeMap::from([(node_id, node)])).map_err(storage_error)?;
    let last = LogId::new(CommittedLeaderId::new(previous.map_or(0, |previous| previous.term) + 1), index);
    let known = previous.into_iter().flat_map(|previous| previous.ids.iter().copied());
    let ids = given_ids.iter().filter_map(|id| id.parse::<DiskOrClusterId>().ok()).chain(known);
    store.write(LogStoreChange::ReplacedIds(ids.collect())).await.map_err(storage_error)?;
    write(&mut store, Vote::new_committed(last.leader_id.term, node_id), last, members, Bytes::from(state))
        .await
        .map_err(storage_error)
}

async fn write(
    store: &mut LogStore,
    vote: Vote,
    last: LogId,
    members: Membership<u64, RaftNode>,
    state: Bytes,
) -> io::Result<()> {
    store.set_lineage(DiskOrClusterId::recovery_lineage::<RaftRuntime>()).await?;
    RaftLogStorage::<DefaultRaftTypes>::save_vote(store, &vote).await?;
    let last_membership = StoredMembership::new(Some(last), members);
    store.save_snapshot(&SnapshotMeta { last_log_id: Some(last), last_membership }, &state).await?;
    // Mark every entry up to `last` as committed and purged.
    RaftLogStorage::<DefaultRaftTypes>::save_committed(store, Some(last)).await?;
    RaftLogStorage::<DefaultRaftTypes>::purge(store, last).await?;
    store.close().await
}
