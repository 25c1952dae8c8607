//! Tests the forecast of MariaDB against the event.

mod long {
    use baton_system_tests::product_forecast::{Loss, RecordedForecast, Recovery, Standby};

    use crate::mariadb_pair::MariaDbPair;

    fn wait_for_forecast(db: &MariaDbPair, standby: Standby, recovery: Recovery) -> RecordedForecast {
        let case = (standby, Loss::Server, recovery);
        RecordedForecast::wait_for(&db.group.world.cluster, db.group.name, case).expect("the expected forecast")
    }

    /// `mariadb.rs` loses the primary while the replica is paused or down.
    #[test]
    fn only_healthy_replica_gets_the_forecast_automatic_failover() {
        let mut db = MariaDbPair::start_with_automatic_failover("15s");

        db.sql(1, "STOP SLAVE SQL_THREAD");
        wait_for_forecast(&db, Standby::Paused, Recovery::Manual);
        assert!(db.servers[1].kill());
        wait_for_forecast(&db, Standby::Down, Recovery::None);

        db.restart(1);
        db.group.wait_until_healthy();
        let forecast = wait_for_forecast(&db, Standby::Healthy, Recovery::Automatic);
        assert!(db.servers[0].kill());
        forecast.check_event(&db.group.world.cluster).expect("the forecast holds");
        assert!(db.insert_order(1, "after the loss"));
    }
}
