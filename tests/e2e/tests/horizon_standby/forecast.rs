//! Tests the forecast of Horizon DaaS against the event.

use baton_system_tests::{
    product_forecast::{Loss, RecordedForecast, Recovery, Standby},
    table_tests,
};

use crate::lab::{HorizonTestEnvironment, PROVIDER};

table_tests! {
    mod cases => check_forecast;
    host_with_paused_standby: (Standby::Paused, Loss::Host, Recovery::Manual),
    host_with_standby_down: (Standby::Down, Loss::Host, Recovery::None),
}

async fn check_forecast(case @ (standby, loss, recovery): (Standby, Loss, Recovery)) {
    let mut lab = HorizonTestEnvironment::build(false).await;
    lab.wait_for_standby(PROVIDER, "b", "ready", "replicating");
    let server = |name: &str| lab.installation.world.server(&lab.appliance(name));
    match standby {
        Standby::Healthy => {}
        Standby::Paused => lab.sql("sp-b", "update _slony.sl_subscribe set sub_active = false").await,
        Standby::Down => server("sp-b").stop().await.expect("stopped"),
    }
    let forecast =
        RecordedForecast::wait_for(&lab.installation.cluster, PROVIDER, case).expect("the expected forecast");
    match loss {
        Loss::Server => server("sp-a").stop().await.expect("stopped"),
        Loss::Host => lab.crash("sp-a"),
    }
    forecast.check_event(&lab.installation.cluster).expect("the forecast holds");
    if recovery != Recovery::None {
        lab.assert_serves("sp-b").await;
        lab.sql("sp-b", "insert into canary values ('after the failover')").await;
    }
}
