//! SQL Server actions for availability groups, backups and log shipping. Each action has its own file.
//!
//! An availability group action first reads the state of all replicas. It then sends its SQL statements,
//! and waits until the replicas show their effect. The replicas' state decides whether the action succeeded, not the
//! result of the statement.

use baton_model::outcome::Fault;

mod backup;
pub mod chain;
pub mod client;
pub mod sql;
mod clusterless;
pub mod codes;
mod commits;
mod database_copy;
mod decide;
mod demotion;
mod failover;
mod force_failover;
mod instance;
mod kill_connections;
mod later_logs;
mod log_shipping;
mod owner;
mod replica_sessions;
mod required_secondaries;
mod returned_primary;
mod membership;
mod data_movement;
mod file_relocation;
mod role_change;
mod restore;
mod restoring;
mod role;
mod sample;
mod send;
mod sessions;
mod set_mode;
mod state;
mod synchronized;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod test_support;

/// The `Owner` of this crate's actions.
pub struct SqlServer;

/// Builds a [`ReplicaRoleChange`] that only monitors a failover already in progress, and sends no SQL statement.
fn monitor_role_change<'a>(
    group: &'a str,
    now: &state::AvailabilityGroupState,
    statement: &'static str,
    verdict: fn(&state::AvailabilityGroupState) -> Result<decide::AvailabilityGroupFailoverStatus, Fault>,
) -> role_change::ReplicaRoleChange<'a> {
    let own = decide::target_replica(now).ok();
    let start = decide::FailoverSourceAndTarget {
        target: own.map(|replica| replica.name.clone()).unwrap_or_default(),
        from: None,
    };
    role_change::ReplicaRoleChange { group, start, keyword: statement, decide: verdict }
}

#[cfg(test)]
mod test_binder {
    baton_action_kit::test_binder!(
        MssqlAgAdd,
        MssqlAgFailover,
        MssqlAgForceFailover,
        MssqlAgJoin,
        MssqlAgLeave,
        MssqlAgRequireSecondaries,
        MssqlAgResume,
        MssqlAgRole,
        MssqlAgSample,
        MssqlAgSetMode,
        MssqlAgSuspend,
        MssqlAgSynchronized
    );
}
