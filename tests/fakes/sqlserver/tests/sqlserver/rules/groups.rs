//! Availability group roles, data movement and data loss.

use super::{database_states, role, three_replicas, wait_for_databases, wait_for_primary, wsfc};
use baton_sqlserver::world::group::AvailabilityGroupClusterType;
use baton_sqlserver::world::{SimulationState, SqlServerBehaviorAssumptions};

#[test]
fn cluster_type_column_uses_same_codes_as_microsoft_smo_library() {
    for (cluster, expected) in [
        (AvailabilityGroupClusterType::Wsfc, 0),
        (AvailabilityGroupClusterType::None, 1),
        (AvailabilityGroupClusterType::External, 2),
    ] {
        let mut simulator = three_replicas(cluster, SqlServerBehaviorAssumptions::default());
        let rows =
            simulator.execute("S1", "SELECT cluster_type, cluster_type_desc FROM sys.availability_groups").lines();
        assert_eq!(rows, [format!("{expected} {}", cluster.sql_name())]);
    }
}

/// An idle simulation must change only its clock. Otherwise every simulator process would constantly rewrite and reload
/// the whole state.
#[test]
fn idle_simulation_changes_nothing_except_its_clock() {
    for cluster in
        [AvailabilityGroupClusterType::Wsfc, AvailabilityGroupClusterType::External, AvailabilityGroupClusterType::None]
    {
        let mut simulator = three_replicas(cluster, SqlServerBehaviorAssumptions::default());
        simulator.advance(2000);
        let before = simulator.world.clone();
        simulator.advance(2000);
        let after = SimulationState { clock: before.clock, ..simulator.world.clone() };
        assert!(after == before, "{cluster:?}: {after:#?}");
    }
}

#[test]
fn planned_failover_swaps_roles_and_resumes_replication() {
    let mut simulator = wsfc();
    assert!(simulator.execute("S1", "USE db1; CREATE TABLE t (id int NOT NULL PRIMARY KEY, v nvarchar(20)); INSERT t VALUES (1, N'a'), (2, N'b')").succeeded());
    let db_session = simulator.log_in("S1");
    assert!(simulator.run("S1", db_session, "USE db1").succeeded());
    assert!(simulator.execute("S2", "ALTER AVAILABILITY GROUP [ag1] FAILOVER").succeeded());
    assert_eq!(simulator.execute("S2", "alter availability group ag1 failover;").errors(), [41113]);
    assert_eq!(role(&mut simulator, "S2"), "RESOLVING PENDING_FAILOVER");
    wait_for_primary(&mut simulator, "S2");
    assert!(simulator.run("S1", db_session, "SELECT 1").unfinished, "the session in db1 was cut");
    wait_for_databases(&mut simulator, "S1", ["db1 2 0 - 0", "db2 2 0 - 0"]);
    assert_eq!(role(&mut simulator, "S1"), "SECONDARY ONLINE");
    assert_eq!(simulator.execute("S2", "SELECT id FROM db1.dbo.t ORDER BY id DESC").lines(), ["2", "1"]);
    assert_eq!(simulator.execute("S2", "ALTER AVAILABILITY GROUP [ag1] FAILOVER").errors(), [41122]);
    assert_eq!(simulator.execute("S1", "INSERT db1.dbo.t VALUES (3, N'c')").errors(), [3906]);
}

#[test]
fn forced_failover_loses_unreplicated_rows_and_suspends_secondaries() {
    let mut simulator = wsfc();
    let sql = "ALTER AVAILABILITY GROUP ag1 MODIFY REPLICA ON N'S2' WITH (FAILOVER_MODE = MANUAL)";
    assert!(simulator.execute("S1", sql).succeeded());
    assert!(simulator.execute("S1", "USE db1 CREATE TABLE t (id int) INSERT t VALUES (1)").succeeded());
    simulator.advance(1000);
    simulator.world.send_limit.insert("S3".into(), 0);
    assert!(simulator.execute("S1", "INSERT db1.dbo.t VALUES (2)").succeeded());
    simulator.advance(200);
    simulator.kill("S1");
    simulator.advance(5000);
    assert_eq!(role(&mut simulator, "S2"), "SECONDARY ONLINE");
    assert_eq!(database_states(&mut simulator, "S2"), ["db1 0 0 - 0", "db2 0 0 - 0"]);
    assert!(simulator.execute("S3", "ALTER AVAILABILITY GROUP ag1 FORCE_FAILOVER_ALLOW_DATA_LOSS").succeeded());
    wait_for_primary(&mut simulator, "S3");
    assert_eq!(simulator.execute("S3", "SELECT id FROM db1.dbo.t").lines(), ["1"]);
    wait_for_databases(&mut simulator, "S2", ["db1 0 1 1 0", "db2 0 1 1 0"]);
    assert_eq!(simulator.execute("S2", "SELECT id FROM db1.dbo.t").lines(), ["1", "2"]);
    assert!(simulator.execute("S2", "ALTER DATABASE db1 SET HADR RESUME").succeeded());
    wait_for_databases(&mut simulator, "S2", ["db1 1 0 - 0", "db2 0 1 1 0"]);
    assert_eq!(simulator.execute("S2", "SELECT id FROM db1.dbo.t").lines(), ["1"]);
    simulator.start("S1");
    wait_for_databases(&mut simulator, "S1", ["db1 0 1 1 0", "db2 0 1 1 0"]);
    assert_eq!(role(&mut simulator, "S1"), "SECONDARY ONLINE");
}

#[test]
fn primary_crash_triggers_automatic_failover() {
    let mut simulator = wsfc();
    simulator.kill("S1");
    wait_for_primary(&mut simulator, "S2");
    simulator.start("S1");
    wait_for_databases(&mut simulator, "S1", ["db1 2 0 - 0", "db2 2 0 - 0"]);
}

#[test]
fn partitioned_sync_replica_blocks_commits_until_session_timeout() {
    let mut simulator = wsfc();
    assert!(simulator.execute("S1", "USE db1 CREATE TABLE t (id int)").succeeded());
    simulator.world.cut_link("S1", "S2");
    let before = simulator.world.clock;
    assert!(simulator.execute("S1", "INSERT db1.dbo.t VALUES (1)").succeeded());
    assert!(simulator.world.clock - before >= 9_900, "{}", simulator.world.clock - before);
    let ready = "SELECT COUNT(*) FROM sys.dm_hadr_database_replica_cluster_states c JOIN sys.availability_replicas r \
                 ON r.replica_id = c.replica_id WHERE r.replica_server_name = 'S2' AND c.is_failover_ready = 1";
    assert_eq!(simulator.execute("S1", ready).lines(), ["0"]);
    assert_eq!(simulator.execute("S2", "ALTER AVAILABILITY GROUP ag1 FAILOVER").errors(), [41142]);
    simulator.world.restore_link("S1", "S2");
    wait_for_databases(&mut simulator, "S2", ["db1 2 0 - 0", "db2 2 0 - 0"]);
    assert_eq!(simulator.execute("S2", "SELECT id FROM db1.dbo.t").lines(), ["1"]);
}

#[test]
fn forced_failover_without_cluster_manager_works_after_primary_goes_offline() {
    let mut simulator = three_replicas(AvailabilityGroupClusterType::None, SqlServerBehaviorAssumptions::default());
    assert_eq!(simulator.execute("S2", "ALTER AVAILABILITY GROUP ag1 FAILOVER").errors(), [47122]);
    assert_eq!(simulator.execute("S1", "ALTER AVAILABILITY GROUP ag1 SET (ROLE = SECONDARY)").errors(), [41104]);
    assert!(simulator.execute("S1", "ALTER AVAILABILITY GROUP ag1 OFFLINE").succeeded());
    assert_eq!(role(&mut simulator, "S1"), "RESOLVING OFFLINE");
    assert_eq!(simulator.execute("S1", "USE db1").errors(), [983]);
    assert!(simulator.execute("S2", "ALTER AVAILABILITY GROUP ag1 FORCE_FAILOVER_ALLOW_DATA_LOSS").succeeded());
    wait_for_primary(&mut simulator, "S2");
    assert!(simulator.execute("S1", "ALTER AVAILABILITY GROUP ag1 SET (ROLE = SECONDARY)").succeeded());
    wait_for_databases(&mut simulator, "S1", ["db1 0 1 1 0", "db2 0 1 1 0"]);
    assert!(simulator.execute("S1", "ALTER DATABASE db1 SET HADR RESUME").succeeded());
    wait_for_databases(&mut simulator, "S1", ["db1 2 0 - 0", "db2 0 1 1 0"]);
}

#[test]
fn secondary_restarted_while_primary_is_down_needs_forced_failover() {
    let mut simulator = three_replicas(AvailabilityGroupClusterType::None, SqlServerBehaviorAssumptions::default());
    simulator.kill("S1");
    simulator.kill("S2");
    simulator.start("S2");
    simulator.advance(2000);
    assert_eq!(role(&mut simulator, "S2"), "SECONDARY ONLINE");
    assert_eq!(database_states(&mut simulator, "S2"), ["db1 0 0 - 3", "db2 0 0 - 3"]);
    assert!(simulator.execute("S2", "ALTER AVAILABILITY GROUP ag1 FORCE_FAILOVER_ALLOW_DATA_LOSS").succeeded());
    wait_for_primary(&mut simulator, "S2");
    wait_for_databases(&mut simulator, "S2", ["db1 2 0 - 0", "db2 2 0 - 0"]);
}

#[test]
fn forced_failover_causes_split_brain_unless_old_primary_is_demoted() {
    let mut simulator = three_replicas(AvailabilityGroupClusterType::None, SqlServerBehaviorAssumptions::default());
    assert!(simulator.execute("S2", "ALTER AVAILABILITY GROUP ag1 FORCE_FAILOVER_ALLOW_DATA_LOSS").succeeded());
    wait_for_primary(&mut simulator, "S2");
    assert_eq!(role(&mut simulator, "S1"), "PRIMARY ONLINE");
    let mut simulator = three_replicas(AvailabilityGroupClusterType::None, SqlServerBehaviorAssumptions::opposite());
    assert!(simulator.execute("S2", "ALTER AVAILABILITY GROUP ag1 FORCE_FAILOVER_ALLOW_DATA_LOSS").succeeded());
    wait_for_primary(&mut simulator, "S2");
    assert_eq!(role(&mut simulator, "S1"), "SECONDARY ONLINE");
}

const FAILOVER_BYPASSING_PACEMAKER: &str =
    "EXEC sp_set_session_context @key = N'external_cluster', @value = N'yes'; ALTER AVAILABILITY GROUP ag1 FAILOVER";

#[test]
fn pacemaker_reverts_failover_made_outside_its_control() {
    let mut simulator = three_replicas(AvailabilityGroupClusterType::External, SqlServerBehaviorAssumptions::default());
    simulator.world.manage("ag1");
    assert!(simulator.execute("S2", FAILOVER_BYPASSING_PACEMAKER).succeeded());
    wait_for_primary(&mut simulator, "S1");
    assert_eq!(role(&mut simulator, "S2"), "SECONDARY ONLINE");
    simulator.world.move_primary("ag1", "S2");
    wait_for_primary(&mut simulator, "S2");
    simulator.advance(2000);
    assert_eq!(role(&mut simulator, "S1"), "SECONDARY ONLINE");
    assert_eq!(role(&mut simulator, "S2"), "PRIMARY ONLINE");
}

#[test]
fn quorum_loss_demotes_primary_and_blocks_forced_failover() {
    for (doubts, number, read) in
        [(SqlServerBehaviorAssumptions::default(), 41131, 983), (SqlServerBehaviorAssumptions::opposite(), 35220, 988)]
    {
        let mut simulator = three_replicas(AvailabilityGroupClusterType::Wsfc, doubts);
        simulator.world.cluster.as_mut().expect("a cluster").lost = true;
        simulator.advance(100);
        for instance in ["S1", "S2"] {
            assert_eq!(role(&mut simulator, instance), "RESOLVING FAILED_NO_QUORUM");
            assert_eq!(simulator.execute(instance, "SELECT * FROM sys.dm_hadr_cluster").rows().len(), 0);
        }
        assert_eq!(
            simulator.execute("S2", "ALTER AVAILABILITY GROUP ag1 FORCE_FAILOVER_ALLOW_DATA_LOSS").errors(),
            [number]
        );
        assert_eq!(simulator.execute("S1", "USE db1").errors(), [read]);
        simulator.world.cluster.as_mut().expect("a cluster").lost = false;
        wait_for_primary(&mut simulator, "S1");
    }
}

#[test]
fn config_changes_are_rejected_immediately_after_quorum_loss() {
    let mut simulator = wsfc();
    let sql = "ALTER AVAILABILITY GROUP ag1 MODIFY REPLICA ON N'S2' WITH (FAILOVER_MODE = MANUAL)";
    simulator.world.cluster.as_mut().expect("a cluster").lost = true;
    assert_eq!(simulator.execute("S1", sql).errors(), [41140]);
    simulator.world.cluster.as_mut().expect("a cluster").lost = false;
    wait_for_primary(&mut simulator, "S1");
    assert!(simulator.execute("S1", sql).succeeded());
}

#[test]
fn old_primary_keeps_role_when_failover_target_crashes() {
    let mut simulator = wsfc();
    assert!(simulator.execute("S2", "ALTER AVAILABILITY GROUP ag1 FAILOVER").succeeded());
    simulator.kill("S2");
    wait_for_primary(&mut simulator, "S1");
    simulator.start("S2");
    wait_for_databases(&mut simulator, "S2", ["db1 2 0 - 0", "db2 2 0 - 0"]);
    assert_eq!(role(&mut simulator, "S2"), "SECONDARY ONLINE");
}

#[test]
fn asynchronous_primary_reports_hardened_lsn_only_for_secondaries() {
    const SQL: &str = "SELECT is_local FROM sys.dm_hadr_database_replica_states WHERE last_hardened_lsn IS NULL";
    let mut simulator = three_replicas(AvailabilityGroupClusterType::None, SqlServerBehaviorAssumptions::default());
    simulator.advance(1000);
    assert!(simulator.execute("S1", SQL).lines().is_empty());
    let change = "ALTER AVAILABILITY GROUP ag1 MODIFY REPLICA ON N'S1' WITH (AVAILABILITY_MODE = ASYNCHRONOUS_COMMIT)";
    assert!(simulator.execute("S1", change).succeeded());
    assert_eq!(simulator.execute("S1", SQL).lines(), ["1", "1"]);
}

#[test]
fn only_synchronous_secondaries_can_be_required_to_commit() {
    let mut simulator = three_replicas(AvailabilityGroupClusterType::None, SqlServerBehaviorAssumptions::default());
    let require =
        |count: u8| format!("ALTER AVAILABILITY GROUP ag1 SET (REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT = {count})");
    assert_eq!(simulator.execute("S1", &require(2)).errors(), [35248]);
    assert!(simulator.execute("S1", &require(1)).succeeded());
}
