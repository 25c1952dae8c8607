//! The 25 conformance cases, each with the topology that it needs.

use std::future::Future;
use std::pin::Pin;

use baton_sqlserver::control::LogShippingJobType;
use baton_sqlserver::instance::system_clock;
use serde_json::json;

use super::fixture::{COPIES, ConformanceCaseTopology, ConformanceFixture, PASSWORD, ROLE};
use crate::clients::{SqlClientDriver, SqlConnectionSettings, run};

pub struct ConformanceCase {
    pub number: u8,
    pub kind: ConformanceCaseTopology,
    pub run: fn(ConformanceFixture) -> Pin<Box<dyn Future<Output = ()> + Send>>,
}

macro_rules! cases {
    ($($number:literal $kind:ident $name:ident,)*) => {
        pub fn table() -> Vec<ConformanceCase> {
            vec![$(ConformanceCase { number: $number, kind: ConformanceCaseTopology::$kind, run: |site| Box::pin(async move { $name(&site).await }) },)*]
        }
    };
}

cases! {
    1 Wsfc planned_failover_swaps_roles,
    2 Wsfc failover_to_asynchronous_replica_is_refused,
    3 Wsfc failover_to_suspended_replica_is_refused,
    4 Wsfc failover_to_current_primary_is_refused,
    5 NoCluster planned_failover_without_cluster_is_refused,
    6 External external_cluster_failover_requires_session_context,
    7 Wsfc failover_of_unknown_group_is_refused,
    8 Wsfc alter_group_requires_master_database,
    9 Wsfc availability_mode_change_requires_primary,
    10 Wsfc invalid_replica_options_are_refused,
    11 Wsfc asynchronous_primary_prevents_planned_failover,
    12 Manual forced_failover_suspends_secondaries,
    13 Manual resume_after_forced_failover_reverts_lost_rows,
    14 Manual old_primary_rejoins_as_suspended_secondary,
    15 Wsfc forced_failover_to_synchronized_replica_acts_as_planned,
    16 NoCluster forced_failover_without_cluster_can_cause_split_brain,
    17 Wsfc second_failover_during_failover_is_refused,
    18 Wsfc quorum_loss_blocks_failover_and_reads,
    19 Wsfc secondary_dmvs_show_only_local_replica,
    20 Wsfc secondary_reads_follow_allow_connections,
    21 Wsfc suspend_and_resume_control_data_movement,
    22 Wsfc database_join_requires_connection_to_primary,
    23 Shipping log_restore_requires_sequence_and_exclusive_access,
    24 Shipping restore_with_recovery_ends_restore_sequence,
    25 Shipping kill_failed_login_and_cancel_match_sql_server,
}

const FAILOVER: &str = "ALTER AVAILABILITY GROUP [ag1] FAILOVER";
const FORCE: &str = "ALTER AVAILABILITY GROUP [ag1] FORCE_FAILOVER_ALLOW_DATA_LOSS";
const SYNCHRONIZED: &[&str] = &["db1 2 0 - 0", "db2 2 0 - 0"];
const SYNCHRONIZING: &[&str] = &["db1 1 0 - 0", "db2 1 0 - 0"];
const SUSPENDED: &[&str] = &["db1 0 1 1 0", "db2 0 1 1 0"];
const SEQUENCE: &str = "SELECT sequence_number FROM sys.availability_groups";
/// A query that lists, for each database on the secondaries, whether it could fail over without data loss. It is run on
/// the primary, S1.
const READY: &str = "SELECT r.replica_server_name, c.database_name, c.is_failover_ready \
     FROM sys.dm_hadr_database_replica_cluster_states c JOIN sys.availability_replicas r ON r.replica_id = c.replica_id \
     WHERE r.replica_server_name <> N'S1' ORDER BY 1, 2";

async fn assert_roles_unchanged(fixture: &ConformanceFixture) {
    fixture.wait_for_rows("S1", ROLE, &["1 2"]).await;
    fixture.wait_for_rows("S2", ROLE, &["2 2"]).await;
}

async fn planned_failover_swaps_roles(fixture: &ConformanceFixture) {
    let before: i64 = fixture.query_lines("S2", SEQUENCE).await.unwrap()[0].parse().unwrap();
    // Open a session in db1, which the failover must disconnect.
    let db_session = tokio::net::TcpStream::connect(fixture.target("S1").address).await.unwrap();
    let mut config = tiberius::Config::new();
    config.authentication(tiberius::AuthMethod::sql_server("sa", PASSWORD));
    config.encryption(tiberius::EncryptionLevel::NotSupported);
    config.database("db1");
    let compat = tokio_util::compat::TokioAsyncWriteCompatExt::compat_write(db_session);
    let mut db_session = tiberius::Client::connect(config, compat).await.unwrap();
    fixture.expect("S2", &[FAILOVER], &[]).await;
    fixture.wait_for_rows("S2", ROLE, &["1 2"]).await;
    fixture.wait_for_rows("S2", COPIES, SYNCHRONIZED).await;
    fixture.wait_for_rows("S1", ROLE, &["2 2"]).await;
    let disconnected = db_session.simple_query("SELECT 1").await;
    let disconnected = match disconnected {
        Ok(stream) => stream.into_results().await.is_err(),
        Err(_) => true,
    };
    assert!(disconnected, "the session in db1 on S1 should have been disconnected");
    if fixture.behavior.planned_failover_suspends_old_primary {
        fixture.wait_for_rows("S1", COPIES, SUSPENDED).await;
        for database in ["db1", "db2"] {
            fixture.expect("S1", &[&format!("ALTER DATABASE {database} SET HADR RESUME")], &[]).await;
        }
    }
    fixture.wait_for_rows("S1", COPIES, SYNCHRONIZED).await;
    fixture.wait_for_rows("S3", COPIES, SYNCHRONIZING).await;
    fixture.wait_for_rows("S3", "SELECT primary_replica FROM sys.dm_hadr_availability_group_states", &["S2"]).await;
    let after: i64 = fixture.query_lines("S2", SEQUENCE).await.unwrap()[0].parse().unwrap();
    assert!(after > before, "{before} {after}");
}

async fn failover_to_asynchronous_replica_is_refused(fixture: &ConformanceFixture) {
    fixture.expect("S3", &[FAILOVER], &[41142]).await;
    assert_roles_unchanged(fixture).await;
    fixture.wait_for_rows("S3", ROLE, &["2 2"]).await;
}

async fn failover_to_suspended_replica_is_refused(fixture: &ConformanceFixture) {
    fixture.expect("S2", &["ALTER DATABASE [db2] SET HADR SUSPEND"], &[]).await;
    fixture.wait_for_rows("S2", COPIES, &["db1 2 0 - 0", "db2 0 1 0 0"]).await;
    fixture.expect("S2", &[FAILOVER], &[41142]).await;
    assert_roles_unchanged(fixture).await;
}

async fn failover_to_current_primary_is_refused(fixture: &ConformanceFixture) {
    fixture.expect("S1", &[FAILOVER], &[41122]).await;
    assert_roles_unchanged(fixture).await;
}

async fn planned_failover_without_cluster_is_refused(fixture: &ConformanceFixture) {
    fixture.expect("S2", &[FAILOVER], &[47122]).await;
    assert_roles_unchanged(fixture).await;
}

async fn external_cluster_failover_requires_session_context(fixture: &ConformanceFixture) {
    fixture.expect("S2", &[FAILOVER], &[47104]).await;
    let context = "EXEC sp_set_session_context @key = N'external_cluster', @value = N'yes'";
    fixture.expect("S2", &[context, FAILOVER], &[]).await;
    fixture.wait_for_rows("S2", ROLE, &["1 2"]).await;
    if fixture.behavior.external_old_primary_stays {
        fixture.wait_for_rows("S1", ROLE, &["1 2"]).await;
        fixture.expect("S1", &["ALTER AVAILABILITY GROUP ag1 SET (ROLE = SECONDARY)"], &[41104]).await;
        fixture.expect("S1", &["ALTER AVAILABILITY GROUP ag1 OFFLINE"], &[]).await;
        fixture.expect("S1", &["ALTER AVAILABILITY GROUP ag1 SET (ROLE = SECONDARY)"], &[]).await;
    }
    fixture.wait_for_rows("S1", ROLE, &["2 2"]).await;
    if !fixture.behavior.external_old_primary_stays {
        fixture.expect("S1", &[FAILOVER], &[47104]).await;
    }
}

async fn failover_of_unknown_group_is_refused(fixture: &ConformanceFixture) {
    fixture.expect("S2", &["ALTER AVAILABILITY GROUP [agX] FAILOVER"], &[fixture.behavior.unknown_group]).await;
}

async fn alter_group_requires_master_database(fixture: &ConformanceFixture) {
    let set = "ALTER AVAILABILITY GROUP ag1 SET (HEALTH_CHECK_TIMEOUT = 60000)";
    fixture.expect("S1", &["USE db1", set], &[35208]).await;
    fixture.expect("S1", &["USE db1", FAILOVER], &[35208]).await;
    fixture.expect("S1", &[set], &[]).await;
}

async fn availability_mode_change_requires_primary(fixture: &ConformanceFixture) {
    let modify = "ALTER AVAILABILITY GROUP [ag1] MODIFY REPLICA ON N'S3' WITH (AVAILABILITY_MODE = SYNCHRONOUS_COMMIT)";
    fixture.expect("S2", &[modify], &[41140]).await;
    fixture.expect("S1", &[modify], &[]).await;
    fixture
        .wait_for_rows(
            "S3",
            "SELECT availability_mode FROM sys.availability_replicas WHERE replica_server_name = 'S3'",
            &["1"],
        )
        .await;
    fixture.wait_for_rows("S3", COPIES, SYNCHRONIZED).await;
    let health = "SELECT synchronization_health FROM sys.dm_hadr_availability_replica_states WHERE is_local = 1";
    fixture.wait_for_rows("S3", health, &["2"]).await;
    fixture.wait_for_rows("S1", READY, &["S2 db1 1", "S2 db2 1", "S3 db1 1", "S3 db2 1"]).await;
    // Repeating the change succeeds with an informational message.
    fixture.expect("S1", &[modify], &[]).await;
}

async fn invalid_replica_options_are_refused(fixture: &ConformanceFixture) {
    let modify = |replica: &str| {
        format!("ALTER AVAILABILITY GROUP [ag1] MODIFY REPLICA ON N'{replica}' WITH (FAILOVER_MODE = AUTOMATIC)")
    };
    fixture.expect("S1", &[&modify("S3")], &[35211]).await;
    fixture.expect("S1", &[&modify("S9")], &[35210]).await;
}

async fn asynchronous_primary_prevents_planned_failover(fixture: &ConformanceFixture) {
    let modify = "ALTER AVAILABILITY GROUP [ag1] MODIFY REPLICA ON N'S1' WITH (AVAILABILITY_MODE = ASYNCHRONOUS_COMMIT, FAILOVER_MODE = MANUAL)";
    fixture.expect("S1", &[modify], &[]).await;
    fixture.wait_for_rows("S2", COPIES, SYNCHRONIZING).await;
    let health = "SELECT synchronization_health FROM sys.dm_hadr_availability_replica_states WHERE is_local = 1";
    fixture.wait_for_rows("S2", health, &["1"]).await;
    fixture.wait_for_rows("S1", READY, &["S2 db1 0", "S2 db2 0", "S3 db1 0", "S3 db2 0"]).await;
    fixture.expect("S2", &[FAILOVER], &[41142]).await;
}

/// Forces a failover that loses one row. Row 1 reaches all replicas, but row 2 does not reach the asynchronous replica
/// S3. The primary S1 is then killed, and S3 is promoted.
async fn force_failover_losing_one_row(fixture: &ConformanceFixture) {
    fixture
        .expect("S1", &["USE db1", "CREATE TABLE t (id int NOT NULL PRIMARY KEY)", "INSERT INTO t VALUES (1)"], &[])
        .await;
    fixture.wait_for_rows("S3", "SELECT id FROM db1.dbo.t", &["1"]).await;
    fixture.control.set_send_limit("S3", Some(0)).unwrap();
    fixture.expect("S1", &["INSERT INTO db1.dbo.t VALUES (2)"], &[]).await;
    fixture.wait_for_rows("S2", "SELECT id FROM db1.dbo.t", &["1", "2"]).await;
    fixture.kill("S1");
    fixture.control.set_send_limit("S3", None).unwrap();
    fixture.wait_for_rows("S2", COPIES, &["db1 0 0 - 0", "db2 0 0 - 0"]).await;
    let role = if fixture.behavior.leaderless_resolving { "0 3" } else { "2 2" };
    fixture.wait_for_rows("S2", ROLE, &[role]).await;
    fixture.expect("S3", &[FORCE], &[]).await;
    fixture.wait_for_rows("S3", ROLE, &["1 2"]).await;
}

async fn forced_failover_suspends_secondaries(fixture: &ConformanceFixture) {
    force_failover_losing_one_row(fixture).await;
    fixture.wait_for_rows("S3", "SELECT id FROM db1.dbo.t", &["1"]).await;
    fixture.wait_for_rows("S2", COPIES, SUSPENDED).await;
    fixture.wait_for_rows("S3", COPIES, SYNCHRONIZING).await;
    let query = "SELECT s.is_suspended, s.suspend_reason_desc, s.synchronization_health \
                FROM sys.dm_hadr_database_replica_states s WHERE s.is_primary_replica = 0 AND s.is_local = 0";
    fixture.wait_for_rows("S3", query, &["1 SUSPEND_FROM_PARTNER 0", "1 SUSPEND_FROM_PARTNER 0"]).await;
}

async fn resume_after_forced_failover_reverts_lost_rows(fixture: &ConformanceFixture) {
    force_failover_losing_one_row(fixture).await;
    fixture.wait_for_rows("S2", COPIES, SUSPENDED).await;
    fixture.expect("S2", &["ALTER DATABASE [db1] SET HADR RESUME"], &[]).await;
    fixture.wait_for_rows("S2", COPIES, &["db1 1 0 - 0", "db2 0 1 1 0"]).await;
    fixture.wait_for_rows("S2", "SELECT id FROM db1.dbo.t", &["1"]).await;
    let modify = "ALTER AVAILABILITY GROUP [ag1] MODIFY REPLICA ON N'S3' WITH (AVAILABILITY_MODE = SYNCHRONOUS_COMMIT)";
    fixture.expect("S3", &[modify], &[]).await;
    fixture.wait_for_rows("S2", COPIES, &["db1 2 0 - 0", "db2 0 1 1 0"]).await;
}

async fn old_primary_rejoins_as_suspended_secondary(fixture: &ConformanceFixture) {
    force_failover_losing_one_row(fixture).await;
    fixture.start("S1");
    fixture.wait_for_rows("S1", ROLE, &["2 2"]).await;
    fixture.wait_for_rows("S1", COPIES, SUSPENDED).await;
    let lsn = |column: &str, own: &str| {
        format!(
            "SELECT {column} FROM sys.dm_hadr_database_replica_states d JOIN sys.availability_databases_cluster c \
                 ON c.group_database_id = d.group_database_id WHERE c.database_name = 'db1' AND {own}"
        )
    };
    let number = |lines: Option<Vec<String>>| lines.unwrap()[0].parse::<i128>().unwrap();
    let recovery = number(fixture.query_lines("S3", &lsn("recovery_lsn", "is_local = 1")).await);
    let hardened = number(fixture.query_lines("S1", &lsn("last_hardened_lsn", "is_local = 1")).await);
    assert!(recovery < hardened, "{recovery} {hardened}");
    fixture.wait_for_rows("S1", "SELECT id FROM db1.dbo.t", &["1", "2"]).await;
    fixture.expect("S1", &["ALTER DATABASE [db1] SET HADR RESUME"], &[]).await;
    fixture.wait_for_rows("S1", COPIES, &["db1 1 0 - 0", "db2 0 1 1 0"]).await;
    fixture.wait_for_rows("S1", "SELECT id FROM db1.dbo.t", &["1"]).await;
}

async fn forced_failover_to_synchronized_replica_acts_as_planned(fixture: &ConformanceFixture) {
    fixture.expect("S2", &[FORCE], &[]).await;
    fixture.wait_for_rows("S2", ROLE, &["1 2"]).await;
    if fixture.behavior.planned_failover_suspends_old_primary {
        fixture.wait_for_rows("S1", COPIES, SUSPENDED).await;
    } else {
        fixture.wait_for_rows("S1", COPIES, SYNCHRONIZED).await;
    }
    fixture.wait_for_rows("S3", COPIES, SYNCHRONIZING).await;
}

async fn forced_failover_without_cluster_can_cause_split_brain(fixture: &ConformanceFixture) {
    if fixture.behavior.none_force_swaps_roles {
        fixture.expect("S2", &[FORCE], &[]).await;
        fixture.wait_for_rows("S2", ROLE, &["1 2"]).await;
        fixture.wait_for_rows("S1", ROLE, &["2 2"]).await;
    } else {
        fixture.expect("S1", &["ALTER AVAILABILITY GROUP [ag1] OFFLINE"], &[]).await;
        fixture.wait_for_rows("S1", ROLE, &["0 3"]).await;
        fixture.expect("S2", &[FORCE], &[]).await;
        fixture.wait_for_rows("S2", ROLE, &["1 2"]).await;
        fixture.expect("S1", &["ALTER AVAILABILITY GROUP [ag1] SET (ROLE = SECONDARY)"], &[]).await;
        fixture.wait_for_rows("S1", ROLE, &["2 2"]).await;
    }
    fixture.wait_for_rows("S1", COPIES, SUSPENDED).await;
    for database in ["db1", "db2"] {
        fixture.expect("S1", &[&format!("ALTER DATABASE {database} SET HADR RESUME")], &[]).await;
    }
    fixture.wait_for_rows("S1", COPIES, SYNCHRONIZED).await;
    if fixture.behavior.none_force_swaps_roles {
        return;
    }
    // Forcing a failover without demoting the primary first leaves two primaries.
    fixture.expect("S1", &[FORCE], &[]).await;
    fixture.wait_for_rows("S1", ROLE, &["1 2"]).await;
    fixture.wait_for_rows("S2", ROLE, &["1 2"]).await;
    assert_eq!(fixture.control.primaries("ag1").unwrap(), ["S1", "S2"]);
}

async fn second_failover_during_failover_is_refused(fixture: &ConformanceFixture) {
    let answers = fixture.execute("S2", &[FAILOVER, FAILOVER]).await;
    fixture.check(&answers[0], &[], &[FAILOVER]);
    let numbers = answers[1].as_ref().unwrap_err().numbers();
    assert!(numbers == [41113] || numbers == [41122], "{numbers:?}");
}

async fn quorum_loss_blocks_failover_and_reads(fixture: &ConformanceFixture) {
    fixture.control.set_quorum_lost(true).unwrap();
    fixture.wait_for_rows("S1", ROLE, &["0 5"]).await;
    fixture.wait_for_rows("S2", ROLE, &["0 5"]).await;
    fixture.expect("S2", &[FORCE], &[fixture.behavior.without_quorum]).await;
    fixture.wait_for_rows("S2", "SELECT * FROM sys.dm_hadr_cluster", &[]).await;
    fixture.expect("S1", &["USE db1"], &[fixture.behavior.read_without_quorum]).await;
    fixture.control.set_quorum_lost(false).unwrap();
    fixture.wait_for_rows("S1", ROLE, &["1 2"]).await;
}

async fn secondary_dmvs_show_only_local_replica(fixture: &ConformanceFixture) {
    for (instance, replicas, databases) in [("S1", 3, 6), ("S2", 1, 2)] {
        let statements = [
            "SELECT * FROM sys.dm_hadr_availability_replica_states",
            "SELECT * FROM sys.dm_hadr_database_replica_states",
            "SELECT * FROM sys.availability_replicas",
        ];
        let answers = fixture.execute(instance, &statements).await;
        let counts: Vec<usize> = answers.iter().map(|answer| answer.as_ref().unwrap().sets[0].rows.len()).collect();
        assert_eq!(counts, [replicas, databases, 3], "{instance}");
    }
}

async fn secondary_reads_follow_allow_connections(fixture: &ConformanceFixture) {
    fixture.expect("S1", &["CREATE TABLE db1.dbo.t (id int)"], &[]).await;
    let allow = |setting: &str| {
        format!(
            "ALTER AVAILABILITY GROUP ag1 MODIFY REPLICA ON N'S2' WITH (SECONDARY_ROLE (ALLOW_CONNECTIONS = {setting}))"
        )
    };
    let allowed =
        "SELECT secondary_role_allow_connections FROM sys.availability_replicas WHERE replica_server_name = 'S2'";
    for (setting, code, plain, intent) in
        [("NO", "0", Some(976), Some(976)), ("READ_ONLY", "1", Some(978), None), ("ALL", "2", None, None)]
    {
        fixture.expect("S1", &[&allow(setting)], &[]).await;
        fixture.wait_for_rows("S2", allowed, &[code]).await;
        fixture.expect("S2", &["USE db1"], plain.as_slice()).await;
        let login = run(fixture.client, &fixture.target("S2").database("db1"), ["SELECT 1"]).await;
        match (plain, login) {
            (None, login) => assert!(login.is_ok_and(|answers| answers[0].is_ok()), "{setting}"),
            (Some(_), login) => {
                let numbers = login.expect_err("the login fails").numbers();
                assert!(numbers.iter().all(|number| [4060, 18456].contains(number)), "{setting}: {numbers:?}");
            }
        }
        if fixture.client.has_read_only_intent() {
            let answers = run(fixture.client, &fixture.target("S2").read_only(), ["USE db1"]).await.unwrap();
            fixture.check(&answers[0], intent.as_slice(), &["USE db1 with read-only intent"]);
        }
    }
    fixture.wait_for_rows("S2", "SELECT COUNT(*) FROM db1.dbo.t", &["0"]).await;
    fixture.expect("S2", &["USE db1", "UPDATE t SET id = 1"], &[3906]).await;
    // Make the RESOLVING phase very long, so that the failover is still in progress when the second statement arrives.
    fixture.control.change(|world| world.options.failover_resolving_ms = 60_000).unwrap();
    let answers = fixture.execute("S2", &[FAILOVER, "USE db1"]).await;
    fixture.check(&answers[1], &[983], &["USE db1 while RESOLVING"]);
}

async fn suspend_and_resume_control_data_movement(fixture: &ConformanceFixture) {
    const SUSPENDED_BY_USER: &[&str] = &["db1 0 1 0 0", "db2 2 0 - 0"];
    fixture.expect("S1", &["ALTER DATABASE [db1] SET HADR SUSPEND"], &[]).await;
    fixture.wait_for_rows("S2", COPIES, SUSPENDED_BY_USER).await;
    fixture.wait_for_rows("S3", COPIES, &["db1 0 1 0 0", "db2 1 0 - 0"]).await;
    let query = "SELECT COUNT(*) FROM sys.dm_hadr_database_replica_states WHERE is_local = 0 AND is_suspended = 1 \
                AND suspend_reason = 0 AND synchronization_state = 0 AND synchronization_health = 0";
    fixture.wait_for_rows("S1", query, &["2"]).await;
    fixture.expect("S1", &["ALTER DATABASE [db1] SET HADR RESUME"], &[]).await;
    fixture.wait_for_rows("S2", COPIES, SYNCHRONIZED).await;
    fixture.wait_for_rows("S3", COPIES, SYNCHRONIZING).await;
    fixture.expect("S2", &["ALTER DATABASE [db1] SET HADR SUSPEND"], &[]).await;
    fixture.wait_for_rows("S2", COPIES, SUSPENDED_BY_USER).await;
    fixture.wait_for_rows("S1", query, &["1"]).await;
    fixture.wait_for_rows("S3", COPIES, SYNCHRONIZING).await;
    fixture.expect("S2", &["ALTER DATABASE [db1] SET HADR RESUME"], &[]).await;
    fixture.wait_for_rows("S2", COPIES, SYNCHRONIZED).await;
    fixture.expect("S1", &["ALTER DATABASE [db1] SET HADR OFF"], &[35240]).await;
    fixture
        .expect(
            "S1",
            &["CREATE DATABASE alone", "ALTER DATABASE alone SET HADR RESUME"],
            &[fixture.behavior.hadr_without_group],
        )
        .await;
}

async fn database_join_requires_connection_to_primary(fixture: &ConformanceFixture) {
    let (full, log) = (fixture.path("db3.bak").display().to_string(), fixture.path("db3.trn").display().to_string());
    fixture
        .expect(
            "S1",
            &[
                "CREATE DATABASE db3",
                "CREATE TABLE db3.dbo.t (id int)",
                &format!("BACKUP DATABASE db3 TO DISK = N'{full}'"),
                "INSERT db3.dbo.t VALUES (7)",
                &format!("BACKUP LOG db3 TO DISK = N'{log}'"),
                "ALTER AVAILABILITY GROUP ag1 ADD DATABASE db3",
            ],
            &[],
        )
        .await;
    let join = "ALTER DATABASE [db3] SET HADR AVAILABILITY GROUP = [ag1]";
    fixture
        .expect("S3", &[&format!("RESTORE DATABASE db3 FROM DISK = N'{full}' WITH NORECOVERY"), join], &[1408])
        .await;
    fixture.expect("S3", &[&format!("RESTORE LOG db3 FROM DISK = N'{log}' WITH NORECOVERY")], &[]).await;
    fixture.control.cut_link("S1", "S3").unwrap();
    fixture.expect("S3", &[join], &[35250]).await;
    fixture.control.restore_link("S1", "S3").unwrap();
    fixture
        .wait_for_rows(
            "S3",
            "SELECT connected_state FROM sys.dm_hadr_availability_replica_states WHERE is_local = 1",
            &["1"],
        )
        .await;
    fixture.wait_for_rows("S3", "SELECT state FROM sys.databases WHERE name = 'db3'", &["1"]).await;
    fixture.expect("S3", &[join], &[]).await;
    fixture.wait_for_rows("S3", COPIES, &["db1 1 0 - 0", "db2 1 0 - 0", "db3 1 0 - 0"]).await;
    fixture.wait_for_rows("S3", "SELECT id FROM db3.dbo.t", &["7"]).await;
}

/// Runs the log shipping backup job four times for the database `mgc` on the primary instance P. Returns the paths of
/// the backup files.
async fn take_four_log_backups(fixture: &ConformanceFixture) -> Vec<String> {
    for _ in 0..4 {
        fixture.control.run_shipping_job("P", "mgc", LogShippingJobType::Backup).unwrap().unwrap();
    }
    let files = "SELECT m.physical_device_name FROM msdb.dbo.backupset b \
                 JOIN msdb.dbo.backupmediafamily m ON m.media_set_id = b.media_set_id WHERE b.type = 'L' ORDER BY b.first_lsn";
    let files = fixture.query_lines("P", files).await.unwrap();
    assert_eq!(files.len(), 4);
    files
}

async fn log_restore_requires_sequence_and_exclusive_access(fixture: &ConformanceFixture) {
    let files = take_four_log_backups(fixture).await;
    let restore = |file: &str, end: &str| format!("RESTORE LOG [mgc] FROM DISK = N'{file}' WITH {end}");
    fixture.expect("L", &[&restore(&files[1], "NORECOVERY")], &[4305, 3013]).await;
    fixture.expect("L", &[&restore(&files[0], "NORECOVERY")], &[]).await;
    fixture.expect("L", &[&restore(&files[0], "NORECOVERY")], &[4326, 3013]).await;
    fixture.expect("L", &[&restore("/nowhere/mgc.trn", "NORECOVERY")], &[3201, 3013]).await;
    let history = "SELECT r.restore_type, b.database_name, b.type FROM msdb.dbo.restorehistory r \
                   JOIN msdb.dbo.backupset b ON b.backup_set_id = r.backup_set_id WHERE r.destination_database_name = N'mgc' ORDER BY r.restore_history_id";
    fixture.wait_for_rows("L", history, &["D mgc D", "L mgc L"]).await;
    let standby = format!("STANDBY = N'{}'", fixture.path("undo.tuf").display());
    fixture.expect("L", &[&restore(&files[1], &standby)], &[]).await;
    // An open connection that reads the standby database blocks the next log restore.
    let reader = fixture.target("L").database("mgc");
    let reader_task =
        tokio::spawn(async move { run(SqlClientDriver::Tiberius, &reader, ["WAITFOR DELAY '00:00:30'"]).await });
    let sessions_query = "SELECT session_id FROM sys.dm_exec_sessions WHERE database_id = DB_ID(N'mgc') AND is_user_process = 1 AND session_id <> @@SPID";
    let spid = loop {
        if let Some(spid) = fixture.query_lines("L", sessions_query).await.and_then(|lines| lines.first().cloned()) {
            break spid;
        }
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    };
    fixture.expect("L", &[&restore(&files[2], &standby)], &[3101, 3013]).await;
    fixture.expect("L", &[&format!("KILL {spid}")], &[]).await;
    fixture.wait_for_rows("L", sessions_query, &[]).await;
    fixture.expect("L", &[&restore(&files[2], &standby)], &[]).await;
    let reader_result = reader_task.await.unwrap();
    assert!(!reader_result.is_ok_and(|answers| answers[0].is_ok()), "the reader was killed");
}

async fn restore_with_recovery_ends_restore_sequence(fixture: &ConformanceFixture) {
    let files = take_four_log_backups(fixture).await;
    let single = "ALTER DATABASE [mgc] SET SINGLE_USER WITH ROLLBACK IMMEDIATE";
    fixture.expect("L", &[single], &[5052, 5069]).await;
    let recover = "RESTORE DATABASE [mgc] WITH RECOVERY";
    let first =
        format!("RESTORE LOG [mgc] FROM DISK = N'{}' WITH STANDBY = N'{}'", files[0], fixture.path("u.tuf").display());
    fixture.expect("L", &[&first], &[]).await;
    if fixture.behavior.single_user_on_standby {
        fixture.expect("L", &[single, "ALTER DATABASE mgc SET MULTI_USER"], &[]).await;
    } else {
        fixture.expect("L", &[single], &[5063, 5069]).await;
    }
    fixture.expect("L", &[recover], &[]).await;
    fixture.expect("L", &[recover], &[3153, 3013]).await;
    fixture
        .expect("L", &[&format!("RESTORE LOG mgc FROM DISK = N'{}' WITH NORECOVERY", files[1])], &[3117, 3013])
        .await;
    let delete = "EXEC master.dbo.sp_delete_log_shipping_secondary_database @secondary_database = N'mgc'";
    fixture.expect("L", &[delete], &[]).await;
    fixture.expect("L", &[delete], &[32014]).await;
    let fixture = ConformanceFixture::create(fixture.client, fixture.behavior.clone(), ConformanceCaseTopology::Wsfc);
    let full = fixture.path("db1.bak").display().to_string();
    fixture.expect("S1", &[&format!("BACKUP DATABASE db1 TO DISK = N'{full}'")], &[]).await;
    fixture.expect("S1", &[&format!("RESTORE DATABASE db1 FROM DISK = N'{full}' WITH REPLACE")], &[3104, 3013]).await;
}

async fn kill_failed_login_and_cancel_match_sql_server(fixture: &ConformanceFixture) {
    // Check that a session cannot kill itself. The KILL statement is built before connecting, so the test must guess
    // the new session's id. It guesses the id of the previous connection, and reconnects until the guess is right. The
    // server reuses an id once it has noticed the disconnect.
    let mut before = 0;
    loop {
        let kill = format!("KILL {before}");
        let answers = fixture.execute("P", &["SELECT @@SPID", &kill]).await;
        let own = answers[0].as_ref().unwrap().value().as_i64().unwrap();
        if own == before {
            fixture.check(&answers[1], &[6104], &[&kill]);
            break;
        }
        before = own;
    }
    fixture.expect("P", &["KILL 9999"], &[6106]).await;
    fixture.expect("P", &["KILL @p"], &[102]).await;
    let wrong = SqlConnectionSettings::new(fixture.target("P").address, "sa", "wrong");
    let refused = run(fixture.client, &wrong, ["SELECT 1"]).await.expect_err("a wrong password");
    assert_eq!(refused.numbers(), [18456]);
    // Cancelling a restore midway (a TDS attention) must leave the database RESTORING and the connection usable.
    let files = take_four_log_backups(fixture).await;
    fixture.control.change(|world| world.options.restore_ms = 60_000).unwrap();
    let restore = format!("RESTORE LOG [mgc] FROM DISK = N'{}' WITH NORECOVERY", files[0]);
    let state = "SELECT state_desc FROM sys.databases WHERE name = N'mgc'";
    let before = system_clock()();
    if fixture.client == SqlClientDriver::Tiberius {
        let socket = tokio::net::TcpStream::connect(fixture.target("L").address).await.unwrap();
        let mut config = tiberius::Config::new();
        config.authentication(tiberius::AuthMethod::sql_server("sa", PASSWORD));
        config.encryption(tiberius::EncryptionLevel::NotSupported);
        config.command_timeout(None);
        let socket = tokio_util::compat::TokioAsyncWriteCompatExt::compat_write(socket);
        let mut client = tiberius::Client::connect(config, socket).await.unwrap();
        {
            let running = client.simple_query(restore.as_str());
            let disconnected = tokio::time::timeout(std::time::Duration::from_millis(700), async {
                running.await?.into_results().await
            });
            assert!(disconnected.await.is_err(), "the restore takes a minute");
        }
        client.cancel_query().await.unwrap();
        let usable = client.simple_query("SELECT 1").await.unwrap().into_results().await.unwrap();
        assert_eq!(usable.len(), 1);
    } else {
        let answers =
            run(fixture.client, &fixture.target("L").timeout_s(1), [restore.as_str(), "SELECT 1"]).await.unwrap();
        assert!(answers[0].is_err(), "{answers:?}");
        if let Ok(usable) = &answers[1] {
            assert_eq!(usable.value(), &json!(1));
        }
    }
    assert!(system_clock()() - before < 30_000);
    fixture.wait_for_rows("L", state, &["RESTORING"]).await;
    fixture.control.change(|world| world.options.restore_ms = 20).unwrap();
    fixture.expect("L", &[&restore], &[]).await;
}
