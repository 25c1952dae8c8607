//! Settings of the simulation: how long operations take, and how SQL Server is assumed to behave where its real
//! behaviour could not be confirmed. Tests run with both alternatives of each assumption.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The durations of simulated operations, in milliseconds unless the name says otherwise.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SimulationTimings {
    /// The maximum time that a failover target spends in RESOLVING / PENDING_FAILOVER. Each failover takes a random 50
    /// % to 100 % of this value, determined by the seed.
    pub failover_resolving_ms: i64,
    /// The maximum time that a new primary spends in PRIMARY / PENDING while its databases are RECOVERING. Each
    /// failover takes a random 50 % to 100 % of this value.
    pub failover_recovering_ms: i64,
    /// Time from the loss of a primary to the automatic failover.
    pub failure_detection_ms: i64,
    /// The time that a secondary database spends in the NOT SYNCHRONIZING state after it connects to the primary.
    pub connect_ms: i64,
    /// The minimum time that a synchronous secondary database spends in the SYNCHRONIZING state before it becomes
    /// SYNCHRONIZED.
    pub synchronize_ms: i64,
    /// The time that a secondary database spends in the REVERTING state, undoing log records that the primary does not
    /// have.
    pub revert_ms: i64,
    /// The time that a secondary database spends in the INITIALIZING state after it joins an availability group.
    pub initialize_ms: i64,
    /// The replication lag of an asynchronous secondary database.
    pub asynchronous_lag_ms: i64,
    /// The delay between a secondary writing a log record to disk and replaying it.
    pub redo_lag_ms: i64,
    /// The base duration of a backup. The simulator adds a little time for each log record.
    pub backup_ms: i64,
    pub restore_ms: i64,
    /// Time that a starting instance spends in RESOLVING.
    pub start_ms: i64,
    /// The time without a heartbeat after which a simulator process that is still alive counts as hung.
    pub hung_after_ms: i64,
    /// The write load that the simulator generates, in log records per second, keyed by database name.
    pub load: BTreeMap<String, u32>,
}

impl Default for SimulationTimings {
    fn default() -> SimulationTimings {
        SimulationTimings {
            failover_resolving_ms: 1500,
            failover_recovering_ms: 1500,
            failure_detection_ms: 2000,
            connect_ms: 400,
            synchronize_ms: 600,
            revert_ms: 600,
            initialize_ms: 300,
            asynchronous_lag_ms: 300,
            redo_lag_ms: 100,
            backup_ms: 200,
            restore_ms: 200,
            start_ms: 500,
            hung_after_ms: 3000,
            load: BTreeMap::new(),
        }
    }
}

impl SimulationTimings {
    /// Returns short durations, for tests that advance the simulated clock in steps or wait for real processes.
    pub fn quick() -> SimulationTimings {
        SimulationTimings {
            failover_resolving_ms: 300,
            failover_recovering_ms: 300,
            failure_detection_ms: 500,
            connect_ms: 100,
            synchronize_ms: 150,
            revert_ms: 150,
            initialize_ms: 50,
            asynchronous_lag_ms: 100,
            redo_lag_ms: 20,
            backup_ms: 20,
            restore_ms: 20,
            start_ms: 150,
            hung_after_ms: 3000,
            load: BTreeMap::new(),
        }
    }
}

/// Switches for cases in which SQL Server's real behaviour could not be confirmed. Each field selects one of the
/// documented alternatives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SqlServerBehaviorAssumptions {
    /// The error for a planned or forced failover without quorum: 35220, 41131 or 41134.
    pub without_quorum: i32,
    /// The error for an unknown availability group: 15151 or 41100.
    pub unknown_group: i32,
    /// If true, `SET SINGLE_USER` works on a STANDBY database. If false, it fails with error 5063.
    pub single_user_on_standby: bool,
    /// If true, a replica in the RESOLVING role keeps reporting its last `synchronization_health`. If false, it reports
    /// 0 (not healthy).
    pub resolving_health_kept: bool,
    /// If true, a secondary that has lost its primary still shows that primary's name in the `primary_replica` column.
    /// If false, it shows NULL.
    pub stale_primary_name: bool,
    /// If true, a forced failover to a synchronized replica also demotes the running primary. This was observed once,
    /// with SQL Server 2025. Applies to availability groups with `CLUSTER_TYPE = NONE`.
    pub none_force_swaps_roles: bool,
    /// If true, the old primary still reports PRIMARY after a planned failover, until it is explicitly demoted. Applies
    /// to availability groups with `CLUSTER_TYPE = EXTERNAL`.
    pub external_old_primary_stays: bool,
    /// If true, a restarted primary becomes primary again. If false, it stays RESOLVING. Applies to availability groups
    /// with `CLUSTER_TYPE = NONE`.
    pub none_primary_returns: bool,
    /// If true, the secondaries in a Windows failover cluster report the role RESOLVING after their primary dies. If
    /// false, they keep reporting SECONDARY.
    pub leaderless_resolving: bool,
    /// The error for reading a database without quorum: 988 or 983.
    pub read_without_quorum: i32,
    /// The error number that `ALTER DATABASE … SET HADR` returns for a database that is not in an availability group:
    /// 35242 or 35239.
    pub hadr_without_group: i32,
    /// The severity of messages 41131 and 41149, which SQL Server can send even though a failover took effect. If true,
    /// they are errors (class 16). If false, they are informational (class 10).
    pub late_failure_is_error: bool,
    /// Whether a planned failover suspends replication of the old primary's databases. The documentation of Avaya POM,
    /// an application that uses SQL Server, says that it does.
    pub planned_failover_suspends_old_primary: bool,
}

impl Default for SqlServerBehaviorAssumptions {
    fn default() -> SqlServerBehaviorAssumptions {
        SqlServerBehaviorAssumptions {
            without_quorum: 41131,
            unknown_group: 15151,
            single_user_on_standby: true,
            resolving_health_kept: false,
            stale_primary_name: true,
            none_force_swaps_roles: false,
            external_old_primary_stays: false,
            none_primary_returns: true,
            leaderless_resolving: false,
            read_without_quorum: 983,
            hadr_without_group: 35242,
            late_failure_is_error: true,
            planned_failover_suspends_old_primary: false,
        }
    }
}

impl SqlServerBehaviorAssumptions {
    /// Returns the assumptions with every field set to its non-default alternative.
    pub fn opposite() -> SqlServerBehaviorAssumptions {
        SqlServerBehaviorAssumptions {
            without_quorum: 35220,
            unknown_group: 41100,
            single_user_on_standby: false,
            resolving_health_kept: true,
            stale_primary_name: false,
            none_force_swaps_roles: true,
            external_old_primary_stays: true,
            none_primary_returns: false,
            leaderless_resolving: true,
            read_without_quorum: 988,
            hadr_without_group: 35239,
            late_failure_is_error: false,
            planned_failover_suspends_old_primary: true,
        }
    }
}
