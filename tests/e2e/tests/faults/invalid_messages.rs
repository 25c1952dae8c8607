//! Tests an authenticated agent that sends invalid input: undecodable bytes, oversized or meaningless messages, and
//! extreme numbers. The coordinator must close only that agent's session, and report the reason in its log and to the
//! agent.

use std::{path::PathBuf, time::Duration};

use baton_platform::{
    dial::TcpDialer,
    identity::OperatorRole,
    tls::{ConnectOptions, MtlsConnector, ReloadableTlsIdentity},
};
use baton_proto::v1::{self as pb, agent_sessions_client::AgentSessionsClient, from_agent::Message as Up};
use baton_system_tests::{
    TestInstallation, WAIT_TIMEOUT,
    calls::{channel, format_error, operator},
    fault_target::ProcessUnderTest,
};
use bytes::{Buf as _, BufMut as _, Bytes};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Request, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    transport::Channel,
};

use super::{assert_recovered, misuse, start_gated_run, unauthenticated};

/// Longer than any message that a coordinator accepts.
const TOO_LONG: usize = 17 * 1024 * 1024;
/// A JSON nesting depth that is just within the parser's limit. If such a value were wrapped in a Raft log entry, the
/// entry could exceed the limit.
const MAX_JSON_DEPTH: usize = 120;

/// A codec that passes session messages through as raw bytes, valid or not.
#[derive(Clone, Copy, Default)]
struct RawBytesCodec;

impl Codec for RawBytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }
    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for RawBytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(item);
        Ok(())
    }
}

impl Decoder for RawBytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

/// Opens a session and sends these bytes. Returns the status with which the coordinator closes it.
async fn raw_session(channel: Channel, messages: Vec<Bytes>) -> Status {
    let mut client = Grpc::new(channel).max_encoding_message_size(2 * TOO_LONG);
    client.ready().await.expect("connected");
    let path = http::uri::PathAndQuery::from_static("/baton.v1.AgentSessions/Session");
    let (up, stream) = tokio::sync::mpsc::channel(messages.len().max(1));
    for message in messages {
        up.try_send(message).expect("there is room");
    }
    let opened = client.streaming(Request::new(ReceiverStream::new(stream)), path, RawBytesCodec).await;
    let mut down = match opened {
        Ok(down) => down.into_inner(),
        Err(status) => return status,
    };
    let ended = loop {
        match down.message().await {
            Ok(Some(_)) => {}
            Ok(None) => break Status::ok("the session closed without an error status"),
            Err(status) => break status,
        }
    };
    // Keep the client's request stream open until the session has ended. This proves that the coordinator closed the
    // session, and not the client.
    drop(up);
    ended
}

fn message(message: Up) -> Bytes {
    use prost::Message as _;
    pb::FromAgent { message: Some(message) }.encode_to_vec().into()
}

fn hello() -> Bytes {
    message(Up::Hello(pb::Hello { version: "0".into(), boot: "1".into(), cluster: String::new() }))
}

fn task() -> Option<pb::TaskId> {
    Some(pb::TaskId { run: "shop-1".into(), step: "2".into(), host: "db1".into(), attempt: 1 })
}

fn finished(report: String) -> Up {
    let fence = Some(pb::Fence { generation: u64::MAX, term: u64::MAX, index: u64::MAX });
    Up::Finished(pb::Finished { task: task(), fence, report: report.into_bytes().into() })
}

/// Returns message sequences that must make the coordinator close the session. Each has a label and a substring of the
/// expected error.
fn rejected_messages() -> Vec<(&'static str, Vec<Bytes>, &'static str)> {
    let long = "x".repeat(TOO_LONG);
    vec![
        ("undecodable first message", vec![Bytes::from_static(&[0xff; 64])], "invalid"),
        ("undecodable message", vec![hello(), Bytes::from_static(b"GET / HTTP/1.1\r\n\r\n")], "invalid"),
        (
            "a message that is too long",
            vec![hello(), message(Up::Progress(pb::Progress { task: task(), note: long.clone(), percent: 1 }))],
            "limit",
        ),
        (
            "a report that is too long",
            vec![hello(), message(finished(format!("{{\"summary\": \"{long}\"}}")))],
            "limit",
        ),
        ("no Hello", vec![message(Up::Heartbeat(pb::Heartbeat::default()))], "Hello"),
        ("duplicate Hello", vec![hello(), hello()], "Hello"),
        ("report is not JSON", vec![hello(), message(finished("not JSON".into()))], "Finished"),
        ("report has the wrong JSON type", vec![hello(), message(finished("[1, 2]".into()))], "Finished"),
        ("no task", vec![hello(), message(Up::Accepted(pb::Accepted { task: None }))], "Accepted"),
        (
            "invalid tenures",
            vec![hello(), message(Up::Heartbeat(pb::Heartbeat { tenures: "x".into(), ..Default::default() }))],
            "enures",
        ),
        ("invalid probe results", vec![hello(), message(Up::Probed(pb::Probed { seen: "{".into() }))], "robed"),
        ("invalid interventions", vec![hello(), message(Up::Deeds(pb::Deeds { deeds: "[{}]".into() }))], "eeds"),
    ]
}

/// Messages that do not end the session, and must have no effect.
fn ignored_messages() -> Vec<(&'static str, Up)> {
    let nested = format!("{}1{}", "[".repeat(MAX_JSON_DEPTH), "]".repeat(MAX_JSON_DEPTH));
    let report = |data: &str| {
        finished(format!(
            r#"{{"outcome":"changed","summary":"forged","data":{data},"started":0,"ended":18446744073709551615}}"#
        ))
    };
    vec![
        ("maximally nested data", report(&nested)),
        ("report for an unknown task", report("null")),
        (
            "acknowledgement of an unannounced leader term",
            Up::Acknowledged(pb::Acknowledged {
                request: u64::MAX,
                generation: u64::MAX,
                term: u64::MAX,
                index: u64::MAX,
                open_tasks: Vec::new(),
            }),
        ),
        (
            "heartbeat with maximum values",
            Up::Heartbeat(pb::Heartbeat {
                sequence: u64::MAX,
                sent_monotonic_ms: u64::MAX,
                tenures: Bytes::new(),
                certificate_ends_unix_s: u64::MAX,
                ..Default::default()
            }),
        ),
        (
            "oversized progress note",
            Up::Progress(pb::Progress { task: task(), note: "ä".repeat(1 << 20), percent: u32::MAX }),
        ),
        (
            "unsolicited response",
            Up::Observed(pb::Observed {
                request: u64::MAX,
                fault: r#"{"code":"BTN-0001","message":"forged","remedy":""}"#.into(),
                ..Default::default()
            }),
        ),
        ("unsolicited file part", Up::FilePart(pb::FilePart { request: u64::MAX, last: true, ..Default::default() })),
    ]
}

struct InvalidAgentMessageFixture {
    world: TestInstallation,
    run: String,
    identity: PathBuf,
}

/// Starts a run that does not need `db1`, and stops that agent so that the test can use its certificate.
fn set_up() -> InvalidAgentMessageFixture {
    unauthenticated::raise_open_files();
    let (mut world, run) = start_gated_run();
    world.cluster.kill_agent("db1");
    let identity = world.cluster.agent_identity("db1");
    InvalidAgentMessageFixture { world, run, identity }
}

/// Checks that no process has exited, and the host's real agent can reconnect.
fn assert_unaffected(InvalidAgentMessageFixture { mut world, .. }: InvalidAgentMessageFixture) {
    for number in 0..world.cluster.coordinator_count() {
        let log = ProcessUnderTest::Coordinator(number).log(&world);
        assert!(!log.contains("panicked"), "{log}");
    }
    ProcessUnderTest::Agent("db1").start(&mut world);
    assert_recovered(&mut world);
}

#[tokio::test(flavor = "multi_thread")]
async fn misbehaving_clients_are_rejected_while_run_continues() {
    let fixture = tokio::task::block_in_place(set_up);
    misuse::assert_services_reject_wrong_kind(&fixture.world).await;
    misuse::assert_report_for_other_host_is_rejected(&fixture.world, &fixture.run).await;
    assert_invalid_requests_are_rejected(&fixture).await;
    assert_invalid_messages_close_session(&fixture).await;
    // This is the last forged session, because the coordinator remembers the extreme values of its heartbeat.
    assert_unsolicited_messages_are_ignored(&fixture).await;

    tokio::task::block_in_place(|| {
        unauthenticated::assert_clients_are_rejected_while_run_continues(&fixture.world, &fixture.run);
        assert_unaffected(fixture);
    });
}

async fn assert_invalid_messages_close_session(fixture: &InvalidAgentMessageFixture) {
    let (world, leader) = (&fixture.world, fixture.world.cluster.leader().expect("a leader"));
    let target = ProcessUnderTest::Coordinator(leader);
    for (label, messages, expected) in rejected_messages() {
        let log = target.log(world).len();
        let session = raw_session(channel(&world.cluster, leader, &fixture.identity), messages);
        let ended = tokio::time::timeout(WAIT_TIMEOUT, session)
            .await
            .unwrap_or_else(|_| panic!("{label}: the session was not closed"));
        let message = format_error(&ended);
        assert!(message.contains("BTN-0153") && message.contains(expected), "{label}: {message}");
        tokio::task::block_in_place(|| target.wait_for_log_line(world, log, &["BTN-0153", "db1", expected]));
    }
}

async fn assert_unsolicited_messages_are_ignored(fixture: &InvalidAgentMessageFixture) {
    let (world, leader) = (&fixture.world, fixture.world.cluster.leader().expect("a leader"));
    let mut client = AgentSessionsClient::new(channel(&world.cluster, leader, &fixture.identity))
        .max_encoding_message_size(2 * TOO_LONG);
    let (up, stream) = tokio::sync::mpsc::channel(64);
    let send = async |message| up.send(pb::FromAgent { message: Some(message) }).await.expect("the session is open");
    send(Up::Hello(pb::Hello { version: "0".into(), boot: "1".into(), cluster: String::new() })).await;
    let mut down = client.session(ReceiverStream::new(stream)).await.expect("the session is accepted").into_inner();
    for (_, message) in ignored_messages() {
        send(message).await;
    }
    // When this heartbeat is answered, all earlier messages were processed.
    send(Up::Heartbeat(pb::Heartbeat { sequence: 77, ..Default::default() })).await;
    let answered = async {
        loop {
            match down.message().await {
                Ok(Some(pb::ToAgent { message: Some(pb::to_agent::Message::HeartbeatReply(reply)) }))
                    if reply.sequence == 77 =>
                {
                    break;
                }
                Ok(Some(_)) => {}
                other => panic!("the session closed unexpectedly: {other:?}"),
            }
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, answered).await.expect("the heartbeat is answered");
    let view = world.show(&fixture.run);
    assert!(!view.to_string().contains("forged"), "{view}");
    // Close the session. The caller checks that every coordinator is still running. This proves that no unreadable
    // entry was written to the Raft log, because a coordinator would exit on reading one.
    drop((up, down));
}

async fn assert_invalid_requests_are_rejected(fixture: &InvalidAgentMessageFixture) {
    let (world, leader) = (&fixture.world, fixture.world.cluster.leader().expect("a leader"));
    let tls = ReloadableTlsIdentity::load(&fixture.identity).expect("an identity");
    let connector = MtlsConnector::new(std::sync::Arc::new(TcpDialer), tls, ConnectOptions::default());
    let address = world.cluster.coordinator_address(leader).into();
    for bytes in [b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(), vec![0; 4096], vec![0xff; 100_000]] {
        let mut stream = connector.connect(&address).await.expect("connected");
        // Ignore write errors, because the coordinator may close the connection before it has read all the bytes.
        let _ = stream.write_all(&bytes).await;
        let mut answer = Vec::new();
        let ended = tokio::time::timeout(Duration::from_secs(30), stream.read_to_end(&mut answer)).await;
        assert!(ended.is_ok(), "the coordinator closes the connection");
    }
    // Send an apply request with a file that exceeds the message size limit.
    let identity = world.cluster.operator("operator", OperatorRole::Admin).expect("an identity");
    let mut client = operator(&world.cluster, &identity).max_encoding_message_size(2 * TOO_LONG);
    let refused = client.apply(too_long()).await.expect_err("refused");
    let message = format_error(&refused);
    assert!(message.contains("limit") && message.contains("16777216"), "{message}");
    let status = world.json(&["status"]);
    assert_eq!(status["groups"].as_array().map(Vec::len), Some(1), "{status}");
    assert_eq!(json!(status["groups"][0]["revision"]), json!(1), "{status}");
}

fn too_long() -> pb::ApplyRequest {
    let text = format!("group: big\n# {}\n", "x".repeat(TOO_LONG));
    let file = pb::SourceFile { path: "big.yaml".into(), text };
    pb::ApplyRequest { files: vec![file], ..pb::ApplyRequest::default() }
}
