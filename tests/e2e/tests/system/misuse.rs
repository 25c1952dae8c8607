//! Tests that the coordinator refuses unauthorized callers: those with no certificate, or with a certificate of the
//! wrong kind, role or host.

use std::sync::Arc;

use baton_platform::identity::OperatorRole;
use baton_proto::v1::{
    self as pb, agent_sessions_client::AgentSessionsClient, from_agent::Message as Up, operator_client::OperatorClient,
    raft_peer_client::RaftPeerClient, to_agent::Message as Down,
};
use baton_system_tests::{
    TestInstallation,
    calls::{channel, format_error, operator, plan_request},
    procedure::{HOSTS, define, gate},
};
use rustls::pki_types::{CertificateDer, ServerName, pem::PemObject as _};
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tonic::Code;

fn work() -> String {
    format!("runbook: work\nsteps:\n  - {}", gate("app", "work"))
}

#[test]
fn client_without_valid_certificate_is_rejected() {
    let world = TestInstallation::start(&[]);
    let ca = world.cluster.operator("operator", OperatorRole::Admin).expect("an identity").join("ca.pem");
    let mut roots = rustls::RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(&ca).expect("a file") {
        roots.add(certificate.expect("a certificate")).expect("a root");
    }
    let config = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let address = world.cluster.coordinator_address(0);
    let name = ServerName::IpAddress(address.ip().into());
    let mut session = rustls::ClientConnection::new(Arc::new(config), name).expect("a client");
    let mut socket = std::net::TcpStream::connect(address).expect("it listens");
    socket.set_read_timeout(Some(baton_system_tests::WAIT_TIMEOUT)).expect("a timeout");
    let mut stream = rustls::Stream::new(&mut session, &mut socket);
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let error = std::io::Write::write_all(&mut stream, preface)
        .and_then(|()| std::io::Read::read(&mut stream, &mut [0; 64]))
        .expect_err("the TLS handshake is rejected");
    assert!(error.to_string().contains("CertificateRequired"), "{error}");

    // The CLI reports an incomplete identity directory before it connects to a coordinator.
    let directory = world.root().join("half-an-identity");
    std::fs::create_dir(&directory).expect("create the directory");
    std::fs::copy(&ca, directory.join("ca.pem")).expect("copied");
    world.baton_with(&directory, &["status"]).assert_error(2, "BTN-", &["cert.pem"]);
    // A certificate issued by another Baton installation must be rejected.
    let other = TestInstallation::start(&[]);
    let foreign_identity = other.cluster.operator("operator", OperatorRole::Admin).expect("an identity");
    let output = world.baton_with(&foreign_identity, &["--timeout", "3s", "status"]);
    assert_eq!(output.code, 6, "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_services_reject_certificates_of_the_wrong_kind() {
    let world = TestInstallation::start(&HOSTS);
    define(&world, &[("work", &work())]);
    let agent = world.cluster.agent_identity("app1");
    let admin = world.cluster.operator("operator", OperatorRole::Admin).expect("an identity");
    let coordinator = world.cluster.coordinator_directory(1).join("identity");

    // The operator gRPC services must reject agent and coordinator certificates.
    for identity in [&agent, &coordinator] {
        let mut client = operator(&world.cluster, identity);
        let request = pb::GetRequest { kind: "status".to_owned(), ..pb::GetRequest::default() };
        let refused = client.get(request).await.expect_err("refused");
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
        let expected = format_error(&refused);
        assert!(expected.starts_with("BTN-0302") && expected.contains("requires an operator"), "{expected}");
        let start = pb::StartRequest { plan: Some(plan_request("work", "")), ..pb::StartRequest::default() };
        assert_eq!(client.start(start).await.expect_err("refused").code(), Code::PermissionDenied);
    }
    world.baton_with(&agent, &["status"]).assert_refused("BTN-0302", &["baton://agent/app1", "baton ca"]);

    // The agent gRPC service must reject certificates that are not an agent's.
    let hello = || {
        let message = Up::Hello(pb::Hello { version: "0".into(), boot: "1".into(), cluster: String::new() });
        tokio_stream::iter([pb::FromAgent { message: Some(message) }])
    };
    for identity in [&admin, &coordinator] {
        let refused = AgentSessionsClient::new(channel(&world.cluster, 0, identity)).session(hello()).await;
        let refused = refused.expect_err("refused");
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
        assert!(
            format_error(&refused).starts_with("BTN-0302") && format_error(&refused).contains("requires an agent"),
            "{refused:?}"
        );
    }

    // The coordinator gRPC service must reject operator and agent certificates.
    for identity in [&admin, &agent] {
        let request = pb::RaftRequest::default();
        let refused =
            RaftPeerClient::new(channel(&world.cluster, 0, identity)).vote(request).await.expect_err("refused");
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
        let mut peers = pb::coordinators_client::CoordinatorsClient::new(channel(&world.cluster, 0, identity));
        let refused = peers.reached(pb::ReachedRequest::default()).await.expect_err("refused");
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
        let refused = peers.greet(pb::Greeting::default()).await.expect_err("refused");
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
    }
    let term = world.json(&["cluster", "members"])["term"].clone();
    assert!(term.as_u64().is_some_and(|term| term > 0), "{term}");
}

#[test]
fn viewer_plan_masks_password_written_in_runbook() {
    let world = TestInstallation::start(&HOSTS);
    let work = "runbook: work\nsteps:\n  - { on: app, exec.run: { argv: [/bin/true, --password, hunter2] } }\n";
    define(&world, &[("work", work)]);
    let plan = |name, role| world.baton_as(name, role, &["plan", "shop", "work", "-o", "json"]).stdout;
    let masked = plan("vera", OperatorRole::Viewer);
    assert!(masked.contains("[hidden]") && !masked.contains("hunter2"), "{masked}");
    assert!(plan("adam", OperatorRole::Admin).contains("hunter2"));
}

#[test]
fn certificate_role_limits_permitted_commands() {
    let world = TestInstallation::start(&HOSTS);
    define(&world, &[("work", &work())]);
    let group = world.path("shop.yaml").display().to_string();
    let start = ["run", "shop", "work", "--yes", "--detach"];
    for command in [&["status"][..], &["hosts"], &["runs"], &["plan", "shop", "work"]] {
        let output = world.baton_as("vera", OperatorRole::Viewer, command);
        assert_eq!(output.code, 0, "{output:?}");
    }
    let planned = |name: &str, role: OperatorRole| -> serde_json::Value {
        let output = world.baton_as(name, role, &["plan", "shop", "work", "-o", "json"]);
        serde_json::from_str(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
    };
    let actual = planned("vera", OperatorRole::Viewer);
    assert_eq!(actual["observations"], serde_json::json!([]), "hosts must not be queried for a viewer: {actual}");
    assert!(actual["warnings"].to_string().contains("that requires the operator role"), "{actual}");
    let actual = planned("otto", OperatorRole::Operator);
    assert!(actual["observations"].as_array().is_some_and(|all| !all.is_empty()), "{actual}");
    let expected = ["vera has the role viewer", "requires operator", "--role"];
    world.baton_as("vera", OperatorRole::Viewer, &start).assert_refused("BTN-0305", &expected);
    world.baton_as("vera", OperatorRole::Viewer, &["abort", "shop-1", "-r", "x"]).assert_refused("BTN-0305", &expected);
    let expected = ["otto has the role operator", "requires admin"];
    world.baton_as("otto", OperatorRole::Operator, &["apply", &group]).assert_refused("BTN-0305", &expected);
    world.baton_as("otto", OperatorRole::Operator, &["cluster", "transfer"]).assert_refused("BTN-0305", &expected);
    world
        .baton_as("otto", OperatorRole::Operator, &["lost", "shop", "b", "-r", "x"])
        .assert_refused("BTN-0305", &expected);
    assert_eq!(world.json(&["runs"]), serde_json::json!([]), "nothing was started");
    assert_eq!(world.effects("work"), 0);
    let output = world.baton_as("otto", OperatorRole::Operator, &start);
    assert_eq!(output.code, 0, "{output:?}");
    world.wait_for_gate("work", 1);
    world.release("work");
    let view = world.wait_for_end("shop-1", "succeeded");
    assert_eq!(
        view["started"]["who"],
        serde_json::json!({"kind": "operator", "name": "otto"}),
        "the author is in the record"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_cannot_report_task_of_another_host() {
    let mut world = TestInstallation::start(&HOSTS);
    define(&world, &[("work", &work())]);
    let run = world.start_run(&["run", "shop", "work"]);
    world.wait_for_gate("work", 1);
    // A client with db1's certificate claims that app1's task has finished.
    world.cluster.kill_agent("db1");
    let leader = world.cluster.leader().expect("a leader");
    let identity = world.cluster.agent_identity("db1");
    let mut client = AgentSessionsClient::new(channel(&world.cluster, leader, &identity));
    let (up, messages) = tokio::sync::mpsc::channel(4);
    let send = |message| up.try_send(pb::FromAgent { message: Some(message) }).expect("there is room");
    send(Up::Hello(pb::Hello { version: "0".into(), boot: "1".into(), cluster: String::new() }));
    let mut down = client.session(ReceiverStream::new(messages)).await.expect("the session is accepted").into_inner();
    let welcome = down.next().await.expect("a message").expect("a message");
    assert!(matches!(welcome.message, Some(Down::Welcome(_))), "{welcome:?}");
    let task = pb::TaskId { run: run.clone(), step: "1".into(), host: "app1".into(), attempt: 1 };
    let report = serde_json::json!({ "outcome": "changed", "summary": "forged", "started": 1, "ended": 2 });
    let fence = pb::Fence { generation: 1, term: 1, index: 1 };
    let finished =
        pb::Finished { task: Some(task), fence: Some(fence), report: report.to_string().into_bytes().into() };
    send(Up::Finished(finished));
    let ended = loop {
        match down.next().await.expect("the stream ends with an error status") {
            Ok(_) => {}
            Err(status) => break status,
        }
    };
    assert_eq!(ended.code(), Code::PermissionDenied, "{ended:?}");
    let expected = format_error(&ended);
    assert!(expected.starts_with("BTN-0144") && expected.contains("db1") && expected.contains("app1"), "{expected}");
    let view = world.show(&run);
    assert_eq!(view["steps"][0]["tasks"][0]["state"], "running", "{view}");
    world.release("work");
    world.wait_for_end(&run, "succeeded");
    assert_eq!(world.effects("work"), 1);
    // Compile-time check that `operator` returns an `OperatorClient`, the same client type that real operators use.
    let _: OperatorClient<_> =
        operator(&world.cluster, &world.cluster.operator("operator", OperatorRole::Admin).expect("it"));
}

#[test]
fn task_violating_agent_policy_is_refused_and_halts_run() {
    let world = TestInstallation::start(&HOSTS);
    let programs = "runbook: programs\nsteps:\n  - on: app\n    exec.run: { argv: [/bin/echo, hello] }\n";
    let paths = "runbook: paths\nsteps:\n  - on: app\n    file.line: { path: /etc/hosts, line: '127.9.9.9 mine' }\n";
    define(&world, &[("programs", programs), ("paths", paths)]);
    let hosts = std::fs::read("/etc/hosts").expect("a file");
    for (runbook, code, actual, run) in
        [("programs", "BTN-0403", "/bin/echo", "shop-1"), ("paths", "BTN-0402", "/etc/hosts", "shop-2")]
    {
        let plan = world.json(&["plan", "shop", runbook]);
        assert_eq!(plan["observations"][0]["fault"]["code"], code, "the plan must predict the refusal: {plan}");
        let output = world.baton(&["run", "shop", runbook, "--yes"]);
        assert_eq!(output.code, 3, "{output:?}");
        let view = world.show(run);
        let task = &view["steps"][0]["tasks"][0];
        assert_eq!((&task["state"], &task["fault"]["code"]), (&"refused".into(), &code.into()), "{view}");
        let fault = task["fault"].to_string();
        assert!(fault.contains(actual) && fault.contains("policy.toml"), "{fault}");
        assert_eq!(world.baton(&["abort", run, "--reason", "a test"]).code, 0);
        world.wait_for_end(run, "aborted");
    }
    assert_eq!(std::fs::read("/etc/hosts").expect("a file"), hosts);
}
