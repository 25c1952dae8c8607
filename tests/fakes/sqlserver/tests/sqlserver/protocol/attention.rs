//! Query cancellation (TDS attention), and reuse of the connection afterwards.

use futures::TryStreamExt as _;
use serde_json::json;
use tiberius::QueryItem;

use super::encryption::{connect_plain, select_one};
use super::requests::{start_instance, target};
use super::stub_engine::StubEngineEvent;
use crate::clients::{SqlClientDriver, run};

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
