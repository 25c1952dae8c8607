//! Runs the `cargo lab avaya-pom` scenario with all its checks.

use baton_lab::{
    cluster::BatonBinaries,
    horizon,
    pom::{AvayaPomLab, AvayaPomLabOptions},
    sqlserver::world,
    story::{self, RunOutputVerbosity, ScenarioReporter},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn avaya_pom_scenario_passes_all_checks() {
    let directory = tempfile::tempdir().expect("a folder");
    let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
    let binaries = BatonBinaries::locate().expect("the programs");
    let options = AvayaPomLabOptions {
        timing: world::SimulationTimings::quick(),
        warm_up_ms: 15,
        ..AvayaPomLabOptions::default()
    };
    let mut reporter = ScenarioReporter::new("avaya-pom");
    let mut pom = AvayaPomLab::build(directory.path(), helper, binaries, &options, |_| {})
        .await
        .expect("build the test environment");
    story::pom::run_scenario(&mut pom, &mut reporter, RunOutputVerbosity::Quiet).await.expect("the scenario completes");
    assert!(reporter.finish(), "{}", reporter.record.table());
    assert_eq!(reporter.record.runs.len(), 6, "{}", reporter.record.table());
}
