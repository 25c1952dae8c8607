//! Test cases for what streaming replication does not carry: unlogged tables, logical slots and TLS options.

use baton_model::{outcome::TaskReport, time::TimeSpan};
use serde_json::{Value, json};

use super::pg::PostgresPairFixture;

rows! {
    unreplicated_data_refuses_check_and_planned_stop("pg.check_unreplicated");
    inherited_tls_options_apply_to_later_logins("pg.read_tls", "pg.inherit_tls");
}

#[track_caller]
fn assert_fault(report: &TaskReport, text: &str) {
    assert!(
        report.fault.as_ref().is_some_and(|fault| format!("{} {}", fault.message, fault.remedy).contains(text)),
        "{report:?}"
    );
}

async fn unreplicated_data_refuses_check_and_planned_stop(check: &'static str) {
    let mut pair = PostgresPairFixture::new().await;
    pair.a.run("ALTER SYSTEM SET wal_level = logical").await.expect("a setting");
    pair.a.run("CREATE UNLOGGED TABLE empty (id serial)").await.expect("a table");
    pair.save_initial_state();
    let (agent, server) = (pair.agent(), pair.a.location());
    agent.test_check(check, json!({ "server": server }), TimeSpan::from_secs(10), &pair).await;
    let perform = async |action: &str, exempt: Value| {
        agent.perform_in_planned_move(action, &json!({ "server": server, "exempt": exempt })).await
    };

    // Another database, which then admits no login.
    pair.a.run(r#"CREATE DATABASE "Shop""#).await.expect("a database");
    let tables = r#"CREATE UNLOGGED TABLE "my carts" AS SELECT 1; CREATE UNLOGGED SEQUENCE ids; SELECT nextval('ids')"#;
    let port = pair.a.port.to_string();
    let arguments = ["-h", &pair.a.address, "-p", &port, "-d", "Shop", "-c", tables];
    pair.a.postgres("psql", &arguments).expect("the tables");
    assert_fault(&perform(check, Value::Null).await, r#"["\"Shop\".public.\"my carts\"", "\"Shop\".public.ids"]"#);
    assert_fault(&perform("pg.stop", Value::Null).await, "disposable_tables");
    pair.a.run(r#"ALTER DATABASE "Shop" ALLOW_CONNECTIONS false"#).await.expect("the server still runs");
    assert_fault(&perform(check, Value::Null).await, "cannot check");

    let shop = [r#""Shop".*"#];
    pair.a.run("SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')").await.expect("a slot");
    assert_fault(&perform("replica.stop", json!({ "disposable_tables": shop })).await, r#"disposable_slots: ["cdc"]"#);
    let permanent = json!({ "disposable_tables": shop, "permanent_slots": ["cdc"] });
    assert_eq!(perform(check, permanent).await.fault, None);

    // This row would be committed between the check and the shutdown.
    let exempt = json!({ "disposable_tables": shop, "disposable_slots": ["cdc"] });
    let client = pair.a.client().await.expect("a session");
    client.batch_execute("BEGIN; INSERT INTO empty DEFAULT VALUES").await.expect("an open transaction");
    assert_fault(&perform("pg.stop", exempt.clone()).await, "postgres.public.empty");
    client.batch_execute("ROLLBACK").await.expect("the server still runs");

    assert_eq!(perform("pg.stop", exempt).await.fault, None);
    assert!(pair.a.postmaster().is_none());
}

#[tokio::test]
async fn unlogged_rows_refuse_no_stop_outside_a_planned_move() {
    let pair = PostgresPairFixture::new().await;
    pair.a.run("CREATE UNLOGGED TABLE carts AS SELECT 1").await.expect("a table");

    let stopped = pair.agent().perform("1", "pg.stop", &json!({ "server": pair.a.location() })).await;
    assert_eq!(stopped.fault, None);
}

async fn inherited_tls_options_apply_to_later_logins(read: &'static str, inherit: &'static str) {
    let pair = PostgresPairFixture::new().await;
    let (agent, root) = (pair.agent(), pair.a.home.join("root.crt"));
    let conninfo = format!("host=a password=secret sslmode=verify-full sslrootcert={}", root.display());
    pair.b.run(&format!("ALTER SYSTEM SET primary_conninfo = '{conninfo}'")).await.expect("a setting");

    let source = agent.perform("1", read, &json!({ "server": pair.b.location() })).await.data;
    assert_eq!(source, json!({ "options": { "sslmode": "verify-full", "sslrootcert": root } }));

    let params = |source: &Value| json!({ "server": pair.a.location(), "source": source });
    assert_fault(&agent.perform("2", inherit, &params(&Value::Null)).await, "could not be read");
    assert_fault(&agent.perform("3", inherit, &params(&source)).await, "root.crt");
    std::fs::write(&root, "").expect("a file");
    for attempt in [1, 2] {
        assert_eq!(agent.attempt("4", attempt, inherit, &params(&source)).await.fault, None);
    }

    // These servers have no TLS.
    let upstream = json!({ "host": pair.b.address, "port": pair.b.port, "user": "postgres" });
    let login = json!({ "server": pair.a.location(), "upstream": upstream });
    agent.next_run();
    assert_eq!(agent.perform("p1", "pg.check_login", &login).await.fault, None);
    assert_fault(&agent.perform("1", "pg.check_login", &login).await, "SSL");
    assert_eq!(agent.perform("2", inherit, &params(&json!({ "options": {} }))).await.fault, None);
    assert_eq!(agent.perform("3", "pg.check_login", &login).await.fault, None);
}

#[tokio::test]
async fn precheck_logs_in_with_the_targets_tls_options() {
    let pair = PostgresPairFixture::new().await;
    let (agent, root) = (pair.agent(), pair.a.home.join("root.crt"));
    let upstream = json!({ "host": pair.b.address, "port": pair.b.port, "user": "postgres" });
    let mut login = json!({ "server": pair.a.location(), "upstream": upstream });
    assert_eq!(agent.perform("p1", "pg.check_login", &login).await.fault, None);

    login["tls"] = json!({ "options": { "sslmode": "verify-full", "sslrootcert": root } });
    assert_fault(&agent.perform("p2", "pg.check_login", &login).await, "root.crt");
    std::fs::write(&root, "").expect("a file");
    // These servers have no TLS.
    assert_fault(&agent.perform("p3", "pg.check_login", &login).await, "SSL");
}
