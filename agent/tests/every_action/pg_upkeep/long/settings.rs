//! Limits that WAL replay needs, and settings that bypass synchronous replication.

use std::fs;

use serde_json::json;

use crate::{
    pg::PostgresPairFixture,
    pg_leftovers::{append, assert_replicates, follow_params},
    pg_upkeep::{expect_success, mentions, query, quorum_params, wait_for_sample},
};

#[tokio::test]
async fn standby_gets_the_limits_that_its_wal_requires() {
    let pair = PostgresPairFixture::new().await;
    let (a, b) = (&pair.a, &pair.b);

    append(b, "postgresql.conf", "max_connections = 40");
    b.stop_immediately().expect("it stops");
    expect_success(&pair, "pg.start", b, json!({ "role": "standby" })).await;
    let file = fs::read_to_string(b.data().join("postgresql.auto.conf")).expect("read");
    assert!(!file.contains("max_connections"), "{file}");
    wait_for_sample(b, |state| state.pending_restart.iter().flatten().any(|name| name == "max_connections")).await;

    append(a, "postgresql.conf", "max_connections = 120");
    a.run_init_script("stop").and_then(|()| a.run_init_script("start")).expect("a restart");
    wait_for_sample(b, |state| mentions(&state.low_setting, "max_connections is 50, but 120 on the primary")).await;
    expect_success(&pair, "pg.follow", b, follow_params(b, a, "follow")).await;
    assert_eq!(query(b, "current_setting('max_connections')").await, "120");
    assert_replicates(b, a).await;
}

/// Only the agent's own role waits for a standby here, which must not hide the server's setting.
#[tokio::test]
async fn opt_in_to_synchronous_commits_is_kept_until_a_quorum_is_ordered() {
    const STANDBY_NAMES: &str = "current_setting('synchronous_standby_names')";

    let pair = PostgresPairFixture::new().await;
    let (a, b) = (&pair.a, &pair.b);
    a.run("ALTER ROLE postgres SET synchronous_commit = on").await.expect("a setting");
    for server in [a, b] {
        append(server, "postgresql.conf", "synchronous_standby_names = '*'\nsynchronous_commit = local");
        server.run("SELECT pg_reload_conf()").await.expect("a reload");
        let state = wait_for_sample(server, |state| state.synchronous == "*").await;
        assert_eq!(state.synchronous_commit.as_deref(), Some("local"));
    }

    expect_success(&pair, "replica.set_synchronous", a, quorum_params(0, &[])).await;
    assert_eq!(query(a, STANDBY_NAMES).await, "*");
    expect_success(&pair, "replica.set_synchronous", a, quorum_params(1, &["b"])).await;
    wait_for_sample(a, |state| state.synchronous_commit.as_deref() == Some("on")).await;

    expect_success(&pair, "replica.stop", a, json!({})).await;
    expect_success(&pair, "replica.stop_replication", b, json!({})).await;
    expect_success(&pair, "replica.force_promote", b, quorum_params(0, &[])).await;
    assert_eq!(query(b, STANDBY_NAMES).await, "*");
}

#[tokio::test]
async fn sample_names_an_asynchronous_subscription() {
    let pair = PostgresPairFixture::new().await;
    let a = &pair.a;
    let source = format!("CONNECTION 'host={}' PUBLICATION feed", a.home.join("absent").display());
    a.run(&format!("CREATE SUBSCRIPTION feed {source} WITH (connect = false)")).await.expect("a subscription");
    a.run("ALTER SUBSCRIPTION feed ENABLE").await.expect("it is enabled");

    wait_for_sample(a, |state| mentions(&state.asynchronous_subscription, "feed in postgres")).await;
}
