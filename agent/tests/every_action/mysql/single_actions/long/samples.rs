//! Tests what samples and probes report about servers that cannot commit or cannot take over.

use baton_lab::mariadb::Flavor;

use crate::mysql::single_actions::{ActionLab, for_each_flavor, spawn};

/// The variables with which a server refuses the commits of clients.
fn refusing_variables(flavor: Flavor) -> &'static [&'static str] {
    match flavor {
        Flavor::MariaDb => &["tx_read_only"],
        Flavor::MySql(_) => &["transaction_read_only", "offline_mode"],
    }
}

#[test]
fn commits_probe_names_why_the_primary_cannot_commit() {
    for_each_flavor(|lab| {
        // No client is waiting, so only the probe's own statement can detect the lock.
        let session = lab.lock(0, "FLUSH TABLES WITH READ LOCK");
        lab.wait_for_probe(0, "commits", Some("global read lock"));
        lab.unlock(0, session);

        for name in refusing_variables(lab.flavor) {
            lab.sql(0, &format!("SET GLOBAL {name} = 1"));
            lab.wait_for_probe(0, "commits", Some(&format!("{name} is on")));
            lab.sql(0, &format!("SET GLOBAL {name} = 0"));
        }
        lab.wait_for_probe(0, "commits", None);

        // With the replica's, these sessions take all slots but the administrator's.
        let hold_session = |_| spawn(lab.pair.servers[0].root_client().args(["-e", "DO SLEEP(600)"]));
        let sessions = Vec::from_iter((0..9).map(hold_session));
        lab.wait_for_sleeping_sessions(0, 9);
        lab.sql(0, "SET GLOBAL max_connections = 10");
        lab.wait_for_probe(0, "commits", Some("max_connections is reached"));
        for mut session in sessions {
            session.kill().and_then(|()| session.wait()).expect("the client ends");
        }
    });
}

#[test]
fn sample_names_why_a_replica_cannot_take_over() {
    for_each_flavor(|lab| {
        check_refused_commits(lab);
        check_incomplete_binary_logs(lab);
        check_missing_accounts(lab);
        check_errant_transaction(lab);
    });
}

fn check_refused_commits(lab: &ActionLab) {
    let session = lab.lock(1, "FLUSH TABLES WITH READ LOCK");
    lab.wait_until_broken("global read lock");
    lab.unlock(1, session);

    for name in refusing_variables(lab.flavor) {
        lab.sql(1, &format!("SET GLOBAL {name} = 1"));
        lab.wait_until_broken(&format!("{name} is on, so it could not commit"));
        lab.sql(1, &format!("SET GLOBAL {name} = 0"));
    }
    lab.wait_until_replicating();
}

fn check_incomplete_binary_logs(lab: &mut ActionLab) {
    lab.restart(0, &["--binlog-ignore-db=scratch"]);
    lab.sql(0, "SET GLOBAL read_only = 0");
    lab.wait_until_broken("binary log filter on the primary");
    lab.restart(0, &[]);
    lab.sql(0, "SET GLOBAL read_only = 0");
    lab.wait_until_replicating();

    let updates = if lab.flavor == Flavor::MariaDb { "log-slave-updates" } else { "log-replica-updates" };
    lab.restart(1, &["--binlog-do-db=shop"]);
    lab.wait_until_broken("it has a binary log filter");
    lab.restart(1, &[&format!("--{updates}=0")]);
    lab.wait_until_broken(updates);
    lab.restart(1, &[]);
    lab.wait_for_replica();
}

/// Accounts for backups and monitoring may differ.
fn check_missing_accounts(lab: &ActionLab) {
    lab.sql(
        0,
        "SET sql_log_bin = 0; CREATE USER backup@localhost; GRANT ALL ON shop.* TO backup@localhost;
         CREATE USER monitor@'%'; GRANT SELECT, PROCESS ON *.* TO monitor@'%';
         CREATE USER billing@'127.%'; GRANT ALL ON shop.* TO billing@'127.%'; CREATE PROCEDURE shop.bill() DO 0",
    );
    let problem = "the primary's account billing, routines in shop; run the rejoin";
    lab.wait_for_status(problem, |status| status.database_problems.iter().any(|own| own.contains(problem)));
}

fn check_errant_transaction(lab: &ActionLab) {
    let origin = match lab.flavor {
        Flavor::MariaDb => "0-2-".to_owned(),
        Flavor::MySql(_) => lab.sql(1, "SET GLOBAL super_read_only = 0; SELECT @@server_uuid") + ":1",
    };
    lab.sql(1, "CREATE TABLE shop.errant (id INT)");
    lab.wait_until_broken(&format!("errant transaction {origin}"));
}

#[test]
fn mariadb_sample_reports_the_limits_of_its_comparison() {
    let lab = ActionLab::start(Flavor::MariaDb);
    check_many_databases(&lab);

    lab.sql(0, "SET gtid_domain_id = 7; CREATE TABLE shop.other (id INT)");
    lab.wait_until_broken("several GTID domains (0, 7), which Baton does not handle");

    lab.sql(
        0,
        "SET sql_log_bin = 0; REVOKE SELECT ON *.* FROM baton@'127.%';
         GRANT SELECT ON mysql.gtid_slave_pos TO baton@'127.%'",
    );
    let warnings = lab.sample(0).expect("a sample")["warnings"].to_string();
    assert!(warnings.contains("cannot compare the accounts"), "{warnings}");
}

/// A checksum replaces the list, and still shows a missing table.
fn check_many_databases(lab: &ActionLab) {
    let databases = |host| lab.sample(host).expect("a sample")["databases"].to_string();
    let create = |number| format!("CREATE DATABASE tenant_{number}; CREATE TABLE tenant_{number}.notes (id INT);");
    lab.sql(0, &String::from_iter((0..150).map(create)));
    lab.wait_for_replica();

    let summary = databases(0);
    assert!(summary.contains("151 databases"), "{summary}");
    assert_eq!(databases(1), summary);

    lab.sql(1, "SET sql_log_bin = 0; DROP TABLE tenant_7.notes");
    assert_ne!(databases(1), summary);
}
