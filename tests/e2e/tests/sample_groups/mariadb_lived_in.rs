//! Tests MariaDB and MySQL with what servers acquire in use: events, accounts, filters, other engines and many
//! databases.

mod long {
    use std::{
        io::Read as _,
        net::{SocketAddr, TcpStream},
        sync::atomic::{AtomicBool, Ordering},
        thread,
    };

    use baton_lab::mariadb::Flavor;
    use baton_system_tests::eventually;
    use rustix::net::{AddressFamily, SocketType, bind, connect, socket};

    use crate::{mariadb_pair::MariaDbPair, mysql, sample_group::assert_exit};

    /// Restarts a server with one more option, which later restarts omit.
    fn restart_with(db: &mut MariaDbPair, member: usize, option: &str) {
        db.servers[member].options.push(option.to_owned());
        db.servers[member].kill();
        db.restart(member);
        db.servers[member].options.pop();
    }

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
    fn mariadb_switchover_loses_no_write_of_remote_root() {
        let db = MariaDbPair::start_product(Flavor::MariaDb);
        db.sql(0, "RENAME USER root@'127.0.0.1' TO root@'%'");
        wait_for_replica(&db, 0, "before the switchover");

        let is_done = AtomicBool::new(false);
        let (moved, acknowledged) = thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut client = db.servers[0].order_client().command("INSERT INTO shop.orders (note) VALUES ('root')");
                client.arg("--user=root");
                let mut acknowledged = 0;
                while !is_done.load(Ordering::Relaxed) {
                    acknowledged += usize::from(client.output().expect("the client runs").status.success());
                }
                acknowledged
            });
            let moved = scope.spawn(|| db.group.switchover()).join();
            is_done.store(true, Ordering::Relaxed);
            (moved.expect("the command ends"), writer.join().expect("the writer ends"))
        });
        assert_exit(&moved, 0);

        // A commit may have succeeded in a session that was then ended.
        assert!(db.count(1, "root").parse::<usize>().expect("a number") >= acknowledged);
    }

    /// Connects from the primary's address without a login, as a TCP check does. The server exempts 127.0.0.1.
    fn is_blocked_by_replica(db: &MariaDbPair) -> bool {
        let address = |member: usize, port| SocketAddr::new(db.servers[member].address.parse().expect("an IP"), port);
        let client = socket(AddressFamily::INET, SocketType::STREAM, None).expect("a socket");
        bind(&client, &address(0, 0)).expect("a local address");
        connect(&client, &address(1, db.servers[1].port)).expect("the server listens");

        let mut greeting = [0; 7];
        TcpStream::from(client).read_exact(&mut greeting).expect("a response");
        // An error packet with ER_HOST_IS_BLOCKED.
        greeting.ends_with(&[0xff, 0x69, 0x04])
    }

    #[test]
    fn mariadb_replica_is_ready_only_with_complete_binary_logs() {
        check_readiness(Flavor::MariaDb, "--log-slave-updates=0");
    }

    #[test]
    fn mysql_replica_is_ready_only_with_complete_binary_logs() {
        check_readiness(Flavor::MySql("8.4"), "--log-replica-updates=0");
    }

    fn check_readiness(flavor: Flavor, no_replica_updates: &str) {
        if !mysql::is_installed(flavor) {
            return;
        }
        let mut db = MariaDbPair::start_product(flavor);

        eprintln!("case: a filter on the primary alone");
        restart_with(&mut db, 0, "--binlog-ignore-db=scratch");
        db.sql(0, "SET GLOBAL read_only = 0");
        db.group.wait_for_assessment(1, "not_ready", "binary log filter on the primary");
        assert_exit(&db.group.switchover(), 5);
        db.servers[0].kill();
        db.restart(0);
        db.sql(0, "SET GLOBAL read_only = 0");
        db.group.wait_until_healthy();

        for (option, reason) in
            [("--binlog-do-db=shop", "it has a binary log filter"), (no_replica_updates, "-updates")]
        {
            eprintln!("case: a replica with {option}");
            restart_with(&mut db, 1, option);
            db.group.wait_for_assessment(1, "not_ready", reason);
            assert_exit(&db.group.switchover(), 5);
        }
        assert!(db.insert_order(0, "after the refusals"));
    }

    #[test]
    fn mariadb_replica_without_accounts_refuses_only_switchover() {
        check_missing_accounts(Flavor::MariaDb);
    }

    #[test]
    fn mysql_replica_without_accounts_refuses_only_switchover() {
        check_missing_accounts(Flavor::MySql("8.4"));
    }

    fn check_missing_accounts(flavor: Flavor) {
        if !mysql::is_installed(flavor) {
            return;
        }
        let mut db = MariaDbPair::start_product(flavor);
        db.sql(
            0,
            "SET sql_log_bin = 0; CREATE USER backup@localhost; GRANT ALL ON shop.* TO backup@localhost;
             CREATE USER monitor@'%'; GRANT SELECT, PROCESS, REPLICATION SLAVE ON *.* TO monitor@'%';
             CREATE USER billing@'127.%'; GRANT ALL ON shop.* TO billing@'127.%'; CREATE PROCEDURE shop.bill() DO 0",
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
        if flavor == Flavor::MariaDb {
            db.sql(
                0,
                "SET sql_log_bin = 0; REVOKE SELECT ON *.* FROM baton@'127.%';
                 GRANT SELECT ON mysql.gtid_slave_pos TO baton@'127.%'",
            );
            eventually("the warning", || {
                let status = db.group.status().to_string();
                if status.contains("cannot compare the accounts") { Ok(()) } else { Err(status) }
            });
            db.sql(0, "SET sql_log_bin = 0; GRANT SELECT ON *.* TO baton@'127.%'");
            db.group.wait_for_assessment(1, "not_ready", "account late");
        }
        db.servers[0].kill();
        assert_exit(&db.group.failover_accepting_loss(), 0);
        assert!(db.insert_order(1, "after the failover"));
    }

    fn start_with_option_file(options: &str) -> MariaDbPair {
        let db = MariaDbPair::start();
        db.group.world.write("my.cnf", options);
        let environment = format!("{{ MYSQL_HOME: {}, MYSQL_PWD:", db.group.world.path("").display());
        db.apply(&[("{ MYSQL_PWD:", &environment)]);
        db
    }

    fn wait_for_alert_text(db: &MariaDbPair, text: &str) {
        eventually(text, || {
            let alerts = db.group.status()["matters"].to_string();
            if alerts.contains(text) { Ok(()) } else { Err(alerts) }
        });
    }

    #[test]
    fn mariadb_rejoin_ignores_option_files_of_other_jobs() {
        let db = start_with_option_file("[mysqldump]\nignore-table-data=shop.orders\n[mysql]\nsafe-updates\n");
        wait_for_replica(&db, 0, "before the rejoin");
        assert_exit(&db.group.rejoin(1), 0);
        assert_eq!(db.count(1, "before the rejoin"), "1");
    }

    #[test]
    fn mariadb_rejoin_keeps_certificate_checks_of_option_files() {
        let db = start_with_option_file("[mysqldump]\nssl-verify-server-cert\n");
        // The servers have no certificate.
        let refused = db.group.rejoin(1);
        assert!(format!("{refused:?}").contains("SSL is required"), "{refused:?}");
        db.group.world.write("my.cnf", "");
        assert_exit(&db.group.world.baton(&["retry", "shopdb-1", "-r", "no TLS", "--watch"]), 0);
    }

    #[test]
    fn mariadb_replica_under_global_read_lock_is_not_ready() {
        check_global_read_lock(Flavor::MariaDb);
    }

    #[test]
    fn mysql_replica_under_global_read_lock_is_not_ready() {
        check_global_read_lock(Flavor::MySql("8.4"));
    }

    fn check_global_read_lock(flavor: Flavor) {
        if !mysql::is_installed(flavor) {
            return;
        }
        let mut db = MariaDbPair::start_product(flavor);
        let session = db.lock(1, "FLUSH TABLES WITH READ LOCK");
        db.group.wait_for_assessment(1, "not_ready", "global read lock");
        assert_exit(&db.group.switchover(), 5);
        db.servers[0].kill();
        assert_exit(&db.group.failover(), 5);
        db.unlock(1, session);
        assert_exit(&db.group.failover_accepting_loss(), 0);
        assert!(db.insert_order(1, "after the failover"));
    }

    #[test]
    fn mariadb_alerts_name_the_cause_and_a_working_remedy() {
        let mut db = MariaDbPair::start_product(Flavor::MariaDb);
        db.sql(0, "SET GLOBAL tx_read_only = 1");
        wait_for_alert_text(&db, "tx_read_only is on");
        db.servers[0].kill();
        db.restart(0);
        wait_for_alert_text(&db, "baton plan shopdb start");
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

    #[test]
    fn mariadb_replica_without_gtid_is_not_ready_and_can_be_forced() {
        let mut db = MariaDbPair::start_product(Flavor::MariaDb);
        wait_for_replica(&db, 0, "with GTID");
        db.sql(1, "STOP SLAVE; CHANGE MASTER TO MASTER_USE_GTID = no; START SLAVE");
        wait_for_replica(&db, 0, "without GTID");
        db.group.wait_for_assessment(1, "not_ready", "MASTER_USE_GTID");
        db.servers[0].kill();
        assert_exit(&db.group.failover_accepting_loss(), 0);
        assert!(db.insert_order(1, "after the failover"));
    }

    #[test]
    fn mariadb_server_that_refuses_clients_raises_alert() {
        check_refusals(Flavor::MariaDb, "tx_read_only");
    }

    #[test]
    fn mysql_server_that_refuses_clients_raises_alert() {
        check_refusals(Flavor::MySql("8.4"), "transaction_read_only");
    }

    fn check_refusals(flavor: Flavor, read_only: &str) {
        if !mysql::is_installed(flavor) {
            return;
        }
        let db = MariaDbPair::start_product(flavor);
        db.sql(0, &format!("SET GLOBAL {read_only} = 1"));
        assert!(!db.insert_order(0, "refused"));
        db.group.wait_for_alert("serving/commits");
        db.sql(0, &format!("SET GLOBAL {read_only} = 0"));
        db.sql(1, &format!("SET GLOBAL {read_only} = 1"));
        db.group.wait_for_assessment(1, "not_ready", read_only);
        db.sql(1, &format!("SET GLOBAL {read_only} = 0"));
        db.group.wait_until_healthy();

        let hold_session = |_| db.servers[0].root_client().args(["-e", "DO SLEEP(600)"]).spawn().expect("it starts");
        // With the replica's, they take all slots but the administrator's.
        let sessions: Vec<_> = (0..9).map(hold_session).collect();
        db.wait_for_result(0, "SELECT COUNT(*) FROM information_schema.processlist WHERE info = 'DO SLEEP(600)'", "9");
        db.sql(0, "SET GLOBAL max_connections = 10");
        db.group.wait_for_alert("serving/commits");
        for mut session in sessions {
            session.kill().and_then(|()| session.wait()).expect("the client ends");
        }
    }

    #[test]
    fn mariadb_replica_with_many_databases_is_compared() {
        let db = MariaDbPair::start_product(Flavor::MariaDb);
        let create = |number| format!("CREATE DATABASE tenant_{number}; CREATE TABLE tenant_{number}.notes (id INT);");
        db.sql(0, &String::from_iter((0..150).map(create)));
        wait_for_replica(&db, 0, "after the databases");
        db.sql(1, "SET sql_log_bin = 0; DROP TABLE tenant_7.notes");
        db.group.wait_for_assessment(1, "not_ready", "151 databases");
        db.sql(1, "SET sql_log_bin = 0; CREATE TABLE tenant_7.notes (id INT)");
        db.group.wait_until_healthy();
    }

    #[test]
    fn mariadb_events_run_after_switchover_or_raise_alert() {
        check_scheduler(Flavor::MariaDb);
    }

    #[test]
    fn mysql_events_run_after_switchover_or_raise_alert() {
        check_scheduler(Flavor::MySql("8.4"));
    }

    fn check_scheduler(flavor: Flavor) {
        if !mysql::is_installed(flavor) {
            return;
        }
        let mut db = MariaDbPair::start_product(flavor);
        // The switchover must also unblock the hosts that the replica has blocked, which needs name resolution.
        if flavor == Flavor::MariaDb {
            restart_with(&mut db, 1, "--skip-name-resolve=0");
            db.sql(1, "SET GLOBAL max_connect_errors = 1");
            eventually("the host is blocked", || if is_blocked_by_replica(&db) { Ok(()) } else { Err(String::new()) });
        }
        db.sql(
            0,
            "SET NAMES utf8mb4; CREATE TABLE shop.ticks (server INT, mark TEXT) CHARSET utf8mb4;
             CREATE EVENT shop.tick ON SCHEDULE EVERY 1 SECOND DO INSERT INTO shop.ticks VALUES (@@server_id, '😀')",
        );
        db.sql(1, "SET GLOBAL event_scheduler = OFF");
        wait_for_replica(&db, 0, "before the switchover");
        db.group.wait_until_healthy();
        assert_exit(&db.group.switchover(), 0);
        assert!(!is_blocked_by_replica(&db));
        let state = "SELECT @@event_scheduler, character_set_client FROM information_schema.events";
        assert_eq!(db.sql(1, state), "ON\tutf8mb4");
        db.wait_for_result(0, "SELECT DISTINCT HEX(mark) FROM shop.ticks WHERE server = 2", "F09F9880");

        // A restart would also turn the scheduler off again.
        db.sql(1, "SET GLOBAL event_scheduler = OFF");
        db.group.wait_for_alert("serving/event-scheduler");
        db.sql(0, "SET GLOBAL event_scheduler = OFF");
        db.group.wait_until_healthy();
    }
}
