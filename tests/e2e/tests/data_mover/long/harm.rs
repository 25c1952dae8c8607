//! After random faults of Baton's own parts, Data Mover serves again without an operator. The test takes a quarter of
//! `BATON_MINUTES`.

use std::{
    env,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    cluster::{BUSY_MACHINE_RAFT_TIMING, TestBatonCluster},
    data_mover::{DataMoverInstallation, DataMoverJobClient, checker, installation::NAME, side::DAEMON},
    group_file::LabGroupFile,
    processes::TestProcessRegistry,
    story::{RunOutputVerbosity, ScenarioReporter, command, data_mover::configure_primary},
};
use baton_system_tests::small_disk;
use baton_test_kit::poll::poll_until;
use tokio::runtime::Runtime;

use self::baton_faults::{BatonFaults, BatonProcess, HarmLab};
use crate::driver::{self, DataMoverGroupOptions};

#[path = "../../postgresql/healing/harm/baton_faults.rs"]
mod baton_faults;

const TIMEOUT: Duration = Duration::from_secs(120);

impl HarmLab for DataMoverInstallation {
    const GROUP_FILE_SLIPS: &[&str] = &[
        "primary: secondary",
        "vars: { sevrices: {} }",
        "vars: { replication: { slot: typo } }",
        "hosts: { dm1: { vars: { process: typo } } }",
    ];
    // The machines share one network namespace.
    const CAN_CUT_LINKS: bool = false;

    fn cluster(&mut self) -> (&mut TestBatonCluster, &TestProcessRegistry) {
        (&mut self.cluster, self.data_mover.fleet.registry())
    }

    fn group_file(&self) -> LabGroupFile {
        LabGroupFile::new(self.cluster.directory().with_file_name("files").join("group.yaml"))
    }

    fn set_links(&mut self, _: &BatonProcess, _: bool) -> Result<()> {
        unreachable!("this lab cannot cut links")
    }
}

/// Waits until no run is open and a server accepts jobs. Returns that server.
fn wait_for_service(lab: &DataMoverInstallation, client: &DataMoverJobClient) -> Result<String> {
    poll_until(TIMEOUT, "accepted jobs", || {
        let before = client.record().acknowledged.len();
        let group = command::group(&lab.cluster, NAME)?;
        ensure!(group["open_run"].is_null(), "a run is open: {}", group["open_run"]);
        let host = client.record().acknowledged.get(before).map(|job| job.host.clone());
        host.with_context(|| format!("{:#?}", lab.alerts()))
    })
}

fn check_service_returns(automatic: &'static str, stream: u64) -> Result<()> {
    if !small_disk::can_mount() {
        return Ok(());
    }
    let minutes: f64 = env::var("BATON_MINUTES").map_or(Ok(4.0), |text| text.parse())?;
    let directory = driver::temp_dir();
    let runtime = Runtime::new()?;
    let options = DataMoverGroupOptions {
        automatic,
        probe_interval: "1s",
        raft_config: BUSY_MACHINE_RAFT_TIMING,
        ..DataMoverGroupOptions::default()
    };
    let mut lab = runtime.block_on(driver::build(directory.path(), &options));
    let mut faults = BatonFaults::prepare(&mut lab, stream)?;
    let client = runtime.block_on(async {
        configure_primary(&lab, &mut ScenarioReporter::new("teradata-data-mover"), RunOutputVerbosity::Quiet).await?;
        lab.start_client()
    })?;
    wait_for_service(&lab, &client)?;

    // Random faults need not outlast the lease, so the first outage is certain.
    (1..3).for_each(|number| lab.cluster.kill_coordinator(number));
    poll_until(TIMEOUT, "expiry of the lease", || {
        ensure!(!lab.data_mover.fleet.is_running("dm1", DAEMON), "the daemon is running");
        Ok(())
    })?;
    (1..3).try_for_each(|number| lab.cluster.start_coordinator(lab.data_mover.fleet.registry(), number))?;
    let mut primary = wait_for_service(&lab, &client)?;
    ensure!(primary == "dm1", "the loss of the quorum caused a failover");

    let deadline = Instant::now() + Duration::from_secs_f64(minutes * 60.0 / 4.0);
    while Instant::now() < deadline {
        faults.inject(&mut lab, &primary)?;
        faults.end(&mut lab)?;
        primary = wait_for_service(&lab, &client)?;
    }

    let verdict = checker::check_single_active_side(&runtime.block_on(client.stop())?.acknowledged);
    ensure!(verdict.violations.is_empty(), "{}", verdict.summary());
    Ok(())
}

#[test]
fn data_mover_serves_again_with_automatic_failover() -> Result<()> {
    check_service_returns("on", 7)
}

#[test]
fn data_mover_serves_again_without_automatic_failover() -> Result<()> {
    check_service_returns("observe", 8)
}
