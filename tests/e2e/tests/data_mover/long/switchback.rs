//! Tests a Data Mover switchback that fails because the copied database does not match its source. The primary must not
//! change, saved dumps must be kept, and the rollback must restart the active site.
//!
//! Also tests recovery from a power failure of a whole site.

use std::{collections::BTreeSet, time::Duration};

use anyhow::ensure;
use baton_lab::{
    data_mover::{
        DataMoverInstallation, DataMoverJobClient, DataMoverSite, checker,
        installation::{ACCEPT_DATA_LOSS, NAME},
        side::COPIES,
    },
    story::command,
};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use crate::driver::{self, DataMoverGroupOptions, drive};

const EVENT_TIMEOUT: Duration = Duration::from_secs(60);

/// Builds and configures a Data Mover test environment, and starts a client.
async fn start_lab_with_client(
    directory: &std::path::Path,
    setting: &DataMoverGroupOptions,
) -> (DataMoverInstallation, DataMoverJobClient) {
    let mut lab = driver::build(directory, setting).await;
    drive(&mut lab, &["run", NAME, "configure"], async |_, _| {}).await;
    let client = lab.start_client().expect("a client");
    client.wait_for_accepted_jobs("dm1", 5, EVENT_TIMEOUT).await.expect("dm1 serves");
    (lab, client)
}

/// Makes the old primary site accept jobs that are not replicated, so that they exist only on dm1.
async fn write_unreplicated_jobs(lab: &DataMoverInstallation, client: &DataMoverJobClient) {
    lab.data_mover.cut_replication().await.expect("replication is cut");
    client.wait_for_accepted_jobs("dm1", 10, EVENT_TIMEOUT).await.expect("dm1 serves");
}

async fn missing(lab: &DataMoverInstallation, client: &DataMoverJobClient, side: DataMoverSite) -> BTreeSet<i64> {
    // Read the list of jobs acknowledged to the client before reading the repository database. Otherwise a job accepted
    // between the two reads would appear to be missing from the database.
    let acknowledged = client.record().acknowledged;
    let jobs = lab.data_mover.repository(side).jobs().await.expect("jobs");
    let durability_or_dump = checker::check_durability(&acknowledged, &jobs);
    assert!(durability_or_dump.altered.is_empty(), "{durability_or_dump:?}");
    durability_or_dump.missing
}

/// Waits until a run has halted or ended.
fn wait_for_run(lab: &DataMoverInstallation, run: &str) -> Value {
    poll_until(EVENT_TIMEOUT, "end", || {
        let view = lab.cluster.json(&["show", run])?;
        ensure!(view["over"] == true || view["phase"] == "halted", "{}", view["phase"]);
        Ok(view)
    })
    .expect("an end")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_switchback_keeps_every_database_dump() {
    let directory = driver::temp_dir();
    let (mut lab, client) = start_lab_with_client(directory.path(), &DataMoverGroupOptions::manual()).await;
    write_unreplicated_jobs(&lab, &client).await;
    drive(&mut lab, &["failover", NAME, ACCEPT_DATA_LOSS], async |_, _| {}).await;
    // Restore the replication connection. The jobs that exist only on dm1 are still lost, because no subscription
    // copies them to dm2.
    lab.data_mover.restore_replication().await.expect("restore replication");
    client.wait_for_accepted_jobs("dm2", 5, EVENT_TIMEOUT).await.expect("dm2 serves");
    let lost = missing(&lab, &client, DataMoverSite::Secondary).await;
    assert!(lost.len() >= 10, "{lost:?}");

    // The restore fires this trigger, so the result will not match its source.
    let primary_db = lab.data_mover.administrator(DataMoverSite::Primary).clone();
    let trigger = "create function add_table() returns event_trigger language plpgsql as \
        $$ begin create table if not exists public.stranger(name text); end $$; \
        create event trigger add_table on ddl_command_end when tag in ('ALTER TABLE') execute function add_table()";
    primary_db.run("add a trigger", trigger).await.expect("a trigger");
    let output =
        lab.cluster.baton(&["run", NAME, "switchback", "--yes", "--detach", "--reason", "a test"]).expect("run baton");
    let run = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    let view = wait_for_run(&lab, &run);
    assert_eq!(view["phase"], "aborted", "copying the database cannot be rolled back: {view:#}");
    let failed = view["steps"].as_array().into_iter().flatten().find(|step| step["state"] == "failed");
    assert_eq!(
        failed.expect("a step")["name"],
        "Verify that the original repository matches the active one",
        "{view:#}"
    );
    let group = command::group(&lab.cluster, NAME).expect("status");
    assert_eq!((&group["primary"], &group["epoch"]), (&"secondary".into(), &2.into()), "{group:#}");
    client.wait_for_accepted_jobs("dm2", 5, EVENT_TIMEOUT).await.expect("dm2 serves again");
    assert_eq!(lab.data_mover.running_on(DataMoverSite::Primary), [""; 0]);

    // The repository database on dm1 has now been overwritten with a copy from dm2. The jobs that existed only on dm1
    // are preserved in the dump file.
    let copy = lab.data_mover.fleet.machine("dm1").path(COPIES).join("2-kept.dump");
    let durability_or_dump = std::fs::read(&copy).expect("a file");
    // The extra table stays, like one that was dropped on dm2 after the failover.
    primary_db.run("drop the trigger", "drop event trigger add_table").await.expect("no trigger");
    drive(&mut lab, &["run", NAME, "switchback"], async |_, _| {}).await;
    client.wait_for_accepted_jobs("dm1", 5, EVENT_TIMEOUT).await.expect("dm1 serves");
    assert_eq!(std::fs::read(&copy).expect("a file"), durability_or_dump, "the saved dump is not overwritten");
    assert!(copy.with_file_name("2-kept-again.dump").exists(), "the second run keeps its dump too");
    assert_eq!(missing(&lab, &client, DataMoverSite::Primary).await, lost);
    let verdict = checker::check_single_active_side(&client.stop().await.expect("a record").acknowledged);
    assert_eq!(verdict.violations, [""; 0], "{}", verdict.summary());
}

mod release {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn site_power_loss_allows_failover_and_later_switchback() {
        let directory = driver::temp_dir();
        // Use a 15 s lease. The failover has to wait until the unreachable site's lease has certainly expired.
        let setting = DataMoverGroupOptions { lease_duration: "15s", ..DataMoverGroupOptions::manual() };
        let (mut lab, client) = start_lab_with_client(directory.path(), &setting).await;
        write_unreplicated_jobs(&lab, &client).await;
        lab.crash(DataMoverSite::Primary).expect("the power cut");
        // Wait until Baton sees the primary site's hosts as unreachable, so that the failover skips them.
        poll_until(EVENT_TIMEOUT, "loss of contact with the primary side", || {
            let hosts = lab.cluster.json(&["hosts"])?;
            let is_cut_off = |host: &Value| {
                !DataMoverSite::Primary.machines().contains(&host["name"].as_str().unwrap_or_default())
                    || host["reached_by"] == serde_json::json!([])
            };
            ensure!(hosts.as_array().is_some_and(|hosts| hosts.iter().all(is_cut_off)), "{hosts}");
            Ok(())
        })
        .expect("the primary side is unreachable");
        drive(&mut lab, &["failover", NAME, ACCEPT_DATA_LOSS], async |_, _| {}).await;
        client.wait_for_accepted_jobs("dm2", 5, EVENT_TIMEOUT).await.expect("dm2 serves");
        let lost = missing(&lab, &client, DataMoverSite::Secondary).await;
        assert!(lost.len() >= 10, "{lost:?}");

        lab.boot(DataMoverSite::Primary).await.expect("the power is back");
        lab.data_mover.restore_replication().await.expect("restore replication");
        drive(&mut lab, &["run", NAME, "switchback"], async |_, _| {}).await;
        client.wait_for_accepted_jobs("dm1", 5, EVENT_TIMEOUT).await.expect("dm1 serves");
        assert_eq!(missing(&lab, &client, DataMoverSite::Primary).await, lost);
        let verdict = checker::check_single_active_side(&client.stop().await.expect("a record").acknowledged);
        assert_eq!(verdict.violations, [""; 0], "{}", verdict.summary());
    }
}
