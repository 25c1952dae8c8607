//! Test cases for `net.virtual_ip` and its probe. Each runs in network namespaces of its own.

use std::time::Duration;

use baton_action_kit::ActionTestFixture;
use baton_agent::probe::{HealthProbe, ProbeResult};
use baton_model::{
    group::ComponentProbe,
    outcome::{TaskOutcome, TaskReport},
};
use baton_test_kit::poll::until;
use serde_json::{Value, json};

use super::{agent::CrashableAgent, case::ActionUndoMethod};

mod segment;

use segment::{HOST_MAC, NEIGHBOR_MAC, NetworkSegment};

rows! {
    virtual_ip_is_idempotent_and_survives_agent_crash("net.virtual_ip");
}

/// The virtual IP of each address family, without and with its prefix length.
const ADDRESSES: [(&str, &str); 2] = [("10.0.0.10", "10.0.0.10/24"), ("fd00::10", "fd00::10/64")];

async fn virtual_ip_is_idempotent_and_survives_agent_crash(action: &'static str) {
    let Some(segment) = NetworkSegment::create().await else { return };
    let undo = ActionUndoMethod::Action(action, json!({ "address": "10.0.0.10/24", "absent": true }));
    CrashableAgent::new().test_change(action, json!({ "address": "10.0.0.10/24" }), undo, &segment).await;
}

async fn perform(params: Value) -> TaskReport {
    let agent = CrashableAgent::new();
    agent.next_run();
    agent.perform("1", "net.virtual_ip", &params).await
}

async fn assert_outcome(params: Value, expected: TaskOutcome) {
    let report = perform(params).await;
    assert_eq!(report.outcome, expected, "{report:?}");
}

async fn assert_fails(params: Value, code: &str, text: &str) {
    let report = perform(params).await;
    assert!(
        report.fault.as_ref().is_some_and(|fault| fault.code == code && fault.message.contains(text)),
        "{report:?}"
    );
}

#[tokio::test]
async fn address_is_announced_even_if_already_assigned() {
    let Some(segment) = NetworkSegment::create().await else { return };
    for (ip, address) in ADDRESSES {
        for expected in [TaskOutcome::Changed, TaskOutcome::Unchanged] {
            segment.neighbor_ip(&format!("neighbor replace {ip} lladdr 02:00:00:00:00:99 nud stale dev eth0"));
            assert_outcome(json!({ "address": address }), expected).await;
            let is_updated = || segment.neighbor_ip(&format!("neighbor show {ip}")).contains(HOST_MAC);
            until("the neighbor has the new MAC address", is_updated).await;
        }
    }
}

#[tokio::test]
async fn address_of_another_machine_is_refused_with_its_mac() {
    let Some(segment) = NetworkSegment::create().await else { return };
    let before = segment.host_addresses();
    for address in ["10.0.0.12/24", "fd00::12/64"] {
        assert_fails(json!({ "address": address }), "BTN-0545", NEIGHBOR_MAC).await;
    }
    assert_eq!(segment.host_addresses(), before);
}

#[tokio::test]
async fn own_address_of_host_is_never_removed() {
    let Some(segment) = NetworkSegment::create().await else { return };
    for (_, address) in ADDRESSES {
        assert_outcome(json!({ "address": address }), TaskOutcome::Changed).await;
    }
    let before = segment.host_addresses();
    for address in ["10.0.0.11/24", "fd00::11/64"] {
        assert_fails(json!({ "address": address, "absent": true }), "BTN-0546", "own address").await;
    }
    assert_eq!(segment.host_addresses(), before);
}

#[tokio::test]
async fn manually_added_address_is_removed_with_any_prefix_length() {
    let Some(segment) = NetworkSegment::create().await else { return };
    let before = segment.host_addresses();
    for added in ["10.0.0.10/24", "10.0.0.10/32", "fd00::10/128"] {
        segment.host_ip(&format!("address add {added} dev eth0"));
    }
    for (_, address) in ADDRESSES {
        assert_outcome(json!({ "address": address, "absent": true }), TaskOutcome::Changed).await;
    }
    assert_eq!(segment.host_addresses(), before);
}

#[tokio::test]
async fn removing_first_address_of_subnet_keeps_the_others() {
    let Some(segment) = NetworkSegment::create().await else { return };
    segment.host_ip("-4 address flush dev eth0");
    std::fs::write("/proc/sys/net/ipv4/conf/all/promote_secondaries", "0").expect("set in this namespace");
    std::fs::write("/proc/sys/net/ipv4/conf/eth0/promote_secondaries", "0").expect("set in this namespace");
    for address in ["10.0.1.10/24", "10.0.1.20/24"] {
        assert_outcome(json!({ "address": address, "interface": "eth0" }), TaskOutcome::Changed).await;
    }
    assert_outcome(json!({ "address": "10.0.1.10/24", "absent": true }), TaskOutcome::Changed).await;
    assert_eq!(segment.host_addresses(), ["eth0 10.0.1.20/24", "eth0 fd00::11/64"]);
}

#[tokio::test]
async fn virtual_ip_is_not_the_source_of_outgoing_connections() {
    let Some(segment) = NetworkSegment::create().await else { return };
    for ((_, address), (neighbor, own)) in
        ADDRESSES.into_iter().zip([("10.0.0.12", "10.0.0.11"), ("fd00::12", "fd00::11")])
    {
        assert_outcome(json!({ "address": address }), TaskOutcome::Changed).await;
        let route = segment.host_ip(&format!("route get {neighbor}"));
        assert!(route.contains(&format!("src {own} ")), "{route}");
    }
}

#[tokio::test]
async fn unsuitable_interface_is_refused_with_the_reason() {
    let Some(segment) = NetworkSegment::create().await else { return };
    let refused = async |params: Value, text: &str| assert_fails(params, "BTN-0544", text).await;
    refused(json!({ "address": "10.0.1.10/24" }), "no interface of this host has an address in that subnet").await;
    refused(json!({ "address": "10.0.0.10/24", "interface": "eht0" }), "no interface \"eht0\"").await;
    refused(json!({ "address": "10.0.0.10/25" }), "differs from that of 10.0.0.11/24").await;
    segment.host_ip("link add eth1 type veth peer name eth2");
    segment.host_ip("address add 10.0.0.13/24 dev eth1");
    refused(json!({ "address": "10.0.0.10/24" }), "several interfaces").await;
    refused(json!({ "address": "10.0.0.10/24", "interface": "eth1" }), "eth1 is down").await;
    assert_outcome(json!({ "address": "10.0.0.10/24", "interface": "eth0" }), TaskOutcome::Changed).await;
    refused(json!({ "address": "10.0.0.10/24", "interface": "eth1" }), "already assigned to eth0").await;
}

#[tokio::test]
async fn virtual_ip_probe_is_healthy_while_host_has_address() {
    let Some(segment) = NetworkSegment::create().await else { return };
    let fixture = ActionTestFixture { policy: "virtual_ips = ['*']", ..ActionTestFixture::new() };
    let context = fixture.context("1", Duration::from_secs(60));
    for (_, address) in ADDRESSES {
        let probe = ComponentProbe::parse(json!({ "virtual_ip": { "address": address } })).expect("a probe");
        let mut probe = HealthProbe::new(&probe).expect("valid");
        assert!(matches!(probe.check(&context).await, ProbeResult::Stopped(_)));
        segment.host_ip(&format!("address add {address} dev eth0"));
        assert!(matches!(probe.check(&context).await, ProbeResult::Healthy(_)));
    }
}
