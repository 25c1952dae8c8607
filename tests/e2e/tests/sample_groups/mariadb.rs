//! Tests the MariaDB sample group. It must not promote an unhealthy replica unless the operator accepts data loss, and
//! must never destroy the only copy of a write.

use baton_system_tests::eventually;
use rustix::process::Signal;

use crate::{
    mariadb_pair::{MariaDbPair, create_certificate},
    sample_group::assert_exit,
};

/// Replica faults to inject. Each case holds a name, the SQL to run on the replica, the replication state that `baton
/// status` must show, and a substring of the reason shown.
const REPLICA_FAULTS: [(&str, &str, &str, &str); 8] = [
    ("paused", "STOP SLAVE SQL_THREAD", "not_ready", "SQL thread is stopped"),
    ("disconnected", "STOP SLAVE IO_THREAD", "not_ready", "I/O thread is not running"),
    ("stopped", "STOP SLAVE", "not_ready", "SQL thread is stopped"),
    ("delayed", "STOP SLAVE; CHANGE MASTER TO MASTER_DELAY = 3600; START SLAVE", "lagging", ""),
    ("diverged", "INSERT INTO shop.orders (id, note) VALUES (1000000, 'errant')", "not_ready", "errant transaction"),
    (
        "failed",
        "SET sql_log_bin = 0; INSERT INTO shop.orders (note) VALUES ('conflict')",
        "not_ready",
        "Duplicate entry",
    ),
    (
        "filtered",
        "STOP SLAVE; SET GLOBAL replicate_ignore_table = 'shop.orders'; START SLAVE",
        "not_ready",
        "replication filter",
    ),
    ("missing table", "SET sql_log_bin = 0; DROP TABLE shop.customers", "not_ready", "shop with 2 table(s)"),
];

/// Returns the primary and the replica, once the replica has applied everything.
fn roles(db: &MariaDbPair) -> (usize, usize) {
    let primary = db.group.primary();
    db.wait_for_result(1 - primary, "SELECT @@gtid_slave_pos", &db.sql(primary, "SELECT @@gtid_binlog_pos"));
    (primary, 1 - primary)
}

/// Asserts that `baton status` reports the replica's problem, and that no switchover or failover starts unless the
/// operator accepts data loss.
fn assert_moves_are_refused(db: &MariaDbPair, primary: usize, assessment: &str, reason: &str) {
    let replica = 1 - primary;
    assert!(db.insert_order(primary, "while unfit"));
    db.group.wait_for_assessment(replica, assessment, reason);
    db.group.wait_for_alert(&format!("standby/{}", db.group.members[replica]));
    assert_exit(&db.group.switchover(), 5);
    assert_exit(&db.group.failover(), 5);
    assert!(db.insert_order(primary, "after the refusals"), "the primary still accepts writes");
}

/// Kills the primary. The automatic failover must raise an alert instead of starting a run.
fn assert_no_automatic_failover(db: &mut MariaDbPair, primary: usize) {
    // Before killing the primary, keep it running for `max_lag` plus two replication status polls. Baton can detect
    // replication lag only while the primary is up.
    let seen = || db.group.status()["members"][primary]["replication"]["seen"].as_u64().expect("a sample");
    if db.group.status()["members"][1 - primary]["replication"]["assessment"] != "not_ready" {
        let enough = seen() + 5000;
        eventually("the primary is ahead for longer than max_lag", || match seen() {
            seen if seen >= enough => Ok(()),
            seen => Err(seen.to_string()),
        });
    }
    let last_run = db.group.newest_run();
    db.servers[primary].kill();
    db.group.wait_for_alert("automatic/missed");
    assert_eq!((db.group.primary(), db.group.newest_run()), (primary, last_run), "no run has started");
}

fn force_failover_and_rejoin(db: &mut MariaDbPair, old: usize) {
    assert_exit(&db.group.failover_accepting_loss(), 0);
    db.restart(old);
    assert!(db.insert_order(1 - old, "after the failover") && !db.insert_order(old, "split brain"));
    assert_exit(&db.group.rejoin(old), 0);
}

/// Checks that a forced failover is refused with `remedy` in the error message. Then calls `repair`, and checks that
/// the forced failover now succeeds.
fn check_case_with_remedy(db: &mut MariaDbPair, assessment: &str, remedy: &str, repair: impl FnOnce(&mut MariaDbPair)) {
    let primary = db.group.primary();
    assert_moves_are_refused(db, primary, assessment, "");
    assert_no_automatic_failover(db, primary);
    db.group.failover_accepting_loss().assert_refused("BTN-0106", &[remedy]);
    // Pause automatic failover. Otherwise it could start as soon as the repair makes the replica ready, before the
    // forced failover.
    assert_exit(&db.group.world.baton(&["auto", "pause", "shopdb", "--reason", "a test"]), 0);
    repair(db);
    force_failover_and_rejoin(db, primary);
    assert_exit(&db.group.world.baton(&["auto", "resume", "shopdb", "--reason", "a test"]), 0);
    db.group.wait_until_healthy();
}

fn rejoin_copies_table_that_innodb_strict_mode_would_reject(db: &MariaDbPair) {
    let (primary, replica) = roles(db);
    let columns: Vec<String> = (0..40).map(|number| format!("c{number} CHAR(255)")).collect();
    let wide = format!("CREATE TABLE shop.legacy ({}) CHARSET latin1", columns.join(", "));
    db.sql(primary, &format!("SET innodb_strict_mode = 0, sql_log_bin = 0; {wide}"));
    db.sql(replica, "SET sql_log_bin = 0; CREATE DATABASE stray; CREATE TABLE stray.notes (id INT)");
    assert!(db.insert_order(primary, "first"));

    assert_exit(&db.group.rejoin(replica), 0);
    assert_eq!(db.sql(replica, "SHOW TABLES FROM shop"), "legacy\norders");
    assert_eq!(db.sql(replica, "SHOW DATABASES LIKE 'stray'"), "");
    db.group.wait_until_healthy();
    assert_exit(&db.group.switchover(), 0);
    assert_eq!(db.count(replica, "first"), "1");
    assert!(db.insert_order(replica, "second") && !db.insert_order(primary, "split brain"));
    db.group.wait_until_healthy();
}

fn failed_switchover_rolls_back(db: &MariaDbPair) {
    let (primary, _) = roles(db);
    // This step fails after the primary has become read-only.
    let wait = "  - name: Wait until the replica has every transaction";
    db.apply(&[(
        wait,
        &format!("  - {{ name: Fail, on: new.db, exec.check: {{ argv: [/usr/bin/mariadb, --wrong] }} }}\n{wait}"),
    )]);
    db.group.wait_until_healthy();
    assert_exit(&db.group.switchover(), 1);
    db.group.wait_for_alert("rollback");
    assert!(db.insert_order(primary, "after the rollback"));
}

fn failover_applies_relay_log_once_no_lock_blocks_it(db: &mut MariaDbPair) {
    let (old, new) = roles(db);
    db.apply(&[("max_lag: 3s", "max_lag: 1h")]);
    let session = db.lock(new, "LOCK TABLES shop.orders READ");
    assert!((0..20).all(|_| db.insert_order(old, "queued")));
    let written = db.sql(old, "SELECT @@gtid_binlog_pos");
    eventually("the replica has received everything", || {
        let status = db.sql(new, "SHOW SLAVE STATUS");
        if status.split('\t').any(|field| field == written) { Ok(()) } else { Err(status) }
    });
    db.group.wait_for_assessment(new, "ready", "");
    db.servers[old].kill();
    db.group.failover_accepting_loss().assert_refused("BTN-0106", &["holds the lock"]);
    assert_eq!(db.group.primary(), old);
    db.unlock(new, session);
    assert_exit(&db.group.failover_accepting_loss(), 0);
    assert_eq!(db.count(new, "queued"), "20");
}

fn start_runbook_makes_restarted_primary_writable(db: &mut MariaDbPair) {
    let primary = db.group.primary();
    db.servers[primary].kill();
    db.restart(primary);
    assert!(!db.insert_order(primary, "read-only"));
    assert_exit(&db.group.world.baton(&["run", "shopdb", "start", "--yes"]), 0);
    assert!(db.insert_order(primary, "writable"));
}

mod long {
    use super::*;

    #[test]
    fn unhealthy_mariadb_replica_is_promoted_only_with_accepted_data_loss() {
        let mut db = MariaDbPair::start_with_automatic_failover("60s");
        check_replica_faults(&mut db);
        check_unresponsive_replica(&mut db);
    }

    fn check_replica_faults(db: &mut MariaDbPair) {
        db.sql(0, "CREATE TABLE shop.customers (id SERIAL)");
        for (name, statements, assessment, reason) in REPLICA_FAULTS {
            eprintln!("case: {name}");
            let (primary, replica) = roles(db);
            db.sql(replica, statements);
            assert_moves_are_refused(db, primary, assessment, reason);
            assert_no_automatic_failover(db, primary);
            force_failover_and_rejoin(db, primary);
            // The rejoined server has inherited the promoted replica's delay.
            db.sql(primary, "STOP SLAVE; CHANGE MASTER TO MASTER_DELAY = 0; START SLAVE");
            db.group.wait_until_healthy();
            db.sql(replica, "SET GLOBAL replicate_ignore_table = ''");
        }
    }

    fn check_unresponsive_replica(db: &mut MariaDbPair) {
        eprintln!("case: blocked by a lock");
        let (_, replica) = roles(db);
        let session = db.lock(replica, "LOCK TABLES shop.orders READ");
        check_case_with_remedy(db, "lagging", "KILL", |db| db.unlock(replica, session));

        eprintln!("case: frozen");
        let (_, replica) = roles(db);
        db.servers[replica].signal(Signal::STOP);
        check_case_with_remedy(db, "unknown", "Start MariaDB", |db| {
            db.servers[replica].signal(Signal::CONT);
        });

        eprintln!("case: down");
        let (_, replica) = roles(db);
        db.servers[replica].kill();
        check_case_with_remedy(db, "unknown", "Start MariaDB", |db| {
            db.restart(replica);
            db.group.wait_for_assessment(replica, "not_ready", "relay log");
        });
    }

    #[test]
    fn mariadb_switchover_failover_and_rejoin_lose_no_data() {
        let mut db = MariaDbPair::start();
        rejoin_copies_table_that_innodb_strict_mode_would_reject(&db);
        failed_switchover_rolls_back(&db);
        failover_applies_relay_log_once_no_lock_blocks_it(&mut db);
        start_runbook_makes_restarted_primary_writable(&mut db);
    }

    #[test]
    fn mariadb_replica_keeps_tls_and_other_options_in_every_runbook() {
        let mut db = MariaDbPair::start();
        let [certificate, key] = create_certificate(&db.group, "server's.pem");
        for member in [0, 1] {
            db.servers[member].options = vec![format!("--ssl-cert={certificate}"), format!("--ssl-key={key}")];
            db.servers[member].kill();
            db.restart(member);
        }
        db.sql(0, "SET GLOBAL read_only = 0");
        let assert_options = |db: &MariaDbPair, retry: &str| {
            let replica = 1 - db.group.primary();
            let note = format!("to {replica} with {retry}");
            assert!(db.insert_order(1 - replica, &note));
            db.wait_for_result(replica, &format!("SELECT COUNT(*) > 0 FROM shop.orders WHERE note = '{note}'"), "1");
            let status = db.sql(replica, "SHOW SLAVE STATUS");
            let fields: Vec<&str> = status.split('\t').collect();
            // The output is trimmed, but a connected replica's first column is not empty.
            let [connect_retry, tls, ca, verify, delay] = [4, 26, 27, 33, 47].map(|column| fields[column]);
            assert_eq!([connect_retry, tls, ca, verify, delay], [retry, "Yes", &certificate, "Yes", "1"]);
            assert!(db.sql(replica, "SHOW STATUS LIKE 'Slave_heartbeat_period'").ends_with("7.000"));
            db.group.wait_until_healthy();
        };
        db.sql(
            1,
            &format!(
            "STOP SLAVE; CHANGE MASTER TO MASTER_SSL = 1, MASTER_SSL_CA = \"{certificate}\", MASTER_CONNECT_RETRY = 3,
             MASTER_SSL_VERIFY_SERVER_CERT = 1, MASTER_HEARTBEAT_PERIOD = 7, MASTER_DELAY = 1; START SLAVE"
        ),
        );
        assert_options(&db, "3");

        assert_exit(&db.group.switchover(), 0);
        assert_options(&db, "3");

        // Every CHANGE MASTER resets the heartbeat period.
        db.sql(0, "STOP SLAVE; CHANGE MASTER TO MASTER_CONNECT_RETRY = 4, MASTER_HEARTBEAT_PERIOD = 7; START SLAVE");
        assert_exit(&db.group.rejoin(0), 0);
        assert_options(&db, "4");

        // The old primary restarts without any replication configuration.
        db.sql(0, "STOP SLAVE; CHANGE MASTER TO MASTER_CONNECT_RETRY = 5, MASTER_HEARTBEAT_PERIOD = 7; START SLAVE");
        db.servers[1].kill();
        force_failover_and_rejoin(&mut db, 1);
        assert_options(&db, "5");
    }

    mod release {
        use super::*;

        #[test]
        fn mariadb_rejoin_preserves_unreplicated_writes_when_retried() {
            let mut db = MariaDbPair::start();
            let (old, new) = roles(&db);
            db.sql(new, "STOP SLAVE IO_THREAD");
            assert!(db.insert_order(old, "the only copy"));
            db.group.wait_for_assessment(new, "not_ready", "I/O thread");
            db.servers[old].kill();
            db.group.failover().assert_refused("BTN-0170", &["--accept-data-loss"]);
            assert_exit(&db.group.failover_accepting_loss(), 0);
            db.restart(old);

            // Insert a row that exceeds the old primary's `max_allowed_packet`, so that the restore during its rejoin fails
            // halfway.
            db.sql(
                new,
                "CREATE TABLE shop.blobs (data LONGTEXT); INSERT INTO shop.blobs VALUES (REPEAT('x', 2000000))",
            );
            db.sql(old, "SET GLOBAL max_allowed_packet = 1048576");
            let failed = db.group.rejoin(old);
            let saved = db.group.saved_files("rejoin.sql.saved-");
            assert!(
                saved.iter().any(|dump| dump.contains("the only copy")),
                "the lost write was not saved: {failed:?}"
            );
            assert_exit(&failed, 3);
            let run = db.group.status()["open_run"]["id"].take();
            db.group.world.baton(&[
                "abort",
                run.as_str().expect("a halted run"),
                "-r",
                "the restore failed",
                "--watch",
            ]);
            assert_exit(&db.group.switchover(), 5);
            db.servers[new].kill();
            let failover = ["failover", "shopdb", "--to", "db1", "--accept-data-loss=shopdb", "--yes"];
            db.group.world.baton(&failover).assert_refused("BTN-0106", &["may be incomplete"]);
            db.restart(new);
            db.sql(new, "SET GLOBAL read_only = 0");

            db.sql(old, "SET GLOBAL max_allowed_packet = DEFAULT");
            assert_exit(&db.group.rejoin(old), 0);
            assert_eq!(db.sql(old, "SELECT LENGTH(data) FROM shop.blobs"), "2000000");
            assert_eq!(db.count(old, "the only copy"), "0");
            let saved = db.group.saved_files("rejoin.sql.saved-");
            assert_eq!(
                saved.iter().filter(|dump| dump.contains("the only copy")).count(),
                1,
                "of {} dumps",
                saved.len()
            );
            db.group.wait_until_healthy();
        }
    }
}
