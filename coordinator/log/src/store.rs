//! The durable log: votes, entries and snapshots in one redb file.
//!
//! Entries are readable as soon as they are appended, from an in-memory tail. They are durable when their callback
//! runs: the single writer has then committed their batch with one fsync.
//!
//! All writes, including votes and snapshots, go through one queue and keep their order. No write is reported as
//! durable before its fsync, and the log has no gaps.

mod archive;
mod committer;
mod creation;
mod identity;
mod reader;
mod snapshot;
mod syncs;
mod tail;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{AsyncRuntime, LogIdOptionExt};
use redb::{Database, ReadableDatabase, ReadableTable};
use tokio::sync::{mpsc, oneshot};

pub use self::archive::{
    LoggedProposal, OfflineRaftLog, RecoveredClusterInitialState, read_archive, write_recovery_log,
};
use self::committer::{LogStoreChange, LogWriteJob, LogWriter, WriteCallback};
#[cfg(test)]
pub(crate) use self::creation::temporary_path;
pub(crate) use self::identity::DiskOrClusterId;
use self::identity::LogIdentity;
pub(crate) use self::snapshot::StoredSnapshotMetadata;
use self::syncs::FsyncHistogram;
pub use self::syncs::FsyncLatencyStats;
use self::tail::RecentLogEntryCache;
use crate::encoding::{Encodable, decode, encode};
use crate::error::RaftLogError;
use crate::node_id::{is_generated, member_number};
use crate::options::{StorageBackend, StorageOptions};
use crate::raft::{LogId, RaftLogEntry, RaftTypes, Vote};

const ENTRIES: redb::TableDefinition<'static, u64, &'static [u8]> = redb::TableDefinition::new("entries");
const METADATA: redb::TableDefinition<'static, &'static str, &'static [u8]> = redb::TableDefinition::new("facts");
const SNAPSHOT_PARTS: redb::TableDefinition<'static, (u64, u32), &'static [u8]> =
    redb::TableDefinition::new("snapshot_parts");

const VOTE: &str = "vote";
const PURGED: &str = "purged";
const COMMITTED: &str = "committed";
const SNAPSHOT: &str = "snapshot";
const FORMAT: &str = "format";
const OWNER: &str = "owner";
const DISK: &str = "disk";
const LINEAGE: &str = "lineage";
const ROLLED_BACK: &str = "rolled_back";
const REPLACED_IDS: &str = "left";
/// The metadata key that marks the file as damaged. It is set when redb has repaired a corrupt file by rolling back to
/// an older commit. The store refuses to open a file that has this key.
const DAMAGED: &str = "damaged";

/// Version of the file format.
const FORMAT_VERSION: u32 = 1;

/// The size of redb's page cache. It is small because recently written entries are read from the in-memory log cache
/// instead.
const CACHE_BYTES: usize = 16 * 1024 * 1024;

/// Capacity of the write queue. A full queue makes openraft wait, without blocking the async runtime.
const QUEUE_JOBS: usize = 1024;

/// The log counts as idle if no entry is committed for this long.
const IDLE_TIME: Duration = Duration::from_millis(250);

/// Handle to the redb log store. Clones share state.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<SharedLogStoreState>,
    queue: LogWriteQueue,
}

/// State shared by the writer and the readers.
struct SharedLogStoreState {
    /// The redb database, or `None` once the store is closed.
    database: RwLock<Option<Database>>,
    cache: Mutex<LogCache>,
    syncs: FsyncHistogram,
}

/// In-memory copy of the log's metadata and latest entries.
struct LogCache {
    vote: Option<Vote>,
    purged: Option<LogId>,
    last: Option<LogId>,
    committed: Option<LogId>,
    /// Whether `committed` has changed since it was last queued for writing to disk.
    committed_is_dirty: bool,
    snapshot: Option<StoredSnapshotMetadata>,
    next_generation: u64,
    tail: RecentLogEntryCache,
    identity: LogIdentity,
}

#[derive(Clone)]
enum LogWriteQueue {
    /// Sends writes to the writer thread. The thread exits when the last clone of the store is dropped.
    Thread(mpsc::Sender<LogWriteJob>),
    /// Commits synchronously in the caller's task.
    Inline(Arc<Mutex<LogWriter>>),
}

impl LogStore {
    /// Opens the log, creating it if there is none.
    pub fn open(storage: StorageOptions) -> Result<Self, RaftLogError> {
        let mut builder = redb::Builder::new();
        builder.set_cache_size(CACHE_BYTES);
        let mut database = match storage.backend {
            StorageBackend::File(path) => create_file(&builder, &path)?,
            StorageBackend::Backend(create) => create(&builder).map_err(storage_error)?,
        };
        check_integrity(&mut database)?;
        let cache = load(&database, storage.tail_bytes_max)?;
        let (database, cache) = (RwLock::new(Some(database)), Mutex::new(cache));
        let shared = Arc::new(SharedLogStoreState { database, cache, syncs: FsyncHistogram::default() });
        let committer = LogWriter::new(shared.clone());
        let queue = if storage.inline_commit {
            LogWriteQueue::Inline(Arc::new(Mutex::new(committer)))
        } else {
            let (sender, receiver) = mpsc::channel(QUEUE_JOBS);
            std::thread::Builder::new()
                .name("baton-log".to_owned())
                .spawn(move || committer.run(receiver))
                .map_err(|e| RaftLogError::Storage(format!("cannot start the writer thread: {e}")))?;
            LogWriteQueue::Thread(sender)
        };
        Ok(Self { shared, queue })
    }

    /// Records which node owns this log, and returns that node's id. If the log is new, it stores `proposed` as the
    /// node id and `disk` as the disk id.
    ///
    /// Fails if the log belongs to another member or cluster, because a node must not inherit another node's votes and
    /// acknowledgements.
    pub(crate) fn claim(&self, cluster: &str, proposed: u64, disk: DiskOrClusterId) -> Result<u64, RaftLogError> {
        let is_unused = self.is_empty() && self.cache().vote.is_none();
        let guard = self.shared.database.read().unwrap_or_else(PoisonError::into_inner);
        let database = guard.as_ref().ok_or_else(|| storage_error(closed_error()))?;
        let transaction = database.begin_write().map_err(storage_error)?;
        let node_id;
        let disk = {
            let mut metadata = transaction.open_table(METADATA).map_err(storage_error)?;
            let number = member_number(proposed);
            let is_own = |(name, id): &(String, u64)| name == cluster && member_number(*id) == number;
            node_id = match read_metadata::<(String, u64)>(&metadata, OWNER)? {
                // Keep the stored node id, unless it is an old-style id and the log is still unused. Old-style ids are
                // just the configured member number, so this member's previous disk may have had the same id. In that
                // case a new id is assigned below.
                Some(owner) if is_own(&owner) && (is_generated(owner.1) || !is_unused) => owner.1,
                Some((name, id)) if !is_unused => {
                    return Err(RaftLogError::Storage(format!(
                        "the log belongs to node {} of {name:?}, but this is node {number} of {cluster:?}; \
                         start each node with its original data directory",
                        member_number(id)
                    )));
                }
                _ => {
                    metadata
                        .insert(OWNER, encode(&(cluster.to_owned(), proposed)).as_slice())
                        .map_err(storage_error)?;
                    proposed
                }
            };
            match read_metadata::<DiskOrClusterId>(&metadata, DISK)? {
                Some(known) => known,
                None => {
                    metadata.insert(DISK, encode(&disk).as_slice()).map_err(storage_error)?;
                    disk
                }
            }
        };
        transaction.commit().map_err(storage_error)?;
        self.cache().identity.disk = Some(disk);
        Ok(node_id)
    }

    /// Writes what is queued and closes the file. Every later call fails.
    pub(crate) async fn close(&self) -> io::Result<()> {
        self.write(LogStoreChange::Close).await
    }

    pub(crate) fn sync_times(&self) -> FsyncLatencyStats {
        self.shared.syncs.snapshot()
    }

    pub(crate) fn write_pending_for(&self) -> Duration {
        self.shared.syncs.pending_for()
    }

    /// Stores the id of the last committed entry whenever no other write has done so for a while. A node that restarts
    /// without a quorum can replay its log only up to the stored id. Returns when a write fails.
    pub(crate) async fn save_committed_when_idle<R: AsyncRuntime>(&self) -> io::Result<()> {
        let mut unsaved_before = None;
        loop {
            R::sleep(IDLE_TIME).await;
            let unsaved = {
                let cache = self.cache();
                cache.committed.filter(|_| cache.committed_is_dirty)
            };
            if unsaved.is_some() && unsaved == unsaved_before {
                self.write(LogStoreChange::Committed).await?;
            }
            unsaved_before = unsaved;
        }
    }

    /// Queues a write and waits until it is durable.
    async fn write(&self, change: LogStoreChange) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |result| {
            // The caller may have been cancelled. The write has happened regardless.
            let _ = sender.send(result);
        });
        self.enqueue(change, Some(done)).await?;
        receiver.await.map_err(|_| closed_error())?
    }

    async fn enqueue(&self, change: LogStoreChange, done: Option<WriteCallback>) -> io::Result<()> {
        let job = LogWriteJob { change, committed: self.cache().take_committed_update(), done };
        match &self.queue {
            LogWriteQueue::Thread(sender) => sender.send(job).await.map_err(|_| closed_error()),
            LogWriteQueue::Inline(committer) => {
                committer.lock().unwrap_or_else(PoisonError::into_inner).commit(vec![job]);
                Ok(())
            }
        }
    }

    fn cache(&self) -> MutexGuard<'_, LogCache> {
        self.shared.cache()
    }
}

impl LogCache {
    /// The committed index, if it has changed since the last call.
    fn take_committed_update(&mut self) -> Option<Option<LogId>> {
        std::mem::take(&mut self.committed_is_dirty).then_some(self.committed)
    }
}

impl SharedLogStoreState {
    fn cache(&self) -> MutexGuard<'_, LogCache> {
        self.cache.lock().expect("the log cache lock is not poisoned")
    }

    fn with_database<T>(&self, f: impl FnOnce(&Database) -> Result<T, redb::Error>) -> io::Result<T> {
        let guard = self.database.read().unwrap_or_else(PoisonError::into_inner);
        let database = guard.as_ref().ok_or_else(closed_error)?;
        f(database).map_err(io::Error::other)
    }
}

impl<R: AsyncRuntime> RaftLogStorage<RaftTypes<R>> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<RaftTypes<R>>> {
        let cache = self.cache();
        Ok(LogState { last_purged_log_id: cache.purged, last_log_id: cache.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.write(LogStoreChange::Vote(*vote)).await?;
        self.cache().vote = Some(*vote);
        Ok(())
    }

    /// Records the id of the last committed entry in memory only. It goes to disk with the next write, which avoids an
    /// extra fsync.
    ///
    /// After a crash, the stored id may be slightly out of date, so fewer entries are replayed at startup. This is
    /// safe, because the state machine catches up before any linearizable read.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let mut cache = self.cache();
        cache.committed = committed;
        cache.committed_is_dirty = true;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.cache().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<RaftTypes<R>>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftLogEntry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<RaftLogEntry> = entries.into_iter().collect();
        {
            let mut cache = self.cache();
            if let Some(last) = entries.last() {
                cache.last = Some(last.log_id);
            }
            cache.tail.push(&entries);
        }
        let done = Box::new(move |result| callback.io_completed(result));
        self.enqueue(LogStoreChange::Append(entries), Some(done)).await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let after = {
            let mut cache = self.cache();
            // If the truncation point is at or beyond the end of the log, there is nothing to remove. Return early, so
            // that the last log id does not move forward.
            if last_log_id.next_index() >= cache.last.next_index() {
                return Ok(());
            }
            cache.last = last_log_id.max(cache.purged);
            let after = cache.last.next_index();
            cache.tail.truncate(after);
            after
        };
        // Wait until the truncation is on disk. Otherwise, old entries still in the write queue could be mistaken for
        // the entries that replace them.
        self.write(LogStoreChange::Truncate(after)).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        {
            let mut cache = self.cache();
            if cache.purged >= Some(log_id) {
                return Ok(());
            }
            cache.purged = Some(log_id);
            cache.last = cache.last.max(Some(log_id));
            cache.tail.purge(log_id.index);
        }
        self.enqueue(LogStoreChange::Purge(log_id), None).await
    }
}

/// Verifies the checksum of every database page, because a flipped bit in a log entry would silently make this node
/// diverge. redb verifies checksums by itself only after a crash.
///
/// A failure here means real corruption. redb has already repaired any damage from a power loss when it opened the
/// file.
fn check_integrity(database: &mut Database) -> Result<(), RaftLogError> {
    match database.check_integrity() {
        Ok(true) => {}
        Ok(false) => {
            // redb repaired the file by rolling back to an earlier commit, which lacks acknowledged entries. Mark the
            // file as damaged, so that the next start also refuses it.
            let transaction = database.begin_write().map_err(storage_error)?;
            transaction
                .open_table(METADATA)
                .map_err(storage_error)?
                .insert(DAMAGED, [1_u8].as_slice())
                .map_err(storage_error)?;
            transaction.commit().map_err(storage_error)?;
        }
        Err(error) => return Err(open_error(error)),
    }
    let transaction = database.begin_read().map_err(storage_error)?;
    let marked = match transaction.open_table(METADATA) {
        Ok(metadata) => metadata.get(DAMAGED).map_err(storage_error)?.is_some(),
        Err(redb::TableError::TableDoesNotExist(_)) => false,
        Err(error) => return Err(storage_error(error)),
    };
    if marked { Err(RaftLogError::Corrupt("checksum mismatch in the latest commits".to_owned())) } else { Ok(()) }
}

/// Classifies an error from opening the file as corruption or an external failure.
fn open_error(error: redb::DatabaseError) -> RaftLogError {
    use redb::{DatabaseError, StorageError};
    match &error {
        DatabaseError::Storage(StorageError::Corrupted(detail)) => RaftLogError::Corrupt(detail.clone()),
        DatabaseError::Storage(StorageError::Io(io)) if is_corruption(io) => RaftLogError::Corrupt(io.to_string()),
        _ => storage_error(error),
    }
}

/// Whether the error means that the file is not a database, or is truncated.
fn is_corruption(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

fn create_file(builder: &redb::Builder, path: &Path) -> Result<Database, RaftLogError> {
    creation::create(builder, path).map_err(open_error)?;
    // redb parses its allocator state without verifying checksums, and may panic if that state is corrupt.
    let database = catch_unwind(AssertUnwindSafe(|| builder.create(path)))
        .map_err(|_| RaftLogError::Corrupt("invalid database metadata".to_owned()))?
        .map_err(open_error)?;
    // Sync the directory so that the file's name survives a power loss. Do so for an existing file too: its creator may
    // have been killed before this point.
    let directory = path.parent().filter(|d| !d.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let sync = std::fs::File::open(directory).and_then(|d| d.sync_all());
    sync.map_err(|e| RaftLogError::Storage(format!("cannot sync {}: {e}", directory.display())))?;
    Ok(database)
}

fn load(database: &Database, tail_bytes_max: usize) -> Result<LogCache, RaftLogError> {
    let transaction = database.begin_write().map_err(storage_error)?;
    let mut cache = {
        let mut metadata = transaction.open_table(METADATA).map_err(storage_error)?;
        let entries = transaction.open_table(ENTRIES).map_err(storage_error)?;
        let format: Option<u32> = read_metadata(&metadata, FORMAT)?;
        match format {
            Some(FORMAT_VERSION) => {}
            None => {
                metadata.insert(FORMAT, encode(&FORMAT_VERSION).as_slice()).map_err(storage_error)?;
            }
            Some(other) => {
                return Err(RaftLogError::Storage(format!(
                    "the log has format version {other}, but this binary supports {FORMAT_VERSION}"
                )));
            }
        }
        let purged: Option<LogId> = read_metadata(&metadata, PURGED)?;
        let last: Option<LogId> = match entries.last().map_err(storage_error)? {
            Some((index, value)) => {
                let entry = decode::<RaftLogEntry>(value.value());
                Some(entry.map_err(|e| RaftLogError::Corrupt(format!("entry {}: {e}", index.value())))?.log_id)
            }
            None => None,
        };
        let last = last.max(purged);
        LogCache {
            vote: read_metadata(&metadata, VOTE)?,
            purged,
            last,
            committed: read_metadata::<Option<LogId>>(&metadata, COMMITTED)?.flatten(),
            committed_is_dirty: false,
            snapshot: read_metadata(&metadata, SNAPSHOT)?,
            next_generation: 0,
            tail: RecentLogEntryCache::new(last.next_index(), tail_bytes_max),
            identity: LogIdentity {
                disk: read_metadata(&metadata, DISK)?,
                lineage: read_metadata(&metadata, LINEAGE)?,
                is_rolled_back: read_metadata(&metadata, ROLLED_BACK)?.unwrap_or_default(),
                replaced_ids: read_metadata(&metadata, REPLACED_IDS)?.unwrap_or_default(),
            },
        }
    };
    let mut parts = transaction.open_table(SNAPSHOT_PARTS).map_err(storage_error)?;
    let current = cache.snapshot.as_ref().map(|s| s.generation);
    // Removes the parts of an interrupted snapshot.
    parts.retain(|(generation, _), _| Some(generation) == current).map_err(storage_error)?;
    drop(parts);
    transaction.commit().map_err(storage_error)?;
    cache.next_generation = current.map_or(0, |g| g + 1);
    Ok(cache)
}

fn read_metadata<T: Encodable>(
    metadata: &impl ReadableTable<&'static str, &'static [u8]>,
    name: &str,
) -> Result<Option<T>, RaftLogError> {
    match metadata.get(name).map_err(storage_error)? {
        None => Ok(None),
        Some(value) => decode(value.value()).map(Some).map_err(|e| RaftLogError::Corrupt(format!("{name}: {e}"))),
    }
}

fn storage_error(error: impl std::fmt::Display) -> RaftLogError {
    RaftLogError::Storage(error.to_string())
}

fn closed_error() -> io::Error {
    io::Error::other("the Raft log storage is closed")
}
