//! Tests `dns.record` against a real BIND server. `dig` verifies the results.

use std::{
    io::{self, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    path::Path,
    sync::Arc,
    thread,
};

use async_trait::async_trait;
use baton_agent::executor::failpoints::Failpoint;
use baton_lab::bind::{ADDRESS, BindTestServer, KEY_NAME, KEY_SECRET, READ_ONLY_KEY_NAME, ZONE};
use baton_model::outcome::{DryRunObservation, TaskOutcome, TaskReport};
use serde_json::{Value, json};

use super::{
    agent::CrashableAgent,
    case::{ActionUndoMethod, SystemUnderTest},
};

rows! {
    dns_record_is_replaced_once_and_restored("dns.record");
}

const NAME: &str = "db.example.test";
const OLD_RECORD: &str = "db 300 A 192.0.2.1";

fn start_bind(records: &[&str]) -> BindTestServer {
    BindTestServer::start(records).unwrap_or_else(|error| panic!("{error:#}"))
}

/// The parameters that move `NAME` from 192.0.2.1 to 192.0.2.2, with `changes` applied.
fn params(bind: &BindTestServer, changes: Value) -> Value {
    let mut params = json!({
        "server": ADDRESS, "port": bind.port, "zone": ZONE, "name": NAME,
        "values": ["192.0.2.2"], "expected_values": ["192.0.2.1", "192.0.2.2"],
        "key": { "name": KEY_NAME, "secret": KEY_SECRET },
    });
    params.as_object_mut().expect("a map").extend(changes.as_object().expect("a map").clone());
    params
}

async fn perform(bind: &BindTestServer, changes: Value) -> TaskReport {
    let agent = CrashableAgent::new();
    agent.next_run();
    agent.perform("1", "dns.record", &params(bind, changes)).await
}

fn dig(bind: &BindTestServer, record_type: &str) -> Vec<String> {
    bind.dig(NAME, record_type).expect("an answer")
}

#[track_caller]
fn assert_failed(report: &TaskReport, code: &str, expected: &str) {
    let fault = report.fault.as_ref().unwrap_or_else(|| panic!("{report:?}"));
    assert!(report.outcome == TaskOutcome::Failed && fault.code == code, "{report:?}");
    assert!(fault.message.contains(expected) && !fault.remedy.is_empty(), "{report:?}");
}

#[async_trait]
impl SystemUnderTest for BindTestServer {
    async fn snapshot(&self, _kept: &Path) -> String {
        dig(self, "A").join("\n")
    }

    fn effects(&self) -> Option<usize> {
        Some(self.serial().expect("a serial number"))
    }
}

async fn dns_record_is_replaced_once_and_restored(action: &'static str) {
    let bind = start_bind(&[OLD_RECORD]);
    let undo = ActionUndoMethod::Action(action, params(&bind, json!({ "values": ["192.0.2.1"] })));
    CrashableAgent::new().test_change(action, params(&bind, json!({})), undo, &bind).await;
}

#[tokio::test]
async fn registered_result_restores_the_records_even_after_a_crash() {
    let (bind, agent) = (start_bind(&[OLD_RECORD]), CrashableAgent::new());
    let update = params(&bind, json!({ "ttl": "5s" }));
    let change = "db.example.test A: 192.0.2.1 -> 192.0.2.2 (TTL 5s); clients may use the old value for 5m".to_owned();
    assert_eq!(agent.observe("dns.record", &update).await, Ok(DryRunObservation::Differs { change }));

    agent.next_run();
    let result = agent.perform_with_crash("dns.record", &update, Failpoint::Acted).await.data;
    assert_eq!(dig(&bind, "A"), ["5 A 192.0.2.2"]);
    assert_eq!(result, json!({ "previous": ["192.0.2.1"], "previous_ttl": "5m" }));

    let undo = params(&bind, json!({ "values": result["previous"], "ttl": result["previous_ttl"] }));
    assert_eq!(agent.perform("1/undo", "dns.record", &undo).await.outcome, TaskOutcome::Changed);
    assert_eq!(dig(&bind, "A"), ["300 A 192.0.2.1"]);
}

#[tokio::test]
async fn records_of_each_type_are_created_replaced_and_removed() {
    let bind = start_bind(&[]);
    for (record_type, first, second, answer) in [
        ("A", "192.0.2.1", json!(["192.0.2.3", "192.0.2.2"]), &["30 A 192.0.2.2", "30 A 192.0.2.3"][..]),
        ("AAAA", "2001:db8::1", json!(["2001:DB8:0::2"]), &["30 AAAA 2001:db8::2"]),
        ("CNAME", "pg1.example.test", json!(["PG2.example.test."]), &["30 CNAME pg2.example.test."]),
    ] {
        let set = async |values: &Value, expected: &Value| {
            let name = "DB.example.test.";
            perform(&bind, json!({ "name": name, "type": record_type, "values": values, "expected_values": expected }))
                .await
        };
        let (none, first) = (json!([]), json!([first]));
        assert_eq!(set(&first, &none).await.data, json!({ "previous": [], "previous_ttl": null }));
        assert_eq!(set(&second, &first).await.data["previous"], first);
        assert_eq!(dig(&bind, record_type), answer);
        assert_eq!(set(&second, &first).await.outcome, TaskOutcome::Unchanged);
        assert_eq!(set(&none, &second).await.outcome, TaskOutcome::Changed);
        assert_eq!(dig(&bind, record_type), [""; 0]);
    }
}

#[tokio::test]
async fn records_of_another_owner_are_never_replaced() {
    let bind = start_bind(&[OLD_RECORD, "db 300 A 192.0.2.99", "www CNAME db", "mail TXT text"]);
    let foreign = perform(&bind, json!({})).await;
    assert_failed(&foreign, "BTN-0595", "the value 192.0.2.99, which is not in expected_values");
    assert_failed(&perform(&bind, json!({ "name": "www.example.test" })).await, "BTN-0595", "is a CNAME");
    let alias = json!({ "name": "mail.example.test", "type": "CNAME", "values": [NAME], "expected_values": [] });
    assert_failed(&perform(&bind, alias).await, "BTN-0595", "records of another type");
    assert_eq!(bind.serial().expect("a serial number"), 1);
}

#[tokio::test]
async fn wrong_key_or_zone_fails_and_changes_nothing() {
    let bind = start_bind(&[OLD_RECORD]);
    let key = |name: &str, secret: &str| json!({ "key": { "name": name, "secret": secret } });
    for (changes, code, expected) in [
        (key(KEY_NAME, "d3Jvbmc="), "BTN-0593", "BADSIG"),
        (key("unknown", KEY_SECRET), "BTN-0593", "BADKEY"),
        (key(KEY_NAME, "not base64"), "BTN-0593", "not Base64"),
        (key(READ_ONLY_KEY_NAME, KEY_SECRET), "BTN-0596", "rejected the update"),
        (json!({ "zone": "test" }), "BTN-0596", "not the primary server of a zone \"test\""),
        (json!({ "zone": "other.test", "name": "db.other.test" }), "BTN-0596", "no authoritative answer"),
    ] {
        let report = perform(&bind, changes).await;
        assert_failed(&report, code, expected);
        assert!(!format!("{report:?}").contains(KEY_SECRET), "{report:?}");
    }
    assert_eq!(dig(&bind, "A"), ["300 A 192.0.2.1"]);
}

/// Starts a proxy in front of BIND, and returns its port. `forward` gets each request and a function that sends it to
/// BIND, and returns the response for the client.
fn start_proxy(
    bind: &BindTestServer,
    forward: impl Fn(&[u8], &dyn Fn() -> io::Result<Vec<u8>>) -> io::Result<Vec<u8>> + Send + 'static,
) -> u16 {
    fn receive(mut stream: &TcpStream) -> io::Result<Vec<u8>> {
        let mut length = [0; 2];
        stream.read_exact(&mut length)?;
        let mut message = vec![0; usize::from(u16::from_be_bytes(length))];
        stream.read_exact(&mut message)?;
        Ok(message)
    }
    fn send(mut stream: &TcpStream, message: &[u8]) -> io::Result<()> {
        stream.write_all(&[&u16::try_from(message.len()).expect("a short message").to_be_bytes(), message].concat())
    }
    let (listener, bind_port) = (TcpListener::bind((ADDRESS, 0)).expect("a port"), bind.port);
    let port = listener.local_addr().expect("an address").port();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let relay = || {
                let request = receive(&client)?;
                let ask_bind = || {
                    let server = TcpStream::connect((ADDRESS, bind_port))?;
                    send(&server, &request).and_then(|()| receive(&server))
                };
                send(&client, &forward(&request, &ask_bind)?)
            };
            while relay().is_ok() {}
        }
    });
    port
}

/// Whether the opcode in a message's header is UPDATE.
fn is_update(message: &[u8]) -> bool {
    (message[2] >> 3) & 0xf == 5
}

/// Changes the last byte of the MAC. Six bytes of the TSIG record follow it.
fn damage_signature(mut response: Vec<u8>) -> Vec<u8> {
    let position = response.len() - 7;
    response[position] ^= 1;
    response
}

#[tokio::test]
async fn answer_with_bad_signature_is_not_trusted() {
    let bind = start_bind(&[OLD_RECORD]);
    let port = start_proxy(&bind, |_, ask_bind| ask_bind().map(damage_signature));
    // The answer would show that the record is already in place.
    let report = perform(&bind, json!({ "port": port, "values": ["192.0.2.1"] })).await;
    assert_failed(&report, "BTN-0594", "no valid signature");
}

#[tokio::test]
async fn update_without_valid_response_is_verified_by_a_query() {
    let bind = start_bind(&[OLD_RECORD]);
    let port = start_proxy(&bind, |request, ask_bind| match is_update(request) {
        true => Err(io::Error::other("the connection breaks before BIND gets the update")),
        false => ask_bind(),
    });
    assert_failed(&perform(&bind, json!({ "port": port })).await, "BTN-0592", "no response");
    assert_eq!(dig(&bind, "A"), ["300 A 192.0.2.1"]);

    let port = start_proxy(&bind, |request, ask_bind| match is_update(request) {
        true => ask_bind().map(damage_signature),
        false => ask_bind(),
    });
    let report = perform(&bind, json!({ "port": port })).await;
    assert_eq!((report.outcome, &report.data["previous"]), (TaskOutcome::Changed, &json!(["192.0.2.1"])));
    assert_eq!(dig(&bind, "A"), ["300 A 192.0.2.2"]);
}

#[tokio::test]
async fn record_added_between_query_and_update_is_kept() {
    for (records, expected) in
        [(&[][..], &["300 A 192.0.2.99"][..]), (&[OLD_RECORD], &["300 A 192.0.2.1", "300 A 192.0.2.99"])]
    {
        let bind = Arc::new(start_bind(records));
        // The proxy's thread never ends, so it must not keep the server alive.
        let other_owner = Arc::downgrade(&bind);
        let port = start_proxy(&bind, move |request, ask_bind| {
            if let Some(bind) = other_owner.upgrade().filter(|_| is_update(request)) {
                bind.update(&format!("add {NAME} 300 A 192.0.2.99")).expect("the other owner's update");
            }
            ask_bind()
        });
        assert_failed(&perform(&bind, json!({ "port": port })).await, "BTN-0597", "differ from those just read");
        assert_eq!(dig(&bind, "A"), expected);
    }
}
