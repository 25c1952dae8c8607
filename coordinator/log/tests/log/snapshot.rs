//! Entries are applied while a snapshot is written.

use std::{
    sync::{Arc, Condvar, Mutex},
    time::Duration,
};

use baton_log::{AppliedEntry, DeferredSnapshot, RaftApplication, RaftLog, RaftOptions, StorageOptions};
use tokio::sync::watch;

use crate::disk::SimulatedDisk;
use crate::single_node::{initialize_alone, no_peers};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A test state machine whose first snapshot does not finish until a later entry has been applied.
struct SlowSnapshotApplication {
    entries: Arc<(Mutex<u64>, Condvar)>,
    written: Arc<watch::Sender<bool>>,
}

impl RaftApplication for SlowSnapshotApplication {
    fn apply(&mut self, _: AppliedEntry<'_>) -> Result<Vec<u8>, String> {
        *self.entries.0.lock().expect("nobody panicked") += 1;
        self.entries.1.notify_all();
        Ok(Vec::new())
    }

    fn snapshot(&self) -> Vec<u8> {
        unreachable!("it is frozen first")
    }

    fn freeze(&self) -> DeferredSnapshot {
        let (entries, written) = (self.entries.clone(), self.written.clone());
        let before = *entries.0.lock().expect("nobody panicked");
        Box::new(move || {
            let counted = entries.0.lock().expect("nobody panicked");
            let waits = |entries: &mut u64| *entries == before && !*written.borrow();
            let waited = entries.1.wait_timeout_while(counted, TIMEOUT, waits);
            assert!(!waited.expect("nobody panicked").1.timed_out(), "entries wait for the snapshot");
            written.send_replace(true);
            Vec::new()
        })
    }

    fn restore(&mut self, _: &[u8]) -> Result<(), String> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn snapshot_serialization_does_not_block_applying_entries() {
    let written = Arc::new(watch::Sender::new(false));
    let application = SlowSnapshotApplication { entries: Arc::default(), written: written.clone() };
    let options = RaftOptions { snapshot_every: 20, ..RaftOptions::new(1, "c1") };
    let log = RaftLog::open(options, StorageOptions::backend(SimulatedDisk::default().open()), application, no_peers)
        .await
        .expect("it opens");
    initialize_alone(&log).await;
    while !*written.borrow() {
        log.propose(b"one more".to_vec(), TIMEOUT).await.expect("it is applied");
    }
    log.shutdown().await;
}
