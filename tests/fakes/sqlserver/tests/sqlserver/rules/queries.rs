//! Tests which T-SQL queries the simulator supports, and which errors it returns for the others.

use super::wsfc;

#[test]
fn system_view_queries_return_replica_state_and_estimated_data_loss() {
    let mut simulator = wsfc();
    let state = "DECLARE @P1 sysname = N'ag1';
        SELECT ag.name, ag.cluster_type_desc, ag.sequence_number, ag.required_synchronized_secondaries_to_commit,
               ar.replica_server_name, ar.availability_mode, ar.failover_mode,
               rs.role, rs.operational_state, rs.connected_state, rs.synchronization_health, gs.primary_replica
        FROM sys.availability_groups AS ag
        JOIN sys.dm_hadr_availability_replica_states AS rs ON rs.group_id = ag.group_id AND rs.is_local = 1
        JOIN sys.availability_replicas AS ar ON ar.replica_id = rs.replica_id
        LEFT JOIN sys.dm_hadr_availability_group_states AS gs ON gs.group_id = ag.group_id
        WHERE ag.name = @P1;";
    assert_eq!(simulator.execute("S2", state).lines(), ["ag1 wsfc 4294967297 0 S2 1 0 2 2 1 2 S1"]);
    let loss = "SELECT ar.replica_server_name, adc.database_name, s.is_suspended, cs.is_failover_ready,
               CASE WHEN cs.is_failover_ready = 1 THEN 0
                    ELSE DATEDIFF(second, s.last_commit_time, p.last_commit_time) END AS est_loss_seconds,
               s.log_send_queue_size AS unsent_kb
        FROM sys.dm_hadr_database_replica_states AS p
        JOIN sys.dm_hadr_database_replica_states AS s
             ON s.group_database_id = p.group_database_id AND s.is_primary_replica = 0
        JOIN sys.availability_replicas AS ar ON ar.replica_id = s.replica_id
        JOIN sys.availability_databases_cluster AS adc ON adc.group_database_id = s.group_database_id
        JOIN sys.dm_hadr_database_replica_cluster_states AS cs
             ON cs.replica_id = s.replica_id AND cs.group_database_id = s.group_database_id
        WHERE p.is_local = 1 AND p.is_primary_replica = 1 ORDER BY 1, 2;";
    assert_eq!(
        simulator.execute("S1", loss).lines(),
        ["S2 db1 0 1 0 0", "S2 db2 0 1 0 0", "S3 db1 0 0 0 0", "S3 db2 0 0 0 0"]
    );
}

#[test]
fn invalid_statements_return_sql_server_error_numbers() {
    let mut simulator = wsfc();
    for (text, number) in [
        ("SELECT * FROM sys.dm_os_wait_stats", 208),
        ("SELECT nothing FROM sys.databases", 207),
        ("SELECT x.name FROM sys.databases d", 4104),
        ("SELECT name FROM sys.databases a JOIN sys.availability_groups b ON 1 = 1", 209),
        ("SELECT FROBNICATE(1)", 195),
        ("EXEC sp_frobnicate", 2812),
        ("SELECT @nothing", 137),
        ("FROBNICATE", 102),
        ("SET FROBNICATION ON", 195),
        ("SELECT name, COUNT(*) FROM sys.databases", 8120),
        ("SELECT 1/0", 8134),
        ("USE nowhere", 911),
        ("BEGIN TRAN; ALTER AVAILABILITY GROUP ag1 FAILOVER", 574),
        ("USE db1; ALTER AVAILABILITY GROUP ag1 FAILOVER", 35208),
        ("ALTER AVAILABILITY GROUP agX FAILOVER", 15151),
        ("KILL 9999", 6106),
        ("KILL 1", 6107),
    ] {
        assert_eq!(simulator.execute("S1", text).errors(), [number], "{text}");
    }
}

#[test]
fn sql_batches_support_variables_conditionals_and_subqueries() {
    let mut simulator = wsfc();
    for (text, expected) in [
        (
            "DECLARE @n int = 3, @s nvarchar(50) = N'n'; IF @n > 2 BEGIN SET @s = @s + CAST(@n AS nvarchar(5)); SET @n = @n - 1 END SELECT @s, @n",
            ["n3 2"].as_slice(),
        ),
        ("EXEC sp_executesql N'SELECT @a + @b AS c', N'@a int, @b int', @a = 4, @b = 5", &["9"]),
        (
            "SELECT TOP (2) name FROM (SELECT name, database_id FROM sys.databases) x ORDER BY database_id DESC",
            &["db2", "db1"],
        ),
        (
            "SELECT availability_mode, COUNT(*) FROM sys.availability_replicas GROUP BY availability_mode HAVING COUNT(*) > 1",
            &["1 2"],
        ),
        (
            "SELECT r.replica_server_name FROM sys.availability_replicas r WHERE NOT EXISTS (SELECT 1 FROM sys.availability_replicas o WHERE o.replica_server_name > r.replica_server_name)",
            &["S3"],
        ),
        (
            "SELECT @@SERVERNAME, @@TRANCOUNT, SERVERPROPERTY('IsHadrEnabled'), IS_SRVROLEMEMBER('sysadmin'), sys.fn_hadr_is_primary_replica(N'db1'), DB_NAME()",
            &["S1 0 1 1 1 master"],
        ),
    ] {
        assert_eq!(simulator.execute("S1", text).lines(), expected, "{text}");
    }
}

#[test]
fn uncommitted_rows_are_visible_only_to_own_transaction() {
    let mut simulator = wsfc();
    assert!(
        simulator
            .execute(
                "S1",
                "USE db1; CREATE TABLE t (id int PRIMARY KEY, at datetime DEFAULT GETUTCDATE(), n int IDENTITY)"
            )
            .succeeded()
    );
    let session = simulator.log_in("S1");
    assert!(simulator.run("S1", session, "USE db1; BEGIN TRAN; INSERT t (id) VALUES (1), (2)").succeeded());
    assert_eq!(simulator.run("S1", session, "SELECT COUNT(*), MAX(n) FROM t").lines(), ["2 2"]);
    assert_eq!(simulator.execute("S1", "SELECT COUNT(*) FROM db1.dbo.t").lines(), ["0"]);
    assert!(simulator.run("S1", session, "COMMIT").succeeded());
    assert_eq!(simulator.execute("S1", "SELECT COUNT(*) FROM db1.dbo.t").lines(), ["2"]);
    assert_eq!(simulator.execute("S1", "INSERT db1.dbo.t (id) VALUES (2)").errors(), [2627]);
    assert!(
        simulator
            .execute("S1", "UPDATE db1.dbo.t SET id = id + 10 WHERE id = 2; DELETE db1.dbo.t WHERE id = 1")
            .succeeded()
    );
    assert_eq!(simulator.execute("S1", "SELECT id FROM db1.dbo.t").lines(), ["12"]);
    assert_eq!(simulator.execute("S1", "ROLLBACK").errors(), [3903]);
}

#[test]
fn statements_enforce_login_permissions() {
    let mut simulator = wsfc();
    let unprivileged = simulator.log_in_as("S1", "nobody");
    assert_eq!(
        simulator.run("S1", unprivileged, "SELECT * FROM sys.dm_hadr_availability_replica_states").errors(),
        [300, 297]
    );
    assert_eq!(simulator.run("S1", unprivileged, "SELECT * FROM sys.availability_groups").rows().len(), 0);
    assert_eq!(simulator.run("S1", unprivileged, "ALTER AVAILABILITY GROUP ag1 FAILOVER").errors(), [15151]);
    assert_eq!(simulator.run("S1", unprivileged, "KILL 51").errors(), [6102]);
    assert_eq!(simulator.run("S1", unprivileged, "ALTER DATABASE db1 SET HADR SUSPEND").errors(), [5011, 5069]);
    let watcher = simulator.log_in_as("S1", "watcher");
    assert_eq!(
        simulator.run("S1", watcher, "SELECT COUNT(*) FROM sys.dm_hadr_availability_replica_states").lines(),
        ["3"]
    );
}
