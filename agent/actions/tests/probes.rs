//! Tests the SQL probe against a real PostgreSQL server: an expected result, an unexpected result, and a stopped
//! server.

use std::{path::Path, sync::Arc, time::Duration};

use async_trait::async_trait;
use baton_action_kit::ports::reserve_port;
use baton_agent_actions::{bind, probe::HealthProbe};
use baton_agent_host::{
    action::{ActionContext, ActionContextOptions, ActionFailure},
    policy::Policy,
    probe_result::ProbeResult,
    secrets::{Secret, SecretProvider},
    system::HostServiceEnvironment,
};
use baton_model::{
    action::Action,
    ids::{StepId, TaskId},
    outcome::{DryRunObservation, Fault},
};
use baton_test_kit::postgresql::PostgresDataDirectory;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

struct EmptySecretProvider;

#[async_trait]
impl SecretProvider for EmptySecretProvider {
    async fn secret(&self, name: &str) -> Result<Secret, Fault> {
        Err(Fault::new("BTN-0421", format!("there is no secret {name:?}"), "Make it."))
    }
}

fn context() -> ActionContext {
    context_of(None)
}

/// Builds the action context for a runbook step, or for a check outside any run if `step` is `None`.
fn context_of(step: Option<&str>) -> ActionContext {
    let task = |step: &str| TaskId {
        run: "pom-1".parse().expect("a run"),
        step: StepId(step.to_owned()),
        host: "h1".parse().expect("a host"),
        attempt: 1,
    };
    ActionContext::new(ActionContextOptions {
        task: step.map(task),
        directory: None,
        run_directory: None,
        policy: Arc::new(Policy::parse(Path::new("/policy"), "databases = ['*']\nsecrets = ['*']").expect("a policy")),
        secrets: Arc::new(EmptySecretProvider),
        host: HostServiceEnvironment::default(),
        timeout: Duration::from_secs(10),
        cancel: CancellationToken::new(),
        progress: None,
    })
    .expect("a context")
}

/// A PostgreSQL server that is stopped when the test ends.
struct TestPostgresServer {
    data: PostgresDataDirectory,
    port: u16,
    _home: tempfile::TempDir,
}

impl TestPostgresServer {
    fn start() -> Self {
        let home = tempfile::tempdir().expect("a directory");
        let data = PostgresDataDirectory::below(home.path()).expect("PostgreSQL");
        data.user.chown(home.path()).expect("the server's own directory");
        data.initdb("dm", None, &[]).expect("initdb");
        let port = reserve_port();
        data.configure("127.0.0.1", port, "fsync = off").expect("configured");
        data.start().expect("it starts");
        Self { data, port, _home: home }
    }
}

impl Drop for TestPostgresServer {
    fn drop(&mut self) {
        // This fails if the test has already stopped the server.
        let _ = self.data.pg_ctl(&["stop", "-m", "immediate"]).output();
    }
}

fn sql_probe(sql: &str, expect: &str, connection: &Value) -> HealthProbe {
    let probe = json!({ "sql": { "connection": connection, "sql": sql, "expect": expect } });
    HealthProbe::new(&serde_json::from_value(probe).expect("a probe")).expect("valid probe parameters")
}

/// Asserts that dry runs, prechecks, probes and replication samples cannot write to the database, while a runbook step
/// can.
async fn assert_observations_are_read_only(connection: &Value) {
    let build_action = |name: &str, mut params: Value| {
        params["connection"] = connection.clone();
        bind(&Action::parse(name, &params).expect("parameters")).expect("valid parameters")
    };
    let table =
        json!({ "statements": [{ "sql": "CREATE TABLE t (n bigint)" }, { "sql": "INSERT INTO t VALUES (0)" }] });
    build_action("sql.exec", table).act(&context()).await.expect("made");
    for (sql, code) in [
        ("UPDATE t SET n = n + 1 RETURNING n", "BTN-0725"),
        ("WITH gone AS (DELETE FROM t RETURNING n) SELECT n FROM gone", "BTN-0725"),
        ("SELECT n FROM t FOR UPDATE", "BTN-0725"),
        ("VACUUM t", "BTN-0725"),
        ("SELECT pg_switch_wal() AS at", "BTN-0724"),
        ("SELECT pg_terminate_backend(pid) FROM pg_stat_activity", "BTN-0724"),
    ] {
        let query = build_action("sql.query", json!({ "sql": sql, "wait": true }));
        let fault = query.observe(&context()).await.expect_err(sql);
        assert_eq!(fault.code, code, "{fault}");
        for step in [None, Some("p1")] {
            match query.act(&context_of(step)).await {
                Err(ActionFailure::Failed(fault)) => assert_eq!(fault.code, code, "{fault}"),
                other => panic!("{sql}: {other:?}"),
            }
        }
        // A probe query that tries to write says nothing about the server's health, so it must not cause a failover.
        let answer = sql_probe(sql, "true", connection).check(&context()).await;
        assert!(matches!(&answer, ProbeResult::Unknown(observed) if observed.contains(code)), "{sql}: {answer:?}");
    }
    let unless = json!({ "sql": "UPDATE t SET n = n + 100 RETURNING false" });
    let exec = build_action("sql.exec", json!({ "statements": [], "unless": unless }));
    assert_eq!(exec.observe(&context()).await.expect_err("refused").code, "BTN-0725");

    // PostgreSQL's sum of bigint is numeric, which can have more digits than a JSON number.
    let total = |expected: u32| {
        let expect = format!("rows[0].total == {expected} && rows[0].total == '{expected}'");
        build_action("sql.query", json!({ "sql": "SELECT sum(n) AS total FROM t", "expect": expect }))
    };
    let observed = total(0).observe(&context()).await.expect("a sum");
    assert!(matches!(observed, DryRunObservation::InPlace { .. }), "{observed:?}");
    let step =
        build_action("sql.query", json!({ "sql": "UPDATE t SET n = n + 1 RETURNING n", "expect": "rows[0].n == 1" }));
    step.act(&context_of(Some("1"))).await.expect("a runbook step may write");
    let observed = total(1).observe(&context()).await.expect("a sum");
    assert!(matches!(observed, DryRunObservation::InPlace { .. }), "{observed:?}");
}

#[tokio::test]
async fn sql_probe_checks_query_result_without_writing() {
    let server = TestPostgresServer::start();
    let connection = json!({ "host": "127.0.0.1", "port": server.port, "database": "postgres", "user": "dm" });
    assert_observations_are_read_only(&connection).await;
    let mut primary = sql_probe("SELECT pg_is_in_recovery() AS standby", "!rows[0].standby", &connection);
    assert_eq!(primary.check(&context()).await, ProbeResult::Healthy("1 rows, as expected".to_owned()));

    let mut standby = sql_probe("SELECT pg_is_in_recovery() AS standby", "rows[0].standby", &connection);
    let answer = standby.check(&context()).await;
    assert!(matches!(&answer, ProbeResult::Unhealthy(observed) if observed.contains("false")), "{answer:?}");

    let mut mistaken = sql_probe("SELECT 1 AS one", "rows[0].two", &connection);
    let answer = mistaken.check(&context()).await;
    assert!(
        matches!(answer, ProbeResult::Unknown(_)),
        "an expectation that cannot be evaluated is a probe error: {answer:?}"
    );

    let mut without = connection.clone();
    without["password"] = json!({ "pieces": [{ "secret": "repository" }] });
    let answer = sql_probe("SELECT 1", "true", &without).check(&context()).await;
    assert!(matches!(answer, ProbeResult::Unknown(_)), "a missing secret is a probe error: {answer:?}");

    let mut unknown_user = connection.clone();
    unknown_user["user"] = json!("stranger");
    let answer = sql_probe("SELECT 1", "true", &unknown_user).check(&context()).await;
    assert!(matches!(answer, ProbeResult::Unknown(_)), "a server that refuses us is not down: {answer:?}");

    drop(server);
    let answer = primary.check(&context()).await;
    assert!(matches!(&answer, ProbeResult::Unhealthy(observed) if observed.contains("BTN-0710")), "{answer:?}");
}
