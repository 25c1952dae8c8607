//! A second agent with a host's certificate, at another address.

use std::{net::SocketAddr, sync::Arc};

use baton_platform::{
    dial::TcpDialer,
    tls::{ConnectOptions, MtlsConnector, ReloadableTlsIdentity},
};
use baton_proto::v1::{self as pb, agent_sessions_client::AgentSessionsClient, from_agent::Message as Up};
use baton_system_tests::{TestInstallation, calls::format_error, eventually, procedure::define};
use tokio::net::{TcpListener, TcpSocket};

const CLONE: &str = "127.0.0.9";

/// Returns an address whose connections reach `coordinator` from the clone's address.
async fn start_relay(coordinator: SocketAddr) -> SocketAddr {
    // The coordinator's certificate is valid only for its own IP address.
    let listener = TcpListener::bind((coordinator.ip(), 0)).await.expect("a port");
    let address = listener.local_addr().expect("its address");
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.bind(SocketAddr::new(CLONE.parse().expect("an address"), 0)).expect("a loopback address");
            let mut server = socket.connect(coordinator).await.expect("the coordinator listens");
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    address
}

#[test]
fn clone_is_refused_and_named_in_a_warning() {
    let mut world = TestInstallation::start(&["db1"]);
    define(&world, &[("move", "runbook: move\nsteps:\n  - role.transfer: {}\n")]);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let identity = ReloadableTlsIdentity::load(world.cluster.agent_identity("db1")).expect("an identity");
    let connector = MtlsConnector::new(Arc::new(TcpDialer), identity, ConnectOptions::default());
    let leader = world.cluster.coordinator_address(world.cluster.leader().expect("a leader"));
    let relay = runtime.block_on(start_relay(leader));

    let expect_refusal = || {
        let hello = Up::Hello(pb::Hello { version: "0".into(), boot: "clone".into(), cluster: String::new() });
        let messages = tokio_stream::iter([pb::FromAgent { message: Some(hello) }]);
        let session = runtime
            .block_on(async { AgentSessionsClient::new(connector.channel(&relay.into())).session(messages).await });
        let refusal = format_error(&session.map(drop).expect_err("the clone has got the host's session"));
        assert!(refusal.starts_with("BTN-0155"), "{refusal}");
        refusal
    };
    let wait_for_alert = |world: &TestInstallation| {
        let alert = eventually("an alert about the clone", || {
            expect_refusal();
            let status = world.json(&["status"]);
            let mut alerts = status["matters"].as_array().into_iter().flatten();
            alerts.find(|alert| alert["key"] == "shop/duplicate/db1").cloned().ok_or_else(|| status.to_string())
        });
        assert_eq!(alert["grade"], "warning");
        assert!(alert["says"].as_str().is_some_and(|says| says.contains(CLONE)), "{alert}");
    };
    wait_for_alert(&world);

    world.cluster.kill_agent("db1");
    eventually("a refusal while the host has no session", || {
        let refusal = expect_refusal();
        if refusal.contains("it was running while") { Ok(()) } else { Err(refusal) }
    });
    wait_for_alert(&world);

    world.cluster.start_agent(&world.registry, "db1").expect("the real agent starts");
    world.wait_for_agents(&["db1"]);
}
