//! Replays recorded Raft logs without a cluster. Given the same log entries, the current code must compute the same
//! state as the release that wrote them.
//!
//! This matters during a rolling upgrade, when coordinators of two versions run together. Their state must be
//! identical. That includes the audit trail's latest digest, which depends on every log entry.

use std::sync::{Arc, Mutex};

use baton_engine::{
    apply::{LogPosition, apply},
    codec,
    state::ReplicatedState,
};
use baton_log::{AppliedEntry, RaftApplication, RaftLog, RaftOptions, StorageOptions};
use baton_system_tests::eventually;
use serde_json::Value;

use crate::{
    RecordedRelease,
    comparison::{ResponseComparisonMode, incompatibilities},
};

/// The snapshot and entries read from a Raft log.
#[derive(Default, Clone)]
struct RaftLogContents {
    snapshot: Option<Vec<u8>>,
    entries: Vec<(LogPosition, Vec<u8>)>,
}

/// A state machine that records snapshots and entries without interpreting them.
#[derive(Default)]
struct RecordingStateMachine(Arc<Mutex<RaftLogContents>>);

impl RaftApplication for RecordingStateMachine {
    fn apply(&mut self, entry: AppliedEntry<'_>) -> Result<Vec<u8>, String> {
        let position = LogPosition { index: entry.index, term: entry.term };
        self.0.lock().expect("lock is not poisoned").entries.push((position, entry.payload.to_vec()));
        Ok(Vec::new())
    }
    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.0.lock().expect("lock is not poisoned").snapshot = Some(snapshot.to_vec());
        Ok(())
    }
}

/// Opens the log of coordinator `number`, which no other process uses, and reads the committed entries.
fn read_log(directory: &std::path::Path, number: u64) -> RaftLogContents {
    let contents = Arc::new(Mutex::new(RaftLogContents::default()));
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let storage = StorageOptions::file(directory.join(format!("c{number}/data/log.redb")));
        let no_peers = |_: u64, _: &baton_log::RaftNode| Err("this test contacts no peers".to_owned());
        let options = RaftOptions::new(number, format!("c{number}"));
        let log = RaftLog::open(options, storage, RecordingStateMachine(contents.clone()), no_peers)
            .await
            .expect("open the Raft log");
        tokio::task::block_in_place(|| {
            eventually("all committed entries are applied", || {
                let status = log.status();
                if status.committed_index > 0 && status.applied_index >= status.committed_index {
                    Ok(())
                } else {
                    Err(format!("{status:?}"))
                }
            })
        });
        log.shutdown().await;
    });
    contents.lock().expect("lock is not poisoned").clone()
}

#[test]
fn replaying_raft_logs_from_all_releases_yields_identical_state() {
    for release in RecordedRelease::recorded() {
        let root = release.unpacked();
        let installation = root.path().join("installation");
        let full_log = read_log(&installation, 3);
        assert!(full_log.snapshot.is_none(), "c3 must have the full log and no snapshot");
        for number in [1, 2] {
            let contents = read_log(&installation, number);
            let snapshot = contents.snapshot.expect("a snapshot");
            assert!(!contents.entries.is_empty(), "log entries must follow the snapshot");
            let recorded_state = codec::decode_state(&snapshot).expect("the snapshot is understood");
            let mut state = ReplicatedState::default();
            for (position, payload) in
                full_log.entries.iter().take_while(|(position, _)| position.index <= recorded_state.index)
            {
                apply(&mut state, *position, &codec::decode_proposal(payload).expect("an entry is understood"));
            }
            let document = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).expect("JSON");
            let (recorded, current) = (document(&snapshot), document(&codec::encode_state(&state)));
            assert_eq!(
                incompatibilities(ResponseComparisonMode::Type, &recorded, &current),
                Vec::<String>::new(),
                "of the snapshot of c{number}"
            );
            assert_eq!(
                (state.index, &state.audit),
                (recorded_state.index, &recorded_state.audit),
                "the audit head of c{number}"
            );
            assert!(state == recorded_state, "c{number} has another state after entry {}", recorded_state.index);
        }
    }
}
