//! Runs the `cargo lab genesys-framework` and `cargo lab site` scenarios with all their checks.

use std::{fs::Permissions, os::unix::fs::PermissionsExt as _};

use baton_lab::{
    cluster::BatonBinaries,
    genesys::{GenesysInstallation, GenesysSimulationSpeed},
    horizon, packages,
    site::SiteLab,
    story::{self, RunOutputVerbosity, ScenarioReporter},
};

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn genesys_scenario_passes_all_checks() {
        let directory = tempfile::Builder::new().prefix("baton-system-").tempdir().expect("a folder");
        let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
        let binaries = BatonBinaries::locate().expect("the programs");
        let mut reporter = ScenarioReporter::new("genesys-framework");
        let mut lab =
            GenesysInstallation::build(directory.path(), helper, binaries, GenesysSimulationSpeed::Quick, |_| {})
                .await
                .expect("build the test environment");
        story::genesys::run_scenario(&mut lab, &mut reporter, RunOutputVerbosity::Quiet)
            .await
            .expect("the scenario completes");
        assert!(reporter.finish(), "{}", reporter.record.table());
        assert_eq!(reporter.record.runs.len(), 8, "{}", reporter.record.table());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn site_scenario_passes_all_checks() {
        // The postgres user needs access to the directory.
        let open = Permissions::from_mode(0o755);
        let directory = tempfile::Builder::new().prefix("baton-site-").permissions(open).tempdir().expect("a folder");
        let programs = packages::ensure(&packages::POSTGRESQL, |line| println!("{line}")).await.expect("PostgreSQL");
        let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
        let binaries = BatonBinaries::locate().expect("the programs");
        let mut reporter = ScenarioReporter::new("site");
        let mut lab = SiteLab::build(directory.path(), &programs, helper, binaries, |_| {})
            .await
            .expect("build the test environment");
        story::site::run_scenario(&mut lab, &mut reporter, RunOutputVerbosity::Quiet)
            .await
            .expect("the scenario completes");
        assert!(reporter.finish(), "{}", reporter.record.table());
        assert_eq!(reporter.record.runs.len(), 24, "{}", reporter.record.table());
    }
}
