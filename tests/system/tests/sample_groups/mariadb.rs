//! The MariaDB sample never promotes an unfit replica without consent, and never destroys the only copy of a write.

use baton_system_tests::eventually;
use rustix::process::Signal;

use crate::{mariadb_servers::MariaDb, sample_group::assert_exit};

/// Name, statements on the replica, assessment, and words of its reason.
const UNFIT_BY_SQL: [(&str, &str, &str, &str); 8] = [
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
fn roles(db: &MariaDb) -> (usize, usize) {
    let primary = db.group.primary();
    db.wait_for_result(1 - primary, "SELECT @@gtid_slave_pos", &db.sql(primary, "SELECT @@gtid_binlog_pos"));
    (primary, 1 - primary)
}

/// Status names the problem, and no move starts without consent.
fn assert_moves_are_refused(db: &MariaDb, primary: usize, assessment: &str, reason: &str) {
    let replica = 1 - primary;
    assert!(db.order(primary, "while unfit"));
    db.group.wait_for_assessment(replica, assessment, reason);
    db.group.wait_for_alert(&format!("standby/{}", db.group.members[replica]));
    assert_exit(&db.group.switchover(), 5);
    assert_exit(&db.group.failover(), 5);
    assert!(db.order(primary, "after the refusals"), "the primary still accepts writes");
}

/// Kills the primary. The automatic failover must raise an alert instead of starting a run.
fn assert_no_automatic_failover(db: &mut MariaDb, primary: usize) {
    // Only the time until the primary is lost counts as lag. This is `max_lag` and two sample intervals.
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

fn force_failover_and_rejoin(db: &mut MariaDb, old: usize) {
    assert_exit(&db.group.failover_accepting_loss(), 0);
    db.restart(old);
    assert!(db.order(1 - old, "after the failover") && !db.order(old, "split brain"));
    assert_exit(&db.group.rejoin(old), 0);
}

/// The forced failover is refused with `remedy` in its message, and works after `repair`.
fn check_case_with_remedy(db: &mut MariaDb, assessment: &str, remedy: &str, repair: impl FnOnce(&mut MariaDb)) {
    let primary = db.group.primary();
    assert_moves_are_refused(db, primary, assessment, "");
    assert_no_automatic_failover(db, primary);
    db.group.failover_accepting_loss().is_refused("BTN-0106", &[remedy]);
    // The repair can make the replica ready, and the automatic failover would then start first.
    assert_exit(&db.group.world.baton(&["auto", "pause", "shopdb", "--reason", "a test"]), 0);
    repair(db);
    force_failover_and_rejoin(db, primary);
    assert_exit(&db.group.world.baton(&["auto", "resume", "shopdb", "--reason", "a test"]), 0);
    db.group.wait_until_healthy();
}

fn start_with_automatic_failover() -> MariaDb {
    let db = MariaDb::start();
    let automatic = "automatic: { mode: on, any: [writes], for: 1s, grace: 1s, cooldown: 1s, runbook: failover }";
    db.apply(&[("runbooks:", &format!("lease: 60s\n{automatic}\nrunbooks:"))]);
    db.group.wait_until_healthy();
    db
}

#[test]
fn unfit_replica_is_promoted_only_with_consent() {
    let mut db = start_with_automatic_failover();
    db.sql(0, "CREATE TABLE shop.customers (id SERIAL)");
    for (name, statements, assessment, reason) in UNFIT_BY_SQL {
        eprintln!("case: {name}");
        let (primary, replica) = roles(&db);
        db.sql(replica, statements);
        assert_moves_are_refused(&db, primary, assessment, reason);
        assert_no_automatic_failover(&mut db, primary);
        force_failover_and_rejoin(&mut db, primary);
        db.group.wait_until_healthy();
        db.sql(replica, "SET GLOBAL replicate_ignore_table = ''");
    }
}

#[test]
fn unresponsive_replica_is_promoted_only_after_repair() {
    let mut db = start_with_automatic_failover();

    eprintln!("case: blocked by a lock");
    let (_, replica) = roles(&db);
    let session = db.lock(replica, "LOCK TABLES shop.orders READ");
    check_case_with_remedy(&mut db, "lagging", "KILL", |db| db.unlock(replica, session));

    eprintln!("case: frozen");
    let (_, replica) = roles(&db);
    db.servers[replica].signal(Signal::STOP);
    check_case_with_remedy(&mut db, "unknown", "Start MariaDB", |db| {
        db.servers[replica].signal(Signal::CONT);
    });

    eprintln!("case: down");
    let (_, replica) = roles(&db);
    db.servers[replica].kill();
    check_case_with_remedy(&mut db, "unknown", "Start MariaDB", |db| {
        db.restart(replica);
        db.group.wait_for_assessment(replica, "lagging", "");
    });
}

#[test]
fn moves_and_rejoins_lose_no_data() {
    let mut db = MariaDb::start();
    rejoin_restores_a_table_that_strict_mode_refuses(&db);
    failed_switchover_rolls_back(&db);
    failover_applies_transactions_queued_for_workers(&mut db);
    restarted_primary_accepts_writes_after_start(&mut db);
}

fn rejoin_restores_a_table_that_strict_mode_refuses(db: &MariaDb) {
    let (primary, replica) = roles(db);
    let columns: Vec<String> = (0..40).map(|number| format!("c{number} CHAR(255)")).collect();
    let wide = format!("CREATE TABLE shop.legacy ({}) CHARSET latin1", columns.join(", "));
    db.sql(primary, &format!("SET innodb_strict_mode = 0, sql_log_bin = 0; {wide}"));
    db.sql(replica, "SET sql_log_bin = 0; CREATE DATABASE stray; CREATE TABLE stray.notes (id INT)");
    assert!(db.order(primary, "first"));

    assert_exit(&db.group.rejoin(replica), 0);
    assert_eq!(db.sql(replica, "SHOW TABLES FROM shop"), "legacy\norders");
    assert_eq!(db.sql(replica, "SHOW DATABASES LIKE 'stray'"), "");
    db.group.wait_until_healthy();
    assert_exit(&db.group.switchover(), 0);
    assert_eq!(db.count(replica, "first"), "1");
    assert!(db.order(replica, "second") && !db.order(primary, "split brain"));
    db.group.wait_until_healthy();
}

#[test]
fn lost_writes_survive_failed_and_repeated_rejoins() {
    let mut db = MariaDb::start();
    let (old, new) = roles(&db);
    db.sql(new, "STOP SLAVE IO_THREAD");
    assert!(db.order(old, "the only copy"));
    db.group.wait_for_assessment(new, "not_ready", "I/O thread");
    db.servers[old].kill();
    db.group.failover().is_refused("BTN-0170", &["--accept-data-loss"]);
    assert_exit(&db.group.failover_accepting_loss(), 0);
    db.restart(old);

    // This row is too large for the returning server, so the restore fails halfway.
    db.sql(new, "CREATE TABLE shop.blobs (data LONGTEXT); INSERT INTO shop.blobs VALUES (REPEAT('x', 2000000))");
    db.sql(old, "SET GLOBAL max_allowed_packet = 1048576");
    let failed = db.group.rejoin(old);
    let saved = db.group.saved_files("rejoin.sql.saved-");
    assert!(saved.iter().any(|dump| dump.contains("the only copy")), "the lost write was not saved: {failed:?}");
    assert_exit(&failed, 3);
    let run = db.group.status()["open_run"]["id"].take();
    db.group.world.baton(&["abort", run.as_str().expect("a halted run"), "-r", "the restore failed", "--watch"]);
    assert_exit(&db.group.switchover(), 5);

    db.sql(old, "SET GLOBAL max_allowed_packet = DEFAULT");
    assert_exit(&db.group.rejoin(old), 0);
    assert_eq!(db.sql(old, "SELECT LENGTH(data) FROM shop.blobs"), "2000000");
    assert_eq!(db.count(old, "the only copy"), "0");
    let saved = db.group.saved_files("rejoin.sql.saved-");
    assert_eq!(saved.iter().filter(|dump| dump.contains("the only copy")).count(), 1, "of {} dumps", saved.len());
    db.group.wait_until_healthy();
}

fn failed_switchover_rolls_back(db: &MariaDb) {
    let (primary, _) = roles(db);
    // The replica never reaches this GTID, so the step fails after the primary has become read-only.
    db.apply(&[("'${last.output}', 30", "'0-1-999999' /* ${last.output} */, 0.1")]);
    db.group.wait_until_healthy();
    assert_exit(&db.group.switchover(), 1);
    db.group.wait_for_alert("rollback");
    assert!(db.order(primary, "after the rollback"));
}

fn failover_applies_transactions_queued_for_workers(db: &mut MariaDb) {
    let (old, new) = roles(db);
    db.apply(&[("max_lag: 3s", "max_lag: 1h")]);
    let session = db.lock(new, "LOCK TABLES shop.orders READ");
    assert!((0..20).all(|_| db.order(old, "queued")));
    let written = db.sql(old, "SELECT @@gtid_binlog_pos");
    eventually("the replica has received everything", || {
        let status = db.sql(new, "SHOW SLAVE STATUS");
        if status.split('\t').any(|field| field == written) { Ok(()) } else { Err(status) }
    });
    db.group.wait_for_assessment(new, "ready", "");
    db.servers[old].kill();
    let run = db.group.world.begin(&["failover", "shopdb"]);
    db.group.world.until(&run, "waits for the relay log", |view| {
        let mut steps = view["steps"].as_array().into_iter().flatten();
        steps.any(|step| step["name"] == "Apply the relay log" && step["state"] == "running")
    });
    assert_eq!(db.group.primary(), old);
    db.unlock(new, session);
    db.group.world.ends(&run, "succeeded");
    assert_eq!(db.count(new, "queued"), "20");
}

fn restarted_primary_accepts_writes_after_start(db: &mut MariaDb) {
    let primary = db.group.primary();
    db.servers[primary].kill();
    db.restart(primary);
    assert!(!db.order(primary, "read-only"));
    assert_exit(&db.group.world.baton(&["run", "shopdb", "start", "--yes"]), 0);
    assert!(db.order(primary, "writable"));
}
