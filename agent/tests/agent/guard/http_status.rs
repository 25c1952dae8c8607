//! Tests the load balancer endpoints: a host is reported as primary only while that is certain.

use baton_action_kit::ports::reserve_port;
use baton_model::assignment::HostRole;
use baton_proto::v1 as pb;
use baton_test_kit::poll::until;

use super::{PROBE_INTERVAL, start_primary};
use crate::{
    daemon::{DummyDaemon, assignment, lease},
    support::world::AgentTestEnv,
};

/// Sends a GET request, as a load balancer would. Returns the status code and body.
fn http_get(port: u16, path: &str) -> (u16, String) {
    use std::io::{Read as _, Write as _};
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).expect("the agent accepts the connection");
    write!(stream, "GET {path} HTTP/1.1\r\nHost: agent\r\nConnection: close\r\n\r\n").expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("the response is read");
    let (head, body) = response.split_once("\r\n\r\n").expect("a head and a body");
    let status = head.split(' ').nth(1).expect("a status").parse().expect("a number");
    (status, body.to_owned())
}

#[tokio::test]
async fn primary_endpoint_returns_200_only_while_lease_is_valid() {
    let mut env = AgentTestEnv::new();
    let port = reserve_port();
    env.configuration = format!("[http]\nlisten = \"127.0.0.1:{port}\"\nmetrics = true\n");
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (coordinator, mut peer) = start_primary(&mut env, &daemon, 3_000).await;
    let group = assignment(HostRole::Primary, 10, lease(3_000), Vec::new()).group;
    let primary_path = format!("/groups/{group}/primary");
    let (status, body) = http_get(port, &primary_path);
    assert_eq!(status, 200, "{body}");
    assert!(body.contains("\"lease_left_ms\""), "{body}");
    assert_eq!(http_get(port, &format!("/groups/{group}/standby")).0, 503);
    assert_eq!(http_get(port, "/groups/nobody/primary").0, 404);
    assert_eq!(http_get(port, &format!("{primary_path}/another-host")).0, 404, "an agent speaks for its own host");
    assert_eq!(http_get(port, "/health").0, 200);
    let (_, metrics) = http_get(port, "/metrics");
    let has_metric = |beginning: &str| metrics.lines().any(|line| line.starts_with(beginning));
    let left = format!("baton_agent_lease_left_seconds{{group=\"{group}\"}} ");
    assert!(has_metric("baton_agent_coordinators 1") && has_metric(&left), "{metrics}");
    peer.assign_and_wait(assignment(HostRole::Standby, 11, lease(3_000), vec![daemon.watched(PROBE_INTERVAL)])).await;
    assert_eq!(http_get(port, &primary_path).0, 503);
    assert_eq!(http_get(port, &format!("/groups/{group}/standby")).0, 200);
    // Make the host primary again in a new epoch, then let its lease expire. The HTTP endpoint must stop reporting the
    // host as primary, even though no coordinator has told it to.
    let mut again = assignment(HostRole::Primary, 12, lease(3_000), vec![daemon.watched(PROBE_INTERVAL)]);
    again.epoch.0 += 1;
    peer.renew(1, std::slice::from_ref(&again));
    peer.assign_and_wait(again).await;
    peer.until("the lease", async |peer| peer.lease_reports.iter().any(|t| t.index == 12 && t.lease_left.0 > 0)).await;
    assert_eq!(http_get(port, &primary_path).0, 200);
    drop(peer);
    drop(coordinator);
    until("503", || http_get(port, &primary_path).0 == 503).await;
    let (_, body) = http_get(port, &primary_path);
    assert!(body.contains("the lease has expired"), "{body}");
}

#[tokio::test]
async fn primary_endpoint_needs_coordinator_confirmation_if_group_has_no_lease() {
    let mut env = AgentTestEnv::new();
    let port = reserve_port();
    env.configuration = format!("[http]\nlisten = \"127.0.0.1:{port}\"\n");
    let (coordinator, mut peer) = env.connect().await;
    let primary = assignment(HostRole::Primary, 10, None, Vec::new());
    let primary_path = format!("/groups/{}/primary", primary.group);
    // The coordinator responds to heartbeats, but does not confirm this host's role in any group.
    peer.confirmation = Some(pb::Confirmation::default());
    peer.assign((1, 10), std::slice::from_ref(&primary)).await;
    peer.assigned(10).await;
    assert_eq!(http_get(port, &primary_path).0, 503);
    peer.confirmation =
        Some(pb::Confirmation { groups: vec![primary.group.to_string()], majority_ago_ms: 0, voters: None });
    peer.until("200", async |_| http_get(port, &primary_path).0 == 200).await;
    // Restart the agent and leave its heartbeats unanswered. It must not report itself as primary, because the role may
    // have moved while it was down.
    env.kill();
    env.start(&[&coordinator]);
    until("it listens", || std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()).await;
    let (status, body) = http_get(port, &primary_path);
    assert_eq!(status, 503, "{body}");
    assert!(body.contains("no coordinator has confirmed the role since this agent started"), "{body}");
    assert_eq!(
        http_get(port, &format!("/groups/{}/standby", primary.group)).0,
        503,
        "the standby role is unconfirmed too"
    );
}
