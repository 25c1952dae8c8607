//! The way back, when it first fails: a copy that is not equal moves nothing, kept files stay, and the rollback starts the
//! active side again. Also the power cut of a whole side.

use std::{collections::BTreeSet, time::Duration};

use anyhow::ensure;
use baton_lab::{
    cluster::until,
    data_mover::{
        Client, Installation, Side,
        installation::{ACCEPT_DATA_LOSS, NAME},
        judge,
        side::COPIES,
    },
    story::command,
};
use serde_json::Value;

use crate::driver::{self, Setting, drive};

const WITHIN: Duration = Duration::from_secs(60);

/// A lab that was configured and is in use.
async fn in_use(directory: &std::path::Path, setting: &Setting) -> (Installation, Client) {
    let mut lab = driver::build(directory, setting).await;
    drive(&mut lab, &["run", NAME, "configure"], async |_, _| {}).await;
    let client = lab.start_client().expect("a client");
    client.has_written("dm1", 5, WITHIN).await.expect("dm1 serves");
    (lab, client)
}

/// Makes the old side accept jobs that only dm1 has.
async fn unsynchronized(lab: &Installation, client: &Client) {
    lab.world.cut_replication().await.expect("nobody carries them to dm2");
    client.has_written("dm1", 10, WITHIN).await.expect("dm1 serves");
}

async fn missing(lab: &Installation, client: &Client, side: Side) -> BTreeSet<i64> {
    // The record is read first. Otherwise a job that was accepted during the read would seem to be missing.
    let acknowledged = client.record().acknowledged;
    let jobs = lab.world.repository(side).jobs().await.expect("jobs");
    let kept = judge::kept(&acknowledged, &jobs);
    assert!(kept.altered.is_empty(), "{kept:?}");
    kept.missing
}

/// Waits until a run has halted or ended.
fn end(lab: &Installation, run: &str) -> Value {
    until(WITHIN, "end", || {
        let view = lab.cluster.json(&["show", run])?;
        ensure!(view["over"] == true || view["phase"] == "halted", "{}", view["phase"]);
        Ok(view)
    })
    .expect("an end")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_switchback_rolls_back_and_keeps_every_dump() {
    let directory = driver::folder();
    let (mut lab, client) = in_use(directory.path(), &Setting::by_hand()).await;
    unsynchronized(&lab, &client).await;
    drive(&mut lab, &["failover", NAME, ACCEPT_DATA_LOSS], async |_, _| {}).await;
    // From now on the old repository could send its own jobs again. Nobody asks for them, and they stay lost.
    lab.world.mend_replication().await.expect("dm1 lets dm2 in");
    client.has_written("dm2", 5, WITHIN).await.expect("dm2 serves");
    let lost = missing(&lab, &client, Side::Secondary).await;
    assert!(lost.len() >= 10, "{lost:?}");

    // Copying the database does not remove this table.
    let home = lab.world.repository(Side::Primary).endpoint();
    home.run("add a table", "create table stranger(name text); insert into stranger values ('left by somebody')")
        .await
        .expect("a table");
    let said =
        lab.cluster.baton(&["run", NAME, "switchback", "--yes", "--detach", "--reason", "a test"]).expect("run baton");
    let run = String::from_utf8_lossy(&said.stdout).trim().to_owned();
    let view = end(&lab, &run);
    assert_eq!(view["phase"], "aborted", "the copy stays where it was put: {view:#}");
    let failed = view["steps"].as_array().into_iter().flatten().find(|step| step["state"] == "failed");
    assert_eq!(failed.expect("a step")["name"], "The repository of the original server holds the same", "{view:#}");
    let group = command::group(&lab.cluster, NAME).expect("status");
    assert_eq!((&group["primary"], &group["epoch"]), (&"secondary".into(), &2.into()), "{group:#}");
    client.has_written("dm2", 5, WITHIN).await.expect("dm2 serves again");
    assert_eq!(lab.world.running_on(Side::Primary), [""; 0]);

    // By now dm1's own repository is a copy of dm2's. What only dm1 had is in the file, and stays there.
    let copy = lab.world.fleet.machine("dm1").path(COPIES).join("2-kept.dump");
    let kept = std::fs::read(&copy).expect("a file");
    home.run("take it out", "drop table stranger").await.expect("no table");
    drive(&mut lab, &["run", NAME, "switchback"], async |_, _| {}).await;
    client.has_written("dm1", 5, WITHIN).await.expect("dm1 serves");
    assert_eq!(std::fs::read(&copy).expect("a file"), kept, "what was kept is not written over");
    assert!(copy.with_file_name("2-kept-again.dump").exists(), "the second run keeps its dump too");
    assert_eq!(missing(&lab, &client, Side::Primary).await, lost);
    let verdict = judge::judge(&client.stop().await.expect("a record").acknowledged);
    assert_eq!(verdict.faults, [""; 0], "{}", verdict.summary());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_whole_side_that_loses_its_power_is_failed_over_from_and_returned_to() {
    let directory = driver::folder();
    // The role waits until the lease of the unreachable side has certainly expired.
    let setting = Setting { lasts: "15s", ..Setting::by_hand() };
    let (mut lab, client) = in_use(directory.path(), &setting).await;
    unsynchronized(&lab, &client).await;
    lab.crash(Side::Primary).expect("the power cut");
    // Hosts that cannot be reached are skipped.
    until(WITHIN, "silence", || {
        let hosts = lab.cluster.json(&["hosts"])?;
        let silent = |host: &Value| {
            !Side::Primary.machines().contains(&host["name"].as_str().unwrap_or_default())
                || host["reached_by"] == serde_json::json!([])
        };
        ensure!(hosts.as_array().is_some_and(|hosts| hosts.iter().all(silent)), "{hosts}");
        Ok(())
    })
    .expect("nobody reaches the primary side");
    drive(&mut lab, &["failover", NAME, ACCEPT_DATA_LOSS], async |_, _| {}).await;
    client.has_written("dm2", 5, WITHIN).await.expect("dm2 serves");
    let lost = missing(&lab, &client, Side::Secondary).await;
    assert!(lost.len() >= 10, "{lost:?}");

    lab.boot(Side::Primary).await.expect("the power is back");
    lab.world.mend_replication().await.expect("dm1 lets dm2 in");
    drive(&mut lab, &["run", NAME, "switchback"], async |_, _| {}).await;
    client.has_written("dm1", 5, WITHIN).await.expect("dm1 serves");
    assert_eq!(missing(&lab, &client, Side::Primary).await, lost);
    let verdict = judge::judge(&client.stop().await.expect("a record").acknowledged);
    assert_eq!(verdict.faults, [""; 0], "{}", verdict.summary());
}
