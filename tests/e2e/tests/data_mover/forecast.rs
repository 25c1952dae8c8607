//! Tests the forecast of Data Mover against the event.

use std::time::Duration;

use baton_lab::{
    data_mover::{
        DataMoverSite::{Primary, Secondary},
        installation::NAME,
    },
    story::{RunOutputVerbosity, ScenarioReporter, data_mover::configure_primary},
};
use baton_system_tests::{
    product_forecast::{Loss, RecordedForecast, Recovery, Standby},
    table_tests,
    verdict::wait_until_healthy,
};

use crate::driver::{self, DataMoverGroupOptions};

const JOB_TIMEOUT: Duration = Duration::from_secs(60);

table_tests! {
    mod cases => check_forecast;
    server: (Standby::Healthy, Loss::Server, Recovery::Automatic),
    host: (Standby::Healthy, Loss::Host, Recovery::Automatic),
    server_with_paused_standby: (Standby::Paused, Loss::Server, Recovery::Manual),
    server_with_standby_down: (Standby::Down, Loss::Server, Recovery::None),
}

async fn check_forecast(case @ (standby, loss, recovery): (Standby, Loss, Recovery)) {
    let (directory, mut reporter) = (driver::temp_dir(), ScenarioReporter::new("teradata-data-mover"));
    let options = DataMoverGroupOptions { automatic: "on", ..DataMoverGroupOptions::default() };
    let mut lab = driver::build(directory.path(), &options).await;
    configure_primary(&lab, &mut reporter, RunOutputVerbosity::Quiet).await.expect("configured");
    lab.wait_for_standby("ready", "").expect("a ready standby");
    wait_until_healthy(&lab.cluster, NAME);
    match standby {
        Standby::Healthy => {}
        Standby::Paused => {
            let disable = "alter subscription datamover_sub disable";
            lab.data_mover.administrator(Secondary).run(disable, disable).await.expect("paused");
        }
        Standby::Down => drop(lab.data_mover.kill_repository(Secondary).expect("killed")),
    }
    let forecast = RecordedForecast::wait_for(&lab.cluster, NAME, case).expect("the expected forecast");
    match loss {
        Loss::Server => lab.data_mover.kill_repository(Primary).expect("killed"),
        Loss::Host => lab.crash(Primary).expect("a power cut"),
    };
    forecast.check_event(&lab.cluster).expect("the forecast holds");
    if recovery != Recovery::None {
        let client = lab.start_client().expect("a client");
        client.wait_for_accepted_jobs("dm2", 5, JOB_TIMEOUT).await.expect("dm2 serves");
    }
}
