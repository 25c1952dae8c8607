//! Tests the sample, the release of commits and the promotion against a real server with a locked catalog.

use std::{fs, time::Duration};

use baton_agent_host::action::HostAction;
use baton_model::{
    action::replica::{ReplicaPromoteParams, ReplicaSetSynchronousParams, ReplicaStopReplicationParams},
    replication::ReplicaState,
};
use serde_json::json;

use crate::pg::test_support::RunningServer;

/// The first two block a login, before and after its authentication. The others block queries.
const CATALOGS: [&str; 4] = ["pg_authid", "pg_db_role_setting", "pg_class", "pg_tablespace"];
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test]
async fn commit_that_locks_a_catalog_is_released() {
    for catalog in CATALOGS {
        let running = RunningServer::start();
        running.restart_with("synchronous_standby_names = 'ANY 1 (\"lost\")'");
        let (server, _, session) = running.connect().await;
        let statement = format!("BEGIN; CREATE TABLE public.t (); LOCK {catalog}; COMMIT");
        let commit = tokio::spawn(async move { session.batch(&statement).await });
        while server.inspect(STEP_TIMEOUT).await.expect("a status").waiting_commits().is_empty() {
            assert!(!commit.is_finished(), "{catalog}");
        }

        let state = ReplicaState::from_result(&running.sample().await).expect("a state");
        assert!(state.is_primary && state.downstreams.contains("lost"), "{catalog}: {state:?}");
        assert_eq!(state.quorum.expect("a quorum").required_acks, 1, "{catalog}");

        let set_synchronous = async |required_acks: u8| {
            let quorum = json!({ "required_acks": required_acks, "standbys": [] });
            let params: ReplicaSetSynchronousParams =
                serde_json::from_value(json!({ "server": running.location(), "quorum": quorum })).expect("parameters");
            params.act(&running.fixture.context("1", STEP_TIMEOUT)).await
        };
        set_synchronous(1).await.expect_err("no standby could ever confirm the commit");
        assert!(server.auto_conf_value("synchronous_standby_names").is_some_and(|names| names.contains("lost")));

        set_synchronous(0).await.expect(catalog);
        commit.await.expect("no panic").expect(catalog);
    }
}

#[tokio::test]
async fn standby_that_does_not_confirm_a_locking_commit_stops_counting() {
    let running = RunningServer::start();
    running.restart_with("synchronous_standby_names = 'ANY 1 (\"hung\")'");
    let (server, _, session) = running.connect().await;
    let commit =
        tokio::spawn(async move { session.batch("BEGIN; CREATE TABLE public.t (); LOCK pg_class; COMMIT").await });
    while server.inspect(STEP_TIMEOUT).await.expect("a status").waiting_commits().is_empty() {
        assert!(!commit.is_finished());
    }

    let counts =
        async || ReplicaState::from_result(&running.sample().await).expect("a state").downstreams.contains("hung");
    assert!(counts().await);
    tokio::time::timeout(STEP_TIMEOUT, async { while counts().await {} }).await.expect("the standby stops counting");
}

#[tokio::test]
async fn samples_leave_only_one_login_waiting_for_a_lock() {
    let running = RunningServer::start();
    let (server, _, session) = running.connect().await;
    session.batch("BEGIN; LOCK pg_authid").await.expect("a lock");

    for _ in 0..3 {
        assert_eq!(running.try_sample().await.expect_err("no commit waits").code, btn::SQL_BLOCKED);
    }

    assert_eq!(server.inspect(STEP_TIMEOUT).await.expect("a status").waiting_logins().count(), 1);

    session.batch("ROLLBACK").await.expect("it ends");
    assert_eq!(running.sample().await["role"], "primary");
}

#[tokio::test]
async fn standby_that_has_replayed_a_catalog_lock_is_promoted() {
    for catalog in CATALOGS {
        let running = RunningServer::start();
        running.restart_with("");
        let (_, _, session) = running.connect().await;
        session.batch("CREATE TABLE public.kept ()").await.expect("a commit");
        session
            .batch(&format!("BEGIN; SELECT pg_switch_wal(); LOCK {catalog}; SELECT pg_switch_wal()"))
            .await
            .expect("a lock");
        running.directory.pg_ctl(&["stop", "-m", "immediate"]).output().expect("it stops");
        fs::write(running.directory.path.join("standby.signal"), "").expect("written");
        running.directory.start().expect("it starts");

        // No sample has met the lock when this step begins.
        let stop: ReplicaStopReplicationParams =
            serde_json::from_value(json!({ "server": running.location() })).expect("parameters");
        let context = running.fixture.context("1", STEP_TIMEOUT);
        let (stopped, sample) = tokio::join!(stop.act(&context), running.sample());
        let stopped = ReplicaState::from_result(&stopped.expect(catalog).data).expect("a state");
        assert!(stopped.is_final, "{catalog}");
        assert_eq!(ReplicaState::from_result(&sample).expect("a state").position, stopped.position, "{catalog}");

        let quorum = json!({ "required_acks": 0, "standbys": [] });
        let params = json!({ "server": running.location(), "until": stopped.position, "quorum": quorum });
        let promote: ReplicaPromoteParams = serde_json::from_value(params).expect("parameters");
        promote.act(&running.fixture.context("2", STEP_TIMEOUT)).await.expect(catalog);
        running.connect().await.2.batch("INSERT INTO public.kept DEFAULT VALUES").await.expect(catalog);
    }
}
