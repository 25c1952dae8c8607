//! Tests that the agent's own fence stops the procedures of privileged accounts on a MariaDB server.

mod long {
    use baton_lab::mariadb::Flavor;
    use baton_system_tests::eventually;

    use crate::{mariadb_pair::MariaDbPair, sample_group::assert_exit};

    const CALL: &str = "CALL shop.place()";

    fn create_procedure(db: &MariaDbPair, definer: &str) {
        let body = "INSERT INTO shop.orders (note) VALUES ('call')";
        db.sql(0, &format!("CREATE DEFINER = {definer} PROCEDURE shop.place() {body}"));
        db.wait_for_result(1, "SELECT COUNT(*) FROM mysql.proc WHERE db = 'shop'", "1");
        db.group.wait_until_healthy();
    }

    /// Returns whether the application's statement succeeds.
    fn succeeds(db: &MariaDbPair, member: usize, sql: &str) -> bool {
        db.servers[member].order_client().command(sql).output().expect("the client runs").status.success()
    }

    fn wait_for_fence(db: &MariaDbPair) {
        eventually("the fence", || if succeeds(db, 0, CALL) { Err("it writes".to_owned()) } else { Ok(()) });
        assert!(succeeds(db, 0, "SELECT * FROM shop.orders"));
    }

    #[test]
    fn roles_procedure_cannot_write_on_returned_primary() {
        let mut db = MariaDbPair::start_product(Flavor::MariaDb);
        db.sql(0, "CREATE ROLE owner; GRANT ALL ON *.* TO owner");
        create_procedure(&db, "owner");
        db.servers[0].kill();
        assert_exit(&db.group.failover_accepting_loss(), 0);

        db.restart(0);
        wait_for_fence(&db);
        assert!(succeeds(&db, 1, CALL));
        assert_exit(&db.group.rejoin(0), 0);
        db.group.wait_until_healthy();
    }

    #[test]
    fn roots_procedure_cannot_write_after_switchover_or_lease_expiry() {
        let mut db = MariaDbPair::start_product(Flavor::MariaDb);
        create_procedure(&db, "root@localhost");
        for (old, new) in [(0, 1), (1, 0)] {
            assert_exit(&db.group.switchover(), 0);
            assert!(!succeeds(&db, old, CALL) && succeeds(&db, new, CALL));
            let count = "SELECT COUNT(*) FROM shop.orders";
            db.wait_for_result(old, count, &db.sql(new, count));
            db.group.wait_until_healthy();
        }
        // The promotion has returned the privilege, without which root could not do this.
        db.sql(0, "SET GLOBAL read_only = 0");

        db.group.apply(&[], &[("\nvars:", "\nlease: 6s\nvars:")]);
        db.group.wait_until_healthy();
        assert!(succeeds(&db, 0, CALL));
        let cluster = &mut db.group.world.cluster;
        (0..cluster.coordinator_count()).for_each(|number| cluster.kill_coordinator(number));
        wait_for_fence(&db);
    }
}
