//! Tests the forecasts of Genesys Framework and Avaya POM against the event.

use baton_lab::{
    genesys::{GenesysSite, installation::NAME},
    pom::GROUP,
    sqlserver::SERVICE,
};
use baton_system_tests::{
    product_forecast::{Loss, RecordedForecast, Recovery, Standby},
    table_tests,
    verdict::{wait_for_service, wait_until_healthy},
};

use crate::{
    faults::{ReplicaFault, SecondaryDatabaseFaultInjector},
    genesys, pom,
};

table_tests! {
    mod genesys_cases => check_genesys_forecast;
    host_with_paused_standby: (Standby::Paused, Loss::Host, Recovery::Manual),
    server_with_standby_down: (Standby::Down, Loss::Server, Recovery::None),
}

// POM has no forced runbook.
table_tests! {
    mod pom_cases => check_pom_forecast;
    server: Loss::Server,
    host: Loss::Host,
}

fn degrade(secondary: &SecondaryDatabaseFaultInjector<'_>, standby: Standby) {
    match standby {
        Standby::Healthy => {}
        Standby::Paused => secondary.inject(ReplicaFault::Suspended),
        Standby::Down => secondary.inject(ReplicaFault::Stopped),
    }
}

async fn check_genesys_forecast(case @ (standby, loss, recovery): (Standby, Loss, Recovery)) {
    let directory = tempfile::tempdir().expect("a directory");
    let mut lab = genesys::install(directory.path()).await;
    genesys::operator(&lab).wait_for_assessment("site2", "ready", "");
    wait_until_healthy(&lab.cluster, NAME);
    degrade(&genesys::node2(&lab, "logs1"), standby);
    let forecast = RecordedForecast::wait_for(&lab.cluster, NAME, case).expect("the expected forecast");
    let site = GenesysSite::One;
    match loss {
        Loss::Server => {
            assert!(lab.genesys.fleet.kill(&site.node(), SERVICE).expect("killed"));
            wait_for_service(&lab.cluster, NAME, "down", "NODE1");
        }
        Loss::Host => {
            for machine in [site.node(), site.conf(), site.backup()] {
                lab.cluster.kill_agent(&machine);
                lab.genesys.fleet.crash(&machine).expect("a power cut");
            }
        }
    }
    forecast.check_event(&lab.cluster).expect("the forecast holds");
    if recovery != Recovery::None {
        genesys::assert_serving(&lab, GenesysSite::Two);
    }
}

async fn check_pom_forecast(loss: Loss) {
    let directory = tempfile::tempdir().expect("a directory");
    let mut lab = pom::install(directory.path()).await;
    let case = (Standby::Healthy, loss, Recovery::None);
    let forecast = RecordedForecast::wait_for(&lab.cluster, GROUP, case).expect("the expected forecast");
    assert!(lab.fleet.kill("pomdb1", SERVICE).expect("killed"));
    if loss == Loss::Host {
        lab.cluster.kill_agent("pomdb1");
    }
    forecast.check_event(&lab.cluster).expect("the forecast holds");
}
