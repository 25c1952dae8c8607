//! Sessions that delay a shutdown.

use baton_lab::postgresql::PostgresServer;
use baton_test_kit::poll::until;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio_postgres::Client;

use crate::{
    pg::PostgresPairFixture,
    pg_leftovers::{append, assert_replicates, follow_params},
    pg_upkeep::{assert_fault, expect_success, perform, query},
};

/// Opens a session whose backend handles no signal, as during a call that cannot be interrupted.
async fn open_stuck_session(server: &PostgresServer) -> (Client, i32) {
    let session = server.client().await.expect("a session");
    let pid: i32 = session.query_one("SELECT pg_backend_pid()", &[]).await.expect("a row").get(0);
    kill_process(Pid::from_raw(pid).expect("a pid"), Signal::STOP).expect("a signal");
    (session, pid)
}

async fn restart_for_new_setting(pair: &PostgresPairFixture, server: &PostgresServer, role: &str) {
    append(server, "postgresql.conf", "shared_buffers = 20MB");
    expect_success(pair, "pg.restart", server, json!({ "role": role })).await;
    assert_eq!(query(server, "current_setting('shared_buffers')").await, "20MB");
}

#[tokio::test]
async fn session_that_ignores_the_shutdown_is_ended() {
    let pair = PostgresPairFixture::new().await;
    let (a, b) = (&pair.a, &pair.b);
    let (_session, pid) = open_stuck_session(a).await;
    assert_fault(&perform(&pair, "pg.stop", a, json!({})).await, &format!("process {pid} "));
    expect_success(&pair, "pg.start", a, json!({ "role": "primary" })).await;

    for (server, role) in [(b, "standby"), (a, "primary")] {
        let _session = open_stuck_session(server).await;
        restart_for_new_setting(&pair, server, role).await;
    }
    assert_replicates(b, a).await;
}

#[tokio::test]
async fn restart_waits_for_a_slow_session_to_keep_unlogged_tables() {
    const SLOW_EXPORT: &str =
        r#"COPY (SELECT 1) TO PROGRAM 'trap "sleep 8; exit" TERM; touch exporting; sleep 120 & wait'"#;

    let pair = PostgresPairFixture::new().await;
    let a = &pair.a;
    a.run("CREATE UNLOGGED TABLE cache AS SELECT 1").await.expect("a table");
    let session = a.client().await.expect("a session");
    tokio::select! {
        ended = session.batch_execute(SLOW_EXPORT) => panic!("the export has ended: {ended:?}"),
        () = until("the export", || a.data().join("exporting").exists()) => {}
    }

    restart_for_new_setting(&pair, a, "primary").await;
    assert_eq!(query(a, "SELECT count(*) FROM cache").await, "1");
}

#[tokio::test]
async fn rejoin_completes_the_smart_shutdown_of_a_standby() {
    let pair = PostgresPairFixture::new().await;
    let (a, b) = (&pair.a, &pair.b);
    let _pooled = b.client().await.expect("a session");
    kill_process(b.postmaster().and_then(Pid::from_raw).expect("a postmaster"), Signal::TERM).expect("a signal");
    let lock_file = b.data().join("postmaster.pid");
    until("the shutdown", || std::fs::read_to_string(&lock_file).is_ok_and(|text| text.contains("stopping"))).await;

    expect_success(&pair, "pg.follow", b, follow_params(b, a, "follow")).await;
    assert_replicates(b, a).await;
}
