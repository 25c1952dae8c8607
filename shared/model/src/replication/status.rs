//! The replication status of one host, in the same form for every replication technology.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::time::TimeSpan;

/// The key under which a built-in action puts a [`ReplicationStatus`] into its result.
pub const STATUS_KEY: &str = "replication";

/// The replication status that a database server reports about itself.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicationStatus {
    pub role: ReplicationRole,
    /// The server that a standby replicates from, as the technology names it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstream: Option<String>,
    /// The standby's replication state. It has no meaning for a primary.
    pub state: ReplicationState,
    /// Why the role or state is unhealthy, with the standard remedy if there is one. No trailing period.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<ReplicationMode>,
    /// The log position of each replication stream, such as a database: written on a primary, applied on a standby. A
    /// healthy standby must reach its primary's position within seconds, even if there are no further writes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub positions: BTreeMap<String, u64>,
    /// The age of the newest data on a standby. It may keep growing while the primary is down.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag: Option<TimeSpan>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_bytes: Option<u64>,
    /// The server's own alert threshold for `lag`. A sample's `max_lag` takes precedence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_lag: Option<TimeSpan>,
    /// The objects that this server replicates, such as `table public.orders`. A standby must have all objects of its
    /// primary.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub objects: BTreeSet<String>,
    /// Database objects that are not replicated and would be missing after a switchover, such as `table
    /// fdb.public.audit`. Any entry, on the primary or the standby, makes the standby not ready for promotion.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_replicated: Vec<String>,
    /// Side effects of a role transfer that do not block it. Shown in plans and `baton status GROUP`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicationRole {
    /// Accepts writes as the source of replication. Two members with this role are a split brain.
    Primary,
    Standby,
    /// The server accepts writes but takes no part in replication, for example a copy that was recovered manually. If
    /// it is the group's recorded primary, this counts as `Primary`.
    Standalone,
    /// The server is certainly not running.
    Down,
    #[default]
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicationState {
    Replicating,
    /// Receives nothing from the primary, as every healthy standby does once its primary has failed.
    Disconnected,
    /// Does not apply changes until an operator resumes it.
    Paused,
    /// Cannot apply changes, whether or not the primary is up.
    Broken,
    #[default]
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicationMode {
    Synchronous,
    Asynchronous,
    Delayed,
}

impl ReplicationRole {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Standby => "standby",
            Self::Standalone => "standalone",
            Self::Down => "down",
            Self::Unknown => "unknown",
        }
    }
}

impl ReplicationState {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Replicating => "replicating",
            Self::Disconnected => "disconnected",
            Self::Paused => "paused",
            Self::Broken => "broken",
            Self::Unknown => "unknown",
        }
    }
}

impl ReplicationMode {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Synchronous => "synchronous",
            Self::Asynchronous => "asynchronous",
            Self::Delayed => "delayed",
        }
    }
}
