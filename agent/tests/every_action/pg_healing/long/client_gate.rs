//! Closes a primary to its clients, and reopens it.

use std::time::Duration;

use anyhow::ensure;
use baton_agent_postgresql::pg::{ClientGate, CommitTester};
use baton_lab::postgresql::PostgresServer;
use tokio::time::{Instant, sleep};

use crate::{
    pg::PostgresPairFixture,
    pg_healing::{POLL_INTERVAL, TIMEOUT, alter_system, eventually, execute, location, query, runner},
    pg_leftovers::append,
};

/// No condition shows that the keeper has decided to report nothing.
const CLOSED_TIME: Duration = Duration::from_secs(3);
const WRITE: &str = "INSERT INTO t VALUES (0)";

async fn connect_gate(server: &PostgresServer) -> ClientGate {
    let tester = CommitTester::connect(&location(server), &runner(), TIMEOUT).await.expect("a session");
    ClientGate::new(&tester, runner())
}

async fn keep_closed(gate: &mut ClientGate) {
    eventually("a closed primary", async || Ok(gate.close(POLL_INTERVAL).await.map(drop)?)).await;

    let deadline = Instant::now() + CLOSED_TIME;
    while Instant::now() < deadline {
        // The agent ignores errors too, and tries again.
        assert!(!matches!(gate.close(POLL_INTERVAL).await, Ok(true)), "the keeper has reported a write");
        sleep(POLL_INTERVAL).await;
    }
}

async fn reopen(gate: &mut ClientGate, server: &PostgresServer) {
    eventually("an open primary", async || {
        gate.open().await?;
        server.run(WRITE).await
    })
    .await;
}

/// Runs the statements in turn, each in a new session, whether or not they succeed.
async fn repeat(server: &PostgresServer, statements: &[&str]) {
    for sql in statements.iter().cycle() {
        drop(server.run(sql).await);
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn readers_and_autovacuum_count_as_no_write_past_the_gate() {
    let pair = PostgresPairFixture::new().await;
    let mut gate = connect_gate(&pair.a).await;
    // These rows make an ANALYZE due at every moment until the gate closes.
    let rows = "SET synchronous_commit = off; INSERT INTO t SELECT generate_series(1, 1000)";
    execute(&pair.a, "ALTER TABLE t SET (autovacuum_analyze_scale_factor = 0)").await;

    for (naptime, statements) in
        [(60, &["SET synchronous_commit = off; SELECT txid_current()"][..]), (1, &["SELECT count(*) FROM t", rows])]
    {
        let prepare = format!("ALTER SYSTEM SET autovacuum_naptime = {naptime}");
        for sql in [prepare.as_str(), "SELECT pg_reload_conf()"].iter().chain(statements) {
            eventually("the end of the last keeper", async || pair.a.run(sql).await).await;
        }

        tokio::select! {
            () = repeat(&pair.a, statements) => {}
            () = keep_closed(&mut gate) => {}
        }
        assert!(pair.a.run(WRITE).await.is_err(), "the primary is open");
        reopen(&mut gate, &pair.a).await;
    }
}

#[tokio::test]
async fn closed_primary_reopens_without_its_keeper() {
    let pair = PostgresPairFixture::new().await;
    // After a backend's crash, only the loaded setting is left of the gate.
    alter_system(&pair.a, "default_transaction_read_only = on").await;
    eventually("a read-only primary", async || {
        ensure!(pair.a.run(WRITE).await.is_err());
        Ok(())
    })
    .await;
    execute(&pair.a, "ALTER SYSTEM SET default_transaction_read_only = off").await;

    reopen(&mut connect_gate(&pair.a).await, &pair.a).await;
}

#[tokio::test]
async fn clearing_standby_names_reopens_primary_without_agent() {
    let pair = PostgresPairFixture::new().await;
    alter_system(&pair.a, "synchronous_standby_names = 'ANY 1 (lost)'").await;
    keep_closed(&mut connect_gate(&pair.a).await).await;

    // The agent may die before it removes these lines. ALTER SYSTEM must not make them permanent.
    let lines = "autovacuum = off\n\
        baton.temporary = 'autovacuum'\n\
        default_transaction_read_only = on\n\
        baton.temporary = 'default_transaction_read_only'";
    append(&pair.a, "postgresql.auto.conf", lines);
    eventually("the new setting", async || pair.a.run("ALTER SYSTEM SET synchronous_standby_names = ''").await).await;

    eventually("an open primary", async || pair.a.run(WRITE).await).await;
    assert_eq!(query(&pair.a, "current_setting('autovacuum')").await.expect("a setting"), "on");
}
