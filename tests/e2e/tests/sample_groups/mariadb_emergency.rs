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

        let output = take_control("h2");
        assert!(String::from_utf8_lossy(&output.stderr).contains("is not a replica"), "{output:?}");
        assert!(!db.insert_order(1, "still a replica"));
        assert!(!String::from_utf8_lossy(&output.stdout).contains("is under emergency control"), "{output:?}");

        assert!(db.servers[0].kill());
        let output =
            db.group.world.cluster.agent_command("h2", &[&command[..], &["--force"]].concat()).expect("the agent runs");
        assert!(output.status.success() && db.insert_order(1, "forced"), "{output:?}");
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
        wait_for_status(db, "the primary's host is lost");
    }

    #[test]
    fn replica_is_not_spared_after_primary_returns_without_agent() {
        let mut db = start_leased_pair();
        lose_primary(&mut db);
        db.restart(0);
        db.sql(0, "SET GLOBAL read_only = 0");
        db.sql(1, "STOP REPLICA; START REPLICA");
        wait_for_status(&db, "the primary's host responds again");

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

        db.sql(1, "STOP REPLICA; RESET REPLICA ALL; SET GLOBAL read_only = 0");
        db.group.wait_for_alert("emergency/h2");
        assert!(db.insert_order(1, "by hand"));

        assert_exit(&db.group.world.baton(&["adopt", db.group.name, "--to", "db2", "--reason", "test", "--yes"]), 0);
        assert!(db.group.primary() == 1 && db.insert_order(1, "adopted"));
    }
}
