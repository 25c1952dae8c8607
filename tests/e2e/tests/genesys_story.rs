//! Runs the `cargo lab genesys-framework` scenario with all its checks.

use baton_lab::{
    cluster::BatonBinaries,
    genesys::{GenesysInstallation, GenesysSimulationSpeed},
    horizon,
    story::{self, RunOutputVerbosity, ScenarioReporter},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn genesys_scenario_passes_all_checks() {
    let directory = tempfile::Builder::new().prefix("baton-system-").tempdir().expect("a folder");
    let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
    let binaries = BatonBinaries::locate().expect("the programs");
    let mut reporter = ScenarioReporter::new("genesys-framework");
    let mut lab = GenesysInstallation::build(directory.path(), helper, binaries, GenesysSimulationSpeed::Quick, |_| {})
        .await
        .expect("build the test environment");
    story::genesys::run_scenario(&mut lab, &mut reporter, RunOutputVerbosity::Quiet)
        .await
        .expect("the scenario completes");
    assert!(reporter.finish(), "{}", reporter.record.table());
    assert_eq!(reporter.record.runs.len(), 8, "{}", reporter.record.table());
}
