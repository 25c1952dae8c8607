//! Brings servers back from the states in which crashes, hung shutdowns and moves leave them.

use std::fs;

use anyhow::ensure;
use baton_agent_postgresql::pg::release_server;
use baton_model::{action::Action, outcome::DryRunObservation, replication::ReplicaState};
use serde_json::json;
use tokio_postgres::Client;

use crate::{
    pg::PostgresPairFixture,
    pg_healing::{TIMEOUT, eventually, execute, location, perform, query, quorum, runner},
    pg_leftovers::{assert_replicates, follow_params, promote_params},
};

/// Each row has its own subtransaction, which overflows the snapshots that standbys need in order to open.
const BATCH_JOB: &str = "BEGIN; CREATE TABLE batch (n int); DO $$ BEGIN FOR n IN 1..100 LOOP
    BEGIN INSERT INTO batch VALUES (n); EXCEPTION WHEN unique_violation THEN NULL; END; END LOOP; END $$";

/// Returns the job's session after a checkpoint or restartpoint on each server.
async fn start_batch_job(pair: &PostgresPairFixture) -> Client {
    let job = pair.a.client().await.expect("a session");
    job.batch_execute(BATCH_JOB).await.expect("the job starts");
    execute(&pair.a, "CHECKPOINT").await;
    pair.a.wait_for_standbys(1).await.expect("the standby has replayed the checkpoint");
    execute(&pair.b, "CHECKPOINT").await;
    job
}

#[tokio::test]
async fn primary_survives_power_loss_during_batch_job_with_hung_archive() {
    let pair = PostgresPairFixture::new().await;
    let (agent, a) = (pair.agent(), &pair.a);
    // The next start reads this, and finds the archive unreachable.
    let command = "case %f in *.history) exit 1;; esac; test -e pg_wal/%f || sleep 600; exit 1";
    execute(a, &format!("ALTER SYSTEM SET restore_command = '{command}'")).await;
    let _job = start_batch_job(&pair).await;
    execute(a, "SELECT pg_switch_wal()").await;
    a.power_off().expect("it ends");

    perform(&agent, "pg.start", a, json!({ "role": "standby" })).await;
    let stopped = perform(&agent, "replica.stop_replication", a, json!({})).await;
    let end = ReplicaState::from_result(&stopped).expect("a state");
    assert!(end.is_final, "{end:?}");
    perform(&agent, "replica.promote", a, json!({ "until": end.position, "quorum": quorum(&[]) })).await;

    execute(a, "INSERT INTO t VALUES (0)").await;
}

#[tokio::test]
async fn diverged_primary_rejoins_after_loss_during_batch_job() {
    let pair = PostgresPairFixture::new().await;
    let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
    let _job = start_batch_job(&pair).await;
    agent.prepare("pg.force_promote", &promote_params(b)).await;
    execute(a, "INSERT INTO t VALUES (-1)").await;
    a.power_off().expect("it ends");

    perform(&agent, "pg.follow", a, follow_params(a, b, "copy")).await;

    eventually("an open standby", async || a.client().await.map(drop)).await;
    assert_replicates(a, b).await;
}

#[tokio::test]
async fn primary_starts_although_its_shutdown_hangs() {
    let pair = PostgresPairFixture::new().await;
    let data = pair.a.data().display().to_string();
    pair.a.freeze_process("checkpointer");
    pair.a.postgres("pg_ctl", &["stop", "--no-wait", "-m", "fast", "-D", &data]).expect("a shutdown");
    eventually("the shutdown", async || {
        ensure!(fs::read_to_string(pair.a.data().join("postmaster.pid"))?.contains("stopping"));
        Ok(())
    })
    .await;

    perform(&pair.agent(), "pg.start", &pair.a, json!({ "role": "primary" })).await;

    assert_replicates(&pair.b, &pair.a).await;
}

#[tokio::test]
async fn damaged_primary_counts_as_stopped_beside_another_server() {
    // Only root sees all processes.
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let pair = PostgresPairFixture::new().await;
    fs::write(pair.a.data().join("PG_VERSION"), "garbage").expect("written");
    pair.a.kill().expect("it runs");

    let action = Action::parse("pg.stop", &json!({ "server": pair.a.location() }));
    let stop = baton_agent::bind(&action.unwrap_or_else(|error| panic!("{error}"))).expect("an action");
    // A server that another test is just creating may count as this one.
    eventually("a confirmed stop", async || {
        let observation = stop.observe(&runner().context(TIMEOUT)).await?;
        ensure!(matches!(observation, DryRunObservation::InPlace { .. }), "{observation:?}");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn released_standbys_keep_no_setting_that_blocks_commits() {
    let pair = PostgresPairFixture::new().await;
    let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
    perform(&agent, "replica.set_synchronous", a, json!({ "quorum": quorum(&["b"]) })).await;
    perform(&agent, "replica.stop", a, json!({})).await;
    perform(&agent, "pg.start", a, json!({ "role": "standby" })).await;
    perform(&agent, "replica.stop_replication", b, json!({})).await;

    for server in [a, b] {
        let names = async || query(server, "current_setting('synchronous_standby_names')").await;
        assert_ne!(names().await.expect("a setting"), "");

        release_server(&location(server), true, &runner().context(TIMEOUT)).await.expect("it is released");

        eventually("an ordinary setting", async || {
            ensure!(names().await?.is_empty());
            Ok(())
        })
        .await;
    }
}
