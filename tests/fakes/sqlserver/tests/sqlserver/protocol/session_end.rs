//! Session termination: KILL, dropped connection, client disconnect and shutdown.

use baton_sqlserver::interface::SqlSessionId;
use baton_sqlserver::tds::{ServerEncryptionMode, TdsServerOptions};
use futures::TryStreamExt as _;
use tiberius::error::Error;
use tokio::io::AsyncWriteExt as _;

use super::encryption::{config, connect, connect_plain};
use super::raw::{BATCH, END, LOGIN, PRELOGIN, RawTdsClient, batch_body, login_body, packet, prelogin_body};
use super::requests::target;
use super::stub_engine::{PASSWORD, StubEngineEvent, StubTdsServer, USER};
use crate::clients::{ALL, SqlClientDriver, run};
use crate::test_ca::TestCertificateAuthority;

async fn start_instance() -> StubTdsServer {
    StubTdsServer::start(ServerEncryptionMode::Available, None).await
}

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
async fn client_disconnect_is_detected_during_request() {
    let instance = start_instance().await;
    for text in ["WAIT", "WAIT ROWS", "ENDLESS"] {
        let mut raw = RawTdsClient::log_in(&instance).await;
        let spid = *instance.engine.sessions().last().unwrap();
        raw.send(&packet(BATCH, END, &batch_body(text))).await;
        wait_for_request(&instance).await;
        drop(raw);
        instance
            .engine
            .wait_until("disconnect detection", |events| events.contains(&StubEngineEvent::Abandoned(spid)))
            .await;
        wait_for_logout(&instance, spid).await;
    }
}

#[tokio::test]
async fn client_disconnect_is_detected_after_pipelined_request() {
    let instance = start_instance().await;
    let mut raw = RawTdsClient::log_in(&instance).await;
    let spid = instance.engine.sessions()[0];
    raw.send(&packet(BATCH, END, &batch_body("WAIT"))).await;
    raw.send(&packet(BATCH, END, &batch_body("SELECT 1"))).await;
    wait_for_request(&instance).await;
    drop(raw);
    wait_for_logout(&instance, spid).await;
    assert!(instance.engine.events().contains(&StubEngineEvent::Abandoned(spid)));
}

#[tokio::test]
async fn disconnect_during_login_leaks_no_session() {
    let instance = start_instance().await;
    let mut raw = RawTdsClient::connect(&instance).await;
    raw.send(&packet(PRELOGIN, END, &prelogin_body())).await;
    raw.reply().await;
    raw.send(&packet(LOGIN, END, &login_body(USER, PASSWORD))).await;
    drop(raw);
    // The interrupted login above may never reach the SQL engine. Complete another login, so that the wait below has at
    // least one login to match with a logout.
    let other = connect_plain(&instance).await;
    drop(other);
    instance
        .engine
        .wait_until("logout of all sessions", |events| {
            let ins = events.iter().filter(|event| matches!(event, StubEngineEvent::LoggedIn(..))).count();
            let outs = events.iter().filter(|event| matches!(event, StubEngineEvent::LoggedOut(_))).count();
            ins > 0 && ins == outs
        })
        .await;
    assert!(instance.engine.sessions().is_empty());
}

#[tokio::test]
async fn stalled_login_times_out() {
    let deadline = std::time::Duration::from_millis(100);
    let instance =
        StubTdsServer::with(TdsServerOptions { login_deadline: deadline, ..TdsServerOptions::default() }).await;
    // Stall three logins: one client sends nothing, one stops midway, and one gets no answer from the engine.
    let mut silent = RawTdsClient::connect(&instance).await;
    let mut half = RawTdsClient::connect(&instance).await;
    // Ignore write errors, because on a busy machine the server's login timeout may expire before this packet is sent.
    let _ = half.socket.write_all(&packet(PRELOGIN, END, &prelogin_body())).await;
    assert!(silent.is_closed().await);
    assert!(half.is_closed().await);
    let failure = run(SqlClientDriver::Tiberius, &target(&instance).database("never"), ["SELECT 1"]).await.unwrap_err();
    assert_eq!(failure.numbers(), [0], "{failure:?}");
}

#[tokio::test]
async fn killed_session_closes_even_if_client_stops_reading() {
    let instance = start_instance().await;
    let mut raw = RawTdsClient::log_in(&instance).await;
    let spid = instance.engine.sessions()[0];
    raw.send(&packet(BATCH, END, &batch_body("ENDLESS"))).await;
    // Read only the first packet. The rest of the response exceeds the socket buffers, so the server blocks while
    // writing it.
    raw.packet().await.unwrap();
    instance.engine.kill(spid);
    wait_for_logout(&instance, spid).await;
}

#[tokio::test]
async fn instance_shutdown_terminates_all_sessions() {
    let instance = start_instance().await;
    let _idle = connect_plain(&instance).await;
    let busy = tokio::spawn({
        let target = target(&instance);
        async move { run(SqlClientDriver::Tiberius, &target, ["WAIT ROWS"]).await }
    });
    let mut arriving = RawTdsClient::connect(&instance).await;
    arriving.socket.flush().await.unwrap();
    wait_for_request(&instance).await;
    let toy = instance.engine.clone();
    let began = std::time::Instant::now();
    instance.stop().await;
    assert!(began.elapsed() < std::time::Duration::from_secs(5), "{:?}", began.elapsed());
    assert!(toy.sessions().is_empty());
    let answers = busy.await.unwrap().unwrap();
    assert_eq!(answers[0].as_ref().unwrap_err().numbers(), [596]);
    assert!(arriving.is_closed().await);
}
