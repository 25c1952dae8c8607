//! Tests of availability group and query semantics, with a test-controlled clock.

mod evidence;
mod faults;
mod groups;
mod lifecycle;
mod queries;
mod shipping;

use baton_sqlserver::control::in_process::InProcessSqlServerSimulator;
use baton_sqlserver::control::{AvailabilityGroupSpec, AvailabilityReplicaSpec, SqlServerSimulationBuilder};
use baton_sqlserver::world::group::{AvailabilityGroupClusterType, ReplicaAvailabilityMode, ReplicaFailoverMode};
use baton_sqlserver::world::server::{ServerPermission, SqlLoginAccount};
use baton_sqlserver::world::{SimulationTimings, SqlServerBehaviorAssumptions};

/// A fixed timestamp on 2026-11-21.
pub const NOW: i64 = 1_795_230_000_000;

/// Describes the availability group `ag1` with databases `db1` and `db2`. Instance S1 is the primary, S2 a synchronous
/// secondary and S3 an asynchronous one.
pub fn three_replica_builder(
    cluster: AvailabilityGroupClusterType,
    unconfirmed_behavior: SqlServerBehaviorAssumptions,
) -> SqlServerSimulationBuilder {
    let (first, second) = match cluster {
        AvailabilityGroupClusterType::Wsfc => {
            (AvailabilityReplicaSpec::automatic("S1"), AvailabilityReplicaSpec::automatic("S2"))
        }
        AvailabilityGroupClusterType::None => {
            (AvailabilityReplicaSpec::synchronous("S1"), AvailabilityReplicaSpec::synchronous("S2"))
        }
        AvailabilityGroupClusterType::External => (
            AvailabilityReplicaSpec::new("S1", ReplicaAvailabilityMode::Synchronous, ReplicaFailoverMode::External),
            AvailabilityReplicaSpec::new("S2", ReplicaAvailabilityMode::Synchronous, ReplicaFailoverMode::External),
        ),
    };
    let third = match cluster {
        AvailabilityGroupClusterType::External => {
            AvailabilityReplicaSpec::new("S3", ReplicaAvailabilityMode::Asynchronous, ReplicaFailoverMode::External)
        }
        _ => AvailabilityReplicaSpec::asynchronous("S3"),
    };
    SqlServerSimulationBuilder::new()
        .options(SimulationTimings::quick())
        .doubts(unconfirmed_behavior)
        .instance("S1", "127.0.0.1:11", "secret")
        .instance("S2", "127.0.0.1:12", "secret")
        .instance("S3", "127.0.0.1:13", "secret")
        .login(&SqlLoginAccount::with_permissions(
            "watcher",
            "pw",
            &[ServerPermission::ViewServerState, ServerPermission::ViewAnyDefinition],
        ))
        .login(&SqlLoginAccount::with_permissions("nobody", "pw", &[]))
        .group(AvailabilityGroupSpec {
            name: "ag1".into(),
            cluster,
            databases: vec!["db1".into(), "db2".into()],
            replicas: vec![first, second, third],
            listener: None,
            required_synchronized: 0,
        })
}

pub fn three_replicas(
    cluster: AvailabilityGroupClusterType,
    unconfirmed_behavior: SqlServerBehaviorAssumptions,
) -> InProcessSqlServerSimulator {
    InProcessSqlServerSimulator::new(three_replica_builder(cluster, unconfirmed_behavior).build(NOW))
}

pub fn wsfc() -> InProcessSqlServerSimulator {
    three_replicas(AvailabilityGroupClusterType::Wsfc, SqlServerBehaviorAssumptions::default())
}

/// Advances the clock until the condition holds. Fails after one simulated minute.
pub fn wait_until(
    simulator: &mut InProcessSqlServerSimulator,
    description: &str,
    mut condition: impl FnMut(&mut InProcessSqlServerSimulator) -> bool,
) {
    for _ in 0..1200 {
        if condition(simulator) {
            return;
        }
        simulator.advance(50);
    }
    panic!("timed out waiting until {description}");
}

pub fn wait_for_primary(simulator: &mut InProcessSqlServerSimulator, instance: &str) {
    wait_until(simulator, &format!("{instance} is primary"), |simulator| role(simulator, instance) == "PRIMARY ONLINE");
}

/// Waits until [`database_states`] returns `states`.
pub fn wait_for_databases(simulator: &mut InProcessSqlServerSimulator, instance: &str, states: [&str; 2]) {
    let description = format!("{instance} has {states:?}");
    wait_until(simulator, &description, |simulator| database_states(simulator, instance) == states);
}

/// Returns the local replica's role as the instance reports it.
pub fn role(simulator: &mut InProcessSqlServerSimulator, instance: &str) -> String {
    let result = simulator.execute(
        instance,
        "SELECT role_desc, operational_state_desc FROM sys.dm_hadr_availability_replica_states WHERE is_local = 1",
    );
    result.lines().join(",")
}

/// Returns the synchronization state, suspension flag and suspend reason of each local database.
pub fn database_states(simulator: &mut InProcessSqlServerSimulator, instance: &str) -> Vec<String> {
    simulator
        .execute(
            instance,
            "SELECT c.database_name, d.synchronization_state, d.is_suspended, d.suspend_reason, d.database_state \
             FROM sys.dm_hadr_database_replica_states d \
             JOIN sys.availability_databases_cluster c ON c.group_database_id = d.group_database_id \
             WHERE d.is_local = 1 ORDER BY c.database_name",
        )
        .lines()
}
