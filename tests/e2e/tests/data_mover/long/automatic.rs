//! Tests which failures trigger an automatic Data Mover failover, and that no service keeps running on the inactive
//! site.

use std::time::Duration;

use baton_lab::{
    data_mover::{
        DataMoverComponentToKill, DataMoverInstallation, DataMoverJobClient, DataMoverSite, checker, installation::NAME,
    },
    story::{
        RunOutputVerbosity, ScenarioReporter, command,
        data_mover::{
            check_failed_over, check_replication, configure_primary, switch_back, trigger_automatic_failover,
        },
    },
};
use baton_system_tests::{
    product_forecast::{Loss, RecordedForecast, Recovery, Standby},
    verdict::wait_until_healthy,
};
use baton_test_kit::poll::poll_until;

use crate::driver::{self, DataMoverGroupOptions};

const EVENT_TIMEOUT: Duration = Duration::from_secs(60);

async fn start_lab_with_client(
    directory: &std::path::Path,
    reporter: &mut ScenarioReporter,
) -> (DataMoverInstallation, DataMoverJobClient) {
    let lab = driver::build(directory, &DataMoverGroupOptions::default()).await;
    configure_primary(&lab, reporter, RunOutputVerbosity::Quiet).await.expect("configured");
    let client = lab.start_client().expect("a client");
    client.wait_for_accepted_jobs("dm1", 5, EVENT_TIMEOUT).await.expect("dm1 serves");
    (lab, client)
}

/// Kills one component and checks that the other site takes over. Then moves the primary role back.
async fn fails_over_and_back(fault: DataMoverComponentToKill) {
    let (directory, mut reporter) = (driver::temp_dir(), ScenarioReporter::new("teradata-data-mover"));
    let (lab, client) = start_lab_with_client(directory.path(), &mut reporter).await;
    trigger_automatic_failover(&lab, &mut reporter, RunOutputVerbosity::Quiet, fault).expect("an automatic failover");
    let lost = check_failed_over(&lab, &mut reporter, &client, 2).await.expect("dm2 serves");
    if fault == DataMoverComponentToKill::Repository {
        lab.data_mover.start_repository(DataMoverSite::Primary).await.expect("restart the repository");
    }
    switch_back(&lab, &mut reporter, RunOutputVerbosity::Quiet, &client, &lost, 3).await.expect("dm1 serves");
    check_replication(&lab, &mut reporter, &client, DataMoverSite::Primary)
        .await
        .expect("repositories are kept in synchronization");
    assert!(reporter.finish(), "{}", reporter.record.table());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_broker_crash_triggers_automatic_failover() {
    fails_over_and_back(DataMoverComponentToKill::Broker).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn automatic_failover_starts_only_when_all_data_mover_agents_are_down() {
    let (directory, mut reporter) = (driver::temp_dir(), ScenarioReporter::new("teradata-data-mover"));
    let (lab, client) = start_lab_with_client(directory.path(), &mut reporter).await;
    let before = command::newest_run(&lab.cluster, NAME).expect("runs");
    lab.data_mover.inject_fault(DataMoverSite::Primary, DataMoverComponentToKill::OneAgent).expect("an agent died");
    // Wait for 300 more jobs, which takes several times as long as the delay before an automatic failover. Then check
    // that no failover has started.
    client.wait_for_accepted_jobs("dm1", 300, EVENT_TIMEOUT).await.expect("dm1 keeps serving");
    assert_eq!(
        command::newest_run(&lab.cluster, NAME).expect("runs"),
        before,
        "losing one of three agents must not trigger a failover"
    );
    lab.data_mover.fleet.service("dma1", "dmagent", "start").await.expect("restart the Data Mover agent");
    trigger_automatic_failover(&lab, &mut reporter, RunOutputVerbosity::Quiet, DataMoverComponentToKill::AllAgents)
        .expect("an automatic failover");
    check_failed_over(&lab, &mut reporter, &client, 2).await.expect("dm2 serves");
    assert!(reporter.finish(), "{}", reporter.record.table());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_host_triggers_the_forecast_automatic_failover() {
    let (directory, mut reporter) = (driver::temp_dir(), ScenarioReporter::new("teradata-data-mover"));
    let (mut lab, client) = start_lab_with_client(directory.path(), &mut reporter).await;
    wait_until_healthy(&lab.cluster, NAME);
    let case = (Standby::Healthy, Loss::Host, Recovery::Automatic);
    let forecast = RecordedForecast::wait_for(&lab.cluster, NAME, case).expect("the expected forecast");

    lab.crash(DataMoverSite::Primary).expect("a power cut");
    forecast.check_event(&lab.cluster).expect("the forecast holds");
    client.wait_for_accepted_jobs("dm2", 5, EVENT_TIMEOUT).await.expect("dm2 serves");
}

/// Starts all services on the standby site by hand, as a reboot with all systemd units enabled would. Baton must
/// stop them, because the other site is active.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_started_on_standby_site_are_stopped() {
    let (directory, mut reporter) = (driver::temp_dir(), ScenarioReporter::new("teradata-data-mover"));
    let (lab, client) = start_lab_with_client(directory.path(), &mut reporter).await;
    lab.data_mover.start(DataMoverSite::Secondary).await.expect("everything is started");
    poll_until(EVENT_TIMEOUT, "stop of all secondary services", || {
        let running = lab.data_mover.running_on(DataMoverSite::Secondary);
        anyhow::ensure!(running.is_empty(), "{running:?}");
        Ok(())
    })
    .expect("the agents stop the services");
    client.wait_for_accepted_jobs("dm1", 20, EVENT_TIMEOUT).await.expect("dm1 keeps serving");
    let record = client.stop().await.expect("a record");
    let verdict = checker::check_single_active_side(&record.acknowledged);
    assert_eq!(verdict.violations, [""; 0], "{}", verdict.summary());
    assert_eq!(
        command::newest_run(&lab.cluster, NAME).expect("runs").as_deref(),
        Some("dm-1"),
        "nothing else happened"
    );
}

mod release {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn repository_crash_triggers_automatic_failover() {
        fails_over_and_back(DataMoverComponentToKill::Repository).await;
    }
}
