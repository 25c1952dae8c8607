//! Builds a Data Mover test environment with short timings, and drives runs to completion. A test can pass a callback
//! that is called when a step is dispatched to an agent.

use std::{collections::BTreeSet, os::unix::fs::PermissionsExt as _, path::Path, time::Duration};

pub use baton_crashes::dispatch_observer::FirstDispatchOfStep;
use baton_crashes::{dispatch_observer::StepDispatchObserver, drive::start_run, log_events::ClusterLogReader};
pub use baton_lab::data_mover::installation::DataMoverGroupOptions;
use baton_lab::{
    cluster::BatonBinaries,
    data_mover::{DataMoverInstallation, installation::NAME},
    horizon, packages,
};

/// Timeout for a run including its injected faults, on a loaded machine.
const RUN_TIMEOUT: Duration = Duration::from_secs(180);

/// Creates a temporary directory that is accessible to the `postgres` user.
pub fn temp_dir() -> tempfile::TempDir {
    let open = std::fs::Permissions::from_mode(0o755);
    tempfile::Builder::new().prefix("baton-system-").permissions(open).tempdir().expect("a folder")
}

pub async fn build(directory: &Path, setting: &DataMoverGroupOptions) -> DataMoverInstallation {
    let programs = packages::ensure(&packages::DATA_MOVER, |line| eprintln!("{line}")).await.expect("packages");
    let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
    let binaries = BatonBinaries::locate().expect("the programs");
    DataMoverInstallation::build(directory, programs, helper, binaries, setting, |_| {})
        .await
        .expect("build the test environment")
}

/// Starts a run and drives it to success. `on_order` is called the first time that each step is dispatched to an agent.
/// Returns the dispatched steps.
pub async fn drive(
    lab: &mut DataMoverInstallation,
    arguments: &[&str],
    on_order: impl AsyncFnMut(&mut DataMoverInstallation, &FirstDispatchOfStep),
) -> BTreeSet<String> {
    let mut log_reader = ClusterLogReader::of(&lab.cluster).expect("the logs");
    let run = start_run(&lab.cluster, arguments).expect("a run");
    let mut observer = StepDispatchObserver::new(on_order, async |_: &mut DataMoverInstallation, reason: &str| {
        panic!("{run} of {NAME}: {reason}")
    });
    let driven = baton_crashes::drive::drive(lab, &mut log_reader, &run, RUN_TIMEOUT, &mut observer).await;
    driven.unwrap_or_else(|error| panic!("{run} of {NAME}: {error:#}")).ordered
}
