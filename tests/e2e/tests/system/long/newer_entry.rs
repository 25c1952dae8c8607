//! Tests a coordinator that reads a Raft log entry written by a newer Baton version. It must exit and say how to fix
//! the problem. It must never skip the entry, however often it is restarted.
//!
//! To simulate the newer version, the test runs a Raft node with one coordinator's identity and disk. That node writes
//! an entry that the current binary does not know.

use std::{sync::Arc, time::Duration};

use baton_log::{AppliedEntry, RaftApplication, RaftLog, RaftNode, RaftOptions, StorageOptions};
use baton_platform::{
    address::HostPort,
    dial::TcpDialer,
    identity::require_coordinator,
    listen::TcpConnectionListener,
    tls::{ConnectOptions, IncomingTlsConnections, MtlsConnector, ReloadableTlsIdentity, TlsAcceptOptions},
};
use baton_system_tests::{TestInstallation, WAIT_TIMEOUT, eventually, fault_target::ProcessUnderTest};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

/// A state machine that accepts every entry.
struct AcceptAllStateMachine;

impl RaftApplication for AcceptAllStateMachine {
    fn apply(&mut self, _: AppliedEntry<'_>) -> Result<Vec<u8>, String> {
        Ok(Vec::new())
    }
    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }
    fn restore(&mut self, _: &[u8]) -> Result<(), String> {
        Ok(())
    }
}

/// Starts a Raft node in place of the stopped coordinator `number`.
async fn start_newer_node(world: &TestInstallation, number: usize) -> RaftLog<AcceptAllStateMachine> {
    let directory = world.cluster.coordinator_directory(number);
    let tls = ReloadableTlsIdentity::load(directory.join("identity")).expect("an identity");
    let connector = MtlsConnector::new(Arc::new(TcpDialer), tls.clone(), ConnectOptions::default());
    let peers = move |_: u64, node: &RaftNode| {
        let address: HostPort = node.address.parse().map_err(|error| format!("{error}"))?;
        Ok(connector.channel(&address))
    };
    let options = RaftOptions::new(number as u64 + 1, format!("c{}", number + 1));
    let storage = StorageOptions::file(directory.join("data/log.redb"));
    let log =
        RaftLog::open(options, storage, AcceptAllStateMachine, peers).await.expect("open the coordinator's Raft log");
    let listener =
        TcpConnectionListener::bind(world.cluster.coordinator_address(number)).await.expect("its address is free");
    let accept = TlsAcceptOptions::default();
    let incoming = IncomingTlsConnections::start(listener, tls, accept.clone(), CancellationToken::new());
    let authorize =
        Arc::new(|request: &tonic::Request<()>| require_coordinator(request).map(drop).map_err(tonic::Status::from));
    let server = accept.server().add_service(log.raft_service(authorize));
    tokio::spawn(server.serve_with_incoming(incoming));
    log
}

fn entry(command: &Value) -> Vec<u8> {
    let author = json!({ "who": { "kind": "coordinator", "name": "c1" }, "when": 1, "why": "a newer version" });
    json!({ "version": 1, "body": { "author": author, "command": command } }).to_string().into_bytes()
}

/// Commits a log entry containing `command`, and checks that both real coordinators exit instead of skipping it.
fn assert_coordinators_exit_on_entry(command: &Value, expected: &[&str]) {
    let mut world = TestInstallation::start(&[]);
    let before = world.json(&["status"])["cluster"]["applied"].as_u64().expect("a number");
    let leader = world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
    let number = (leader + 1) % 3;
    let others = [leader, (leader + 2) % 3];
    world.cluster.kill_coordinator(number);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    let log = runtime.block_on(start_newer_node(&world, number));
    let name = format!("c{}", number + 1);
    eventually(&format!("{name} leads"), || {
        let output = world.baton(&["cluster", "transfer", "--to", &name]);
        if log.leadership().borrow().ready { Ok(()) } else { Err(output.stderr) }
    });
    let written = runtime.block_on(log.propose(entry(command), Duration::from_secs(20))).expect("committed");
    assert!(written.index > before);
    let entry_position = format!("entry {} of the log", written.index);
    let expected =
        [&["BTN-0199", &entry_position, "Install the same version as on the other coordinators"], expected].concat();
    for number in others {
        let party = ProcessUnderTest::Coordinator(number);
        let directory = world.cluster.coordinator_directory(number).display().to_string();
        party.expect_exit_with(&mut world, &expected);
        // In production, systemd would restart the coordinator repeatedly. The coordinator must exit again after each
        // restart.
        party.restart_and_expect_exit_with(&mut world, &[&expected[..], &[&directory]].concat());
    }
    runtime.block_on(log.shutdown());
}

#[test]
fn coordinator_exits_on_log_entry_with_unknown_command() {
    assert_coordinators_exit_on_entry(
        &json!({ "command": "frobnicate_group", "group": "shop" }),
        &["frobnicate_group"],
    );
}
