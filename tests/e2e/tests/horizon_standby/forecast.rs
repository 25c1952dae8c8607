//! Tests the forecast of Horizon DaaS against the event.

mod long {
    use baton_system_tests::product_forecast::{Loss, RecordedForecast, Recovery, Standby};

    use crate::lab::{HorizonTestEnvironment, PROVIDER};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn forecast_holds_for_lost_host_with_paused_standby() {
        let mut lab = HorizonTestEnvironment::build(false).await;
        lab.wait_for_standby(PROVIDER, "b", "ready", "replicating");
        lab.sql("sp-b", "update _slony.sl_subscribe set sub_active = false").await;
        let case = (Standby::Paused, Loss::Host, Recovery::Manual);
        let forecast =
            RecordedForecast::wait_for(&lab.installation.cluster, PROVIDER, case).expect("the expected forecast");

        lab.crash("sp-a");
        forecast.check_event(&lab.installation.cluster).expect("the forecast holds");
        lab.assert_serves("sp-b").await;
        lab.sql("sp-b", "insert into canary values ('after the failover')").await;
    }
}
