//! Tests that `mysql.stop` also ends the writes of privileged accounts, their programs and their open sessions.

use baton_lab::mariadb::Flavor;
use baton_model::outcome::DryRunObservation;
use serde_json::json;

use crate::mysql::single_actions::{ActionLab, for_each_flavor, spawn};

const INSERT: &str = "INSERT INTO shop.orders (note) VALUES ('privileged')";
const GRANT_TABLE: &str = "SELECT user, host, priv FROM mysql.global_priv ORDER BY 1, 2";

fn succeeds(lab: &ActionLab, user: &str, sql: &str) -> bool {
    let mut client = lab.pair.servers[0].order_client().command(sql);
    client.arg(format!("--user={user}")).output().expect("the client runs").status.success()
}

/// Fences the primary as a switchover does, and then a server that has only `read_only`, as after a restart.
fn assert_fenced_until_start(lab: &ActionLab, user: &str, write: &str) {
    for (read_only, mode) in [(0, "wait"), (1, "disconnect")] {
        // Root can do this only if the last start has returned its privilege.
        lab.sql(0, &format!("SET GLOBAL read_only = {read_only}"));
        let observed = lab.observe(0, "mysql.stop");
        assert!(matches!(observed, DryRunObservation::Differs { .. }), "{write} as {user}: {observed:?}");

        lab.perform(0, "mysql.stop", json!({ "mode": mode }));
        assert!(!succeeds(lab, user, write), "{write} as {user} passes the mode {mode}");
        assert!(succeeds(lab, user, "SELECT * FROM shop.orders"));

        lab.perform(0, "mysql.start", json!({}));
        assert!(succeeds(lab, user, write), "{write} as {user} fails after the start");
    }
}

#[test]
fn stop_ends_a_batch_job_and_binds_all_privileges() {
    for_each_flavor(|lab| {
        let batch = "CREATE TABLE shop.batch (id INT); LOCK TABLES shop.batch WRITE; DO SLEEP(600)";
        let mut job = spawn(&mut lab.pair.servers[0].order_client().command(batch));
        lab.wait_for_sleeping_sessions(0, 1);
        lab.perform(0, "mysql.stop", json!({}));
        lab.wait_for_sleeping_sessions(0, 0);
        job.wait().expect("the client ends");
        assert!(!lab.insert(0));
        lab.perform(0, "mysql.start", json!({}));

        lab.sql(0, "GRANT ALL ON *.* TO app@'127.%'");
        assert_fenced_until_start(lab, "app", INSERT);
    });
}

#[test]
fn mariadb_stop_binds_administrators_and_their_procedures() {
    let lab = ActionLab::start(Flavor::MariaDb);
    lab.sql(0, "CREATE ROLE owner; GRANT ALL ON *.* TO owner; SET GLOBAL sql_safe_updates = 1");

    for (setup, user, write) in [
        (format!("CREATE DEFINER = owner PROCEDURE shop.of_role() {INSERT}"), "app", "CALL shop.of_role()"),
        ("RENAME USER root@'127.0.0.1' TO root@'%'".to_owned(), "root", INSERT),
        (format!("CREATE DEFINER = root@localhost PROCEDURE shop.of_root() {INSERT}"), "app", "CALL shop.of_root()"),
    ] {
        lab.sql(0, &setup);
        let accounts = lab.sql(0, GRANT_TABLE);
        assert_fenced_until_start(&lab, user, write);
        assert_eq!(lab.sql(0, GRANT_TABLE), accounts);
    }
}

#[test]
fn planned_stop_refuses_procedure_that_runs_as_the_agents_user() {
    let lab = ActionLab::start(Flavor::MariaDb);
    lab.sql(0, "CREATE DEFINER = baton@'127.%' PROCEDURE shop.place() DO 0");
    let warnings = lab.sample(0).expect("a sample")["warnings"].to_string();
    assert!(warnings.contains("procedure shop.place runs as"), "{warnings}");

    let refusal = lab.try_step("1", 0, "mysql.stop", json!({ "mode": "wait" })).expect_err("a refusal").to_string();
    assert!(refusal.contains("another definer than baton"), "{refusal}");
    assert!(lab.insert(0));
}
