//! Tests TDS requests and responses with each of the three SQL Server clients.

use baton_sqlserver::interface::{SqlSessionRequest, SqlValue};
use baton_sqlserver::tds::{ServerEncryptionMode, TdsServerOptions};
use serde_json::{Value as Json, json};

use super::stub_engine::{PASSWORD, StubEngineEvent, StubTdsServer, USER};
use crate::clients::{
    ALL, ClientQueryResult, SqlClientDriver, SqlClientError, SqlClientStatement, SqlConnectionSettings, run,
};
use crate::test_ca::TestCertificateAuthority;

pub async fn start_instance() -> StubTdsServer {
    StubTdsServer::start(ServerEncryptionMode::Available, None).await
}

pub fn target(instance: &StubTdsServer) -> SqlConnectionSettings {
    SqlConnectionSettings::new(instance.address, USER, PASSWORD)
}

async fn query(
    client: SqlClientDriver,
    instance: &StubTdsServer,
    statements: &[&str],
) -> Vec<Result<ClientQueryResult, SqlClientError>> {
    run(client, &target(instance), statements.iter().copied())
        .await
        .unwrap_or_else(|failure| panic!("{client:?}: {failure:?}"))
}

#[tokio::test]
async fn all_column_types_and_nulls_reach_client() {
    let instance = start_instance().await;
    let guid = "01020304-0506-0708-090A-0B0C0D0E0F10";
    for client in ALL {
        let answers = query(client, &instance, &["TYPES"]).await;
        let set = &answers[0].as_ref().unwrap().sets[0];
        let row: std::collections::BTreeMap<&str, &Json> =
            set.columns.iter().map(String::as_str).zip(&set.rows[0]).collect();
        let expected = [
            ("bit", json!(true)),
            ("tinyint", json!(200)),
            ("smallint", json!(-300)),
            ("int", json!(-70_000)),
            ("bigint", json!(1_099_511_627_776_i64)),
            ("float", json!(1.5)),
            ("numeric", json!("-1234567890123456789012345")),
            ("datetime", json!("2026-11-21T03:50:29.123")),
            ("nvarchar", json!("Größe 中 𝄞")),
            ("nvarchar_max", json!("lang ".repeat(5000))),
            ("varchar", json!("für 5 €")),
            ("char", json!("ab   ")),
            ("varbinary", json!("0x0001feff")),
            ("varbinary_max", json!(format!("0x{}", "07".repeat(20_000)))),
            ("guid", json!(guid)),
        ];
        assert_eq!(set.columns.len(), expected.len());
        for (name, value) in expected {
            assert_eq!(row[name], &value, "{client:?} {name}");
        }
        assert_eq!(set.rows[1], vec![Json::Null; set.columns.len()], "{client:?}");
        assert_eq!(set.rows.len(), 2);
    }
}

#[tokio::test]
async fn multi_packet_results_arrive_complete() {
    let instance = start_instance().await;
    for client in ALL {
        let answers = query(client, &instance, &["ROWS 3000", "BIG 300000", "BIG 0", "BIG 1988", "SELECT 1"]).await;
        let rows = &answers[0].as_ref().unwrap().sets[0].rows;
        assert_eq!(rows.len(), 3000, "{client:?}");
        for (number, row) in rows.iter().enumerate() {
            assert_eq!(row, &vec![json!(number), json!(format!("{number:0200}"))]);
        }
        for (index, length) in [(1, 300_000), (2, 0), (3, 1988)] {
            let text: String = "0123456789".chars().cycle().take(length).collect();
            assert_eq!(answers[index].as_ref().unwrap().value(), &json!(text), "{client:?} {length}");
        }
        assert_eq!(answers[4].as_ref().unwrap().value(), &json!(1));
    }
}

#[tokio::test]
async fn multiple_result_sets_arrive_in_order() {
    let instance = start_instance().await;
    for client in ALL {
        let answers = query(client, &instance, &["SETS", "NOTHING", "SELECT 2"]).await;
        let sets = &answers[0].as_ref().unwrap().sets;
        // Compare only the result sets' first column names and sizes, because clients differ in how they report row
        // counts between result sets.
        let shape: Vec<(&str, usize)> = sets.iter().map(|set| (set.columns[0].as_str(), set.rows.len())).collect();
        assert_eq!(shape, [("v", 1), ("empty", 0), ("v", 1)], "{client:?}");
        assert_eq!(sets[2].rows[0][0], json!("last"));
        assert_eq!(answers[1].as_ref().unwrap().sets, [], "{client:?}");
        assert_eq!(answers[2].as_ref().unwrap().value(), &json!(2));
    }
}

#[tokio::test]
async fn sql_error_is_reported_without_closing_session() {
    let instance = start_instance().await;
    for client in ALL {
        let answers =
            query(client, &instance, &["ERROR", "SELECT 1", "ERRORS", "NONSENSE", "ERROR_AFTER_ROWS", "SELECT 2"])
                .await;
        let failure = answers[0].as_ref().unwrap_err();
        assert_eq!((failure.errors[0].number, failure.errors[0].class), (50_001, 16), "{client:?}");
        assert!(failure.errors[0].message.contains("it went wrong"), "{client:?}: {failure:?}");
        assert_eq!(answers[1].as_ref().unwrap().value(), &json!(1), "{client:?}");
        let expected = client.reported_errors(&[(4305, 16), (3013, 16)]);
        assert_eq!(answers[2].as_ref().unwrap_err().numbers(), expected, "{client:?}");
        assert_eq!(answers[3].as_ref().unwrap_err().numbers(), [102], "{client:?}");
        assert_eq!(answers[4].as_ref().unwrap_err().numbers(), [1205], "{client:?}");
        assert_eq!(answers[5].as_ref().unwrap().value(), &json!(2), "{client:?}");
    }
}

#[tokio::test]
async fn informational_message_is_not_reported_as_error() {
    let instance = start_instance().await;
    for client in ALL {
        let answers = query(client, &instance, &["INFO"]).await;
        let answer = answers[0].as_ref().unwrap();
        if client != SqlClientDriver::Tiberius {
            assert_eq!(answer.messages, ["hello"], "{client:?}");
        }
    }
}

#[tokio::test]
async fn value_not_matching_column_type_returns_error() {
    let instance = start_instance().await;
    for client in ALL {
        let answers = query(client, &instance, &["MISFIT", "SELECT 1"]).await;
        assert_eq!(answers[0].as_ref().unwrap_err().numbers(), [50_000], "{client:?}");
        assert_eq!(answers[1].as_ref().unwrap().value(), &json!(1), "{client:?}");
    }
}

#[tokio::test]
async fn rejected_login_returns_error_to_client() {
    let instance = start_instance().await;
    for client in ALL {
        let mut wrong = target(&instance);
        wrong.password = "wrong".into();
        let failure = run(client, &wrong, ["SELECT 1"]).await.unwrap_err();
        assert_eq!(failure.numbers(), [18456], "{client:?}: {failure:?}");
        assert!(failure.errors[0].message.contains("Login failed for user 'sa'."), "{client:?}: {failure:?}");
        let failure = run(client, &target(&instance).database("gone"), ["SELECT 1"]).await.unwrap_err();
        let number = failure.errors[0].number;
        assert!([4060, 18456].contains(&number), "{client:?}: {failure:?}");
    }
    assert_eq!(instance.engine.events(), []);
}

#[tokio::test]
async fn login_passes_credentials_and_database_to_engine() {
    let instance = start_instance().await;
    for client in ALL {
        run(client, &target(&instance).database("db1"), ["SELECT 1"]).await.unwrap();
        let events = instance.engine.events();
        let login = events.iter().rev().find_map(|event| match event {
            StubEngineEvent::LoggedIn(_, login) => Some(login),
            _ => None,
        });
        let login = login.unwrap();
        assert_eq!((login.user.as_str(), login.password.as_str(), login.database.as_str()), (USER, PASSWORD, "db1"));
        assert!(!login.encrypted && !login.read_only_intent);
    }
}

#[tokio::test]
async fn python_clients_work_with_default_implicit_transactions() {
    let instance = start_instance().await;
    for client in [SqlClientDriver::PyTds, SqlClientDriver::PyMsSql] {
        let answers = run(client, &target(&instance).defaults(), ["SELECT 1", "ERROR", "SELECT 2"]).await.unwrap();
        assert_eq!(answers[0].as_ref().unwrap().value(), &json!(1), "{client:?}");
        assert_eq!(answers[1].as_ref().unwrap_err().numbers(), [50_001], "{client:?}");
        assert_eq!(answers[2].as_ref().unwrap().value(), &json!(2), "{client:?}");
    }
    let settings = "SET ARITHABORT ON;SET CONCAT_NULL_YIELDS_NULL ON;SET ANSI_NULLS ON;SET ANSI_NULL_DFLT_ON ON;\
        SET ANSI_PADDING ON;SET ANSI_WARNINGS ON;SET ANSI_NULL_DFLT_ON ON;SET CURSOR_CLOSE_ON_COMMIT ON;\
        SET QUOTED_IDENTIFIER ON;SET TEXTSIZE 2147483647;";
    let expected = [
        ["BEGIN TRANSACTION", "SELECT 1", "ERROR", "SELECT 2", "COMMIT TRANSACTION; BEGIN TRANSACTION"].as_slice(),
        &[settings, "BEGIN TRAN", "SELECT 1", "ERROR", "SELECT 2", "COMMIT TRAN", "BEGIN TRAN"],
    ];
    assert_eq!(instance.engine.batches(), expected.concat());
}

#[tokio::test]
async fn verified_tls_works_with_every_client() {
    let authority = TestCertificateAuthority::new();
    for encryption in [ServerEncryptionMode::Available, ServerEncryptionMode::Forced] {
        let instance = StubTdsServer::start(encryption, Some(authority.server())).await;
        for client in ALL {
            let target = target(&instance).ca_file(authority.certificate.path());
            let answers = run(client, &target, ["SELECT 1", "BIG 300000"]).await;
            let answers = answers.unwrap_or_else(|failure| panic!("{client:?} {failure:?}"));
            assert_eq!(answers[0].as_ref().unwrap().value(), &json!(1), "{client:?}");
            assert!(answers[1].is_ok(), "{client:?}");
        }
        let encrypted =
            |event: &StubEngineEvent| matches!(event, StubEngineEvent::LoggedIn(_, login) if !login.encrypted);
        assert!(!instance.engine.events().iter().any(encrypted));
    }
}

#[tokio::test]
async fn every_client_rejects_server_from_untrusted_ca() {
    let (ours, other) = (TestCertificateAuthority::new(), TestCertificateAuthority::new());
    let instance = StubTdsServer::start(ServerEncryptionMode::Available, Some(ours.server())).await;
    for client in ALL {
        let target = target(&instance).ca_file(other.certificate.path());
        let failure = run(client, &target, ["SELECT 1"]).await.unwrap_err();
        assert!(failure.errors.iter().all(|error| error.number != 18456), "{client:?}: {failure:?}");
    }
    assert_eq!(instance.engine.events(), []);
}

#[tokio::test]
async fn query_parameters_reach_engine_with_their_names_and_values() {
    let instance = start_instance().await;
    let parameters =
        vec![json!(7), json!("größer"), json!(1.5), json!(true), json!("lang".repeat(3000)), json!(1_i64 << 40)];
    for (client, sql) in [
        (SqlClientDriver::Tiberius, "SELECT @P1, @P2, @P3, @P4, @P5, @P6"),
        (SqlClientDriver::PyTds, "SELECT %s, %s, %s, %s, %s, %s"),
    ] {
        let statement = SqlClientStatement::Parameters(sql.into(), parameters.clone());
        let answers = run(client, &target(&instance), [statement]).await.unwrap();
        let rows = &answers[0].as_ref().unwrap().sets[0].rows;
        let names: Vec<&str> = rows.iter().map(|row| row[0].as_str().unwrap()).collect();
        assert_eq!(names, ["@stmt", "@params", "@P1", "@P2", "@P3", "@P4", "@P5", "@P6"], "{client:?}");
        let values: Vec<&str> = rows.iter().skip(2).map(|row| row[1].as_str().unwrap()).collect();
        assert_eq!(values[0], format!("{:?}", SqlValue::Int(7)), "{client:?}");
        assert_eq!(values[1], format!("{:?}", SqlValue::Text("größer".into())), "{client:?}");
        assert_eq!(values[2], format!("{:?}", SqlValue::Float(1.5)), "{client:?}");
        assert_eq!(values[3], format!("{:?}", SqlValue::Bit(true)), "{client:?}");
        assert_eq!(values[4], format!("{:?}", SqlValue::Text("lang".repeat(3000))), "{client:?}");
        assert_eq!(values[5], format!("{:?}", SqlValue::BigInt(1 << 40)), "{client:?}");
    }
}

#[tokio::test]
async fn procedure_calls_return_rows_status_and_errors() {
    let instance = start_instance().await;
    for client in [SqlClientDriver::PyTds, SqlClientDriver::PyMsSql] {
        let statements = [
            SqlClientStatement::Procedure("sp_toy".into(), vec![json!(42), json!("text")]),
            SqlClientStatement::Procedure("sp_broken".into(), vec![]),
            SqlClientStatement::Batch("SELECT 1".into()),
        ];
        let answers = run(client, &target(&instance), statements).await.unwrap();
        let answer = answers[0].as_ref().unwrap_or_else(|failure| panic!("{client:?} {failure:?}"));
        let values: Vec<&Json> = answer.sets[0].rows.iter().map(|row| &row[1]).collect();
        assert_eq!(values, [&json!("Int(42)"), &json!("Text(\"text\")")], "{client:?}");
        assert_eq!(answer.status, (client == SqlClientDriver::PyTds).then_some(5), "{client:?}");
        assert_eq!(answers[1].as_ref().unwrap_err().numbers(), [50_002], "{client:?}");
        assert_eq!(answers[2].as_ref().unwrap().value(), &json!(1), "{client:?}");
    }
}

#[tokio::test]
async fn session_keeps_working_after_use_statement() {
    let instance = start_instance().await;
    for client in ALL {
        let answers = query(client, &instance, &["USE [db1]", "SELECT 1"]).await;
        assert_eq!(answers[1].as_ref().unwrap().value(), &json!(1), "{client:?}");
    }
}

#[tokio::test]
async fn login_beyond_session_limit_is_rejected() {
    let instance = StubTdsServer::with(TdsServerOptions { sessions_max: 1, ..TdsServerOptions::default() }).await;
    let first = super::encryption::connect_plain(&instance).await;
    let failure = run(SqlClientDriver::PyTds, &target(&instance), ["SELECT 1"]).await.unwrap_err();
    assert_eq!(failure.numbers(), [17809]);
    let spid = instance.engine.sessions()[0];
    first.close().await.unwrap();
    instance.engine.wait_until("log out", |events| events.contains(&StubEngineEvent::LoggedOut(spid))).await;
    // Retry the login, because the server frees the session slot only shortly after the SQL engine has logged the
    // session out.
    for client in ALL {
        let deadline = tokio::time::Instant::now() + super::stub_engine::DEADLINE;
        while let Err(failure) = run(client, &target(&instance), ["SELECT 1"]).await {
            assert!(tokio::time::Instant::now() < deadline, "{client:?}: {failure:?}");
        }
    }
}

#[tokio::test]
async fn tiberius_transaction_api_calls_reach_engine_as_sql_statements() {
    let instance = start_instance().await;
    let mut client = super::encryption::connect_plain(&instance).await;
    client.begin_transaction().await.unwrap();
    client.simple_query("SELECT 1").await.unwrap().into_results().await.unwrap();
    client.save_transaction("here").await.unwrap();
    client.commit_transaction().await.unwrap();
    client.begin_transaction_with_isolation(tiberius::IsolationLevel::Snapshot).await.unwrap();
    client.rollback_transaction().await.unwrap();
    let expected = [
        "BEGIN TRANSACTION",
        "SELECT 1",
        "SAVE TRANSACTION [here]",
        "COMMIT TRANSACTION",
        "SET TRANSACTION ISOLATION LEVEL SNAPSHOT; BEGIN TRANSACTION",
        "ROLLBACK TRANSACTION",
    ];
    assert_eq!(instance.engine.batches(), expected);
}

#[tokio::test]
async fn procedure_returns_output_parameters_and_status() {
    use tiberius::Command;
    let instance = start_instance().await;
    let mut client = super::encryption::connect_plain(&instance).await;
    let mut command = Command::new("sp_toy");
    command.bind_param("@in", 5_i32);
    command.bind_out_param("@out", 6_i32);
    let result = command.exec(&mut client).await.unwrap().into_command_result().await.unwrap();
    assert_eq!(result.return_code(), 5);
    assert_eq!(result.return_values_len(), 1);
    assert!(format!("{result:?}").contains("4711"), "{result:?}");
    let received = instance.engine.events().into_iter().any(|event| {
        matches!(event, StubEngineEvent::Requested(_, SqlSessionRequest::Procedure { name, parameters })
            if name == "sp_toy" && !parameters[0].output && parameters[1].output && parameters[1].value == SqlValue::Int(6))
    });
    assert!(received);
}

#[tokio::test]
async fn redirected_login_returns_address_of_target_server() {
    let instance = start_instance().await;
    let mut config = super::encryption::config(&instance, tiberius::EncryptionLevel::NotSupported);
    config.database("routed");
    config.readonly(true);
    match super::encryption::connect(&instance, config).await {
        Err(tiberius::error::Error::Routing { host, port }) => {
            assert_eq!((host.as_str(), port), ("replica.example", 14_331));
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn clients_follow_routing_redirect_to_replica() {
    let (listener, replica) = (start_instance().await, start_instance().await);
    listener.engine.route.set(replica.address.port()).unwrap();
    for client in [SqlClientDriver::PyTds, SqlClientDriver::PyMsSql] {
        let answers = run(client, &target(&listener), ["SELECT 1"]).await.unwrap();
        assert_eq!(answers[0].as_ref().unwrap().value(), &json!(1), "{client:?}");
    }
    let logins =
        replica.engine.events().into_iter().filter(|event| matches!(event, StubEngineEvent::LoggedIn(..))).count();
    assert_eq!((logins, listener.engine.events().len()), (2, 0));
}

#[tokio::test]
async fn read_only_application_intent_is_passed_to_engine() {
    let instance = start_instance().await;
    let mut config = super::encryption::config(&instance, tiberius::EncryptionLevel::NotSupported);
    config.readonly(true);
    let _client = super::encryption::connect(&instance, config).await.unwrap();
    assert!(matches!(&instance.engine.events()[0], StubEngineEvent::LoggedIn(_, login) if login.read_only_intent));
}
