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
    }

    #[test]
    fn last_server_that_is_promoted_by_hand_is_adopted() {
        let mut db = MariaDbPair::start_product(Flavor::MariaDb);
        db.group.apply(&[], &[("vars:", "lease: { lasts: 10s, stop_within: 3s }\nvars:")]);
        db.group.wait_until_healthy();
        db.group.world.cluster.kill_agent("h1");
        assert!(db.servers[0].kill());
        eventually("the loss of the primary", || {
            let status = db.group.world.baton(&["status", db.group.name]).stdout;
            if status.contains("the primary's host is lost") { Ok(()) } else { Err(status) }
        });

        db.sql(1, "STOP REPLICA; RESET REPLICA ALL; SET GLOBAL read_only = 0");
        db.group.wait_for_alert("emergency/h2");
        assert!(db.insert_order(1, "by hand"));

        assert_exit(&db.group.world.baton(&["adopt", db.group.name, "--to", "db2", "--reason", "test", "--yes"]), 0);
        assert!(db.group.primary() == 1 && db.insert_order(1, "adopted"));
    }
}
