//! Tests the steps of a move or a restart on servers whose settings, commands or clients are in the way.

use std::{fs, path::PathBuf};

use baton_lab::postgresql::PostgresServer;
use baton_model::{
    outcome::TaskReport,
    replication::{CommitQuorum, ReplicaState},
    time::TimeSpan,
};
use baton_test_kit::poll::until;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::{
    agent::CrashableAgent,
    pg::PostgresPairFixture,
    pg_discard::{query, wait_until},
    pg_leftovers::append,
    pg_rejoins::{assert_fails, bin_dir},
};

async fn perform(agent: &CrashableAgent, action: &str, server: &PostgresServer, mut params: Value) -> TaskReport {
    params["server"] = server.location();
    agent.next_run();
    agent.perform("1", action, &params).await
}

async fn state_after(agent: &CrashableAgent, action: &str, server: &PostgresServer, params: Value) -> ReplicaState {
    let report = perform(agent, action, server, params).await;
    ReplicaState::from_result(&report.data).unwrap_or_else(|| panic!("{action}: {report:?}"))
}

/// Promotes the standby once it has replayed the position of `proof`.
async fn take_over(agent: &CrashableAgent, standby: &PostgresServer, proof: &ReplicaState) {
    assert!(proof.is_final, "{proof:?}");
    state_after(agent, "replica.catch_up", standby, json!({ "until": proof.position })).await;
    let promotion = json!({ "until": proof.position, "quorum": CommitQuorum::default() });
    assert!(state_after(agent, "replica.promote", standby, promotion).await.is_primary);
}

fn restart_with(server: &PostgresServer, setting: &str) {
    server.run_init_script("stop").expect("it stops");
    append(server, "postgresql.conf", setting);
    server.run_init_script("start").expect("it starts");
}

/// The command creates the returned file and hangs, as on a lost NFS server. A streaming standby does not run it.
async fn hang_restore_command(standby: &PostgresServer) -> PathBuf {
    let flag = standby.home.join("archive-hangs");
    let command = format!("touch {0}; while test -e {0}; do sleep 1; done; false", flag.display());
    standby.run(&format!("ALTER SYSTEM SET restore_command = '{command}'")).await.expect("a setting");
    standby.run("SELECT pg_reload_conf()").await.expect("a reload");
    flag
}

mod long {
    use super::*;

    const HAS_RESTORE_COMMAND: &str = "current_setting('restore_command') LIKE '%archive-hangs%'";

    #[tokio::test]
    async fn hanging_restore_command_does_not_block_failover() {
        let pair = PostgresPairFixture::new().await;
        let (agent, b) = (pair.agent(), &pair.b);
        let before = state_after(&agent, "replica.status", b, json!({})).await;
        let flag = hang_restore_command(b).await;
        pair.a.kill().expect("it runs");
        until("the restore command", || flag.exists()).await;

        let proof = state_after(&agent, "replica.stop_replication", b, json!({})).await;
        assert_eq!(proof.incarnation, before.incarnation, "a restarted standby proves nothing");
        take_over(&agent, b, &proof).await;
        wait_until(b, HAS_RESTORE_COMMAND).await;
    }

    #[tokio::test]
    async fn hanging_restore_command_does_not_block_switchover() {
        let pair = PostgresPairFixture::new().await;
        let agent = pair.agent();
        let flag = hang_restore_command(&pair.b).await;
        let stopped = state_after(&agent, "replica.stop", &pair.a, json!({})).await;
        until("the restore command", || flag.exists()).await;

        take_over(&agent, &pair.b, &stopped).await;
        wait_until(&pair.b, HAS_RESTORE_COMMAND).await;
    }

    #[tokio::test]
    async fn frozen_logical_consumer_does_not_defeat_a_switchover() {
        let pair = PostgresPairFixture::new().await;
        let (agent, a) = (pair.agent(), &pair.a);
        restart_with(a, "wal_level = logical");
        a.run("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')").await.expect("a slot");
        let consumer = tokio::process::Command::new(bin_dir().join("pg_recvlogical"))
            .args(["-h", &a.address, "-p", &a.port.to_string(), "-U", "postgres", "-d", "postgres"])
            .args(["--slot=cdc", "--start", "--file=/dev/null"])
            .kill_on_drop(true)
            .spawn()
            .expect("it starts");
        wait_until(a, "SELECT count(*) = 2 FROM pg_stat_replication WHERE state = 'streaming'").await;

        let pid = consumer.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("it runs");
        kill_process(pid, Signal::STOP).expect("it is frozen");
        a.run("INSERT INTO t VALUES (0)").await.expect("it takes writes");
        let stopped = state_after(&agent, "replica.stop", a, json!({})).await;
        take_over(&agent, &pair.b, &stopped).await;
    }

    /// Like a standby whose host has just failed, it counts as streaming until `wal_sender_timeout`.
    #[tokio::test]
    async fn frozen_standby_is_not_made_synchronous() {
        let pair = PostgresPairFixture::new().await;
        let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
        let params = json!({ "server": a.location(), "standbys": ["b"] });
        b.freeze();
        a.run("INSERT INTO t VALUES (0)").await.expect("it takes writes");

        agent.next_run();
        let order = agent.order("1", 1, "pg.synchronous", &params, TimeSpan::from_secs(10));
        let report = agent.execute_in_process(&order, None).await.expect("the agent process is not killed");
        let streaming = query(a, "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'").await;
        let standby_names = query(a, "current_setting('synchronous_standby_names')").await;
        b.thaw();

        assert_eq!(streaming, "1", "the primary has noticed the failure");
        assert_eq!(standby_names, "", "commits wait for the frozen standby: {report:?}");
        assert!(!report.outcome.is_success(), "{report:?}");
        agent.prepare("pg.synchronous", &params).await;
    }

    #[tokio::test]
    async fn standby_that_cannot_reload_reports_no_position() {
        let pair = PostgresPairFixture::new().await;
        let agent = pair.agent();
        append(&pair.b, "postgresql.conf", "work_mem = 64 MB");

        for (action, expected) in [
            ("replica.status", "cannot reload its configuration: syntax error"),
            ("replica.stop_replication", "a reload did not clear primary_conninfo"),
        ] {
            assert_fails(&perform(&agent, action, &pair.b, json!({})).await, expected);
        }
    }

    /// PostgreSQL lists such a setting among the errors of its configuration files.
    #[tokio::test]
    async fn removed_setting_only_awaits_a_restart() {
        let pair = PostgresPairFixture::new().await;
        let (agent, b) = (pair.agent(), &pair.b);
        let file = b.data().join("postgresql.conf");
        let without = fs::read(&file).expect("read");
        restart_with(b, "shared_preload_libraries = 'pg_stat_statements'");
        fs::write(&file, without).expect("written");
        b.run("SELECT pg_reload_conf()").await.expect("a reload");
        wait_until(b, "SELECT bool_or(pending_restart) FROM pg_settings").await;

        let status = perform(&agent, "replica.status", b, json!({})).await;
        assert!(status.data["pending_restart"].to_string().contains("shared_preload_libraries"), "{status:?}");
        agent.prepare("pg.restart", &json!({ "server": b.location(), "role": "standby" })).await;
        assert_eq!(query(b, "current_setting('shared_preload_libraries')").await, "");
    }

    #[tokio::test]
    async fn agent_calls_no_function_outside_the_catalog() {
        let pair = PostgresPairFixture::new().await;
        // The action lists such settings with `unnest`. For them, the new function is the closer match.
        for sql in [
            "ALTER DATABASE postgres SET work_mem = '8MB'",
            "CREATE SEQUENCE calls",
            "CREATE FUNCTION unnest(text[]) RETURNS text RETURN nextval('calls')::text",
        ] {
            pair.a.run(sql).await.expect("a statement");
        }

        pair.agent().prepare("pg.synchronous", &json!({ "server": pair.a.location(), "standbys": ["b"] })).await;
        assert_eq!(query(&pair.a, "SELECT is_called FROM calls").await, "false");
    }
}
