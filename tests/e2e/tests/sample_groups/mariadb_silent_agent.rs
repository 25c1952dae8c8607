//! A silent agent is no failed server, also without a `replication` section.

use baton_system_tests::eventually;

use crate::mariadb_pair::MariaDbPair;

#[test]
fn dead_agent_causes_no_failover_until_server_is_read_only() {
    let mut db = MariaDbPair::start();
    let automatic = "automatic: { mode: on, any: [writes], for: 1s, grace: 1s, runbook: failover }";
    db.apply(&[("runbooks:", &format!("lease: {{ lasts: 10s, stop_within: 3s }}\n{automatic}\nrunbooks:"))]);
    db.group.wait_until_healthy();

    db.group.world.cluster.kill_agent("h1");
    eventually("the alert", || {
        let status = db.group.world.cluster.baton(&["status", db.group.name]).expect("baton runs");
        let status = String::from_utf8_lossy(&status.stdout).into_owned();
        if status.contains("the probes of h1 still pass from h2") { Ok(()) } else { Err(status) }
    });
    assert!(db.insert_order(0, "without agent") && !db.insert_order(1, "on the replica"));
    db.wait_for_result(1, "SELECT COUNT(*) FROM shop.orders WHERE note = 'without agent'", "1");

    // An agent that is only disconnected does this when its lease expires.
    db.sql(0, "SET GLOBAL read_only = ON");
    db.wait_for_result(1, "SELECT @@read_only + 0", "0");
}
