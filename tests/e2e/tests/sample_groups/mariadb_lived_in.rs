//! Tests MariaDB with what servers acquire in use: events, accounts, option files, other engines and SQL modes.

mod long {
    use std::{
        sync::atomic::{AtomicBool, Ordering},
        thread,
    };

    use baton_lab::mariadb::Flavor;
    use baton_system_tests::eventually;

    use crate::{mariadb_pair::MariaDbPair, sample_group::assert_exit};

    /// Waits until the replica has applied everything that the primary has written so far.
    fn wait_for_replica(db: &MariaDbPair, primary: usize, note: &str) {
        assert!(db.insert_order(primary, note));
        db.wait_for_result(1 - primary, &format!("SELECT COUNT(*) FROM shop.orders WHERE note = '{note}'"), "1");
    }

    #[test]
    fn mariadb_rejoin_under_writes_makes_exact_copy() {
        let db = MariaDbPair::start_product(Flavor::MariaDb);
        // The databases are dumped and restored by name. The large table leaves time for the event to run on the
        // member, and for the MyISAM table to change during the dump.
        db.sql(
            0,
            "CREATE TABLE shop.ticks (server INT);
             CREATE EVENT shop.tick ON SCHEDULE EVERY 1 SECOND DO INSERT INTO shop.ticks VALUES (@@server_id);
             CREATE TABLE shop.prices (price INT) WITH SYSTEM VERSIONING;
             INSERT INTO shop.prices VALUES (1); UPDATE shop.prices SET price = 2;
             CREATE DATABASE warehouse; CREATE TABLE warehouse.large AS SELECT seq FROM warehouse.seq_1_to_500000;
             CREATE TABLE warehouse.visits (id INT) ENGINE = MyISAM;
             CREATE TABLE shop.stock (id INT, dropped INT); CREATE VIEW shop.valid AS SELECT id FROM shop.stock;
             CREATE VIEW shop.report AS SELECT dropped FROM shop.stock;
             CREATE VIEW shop.`it's \"#1\"` AS SELECT * FROM shop.report; ALTER TABLE shop.stock DROP dropped",
        );
        wait_for_replica(&db, 0, "before the rejoin");
        db.sql(1, "STOP SLAVE; SET sql_log_bin = 0; CREATE USER own@'%'");
        db.sql(0, "CREATE USER late@'%' IDENTIFIED BY 'late'; GRANT SELECT ON shop.* TO late@'%'");

        let is_done = AtomicBool::new(false);
        let rejoined = thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    db.sql(0, "INSERT INTO warehouse.visits VALUES (1)");
                }
            });
            let rejoined = scope.spawn(|| db.group.rejoin(1)).join();
            is_done.store(true, Ordering::Relaxed);
            rejoined
        });
        assert_exit(&rejoined.expect("the command ends"), 0);
        // Each invalid view is saved, and can still be repaired or dropped on the primary.
        let schema = std::fs::read_to_string(db.files.path().join("rejoin.sql.schema")).expect("the saved schema");
        assert!(schema.contains("VIEW `report` AS select"), "{schema}");
        wait_for_alert_text(&db, "placeholders for the invalid views");
        db.group.wait_for_assessment(1, "ready", "");
        assert!(db.servers[1].sql("SELECT * FROM shop.report").is_err());
        db.sql(0, "DROP VIEW shop.`it's \"#1\"`; ALTER VIEW shop.report AS SELECT id FROM shop.stock");
        wait_for_replica(&db, 0, "after the rejoin");

        // One comparison, so that a failure shows every difference.
        let queries = [
            "SELECT COUNT(*) FROM shop.ticks WHERE server = 2",
            "SELECT @@event_scheduler",
            "SELECT COUNT(*) FROM shop.prices FOR SYSTEM_TIME ALL",
            "SELECT COUNT(*) FROM warehouse.visits",
            "SELECT COUNT(*) FROM shop.valid, shop.report",
            "SELECT password, select_priv FROM mysql.user WHERE user = 'late'",
            "SELECT db, select_priv FROM mysql.db WHERE user = 'late'",
        ];
        assert_eq!(queries.map(|sql| db.sql(1, sql)), queries.map(|sql| db.sql(0, sql)), "{queries:#?}");
        assert_eq!(db.sql(1, "SELECT COUNT(*) FROM mysql.user WHERE user = 'own'"), "1");
        db.group.wait_until_healthy();
    }

    #[test]
    fn switchover_is_refused_until_memory_table_is_disposable() {
        let mut db = MariaDbPair::start_product(Flavor::MariaDb);
        db.sql(
            0,
            "CREATE TABLE shop.`my carts` (id INT) ENGINE = MEMORY; INSERT INTO shop.`my carts` VALUES (1);
             CREATE TABLE shop.unused (id INT) ENGINE = MEMORY",
        );
        wait_for_replica(&db, 0, "before the restart");
        db.servers[1].kill();
        db.restart(1);
        db.group.wait_until_healthy();

        let refused = db.group.switchover();
        let line = r#"disposable_tables: ["shop.my carts"]"#;
        assert!(refused.code != 0 && refused.stderr.contains(line), "{}{}", refused.stdout, refused.stderr);
        assert!(db.insert_order(0, "still primary"));
        assert_eq!(db.sql(0, "SELECT COUNT(*) FROM shop.`my carts`"), "1");

        db.group.apply(&[], &[("vars: {", &format!("vars: {{ {line},"))]);
        db.group.wait_until_healthy();
        assert_exit(&db.group.switchover(), 0);
    }

    #[test]
    fn mariadb_rejoin_and_switchover_work_in_oracle_mode() {
        let db = MariaDbPair::start_product(Flavor::MariaDb);
        for member in [0, 1] {
            db.sql(member, "SET GLOBAL sql_mode = 'ORACLE,EMPTY_STRING_IS_NULL,NO_BACKSLASH_ESCAPES'");
        }
        db.sql(
            0,
            "CREATE EVENT shop.nightly ON SCHEDULE EVERY 1 DAY DO NULL;
             CREATE TRIGGER shop.mark BEFORE INSERT ON shop.orders FOR EACH ROW :NEW.note := :NEW.note || '!'",
        );
        let modes = "SELECT @@global.sql_mode UNION ALL SELECT sql_mode FROM information_schema.events
            UNION ALL SELECT sql_mode FROM information_schema.triggers WHERE trigger_schema = 'shop'";
        let before = db.sql(0, modes);
        db.sql(1, "INSERT INTO shop.orders (id, note) VALUES (1000000, 'errant')");
        db.group.wait_for_assessment(1, "not_ready", "errant");

        assert_exit(&db.group.rejoin(1), 0);
        assert_eq!(db.sql(1, "SELECT COUNT(*) FROM shop.orders WHERE id = 1000000"), "0");
        db.group.wait_until_healthy();
        assert_exit(&db.group.switchover(), 0);

        assert!(db.insert_order(1, "moved"));
        db.wait_for_result(0, "SELECT COUNT(*) FROM shop.orders WHERE note = 'moved!'", "1");
        assert_eq!([db.sql(0, modes), db.sql(1, modes)], [before.as_str(); 2]);
    }

    #[test]
    fn mariadb_replica_without_accounts_refuses_only_switchover() {
        let mut db = MariaDbPair::start_product(Flavor::MariaDb);
        db.sql(
            0,
            "SET sql_log_bin = 0; CREATE USER billing@'127.%'; GRANT ALL ON shop.* TO billing@'127.%';
             CREATE PROCEDURE shop.bill() DO 0",
        );
        db.group.wait_for_assessment(1, "not_ready", "the primary's account billing, routines in shop; run the rejoin");
        wait_for_alert_text(&db, "account billing");
        assert_exit(&db.group.switchover(), 5);

        assert_exit(&db.group.rejoin(1), 0);
        db.group.wait_until_healthy();
        let mut client = db.servers[1].order_client().command("CALL shop.bill()");
        assert!(client.arg("--user=billing").status().expect("the client runs").success());

        db.sql(0, "SET sql_log_bin = 0; CREATE USER late@'%'; GRANT SELECT ON shop.* TO late@'%'");
        db.group.wait_for_assessment(1, "not_ready", "account late");
        db.servers[0].kill();
        assert_exit(&db.group.failover_accepting_loss(), 0);
        assert!(db.insert_order(1, "after the failover"));
    }

    fn wait_for_alert_text(db: &MariaDbPair, text: &str) {
        eventually(text, || {
            let alerts = db.group.status()["matters"].to_string();
            if alerts.contains(text) { Ok(()) } else { Err(alerts) }
        });
    }

    #[test]
    fn mariadb_rejoin_takes_only_connection_options_from_option_files() {
        let db = MariaDbPair::start();
        db.group.world.write("my.cnf", "[mysqldump]\nssl-verify-server-cert\n");
        let environment = format!("{{ MYSQL_HOME: {}, MYSQL_PWD:", db.group.world.path("").display());
        db.apply(&[("{ MYSQL_PWD:", &environment)]);

        // The servers have no certificate.
        let refused = db.group.rejoin(1);
        assert!(format!("{refused:?}").contains("SSL is required"), "{refused:?}");
        db.group.world.write("my.cnf", "");
        assert_exit(&db.group.world.baton(&["retry", "shopdb-1", "-r", "no TLS", "--watch"]), 0);

        db.group.world.write("my.cnf", "[mysqldump]\nignore-table-data=shop.orders\n[mysql]\nsafe-updates\n");
        wait_for_replica(&db, 0, "before the rejoin");
        assert_exit(&db.group.rejoin(1), 0);
        assert_eq!(db.count(1, "before the rejoin"), "1");
    }

    #[test]
    fn mariadb_alerts_name_the_cause_and_a_working_remedy() {
        let mut db = MariaDbPair::start_product(Flavor::MariaDb);
        db.sql(0, "SET GLOBAL tx_read_only = 1");
        wait_for_alert_text(&db, "tx_read_only is on");
        db.group.wait_for_alert("serving/commits");
        db.servers[0].kill();
        db.restart(0);
        wait_for_alert_text(&db, "baton plan shopdb start");
        db.group.wait_for_alert("serving/writes");
        assert_exit(&db.group.world.baton(&["run", "shopdb", "start", "--reason", "a reboot", "--yes"]), 0);
        assert!(db.insert_order(0, "after the reboot"));

        eprintln!("case: the primary restarts while a rejoin is halted");
        std::fs::create_dir(db.files.path().join("rejoin.sql")).expect("a directory in the place of the dump");
        db.group.wait_until_healthy();
        assert_exit(&db.group.rejoin(1), 3);
        db.servers[0].kill();
        db.restart(0);
        wait_for_alert_text(&db, "baton abort shopdb-2");
        db.group.world.baton(&["abort", "shopdb-2", "-r", "as advised", "--watch"]);
        assert_exit(&db.group.world.baton(&["run", "shopdb", "start", "--reason", "a reboot", "--yes"]), 0);
        assert!(db.insert_order(0, "after the abort"));
    }
}
