//! Raft node options, with the rationale for each default, and the storage location.
//!
//! Some are exposed in the coordinator's configuration file. None is read from the environment or depends on another
//! process.

use std::path::PathBuf;
use std::time::Duration;

use openraft::SnapshotPolicy;

use crate::error::RaftLogError;

/// The configuration of a Raft node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftOptions {
    /// The id for this node if its log is new, from [`crate::node_id::generate`]. An existing log keeps its own.
    pub node_id: u64,
    /// The name in this node's certificate.
    pub name: String,
    /// The cluster name. Peers with a different name are rejected.
    pub cluster: String,
    /// How often a leader sends a heartbeat. Default 100 ms.
    pub heartbeat_ms: u64,
    /// Shortest wait before an election. Default 300 ms: three heartbeats.
    pub election_min_ms: u64,
    /// Maximum election timeout, which is also the duration of the leader lease. Default 500 ms.
    ///
    /// Followers detect a silent leader after this time plus a random delay of up to the same length. In total this
    /// takes about 0.8 s on a LAN. For distant sites, increase this together with `heartbeat_ms` and `election_min_ms`.
    pub election_max_ms: u64,
    /// The number of log entries between two snapshots. Default 10,000.
    pub snapshot_every: u64,
    /// Number of log entries kept after a snapshot, so that a briefly disconnected follower can catch up from the log.
    /// Default 5,000.
    pub keep_entries: u64,
    /// Largest payload of one entry. Default 4 MiB; bounded because every node holds it in memory several times.
    pub payload_bytes_max: usize,
    /// Largest snapshot that is accepted from a leader. Default 1 GiB.
    pub snapshot_bytes_max: u64,
    /// Timeout for an AppendEntries RPC that carries entries. Default 2 s, so that a slow fsync is not mistaken for a
    /// dead peer.
    pub append_deadline_ms: u64,
    /// Timeout for sending a snapshot, in addition to the transfer time on a slow link. Default 60 s.
    pub snapshot_deadline_ms: u64,
    /// Deadline of [`crate::RaftLog::read_index`] and of a leadership transfer. Default 2 s.
    pub read_deadline_ms: u64,
}

impl RaftOptions {
    /// Returns the default options for a node.
    pub fn new(node_id: u64, name: impl Into<String>) -> Self {
        Self {
            node_id,
            name: name.into(),
            cluster: "baton".to_owned(),
            heartbeat_ms: 100,
            election_min_ms: 300,
            election_max_ms: 500,
            snapshot_every: 10_000,
            keep_entries: 5_000,
            payload_bytes_max: 4 * 1024 * 1024,
            snapshot_bytes_max: 1024 * 1024 * 1024,
            append_deadline_ms: 2_000,
            snapshot_deadline_ms: 60_000,
            read_deadline_ms: 2_000,
        }
    }

    pub(crate) fn read_deadline(&self) -> Duration {
        Duration::from_millis(self.read_deadline_ms)
    }

    pub(crate) fn raft_config(&self) -> Result<openraft::Config, RaftLogError> {
        let config = openraft::Config {
            cluster_name: self.cluster.clone(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: self.election_min_ms,
            election_timeout_max: self.election_max_ms,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            max_in_snapshot_log_to_keep: self.keep_entries,
            // Send a snapshot to a lagging follower only when the leader no longer has the entries that the follower
            // needs.
            replication_lag_threshold: self.snapshot_every + self.keep_entries,
            install_snapshot_timeout: self.snapshot_deadline_ms,
            enable_pre_vote: Some(true),
            // A leader that has lost quorum pauses its heartbeats for this long, so that the followers it still reaches
            // can vote for another node. The pause must cover the leader lease, one election timeout and the election
            // itself.
            quorum_loss_probe_interval: Some(self.election_max_ms.saturating_mul(3)),
            // A restarted leader starts as a follower. An immediate campaign, which has no pre-vote, could depose its
            // successor.
            enable_leader_restore: Some(false),
            // Reconnect to a recovered peer within half a second, about as fast as an election.
            backoff: Some("50ms 100ms 200ms ...500ms".to_owned()),
            ..openraft::Config::default()
        };
        config.validate().map_err(|e| RaftLogError::Options(e.to_string()))
    }
}

/// The storage configuration of the Raft log.
pub struct StorageOptions {
    pub(crate) backend: StorageBackend,
    pub(crate) inline_commit: bool,
    pub(crate) tail_bytes_max: usize,
}

pub(crate) enum StorageBackend {
    File(PathBuf),
    Backend(CreateDatabaseFn),
}

/// A function that creates the redb database. It is boxed because redb takes each backend type by value.
pub(crate) type CreateDatabaseFn =
    Box<dyn FnOnce(&redb::Builder) -> Result<redb::Database, redb::DatabaseError> + Send>;

impl StorageOptions {
    /// Default size of the in-memory cache of persisted entries: 64 MiB.
    const TAIL_BYTES_MAX: usize = 64 * 1024 * 1024;

    /// Stores the log in a file, which is created if missing.
    pub fn file(path: impl Into<PathBuf>) -> Self {
        Self { backend: StorageBackend::File(path.into()), inline_commit: false, tail_bytes_max: Self::TAIL_BYTES_MAX }
    }

    /// Uses a custom backend, such as memory or a simulated disk that loses unsynced writes.
    pub fn backend(backend: impl redb::StorageBackend) -> Self {
        Self {
            backend: StorageBackend::Backend(Box::new(move |builder| builder.create_with_backend(backend))),
            inline_commit: false,
            tail_bytes_max: Self::TAIL_BYTES_MAX,
        }
    }

    /// Commits on the caller's task instead of a writer thread. For simulations, where a thread would run outside
    /// simulated time.
    pub fn inline_commit(mut self) -> Self {
        self.inline_commit = true;
        self
    }

    /// Keeps at most about this much of the durable log in memory.
    pub fn tail_bytes_max(mut self, bytes: usize) -> Self {
        self.tail_bytes_max = bytes;
        self
    }
}
