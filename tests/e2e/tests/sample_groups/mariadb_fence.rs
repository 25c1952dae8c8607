//! Tests that a replaced MariaDB or MySQL primary also refuses the writes of privileged accounts and their programs.

use baton_lab::mariadb::Flavor;
use baton_system_tests::eventually;

use crate::{mariadb_pair::MariaDbPair, mysql::is_installed, sample_group::assert_exit};

const CALL: &str = "CALL shop.place()";
const GRANT_TABLE: &str = "SELECT user, host, priv FROM mysql.global_priv ORDER BY 1, 2";

fn create_procedure(db: &MariaDbPair, definer: &str) {
    db.sql(
        0,
        &format!("CREATE DEFINER = {definer} PROCEDURE shop.place() INSERT INTO shop.orders (note) VALUES ('call')"),
    );
    db.wait_for_result(1, "SELECT COUNT(*) FROM mysql.proc WHERE db = 'shop'", "1");
    db.group.wait_until_healthy();
}

/// Returns whether the application's statement succeeds.
fn succeeds(db: &MariaDbPair, member: usize, sql: &str) -> bool {
    db.servers[member].order_client().command(sql).output().expect("the client runs").status.success()
}

/// Fails over from server 0 and starts it again. Returns once it refuses the application's statement.
fn fail_over_and_wait_for_fence(db: &mut MariaDbPair, sql: &str) {
    db.servers[0].kill();
    assert_exit(&db.group.failover_accepting_loss(), 0);

    db.restart(0);
    eventually("the fence", || if succeeds(db, 0, sql) { Err(format!("{sql} succeeds")) } else { Ok(()) });
    assert!(succeeds(db, 0, "SELECT * FROM shop.orders") && succeeds(db, 1, sql));
}

#[test]
fn roots_procedure_cannot_write_after_switchover() {
    let db = MariaDbPair::start_product(Flavor::MariaDb);
    create_procedure(&db, "root@localhost");
    let accounts = db.sql(0, GRANT_TABLE);

    for (old, new) in [(0, 1), (1, 0)] {
        assert_exit(&db.group.switchover(), 0);
        assert!(!succeeds(&db, old, CALL) && succeeds(&db, new, CALL));
        db.wait_for_result(old, "SELECT COUNT(*) FROM shop.orders", &db.sql(new, "SELECT COUNT(*) FROM shop.orders"));
        db.group.wait_until_healthy();
    }

    assert_eq!(db.sql(0, GRANT_TABLE), accounts);
    // The promotion has returned the privilege, without which root could not do this.
    db.sql(0, "SET GLOBAL read_only = 0");
}

mod long {
    use super::*;

    #[test]
    fn fence_works_with_global_safe_updates() {
        let db = MariaDbPair::start_product(Flavor::MariaDb);
        create_procedure(&db, "root@localhost");
        db.sql(0, "SET GLOBAL sql_safe_updates = 1");

        assert_exit(&db.group.switchover(), 0);
        assert!(!succeeds(&db, 0, CALL) && succeeds(&db, 1, CALL));
    }

    #[test]
    fn roles_procedure_cannot_write_on_returned_primary() {
        let mut db = MariaDbPair::start_product(Flavor::MariaDb);
        db.sql(0, "CREATE ROLE owner; GRANT ALL ON *.* TO owner");
        create_procedure(&db, "owner");

        fail_over_and_wait_for_fence(&mut db, CALL);
        assert_exit(&db.group.rejoin(0), 0);
        db.group.wait_until_healthy();
    }

    #[test]
    fn roots_procedure_cannot_write_after_lease_expires() {
        let mut db = MariaDbPair::start_product(Flavor::MariaDb);
        create_procedure(&db, "root@localhost");
        db.group.apply(&[], &[("\nvars:", "\nlease: 6s\nvars:")]);
        db.group.wait_until_healthy();
        assert!(succeeds(&db, 0, CALL));

        let cluster = &mut db.group.world.cluster;
        (0..cluster.coordinator_count()).for_each(|number| cluster.kill_coordinator(number));
        eventually("the fence", || if succeeds(&db, 0, CALL) { Err("it writes".to_owned()) } else { Ok(()) });
        assert!(succeeds(&db, 0, "SELECT * FROM shop.orders"));
    }

    #[test]
    fn switchover_refuses_procedure_that_runs_as_the_agents_user() {
        let db = MariaDbPair::start_product(Flavor::MariaDb);
        db.sql(0, "CREATE DEFINER = baton@'127.%' PROCEDURE shop.place() DO 0");
        db.wait_for_result(1, "SELECT COUNT(*) FROM mysql.proc WHERE db = 'shop'", "1");
        eventually("the warning", || {
            let status = db.group.status().to_string();
            if status.contains("procedure shop.place runs as") { Ok(()) } else { Err(status) }
        });

        let refused = db.group.switchover();
        assert!(format!("{refused:?}").contains("another definer than baton"), "{refused:?}");
        assert!(db.group.primary() == 0 && db.insert_order(0, "still primary"));
    }

    fn fence_application_with_all_privileges(flavor: Flavor) {
        if !is_installed(flavor) {
            return;
        }
        let mut db = MariaDbPair::start_product(flavor);
        db.sql(0, "GRANT ALL ON *.* TO app@'127.%'");
        assert!(db.insert_order(0, "granted"));
        db.wait_for_result(1, "SELECT COUNT(*) FROM shop.orders", "1");
        if flavor != Flavor::MariaDb {
            db.servers[0].options.extend(["--super-read-only=0", "--read-only"].map(str::to_owned));
        }

        fail_over_and_wait_for_fence(&mut db, "INSERT INTO shop.orders (note) VALUES ('all')");
    }

    #[test]
    fn returned_mariadb_primary_refuses_application_with_all_privileges() {
        fence_application_with_all_privileges(Flavor::MariaDb);
    }

    #[test]
    fn returned_mysql_primary_without_super_read_only_is_fenced() {
        fence_application_with_all_privileges(Flavor::MySql("8.4"));
    }
}
