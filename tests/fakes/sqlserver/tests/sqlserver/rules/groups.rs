//! Availability group roles, data movement and data loss.

use super::{database_states, role, three_replicas, wait_until, wsfc};
use baton_sqlserver::world::group::ClusterType;
use baton_sqlserver::world::{SimulationState, UnconfirmedSqlServerBehavior};

#[test]
fn secondary_dmvs_show_only_local_replica_state() {
    let mut stage = wsfc();
    let count =
        |stage: &mut baton_sqlserver::control::in_process::InProcessSqlServerSimulator, instance: &str, view: &str| {
            stage.execute(instance, &format!("SELECT COUNT(*) FROM sys.{view}")).lines().join(",")
        };
    assert_eq!(count(&mut stage, "S1", "dm_hadr_availability_replica_states"), "3");
    assert_eq!(count(&mut stage, "S1", "dm_hadr_database_replica_states"), "6");
    assert_eq!(count(&mut stage, "S2", "dm_hadr_availability_replica_states"), "1");
    assert_eq!(count(&mut stage, "S2", "dm_hadr_database_replica_states"), "2");
    assert_eq!(count(&mut stage, "S2", "availability_replicas"), "3");
    assert_eq!(database_states(&mut stage, "S2"), ["db1 2 0 - 0", "db2 2 0 - 0"]);
    assert_eq!(database_states(&mut stage, "S3"), ["db1 1 0 - 0", "db2 1 0 - 0"]);
    assert_eq!(role(&mut stage, "S1"), "PRIMARY ONLINE");
}

#[test]
fn cluster_type_codes_match_sql_server_management_objects_enum() {
    for (cluster, expected) in [(ClusterType::Wsfc, 0), (ClusterType::None, 1), (ClusterType::External, 2)] {
        let mut stage = three_replicas(cluster, UnconfirmedSqlServerBehavior::default());
        let rows = stage.execute("S1", "SELECT cluster_type, cluster_type_desc FROM sys.availability_groups").lines();
        assert_eq!(rows, [format!("{expected} {}", cluster.sql_name())]);
    }
}

/// If an idle simulation changed anything but the clock, every simulator process would constantly rewrite and reload
/// the whole state.
#[test]
fn idle_simulation_changes_only_clock() {
    for cluster in [ClusterType::Wsfc, ClusterType::External, ClusterType::None] {
        let mut stage = three_replicas(cluster, UnconfirmedSqlServerBehavior::default());
        stage.advance(2000);
        let before = stage.world.clone();
        stage.advance(2000);
        let after = SimulationState { clock: before.clock, ..stage.world.clone() };
        assert!(after == before, "{cluster:?}: {after:#?}");
    }
}

#[test]
fn planned_failover_swaps_roles_and_resumes_replication() {
    let mut stage = wsfc();
    assert!(stage.execute("S1", "USE db1; CREATE TABLE t (id int NOT NULL PRIMARY KEY, v nvarchar(20)); INSERT t VALUES (1, N'a'), (2, N'b')").succeeded());
    let inside = stage.log_in("S1");
    assert!(stage.run("S1", inside, "USE db1").succeeded());
    assert!(stage.execute("S2", "ALTER AVAILABILITY GROUP [ag1] FAILOVER").succeeded());
    assert_eq!(stage.execute("S2", "alter availability group ag1 failover;").errors(), [41113]);
    assert_eq!(role(&mut stage, "S2"), "RESOLVING PENDING_FAILOVER");
    wait_until(&mut stage, "S2 is primary", |stage| role(stage, "S2") == "PRIMARY ONLINE");
    assert!(stage.run("S1", inside, "SELECT 1").unfinished, "the session in db1 was cut");
    wait_until(&mut stage, "S1 is synchronized", |stage| {
        database_states(stage, "S1") == ["db1 2 0 - 0", "db2 2 0 - 0"]
    });
    assert_eq!(role(&mut stage, "S1"), "SECONDARY ONLINE");
    assert_eq!(stage.execute("S2", "SELECT id FROM db1.dbo.t ORDER BY id DESC").lines(), ["2", "1"]);
    assert_eq!(stage.execute("S2", "ALTER AVAILABILITY GROUP [ag1] FAILOVER").errors(), [41122]);
    assert_eq!(stage.execute("S1", "INSERT db1.dbo.t VALUES (3, N'c')").errors(), [3906]);
}

#[test]
fn forced_failover_loses_unhardened_rows_and_suspends_secondaries() {
    let mut stage = wsfc();
    let sql = "ALTER AVAILABILITY GROUP ag1 MODIFY REPLICA ON N'S2' WITH (FAILOVER_MODE = MANUAL)";
    assert!(stage.execute("S1", sql).succeeded());
    assert!(stage.execute("S1", "USE db1 CREATE TABLE t (id int) INSERT t VALUES (1)").succeeded());
    stage.advance(1000);
    stage.world.send_limit.insert("S3".into(), 0);
    assert!(stage.execute("S1", "INSERT db1.dbo.t VALUES (2)").succeeded());
    stage.advance(200);
    stage.kill("S1");
    stage.advance(5000);
    assert_eq!(role(&mut stage, "S2"), "SECONDARY ONLINE");
    assert_eq!(database_states(&mut stage, "S2"), ["db1 0 0 - 0", "db2 0 0 - 0"]);
    assert!(stage.execute("S3", "ALTER AVAILABILITY GROUP ag1 FORCE_FAILOVER_ALLOW_DATA_LOSS").succeeded());
    wait_until(&mut stage, "S3 is primary", |stage| role(stage, "S3") == "PRIMARY ONLINE");
    assert_eq!(stage.execute("S3", "SELECT id FROM db1.dbo.t").lines(), ["1"]);
    wait_until(&mut stage, "S2 is suspended", |stage| database_states(stage, "S2") == ["db1 0 1 1 0", "db2 0 1 1 0"]);
    assert_eq!(stage.execute("S2", "SELECT id FROM db1.dbo.t").lines(), ["1", "2"]);
    assert!(stage.execute("S2", "ALTER DATABASE db1 SET HADR RESUME").succeeded());
    wait_until(&mut stage, "db1 on S2 is synchronizing", |stage| {
        database_states(stage, "S2") == ["db1 1 0 - 0", "db2 0 1 1 0"]
    });
    assert_eq!(stage.execute("S2", "SELECT id FROM db1.dbo.t").lines(), ["1"]);
    stage.start("S1");
    wait_until(&mut stage, "S1 is back", |stage| database_states(stage, "S1") == ["db1 0 1 1 0", "db2 0 1 1 0"]);
    assert_eq!(role(&mut stage, "S1"), "SECONDARY ONLINE");
}

#[test]
fn primary_crash_triggers_automatic_failover() {
    let mut stage = wsfc();
    stage.kill("S1");
    wait_until(&mut stage, "S2 takes over", |stage| role(stage, "S2") == "PRIMARY ONLINE");
    stage.start("S1");
    wait_until(&mut stage, "S1 is synchronized", |stage| {
        database_states(stage, "S1") == ["db1 2 0 - 0", "db2 2 0 - 0"]
    });
}

#[test]
fn partitioned_sync_replica_blocks_commits_until_session_timeout() {
    let mut stage = wsfc();
    assert!(stage.execute("S1", "USE db1 CREATE TABLE t (id int)").succeeded());
    stage.world.cut_link("S1", "S2");
    let before = stage.world.clock;
    assert!(stage.execute("S1", "INSERT db1.dbo.t VALUES (1)").succeeded());
    assert!(stage.world.clock - before >= 9_900, "{}", stage.world.clock - before);
    let ready = "SELECT COUNT(*) FROM sys.dm_hadr_database_replica_cluster_states c JOIN sys.availability_replicas r \
                 ON r.replica_id = c.replica_id WHERE r.replica_server_name = 'S2' AND c.is_failover_ready = 1";
    assert_eq!(stage.execute("S1", ready).lines(), ["0"]);
    assert_eq!(stage.execute("S2", "ALTER AVAILABILITY GROUP ag1 FAILOVER").errors(), [41142]);
    stage.world.restore_link("S1", "S2");
    wait_until(&mut stage, "S2 has caught up", |stage| database_states(stage, "S2") == ["db1 2 0 - 0", "db2 2 0 - 0"]);
    assert_eq!(stage.execute("S2", "SELECT id FROM db1.dbo.t").lines(), ["1"]);
}

#[test]
fn group_without_cluster_manager_supports_forced_failover_after_going_offline() {
    let mut stage = three_replicas(ClusterType::None, UnconfirmedSqlServerBehavior::default());
    assert_eq!(stage.execute("S2", "ALTER AVAILABILITY GROUP ag1 FAILOVER").errors(), [47122]);
    assert_eq!(stage.execute("S1", "ALTER AVAILABILITY GROUP ag1 SET (ROLE = SECONDARY)").errors(), [41104]);
    assert!(stage.execute("S1", "ALTER AVAILABILITY GROUP ag1 OFFLINE").succeeded());
    assert_eq!(role(&mut stage, "S1"), "RESOLVING OFFLINE");
    assert_eq!(stage.execute("S1", "USE db1").errors(), [983]);
    assert!(stage.execute("S2", "ALTER AVAILABILITY GROUP ag1 FORCE_FAILOVER_ALLOW_DATA_LOSS").succeeded());
    wait_until(&mut stage, "S2 is primary", |stage| role(stage, "S2") == "PRIMARY ONLINE");
    assert!(stage.execute("S1", "ALTER AVAILABILITY GROUP ag1 SET (ROLE = SECONDARY)").succeeded());
    wait_until(&mut stage, "S1 is suspended", |stage| database_states(stage, "S1") == ["db1 0 1 1 0", "db2 0 1 1 0"]);
    assert!(stage.execute("S1", "ALTER DATABASE db1 SET HADR RESUME").succeeded());
    wait_until(&mut stage, "S1's db1 is synchronized", |stage| {
        database_states(stage, "S1") == ["db1 2 0 - 0", "db2 0 1 1 0"]
    });
}

#[test]
fn secondary_restarted_without_primary_needs_forced_failover_to_open_databases() {
    let mut stage = three_replicas(ClusterType::None, UnconfirmedSqlServerBehavior::default());
    stage.kill("S1");
    stage.kill("S2");
    stage.start("S2");
    stage.advance(2000);
    assert_eq!(role(&mut stage, "S2"), "SECONDARY ONLINE");
    assert_eq!(database_states(&mut stage, "S2"), ["db1 0 0 - 3", "db2 0 0 - 3"]);
    assert!(stage.execute("S2", "ALTER AVAILABILITY GROUP ag1 FORCE_FAILOVER_ALLOW_DATA_LOSS").succeeded());
    wait_until(&mut stage, "S2 is primary", |stage| role(stage, "S2") == "PRIMARY ONLINE");
    wait_until(&mut stage, "its databases are open", |stage| {
        database_states(stage, "S2") == ["db1 2 0 - 0", "db2 2 0 - 0"]
    });
}

#[test]
fn forced_failover_without_demotion_can_leave_two_primaries() {
    let mut stage = three_replicas(ClusterType::None, UnconfirmedSqlServerBehavior::default());
    assert!(stage.execute("S2", "ALTER AVAILABILITY GROUP ag1 FORCE_FAILOVER_ALLOW_DATA_LOSS").succeeded());
    wait_until(&mut stage, "S2 is primary", |stage| role(stage, "S2") == "PRIMARY ONLINE");
    assert_eq!(role(&mut stage, "S1"), "PRIMARY ONLINE");
    let mut stage = three_replicas(ClusterType::None, UnconfirmedSqlServerBehavior::opposite());
    assert!(stage.execute("S2", "ALTER AVAILABILITY GROUP ag1 FORCE_FAILOVER_ALLOW_DATA_LOSS").succeeded());
    wait_until(&mut stage, "S2 is primary", |stage| role(stage, "S2") == "PRIMARY ONLINE");
    assert_eq!(role(&mut stage, "S1"), "SECONDARY ONLINE");
}

#[test]
fn external_cluster_failover_requires_session_context_flag() {
    for doubts in [UnconfirmedSqlServerBehavior::default(), UnconfirmedSqlServerBehavior::opposite()] {
        let mut stage = three_replicas(ClusterType::External, doubts);
        assert_eq!(stage.execute("S2", "ALTER AVAILABILITY GROUP ag1 FAILOVER").errors(), [47104]);
        assert!(stage.execute("S2", FAILOVER_BYPASSING_PACEMAKER).succeeded());
        wait_until(&mut stage, "S2 is primary", |stage| role(stage, "S2") == "PRIMARY ONLINE");
    }
}

const FAILOVER_BYPASSING_PACEMAKER: &str =
    "EXEC sp_set_session_context @key = N'external_cluster', @value = N'yes'; ALTER AVAILABILITY GROUP ag1 FAILOVER";

#[test]
fn pacemaker_reverts_failover_made_outside_its_control() {
    let mut stage = three_replicas(ClusterType::External, UnconfirmedSqlServerBehavior::default());
    stage.world.manage("ag1");
    assert!(stage.execute("S2", FAILOVER_BYPASSING_PACEMAKER).succeeded());
    wait_until(&mut stage, "S2 is promoted and then demoted", |stage| role(stage, "S1") == "PRIMARY ONLINE");
    assert_eq!(role(&mut stage, "S2"), "SECONDARY ONLINE");
    stage.world.move_primary("ag1", "S2");
    wait_until(&mut stage, "S2 is primary", |stage| role(stage, "S2") == "PRIMARY ONLINE");
    stage.advance(2000);
    assert_eq!(role(&mut stage, "S1"), "SECONDARY ONLINE");
    assert_eq!(role(&mut stage, "S2"), "PRIMARY ONLINE");
}

#[test]
fn quorum_loss_demotes_primary_and_blocks_forced_failover() {
    for (doubts, number, read) in
        [(UnconfirmedSqlServerBehavior::default(), 41131, 983), (UnconfirmedSqlServerBehavior::opposite(), 35220, 988)]
    {
        let mut stage = three_replicas(ClusterType::Wsfc, doubts);
        stage.world.cluster.as_mut().expect("a cluster").lost = true;
        stage.advance(100);
        for instance in ["S1", "S2"] {
            assert_eq!(role(&mut stage, instance), "RESOLVING FAILED_NO_QUORUM");
            assert_eq!(stage.execute(instance, "SELECT * FROM sys.dm_hadr_cluster").rows().len(), 0);
        }
        assert_eq!(
            stage.execute("S2", "ALTER AVAILABILITY GROUP ag1 FORCE_FAILOVER_ALLOW_DATA_LOSS").errors(),
            [number]
        );
        assert_eq!(stage.execute("S1", "USE db1").errors(), [read]);
        stage.world.cluster.as_mut().expect("a cluster").lost = false;
        wait_until(&mut stage, "S1 is primary again", |stage| role(stage, "S1") == "PRIMARY ONLINE");
    }
}

#[test]
fn config_changes_are_rejected_immediately_after_quorum_loss() {
    let mut stage = wsfc();
    let sql = "ALTER AVAILABILITY GROUP ag1 MODIFY REPLICA ON N'S2' WITH (FAILOVER_MODE = MANUAL)";
    stage.world.cluster.as_mut().expect("a cluster").lost = true;
    assert_eq!(stage.execute("S1", sql).errors(), [41140]);
    stage.world.cluster.as_mut().expect("a cluster").lost = false;
    wait_until(&mut stage, "S1 is primary", |stage| role(stage, "S1") == "PRIMARY ONLINE");
    assert!(stage.execute("S1", sql).succeeded());
}

#[test]
fn old_primary_keeps_role_when_failover_target_crashes() {
    let mut stage = wsfc();
    assert!(stage.execute("S2", "ALTER AVAILABILITY GROUP ag1 FAILOVER").succeeded());
    stage.kill("S2");
    wait_until(&mut stage, "S1 is primary again", |stage| role(stage, "S1") == "PRIMARY ONLINE");
    stage.start("S2");
    wait_until(&mut stage, "S2 follows", |stage| database_states(stage, "S2") == ["db1 2 0 - 0", "db2 2 0 - 0"]);
    assert_eq!(role(&mut stage, "S2"), "SECONDARY ONLINE");
}
