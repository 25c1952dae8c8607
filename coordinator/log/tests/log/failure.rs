//! A failed node stops and reports the failure. Callers do not hang, and it no longer acts as leader.

use std::time::Duration;

use baton_log::{
    AppliedEntry, ProposeError, RaftApplication, RaftLog, RaftLogError, RaftNode, RaftNodeFailure, RaftOptions,
    RaftRole, StorageOptions,
};

use crate::disk::SimulatedDisk;
use crate::single_node::{initialize_alone, no_peers, open_alone};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A test state machine that panics on the payload `panic`. Another special payload simulates an entry written by a
/// newer version. The state machine rejects that payload unless `is_newer_version` is set.
#[derive(Default)]
struct FailingRaftApplication {
    is_newer_version: bool,
    applied: Vec<Vec<u8>>,
}

impl RaftApplication for FailingRaftApplication {
    fn apply(&mut self, entry: AppliedEntry<'_>) -> Result<Vec<u8>, String> {
        assert_ne!(entry.payload, b"panic", "an invariant is broken");
        if entry.payload == b"of tomorrow" && !self.is_newer_version {
            return Err("nobody knows this word".to_owned());
        }
        self.applied.push(entry.payload.to_vec());
        Ok(entry.payload.to_vec())
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _: &[u8]) -> Result<(), String> {
        Ok(())
    }
}

async fn start_single_node(disk: &SimulatedDisk) -> RaftLog<FailingRaftApplication> {
    let storage = StorageOptions::backend(disk.open());
    let log = open_alone(storage, FailingRaftApplication::default()).await.expect("a new node opens");
    initialize_alone(&log).await;
    let fine = log.propose(b"fine".to_vec(), TIMEOUT).await.expect("committed");
    assert_eq!(fine.response, b"fine");
    log
}

async fn assert_stopped(
    log: &RaftLog<FailingRaftApplication>,
    result: Result<baton_log::CommittedProposal, ProposeError>,
) {
    let error = result.expect_err("it cannot have been applied");
    assert!(error.outcome_unknown(), "{error:?}");
    let mut leadership = log.leadership();
    let stopped = tokio::time::timeout(TIMEOUT, leadership.wait_for(|l| !l.is_self)).await.expect("it stops leading");
    let stopped = stopped.expect("the last value is retained").clone();
    assert!(!stopped.ready && stopped.leader.is_none(), "{stopped:?}");
    let later = tokio::time::timeout(TIMEOUT, log.propose(b"later".to_vec(), TIMEOUT))
        .await
        .expect("the proposal returns promptly");
    assert!(matches!(later, Err(ProposeError::Stopped(_))), "{later:?}");
    let status = log.status();
    assert_eq!(status.role, RaftRole::Stopped);
    assert!(status.failure.is_some());
    tokio::time::timeout(TIMEOUT, log.shutdown()).await.expect("it can still be shut down");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_failure_stops_raft_node() {
    let disk = SimulatedDisk::default();
    let log = start_single_node(&disk).await;
    disk.cut_power(|| false);
    let result = log.propose(b"too late".to_vec(), TIMEOUT).await;
    let failure = tokio::time::timeout(TIMEOUT, log.failed()).await.expect("the node reports its failure");
    assert!(matches!(&failure, RaftNodeFailure::Broken(reason) if reason.contains("the power is gone")), "{failure:?}");
    assert_stopped(&log, result).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_machine_panic_stops_raft_node() {
    let disk = SimulatedDisk::default();
    let log = start_single_node(&disk).await;
    let result = log.propose(b"panic".to_vec(), Duration::from_secs(5)).await;
    assert_stopped(&log, result).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn panic_in_raft_core_is_reported_as_failure() {
    // openraft's core calls the connector when it starts to replicate to a new member.
    let connector = |_: u64, _: &RaftNode| panic!("a bug in the Raft core");
    let storage = StorageOptions::backend(SimulatedDisk::default().open());
    let log = RaftLog::open(RaftOptions::new(1, "c1"), storage, FailingRaftApplication::default(), connector)
        .await
        .expect("a new node opens");
    initialize_alone(&log).await;
    let node = RaftNode { name: "c2".to_owned(), address: "nowhere:1".to_owned() };
    log.add_learner(2, node, TIMEOUT).await.expect_err("the core panics");
    let failure = tokio::time::timeout(TIMEOUT, log.failed()).await.expect("the failure is reported");
    assert_eq!(failure, RaftNodeFailure::Panicked);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_file_belonging_to_another_node_or_cluster_is_refused() {
    let disk = SimulatedDisk::default();
    start_single_node(&disk).await.shutdown().await;
    let other = |options| {
        RaftLog::open(options, StorageOptions::backend(disk.open()), FailingRaftApplication::default(), no_peers)
    };
    let refused = other(RaftOptions::new(2, "c2")).await.err().expect("refused").to_string();
    assert!(refused.contains("node 1") && refused.contains("node 2"), "{refused}");
    let refused =
        other(RaftOptions { cluster: "other".to_owned(), ..RaftOptions::new(1, "c1") }).await.err().expect("refused");
    assert!(refused.to_string().contains("\"baton\""), "{refused}");
    other(RaftOptions::new(1, "c1")).await.expect("the owning node can open the log").shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsupported_log_entry_stops_node_until_it_is_upgraded() {
    let disk = SimulatedDisk::default();
    let log = start_single_node(&disk).await;
    let result = log.propose(b"of tomorrow".to_vec(), Duration::from_secs(5)).await;
    let failure = tokio::time::timeout(TIMEOUT, log.failed()).await.expect("the node reports its failure");
    assert_eq!(failure, RaftNodeFailure::NotUnderstood("nobody knows this word".to_owned()));
    let applied = *log.applied().borrow();
    assert_stopped(&log, result).await;
    drop(log);
    for _ in 0..2 {
        // The node refuses to start until it is upgraded to a version that understands the rejected entry. It does not
        // skip ahead to later entries.
        let opened = open_alone(StorageOptions::backend(disk.open()), FailingRaftApplication::default()).await;
        let failure = match opened {
            Err(RaftLogError::NotUnderstood(reason)) => reason,
            Err(other) => panic!("{other}"),
            Ok(log) => {
                let failure = tokio::time::timeout(TIMEOUT, log.failed()).await.expect("it stops again");
                assert!(*log.applied().borrow() <= applied, "no entry after the unsupported one is applied");
                log.shutdown().await;
                let RaftNodeFailure::NotUnderstood(reason) = failure else { panic!("{failure:?}") };
                reason
            }
        };
        assert_eq!(failure, "nobody knows this word");
    }
    // After an upgrade, the node applies the entry that the older version rejected.
    let newer = FailingRaftApplication { is_newer_version: true, ..FailingRaftApplication::default() };
    let log = open_alone(StorageOptions::backend(disk.open()), newer).await.expect("opened");
    log.leadership().wait_for(|l| l.ready).await.expect("the node becomes leader");
    assert_eq!(log.with(|newer| newer.applied.clone()), [b"fine".to_vec(), b"of tomorrow".to_vec()]);
    log.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requested_shutdown_is_not_reported_as_failure() {
    let disk = SimulatedDisk::default();
    let log = start_single_node(&disk).await;
    log.shutdown().await;
    assert!(tokio::time::timeout(Duration::from_millis(300), log.failed()).await.is_err());
}
