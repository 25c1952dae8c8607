//! A silent agent is no failed server, also without a `replication` section.

use baton_system_tests::eventually;

use crate::mariadb_pair::MariaDbPair;

fn wait_for_status(db: &MariaDbPair, text: &str) {
    eventually(text, || {
        let status = db.group.world.cluster.baton(&["status", db.group.name]).expect("baton runs");
        let status = String::from_utf8_lossy(&status.stdout).into_owned();
        if status.contains(text) { Ok(()) } else { Err(status) }
    });
}

mod long {
    use super::*;

    #[test]
    fn dead_agent_causes_no_failover_until_server_is_read_only() {
        let mut db = MariaDbPair::start_with_automatic_failover("{ lasts: 10s, stop_within: 3s }");
        db.group.world.cluster.kill_agent("h1");
        wait_for_status(&db, "the probes of h1 still pass from h2");
        assert!(db.insert_order(0, "without agent") && !db.insert_order(1, "on the replica"));
        db.wait_for_result(1, "SELECT COUNT(*) FROM shop.orders WHERE note = 'without agent'", "1");

        // If the replica's host cannot run the probe, the open port counts.
        db.sql(0, "SET sql_log_bin = 0; ALTER USER baton@'127.%' ACCOUNT LOCK");
        wait_for_status(&db, "h1 still accepts connections");
        db.sql(0, "SET sql_log_bin = 0; ALTER USER baton@'127.%' ACCOUNT UNLOCK");

        // An agent that is only disconnected does this when its lease expires.
        db.sql(0, "SET GLOBAL read_only = ON");
        db.wait_for_result(1, "SELECT @@read_only + 0", "0");
    }
}
