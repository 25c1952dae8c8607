//! Tests that the coordinator refuses callers with a certificate of the wrong kind or host.

use baton_platform::identity::OperatorRole;
use baton_proto::v1::{
    self as pb, agent_sessions_client::AgentSessionsClient, from_agent::Message as Up,
    raft_peer_client::RaftPeerClient, to_agent::Message as Down,
};
use baton_system_tests::{
    TestInstallation,
    calls::{channel, format_error, operator, plan_request},
};
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tonic::Code;

pub async fn assert_services_reject_wrong_kind(world: &TestInstallation) {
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

/// A client with the certificate of the stopped agent db1 claims that the run's task on app1 has finished.
pub async fn assert_report_for_other_host_is_rejected(world: &TestInstallation, run: &str) {
    let leader = world.cluster.leader().expect("a leader");
    let identity = world.cluster.agent_identity("db1");
    let mut client = AgentSessionsClient::new(channel(&world.cluster, leader, &identity));
    let (up, messages) = tokio::sync::mpsc::channel(4);
    let send = |message| up.try_send(pb::FromAgent { message: Some(message) }).expect("there is room");
    send(Up::Hello(pb::Hello { version: "0".into(), boot: "1".into(), cluster: String::new() }));
    let mut down = client.session(ReceiverStream::new(messages)).await.expect("the session is accepted").into_inner();
    let welcome = down.next().await.expect("a message").expect("a message");
    assert!(matches!(welcome.message, Some(Down::Welcome(_))), "{welcome:?}");
    let task = pb::TaskId { run: run.to_owned(), step: "1".into(), host: "app1".into(), attempt: 1 };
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
    let view = world.show(run);
    assert_eq!(view["steps"][0]["tasks"][0]["state"], "running", "{view}");
}
