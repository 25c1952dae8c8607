//! A simulated SQL Server availability group: each replica's state and its copy of the configuration.
//!
//! There is no single source of truth. A partitioned replica acts on its own stale configuration, and two replicas may
//! both be primary. The Windows failover cluster stores another copy of the configuration. `advance` updates all copies
//! as time passes.

use super::database::{DataMovementSuspension, DatabaseSynchronizationState};
use super::log::{ForkId, Guid};
use super::lsn::Lsn;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AvailabilityGroup {
    pub id: Guid,
    pub name: String,
    pub cluster: AvailabilityGroupClusterType,
    /// The replicas, keyed by instance name.
    pub replicas: BTreeMap<String, AvailabilityReplica>,
    /// The instance that the cluster manager last made primary. The cluster manager is Windows failover clustering
    /// (WSFC), or Pacemaker for a group of cluster type EXTERNAL. `None` if no cluster manager controls the group.
    pub owner: Option<String>,
    /// The copy of the group's configuration that the WSFC cluster stores.
    pub store: AvailabilityGroupConfig,
    /// When the availability group was first found to have no running primary. Used only in a Windows failover cluster
    /// (WSFC).
    pub leaderless_since: Option<i64>,
    pub listener: Option<AvailabilityGroupListener>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AvailabilityGroupListener {
    pub name: String,
    /// The listener's address as `host:port`. The process of the current primary listens on it.
    pub address: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AvailabilityGroupClusterType {
    Wsfc,
    External,
    None,
}

impl AvailabilityGroupClusterType {
    /// Returns the number shown in `sys.availability_groups.cluster_type`. The numbers follow Microsoft's client
    /// library, SQL Server Management Objects (enum `AvailabilityGroupClusterType`). An older Microsoft documentation
    /// page has 1 and 2 swapped.
    pub fn code(self) -> u8 {
        match self {
            AvailabilityGroupClusterType::Wsfc => 0,
            AvailabilityGroupClusterType::None => 1,
            AvailabilityGroupClusterType::External => 2,
        }
    }

    pub fn sql_name(self) -> &'static str {
        match self {
            AvailabilityGroupClusterType::Wsfc => "wsfc",
            AvailabilityGroupClusterType::External => "external",
            AvailabilityGroupClusterType::None => "none",
        }
    }
}

/// The configuration of an availability group. Each change increments its sequence number.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct AvailabilityGroupConfig {
    /// The configuration's sequence number. The high 32 bits count failovers, and the low 32 bits count configuration
    /// changes.
    pub sequence: u64,
    pub members: BTreeMap<String, AvailabilityReplicaConfig>,
    /// The ids of the availability group's databases, keyed by database name.
    pub databases: BTreeMap<String, Guid>,
    pub required_synchronized: i32,
    pub health_check_timeout_ms: i32,
    pub failure_condition_level: i32,
    pub database_failover: bool,
    pub backup_preference: u8,
    /// The (replica, database) pairs for which the `is_failover_ready` column is true.
    pub ready: BTreeSet<(String, String)>,
    /// The (replica, database) pairs for which the `is_database_joined` column is true.
    pub joined: BTreeSet<(String, String)>,
    /// The (replica, database) pairs for which the `is_pending_secondary_suspend` column is true.
    pub pending_suspend: BTreeSet<(String, String)>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AvailabilityReplicaConfig {
    pub id: Guid,
    pub metadata_id: i32,
    pub endpoint: String,
    pub availability: ReplicaAvailabilityMode,
    pub failover: ReplicaFailoverMode,
    pub session_timeout_seconds: i32,
    pub primary_allow: u8,
    pub secondary_allow: u8,
    pub created: i64,
    pub modified: i64,
    pub backup_priority: i32,
    pub routing_url: Option<String>,
    pub seeding_manual: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaAvailabilityMode {
    Asynchronous,
    Synchronous,
    ConfigurationOnly,
}

impl ReplicaAvailabilityMode {
    pub fn code(self) -> u8 {
        match self {
            ReplicaAvailabilityMode::Asynchronous => 0,
            ReplicaAvailabilityMode::Synchronous => 1,
            ReplicaAvailabilityMode::ConfigurationOnly => 4,
        }
    }

    pub fn sql_name(self) -> &'static str {
        match self {
            ReplicaAvailabilityMode::Asynchronous => "ASYNCHRONOUS_COMMIT",
            ReplicaAvailabilityMode::Synchronous => "SYNCHRONOUS_COMMIT",
            ReplicaAvailabilityMode::ConfigurationOnly => "CONFIGURATION_ONLY",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaFailoverMode {
    Automatic,
    Manual,
    External,
}

impl ReplicaFailoverMode {
    pub fn code(self) -> u8 {
        match self {
            ReplicaFailoverMode::Automatic => 0,
            ReplicaFailoverMode::Manual => 1,
            ReplicaFailoverMode::External => 2,
        }
    }

    pub fn sql_name(self) -> &'static str {
        match self {
            ReplicaFailoverMode::Automatic => "AUTOMATIC",
            ReplicaFailoverMode::Manual => "MANUAL",
            ReplicaFailoverMode::External => "EXTERNAL",
        }
    }
}

/// The state of an availability group on one instance.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AvailabilityReplica {
    pub role: ReplicaRole,
    pub operational: ReplicaOperationalState,
    pub change: Option<ReplicaRoleChange>,
    /// This instance's own copy of the availability group configuration, which may be stale.
    pub known: AvailabilityGroupConfig,
    /// The name of the instance that this replica believes to be the primary.
    pub primary: Option<String>,
    /// This replica's sessions with other replicas. A primary has one with every secondary, and a secondary has one
    /// with its primary.
    pub sessions: BTreeMap<String, ReplicaToReplicaConnection>,
    /// On the primary: the last report from each secondary, keyed by instance and database.
    pub reports: BTreeMap<(String, String), SecondaryReplicationProgress>,
    /// Whether this replica was primary when its process exited.
    pub was_primary: bool,
    /// After a start, the replica stays RESOLVING until this time.
    pub starting_until: Option<i64>,
    /// Whether the `OFFLINE` statement was run on this replica. The replica then waits for a statement that sets its
    /// role.
    pub taken_offline: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaRole {
    Resolving,
    Primary,
    Secondary,
}

impl ReplicaRole {
    pub fn code(self) -> u8 {
        match self {
            ReplicaRole::Resolving => 0,
            ReplicaRole::Primary => 1,
            ReplicaRole::Secondary => 2,
        }
    }

    pub fn sql_name(self) -> &'static str {
        match self {
            ReplicaRole::Resolving => "RESOLVING",
            ReplicaRole::Primary => "PRIMARY",
            ReplicaRole::Secondary => "SECONDARY",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaOperationalState {
    PendingFailover,
    Pending,
    Online,
    Offline,
    Failed,
    FailedNoQuorum,
}

impl ReplicaOperationalState {
    pub fn code(self) -> u8 {
        match self {
            ReplicaOperationalState::PendingFailover => 0,
            ReplicaOperationalState::Pending => 1,
            ReplicaOperationalState::Online => 2,
            ReplicaOperationalState::Offline => 3,
            ReplicaOperationalState::Failed => 4,
            ReplicaOperationalState::FailedNoQuorum => 5,
        }
    }

    pub fn sql_name(self) -> &'static str {
        match self {
            ReplicaOperationalState::PendingFailover => "PENDING_FAILOVER",
            ReplicaOperationalState::Pending => "PENDING",
            ReplicaOperationalState::Online => "ONLINE",
            ReplicaOperationalState::Offline => "OFFLINE",
            ReplicaOperationalState::Failed => "FAILED",
            ReplicaOperationalState::FailedNoQuorum => "FAILED_NO_QUORUM",
        }
    }
}

/// A role change in progress.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ReplicaRoleChange {
    /// The replica is being promoted. It reports RESOLVING / PENDING_FAILOVER until the time `until`, and then PRIMARY
    /// / PENDING for `recovering_ms`.
    Promotion { until: i64, recovering_ms: i64, from: Option<String>, forced: bool },
    /// The new primary is recovering its databases. It reports PRIMARY / PENDING until the time `until`.
    Recovery { until: i64 },
    /// The old primary is handing its role over to the replica `to`. It reports RESOLVING in the meantime.
    Handover { to: String },
    /// The replica is being demoted by `SET (ROLE = SECONDARY)`. The demotion completes at the time `until`.
    Demotion { until: i64 },
}

/// A connection between two replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaToReplicaConnection {
    pub connected: bool,
    /// When the other replica stopped responding. `None` if it is responding, or if the connection is already marked as
    /// disconnected.
    pub silent_since: Option<i64>,
    pub error: Option<(i32, String, i64)>,
}

/// A secondary's last report to its primary about one database.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SecondaryReplicationProgress {
    pub movement: DatabaseSynchronizationState,
    pub suspended: Option<DataMovementSuspension>,
    pub state: super::database::DatabaseState,
    pub fork: ForkId,
    pub end: Lsn,
    pub redone: Lsn,
    pub recovery: Lsn,
    pub times: super::database::ReplicationTimestamps,
    /// The LSN and commit time of the last log record that the secondary has written to disk. The time is from the
    /// primary's clock.
    pub last_commit: Option<(Lsn, i64)>,
    pub redo_commit: Option<(Lsn, i64)>,
    /// The size of the primary's send queue at the time of the report.
    pub unsent_kb: i64,
    pub unredone_kb: i64,
}

impl AvailabilityGroupConfig {
    /// The configuration of a new group, with SQL Server's default options.
    pub fn initial() -> AvailabilityGroupConfig {
        AvailabilityGroupConfig {
            sequence: 1 << 32 | 1,
            health_check_timeout_ms: 30_000,
            failure_condition_level: 3,
            backup_preference: 2,
            ..AvailabilityGroupConfig::default()
        }
    }

    pub fn increment_sequence(&mut self) {
        self.sequence += 1;
    }

    pub fn increment_epoch(&mut self) {
        self.sequence = ((self.sequence >> 32) + 1) << 32 | 1;
    }

    pub fn is_ready(&self, instance: &str, database: &str) -> bool {
        self.ready.contains(&(instance.to_owned(), database.to_owned()))
    }

    /// Whether `instance` could take over all databases without data loss.
    pub fn all_ready(&self, instance: &str) -> bool {
        self.databases.keys().all(|database| self.is_ready(instance, database))
    }
}

impl AvailabilityReplica {
    pub fn new(known: AvailabilityGroupConfig) -> AvailabilityReplica {
        AvailabilityReplica {
            role: ReplicaRole::Secondary,
            operational: ReplicaOperationalState::Online,
            change: None,
            known,
            primary: None,
            sessions: BTreeMap::new(),
            reports: BTreeMap::new(),
            was_primary: false,
            starting_until: None,
            taken_offline: false,
        }
    }

    /// Whether the replica's role is PRIMARY.
    pub fn is_primary(&self) -> bool {
        self.role == ReplicaRole::Primary
    }
}
