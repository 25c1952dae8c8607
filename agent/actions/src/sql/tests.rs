//! Tests `sql.exec` and `sql.query` against a simulated SQL Server instance, and how connection settings are resolved.

use std::time::Duration;

use baton_action_kit::ActionTestFixture;
use baton_agent_host::{
    action::{ActionFailure, ActionSuccess, HostAction},
    secrets::Secret,
};
use baton_agent_postgresql::{postgres::PgTlsMode, sql as postgres};
use baton_agent_sqlserver::{
    client::{CertificateVerificationSettings, SqlServerEncryptionMode},
    sql as sqlserver,
};
use baton_model::{action::sql::Connection, outcome::DryRunObservation};
use baton_sqlserver::{
    control::{ServerPermission, StatementFaultKind},
    world::{group::AvailabilityGroupClusterType, server::SqlLoginAccount},
};
use serde_json::{Value, json};

use crate::{
    simulated_sql_server::{PASSWORD, SqlServerFixture, SqlServerFixtureConfig},
    test_binder::action,
};

impl SqlServerFixture {
    async fn sql(&self, name: &str, extra: Value) -> Result<ActionSuccess, ActionFailure> {
        self.build_action(name, extra).act(&self.fixture.context(name, Duration::from_secs(20))).await
    }

    fn build_action(&self, name: &str, extra: Value) -> Box<dyn HostAction> {
        let mut params = json!({ "connection": self.connection("S1") });
        params["connection"]["database"] = json!("db2");
        for (key, value) in extra.as_object().into_iter().flatten() {
            params[key] = value.clone();
        }
        action(name, params)
    }

    async fn with_ledger_table() -> Self {
        let servers = SqlServerFixture::start(SqlServerFixtureConfig::new(AvailabilityGroupClusterType::Wsfc)).await;
        let table =
            "CREATE TABLE dbo.ledger (number int PRIMARY KEY, amount numeric(25,0) NULL, word nvarchar(40) NULL)";
        servers.sql("sql.exec", json!({ "statements": [{ "sql": table }] })).await.expect("the table is created");
        servers
    }

    fn ledger_row_count(&self) -> usize {
        self.control
            .rows("S1", "db2", "dbo.ledger")
            .expect("the simulated instance is readable")
            .len()
            .max(self.control.rows("S1", "db2", "ledger").expect("the simulated instance is readable").len())
    }
}

fn insert(number: i64) -> Value {
    json!({ "sql": "INSERT INTO dbo.ledger (number, amount, word) VALUES (@P1, @P2, @P3)", "params": [number, 25, "O'Hara"], "rows": 1 })
}

fn fault(failure: Result<ActionSuccess, ActionFailure>) -> baton_model::outcome::Fault {
    match failure {
        Err(ActionFailure::Failed(fault)) => fault,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sql_exec_statements_commit_atomically() {
    let servers = SqlServerFixture::with_ledger_table().await;
    let effect =
        servers.sql("sql.exec", json!({ "statements": [insert(1), insert(2)] })).await.expect("both inserts succeed");
    assert_eq!((&effect.data["rows"], servers.ledger_row_count()), (&json!([1, 1]), 2), "{effect:?}");
    let no_match =
        json!({ "sql": "UPDATE dbo.ledger SET word = @P1 WHERE number = @P2", "params": ["x", 99], "rows": 1 });
    let failed = fault(servers.sql("sql.exec", json!({ "statements": [insert(3), no_match] })).await);
    assert_eq!((failed.code.as_str(), servers.ledger_row_count()), ("BTN-0720", 2), "{failed}");
    let duplicate = fault(servers.sql("sql.exec", json!({ "statements": [insert(3), insert(1)] })).await);
    assert_eq!(servers.ledger_row_count(), 2, "the first insert was rolled back too");
    assert!(duplicate.message.contains("S1 at ") && duplicate.message.contains("login baton"), "{duplicate}");
    let commits = fault(servers.sql("sql.exec", json!({ "statements": [{ "sql": "COMMIT" }] })).await);
    assert_eq!(commits.code, "BTN-0719");
    servers
        .sql("sql.exec", json!({ "statements": [insert(4)], "lock_timeout": "3s" }))
        .await
        .expect("no other session holds a lock");
    assert_eq!(servers.statement_count("SET LOCK_TIMEOUT 3000"), 1);
}

#[test]
fn sql_exec_without_state_check_is_retried_only_if_marked_repeatable() {
    let exec = |repeatable: bool| {
        let connection = json!({ "host": "db1", "database": "shop", "user": "baton" });
        action("sql.exec", json!({ "connection": connection, "statements": [insert(1)], "repeatable": repeatable }))
    };
    let flags =
        [false, true].map(|repeatable| (exec(repeatable).repeatable(), exec(repeatable).repeatable_without_check()));
    assert_eq!(flags, [(false, false), (true, true)]);
}

#[tokio::test]
async fn connection_settings_are_converted_for_postgres_and_sql_server() {
    let mut fixture = ActionTestFixture::new();
    fixture.secrets.insert("db".into(), "hunter2".into());
    let context = fixture.context("1", Duration::from_secs(20));
    let connection = |extra: Value| -> Connection {
        let mut keys = json!({ "host": "db1", "database": "shop", "user": "ana", "connect_timeout": "2s" });
        keys.as_object_mut().expect("a map").extend(extra.as_object().expect("a map").clone());
        serde_json::from_value(keys).expect("a connection")
    };
    let secret = json!({ "pieces": [{ "secret": "db" }] });
    let verified = connection(json!({ "port": 5433, "password": secret, "tls": "verify", "ca_file": "/ca.pem" }));
    let target = postgres::target(&verified, &context).await.expect("a server");
    assert_eq!((target.to_string(), target.user.as_str()), ("shop at db1:5433".to_owned(), "ana"));
    assert_eq!(target.password.as_ref().map(Secret::expose), Some("hunter2"));
    assert_eq!(target.encryption, PgTlsMode::Verify("/ca.pem".to_owned()));
    assert_eq!(target.connect_timeout, Duration::from_secs(2));

    let named = json!({ "kind": "sqlserver", "tls": "strict", "certificate_name": "db", "server_name": "DB1" });
    let target = sqlserver::target(&connection(named), &context).await.expect("an instance");
    let authority = CertificateVerificationSettings { ca_file: None, name: Some("db".to_owned()) };
    assert_eq!(target.encryption, SqlServerEncryptionMode::Strict(authority));
    assert_eq!((target.port, target.instance.as_deref()), (1433, Some("DB1")));
    assert_eq!((target.connect_timeout, target.database.as_str()), (Duration::from_secs(2), "shop"));
}

#[tokio::test]
async fn ca_file_without_tls_requires_verification() {
    let fixture = ActionTestFixture::new();
    let context = fixture.context("1", Duration::from_secs(20));
    let connection = |kind: &str| -> Connection {
        let keys = json!({ "kind": kind, "host": "db1", "database": "shop", "user": "ana", "ca_file": "/ca.pem" });
        serde_json::from_value(keys).expect("a connection")
    };

    let server = postgres::target(&connection("postgres"), &context).await.expect("a server");
    assert_eq!(server.encryption, PgTlsMode::Verify("/ca.pem".to_owned()));
    let instance = sqlserver::target(&connection("sqlserver"), &context).await.expect("an instance");
    assert!(matches!(instance.encryption, SqlServerEncryptionMode::Verify(_)));
}

#[tokio::test]
async fn postgres_connection_prefers_tls_unless_it_is_off() {
    let fixture = ActionTestFixture::new();
    let context = fixture.context("1", Duration::from_secs(20));
    for (tls, expected) in [(None, PgTlsMode::Prefer), (Some("off"), PgTlsMode::Off)] {
        let keys = json!({ "host": "db1", "database": "shop", "user": "ana", "tls": tls });
        let connection: Connection = serde_json::from_value(keys).expect("a connection");
        assert_eq!(postgres::target(&connection, &context).await.expect("a server").encryption, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn named_instance_is_reached_through_browser() {
    let servers = SqlServerFixture::start(SqlServerFixtureConfig::new(AvailabilityGroupClusterType::Wsfc)).await;
    let query = |instance: &str, connect_timeout: &str| {
        let mut connection = servers.connection("S2");
        connection["port"] = Value::Null;
        connection["instance_name"] = json!(instance);
        connection["connect_timeout"] = json!(connect_timeout);
        json!({ "connection": connection, "sql": "SELECT @@SERVERNAME AS name" })
    };
    let probe = serde_json::from_value(json!({ "sql": query("RTC", "300ms") })).expect("a probe");
    let mut probe = crate::probe::HealthProbe::new(&probe).expect("a valid probe");
    let result = probe.check(&servers.fixture.context("1", Duration::from_secs(20))).await;
    assert!(
        matches!(&result, baton_agent_host::probe_result::ProbeResult::Unknown(reason) if reason.contains("BTN-0621")),
        "a stopped Browser does not show that the instance is down: {result:?}"
    );

    let host = servers.connection("S2")["host"].as_str().expect("text").to_owned();
    let socket = tokio::net::UdpSocket::bind((host, 1434)).await.expect("the port is free");
    let instances = [("OTHER", "S1"), ("RTC", "S2")].map(|(name, server)| baton_sqlserver::browser::BrowserEntry {
        server: server.to_owned(),
        instance: name.to_owned(),
        port: servers.port(server),
    });
    tokio::spawn(baton_sqlserver::browser::serve(socket, instances.to_vec()));
    let found = servers.sql("sql.query", query("rtc", "15s")).await.expect("connected");
    assert_eq!(found.data["rows"][0]["name"], "S2");
    let failure = servers.sql("sql.query", query("ABSENT", "300ms")).await.expect_err("no such instance");
    assert!(failure.to_string().contains("BTN-0621"), "{failure}");
}

#[tokio::test]
async fn windows_authentication_on_linux_fails_before_connecting() {
    let fixture = ActionTestFixture::new();
    let server = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    for (user, password, code) in
        [(None, None, "BTN-0620"), (Some(r"CORP\a"), Some("x"), "BTN-0620"), (None, Some("x"), "BTN-0622")]
    {
        let connection = json!({
            "kind": "sqlserver", "host": "127.0.0.1", "port": server.local_addr().expect("an address").port(),
            "database": "master", "authentication": "windows", "user": user, "password": password,
        });
        let query = action("sql.query", json!({ "connection": connection, "sql": "SELECT 1 AS one" }));
        let fault = query.observe(&fixture.context("1", Duration::from_secs(20))).await.expect_err("refused");
        assert_eq!(fault.code, code, "{fault}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn skip_check_query_reveals_whether_interrupted_commit_succeeded() {
    let servers = SqlServerFixture::with_ledger_table().await;
    let unless =
        json!({ "sql": "SELECT CAST(COUNT(*) AS bit) AS done FROM dbo.ledger WHERE number = @P1", "params": [7] });
    for (injected, committed) in [(StatementFaultKind::DropBefore, false), (StatementFaultKind::DropAfter, true)] {
        let case = format!("{injected:?}");
        servers.inject_fault("S1", "COMMIT TRANSACTION", injected);
        let params = json!({ "statements": [insert(7)], "unless": unless });
        let ended = servers.sql("sql.exec", params.clone()).await;
        assert!(
            matches!(&ended, Err(ActionFailure::UnknownOutcome(fault)) if fault.code == "BTN-0608"),
            "{case}: {ended:?}"
        );
        let mut observed = params;
        observed["connection"] = servers.connection("S1");
        observed["connection"]["database"] = json!("db2");
        let context = servers.fixture.context("observe", Duration::from_secs(20));
        let observation = action("sql.exec", observed).observe(&context).await.expect("observed");
        assert_eq!(matches!(observation, DryRunObservation::InPlace { .. }), committed, "{case}: {observation:?}");
    }
    assert_eq!(servers.ledger_row_count(), 1);
    let again = servers
        .sql("sql.exec", json!({ "statements": [insert(7)], "unless": unless }))
        .await
        .expect("the row already exists");
    assert_eq!((again.changed, servers.ledger_row_count()), (Some(false), 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn sql_query_returns_json_rows_without_losing_precision() {
    let servers = SqlServerFixture::with_ledger_table().await;
    servers.sql("sql.exec", json!({ "statements": [insert(1), insert(2)] })).await.expect("both inserts succeed");
    let query = json!({ "sql": "SELECT number, amount, word, CAST(1 AS bit) AS flag, CAST(NULL AS int) AS nothing FROM dbo.ledger WHERE number >= @P1 ORDER BY number",
        "params": [1], "expect": "size(rows) == 2 && rows[0].flag && rows[0].word == \"O'Hara\" && rows[0].amount == 25 && rows[0].amount == '25'", "rows_max": 1 });
    let effect = servers.sql("sql.query", query).await.expect("as expected");
    let row = json!({ "number": 1, "amount": "25", "word": "O'Hara", "flag": true, "nothing": null });
    assert_eq!(effect.data, json!({ "rows": [row], "left_out": 1 }));
    let unmet = json!({ "sql": "SELECT number FROM dbo.ledger", "expect": "size(rows) == 3" });
    let unmet = fault(servers.sql("sql.query", unmet).await);
    // The error message must name the server, because a step may involve two servers.
    assert!(unmet.code == "BTN-0723" && unmet.message.contains("S1, database "), "{unmet}");
    assert!(!unmet.remedy.is_empty(), "{unmet}");
    let missing = fault(servers.sql("sql.query", json!({ "sql": "SELECT @P1 AS one" })).await);
    assert_eq!(missing.code, "BTN-0715");
    let unknown = fault(servers.sql("sql.query", json!({ "sql": "SELECT number FROM dbo.nowhere" })).await);
    assert!(unknown.code == "BTN-0610" && unknown.message.contains("error 208"), "{unknown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn sql_query_keeps_polling_across_server_restart() {
    let servers = SqlServerFixture::with_ledger_table().await;
    // The table is still empty, so `rows[0]` cannot be evaluated yet and the query must keep waiting.
    let query = json!({ "sql": "SELECT number FROM dbo.ledger", "expect": "rows[0].number == 1", "wait": true });
    let waiting = servers.sql("sql.query", query);
    let meanwhile = async {
        servers.kill("S1");
        servers.start_instance("S1");
        let inserted = json!({ "statements": [insert(1)] });
        while servers.sql("sql.exec", inserted.clone()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let (waited, ()) = tokio::join!(waiting, meanwhile);
    assert_eq!(waited.expect("the expected row appears").data["rows"], json!([{ "number": 1 }]));
}

#[tokio::test(flavor = "multi_thread")]
async fn permission_errors_identify_login_and_suggest_remedy() {
    let mut config = SqlServerFixtureConfig::new(AvailabilityGroupClusterType::Wsfc);
    config.accounts = vec![
        SqlLoginAccount::with_permissions("blind", PASSWORD, &[]),
        SqlLoginAccount::with_permissions(
            "watcher",
            PASSWORD,
            &[ServerPermission::ViewServerState, ServerPermission::ViewAnyDefinition],
        ),
    ];
    let servers = SqlServerFixture::start(config).await;
    let failover_error = async |name: &str, extra: Value, user: &str, password: &str| {
        let mut params = servers.params_for("S2", extra);
        params["connection"]["user"] = json!(user);
        params["connection"]["password"] = json!(password);
        for replica in params["replicas"].as_array_mut().expect("replicas") {
            replica["user"] = json!(user);
            replica["password"] = json!(password);
        }
        fault(action(name, params).act(&servers.fixture.context(name, Duration::from_secs(20))).await)
    };
    let wrong = failover_error("mssql.ag.failover", json!({}), "baton", "wrong").await;
    let blind = failover_error("mssql.ag.failover", json!({}), "blind", PASSWORD).await;
    let watcher = failover_error("mssql.ag.failover", json!({}), "watcher", PASSWORD).await;
    for (fault, code, login, number) in [
        (wrong, "BTN-0603", "baton", "18456"),
        (blind, "BTN-0606", "blind", "300"),
        (watcher, "BTN-0606", "watcher", "15151"),
    ] {
        assert_eq!(fault.code, code, "{fault}");
        for part in ["S2 at ", &format!("login {login}"), &format!("error {number}")] {
            assert!(fault.message.contains(part), "{part:?} in {fault}");
        }
        assert!(!fault.remedy.is_empty() && !fault.to_string().contains(PASSWORD), "{fault}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sql_side_effects_are_rolled_back_in_dry_runs_and_prechecks() {
    let servers = SqlServerFixture::with_ledger_table().await;
    let context = |step: &str| servers.fixture.context(step, Duration::from_secs(20));
    let writes = json!({ "sql": "SELECT 1 AS one; INSERT INTO dbo.ledger (number) VALUES (1)" });
    let query = servers.build_action("sql.query", writes);
    let observed = query.observe(&context("1")).await.expect("a dry run");
    assert!(matches!(observed, DryRunObservation::InPlace { .. }), "{observed:?}");
    query.act(&context("p1")).await.expect("a precheck");
    let unless = json!({ "sql": "SELECT CAST(0 AS bit) AS done; INSERT INTO dbo.ledger (number) VALUES (2)" });
    let exec = servers.build_action("sql.exec", json!({ "statements": [insert(3)], "unless": unless }));
    let observed = exec.observe(&context("1")).await.expect("a dry run");
    assert!(matches!(observed, DryRunObservation::Differs { .. }), "{observed:?}");
    assert_eq!(servers.ledger_row_count(), 0, "all writes were rolled back");

    // Rolling back a transaction cannot undo SHUTDOWN, so this query must be rejected.
    let acts = servers.build_action("sql.query", json!({ "sql": "SELECT 1 AS one; SHUTDOWN" }));
    assert_eq!(acts.observe(&context("1")).await.expect_err("refused").code, "BTN-0724");
    assert_eq!(fault(acts.act(&context("p1")).await).code, "BTN-0724");

    query.act(&context("1")).await.expect("a step");
    exec.act(&context("2")).await.expect("a step");
    assert_eq!(servers.ledger_row_count(), 2, "the write in `unless` was rolled back");
}

#[test]
fn sql_exec_rejects_forced_availability_group_failover() {
    let bind_code = |sql: &str| {
        let connection = json!({ "host": "a", "database": "master", "user": "u", "kind": "sqlserver" });
        let params = json!({ "connection": connection, "statements": [{ "sql": sql }] });
        let action = baton_model::action::Action::parse("sql.exec", &params).expect("an action");
        crate::bind(&action).err().map(|fault| fault.code)
    };
    assert_eq!(bind_code("alter availability group [a] Force_Failover_Allow_Data_Loss").as_deref(), Some("BTN-0615"));
    assert_eq!(bind_code("alter availability group [a] failover"), None);
}
