//! The single log writer. It commits all queued writes in one redb transaction with one fsync (group commit), then runs
//! their callbacks. This lets 64 clients share an fsync.
//!
//! After a failed commit it stops writing, because the disk contents are unknown after a failed fsync.

use std::io;
use std::sync::{Arc, PoisonError};

use openraft::entry::RaftEntry;
use redb::{ReadableTable, WriteTransaction};
use tokio::sync::mpsc;

use super::identity::DiskOrClusterId;
use super::snapshot::StoredSnapshotMetadata;
use super::{
    COMMITTED, ENTRIES, LINEAGE, METADATA, PURGED, QUEUE_JOBS, REPLACED_IDS, ROLLED_BACK, SNAPSHOT, SNAPSHOT_PARTS,
    SharedLogStoreState, VOTE,
};
use crate::encoding::{decode, encode};
use crate::raft::{LogId, RaftLogEntry, Vote};

/// A queued write to the log store.
pub(super) enum LogStoreChange {
    Vote(Vote),
    Append(Vec<RaftLogEntry>),
    /// Removes the log entries at and after this index.
    Truncate(u64),
    /// Removes the log entries up to and including this log id.
    Purge(LogId),
    SnapshotPart {
        generation: u64,
        part: u32,
        bytes: bytes::Bytes,
    },
    /// Makes this snapshot the current one. It is queued after all of the snapshot's parts are written.
    Snapshot(StoredSnapshotMetadata),
    Lineage(DiskOrClusterId),
    /// Stores the disk ids and history ids (lineages) of the clusters that disaster recovery replaced.
    ReplacedIds(Vec<DiskOrClusterId>),
    /// Marks the log as rolled back: it lacks entries that this node had acknowledged.
    RolledBack,
    /// Stores only the id of the last committed entry, which every job carries.
    Committed,
    /// Closes the file.
    Close,
}

/// Called once, after the change is durable or has failed.
pub(super) type WriteCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

pub(super) struct LogWriteJob {
    pub(super) change: LogStoreChange,
    /// The id of the last committed entry when this job was queued, or `None` if it has not changed. Saving it with
    /// this job is safe, because all entries up to that id were queued earlier.
    pub(super) committed: Option<Option<LogId>>,
    pub(super) done: Option<WriteCallback>,
}

pub(super) struct LogWriter {
    shared: Arc<SharedLogStoreState>,
    /// The id of the last committed entry, if it has changed. It is saved to disk with the next write.
    committed: Option<Option<LogId>>,
    failure: Option<String>,
}

impl LogWriter {
    pub(super) fn new(shared: Arc<SharedLogStoreState>) -> Self {
        Self { shared, committed: None, failure: None }
    }

    /// Commits queued writes in batches until every clone of the store is dropped.
    pub(super) fn run(mut self, mut queue: mpsc::Receiver<LogWriteJob>) {
        let mut jobs = Vec::with_capacity(QUEUE_JOBS);
        while queue.blocking_recv_many(&mut jobs, QUEUE_JOBS) > 0 {
            self.commit(std::mem::take(&mut jobs));
        }
    }

    /// Commits a batch of writes, then runs each job's callback with the result.
    pub(super) fn commit(&mut self, jobs: Vec<LogWriteJob>) {
        let result = match &self.failure {
            Some(failure) => Err(failure.clone()),
            None => self.write(&jobs),
        };
        if let Err(failure) = &result
            && self.failure.is_none()
        {
            tracing::error!(%failure, "Raft log storage failed; stopping this node");
            self.failure = Some(failure.clone());
        }
        for job in jobs {
            if let Some(done) = job.done {
                done(result.clone().map_err(io::Error::other));
            }
        }
    }

    fn write(&mut self, jobs: &[LogWriteJob]) -> Result<(), String> {
        let mut needs_commit = false;
        let mut close = false;
        for job in jobs {
            self.committed = job.committed.or(self.committed);
            match &job.change {
                LogStoreChange::Close => close = true,
                _ => needs_commit = true,
            }
        }
        if needs_commit || (close && self.committed.is_some()) {
            self.shared.syncs.measure(|| self.write_batch(jobs)).map_err(|e| e.to_string())?;
            self.committed = None;
        }
        if close {
            self.shared.database.write().unwrap_or_else(PoisonError::into_inner).take();
            return Ok(());
        }
        Ok(())
    }

    fn write_batch(&self, jobs: &[LogWriteJob]) -> io::Result<()> {
        let mut effect = LogCacheUpdate::default();
        self.shared.with_database(|database| {
            // redb's default durability: the commit returns after the fsync.
            let transaction = database.begin_write()?;
            for job in jobs {
                apply(&transaction, &job.change, &mut effect)?;
            }
            if let Some(committed) = &self.committed {
                transaction.open_table(METADATA)?.insert(COMMITTED, encode(committed).as_slice())?;
            }
            transaction.commit()?;
            Ok(())
        })?;
        let mut cache = self.shared.cache();
        if let Some(end) = effect.durable_end {
            cache.tail.evict(end);
        }
        if let Some(snapshot) = effect.snapshot {
            cache.snapshot = Some(snapshot);
        }
        Ok(())
    }
}

/// Cache updates to apply once a batch is durable.
#[derive(Default)]
struct LogCacheUpdate {
    /// Entries below this index are on disk.
    durable_end: Option<u64>,
    snapshot: Option<StoredSnapshotMetadata>,
}

fn apply(
    transaction: &WriteTransaction,
    change: &LogStoreChange,
    effect: &mut LogCacheUpdate,
) -> Result<(), redb::Error> {
    match change {
        LogStoreChange::Vote(vote) => {
            transaction.open_table(METADATA)?.insert(VOTE, encode(vote).as_slice())?;
        }
        LogStoreChange::Append(entries) => {
            let mut table = transaction.open_table(ENTRIES)?;
            for entry in entries {
                table.insert(entry.index(), encode(entry).as_slice())?;
                effect.durable_end = Some(entry.index() + 1);
            }
        }
        LogStoreChange::Truncate(end) => {
            transaction.open_table(ENTRIES)?.retain_in(*end.., |_, _| false)?;
            // There is no need to lower `durable_end`, the index below which entries count as on disk. No entry is
            // appended until the truncation is durable, so the old value cannot make an unwritten entry look durable.
        }
        LogStoreChange::Purge(log_id) => {
            transaction.open_table(ENTRIES)?.retain_in(..=log_id.index, |_, _| false)?;
            transaction.open_table(METADATA)?.insert(PURGED, encode(log_id).as_slice())?;
        }
        LogStoreChange::SnapshotPart { generation, part, bytes } => {
            transaction.open_table(SNAPSHOT_PARTS)?.insert((*generation, *part), &bytes[..])?;
        }
        LogStoreChange::Snapshot(record) => {
            let mut metadata = transaction.open_table(METADATA)?;
            let mut parts = transaction.open_table(SNAPSHOT_PARTS)?;
            let current: Option<StoredSnapshotMetadata> = match metadata.get(SNAPSHOT)? {
                Some(value) => Some(decode(value.value()).map_err(redb::Error::Io)?),
                None => None,
            };
            // If the leader sent a newer snapshot while this node was building its own, keep the newer one and drop
            // this one.
            let newer = current.as_ref().is_some_and(|c| c.meta.last_log_id > record.meta.last_log_id);
            let retained = if newer { current.map(|c| c.generation) } else { Some(record.generation) };
            // Delete the stored parts of all other snapshots. Keep parts with a higher `generation`, because they
            // belong to a later snapshot that is still being written.
            parts.retain(|(generation, _), _| Some(generation) == retained || generation > record.generation)?;
            if !newer {
                metadata.insert(SNAPSHOT, encode(record).as_slice())?;
                effect.snapshot = Some(record.clone());
            }
        }
        LogStoreChange::Lineage(lineage) => {
            transaction.open_table(METADATA)?.insert(LINEAGE, encode(lineage).as_slice())?;
        }
        LogStoreChange::ReplacedIds(replaced_ids) => {
            transaction.open_table(METADATA)?.insert(REPLACED_IDS, encode(replaced_ids).as_slice())?;
        }
        LogStoreChange::RolledBack => {
            transaction.open_table(METADATA)?.insert(ROLLED_BACK, encode(&true).as_slice())?;
        }
        LogStoreChange::Committed | LogStoreChange::Close => {}
    }
    Ok(())
}
