//! Replays recorded Raft logs without a cluster. Given the same log entries, the current code must compute the same
//! state as the release that wrote them.
//!
//! This matters during a rolling upgrade, when coordinators of two versions run together. Their state must be
//! identical, apart from the wording of messages that levels 1 to 6 have stored. That includes the audit trail's latest digest, which depends on every log entry.

use std::{
    path::Path,
    sync::{Arc, Mutex},
};

use baton_engine::{
    apply::{LogPosition, apply},
    codec,
    state::ReplicatedState,
};
use baton_log::{AppliedEntry, RaftApplication, RaftLog, RaftOptions, StorageOptions};
use baton_system_tests::eventually;
use baton_test_kit::json::blank_sentences;
use serde_json::Value;

use crate::{
    RecordedRelease,
    comparison::{ResponseComparisonMode, incompatibilities},
    upgraded,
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
fn read_log(directory: &Path, number: u64) -> RaftLogContents {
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

/// Checks that c3's log leads to the state in the snapshot of coordinator `number`. Returns that state, and the number
/// of entries that follow the snapshot.
fn assert_replay_reaches_snapshot(cluster: &Path, number: u64) -> (ReplicatedState, usize) {
    let (full_log, contents) = (read_log(cluster, 3), read_log(cluster, number));
    assert!(full_log.snapshot.is_none(), "c3 must have the full log and no snapshot");
    let snapshot = contents.snapshot.expect("a snapshot");
    let recorded_state = codec::decode_state(&snapshot).expect("the snapshot is understood");

    let (mut state, mut has_earlier_wording) = (ReplicatedState::default(), false);
    for (position, payload) in
        full_log.entries.iter().take_while(|(position, _)| position.index <= recorded_state.index)
    {
        apply(&mut state, *position, &codec::decode_proposal(payload).expect("an entry is understood"));
        has_earlier_wording |= state.level.0 < 7 && !state.groups.is_empty();
    }

    let source = format!("c{number} in {}", cluster.display());
    let document = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).expect("JSON");
    let (recorded, current) = (document(&snapshot), document(&codec::encode_state(&state)));
    assert_eq!(
        incompatibilities(ResponseComparisonMode::Type, &recorded, &current),
        Vec::<String>::new(),
        "of the snapshot of {source}"
    );
    assert_eq!(
        (state.index, &state.audit),
        (recorded_state.index, &recorded_state.audit),
        "the audit head of {source}"
    );
    let [mut recorded, mut current] = [&recorded_state, &state].map(|own| document(&codec::encode_state(own)));
    if has_earlier_wording {
        [&mut recorded, &mut current].into_iter().for_each(blank_sentences);
    }
    assert!(current == recorded, "{source} has another state after entry {}", recorded_state.index);
    (state, contents.entries.len())
}

#[test]
fn replaying_raft_logs_from_all_releases_yields_identical_state() {
    for release in RecordedRelease::recorded() {
        let root = release.unpacked();
        let later_entries =
            [1, 2].map(|number| assert_replay_reaches_snapshot(&root.path().join("installation"), number).1);
        assert_ne!(later_entries, [0, 0], "log entries must follow a snapshot");
    }
}

#[test]
fn replaying_logs_that_span_feature_levels_yields_identical_state() {
    let roots = Vec::from_iter(RecordedRelease::recorded().iter().map(RecordedRelease::unpacked));
    let clusters = Vec::from_iter(roots.iter().flat_map(|root| upgraded::clusters(root.path())));
    assert!(!clusters.is_empty(), "no recording has an upgraded cluster");

    for cluster in clusters {
        let (state, _) = assert_replay_reaches_snapshot(&cluster, 1);
        let interrupted = state.runs.values().find(|run| run.id.to_string() == "shop-3").expect("the interrupted run");
        assert!(state.level.0 >= 9 && interrupted.phase.is_finished(), "the snapshot must follow the upgrade");
    }
}
