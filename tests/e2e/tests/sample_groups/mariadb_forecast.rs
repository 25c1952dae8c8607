//! Tests the forecast of MariaDB against the event.

use baton_system_tests::{
    product_forecast::{Loss, RecordedForecast, Recovery, Standby},
    table_tests,
};

use crate::mariadb_pair::MariaDbPair;

table_tests! {
    mod cases => check_forecast;
    server: (Standby::Healthy, Loss::Server, Recovery::Automatic),
    server_with_paused_standby: (Standby::Paused, Loss::Server, Recovery::Manual),
    server_with_standby_down: (Standby::Down, Loss::Server, Recovery::None),
}

async fn check_forecast(case @ (standby, loss, recovery): (Standby, Loss, Recovery)) {
    let mut db = MariaDbPair::start();
    let automatic = "automatic: { mode: on, any: [writes], for: 1s, grace: 1s, runbook: failover, max_data_loss: 1m }";
    db.apply(&[("runbooks:", &format!("lease: 15s\n{automatic}\nrunbooks:"))]);
    db.group.wait_until_healthy();
    match standby {
        Standby::Healthy => {}
        Standby::Paused => drop(db.sql(1, "STOP SLAVE SQL_THREAD")),
        Standby::Down => assert!(db.servers[1].kill()),
    }
    let forecast =
        RecordedForecast::wait_for(&db.group.world.cluster, db.group.name, case).expect("the expected forecast");
    if loss == Loss::Host {
        db.group.world.cluster.kill_agent("h1");
    }
    assert!(db.servers[0].kill());
    forecast.check_event(&db.group.world.cluster).expect("the forecast holds");
    assert_eq!(db.insert_order(1, "after the loss"), recovery != Recovery::None);
}
