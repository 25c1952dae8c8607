//! Tests that `pg.follow` discards WAL only with a permit. No coordinator takes part, so nothing else protects the data.

use std::{fs, time::Duration};

use baton_lab::postgresql::PostgresServer;
use baton_model::{outcome::TaskReport, time::TimeSpan};
use serde_json::{Value, json};

use super::{
    agent::CrashableAgent,
    pg::PostgresPairFixture,
    pg_leftovers::{append, assert_replicates, follow_params, promote_params},
};

async fn follow(agent: &CrashableAgent, params: &Value, permits: Value) -> TaskReport {
    agent.next_run();
    let mut order = agent.order("1", 1, "pg.follow", params, TimeSpan::from_secs(300));
    order.discard_permits = serde_json::from_value(permits).expect("positions");
    agent.execute_in_process(&order, None).await.expect("the agent process is not killed")
}

#[track_caller]
fn assert_refused(report: &TaskReport) {
    assert!(report.fault.as_ref().is_some_and(|fault| fault.code == "BTN-0870"), "{report:?}");
}

pub async fn query(server: &PostgresServer, expression: &str) -> String {
    let client = server.client().await.expect("the server responds");
    client.query_one(&format!("SELECT ({expression})::text"), &[]).await.expect("a row").get(0)
}

pub async fn wait_until(server: &PostgresServer, condition: &str) {
    let poll = async {
        while query(server, condition).await != "true" {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), poll).await.unwrap_or_else(|_| panic!("not true: {condition}"));
}

/// Commits 1,000 rows that `b` receives but does not replay. Then restores `a` from a backup that lacks them.
async fn restore_primary_beside_paused_standby(pair: &PostgresPairFixture) {
    let (a, b) = (&pair.a, &pair.b);
    let backup = a.data().with_extension("backup");
    let (target, port) = (backup.display().to_string(), a.port.to_string());
    let arguments = ["-D", &target, "-h", &a.address, "-p", &port, "-U", "postgres", "-c", "fast"];
    a.postgres("pg_basebackup", &arguments).expect("a backup");
    a.wait_for_standbys(1).await.expect("the standby has caught up");

    b.run("SELECT pg_wal_replay_pause()").await.expect("paused");
    wait_until(b, "SELECT wait_event IS NOT NULL FROM pg_stat_activity WHERE backend_type = 'startup'").await;
    a.run("SELECT pg_switch_wal(); INSERT INTO t SELECT generate_series(1, 1000)").await.expect("it takes writes");
    let end = query(a, "pg_current_wal_flush_lsn()").await;
    wait_until(b, &format!("pg_last_wal_receive_lsn() >= '{end}'")).await;

    a.run_init_script("stop").expect("it stops");
    fs::rename(a.data(), a.data().with_extension("lost")).expect("moved");
    fs::rename(&backup, a.data()).expect("moved");
    append(a, "postgresql.auto.conf", "restore_command = 'false'");
    append(a, "recovery.signal", "");
    a.run_init_script("start").expect("it starts");
    wait_until(a, "NOT pg_is_in_recovery()").await;
}

#[tokio::test]
async fn paused_standby_keeps_unreplayed_commits_that_restored_primary_lacks() {
    let pair = PostgresPairFixture::new().await;
    let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
    restore_primary_beside_paused_standby(&pair).await;
    assert_eq!(query(b, "SELECT count(*) FROM t").await, "100");

    for at_worst in ["follow", "copy"] {
        assert_refused(&follow(&agent, &follow_params(b, a, at_worst), json!([])).await);
    }
    // At its next start, it would switch to the new timeline before it reaches those commits.
    b.kill().expect("it runs");
    let history = fs::read_to_string(a.data().join("pg_wal/00000002.history")).expect("read");
    append(b, "pg_wal/00000002.history", &history);
    assert_refused(&follow(&agent, &follow_params(b, a, "copy"), json!([])).await);
    wait_until(b, "SELECT count(*) = 1100 FROM t").await;

    let accepted = follow(&agent, &follow_params(b, a, "copy"), Value::Null).await;
    assert!(accepted.outcome.is_success(), "{accepted:?}");
    assert_replicates(b, a).await;
}

#[tokio::test]
async fn diverged_old_primary_is_rewound_only_with_the_permit_of_its_failover() {
    let pair = PostgresPairFixture::new().await;
    let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
    let system = query(a, "SELECT system_identifier FROM pg_control_system()").await;
    let proof = json!({ "system": system, "timeline": 1, "standbys": ["b"] });
    agent.next_run();
    let promoted = agent.perform("1", "pg.promote", &json!({ "server": b.location(), "proof": proof })).await;
    let permit = promoted.data["discard_permit"].clone();
    a.run("INSERT INTO t SELECT generate_series(1, 1000)").await.expect("it takes writes");
    a.kill().expect("it runs");

    let mut too_late = permit.clone();
    too_late["streams"]["wal"]["offset"] = json!(permit["streams"]["wal"]["offset"].as_u64().expect("a permit") + 8);
    for permits in [json!([]), json!([too_late])] {
        assert_refused(&follow(&agent, &follow_params(a, b, "copy"), permits).await);
        wait_until(a, "SELECT count(*) = 1100 AND pg_is_in_recovery() FROM t").await;
    }

    let rewound = follow(&agent, &follow_params(a, b, "copy"), json!([permit])).await;
    assert_eq!(rewound.data["how"], "after a rewind", "{rewound:?}");
    assert_replicates(a, b).await;
}

#[tokio::test]
async fn old_primary_that_has_not_diverged_needs_no_permit() {
    let pair = PostgresPairFixture::new().await;
    let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
    agent.prepare("pg.stop", &json!({ "server": a.location() })).await;
    agent.prepare("pg.force_promote", &promote_params(b)).await;

    let followed = follow(&agent, &follow_params(a, b, "copy"), json!([])).await;
    assert_eq!(followed.data["how"], "as it is", "{followed:?}");
    assert_replicates(a, b).await;
}

#[tokio::test]
async fn damaged_server_is_copied_only_without_diverged_wal() {
    for is_promoted in [false, true] {
        let pair = PostgresPairFixture::new().await;
        let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
        if is_promoted {
            agent.prepare("pg.force_promote", &promote_params(b)).await;
        }
        b.run_init_script("stop").expect("it stops");
        fs::remove_file(b.data().join("global/pg_control")).expect("removed");

        let mut params = follow_params(b, a, "copy");
        params["in_place"] = json!(true);
        let report = follow(&agent, &params, json!([])).await;
        match is_promoted {
            true => assert_refused(&report),
            false => assert_eq!(report.data["how"], "as a new copy", "{report:?}"),
        }
    }
}
