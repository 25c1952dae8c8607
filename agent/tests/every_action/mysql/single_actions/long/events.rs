//! Tests the actions that move scheduled events with the primary role.

use std::thread;

use baton_lab::mariadb::Flavor;
use serde_json::json;

use crate::mysql::single_actions::{ActionLab, for_each_flavor};

const STATES: &str = "SELECT event_name, status, definer FROM information_schema.events ORDER BY 1";

/// Performs the steps of a switchover to server 1.
fn switch_over(lab: &ActionLab) {
    let source = json!({ "source": lab.address(0) });
    let options = lab.perform(1, "mysql.read_options", json!({}));
    lab.perform(1, "mysql.save_events", source.clone());
    lab.perform(0, "mysql.disable_events", json!({}));
    lab.perform(0, "mysql.stop", json!({ "mode": "wait" }));
    lab.perform(1, "mysql.wait_for_source", source);

    lab.perform(1, "mysql.promote", json!({}));
    lab.perform(0, "mysql.follow", json!({ "source": lab.address(1), "options": options }));
    lab.perform(1, "mysql.restore_events", json!({}));
}

#[test]
fn events_run_after_switchover_or_fail_the_probe() {
    for_each_flavor(|lab| {
        lab.sql(1, "SET GLOBAL event_scheduler = OFF");
        lab.sql(
            0,
            "SET GLOBAL event_scheduler = ON; SET NAMES utf8mb4;
             CREATE TABLE shop.ticks (server INT, mark TEXT) CHARSET utf8mb4;
             CREATE EVENT shop.tick ON SCHEDULE EVERY 1 SECOND DO INSERT INTO shop.ticks VALUES (@@server_id, '😀')",
        );

        switch_over(lab);
        let state = "SELECT @@event_scheduler, character_set_client FROM information_schema.events";
        assert_eq!(lab.sql(1, state), "ON\tutf8mb4");
        lab.wait_for_result(0, "SELECT DISTINCT HEX(mark) FROM shop.ticks WHERE server = 2", "F09F9880");

        // A restart would also turn the scheduler off again.
        lab.sql(1, "SET GLOBAL event_scheduler = OFF");
        lab.wait_for_probe(1, "event_scheduler", Some("event_scheduler is off"));
        lab.sql(0, "SET GLOBAL event_scheduler = OFF");
        lab.wait_for_probe(1, "event_scheduler", None);
    });
}

#[test]
fn many_events_keep_their_states_in_rollback_and_switchover() {
    for_each_flavor(|lab| {
        for batch in 0..10_usize {
            let state = ["DISABLE", "ENABLE"][batch % 2];
            let create = |number| {
                let name = format!("shop.`nightly cleanup's é\\ {batch}_{number}`");
                format!("CREATE EVENT {name} ON SCHEDULE AT NOW() + INTERVAL 1 DAY {state} DO DO 0;")
            };
            lab.sql(0, &String::from_iter((0..110).map(create)));
        }
        lab.wait_for_replica();
        lab.sql(0, "SET GLOBAL autocommit = 0");
        let before = lab.sql(0, STATES);
        assert!(lab.sample(0).expect("a sample")["sampled_events"].is_null(), "the sample is too large to store");

        lab.perform(0, "mysql.save_events", json!({ "source": lab.address(0) }));
        lab.perform(0, "mysql.disable_events", json!({}));
        lab.perform(0, "mysql.restore_events", json!({}));
        assert_eq!(lab.sql(0, STATES), before);

        switch_over(lab);
        assert_eq!(lab.sql(1, STATES), before);
        assert!(!lab.sql(0, STATES).contains("ENABLED"));
        assert_eq!([0, 1].map(|host| lab.sql(host, "SHOW TABLES FROM mysql LIKE 'baton%'")), ["", ""]);
    });
}

#[test]
fn event_that_starts_while_being_disabled_stays_disabled() {
    let lab = ActionLab::start(Flavor::MariaDb);
    lab.sql(0, "CREATE EVENT shop.tick ON SCHEDULE EVERY 1 SECOND DO DO 0");

    // The lock queues the scheduler's update of the event behind Baton's ALTER EVENT.
    let session = lab.lock(0, "LOCK TABLES mysql.event READ");
    let wait_until_blocked = |session: &str| {
        let blocked = "SELECT COUNT(*) FROM information_schema.processlist WHERE state LIKE 'Waiting for table%'";
        lab.wait_for_result(0, &format!("{blocked} AND {session}"), "1");
    };
    thread::scope(|scope| {
        scope.spawn(|| lab.perform(0, "mysql.disable_events", json!({})));
        wait_until_blocked("info LIKE 'ALTER%'");
        lab.sql(0, "SET GLOBAL event_scheduler = ON");
        wait_until_blocked("user = 'event_scheduler'");
        lab.unlock(0, session);
    });

    assert_eq!(lab.sql(0, "SELECT status FROM information_schema.events"), "SLAVESIDE_DISABLED");
}
