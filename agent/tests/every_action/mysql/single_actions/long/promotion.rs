//! Tests `mysql.start` and `mysql.promote` on servers whose replication or clients are in trouble.

use std::{
    io::Read as _,
    net::SocketAddr,
    time::{Duration, Instant},
};

use anyhow::ensure;
use baton_lab::mariadb::Flavor;
use baton_test_kit::poll::poll_until;
use rustix::process::Signal;
use serde_json::json;
use tokio::net::TcpSocket;

use crate::mysql::single_actions::{ActionLab, TIMEOUT, for_each_flavor, spawn};

/// Promotes server 1 as a failover does that accepts data loss.
fn fail_over(lab: &ActionLab) {
    let servers = [lab.address(0), lab.address(1)];
    let params =
        json!({ "old_primary": servers[0], "servers": servers, "accept_data_loss": true, "keep_reachable": true });
    lab.perform(1, "mysql.catch_up", params);
    lab.perform(1, "mysql.promote", json!({ "alone": true }));
    assert!(lab.insert(1));
}

#[test]
fn only_an_asynchronous_start_ends_the_wait_for_a_replica() {
    for_each_flavor(|lab| {
        lab.pair.servers[1].kill();
        if lab.flavor != Flavor::MariaDb {
            lab.sql(0, "INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'");
        }
        lab.sql(
            0,
            "SET GLOBAL rpl_semi_sync_master_timeout = 3600000, GLOBAL rpl_semi_sync_master_wait_point = AFTER_SYNC,
             GLOBAL rpl_semi_sync_master_enabled = 1",
        );

        check_rollback_leaves_commits_waiting(lab);
        check_blocked_clients_are_released(lab);
    });
}

fn check_rollback_leaves_commits_waiting(lab: &ActionLab) {
    lab.perform(0, "mysql.stop", json!({}));
    let params = json!({ "semi_sync": { "timeout_ms": 3_600_000, "waits_without_replica": true } });
    lab.try_step("1/undo", 0, "mysql.start", params).expect("the rollback succeeds");

    assert_eq!(lab.sql(0, "SELECT @@read_only + 0"), "0");
    let status = lab.sql(0, "SHOW STATUS LIKE 'rpl_semi_sync_master_status'");
    assert!(status.ends_with("ON"), "the primary would acknowledge commits alone");
}

/// In MariaDB, the second group of commits waits while it holds the binary log's lock.
fn check_blocked_clients_are_released(lab: &ActionLab) {
    let block_client = |count: usize| {
        let insert = "INSERT INTO shop.orders (note) VALUES ('blocked')";
        let client = spawn(&mut lab.pair.servers[0].order_client().command(insert));
        let waiting = "SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE 'INSERT%' AND time >= 1";
        lab.wait_for_result(0, waiting, &count.to_string());
        client
    };
    let clients = Vec::from_iter((1..=4).map(block_client));

    lab.wait_for_probe(0, "commits", Some("no semi-synchronous replica is connected"));
    let sample = lab.sample(0).expect("a sample");
    assert!(sample["databases"].is_array(), "the sample has waited behind the commits: {sample}");

    lab.perform(0, "mysql.start", json!({ "asynchronous": true }));
    assert_eq!(lab.sql(0, "SELECT @@rpl_semi_sync_master_enabled + 0"), "0");
    for mut client in clients {
        assert!(client.wait().expect("the client ends").success());
    }
}

#[test]
fn incomplete_transaction_does_not_hold_up_promotion() {
    /// MySQL itself would wait a minute.
    const DEADLINE: Duration = Duration::from_secs(45);

    for_each_flavor(|lab| {
        lab.sql(0, "CREATE TABLE shop.large (filler TEXT); INSERT INTO shop.large VALUES (REPEAT('x', 1000))");
        lab.wait_for_replica();

        // The transaction exceeds what the connection can buffer.
        assert!(lab.pair.servers[1].signal(Signal::STOP));
        let doubling = "INSERT INTO shop.large SELECT * FROM shop.large;".repeat(15);
        lab.sql(0, &format!("SET binlog_format = ROW; BEGIN; {doubling} COMMIT"));
        lab.pair.servers[0].kill();
        assert!(lab.pair.servers[1].signal(Signal::CONT));
        let ended = poll_until(DEADLINE, "the end of the connection", || {
            ensure!(lab.pair.servers[1].upstream()?.is_none());
            Ok(())
        });
        ended.expect("the replica notices the loss");

        let started = Instant::now();
        fail_over(lab);
        assert!(started.elapsed() < DEADLINE, "the promotion has waited for the rest of the transaction");
        assert_eq!(lab.sql(1, "SELECT COUNT(*) FROM shop.large FOR UPDATE"), "1");
    });
}

#[test]
fn restarted_replica_is_broken_but_can_be_promoted() {
    for_each_flavor(|lab| {
        lab.pair.servers[0].kill();
        lab.restart(1, &[]);
        lab.wait_until_broken("may have dropped its relay log");
        fail_over(lab);
    });
}

#[test]
fn mariadb_replica_without_gtid_is_broken_but_can_be_promoted() {
    let mut lab = ActionLab::start(Flavor::MariaDb);
    lab.sql(1, "STOP SLAVE; CHANGE MASTER TO MASTER_USE_GTID = no; START SLAVE");
    lab.wait_for_replica();
    lab.wait_until_broken("MASTER_USE_GTID");

    lab.pair.servers[0].kill();
    fail_over(&lab);
}

/// Connects from the primary's address without a login, as a TCP check does. The server exempts 127.0.0.1.
fn is_blocked_by_replica(lab: &ActionLab) -> bool {
    let address = |host, port| SocketAddr::new(lab.address(host).parse().expect("an IP"), port);
    let connected = lab.runtime.block_on(async {
        let socket = TcpSocket::new_v4()?;
        socket.bind(address(0, 0))?;
        socket.connect(address(1, lab.pair.servers[1].port)).await?.into_std()
    });
    let mut stream = connected.expect("the server listens");

    let mut greeting = [0; 7];
    stream.set_nonblocking(false).expect("a blocking socket");
    stream.read_exact(&mut greeting).expect("a response");
    // An error packet with ER_HOST_IS_BLOCKED.
    greeting.ends_with(&[0xff, 0x69, 0x04])
}

#[test]
fn promotion_unblocks_the_hosts_of_health_checks() {
    let mut lab = ActionLab::start(Flavor::MariaDb);
    // Only a server that resolves names blocks hosts.
    lab.restart(1, &["--skip-name-resolve=0", "--max-connect-errors=1"]);
    let blocked = poll_until(TIMEOUT, "a blocked host", || {
        ensure!(is_blocked_by_replica(&lab));
        Ok(())
    });
    blocked.expect("the server blocks the host");

    lab.perform(1, "mysql.promote", json!({}));
    assert!(!is_blocked_by_replica(&lab));
}
