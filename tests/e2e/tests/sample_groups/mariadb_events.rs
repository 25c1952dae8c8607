//! Tests that MariaDB's scheduled events run only on the primary.

use std::thread;

use baton_lab::mariadb::Flavor;
use baton_system_tests::eventually;

use crate::{mariadb_pair::MariaDbPair, mysql::is_installed, sample_group::assert_exit};

const STATES: &str = "SELECT event_name, status, definer FROM information_schema.events ORDER BY 1";

/// Waits until the event has run on the primary and its row has reached the replica, which has written none itself.
fn assert_event_runs_on_primary(db: &MariaDbPair) {
    let (primary, replica) = (db.group.primary(), 1 - db.group.primary());
    assert_eq!(db.sql(primary, STATES), "it's `off`\tDISABLED\tapp@127.%\ntick\tENABLED\troot@localhost");
    assert!(!db.sql(replica, STATES).contains("ENABLED"), "{}", db.sql(replica, STATES));
    let before = db.sql(primary, "SELECT IFNULL(MAX(id), 0) FROM shop.orders");
    eventually("the event's next row", || {
        let writers = db.sql(replica, &format!("SELECT DISTINCT note FROM shop.orders WHERE id > {before}"));
        if writers == (primary + 1).to_string() { Ok(()) } else { Err(writers) }
    });
    db.group.wait_until_healthy();
}

mod long {
    use super::*;

    #[test]
    fn switchover_disables_an_event_that_starts_at_that_moment() {
        let db = MariaDbPair::start_product(Flavor::MariaDb);
        db.sql(0, "SET GLOBAL event_scheduler = OFF; CREATE EVENT shop.tick ON SCHEDULE EVERY 1 SECOND DO DO 0");
        db.wait_for_result(1, "SELECT COUNT(*) FROM information_schema.events", "1");

        // The lock queues the scheduler's update of the event behind Baton's ALTER EVENT.
        let session = db.lock(0, "LOCK TABLES mysql.event READ");
        let wait_until_blocked = |session: &str| {
            let blocked = "SELECT COUNT(*) FROM information_schema.processlist WHERE state LIKE 'Waiting for table%'";
            db.wait_for_result(0, &format!("{blocked} AND {session}"), "1");
        };
        thread::scope(|scope| {
            scope.spawn(|| assert_exit(&db.group.switchover(), 0));
            wait_until_blocked("info LIKE 'ALTER%'");
            db.sql(0, "SET GLOBAL event_scheduler = ON");
            wait_until_blocked("user = 'event_scheduler'");
            db.unlock(0, session);
        });

        let states = [0, 1].map(|member| db.sql(member, "SELECT status FROM information_schema.events"));
        assert_eq!(states, ["SLAVESIDE_DISABLED", "ENABLED"]);
    }

    /// Checks 110 disabled events, and then ten times as many in both states.
    fn switch_over_with_many_events(flavor: Flavor) {
        if !is_installed(flavor) {
            return;
        }
        let db = MariaDbPair::start_product(flavor);
        let create = |member, batch: usize, state: &str| {
            let head = |number| format!("CREATE EVENT shop.`nightly cleanup's é\\ {batch}_{number}`");
            let statements = (0..110)
                .map(|number| format!("{} ON SCHEDULE AT NOW() + INTERVAL 1 DAY {state} DO DO 0;", head(number)));
            db.sql(member, &String::from_iter(statements));
        };
        let switch_over = |exit| {
            let before = db.sql(db.group.primary(), STATES);
            assert_exit(&db.group.switchover(), exit);
            let primary = db.group.primary();
            assert_eq!(db.sql(primary, STATES), before);
            assert!(!db.sql(1 - primary, STATES).contains("ENABLED"));
        };

        create(0, 0, "DISABLE");
        db.group.wait_until_healthy();
        db.sql(0, "SET GLOBAL autocommit = 0");
        switch_over(0);
        db.sql(0, "SET GLOBAL autocommit = 1");

        for batch in 1..10 {
            create(1, batch, ["DISABLE", "ENABLE"][batch % 2]);
        }
        db.wait_for_result(0, "SELECT COUNT(*) FROM information_schema.events", "1100");
        db.group.wait_until_healthy();
        let session = db.lock(1, "CREATE TABLE shop.busy (id INT); LOCK TABLES shop.busy WRITE");
        switch_over(1);
        db.unlock(1, session);
        switch_over(0);

        assert_eq!([0, 1].map(|member| db.sql(member, "SHOW TABLES FROM mysql LIKE 'baton%'")), ["", ""]);
        db.group.wait_until_healthy();
    }

    #[test]
    fn mariadb_switchover_moves_many_events() {
        switch_over_with_many_events(Flavor::MariaDb);
    }

    #[test]
    fn mysql_switchover_moves_many_events() {
        switch_over_with_many_events(Flavor::MySql("8.4"));
    }

    #[test]
    fn mariadb_events_follow_the_primary() {
        let mut db = MariaDbPair::start();
        for member in [0, 1] {
            db.servers[member].options.push("--event-scheduler=ON".to_owned());
            db.sql(member, "SET GLOBAL event_scheduler = ON");
        }
        // An event of root can write on a read-only server, and this one is running most of the time.
        db.sql(
        0,
        "CREATE EVENT shop.tick ON SCHEDULE EVERY 1 SECOND DO INSERT INTO shop.orders (note) SELECT @@server_id + SLEEP(0.8);
         CREATE DEFINER = app@'127.%' EVENT shop.`it's ``off``` ON SCHEDULE EVERY 1 SECOND DISABLE DO DELETE FROM shop.orders",
    );
        assert_event_runs_on_primary(&db);
        assert_exit(&db.group.switchover(), 0);
        assert_event_runs_on_primary(&db);

        // A switchover that rolls back enables the event again.
        let session = db.lock(1, "CREATE TABLE shop.busy (id INT); LOCK TABLES shop.busy WRITE");
        assert_exit(&db.group.switchover(), 1);
        db.unlock(1, session);
        assert_exit(&db.group.world.baton(&["auto", "rearm", "shopdb", "--reason", "a test"]), 0);
        assert_event_runs_on_primary(&db);

        db.servers[1].kill();
        assert_exit(&db.group.failover_accepting_loss(), 0);
        db.restart(1);
        assert_exit(&db.group.rejoin(1), 0);
        assert_event_runs_on_primary(&db);
    }
}
