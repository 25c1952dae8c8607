//! A snapshot of the state that each replica of an availability group reports. These types are plain data, without
//! connections or clocks.
//!
//! The reports of all instances are needed, because a secondary knows only its own state and a former primary may still
//! report PRIMARY. Values that an instance does not report are `None`. States are read from the `_desc`
//! columns; [`codes`] lists their values and sources.

use std::collections::BTreeMap;

use baton_model::outcome::Fault;
use serde_json::{Value, json};

use super::codes;
use crate::client::SqlServerRow;

/// The role of an availability replica, from the `role` column of `sys.dm_hadr_availability_replica_states`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AvailabilityReplicaRole {
    Resolving,
    Primary,
    Secondary,
}

/// The value of the `operational_state` column of `sys.dm_hadr_availability_replica_states`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaOperationalState {
    PendingFailover,
    Pending,
    Online,
    Offline,
    Failed,
    FailedNoQuorum,
}

/// The cluster manager that controls the group's failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AvailabilityGroupClusterType {
    /// Windows Server Failover Clustering, the only type before SQL Server 2017.
    Wsfc,
    /// The availability group is managed by Pacemaker.
    External,
    /// The availability group has no cluster manager. Microsoft calls this a read-scale group.
    None,
}

/// Whether a replica commits synchronously or asynchronously, from the `availability_mode` column of
/// `sys.availability_replicas`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaAvailabilityMode {
    Asynchronous,
    Synchronous,
    ConfigurationOnly,
}

/// How failover to a replica is triggered, from the `failover_mode` column of `sys.availability_replicas`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaFailoverMode {
    Automatic,
    Manual,
    External,
}

/// Whether a database replica is in sync with the primary, from SQL Server's `synchronization_state` column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DatabaseSynchronizationState {
    NotSynchronizing,
    Synchronizing,
    Synchronized,
    Reverting,
    Initializing,
}

macro_rules! words {
    ($kind:ident in $column:ident { $($variant:ident $word:literal),* $(,)? }) => {
        impl $kind {
            fn read(row: &SqlServerRow) -> Option<Self> {
                match codes::$column.read(row)? { $($word => Some(Self::$variant),)* _ => None }
            }
            /// Returns the name that SQL Server's system views use for this value in their `_desc` columns.
            pub fn description(self) -> &'static str {
                match self { $(Self::$variant => $word,)* }
            }
        }
    };
}

words!(AvailabilityGroupClusterType in CLUSTER_TYPE { Wsfc "WSFC", External "EXTERNAL", None "NONE" });
words!(AvailabilityReplicaRole in ROLE { Resolving "RESOLVING", Primary "PRIMARY", Secondary "SECONDARY" });
words!(ReplicaOperationalState in OPERATIONAL_STATE {
    PendingFailover "PENDING_FAILOVER", Pending "PENDING", Online "ONLINE", Offline "OFFLINE", Failed "FAILED",
    FailedNoQuorum "FAILED_NO_QUORUM",
});
words!(ReplicaAvailabilityMode in AVAILABILITY_MODE {
    Asynchronous "ASYNCHRONOUS_COMMIT", Synchronous "SYNCHRONOUS_COMMIT", ConfigurationOnly "CONFIGURATION_ONLY",
});
words!(ReplicaFailoverMode in FAILOVER_MODE { Automatic "AUTOMATIC", Manual "MANUAL", External "EXTERNAL" });
words!(DatabaseSynchronizationState in SYNCHRONIZATION_STATE {
    NotSynchronizing "NOT SYNCHRONIZING", Synchronizing "SYNCHRONIZING", Synchronized "SYNCHRONIZED",
    Reverting "REVERTING", Initializing "INITIALIZING",
});

/// The state of a database replica as one instance reports it. An instance reports its own databases; the primary also
/// reports the last known state of each secondary's databases.
#[derive(Debug, Clone, PartialEq)]
pub struct DatabaseReplicaState {
    pub database: String,
    pub replica: String,
    pub local: bool,
    pub synchronization: Option<DatabaseSynchronizationState>,
    pub suspended: Option<bool>,
    pub reason: Option<String>,
    pub state: Option<&'static str>,
    pub hardened: Option<u128>,
    pub end_of_log: Option<u128>,
    pub recovery: Option<u128>,
    pub last_commit: Option<String>,
    pub last_commit_lsn: Option<u128>,
    pub send_queue_kb: Option<i64>,
    pub send_rate_kb: Option<i64>,
    pub redo_queue_kb: Option<i64>,
}

impl DatabaseReplicaState {
    pub fn is_suspended(&self) -> bool {
        self.suspended == Some(true)
    }

    /// Whether the database needs repair and will not recover automatically.
    pub fn is_broken(&self) -> bool {
        matches!(self.state, Some("SUSPECT" | "EMERGENCY" | "OFFLINE"))
    }

    /// Whether the database is in RECOVERY_PENDING. After an instance starts, its availability databases stay in this
    /// state until the replica has a role (message 35262). A database with a missing file never leaves it.
    pub fn is_recovery_pending(&self) -> bool {
        self.state == Some("RECOVERY_PENDING")
    }

    /// Formats the state for display: `db1 NOT SYNCHRONIZING, suspended (SUSPEND_FROM_USER)`.
    pub fn describe(&self) -> String {
        let movement = self.synchronization.map_or("in an unknown state", DatabaseSynchronizationState::description);
        let mut text = format!("{} {movement}", self.database);
        if let Some(state) = self.state.filter(|state| *state != "ONLINE") {
            text.push_str(&format!(", {state}"));
        }
        if self.is_suspended() {
            text.push_str(&format!(", suspended ({})", self.reason.as_deref().unwrap_or("no reason given")));
        }
        text
    }
}

/// Whether a database replica has joined the availability group and is ready for failover. The values come from
/// `sys.dm_hadr_database_replica_cluster_states`, which every instance can read.
#[derive(Debug, Clone, PartialEq)]
pub struct DatabaseReplicaClusterState {
    pub database: String,
    pub replica: String,
    pub ready: Option<bool>,
    pub joined: Option<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AvailabilityReplicaModes {
    pub availability: Option<ReplicaAvailabilityMode>,
    pub failover: Option<ReplicaFailoverMode>,
}

/// The state of an availability replica, as its own SQL Server instance reports it.
#[derive(Debug, Clone, PartialEq)]
pub struct AvailabilityReplicaState {
    pub name: String,
    pub cluster: AvailabilityGroupClusterType,
    pub role: AvailabilityReplicaRole,
    pub operation: Option<ReplicaOperationalState>,
    pub connected: Option<bool>,
    pub health: Option<&'static str>,
    /// The replica that this instance considers primary. A former primary may report itself.
    pub primary: Option<String>,
    /// The modes of all replicas, from this instance's catalog.
    pub modes: BTreeMap<String, AvailabilityReplicaModes>,
    /// The group's databases, from this instance's catalog.
    pub databases: Vec<String>,
    /// The number of database replicas whose names are hidden from the login.
    pub hidden_name_count: usize,
    /// The number of synchronized secondaries required to commit; `None` before SQL Server 2017.
    pub required_secondaries: Option<i64>,
    pub copies: Vec<DatabaseReplicaState>,
    pub memberships: Vec<DatabaseReplicaClusterState>,
}

impl AvailabilityReplicaState {
    pub fn local_databases(&self) -> impl Iterator<Item = &DatabaseReplicaState> {
        self.copies.iter().filter(|copy| copy.local)
    }

    pub fn local_database(&self, database: &str) -> Option<&DatabaseReplicaState> {
        self.local_databases().find(|copy| same_name(&copy.database, database))
    }

    /// Returns the availability group's databases that have not been joined on this replica. Returns none if some
    /// database names are hidden from the login.
    pub fn unjoined(&self) -> impl Iterator<Item = &str> {
        self.databases
            .iter()
            .map(String::as_str)
            .filter(|name| self.hidden_name_count == 0 && self.local_database(name).is_none())
    }

    /// The databases that only a restore brings back. RECOVERY_PENDING is normal while no primary is connected.
    pub fn lost(&self) -> impl Iterator<Item = &str> {
        let is_lost = |copy: &&DatabaseReplicaState| {
            copy.is_broken()
                || (copy.is_recovery_pending() && self.connected == Some(true))
                || self.membership(&self.name, &copy.database).is_some_and(|own| own.joined == Some(false))
        };
        self.unjoined().chain(self.local_databases().filter(is_lost).map(|copy| copy.database.as_str()))
    }

    /// Returns this instance's view of a database on the named replica.
    pub fn database_on(&self, replica: &str, database: &str) -> Option<&DatabaseReplicaState> {
        self.copies.iter().find(|copy| same_name(&copy.replica, replica) && same_name(&copy.database, database))
    }

    pub fn membership(&self, replica: &str, database: &str) -> Option<&DatabaseReplicaClusterState> {
        self.memberships.iter().find(|one| same_name(&one.replica, replica) && same_name(&one.database, database))
    }

    pub fn mode(&self, replica: &str) -> Option<AvailabilityReplicaModes> {
        self.modes.iter().find(|(name, _)| same_name(name, replica)).map(|(_, mode)| *mode)
    }

    /// Formats the role for display: `SECONDARY, ONLINE`.
    pub fn describe_role(&self) -> String {
        match self.operation {
            Some(operation) => format!("{}, {}", self.role.description(), operation.description()),
            None => self.role.description().to_owned(),
        }
    }
}

/// The result of asking one SQL Server instance for the state of its availability replica.
#[derive(Debug, Clone, PartialEq)]
pub enum ReplicaStateQueryResult {
    Reported(Box<AvailabilityReplicaState>),
    /// The instance responds, but has no such group or the login cannot see it.
    Absent,
    Unreachable(Fault),
}

/// The state of all instances in an availability group. The first instance is the one that the action targets.
#[derive(Debug, Clone, PartialEq)]
pub struct AvailabilityGroupState {
    pub group: String,
    /// The report of each instance, paired with the instance name from its connection settings.
    pub reports: Vec<(String, ReplicaStateQueryResult)>,
}

impl AvailabilityGroupState {
    pub fn reporting_replicas(&self) -> impl Iterator<Item = &AvailabilityReplicaState> {
        self.reports.iter().filter_map(|(_, report)| match report {
            ReplicaStateQueryResult::Reported(replica) => Some(replica.as_ref()),
            ReplicaStateQueryResult::Absent | ReplicaStateQueryResult::Unreachable(_) => None,
        })
    }

    pub fn primaries(&self) -> Vec<&AvailabilityReplicaState> {
        self.reporting_replicas().filter(|replica| replica.role == AvailabilityReplicaRole::Primary).collect()
    }

    /// The replica that reports PRIMARY, if there is exactly one.
    pub fn primary(&self) -> Option<&AvailabilityReplicaState> {
        match self.primaries().as_slice() {
            [one] => Some(one),
            _ => None,
        }
    }

    pub fn replica(&self, name: &str) -> Option<&AvailabilityReplicaState> {
        self.reporting_replicas().find(|replica| same_name(&replica.name, name))
    }

    /// Returns the same state as an action that targets the named replica would see it.
    pub fn with_target(&self, name: &str) -> Self {
        let mut state = self.clone();
        state.reports.sort_by_key(|(_, report)| {
            !matches!(report, ReplicaStateQueryResult::Reported(replica) if same_name(&replica.name, name))
        });
        state
    }

    /// Formats a one-line summary: `SQL1 PRIMARY, ONLINE; SQL2 unreachable`.
    pub fn summary(&self) -> String {
        let parts = self.reports.iter().map(|(name, report)| match report {
            ReplicaStateQueryResult::Reported(replica) => format!("{} {}", replica.name, replica.describe_role()),
            ReplicaStateQueryResult::Absent => format!("{name} not in the availability group"),
            ReplicaStateQueryResult::Unreachable(_) => format!("{name} unreachable"),
        });
        parts.collect::<Vec<_>>().join("; ")
    }

    /// Returns the replica name, database name and suspend reason of each suspended database replica. If an instance is
    /// unreachable, the primary's view of it is used.
    pub fn suspended(&self) -> Vec<(String, String, Option<String>)> {
        let mut suspended_databases: Vec<(String, String, Option<String>)> = Vec::new();
        let views = self.reporting_replicas().flat_map(AvailabilityReplicaState::local_databases).chain(
            self.primary()
                .into_iter()
                .flat_map(|primary| &primary.copies)
                .filter(|copy| self.replica(&copy.replica).is_none()),
        );
        for copy in views.filter(|copy| copy.is_suspended()) {
            let entry = (copy.replica.clone(), copy.database.clone(), copy.reason.clone());
            if !suspended_databases.contains(&entry) {
                suspended_databases.push(entry);
            }
        }
        suspended_databases.sort();
        suspended_databases
    }

    pub fn suspended_json(&self) -> Value {
        let entries = self.suspended();
        entries
            .iter()
            .map(|(replica, database, reason)| json!({ "replica": replica, "database": database, "reason": reason }))
            .collect()
    }

    /// Returns the result data that a runbook step can save with `register`: the primary, the cluster type and the
    /// state of every replica.
    pub fn json(&self) -> Value {
        let mut replicas = serde_json::Map::new();
        for (name, report) in &self.reports {
            let (name, value) = match report {
                ReplicaStateQueryResult::Reported(replica) => (replica.name.clone(), replica_json(replica)),
                ReplicaStateQueryResult::Absent => (
                    name.clone(),
                    json!({ "error": "the instance has no such availability group, or the login lacks permission to see it" }),
                ),
                ReplicaStateQueryResult::Unreachable(fault) => {
                    (name.clone(), json!({ "error": format!("{} {}", fault.code, fault.message) }))
                }
            };
            replicas.insert(name, value);
        }
        json!({
            "primary": self.primary().map(|replica| replica.name.clone()),
            "cluster_type": self.reporting_replicas().next().map(|replica| replica.cluster.description()),
            "replicas": replicas,
            "paused": self.suspended_json(),
        })
    }
}

fn replica_json(replica: &AvailabilityReplicaState) -> Value {
    let mode = replica.mode(&replica.name);
    let databases: serde_json::Map<String, Value> =
        replica.local_databases().map(|copy| (copy.database.clone(), copy_json(copy))).collect();
    json!({
        "role": replica.role.description(),
        "operational_state": replica.operation.map(ReplicaOperationalState::description),
        "connected": replica.connected,
        "health": replica.health,
        "availability_mode": mode.and_then(|mode| mode.availability).map(ReplicaAvailabilityMode::description),
        "failover_mode": mode.and_then(|mode| mode.failover).map(ReplicaFailoverMode::description),
        "required_synchronized_secondaries": replica.required_secondaries,
        "databases": databases,
        "lost": Vec::from_iter(replica.lost()),
    })
}

fn copy_json(copy: &DatabaseReplicaState) -> Value {
    json!({
        "state": copy.state,
        "synchronization_state": copy.synchronization.map(DatabaseSynchronizationState::description),
        "suspended": copy.suspended,
        "suspend_reason": copy.reason,
        "hardened_lsn": copy.hardened.map(|lsn| lsn.to_string()),
        "end_of_log_lsn": copy.end_of_log.map(|lsn| lsn.to_string()),
        "recovery_lsn": copy.recovery.map(|lsn| lsn.to_string()),
        "last_commit_time": copy.last_commit,
        "redo_queue_kb": copy.redo_queue_kb,
    })
}

/// Compares instance or database names case-insensitively, as SQL Server does.
pub fn same_name(a: &str, b: &str) -> bool {
    a.eq_ignore_ascii_case(b)
}

/// The raw rows of an instance's availability group views.
pub struct HadrSystemViewRows {
    pub own: Vec<SqlServerRow>,
    pub modes: Vec<SqlServerRow>,
    pub databases: Vec<SqlServerRow>,
    pub copies: Vec<SqlServerRow>,
    pub memberships: Vec<SqlServerRow>,
}

impl HadrSystemViewRows {
    /// Builds the replica's state from the rows. Returns `None` if the instance has no replica of the availability
    /// group. An unknown role is treated as RESOLVING.
    pub fn read(&self) -> Option<AvailabilityReplicaState> {
        let own = self.own.first()?;
        let modes = self.modes.iter().filter_map(|row| {
            let mode = AvailabilityReplicaModes {
                availability: ReplicaAvailabilityMode::read(row),
                failover: ReplicaFailoverMode::read(row),
            };
            Some((row.text("replica_server_name")?, mode))
        });
        let copies: Vec<DatabaseReplicaState> = self.copies.iter().filter_map(parse_database_replica).collect();
        let memberships: Vec<DatabaseReplicaClusterState> =
            self.memberships.iter().filter_map(parse_cluster_state).collect();
        let mut databases: Vec<String> = self.databases.iter().filter_map(|row| row.text("database_name")).collect();
        // Also collect database names from the replica views, which list all databases. The catalog lists only those
        // that the login may see.
        let others = memberships.iter().map(|one| &one.database).chain(copies.iter().map(|copy| &copy.database));
        for database in others {
            if !databases.iter().any(|one| same_name(one, database)) {
                databases.push(database.clone());
            }
        }
        Some(AvailabilityReplicaState {
            name: own.text("replica_server_name")?,
            cluster: AvailabilityGroupClusterType::read(own).unwrap_or(AvailabilityGroupClusterType::Wsfc),
            role: AvailabilityReplicaRole::read(own).unwrap_or(AvailabilityReplicaRole::Resolving),
            operation: ReplicaOperationalState::read(own),
            connected: codes::CONNECTED_STATE.read(own).map(|state| state == "CONNECTED"),
            health: codes::SYNCHRONIZATION_HEALTH.read(own),
            primary: own.text("primary_replica").filter(|name| !name.is_empty()),
            modes: modes.collect(),
            databases,
            hidden_name_count: self.copies.iter().filter(|row| database_of(row).is_none()).count(),
            required_secondaries: own.int("required_synchronized_secondaries_to_commit"),
            copies,
            memberships,
        })
    }
}

/// Returns the database name from a database replica row. The query reads the name from two system views, because one
/// of them may be hidden from the login.
fn database_of(copy: &SqlServerRow) -> Option<String> {
    copy.text("database_name").or_else(|| copy.text("listed_name"))
}

fn parse_database_replica(row: &SqlServerRow) -> Option<DatabaseReplicaState> {
    Some(DatabaseReplicaState {
        database: database_of(row)?,
        replica: row.text("replica_server_name")?,
        local: row.flag("is_local") == Some(true),
        synchronization: DatabaseSynchronizationState::read(row),
        suspended: row.flag("is_suspended"),
        reason: row.text("suspend_reason_desc"),
        state: codes::DATABASE_STATE.read(row),
        hardened: row.lsn("last_hardened_lsn"),
        end_of_log: row.lsn("end_of_log_lsn"),
        recovery: row.lsn("recovery_lsn"),
        last_commit: row.text("last_commit_time"),
        last_commit_lsn: row.lsn("last_commit_lsn"),
        send_queue_kb: row.int("log_send_queue_size"),
        send_rate_kb: row.int("log_send_rate"),
        redo_queue_kb: row.int("redo_queue_size"),
    })
}

fn parse_cluster_state(row: &SqlServerRow) -> Option<DatabaseReplicaClusterState> {
    Some(DatabaseReplicaClusterState {
        database: row.text("database_name")?,
        replica: row.text("replica_server_name")?,
        ready: row.flag("is_failover_ready"),
        joined: row.flag("is_database_joined"),
    })
}
