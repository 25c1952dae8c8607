//! Tests that `mysql@1` detects a diverged replica, and that its rejoin never destroys the only copy of a write.

use baton_lab::mariadb::Flavor;
use baton_system_tests::eventually;
use baton_test_kit::products;

use crate::{
    mariadb_pair::MariaDbPair,
    sample_group::{PASSWORD, assert_exit},
};

const LAST_CLONE: &str = "SELECT begin_time FROM performance_schema.clone_status";

/// `tests/setup` installs MySQL only on a machine with micromamba.
pub fn is_installed(flavor: Flavor) -> bool {
    let is_installed = flavor == Flavor::MariaDb || flavor.bin_dir().exists();
    if !is_installed {
        eprintln!("NOT TRIED: {} is missing. tests/setup installs it from conda-forge.", flavor.bin_dir().display());
    }
    is_installed
}

fn start(series: &'static str) -> Option<MariaDbPair> {
    let flavor = Flavor::MySql(series);
    is_installed(flavor).then(|| MariaDbPair::start_product(flavor))
}

fn write_on_replica(db: &MariaDbPair, replica: usize, sql: &str) {
    db.sql(replica, &format!("SET GLOBAL super_read_only = 0; {sql}; SET GLOBAL super_read_only = 1"));
}

fn count_saved_files(db: &MariaDbPair, prefix: &str, text: &str) -> usize {
    let files = products::list(db.files.path()).into_iter().filter(|(name, _)| name.starts_with(prefix));
    files.filter(|(_, path)| String::from_utf8_lossy(&std::fs::read(path).expect("a file")).contains(text)).count()
}

/// Rejoins the member, and asserts that it then has the primary's orders. Returns whether it was cloned.
fn rejoin(db: &MariaDbPair, member: usize) -> bool {
    let last_clone = db.sql(member, LAST_CLONE);
    assert_exit(&db.group.rejoin(member), 0);
    assert!(db.insert_order(1 - member, "after the rejoin") && !db.insert_order(member, "split brain"));
    let orders = "SELECT id, note FROM shop.orders ORDER BY id";
    db.wait_for_result(member, orders, &db.sql(1 - member, orders));
    assert_eq!(db.sql(member, "SELECT @@super_read_only, @@event_scheduler"), "1\tON");
    db.group.wait_until_healthy();
    db.sql(member, LAST_CLONE) != last_clone
}

mod long {
    use super::*;

    #[test]
    fn mysql_rejoin_saves_the_replicas_own_writes() {
        let Some(db) = start("8.4") else { return };
        check_option_files_of_other_jobs(&db);
        check_unlogged_writes(&db);
    }

    fn check_option_files_of_other_jobs(db: &MariaDbPair) {
        let write_options = |text: &str| std::fs::write(db.files.path().join("my.cnf"), text).expect("written");
        let filters = "[mysqldump]\nignore-table=shop.orders\n[mysqlbinlog]\ndatabase=other\n";
        write_options(filters);
        write_on_replica(db, 1, "INSERT INTO shop.orders VALUES (1000000, 'errant')");
        assert!(rejoin(db, 1));
        assert_eq!(count_saved_files(db, "errant-", "'errant'"), 1);

        write_on_replica(db, 1, "INSERT INTO shop.orders VALUES (1000000, 'purged')");
        purge_binary_logs(db, 1);
        write_options(&format!("{filters}[client]\nssl-mode=REQUIRED\n"));
        assert_exit(&db.group.rejoin(1), 3);
        assert_eq!(db.count(1, "purged"), "1");
        db.group.world.baton(&["abort", "shopdb-2", "-r", "to edit the file", "--watch"]);
        write_options(filters);
        assert!(rejoin(db, 1));
        assert_eq!(count_saved_files(db, "dump-", "'purged'"), 1);
    }

    fn check_unlogged_writes(db: &MariaDbPair) {
        let write_unlogged = |note: &str| {
            write_on_replica(db, 1, &format!("SET sql_log_bin = 0; INSERT INTO shop.orders VALUES (1000000, {note})"));
        };
        write_unlogged("'unlogged'");
        assert!(rejoin(db, 1));
        assert_eq!(count_saved_files(db, "dump-", "'unlogged'"), 1);

        write_unlogged("'given up'");
        let without_dump = ["run", "shopdb", "rejoin", "--yes", "-i", "member=db2", "-i", "dump=false"];
        assert_exit(&db.group.world.baton(&without_dump), 0);
        assert_eq!(count_saved_files(db, "dump-", "'given up'"), 0);
    }

    #[test]
    fn mysql_8_replica_rejoins_from_any_state() {
        let Some(mut db) = start("8.4") else { return };
        assert!(db.insert_order(0, "replicated"));

        eprintln!("case: an errant transaction, while both threads run");
        write_on_replica(&db, 1, "INSERT INTO shop.orders VALUES (1000000, 'errant')");
        db.group.wait_for_assessment(1, "not_ready", "errant");
        assert!(db.servers[1].upstream().expect("a status").is_some());
        assert_exit(&db.group.switchover(), 5);
        assert!(rejoin(&db, 1));
        assert_eq!(count_saved_files(&db, "errant-", "'errant'"), 1);
        assert_eq!(count_saved_files(&db, "errant-", "'replicated'"), 0);

        eprintln!("case: an errant transaction whose binary log is purged");
        write_on_replica(&db, 1, "INSERT INTO shop.orders VALUES (1000000, 'purged')");
        purge_binary_logs(&db, 1);
        assert!(rejoin(&db, 1));
        assert_eq!(count_saved_files(&db, "dump-", "'purged'"), 1);

        eprintln!("case: a failed SQL thread, and a clone that fails after it has dropped the data");
        write_on_replica(&db, 1, "SET sql_log_bin = 0; INSERT INTO shop.orders VALUES (2000000, 'unlogged')");
        db.sql(0, "INSERT INTO shop.orders VALUES (2000000, 'conflict')");
        db.group.wait_for_assessment(1, "not_ready", "SQL thread has failed");
        interrupt_clone(&mut db);
        db.group.wait_for_assessment(1, "not_ready", "clone has not finished");
        db.group.failover_accepting_loss().assert_refused("BTN-0106", &["may be incomplete"]);
        assert!(rejoin(&db, 1));

        eprintln!("case: an old primary that has nothing of its own");
        db.servers[0].kill();
        assert_exit(&db.group.failover_accepting_loss(), 0);
        db.restart(0);
        assert!(db.insert_order(1, "after the failover") && !rejoin(&db, 0));

        eprintln!("case: an old primary that needs purged binary logs");
        db.servers[1].kill();
        assert_exit(&db.group.failover_accepting_loss(), 0);
        assert!(db.insert_order(0, "only in the tables"));
        purge_binary_logs(&db, 0);
        db.restart(1);
        assert!(rejoin(&db, 1));

        eprintln!("case: a new server");
        db.servers[1].install(&db.group.world.registry, PASSWORD).expect("an empty server");
        assert!(rejoin(&db, 1));
    }

    fn purge_binary_logs(db: &MariaDbPair, member: usize) {
        let status = db.sql(member, "FLUSH LOCAL BINARY LOGS; SHOW BINARY LOG STATUS");
        let (newest, _) = status.split_once('\t').expect("a file name");
        // A file stays while the connection of a lost replica still reads it.
        let purge = format!("PURGE BINARY LOGS TO '{newest}'; SELECT GTID_SUBSET(@@gtid_executed, @@gtid_purged)");
        db.wait_for_result(member, &purge, "1");
    }

    /// Kills server 1 while a rejoin clones it, aborts the run, and starts the server again.
    fn interrupt_clone(db: &mut MariaDbPair) {
        db.sql(1, "SET GLOBAL clone_max_data_bandwidth = 1, GLOBAL clone_max_concurrency = 1");
        let run = db.group.world.start_run(&["run", "shopdb", "rejoin", "-i", "member=db2"]);
        let copy = "SELECT state FROM performance_schema.clone_progress WHERE stage = 'FILE COPY'";
        db.wait_for_result(1, copy, "In Progress");
        db.servers[1].kill();
        db.group.world.wait_for_run(&run, "halts", |view| view["phase"] == "halted");
        db.group.world.baton(&["abort", &run, "-r", "the clone failed", "--watch"]);
        db.restart(1);
    }

    #[test]
    fn mysql_keeps_options_and_events_through_rollback_and_restart() {
        let Some(mut db) = start("9") else { return };
        let read_options = |db: &MariaDbPair, replica| {
            let columns = "SELECT ssl_ca_file, ssl_verify_server_certificate, tls_version, connection_retry_count,
                heartbeat_interval, compression_algorithm, desired_delay, privilege_checks_user, require_row_format";
            let tables = "performance_schema.replication_connection_configuration
                JOIN performance_schema.replication_applier_configuration USING (channel_name)";
            db.sql(replica, &format!("{columns} FROM {tables}"))
        };
        let assert_events_run_on = |db: &MariaDbPair, primary: usize| {
            let states = "SELECT event_name, status, definer FROM information_schema.events ORDER BY 1";
            assert_eq!(db.sql(primary, states), "it's `off`\tDISABLED\tapp@127.%\ntick\tENABLED\troot@localhost");
            let last = db.sql(primary, "SELECT IFNULL(MAX(id), 0) FROM shop.ticks");
            let writers = format!("SELECT DISTINCT server FROM shop.ticks WHERE id > {last}");
            db.wait_for_result(1 - primary, &writers, &(primary + 1).to_string());
            assert!(!db.sql(1 - primary, states).contains("ENABLED"));
            db.group.wait_until_healthy();
        };
        // The first event is running most of the time.
        db.sql(
            0,
            "CREATE TABLE shop.ticks (id SERIAL, server INT);
             CREATE EVENT shop.tick ON SCHEDULE EVERY 1 SECOND DO INSERT INTO shop.ticks (server) SELECT @@server_id + SLEEP(0.8);
             CREATE DEFINER = app@'127.%' EVENT shop.`it's ``off``` ON SCHEDULE EVERY 1 SECOND DISABLE DO DELETE FROM shop.orders",
        );
        db.sql(
            1,
            "STOP REPLICA; CHANGE REPLICATION SOURCE TO SOURCE_TLS_VERSION = 'TLSv1.3', SOURCE_RETRY_COUNT = 777,
             SOURCE_HEARTBEAT_PERIOD = 7, SOURCE_COMPRESSION_ALGORITHMS = 'zstd', SOURCE_DELAY = 1,
             PRIVILEGE_CHECKS_USER = baton@'127.%', REQUIRE_ROW_FORMAT = 1; START REPLICA",
        );
        let options = read_options(&db, 1);
        assert_events_run_on(&db, 0);
        assert_exit(&db.group.switchover(), 0);
        assert_eq!(read_options(&db, 0), options);
        assert_events_run_on(&db, 1);

        let session = db.lock(1, "LOCK TABLES shop.orders WRITE");
        assert_exit(&db.group.switchover(), 1);
        db.unlock(1, session);
        assert_exit(&db.group.world.baton(&["auto", "rearm", "shopdb", "--reason", "a test"]), 0);
        assert_events_run_on(&db, 1);

        assert!(rejoin(&db, 0));
        assert_eq!(read_options(&db, 0), options);

        db.servers[1].kill();
        db.restart(1);
        assert!(!db.insert_order(1, "read-only"));
        assert_exit(&db.group.world.baton(&["run", "shopdb", "start", "--yes"]), 0);
        assert_events_run_on(&db, 1);

        let session = db.lock(1, "FLUSH TABLES WITH READ LOCK");
        db.group.wait_for_alert("serving/commits");
        db.unlock(1, session);
    }

    mod release {
        use super::*;

        #[test]
        fn mysql_rejoin_saves_write_that_failover_lost() {
            let Some(mut db) = start("8.4") else { return };
            db.sql(0, "CREATE TABLE shop.visits (id INT) ENGINE = MyISAM; INSERT INTO shop.visits VALUES (7)");
            db.wait_for_result(1, "SELECT id FROM shop.visits", "7");
            db.sql(1, "STOP REPLICA IO_THREAD");
            assert!(db.insert_order(0, "the only copy"));
            db.group.wait_for_assessment(1, "not_ready", "I/O thread");
            db.servers[0].kill();
            assert_exit(&db.group.failover_accepting_loss(), 0);
            db.restart(0);

            // A clone would empty the MyISAM table.
            let refused = db.group.rejoin(0);
            assert_eq!(db.sql(0, "SELECT id FROM shop.visits"), "7");
            assert_exit(&refused, 3);
            assert!(format!("{refused:?}").contains("shop.visits"), "{refused:?}");
            eventually("a warning about the table", || {
                let warnings = db.group.status()["members"][1]["replication"]["warnings"].to_string();
                if warnings.contains("shop.visits") { Ok(()) } else { Err(warnings) }
            });
            db.sql(1, "ALTER TABLE shop.visits ENGINE = InnoDB");
            db.group.world.baton(&["abort", "shopdb-2", "-r", "the table is converted", "--watch"]);

            assert!(rejoin(&db, 0));
            assert_eq!(db.sql(0, "SELECT id FROM shop.visits"), "7");
            assert_eq!(count_saved_files(&db, "errant-", "the only copy"), 1);
        }
    }
}
