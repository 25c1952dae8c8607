//! Tests the split-brain checker itself. The test activates both sites by hand. The checker must detect this from the
//! client's record of acknowledged jobs.

use std::{fs, time::Duration};

use baton_lab::data_mover::{
    DataMoverSite,
    checker::check_single_active_side,
    side::{DAEMON, PROPERTIES},
};

use crate::driver::{self, DataMoverGroupOptions};

const EVENT_TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn split_brain_checker_detects_two_active_sites() {
    let directory = driver::temp_dir();
    // Kill Baton's agents, so that nothing prevents the split brain.
    let mut lab = driver::build(directory.path(), &DataMoverGroupOptions::default()).await;
    for machine in DataMoverSite::BOTH.map(DataMoverSite::machines).concat() {
        lab.cluster.kill_agent(machine);
    }
    let client = lab.start_client().expect("a client");
    let make_active = async |side: DataMoverSite, epoch: u64| {
        let path = lab.data_mover.fleet.machine(side.server()).path(PROPERTIES);
        fs::write(path, format!("cluster.mode=active\ncluster.epoch={epoch}\n")).expect("settings");
        lab.data_mover.start(side).await.expect("started");
    };
    make_active(DataMoverSite::Primary, 1).await;
    client.wait_for_accepted_jobs("dm1", 5, EVENT_TIMEOUT).await.expect("dm1 serves");
    assert_eq!(check_single_active_side(&client.record().acknowledged).violations, [""; 0]);

    make_active(DataMoverSite::Secondary, 2).await;
    client.wait_for_accepted_jobs("dm2", 5, EVENT_TIMEOUT).await.expect("dm2 serves");
    client.wait_for_accepted_jobs("dm1", 5, EVENT_TIMEOUT).await.expect("dm1 serves");
    let verdict = check_single_active_side(&client.record().acknowledged);
    assert!(verdict.violations.iter().any(|fault| fault.contains("active at once")), "{verdict:?}");

    // Test a second case, in which both sites are active with the same epoch.
    lab.data_mover.fleet.service("dm2", DAEMON, "stop").await.expect("stopped");
    make_active(DataMoverSite::Secondary, 1).await;
    client.wait_for_accepted_jobs("dm2", 5, EVENT_TIMEOUT).await.expect("dm2 serves");
    let verdict = check_single_active_side(&client.stop().await.expect("a record").acknowledged);
    assert!(verdict.violations.iter().any(|fault| fault.contains("same epoch")), "{verdict:?}");
}
