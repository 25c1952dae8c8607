//! Runs the `cargo lab horizon-daas` scenario with all its checks, twice on the same Horizon servers.

use std::os::unix::fs::PermissionsExt as _;

use baton_lab::{
    cluster::BatonBinaries,
    horizon,
    installation::{HorizonEnvironmentSize, HorizonInstallation},
    packages,
    story::{self, ScenarioReporter, horizon::RunOutputVerbosity},
};

/// How many times the scenario runs. State left behind by a failover, promotion or rejoin causes failures only in later
/// rounds.
const ROUNDS: u64 = 2;
/// The number of runbook runs in one round of the scenario, counting both the service provider's group and the
/// tenant's.
const RUNS: usize = 7;

mod long {
    mod release {
        use crate::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn horizon_scenario_passes_two_consecutive_rounds() {
            let open = std::fs::Permissions::from_mode(0o755);
            let directory =
                tempfile::Builder::new().prefix("baton-system-").permissions(open).tempdir().expect("a folder");
            let programs = packages::ensure(&packages::HORIZON, |line| eprintln!("{line}")).await.expect("packages");
            let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
            let binaries = BatonBinaries::locate().expect("the programs");
            let size = HorizonEnvironmentSize { tenant: true, thousands: 1 };
            let mut reporter = ScenarioReporter::new("horizon-daas");
            let mut installation =
                HorizonInstallation::build(directory.path(), programs, helper, binaries, size, |_| {})
                    .await
                    .expect("build the test environment");
            let result =
                story::horizon::run_rounds(&mut installation, &mut reporter, RunOutputVerbosity::Quiet, ROUNDS).await;
            result.expect("the scenario completes");
            assert!(reporter.finish(), "{}", reporter.record.table());
            assert_eq!(reporter.record.runs.len(), RUNS * ROUNDS as usize, "{}", reporter.record.table());
        }
    }
}
