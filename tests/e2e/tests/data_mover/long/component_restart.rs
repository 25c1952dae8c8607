//! A component that a run has started may die before the run ends. The run must start it again before it
//! succeeds.

use baton_lab::data_mover::{DataMoverInstallation, side::DSA};

use crate::driver::{self, DataMoverGroupOptions, FirstDispatchOfStep, drive};

/// The ID of the last runbook step before the final health checks.
const SYNCHRONIZATION: &str = "8";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn service_that_dies_during_run_is_restarted_before_run_succeeds() {
    let directory = driver::temp_dir();
    let mut lab = driver::build(directory.path(), &DataMoverGroupOptions::manual()).await;
    let mut died = 0;
    // Kill the Data Mover's DSA service. No step checks it again until the run's final health checks.
    let at = async |lab: &mut DataMoverInstallation, order: &FirstDispatchOfStep| {
        if died == 0 && order.step == SYNCHRONIZATION {
            assert!(lab.data_mover.fleet.kill("dm1", DSA).expect("a signal"));
            died += 1;
        }
    };
    drive(&mut lab, &["run", "dm", "configure"], at).await;
    assert_eq!(died, 1);
    assert!(lab.data_mover.fleet.is_running("dm1", DSA));
}
