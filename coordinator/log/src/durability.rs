//! Tests that acknowledged writes survive reopening the store, even after a power loss at any point.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use openraft::RaftLogReader;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;

use crate::disk::SimulatedDisk;
use crate::options::StorageOptions;
use crate::raft::{
    CommittedLeaderId, EntryPayload, LogId, ProposalBytes, RaftLogEntry, RaftNode, RaftRuntime, RaftTypes,
    SnapshotMeta, Vote,
};
use crate::store::{DiskOrClusterId, LogStore, RecoveredClusterInitialState, temporary_path, write_recovery_log};

type TestRaftTypes = RaftTypes<RaftRuntime>;

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(term), index)
}

fn entry(term: u64, index: u64, size: usize) -> RaftLogEntry {
    let payload = ProposalBytes(Bytes::from(vec![(index % 251) as u8; size]));
    RaftLogEntry { log_id: log_id(term, index), payload: EntryPayload::Normal(payload) }
}

/// Appends entries and returns a future for the flush callback's result.
async fn append(store: &mut LogStore, entries: Vec<RaftLogEntry>) -> impl Future<Output = io::Result<()>> + use<> {
    let (sender, receiver) = TestRaftTypes::oneshot();
    let queued =
        RaftLogStorage::<TestRaftTypes>::append(store, entries, IOFlushed::<TestRaftTypes>::signal(sender)).await;
    async move {
        queued?;
        receiver.await.unwrap_or_else(|_| Err(io::Error::other("no callback")))
    }
}

async fn read(store: &mut LogStore) -> Vec<RaftLogEntry> {
    RaftLogReader::<TestRaftTypes>::try_get_log_entries(store, 0..u64::MAX).await.expect("the log is readable")
}

/// A small deterministic random generator, so that a failing seed can be replayed.
struct SeededRng(u64);

impl SeededRng {
    fn below(&mut self, n: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.0 >> 33) % n
    }
}

#[tokio::test]
async fn log_vote_and_snapshot_survive_reopening_the_store() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("log.redb");
    let mut store = LogStore::open(StorageOptions::file(&path)).expect("a new store opens");
    RaftLogStorage::<TestRaftTypes>::save_vote(&mut store, &Vote::new_committed(3, 7))
        .await
        .expect("the vote is saved");
    let appended = append(&mut store, (1..=20).map(|i| entry(3, i, 100)).collect()).await;
    appended.await.expect("the entries are durable");
    RaftLogStorage::<TestRaftTypes>::truncate_after(&mut store, Some(log_id(3, 15))).await.expect("truncated");
    RaftLogStorage::<TestRaftTypes>::purge(&mut store, log_id(3, 5)).await.expect("purged");
    RaftLogStorage::<TestRaftTypes>::save_committed(&mut store, Some(log_id(3, 12)))
        .await
        .expect("the commit index is saved");
    let meta = SnapshotMeta { last_log_id: Some(log_id(3, 5)), ..SnapshotMeta::default() };
    let snapshot = Bytes::from(vec![9; 3 * 1024 * 1024 + 17]);
    store.save_snapshot(&meta, &snapshot).await.expect("the snapshot is saved");
    store.close().await.expect("closed");

    // `store` has not been dropped, but it has closed the file, so a second store can open it.
    let mut reopened = LogStore::open(StorageOptions::file(&path)).expect("the store opens again");
    let state = RaftLogStorage::<TestRaftTypes>::get_log_state(&mut reopened).await.expect("the state is readable");
    assert_eq!(state.last_purged_log_id, Some(log_id(3, 5)));
    assert_eq!(state.last_log_id, Some(log_id(3, 15)));
    assert_eq!(read(&mut reopened).await, (6..=15).map(|i| entry(3, i, 100)).collect::<Vec<_>>());
    assert_eq!(
        RaftLogReader::<TestRaftTypes>::read_vote(&mut reopened).await.expect("readable"),
        Some(Vote::new_committed(3, 7))
    );
    assert_eq!(
        RaftLogStorage::<TestRaftTypes>::read_committed(&mut reopened).await.expect("readable"),
        Some(log_id(3, 12))
    );
    assert_eq!(reopened.load_snapshot().expect("readable"), Some((meta, snapshot)));
}

#[tokio::test]
async fn all_writes_fail_after_disk_failure() {
    let disk = SimulatedDisk::default();
    let mut store = LogStore::open(StorageOptions::backend(disk.open())).expect("a new store opens");
    append(&mut store, vec![entry(1, 1, 10)]).await.await.expect("durable");
    disk.cut_power(|| true);
    append(&mut store, vec![entry(1, 2, 10)]).await.await.expect_err("the disk is gone");
    let vote = RaftLogStorage::<TestRaftTypes>::save_vote(&mut store, &Vote::new(2, 1)).await;
    vote.expect_err("an unpersisted vote must fail");
    assert_eq!(RaftLogReader::<TestRaftTypes>::read_vote(&mut store).await.expect("readable"), None);
}

#[tokio::test]
async fn power_loss_during_log_creation_is_not_reported_as_corruption() {
    let mut refused = 0;
    for sync in 1..100 {
        let disk = SimulatedDisk::default();
        disk.cut_at_sync(sync);
        let created = LogStore::open(StorageOptions::backend(disk.open()).inline_commit()).is_ok();
        disk.cut_power(|| false);
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("log.redb");
        std::fs::write(temporary_path(&path), disk.content()).expect("written");
        refused += usize::from(LogStore::open(StorageOptions::backend(disk.open())).is_err());

        let mut store = LogStore::open(StorageOptions::file(&path)).expect("a new store opens");
        append(&mut store, vec![entry(1, 1, 10)]).await.await.expect("durable");
        store.close().await.expect("closed");
        let names = std::fs::read_dir(directory.path()).expect("a directory").map(|file| file.expect("a file").path());
        assert_eq!(names.collect::<Vec<_>>(), std::slice::from_ref(&path), "cut at sync {sync}");
        let mut reopened = LogStore::open(StorageOptions::file(&path)).expect("the store opens again");
        assert_eq!(read(&mut reopened).await, vec![entry(1, 1, 10)], "cut at sync {sync}");
        if created {
            assert!(refused > 0, "redb opened every partial file, so the temporary file name is unnecessary");
            return;
        }
    }
    panic!("store creation never succeeded");
}

/// Disaster recovery writes its initial state to a new log. If the power fails during that write, the partly written
/// state is never used, and recovery writes it again.
#[tokio::test]
async fn log_written_by_disaster_recovery_survives_power_loss() {
    let state = state_at(7);
    let (index, mut completed) = (1 << 40, 0);
    for sync in 1..100 {
        let disk = SimulatedDisk::default();
        disk.cut_at_sync(sync);
        let node = RaftNode { name: "c3".to_owned(), address: "10.0.0.3:7400".to_owned() };
        let (cluster, replaced_ids) = ("shop".to_owned(), vec!["0f".repeat(16)]);
        let seed =
            RecoveredClusterInitialState { cluster, node_id: 3, node, index, state: state.to_vec(), replaced_ids };
        let written = write_recovery_log(StorageOptions::backend(disk.open()), seed, None).await;
        disk.cut_power(|| false);
        if written.is_err() {
            continue;
        }
        let mut store = LogStore::open(StorageOptions::backend(disk.open())).expect("the store opens");
        let found = RaftLogStorage::<TestRaftTypes>::get_log_state(&mut store).await.expect("the state is readable");
        let last = Some(log_id(1, index));
        assert_eq!((found.last_purged_log_id, found.last_log_id), (last, last));
        let snapshot = store.load_snapshot().expect("readable").expect("the seed includes a snapshot");
        assert_eq!((snapshot.0.last_log_id, &snapshot.1), (last, &state));
        assert!(store.lineage().is_some_and(DiskOrClusterId::is_recovery_lineage));
        assert!(store.was_replaced(DiskOrClusterId::from_wire(&[15; 16]).expect("sixteen bytes")));
        completed += 1;
        if completed == 2 {
            assert!(sync > 5, "the power loss was tested at only {sync} fsync calls");
            return;
        }
    }
    panic!("the recovery seed was never completed");
}

/// The central durability test. A writer appends, truncates, votes and takes snapshots until the power fails during an
/// fsync. Everything acknowledged must survive, with no gaps. The writer then continues and the power fails again.
#[tokio::test]
async fn acknowledged_writes_survive_power_loss() {
    for seed in 0..10 {
        check_recovery_after_power_losses(seed, false).await;
    }
}

#[tokio::test]
async fn inline_commits_survive_power_loss() {
    for seed in 100..110 {
        check_recovery_after_power_losses(seed, true).await;
    }
}

async fn check_recovery_after_power_losses(seed: u64, inline: bool) {
    let mut rng = SeededRng(seed);
    let disk = SimulatedDisk::default();
    // The model tracks what the store must contain: every write that was acknowledged and not removed since.
    let mut model = ExpectedStoreState::default();
    for restart in 0..4 {
        let storage = StorageOptions::backend(disk.open()).tail_bytes_max(2_000);
        let storage = if inline { storage.inline_commit() } else { storage };
        let mut store = LogStore::open(storage).expect("the store opens after a power cut");
        model.check(&mut store, seed, restart).await;
        disk.cut_at_sync(1 + rng.below(12));
        // Limit the iterations, because the simulated power loss never triggers if the store never syncs.
        for _ in 0..100 {
            if model.step(&mut store, &mut rng).await.is_err() {
                break;
            }
        }
        disk.cut_power(|| rng.below(2) == 0);
    }
}

/// The writes that the store has acknowledged, and unacknowledged ones that may also be on disk.
#[derive(Default)]
struct ExpectedStoreState {
    term: u64,
    vote: Option<Vote>,
    pending_vote: Option<Vote>,
    /// The log entries that the store has acknowledged as durable.
    durable: Vec<RaftLogEntry>,
    /// Entries that were appended without an acknowledgement.
    pending_entries: Vec<RaftLogEntry>,
    purged: u64,
    pending_purge: u64,
    pending_truncate: Option<u64>,
    snapshot: Option<u64>,
    pending_snapshot: Option<u64>,
}

impl ExpectedStoreState {
    fn end(&self) -> u64 {
        self.durable.last().map_or(self.purged, RaftLogEntry::index) + 1
    }

    async fn step(&mut self, store: &mut LogStore, rng: &mut SeededRng) -> io::Result<()> {
        match rng.below(10) {
            0 => {
                self.term += 1;
                let vote = Vote::new(self.term, 1);
                self.pending_vote = Some(vote);
                RaftLogStorage::<TestRaftTypes>::save_vote(store, &vote).await?;
                self.vote = Some(vote);
            }
            1 if self.durable.len() > 2 => {
                let keep = self.durable.len() - 1 - rng.below(2) as usize;
                let last = self.durable[keep - 1].log_id;
                self.pending_truncate = Some(last.index());
                RaftLogStorage::<TestRaftTypes>::truncate_after(store, Some(last)).await?;
                self.durable.truncate(keep);
                self.pending_truncate = None;
            }
            2 if self.durable.len() > 4 => {
                let upto = self.durable[1].log_id;
                let meta = SnapshotMeta { last_log_id: Some(upto), ..SnapshotMeta::default() };
                self.pending_snapshot = Some(upto.index());
                store.save_snapshot(&meta, &state_at(upto.index())).await?;
                self.snapshot = Some(upto.index());
                self.pending_purge = upto.index();
                RaftLogStorage::<TestRaftTypes>::purge(store, upto).await?;
                // The store does not report when a purge is durable. The test assumes that it is durable once the next
                // append has been acknowledged.
            }
            _ => {
                // Queue several appends before waiting for any of them, so that the store commits them together.
                let mut waiting = Vec::new();
                let mut next = self.end();
                for _ in 0..1 + rng.below(4) {
                    let entries: Vec<RaftLogEntry> =
                        (0..1 + rng.below(3)).map(|i| entry(self.term, next + i, 64)).collect();
                    next += entries.len() as u64;
                    self.pending_entries.extend(entries.clone());
                    waiting.push((entries.clone(), append(store, entries).await));
                }
                for (entries, acknowledged) in waiting {
                    let result = tokio::time::timeout(Duration::from_secs(10), acknowledged).await;
                    result.map_err(|_| io::Error::other("no answer")).flatten()?;
                    self.durable.extend(entries);
                }
                self.pending_entries.clear();
                self.purged = self.pending_purge;
                let purged = self.purged;
                self.durable.retain(|e| e.index() > purged);
            }
        }
        Ok(())
    }

    async fn check(&mut self, store: &mut LogStore, seed: u64, restart: u64) {
        let at = format!("seed {seed}, restart {restart}");
        let state = RaftLogStorage::<TestRaftTypes>::get_log_state(store).await.expect("readable");
        let purged = state.last_purged_log_id.map_or(0, |l| l.index());
        assert!(purged >= self.purged && purged <= self.pending_purge.max(self.purged), "{at}: purged to {purged}");
        let found = read(store).await;
        for (i, entry) in found.iter().enumerate() {
            assert_eq!(entry.index(), purged + 1 + i as u64, "{at}: gap in the log");
        }
        let kept_below = self.pending_truncate.unwrap_or(u64::MAX);
        for acknowledged in self.durable.iter().filter(|e| e.index() > purged && e.index() <= kept_below) {
            assert!(found.contains(acknowledged), "{at}: lost acknowledged {}", acknowledged.log_id);
        }
        for entry in &found {
            let known = self.durable.contains(entry) || self.pending_entries.contains(entry);
            assert!(known, "{at}: {} was never appended", entry.log_id);
        }
        let vote = RaftLogReader::<TestRaftTypes>::read_vote(store).await.expect("readable");
        assert!(vote == self.vote || vote == self.pending_vote, "{at}: voted {:?}, found {vote:?}", self.vote);
        let snapshot = store.load_snapshot().expect("readable");
        let covered =
            snapshot.as_ref().map(|(meta, _)| meta.last_log_id.expect("the snapshot has a last log id").index());
        assert!(covered == self.snapshot || covered == self.pending_snapshot, "{at}: snapshot to {covered:?}");
        assert!(covered.unwrap_or(0) >= purged, "{at}: purged to {purged} without a snapshot");
        if let Some((_, bytes)) = snapshot {
            assert_eq!(bytes, state_at(covered.unwrap_or(0)), "{at}: another snapshot's bytes");
        }
        // The recovered state is the baseline for the next round.
        *self = Self {
            term: self.term.max(found.last().map_or(0, |e| **e.log_id.committed_leader_id())),
            vote,
            pending_vote: vote,
            durable: found,
            purged,
            pending_purge: purged,
            snapshot: covered,
            pending_snapshot: covered,
            ..Self::default()
        };
    }
}

/// Returns snapshot data that is unique to `index` and large enough to be stored in several parts.
fn state_at(index: u64) -> Bytes {
    Bytes::from(vec![(index % 251) as u8; 1024 * 1024 + 100 + index as usize])
}

#[tokio::test]
async fn concurrent_appends_share_one_fsync() {
    let disk = SimulatedDisk::default();
    let mut store = LogStore::open(StorageOptions::backend(disk.open())).expect("a new store opens");
    append(&mut store, vec![entry(1, 1, 10)]).await.await.expect("durable");
    let before = disk.syncs();
    let mut waiting = Vec::new();
    for index in 2..=201 {
        waiting.push(append(&mut store, vec![entry(1, index, 10)]).await);
    }
    for acknowledged in waiting {
        acknowledged.await.expect("durable");
    }
    let syncs = disk.syncs() - before;
    assert!((1..100).contains(&syncs), "200 appends took {syncs} syncs");
}

mod long {
    use super::*;

    /// This test is slow, so it is run by the `tests/long` script.
    #[tokio::test]
    async fn acknowledged_writes_survive_power_loss_with_many_seeds() {
        for seed in 10..100 {
            check_recovery_after_power_losses(seed, false).await;
            check_recovery_after_power_losses(seed + 100, true).await;
        }
    }
}
