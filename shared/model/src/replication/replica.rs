//! The database-neutral state that the `replica.*` actions report, from which the coordinators verify a promotion.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The key under which every `replica.*` action puts a [`ReplicaState`] into its result.
pub const REPLICA_KEY: &str = "replica";
/// The key under which `replica.stop_replication` reports how many milliseconds ago the standby last received WAL.
pub const WAL_AGE_KEY: &str = "wal_age_ms";

/// The key under which a promotion that checks its own proof reports the position after which no commit was acknowledged.
pub const DISCARD_PERMIT_KEY: &str = "discard_permit";

/// Stands for the missing standbys in a primary's setting, so that its commits block.
pub const PLACEHOLDER_STANDBY: &str = "baton: no standby";

/// A position in a server's transaction log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Position")]
pub struct ReplicationPosition {
    /// The same on all servers that were copied from one another.
    pub system_id: String,
    /// The position in each log. PostgreSQL has one, named `wal`.
    pub streams: BTreeMap<String, StreamPosition>,
}

/// A position in one log. Positions are ordered by timeline first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StreamPosition {
    /// Increases with each promotion.
    pub timeline: u64,
    /// The offset in the log, such as an LSN in bytes.
    pub offset: u64,
}

impl ReplicationPosition {
    /// The highest timeline of any log.
    pub fn timeline(&self) -> u64 {
        self.streams.values().map(|stream| stream.timeline).max().unwrap_or_default()
    }

    /// Whether a server at this position has everything that a server at `other` has.
    pub fn covers(&self, other: &Self) -> bool {
        let is_covered = |(name, position)| self.streams.get::<String>(name).is_some_and(|own| own >= position);
        self.system_id == other.system_id && other.streams.iter().all(is_covered)
    }

    /// Like [`Self::covers`], on the same timeline. A later one may have left it before `end`.
    pub fn has_reached(&self, end: &Self) -> bool {
        self.timeline() == end.timeline() && self.covers(end)
    }
}

/// The synchronous replication setting of a primary. Standbys are named after their hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Quorum")]
pub struct CommitQuorum {
    /// How many of the standbys confirm each commit. With 0, replication is asynchronous. With more than there are
    /// standbys, commits block.
    pub required_acks: u8,
    /// The standbys that may confirm a commit.
    pub standbys: BTreeSet<String>,
}

/// The state of one database server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReplicaState {
    /// Whether the server is running and accepts writes.
    pub is_primary: bool,
    /// Identifies one start of the server. It changes whenever the server's data could have been replaced by an older
    /// copy. Unset while the server is down.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<String>,
    /// The position that a primary has flushed, or that a standby has replayed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<ReplicationPosition>,
    /// Whether `position` is the end of the server's log, and the server neither writes nor receives more.
    pub is_final: bool,
    /// Whether a standby has received its final position, but has not replayed it yet. Since feature level 9.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_replaying: bool,
    /// Whether a standby is streaming from its upstream, and has not diverged from it.
    pub is_streaming: bool,
    /// Whether a standby replays with a configured delay.
    pub is_delayed: bool,
    /// Whether a standby's replay is paused. It then cannot report a final position.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_paused: bool,
    /// Whether a delayed standby has replayed all that it has, and does not stream. Until then it need not connect.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_starved: bool,
    /// Whether a running server would fail at its next start. Only samples check this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub would_not_start: bool,
    /// The standbys that stream directly from this server.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub downstreams: BTreeSet<String>,
    /// On a primary, the setting that is in effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quorum: Option<CommitQuorum>,
}

impl ReplicaState {
    /// Reads the state from the result of a `replica.*` action.
    pub fn from_result(data: &Value) -> Option<Self> {
        Self::deserialize(data.get(REPLICA_KEY)?).ok()
    }
}
