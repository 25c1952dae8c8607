//! Query cancellation (TDS attention), and reuse of the connection afterwards.

use baton_sqlserver::tds::ServerEncryptionMode;
use futures::TryStreamExt as _;
use serde_json::json;
use tiberius::QueryItem;

use super::encryption::{TiberiusClient, connect_plain};
use super::raw::{self, ATTENTION, BATCH, END, IGNORE, RESET, RPC, RawTdsClient, batch_body, done_status, packet};
use super::requests::target;
use super::stub_engine::{StubEngineEvent, StubTdsServer};
use crate::clients::{SqlClientDriver, run};

const ATTENTION_BIT: u16 = 0x20;

async fn start_instance() -> StubTdsServer {
    StubTdsServer::start(ServerEncryptionMode::Available, None).await
}

async fn select_one(client: &mut TiberiusClient) -> i32 {
    let row = client.simple_query("SELECT 1").await.unwrap().into_row().await.unwrap().unwrap();
    row.try_get::<i32, _>(0).unwrap().unwrap()
}

fn count_cancellations(events: &[StubEngineEvent]) -> usize {
    events.iter().filter(|event| matches!(event, StubEngineEvent::Cancelled(_))).count()
}

#[tokio::test]
async fn connection_is_reusable_after_cancelling_mid_result() {
    let instance = start_instance().await;
    let mut client = connect_plain(&instance).await;
    for text in ["WAIT ROWS", "ENDLESS"] {
        let mut stream = client.simple_query(text).await.unwrap();
        let first = stream.try_next().await.unwrap();
        assert!(matches!(first, Some(QueryItem::Metadata(_))));
        // The row arrives while the statement is still running.
        assert!(matches!(stream.try_next().await.unwrap(), Some(QueryItem::Row(_))));
        drop(stream);
        client.cancel_query().await.unwrap();
        assert_eq!(select_one(&mut client).await, 1, "{text}");
    }
    assert_eq!(count_cancellations(&instance.engine.events()), 2);
}

#[tokio::test]
async fn query_can_be_cancelled_before_first_response() {
    let instance = start_instance().await;
    let mut client = connect_plain(&instance).await;
    tokio::select! {
        _ = client.simple_query("WAIT") => panic!("the query should block"),
        () = instance.engine.wait_until("request", |events| events.iter().any(|event| matches!(event, StubEngineEvent::Requested(..)))) => {}
    }
    client.cancel_query().await.unwrap();
    assert_eq!(select_one(&mut client).await, 1);
    assert_eq!(count_cancellations(&instance.engine.events()), 1);
}

#[tokio::test]
async fn cancelling_finished_query_is_acknowledged() {
    let instance = start_instance().await;
    let mut client = connect_plain(&instance).await;
    assert_eq!(select_one(&mut client).await, 1);
    client.cancel_query().await.unwrap();
    assert_eq!(select_one(&mut client).await, 1);
    assert_eq!(count_cancellations(&instance.engine.events()), 0);
}

#[tokio::test]
async fn client_timeout_cancels_query_and_keeps_connection() {
    let instance = start_instance().await;
    let answers =
        run(SqlClientDriver::PyTds, &target(&instance).timeout_s(5), ["WAIT ROWS", "SELECT 1"]).await.unwrap();
    assert!(answers[0].is_err());
    assert_eq!(answers[1].as_ref().unwrap().value(), &json!(1));
    assert_eq!(count_cancellations(&instance.engine.events()), 1);
    // When a query times out, pymssql closes the connection instead of cancelling the query.
    let answers = run(SqlClientDriver::PyMsSql, &target(&instance).timeout_s(5), ["WAIT"]).await.unwrap();
    assert!(answers[0].is_err());
    instance
        .engine
        .wait_until("disconnect", |events| events.iter().any(|event| matches!(event, StubEngineEvent::Abandoned(_))))
        .await;
}

#[tokio::test]
async fn cancel_packet_aborts_request_that_was_sent_in_multiple_packets() {
    let instance = start_instance().await;
    let mut raw = RawTdsClient::log_in(&instance).await;
    let body = batch_body(&format!("WAIT{}", " ".repeat(4000)));
    let (first, second) = body.split_at(4088);
    let mut bytes = packet(BATCH, 0, first);
    bytes.extend(packet(BATCH, END, second));
    bytes.extend(packet(ATTENTION, END, &[]));
    raw.send(&bytes).await;
    assert_eq!(done_status(&raw.reply().await), ATTENTION_BIT);
    assert!(raw.is_silent().await);
    assert_eq!(done_status(&raw.query("SELECT 1").await) & ATTENTION_BIT, 0);
    assert_eq!(count_cancellations(&instance.engine.events()), 1);
}

#[tokio::test]
async fn cancel_packet_discards_partially_received_request() {
    let instance = start_instance().await;
    let mut raw = RawTdsClient::log_in(&instance).await;
    let body = batch_body("SELECT 1");
    raw.send(&packet(BATCH, 0, &body[..24])).await;
    raw.send(&packet(ATTENTION, END, &[])).await;
    assert_eq!(done_status(&raw.reply().await), ATTENTION_BIT);
    assert!(instance.engine.batches().is_empty());
    assert_eq!(done_status(&raw.query("SELECT 2").await) & ATTENTION_BIT, 0);
    assert_eq!(instance.engine.batches(), ["SELECT 2"]);
}

#[tokio::test]
async fn cancel_packet_aborts_all_rpc_calls_in_message() {
    let instance = start_instance().await;
    let mut raw = RawTdsClient::log_in(&instance).await;
    let call = |name: &str| [vec![name.len() as u8, 0], raw::utf16(name), vec![0, 0]].concat();
    let message = [super::values::headers(), call("sp_toy"), vec![0xFF], call("sp_wait"), vec![0xFF], call("sp_toy")];
    raw.send(&[packet(RPC, END, &message.concat()), packet(ATTENTION, END, &[])].concat()).await;
    assert_eq!(done_status(&raw.reply().await), ATTENTION_BIT);
    assert!(raw.is_silent().await);
    assert_ne!(done_status(&raw.query("SELECT 1").await), ATTENTION_BIT);
    assert!(count_cancellations(&instance.engine.events()) <= 1);
}

#[tokio::test]
async fn request_is_discarded_when_client_sets_ignore_flag() {
    let instance = start_instance().await;
    let mut raw = RawTdsClient::log_in(&instance).await;
    let body = batch_body("SELECT 1");
    raw.send(&packet(BATCH, 0, &body[..24])).await;
    raw.send(&packet(BATCH, END | IGNORE, &body[24..])).await;
    assert!(raw.is_silent().await);
    raw.query("SELECT 2").await;
    assert_eq!(instance.engine.batches(), ["SELECT 2"]);
}

#[tokio::test]
async fn pipelined_requests_are_answered_in_order() {
    let instance = start_instance().await;
    let mut raw = RawTdsClient::log_in(&instance).await;
    let mut bytes = packet(BATCH, END, &batch_body("ROWS 100"));
    bytes.extend(packet(BATCH, END, &batch_body("SELECT 2")));
    raw.send(&bytes).await;
    assert_ne!(done_status(&raw.reply().await), ATTENTION_BIT);
    assert_ne!(done_status(&raw.reply().await), ATTENTION_BIT);
    assert_eq!(instance.engine.batches(), ["ROWS 100", "SELECT 2"]);
}

#[tokio::test]
async fn connection_reset_flag_resets_session_before_request_runs() {
    const RESET_ACKNOWLEDGED: [u8; 6] = [0xE3, 3, 0, 18, 0, 0];
    let instance = start_instance().await;
    let mut raw = RawTdsClient::log_in(&instance).await;
    raw.query("USE db1").await;
    raw.send(&packet(BATCH, END | RESET, &batch_body("SELECT 1"))).await;
    let reply = raw.reply().await;
    assert_eq!(reply[..6], RESET_ACKNOWLEDGED);
    // Resetting the session switches it back to the database that it logged in to. The server reports this with an
    // ENVCHANGE token (0xE3).
    assert_eq!(reply[6], 0xE3);
    assert_eq!(reply[9], 1);
    let events = instance.engine.events();
    assert!(matches!(events.as_slice(), [.., StubEngineEvent::Reset(_), StubEngineEvent::Requested(..)]), "{events:?}");
}

#[tokio::test]
async fn server_accepts_packets_sent_byte_by_byte() {
    let instance = start_instance().await;
    let mut raw = RawTdsClient::connect(&instance).await;
    raw.trickle(&packet(raw::PRELOGIN, END, &raw::prelogin_body())).await;
    raw.reply().await;
    raw.trickle(&packet(raw::LOGIN, END, &raw::login_body(super::stub_engine::USER, super::stub_engine::PASSWORD)))
        .await;
    assert_eq!(done_status(&raw.reply().await), 0);
    raw.trickle(&packet(BATCH, END, &batch_body("SELECT 1"))).await;
    assert_ne!(done_status(&raw.reply().await), 0);
    raw.trickle(&packet(BATCH, END, &batch_body("WAIT ROWS"))).await;
    raw.packet().await.unwrap();
    raw.trickle(&packet(ATTENTION, END, &[])).await;
    assert_eq!(done_status(&raw.reply().await), ATTENTION_BIT);
}
