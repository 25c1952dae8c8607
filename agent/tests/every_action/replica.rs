//! Test cases for the `replica.*` actions, against real PostgreSQL servers.

use std::{fs, path::Path, time::Duration};

use async_trait::async_trait;
use baton_lab::postgresql::PostgresServer;
use baton_model::{
    outcome::{TaskOutcome, TaskReport},
    replication::{CommitQuorum, ReplicaState},
    time::TimeSpan,
};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{
    agent::CrashableAgent,
    case::{ActionUndoMethod, SystemUnderTest},
    pg::PostgresPairFixture,
};

rows! {
    side by side in long;
    promotions_are_idempotent("replica.promote", "replica.force_promote");
    stop_replication_and_catch_up_are_idempotent("replica.stop_replication", "replica.catch_up");
    resume_replication_is_idempotent("replica.resume_replication");
    primary_actions_and_checks_are_idempotent(
        "replica.stop", "replica.set_synchronous", "replica.status", "replica.check_upstream"
    );
}

const COMMIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Adds the standby's upstream to the pair's snapshot, and makes checks fail by damaging the standby's files.
struct StandbyFixture(PostgresPairFixture);

#[async_trait]
impl SystemUnderTest for StandbyFixture {
    async fn snapshot(&self, kept: &Path) -> String {
        format!("{}b follows {:?}\n", self.0.snapshot(kept).await, setting(&self.0.b, "primary_conninfo").await)
    }

    async fn undo(&self) {
        self.0.undo().await;
    }

    async fn inject_failure(&self) {
        fs::write(self.0.b.data().join("PG_VERSION"), "unknown\n").expect("written");
    }
}

async fn setting(server: &PostgresServer, name: &str) -> Option<String> {
    let client = server.client().await.ok()?;
    Some(client.query_one("SELECT current_setting($1)", &[&name]).await.expect("a setting").get(0))
}

fn params(server: &PostgresServer, mut rest: Value) -> Value {
    rest["server"] = server.location();
    rest
}

fn upstream(server: &PostgresServer) -> Value {
    json!({ "host": server.address, "port": server.port, "user": "postgres" })
}

fn quorum(required_acks: u8, standbys: &[&str]) -> CommitQuorum {
    CommitQuorum { required_acks, standbys: standbys.iter().map(|name| (*name).to_owned()).collect() }
}

async fn perform(agent: &CrashableAgent, action: &str, server: &PostgresServer, rest: Value) -> TaskReport {
    agent.next_run();
    let report = agent.perform("1", action, &params(server, rest)).await;
    eprintln!("{action} on {}: {}", server.name, report.summary);
    report
}

async fn state_after(agent: &CrashableAgent, action: &str, server: &PostgresServer, rest: Value) -> ReplicaState {
    let report = perform(agent, action, server, rest).await;
    ReplicaState::from_result(&report.data).unwrap_or_else(|| panic!("{report:?}; {}", server.log_tail()))
}

async fn follow(agent: &CrashableAgent, standby: &PostgresServer, primary: &PostgresServer) {
    let report =
        perform(agent, "pg.follow", standby, json!({ "name": standby.name, "upstream": upstream(primary) })).await;
    assert!(report.outcome.is_success(), "{report:?}; {}", standby.log_tail());
}

async fn promotions_are_idempotent(promote: &'static str, force_promote: &'static str) {
    let mut pair = PostgresPairFixture::new().await;
    let agent = pair.agent();
    let stopped = state_after(&agent, "replica.stop", &pair.a, json!({})).await;
    pair.save_initial_state();
    let proven = params(&pair.b, json!({ "until": stopped.position, "quorum": quorum(1, &[]) }));
    agent.test_change(promote, proven, ActionUndoMethod::RestoreFixture, &pair).await;
    let forced = params(&pair.b, json!({ "quorum": quorum(0, &[]) }));
    agent.test_change(force_promote, forced, ActionUndoMethod::RestoreFixture, &pair).await;
}

async fn stop_replication_and_catch_up_are_idempotent(stop_replication: &'static str, catch_up: &'static str) {
    let mut fixture = StandbyFixture(PostgresPairFixture::new().await);
    let (agent, standby) = (fixture.0.agent(), params(&fixture.0.b, json!({})));
    let undo = || ActionUndoMethod::RestoreFixture;
    agent.test_change(stop_replication, standby.clone(), undo(), &fixture).await;

    agent.prepare(stop_replication, &standby).await;
    fixture.0.a.run("INSERT INTO t VALUES (0)").await.expect("a commit");
    let until = state_after(&agent, "replica.status", &fixture.0.a, json!({})).await.position;
    fixture.0.save_initial_state();
    fixture.0.is_replicating = false;
    let fetch = params(&fixture.0.b, json!({ "until": until, "upstream": upstream(&fixture.0.a) }));
    agent.test_change(catch_up, fetch, undo(), &fixture).await;
}

async fn resume_replication_is_idempotent(resume_replication: &'static str) {
    let fixture = StandbyFixture(PostgresPairFixture::new().await);
    let (agent, standby) = (fixture.0.agent(), params(&fixture.0.b, json!({})));
    agent.prepare("replica.stop_replication", &standby).await;
    agent.next_run();
    agent.perform("1/undo", resume_replication, &standby).await;
    assert_eq!(
        setting(&fixture.0.b, "primary_conninfo").await.unwrap_or_default(),
        "",
        "a later run's undo has lifted the fence"
    );

    let undo = ActionUndoMethod::Action("replica.stop_replication", standby.clone());
    agent.test_change(resume_replication, standby, undo, &fixture).await;
}

async fn primary_actions_and_checks_are_idempotent(
    stop: &'static str,
    set_synchronous: &'static str,
    status: &'static str,
    check_upstream: &'static str,
) {
    let fixture = StandbyFixture(PostgresPairFixture::new().await);
    let (pair, agent) = (&fixture.0, fixture.0.agent());
    let start = ActionUndoMethod::Action("pg.start", params(&pair.a, json!({ "role": "primary" })));
    agent.test_change(stop, params(&pair.a, json!({})), start, pair).await;
    let set = |quorum: CommitQuorum| params(&pair.a, json!({ "quorum": quorum }));
    let undo = ActionUndoMethod::Action(set_synchronous, set(quorum(0, &[])));
    agent.test_change(set_synchronous, set(quorum(1, &["b"])), undo, pair).await;
    for check in [status, check_upstream] {
        let standby = params(&pair.b, json!({}));
        agent.test_check(check, standby, TimeSpan::from_secs(10), &fixture).await;
    }
}

#[tokio::test]
async fn lagging_standby_takes_over_from_frozen_primary_without_loss() {
    let pair = PostgresPairFixture::with_extra_standbys(&[("c", "127.0.22.3")]).await;
    let (agent, a, b, c) = (pair.agent(), &pair.a, &pair.b, &pair.extra_standbys[0]);
    for sql in ["ALTER SYSTEM SET restore_command = 'false'", "SELECT pg_reload_conf()"] {
        c.run(sql).await.expect("a setting");
    }
    a.wait_for_standbys(2).await.expect("both standbys stream");
    let primary = state_after(&agent, "replica.set_synchronous", a, json!({ "quorum": quorum(1, &["b", "c"]) })).await;
    assert_eq!((primary.quorum, primary.downstreams.len()), (Some(quorum(1, &["b", "c"])), 2));
    let streaming = state_after(&agent, "replica.status", c, json!({})).await;
    assert!(streaming.is_streaming && !streaming.is_final, "{streaming:?}");
    assert_eq!(perform(&agent, "replica.check_upstream", c, json!({})).await.data["reachable"], true);

    assert!(state_after(&agent, "replica.stop_replication", b, json!({})).await.is_final);
    a.run("INSERT INTO t VALUES (0)").await.expect("c confirms the commit");
    a.freeze();
    agent.next_run();
    let order = agent.order("1", 1, "replica.check_upstream", &params(c, json!({})), TimeSpan::from_secs(4));
    let check = agent.execute_in_process(&order, None).await.expect("a report");
    assert_eq!(check.data["reachable"], false, "{check:?}");
    let proof = state_after(&agent, "replica.stop_replication", c, json!({})).await;
    assert!(proof.is_final && proof.incarnation == streaming.incarnation, "{proof:?}");
    a.power_off().expect("it ends");

    let early =
        perform(&agent, "replica.promote", b, json!({ "until": proof.position, "quorum": quorum(1, &["c"]) })).await;
    assert!(early.fault.as_ref().is_some_and(|fault| fault.code == "BTN-0833"), "{early:?}");
    let caught_up =
        state_after(&agent, "replica.catch_up", b, json!({ "until": proof.position, "upstream": upstream(c) })).await;
    assert!(caught_up.is_final && caught_up.position == proof.position, "{caught_up:?}");
    let (second_agent, promotion) = (pair.agent(), json!({ "until": proof.position, "quorum": quorum(1, &["c"]) }));
    let (promoted, ()) =
        tokio::join!(state_after(&agent, "replica.promote", b, promotion), follow(&second_agent, c, b));
    assert_eq!(promoted.quorum, Some(quorum(1, &["c"])));
    timeout(COMMIT_TIMEOUT, b.run("INSERT INTO t VALUES (0)")).await.expect("c confirms").expect("a commit");
    b.wait_for_standbys(1).await.expect("c replays the commit");
    let follower = state_after(&agent, "replica.status", c, json!({})).await.position.expect("a position");
    assert!(follower.covers(&promoted.position.expect("a position")), "{follower:?}");
    // On a slow machine, the first attempt may end before the promotion does.
    follow(&agent, c, b).await;
    assert_eq!(setting(c, "restore_command").await.as_deref(), Some("false"));
}

#[tokio::test]
async fn crashed_primary_restarts_with_blocked_commits_until_setting_changes() {
    let pair = PostgresPairFixture::new().await;
    let (agent, a) = (pair.agent(), &pair.a);
    a.kill().expect("it runs");
    assert_eq!(perform(&agent, "replica.check_upstream", &pair.b, json!({})).await.data["reachable"], false);
    assert_eq!(state_after(&agent, "replica.stop", a, json!({ "checkpoint": false })).await, ReplicaState::default());
    assert_eq!(perform(&agent, "pg.start", a, json!({ "role": "standby" })).await.outcome, TaskOutcome::Changed);
    let end = state_after(&agent, "replica.stop_replication", a, json!({})).await;
    assert!(end.is_final, "{end:?}");
    assert_eq!(perform(&agent, "replica.check_upstream", a, json!({})).await.data["reachable"], Value::Null);
    let promoted =
        state_after(&agent, "replica.promote", a, json!({ "until": end.position, "quorum": quorum(1, &[]) })).await;
    assert_eq!(promoted.quorum, Some(quorum(1, &[])));

    let mut commit = std::pin::pin!(a.run("INSERT INTO t VALUES (0)"));
    assert!(timeout(Duration::from_millis(300), &mut commit).await.is_err(), "the commit did not wait");
    state_after(&agent, "replica.set_synchronous", a, json!({ "quorum": quorum(1, &["b"]) })).await;
    timeout(COMMIT_TIMEOUT, commit).await.expect("b releases the commit").expect("a commit");
}

#[tokio::test]
async fn switchover_back_and_forth_keeps_connection_options() {
    let pair = PostgresPairFixture::new().await;
    let (agent, second_agent) = (pair.agent(), pair.agent());
    let conninfo = setting(&pair.b, "primary_conninfo").await.expect("it runs");
    pair.b
        .run(&format!("ALTER SYSTEM SET primary_conninfo = '{conninfo} keepalives_idle=7'"))
        .await
        .expect("a setting");
    pair.b.run("SELECT pg_reload_conf()").await.expect("a reload");
    for (old, new) in [(&pair.a, &pair.b), (&pair.b, &pair.a)] {
        old.run("INSERT INTO t VALUES (0)").await.expect("a commit");
        old.wait_for_standbys(1).await.expect("the standby streams");
        let stopped = state_after(&agent, "replica.stop", old, json!({})).await;
        assert!(stopped.is_final, "{stopped:?}");
        state_after(&agent, "replica.catch_up", new, json!({ "until": stopped.position })).await;
        state_after(&agent, "replica.stop_replication", new, json!({})).await;
        let promotion = json!({ "until": stopped.position, "quorum": quorum(1, &[&old.name]) });
        tokio::join!(state_after(&agent, "replica.promote", new, promotion), follow(&second_agent, old, new));
    }
    let conninfo = setting(&pair.b, "primary_conninfo").await.expect("it runs");
    assert!(conninfo.contains("keepalives_idle='7'"), "{conninfo}");
}

#[tokio::test]
async fn paused_standby_disconnects_but_reports_no_position() {
    let pair = PostgresPairFixture::new().await;
    let agent = pair.agent();
    pair.b.run("SELECT pg_wal_replay_pause()").await.expect("a pause");
    state_after(&agent, "replica.set_synchronous", &pair.a, json!({ "quorum": quorum(1, &["b"]) })).await;
    pair.a.run("INSERT INTO t VALUES (0)").await.expect("b confirms the commit");
    let stopped = state_after(&agent, "replica.stop_replication", &pair.b, json!({})).await;
    assert!(!stopped.is_final && stopped.position.is_none(), "{stopped:?}");
    let commit = timeout(Duration::from_millis(300), pair.a.run("INSERT INTO t VALUES (0)")).await;
    assert!(commit.is_err(), "b still confirms commits");

    pair.b.run("SELECT pg_wal_replay_resume()").await.expect("it resumes");
    pair.b.run_init_script("stop").and_then(|()| pair.b.run_init_script("start")).expect("a restart");
    let restarted = state_after(&agent, "replica.stop_replication", &pair.b, json!({})).await;
    assert!(restarted.is_final && restarted.incarnation != stopped.incarnation, "{restarted:?}");
}

#[tokio::test]
async fn standby_with_partial_wal_record_reports_final_position() {
    let pair = PostgresPairFixture::new().await;
    let (agent, standby) = (pair.agent(), pair.b.client().await.expect("it responds"));
    let start: String = standby.query_one("SELECT pg_last_wal_replay_lsn()::text", &[]).await.expect("a row").get(0);
    let sql = "SELECT pg_last_wal_receive_lsn() - $1::text::pg_lsn > 100000";
    // The server flushes this record up to the segment boundary at once, and its end only later.
    pair.a.run("SELECT pg_logical_emit_message(false, 'test', repeat('x', 17000000))").await.expect("a record");
    while !standby.query_one(sql, &[&start]).await.expect("a row").get::<_, bool>(0) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    pair.a.power_off().expect("it ends");
    assert!(state_after(&agent, "replica.stop_replication", &pair.b, json!({})).await.is_final);
}

/// Regression test: WAL of the timeline in between was mistaken for a divergence from the upstream.
#[tokio::test]
async fn standby_follows_across_two_promotions() {
    let pair = PostgresPairFixture::new().await;
    let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
    // The delay holds the standby on the timeline in between.
    b.run("ALTER SYSTEM SET recovery_min_apply_delay = '1h'").await.expect("a setting");
    state_after(&agent, "replica.stop_replication", b, json!({})).await;
    for _ in 0..2 {
        state_after(&agent, "replica.stop", a, json!({})).await;
        perform(&agent, "pg.start", a, json!({ "role": "standby" })).await;
        state_after(&agent, "replica.promote", a, json!({ "quorum": quorum(0, &[]) })).await;
    }
    follow(&agent, b, a).await;
}

#[tokio::test]
async fn standby_restarts_after_interrupted_timeline_reservation() {
    let pair = PostgresPairFixture::new().await;
    let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
    state_after(&agent, "replica.stop_replication", b, json!({})).await;
    state_after(&agent, "replica.stop", a, json!({})).await;
    perform(&agent, "pg.start", a, json!({ "role": "standby" })).await;
    let promoted =
        state_after(&agent, "replica.promote", a, json!({ "quorum": quorum(0, &[]), "last_timeline": 2 })).await;
    assert_eq!(promoted.position.expect("a position").timeline(), 3);

    b.stop_immediately().expect("it stops");
    let reservation = |server: &PostgresServer| server.data().join("pg_wal/00000002.history");
    fs::copy(reservation(a), reservation(b)).expect("a copy");
    follow(&agent, b, a).await;
}

#[tokio::test]
async fn position_from_wal_files_is_where_replay_ends() {
    let pair = PostgresPairFixture::new().await;
    let agent = pair.agent();
    let last_records = [
        "INSERT INTO t SELECT generate_series(1000, 3000)",
        "SELECT pg_logical_emit_message(true, 'long', repeat('x', 20000000))",
        // The WAL writer sends the full pages of this record, and not its end.
        "SELECT pg_logical_emit_message(false, 'cut', repeat('x', 6000000))",
        "SELECT pg_switch_wal()",
    ];
    for sql in last_records {
        follow(&agent, &pair.b, &pair.a).await;
        pair.b.freeze_process("startup");
        pair.a.run("SELECT pg_logical_emit_message(true, 'short', 'x')").await.expect("a commit");
        pair.a.run(sql).await.expect("a record");
        let client = pair.a.client().await.expect("a session");
        let received = "SELECT FROM pg_stat_replication WHERE flush_lsn >= pg_current_wal_flush_lsn()";
        let sent = async { while client.query(received, &[]).await.expect("the senders").is_empty() {} };
        timeout(COMMIT_TIMEOUT, sent).await.expect("the standby receives the WAL");

        let predicted = state_after(&agent, "replica.stop_replication", &pair.b, json!({})).await;
        pair.b.thaw();
        let replayed = state_after(&agent, "replica.catch_up", &pair.b, json!({ "until": predicted.position })).await;

        assert!(predicted.is_final && predicted.is_replaying && !replayed.is_replaying, "{predicted:?} {replayed:?}");
        assert_eq!(predicted.position, replayed.position, "{sql}");
    }
}
