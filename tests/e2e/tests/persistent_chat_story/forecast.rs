//! Tests the forecast of Persistent Chat against the event.

use baton_lab::{
    persistent_chat::{
        GROUP,
        PersistentChatSite::{Atlanta, Dallas},
    },
    sqlserver::SERVICE,
};
use baton_system_tests::{
    product_forecast::{Loss, RecordedForecast, Recovery, Standby},
    table_tests,
};

use super::{
    build,
    standby_health::{LogShippingSecondaryFault, crash_atlanta, wait_for_assessment, write_rows},
};

table_tests! {
    mod cases => check_forecast;
    host_with_paused_standby: (Standby::Paused, Loss::Host, Recovery::Manual),
    host_with_standby_down: (Standby::Down, Loss::Host, Recovery::None),
}

async fn check_forecast(case @ (standby, loss, recovery): (Standby, Loss, Recovery)) {
    let directory = tempfile::tempdir().expect("a folder");
    let mut chat = build(directory.path(), false).await;
    let shipped = write_rows(&chat, Atlanta, 0, 3).await.expect("rows");
    chat.ship(Atlanta, Dallas).expect("shipped");
    wait_for_assessment(&chat, "ready", "");
    match standby {
        Standby::Healthy => {}
        Standby::Paused => LogShippingSecondaryFault::RestoreJobDisabled.inject(&chat).await.expect("paused"),
        Standby::Down => LogShippingSecondaryFault::Stopped.inject(&chat).await.expect("stopped"),
    }
    let forecast = RecordedForecast::wait_for(&chat.cluster, GROUP, case).expect("the expected forecast");
    match loss {
        Loss::Server => assert!(chat.fleet.kill(&Atlanta.database(), SERVICE).expect("killed")),
        Loss::Host => crash_atlanta(&mut chat).expect("a power cut"),
    }
    forecast.check_event(&chat.cluster).expect("the forecast holds");
    if recovery != Recovery::None {
        assert!(shipped.is_subset(&chat.rows(Dallas).expect("the rows")));
        write_rows(&chat, Dallas, 1000, 1).await.expect("Dallas accepts writes");
    }
}
