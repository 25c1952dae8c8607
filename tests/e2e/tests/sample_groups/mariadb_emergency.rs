//! Emergency control of a component that a command stops.

mod long {
    use baton_lab::mariadb::Flavor;
    use baton_system_tests::eventually;

    use crate::{mariadb_pair::MariaDbPair, sample_group::assert_exit};

    #[test]
    fn take_control_makes_restarted_primary_writable() {
        let mut db = MariaDbPair::start_product(Flavor::MariaDb);
        let cluster = &mut db.group.world.cluster;
        (0..cluster.coordinator_count()).for_each(|number| cluster.kill_coordinator(number));
        assert!(db.servers[0].kill());
        db.restart(0);
        assert!(!db.insert_order(0, "read-only"));

        let command = ["take-control", db.group.name, "--reason", "no quorum", "--yes"];
        let take_control = |host| db.group.world.cluster.agent_command(host, &command).expect("the agent runs");
        let output = take_control("h1");
        assert!(output.status.success() && db.insert_order(0, "emergency"), "{output:?}");

        // The replica acknowledges nothing, so commits would wait for an hour.
        db.sql(0, "SET GLOBAL rpl_semi_sync_master_enabled = ON, GLOBAL rpl_semi_sync_master_timeout = 3600000");
        run_on(&db, "h1", &command);
        assert_eq!(db.sql(0, "SELECT @@rpl_semi_sync_master_enabled"), "0");
        assert!(db.insert_order(0, "asynchronous"));

        let output = take_control("h2");
        assert!(String::from_utf8_lossy(&output.stderr).contains("is not a replica"), "{output:?}");
        assert!(!db.insert_order(1, "still a replica"));
        assert!(!String::from_utf8_lossy(&output.stdout).contains("is under emergency control"), "{output:?}");

        assert!(db.servers[0].kill());
        let output =
            db.group.world.cluster.agent_command("h2", &[&command[..], &["--force"]].concat()).expect("the agent runs");
        assert!(output.status.success() && db.insert_order(1, "forced"), "{output:?}");
    }

    #[test]
    fn emergency_writes_are_not_overwritten_without_consent() {
        let mut db = MariaDbPair::start_product(Flavor::MariaDb);
        assert!(db.servers[0].kill());
        db.sql(1, "STOP REPLICA; RESET REPLICA ALL");
        run_on(&db, "h2", &["take-control", db.group.name, "--reason", "test", "--yes"]);
        assert!(db.insert_order(1, "emergency"));
        db.group.wait_for_alert("emergency/h2");

        run_on(&db, "h2", &["hand-back", db.group.name, "--stop"]);
        db.wait_for_result(1, "SELECT @@read_only", "1");
        db.restart(0);
        wait_for_status(&db, "baton plan shopdb start");
        assert_exit(&db.group.world.baton(&["run", db.group.name, "start", "--yes"]), 0);

        db.group.rejoin(1).assert_refused("BTN-0170", &["--accept-data-loss"]);
        assert_eq!(db.count(1, "emergency"), "1");
        let rejoin = ["run", db.group.name, "rejoin", "--yes", "-i", "member=db2", "--accept-data-loss=shopdb"];
        assert_exit(&db.group.world.baton(&rejoin), 0);
        db.group.wait_until_healthy();
    }

    fn run_on(db: &MariaDbPair, host: &str, command: &[&str]) {
        let output = db.group.world.cluster.agent_command(host, command).expect("the agent runs");
        assert!(output.status.success(), "{output:?}");
    }

    fn start_leased_pair() -> MariaDbPair {
        let db = MariaDbPair::start_product(Flavor::MariaDb);
        db.group.apply(&[], &[("vars:", "lease: { lasts: 10s, stop_within: 3s }\nvars:")]);
        db.group.wait_until_healthy();
        db
    }

    fn wait_for_status(db: &MariaDbPair, text: &str) {
        eventually(text, || {
            let status = db.group.world.baton(&["status", db.group.name]).stdout;
            let words = Vec::from_iter(status.split_whitespace()).join(" ");
            if words.contains(text) { Ok(()) } else { Err(status) }
        });
    }

    fn lose_primary(db: &mut MariaDbPair) {
        let primary = db.group.primary();
        db.group.world.cluster.kill_agent(["h1", "h2"][primary]);
        assert!(db.servers[primary].kill());
        wait_for_status(db, "promoted by hand keeps running");
    }

    #[test]
    fn replica_is_not_spared_after_primary_returns_without_agent() {
        let mut db = start_leased_pair();
        lose_primary(&mut db);
        db.restart(0);
        db.sql(0, "SET GLOBAL read_only = 0");
        db.sql(1, "STOP REPLICA; START REPLICA");
        wait_for_status(&db, "promoted by hand is stopped again");

        db.sql(1, "SET GLOBAL read_only = 0");
        db.wait_for_result(1, "SELECT @@read_only", "1");
    }

    #[test]
    fn former_primary_that_is_promoted_without_agent_is_spared() {
        let mut db = start_leased_pair();
        assert_exit(&db.group.switchover(), 0);
        lose_primary(&mut db);

        db.group.world.cluster.kill_agent("h1");
        db.sql(0, "STOP REPLICA; RESET REPLICA ALL; SET GLOBAL read_only = 0");
        db.group.world.cluster.start_agent(&db.group.world.registry, "h1").expect("it starts");
        db.group.wait_for_alert("emergency/h1");
        assert!(db.insert_order(0, "by hand"));

        assert!(db.servers[0].kill());
        db.restart(0);
        wait_for_status(&db, "is stopped, run \"baton-agent take-control shopdb --reason");
    }

    #[test]
    fn last_server_that_is_promoted_by_hand_is_adopted() {
        let mut db = start_leased_pair();
        lose_primary(&mut db);
        for number in 0..db.group.world.cluster.coordinator_count() {
            db.group.world.cluster.kill_coordinator(number);
            db.group.world.cluster.start_coordinator(&db.group.world.registry, number).expect("it starts");
        }
        wait_for_status(&db, "no coordinator can reach h1");

        db.sql(1, "SET GLOBAL read_only = 0");
        db.group.wait_for_alert("emergency/h2");
        assert!(db.insert_order(1, "by hand"));
        // Each record of the emergency outdates a plan, and this one is the last.
        eventually("the record that h2 serves", || {
            let status = db.group.status();
            if status["emergency"]["h2"]["has_served"] == true { Ok(()) } else { Err(status.to_string()) }
        });

        let adopt = || db.group.world.baton(&["adopt", db.group.name, "--to", "db2", "--reason", "test", "--yes"]);
        adopt().assert_refused("BTN-0106", &["RESET SLAVE ALL"]);
        db.sql(1, "STOP SLAVE; RESET SLAVE ALL");
        assert_exit(&adopt(), 0);
        assert!(db.group.primary() == 1 && db.insert_order(1, "adopted"));
    }
}
