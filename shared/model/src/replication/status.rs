//! The replication status of one host, in the same form for every replication technology.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{database::RecentCrashes, time::TimeSpan};

/// The key under which a built-in action puts a [`ReplicationStatus`] into its result.
pub const STATUS_KEY: &str = "replication";
/// The start of each entry in [`ReplicationStatus::objects`] that names one table.
pub const TABLE_PREFIX: &str = "table ";

/// The replication status that a database server reports about itself.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicationStatus {
    pub role: ReplicationRole,
    /// The server that a standby replicates from. The format of the name depends on the replication technology.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstream: Option<String>,
    /// The standby's replication state. It has no meaning for a primary.
    pub state: ReplicationState,
    /// Why the role or state is unhealthy, with the standard remedy if there is one. No trailing period.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<ReplicationMode>,
    /// The log position of each replication stream, for example one per database. A primary reports what it has
    /// written, and a standby what it has applied. A healthy standby must reach the primary's position within seconds,
    /// even if no further writes happen.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub positions: BTreeMap<String, u64>,
    /// The age of the newest data on a standby. It may keep growing while the primary is down.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag: Option<TimeSpan>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_bytes: Option<u64>,
    /// How long a standby needs to replay what it lacks, at its recent rate. The leader sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replay_time: Option<TimeSpan>,
    /// The database server's own alert threshold for `lag`. A `max_lag` setting in the group file takes precedence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_lag: Option<TimeSpan>,
    /// The objects that this server replicates, such as `table public.orders`. A standby must have all objects of its
    /// primary.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub objects: BTreeSet<String>,
    /// Whether the check that lists `objects` has never succeeded. They are then not compared.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub objects_unknown: bool,
    /// A digest of the column definitions of each table, or of several. Set only if the replication technology does not
    /// carry schema changes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub columns: BTreeMap<String, String>,
    /// Set like `columns`. A standby on which these differ loses no rows, so it can still take over in a failover.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub definitions: Option<TableDefinitions>,
    /// A primary's most recently created or published objects, each with an ID that grows over time.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub newest_objects: BTreeMap<String, u64>,
    /// The primary's highest object ID when a standby's objects were recorded. The standby's copy of an object with a
    /// higher ID is outdated, unless it is in `copied_later`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copied_up_to: Option<u64>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub copied_later: BTreeSet<String>,
    /// Database objects that are not replicated and would be missing after a switchover, such as `table
    /// fdb.public.audit`. Any entry, on the primary or the standby, makes the standby not ready for promotion.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_replicated: Vec<String>,
    /// Warnings about side effects of a switchover or failover that do not block it. Shown in plans and in `baton
    /// status GROUP`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Describes each database that would not work on this host.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub database_problems: Vec<String>,
    /// Why clients cannot use a part of a primary's data, with the remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unusable_data: Option<String>,
    /// The crashes from which a primary has just recovered. The leader sets it, also while the sample fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recent_crashes: Option<RecentCrashes>,
}

/// The column defaults, `NOT NULL` constraints and partitions of a server's replicated tables.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableDefinitions {
    /// Major versions print the same default differently, so their digests cannot be compared.
    pub major_version: i32,
    /// A digest of each table, or of several.
    pub digests: BTreeMap<String, String>,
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
    /// The database server is known not to be running.
    Down,
    #[default]
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicationState {
    Replicating,
    /// The standby receives nothing from the primary. A healthy standby also enters this state when its primary fails.
    Disconnected,
    /// The standby does not apply changes until an operator resumes replication.
    Paused,
    /// The standby cannot apply changes, whether or not the primary is up.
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
