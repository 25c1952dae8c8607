//! What the coordinators learn from the samples of servers that respond, but cannot serve as they should.

use std::fs;

use anyhow::{Context as _, Result, anyhow, ensure};
use baton_lab::postgresql::PostgresServer;
use baton_model::{
    action::Action,
    database::{CommitEvidence, Database as _, PostgreSql, ServerReport, ServerSample},
};
use serde_json::{Value, json};
use tokio_postgres::{Config, NoTls};

use crate::{
    pg::PostgresPairFixture,
    pg_healing::{TIMEOUT, alter_system, eventually, execute, perform, quorum, restart_with, runner},
};

/// Selects one kind of finding.
type Finding = fn(ServerReport) -> Option<String>;

const CANNOT_COMMIT: Finding = |report| report.cannot_commit;
const WARNINGS: Finding = |report| Some(report.status.warnings.join("\n"));

async fn sample(server: &PostgresServer) -> Result<Value> {
    let action = Action::parse("replica.status", &json!({ "server": server.location() }));
    let action = baton_agent::bind(&action.map_err(|error| anyhow!("{error}"))?)?;
    let success = action.act(&runner().context(TIMEOUT)).await.map_err(|failure| anyhow!("{failure:?}"))?;
    Ok(success.data)
}

async fn find(pair: &PostgresPairFixture, server: &PostgresServer, finding: Finding) -> Result<String> {
    let host = server.name.parse().expect("a name");
    let data = sample(server).await?;
    let primary = if server.name == pair.a.name { None } else { Some(sample(&pair.a).await?) };

    let sample = ServerSample { host: &host, data: &data, primary: primary.as_ref(), peers: &[], databases: &[] };
    Ok(finding(PostgreSql.read(&sample).context("the sample is unreadable")?).unwrap_or_default())
}

async fn wait_for(pair: &PostgresPairFixture, server: &PostgresServer, finding: Finding, text: &str) {
    eventually(text, async || {
        let found = find(pair, server, finding).await?;
        ensure!(found.contains(text), "{found}");
        Ok(())
    })
    .await;
}

async fn wait_for_end(pair: &PostgresPairFixture, server: &PostgresServer, finding: Finding, text: &str) {
    eventually("the end of a finding", async || {
        let found = find(pair, server, finding).await?;
        ensure!(!found.contains(text), "{found}");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn read_only_default_is_reported_unless_a_database_is_writable() {
    const SETTING: &str = "default_transaction_read_only";
    let pair = PostgresPairFixture::new().await;
    let (a, b) = (&pair.a, &pair.b);
    execute(a, "CREATE DATABASE archive").await;

    alter_system(b, &format!("{SETTING} = on")).await;
    wait_for(&pair, b, |report| report.cannot_take_over, SETTING).await;

    alter_system(a, &format!("{SETTING} = on")).await;
    wait_for(&pair, a, CANNOT_COMMIT, "ALTER SYSTEM").await;
    alter_system(a, &format!("{SETTING} = off")).await;
    wait_for_end(&pair, a, CANNOT_COMMIT, SETTING).await;

    execute(a, &format!("ALTER DATABASE archive SET {SETTING} = on")).await;
    execute(a, &format!("ALTER DATABASE postgres SET {SETTING} = on")).await;
    wait_for(&pair, a, CANNOT_COMMIT, "on for archive, postgres").await;
    // The archive stays read-only, as if on purpose.
    execute(a, &format!("BEGIN READ WRITE; ALTER DATABASE postgres RESET {SETTING}; COMMIT")).await;
    wait_for_end(&pair, a, CANNOT_COMMIT, SETTING).await;
}

#[tokio::test]
async fn server_without_free_connection_slots_is_reported() {
    let pair = PostgresPairFixture::new().await;
    execute(&pair.a, "CREATE ROLE shop LOGIN").await;
    pair.a.wait_for_standbys(1).await.expect("the standby has the role");

    let cases: [(&PostgresServer, Finding); 2] = [(&pair.a, CANNOT_COMMIT), (&pair.b, |report| report.drawback)];
    for (server, finding) in cases {
        let mut config = Config::new();
        config.host(&server.address).port(server.port).user("shop").dbname("postgres");
        let mut sessions = Vec::new();
        eventually("full connection slots", async || {
            while let Ok(session) = config.connect(NoTls).await {
                sessions.push(session);
            }
            ensure!(find(&pair, server, finding).await?.contains("connection slots"));
            Ok(())
        })
        .await;

        drop(sessions);
        wait_for_end(&pair, server, finding, "connection slots").await;
    }
}

#[tokio::test]
async fn standby_that_would_serve_differently_is_reported() {
    let pair = PostgresPairFixture::new().await;
    let (a, b) = (&pair.a, &pair.b);
    for server in [a, b] {
        restart_with(server, "archive_mode = on\narchive_command = 'test -e %p'");
    }

    let rules = a.data().join("pg_hba.conf");
    let original = fs::read_to_string(&rules).expect("read");
    fs::write(&rules, format!("host shop app 10.1.0.0/16 scram-sha-256\n{original}")).expect("written");
    wait_for(&pair, b, WARNINGS, "pg_hba.conf on b lacks the primary's rule in line 1").await;
    fs::write(&rules, original).expect("written");

    alter_system(b, "archive_command = '/bin/true'").await;
    wait_for(&pair, b, WARNINGS, "archive_command is 'true' on b, but 'test' on the primary").await;
    alter_system(b, "archive_command = 'HOST=b /usr/bin/test -f %p'").await;

    execute(b, "SELECT pg_create_physical_replication_slot('left', true)").await;
    execute(a, "INSERT INTO t VALUES (0)").await;
    wait_for(&pair, b, WARNINGS, "unused replication slot left on b").await;
    execute(b, "SELECT pg_drop_replication_slot('left')").await;

    for text in ["pg_hba.conf on b", "archive_command is", "unused replication slot"] {
        wait_for_end(&pair, b, WARNINGS, text).await;
    }
}

#[tokio::test]
async fn failing_archiver_is_reported_until_it_works() {
    const SWITCH_WAL: &str = "INSERT INTO t VALUES (0); SELECT pg_switch_wal()";
    let pair = PostgresPairFixture::new().await;
    restart_with(&pair.a, "archive_mode = on\narchive_command = 'test -e ../works'");

    execute(&pair.a, SWITCH_WAL).await;
    wait_for(&pair, &pair.a, |report| report.archive_failure, "fails").await;

    fs::write(pair.a.home.join("works"), "").expect("written");
    execute(&pair.a, SWITCH_WAL).await;
    wait_for_end(&pair, &pair.a, |report| report.archive_failure, "archiv").await;
}

#[tokio::test]
async fn synchronous_standby_counts_as_confirming_only_while_it_flushes() {
    let pair = PostgresPairFixture::new().await;
    perform(&pair.agent(), "replica.set_synchronous", &pair.a, json!({ "quorum": quorum(&["b"]) })).await;

    for is_frozen in [false, true] {
        if is_frozen {
            pair.b.freeze_process("walreceiver");
        }
        execute(&pair.a, "SET synchronous_commit = local; INSERT INTO t VALUES (0)").await;
        eventually("the standby's state", async || {
            let data = sample(&pair.a).await?;
            ensure!(CommitEvidence::of(&data).confirming.contains("b") != is_frozen, "{data}");
            Ok(())
        })
        .await;
    }
    pair.b.thaw();
}

#[tokio::test]
async fn hung_checks_do_not_keep_commits_blocked() {
    let pair = PostgresPairFixture::new().await;
    let (agent, a) = (pair.agent(), &pair.a);
    perform(&agent, "replica.set_synchronous", a, json!({ "quorum": quorum(&["b"]) })).await;
    let locker = a.client().await.expect("a session");
    locker.batch_execute("BEGIN; LOCK pg_subscription, pg_hba_file_rules, pg_stat_archiver").await.expect("the locks");
    wait_for(&pair, a, WARNINGS, "not checked on a: subscriptions").await;

    pair.b.power_off().expect("it ends");
    perform(&agent, "replica.status", a, json!({})).await;
    perform(&agent, "replica.set_synchronous", a, json!({ "quorum": quorum(&[]) })).await;

    tokio::time::timeout(TIMEOUT, execute(a, "INSERT INTO t VALUES (0)")).await.expect("commits wait for no standby");
}
