//! Simulation timing settings, and switches for SQL Server behaviour that could not be confirmed. Tests run with both
//! settings of each switch.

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
    /// Time spent in NOT SYNCHRONIZING after connecting to the primary.
    pub connect_ms: i64,
    /// Minimum time in SYNCHRONIZING before a synchronous copy becomes SYNCHRONIZED.
    pub synchronize_ms: i64,
    /// Time spent in REVERTING when log must be undone.
    pub revert_ms: i64,
    /// Time spent in INITIALIZING after a join.
    pub initialize_ms: i64,
    /// How far an asynchronous copy lags behind.
    pub asynchronous_lag_ms: i64,
    /// How far redo lags behind hardening.
    pub redo_lag_ms: i64,
    /// Base duration of a backup or restore. Each log record adds a little.
    pub backup_ms: i64,
    pub restore_ms: i64,
    /// Time that a starting instance spends in RESOLVING.
    pub start_ms: i64,
    /// A process without a heartbeat (stopped, not killed) is considered hung after this time.
    pub hung_after_ms: i64,
    /// Built-in write load: records per second, by database name.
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
    /// Short durations, for tests that step the clock or wait for real processes.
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

/// SQL Server behaviour that could not be confirmed. Each field selects one of the documented alternatives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnconfirmedSqlServerBehavior {
    /// The error for a planned or forced failover without quorum: 35220, 41131 or 41134.
    pub without_quorum: i32,
    /// The error for an unknown availability group: 15151 or 41100.
    pub unknown_group: i32,
    /// If true, `SET SINGLE_USER` works on a STANDBY database. If false, it fails with error 5063.
    pub single_user_on_standby: bool,
    /// A RESOLVING replica keeps its last `synchronization_health`; otherwise it shows 0.
    pub resolving_health_kept: bool,
    /// A secondary without a primary shows the last known name in `primary_replica`; otherwise NULL.
    pub stale_primary_name: bool,
    /// With CLUSTER_TYPE = NONE, a forced failover to a synchronized replica demotes a running primary (seen once with
    /// SQL Server 2025).
    pub none_force_swaps_roles: bool,
    /// After a planned failover of an EXTERNAL group, the old primary still reports PRIMARY until it is explicitly
    /// demoted.
    pub external_old_primary_stays: bool,
    /// With CLUSTER_TYPE = NONE, a restarted primary becomes primary again; otherwise it stays RESOLVING.
    pub none_primary_returns: bool,
    /// Secondaries of a WSFC group whose primary died show RESOLVING; otherwise SECONDARY.
    pub leaderless_resolving: bool,
    /// The error for reading a database without quorum: 988 or 983.
    pub read_without_quorum: i32,
    /// The error for SET HADR on a database outside any group: 35242 or 35239.
    pub hadr_without_group: i32,
    /// Whether SQL Server messages 41131 and 41149 after a failover are errors (class 16) rather than informational
    /// (class 10).
    pub late_failure_is_error: bool,
    /// Whether a planned failover leaves the old primary's databases suspended, as the documentation of the Avaya POM
    /// product describes.
    pub planned_failover_suspends_old_primary: bool,
}

impl Default for UnconfirmedSqlServerBehavior {
    fn default() -> UnconfirmedSqlServerBehavior {
        UnconfirmedSqlServerBehavior {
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

impl UnconfirmedSqlServerBehavior {
    /// Selects the non-default alternative for every field.
    pub fn opposite() -> UnconfirmedSqlServerBehavior {
        UnconfirmedSqlServerBehavior {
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
