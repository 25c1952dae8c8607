//! Session termination: KILL, dropped connection, client disconnect and shutdown.

use baton_sqlserver::interface::SqlSessionId;
use baton_sqlserver::tds::ServerEncryptionMode;
use futures::TryStreamExt as _;
use tiberius::error::Error;

use super::encryption::{config, connect, connect_plain};
use super::requests::{start_instance, target};
use super::stub_engine::{StubEngineEvent, StubTdsServer};
use crate::clients::{ALL, SqlClientDriver, run};
use crate::test_ca::TestCertificateAuthority;

async fn wait_for_request(instance: &StubTdsServer) {
    instance
        .engine
        .wait_until("request", |events| events.iter().any(|event| matches!(event, StubEngineEvent::Requested(..))))
        .await;
}

async fn wait_for_logout(instance: &StubTdsServer, spid: SqlSessionId) {
    instance.engine.wait_until("log out", |events| events.contains(&StubEngineEvent::LoggedOut(spid))).await;
    let times = instance.engine.events().iter().filter(|event| **event == StubEngineEvent::LoggedOut(spid)).count();
    assert_eq!(times, 1);
}

#[tokio::test]
async fn killed_busy_session_receives_error_596_before_disconnect() {
    let instance = start_instance().await;
    for client in ALL {
        let target = target(&instance);
        let statements = run(client, &target, ["WAIT", "SELECT 1"]);
        let kill = async {
            let event_count = instance.engine.events().len();
            instance
                .engine
                .wait_until("the WAIT request", |events| {
                    events[event_count..].iter().any(|event| {
                matches!(event, StubEngineEvent::Requested(_, baton_sqlserver::interface::SqlSessionRequest::Batch(text)) if text == "WAIT")
            })
                })
                .await;
            let spid = *instance.engine.sessions().last().unwrap();
            instance.engine.kill(spid);
            spid
        };
        let (answers, spid) = tokio::join!(statements, kill);
        let answers = answers.unwrap();
        let failure = answers[0].as_ref().unwrap_err();
        assert_eq!((failure.numbers(), failure.errors[0].class), (vec![596], 21), "{client:?}: {failure:?}");
        assert_eq!(
            answers[1].as_ref().unwrap_err().errors.iter().find(|error| error.class > 10 && error.number != 596),
            None
        );
        wait_for_logout(&instance, spid).await;
    }
}

#[tokio::test]
async fn killing_idle_session_closes_connection() {
    let authority = TestCertificateAuthority::new();
    let instance = StubTdsServer::start(ServerEncryptionMode::Available, Some(authority.server())).await;
    for level in [tiberius::EncryptionLevel::NotSupported, tiberius::EncryptionLevel::Required] {
        let mut config = config(&instance, level);
        config.trust_cert_ca(authority.certificate.path().to_str().unwrap());
        let mut client = connect(&instance, config).await.unwrap();
        let spid = instance.engine.sessions()[0];
        instance.engine.kill(spid);
        wait_for_logout(&instance, spid).await;
        let error = client.simple_query("SELECT 1").await.unwrap_err();
        assert!(matches!(error, Error::Io { .. }), "{error:?}");
    }
}

#[tokio::test]
async fn client_receives_earlier_rows_when_connection_drops_mid_response() {
    let instance = start_instance().await;
    let mut client = connect_plain(&instance).await;
    let spid = instance.engine.sessions()[0];
    let mut stream = client.simple_query("CUT").await.unwrap();
    let mut rows = 0;
    let error = loop {
        match stream.try_next().await {
            Ok(Some(tiberius::QueryItem::Row(_))) => rows += 1,
            Ok(Some(_)) => {}
            Ok(None) => panic!("the response should not complete"),
            Err(error) => break error,
        }
    };
    assert_eq!(rows, 1);
    assert!(matches!(error, Error::Io { .. }), "{error:?}");
    wait_for_logout(&instance, spid).await;
}

#[tokio::test]
async fn severe_error_is_delivered_before_connection_closes() {
    let instance = start_instance().await;
    for (text, number, class) in [("SEVERE", 823, 24), ("PANIC", 50_000, 20)] {
        let answers = run(SqlClientDriver::Tiberius, &target(&instance), [text, "SELECT 1"]).await.unwrap();
        let failure = answers[0].as_ref().unwrap_err();
        assert_eq!((failure.errors[0].number, failure.errors[0].class), (number, class));
        let failure = answers[1].as_ref().unwrap_err();
        assert_eq!(failure.numbers(), [0], "{failure:?}");
    }
    instance
        .engine
        .wait_until("log out", |events| {
            events.iter().filter(|event| matches!(event, StubEngineEvent::LoggedOut(_))).count() == 2
        })
        .await;
}

#[tokio::test]
async fn instance_shutdown_terminates_all_sessions() {
    let instance = start_instance().await;
    let _idle = connect_plain(&instance).await;
    let busy = tokio::spawn({
        let target = target(&instance);
        async move { run(SqlClientDriver::Tiberius, &target, ["WAIT ROWS"]).await }
    });
    wait_for_request(&instance).await;
    let toy = instance.engine.clone();
    let began = std::time::Instant::now();
    instance.stop().await;
    assert!(began.elapsed() < std::time::Duration::from_secs(5), "{:?}", began.elapsed());
    assert!(toy.sessions().is_empty());
    let answers = busy.await.unwrap().unwrap();
    assert_eq!(answers[0].as_ref().unwrap_err().numbers(), [596]);
}
