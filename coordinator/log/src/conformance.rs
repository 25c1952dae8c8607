//! Runs openraft's storage test suite against each configuration of the store and state machine.

use openraft::StorageError;
use openraft::storage::RaftStateMachine;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use crate::disk::SimulatedDisk;
use crate::machine::StateMachine;
use crate::options::StorageOptions;
use crate::raft::{RaftRuntime, RaftTypes, SnapshotMeta};
use crate::store::LogStore;
use crate::{AppliedEntry, RaftApplication};

#[derive(Default)]
struct CounterRaftApplication(u64);

impl RaftApplication for CounterRaftApplication {
    fn apply(&mut self, _: AppliedEntry<'_>) -> Result<Vec<u8>, String> {
        self.0 += 1;
        Ok(self.snapshot())
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.to_be_bytes().to_vec()
    }

    fn check_snapshot(&self, snapshot: &[u8]) -> Result<(), String> {
        Self::default().restore(snapshot)
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.0 = u64::from_be_bytes(snapshot.try_into().map_err(|_| "not eight bytes")?);
        Ok(())
    }
}

struct TestStoreBuilder<F>(F);

impl<F> StoreBuilder<RaftTypes<RaftRuntime>, LogStore, StateMachine<CounterRaftApplication>, TempDir>
    for TestStoreBuilder<F>
where
    F: Fn(&TempDir) -> StorageOptions + Send + Sync,
{
    async fn build(
        &self,
    ) -> Result<(TempDir, LogStore, StateMachine<CounterRaftApplication>), StorageError<RaftTypes<RaftRuntime>>> {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let store = LogStore::open(self.0(&directory)).expect("a new store opens");
        let machine = StateMachine::new(CounterRaftApplication::default(), store.clone());
        Ok((directory, store, machine))
    }
}

async fn run_suite(storage: impl Fn(&TempDir) -> StorageOptions + Send + Sync) {
    Suite::test_all(TestStoreBuilder(storage)).await.expect("the suite passes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openraft_storage_suite_passes_with_file_backend() {
    run_suite(|directory| StorageOptions::file(directory.path().join("log.redb"))).await;
}

#[tokio::test]
async fn openraft_storage_suite_passes_with_uncached_inline_commits() {
    run_suite(|_| StorageOptions::backend(SimulatedDisk::default().open()).inline_commit().tail_bytes_max(0)).await;
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn openraft_storage_suite_passes_with_uncached_file_backend() {
        run_suite(|directory| StorageOptions::file(directory.path().join("log.redb")).tail_bytes_max(0)).await;
    }

    #[tokio::test]
    async fn openraft_storage_suite_passes_with_inline_commits() {
        run_suite(|_| StorageOptions::backend(SimulatedDisk::default().open()).inline_commit()).await;
    }
}

#[tokio::test]
async fn unreadable_snapshot_leaves_stored_one_in_place() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let store = LogStore::open(StorageOptions::file(directory.path().join("log.redb"))).expect("a new store opens");
    let mut machine = StateMachine::new(CounterRaftApplication::default(), store.clone());
    let mut install = async |index: u64, bytes: &'static [u8]| {
        let last_log_id = Some(openraft::testing::log_id::<RaftTypes<RaftRuntime>>(1, 1, index));
        let meta = SnapshotMeta { last_log_id, last_membership: Default::default() };
        RaftStateMachine::<RaftTypes<RaftRuntime>>::install_snapshot(&mut machine, &meta, bytes.into()).await
    };

    install(5, &[7; 8]).await.expect("the snapshot is installed");
    install(9, b"from a later release").await.expect_err("the snapshot is refused");

    let (_, stored) = store.load_snapshot().expect("the store is readable").expect("a snapshot");
    assert_eq!(*stored, [7; 8]);
}
