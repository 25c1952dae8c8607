//! Tests that MariaDB's scheduled events run only on the primary.

use baton_system_tests::eventually;

use crate::{mariadb_pair::MariaDbPair, sample_group::assert_exit};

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

        db.sql(0, "SET GLOBAL event_scheduler = OFF");
        db.group.wait_for_alert("serving/event-scheduler");
    }
}
