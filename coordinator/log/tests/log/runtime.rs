//! The log on an injected runtime: openraft's deterministic one, on one thread, with inline commits
//! and storage in memory. Simulations depend on this.

use std::time::Duration;

use baton_log::{RaftLog, RaftNode, RaftOptions, RaftRuntime, StorageOptions};
use openraft_rt::deterministic_rng::DeterministicRng;

use crate::disk::SimulatedDisk;
use crate::ledger::RecordingRaftApplication;
use crate::single_node::no_peers;

type DeterministicRuntime = DeterministicRng<RaftRuntime>;

/// Starts a single-node cluster, commits one entry and stops the node. Returns the total number of applied entries.
async fn run_node_once(disk: &SimulatedDisk) -> u64 {
    let storage = StorageOptions::backend(disk.open()).inline_commit();
    let log: RaftLog<RecordingRaftApplication, DeterministicRuntime> =
        RaftLog::open_on(RaftOptions::new(1, "c1"), storage, RecordingRaftApplication::default(), no_peers)
            .await
            .expect("the node opens");
    if !log.is_initialized().await.expect("it runs") {
        let members = [(1, RaftNode { name: "c1".to_owned(), address: "nowhere:1".to_owned() })];
        log.initialize(members.into()).await.expect("a new cluster");
    }
    assert!(log.status().last_index > 0, "the status is older than the node");
    log.leadership().wait_for(|l| l.ready).await.expect("it runs");
    let proposed = log.propose(b"line".to_vec(), Duration::from_secs(5)).await.expect("committed");
    log.read_index().await.expect("it leads");
    assert!(log.with(|l| l.has(b"line")));
    disk.cut_power(|| false);
    log.shutdown().await;
    u64::from_be_bytes(proposed.response.try_into().expect("a count"))
}

#[test]
fn log_runs_single_threaded_on_injected_runtime() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    // The Raft log takes its randomness from the injected runtime, whose random generator panics outside this seeded
    // scope.
    let lines = runtime.block_on(DeterministicRuntime::scope(7, async {
        let disk = SimulatedDisk::default();
        [run_node_once(&disk).await, run_node_once(&disk).await, run_node_once(&disk).await]
    }));
    assert_eq!(lines, [1, 2, 3]);
}
