//! Batches concurrent linearizable reads so that they share one leadership confirmation.
//!
//! A read may only join a confirmation that has not started yet. A confirmation that is already running may predate a
//! commit that the read must see.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OnceCell, Semaphore};

/// Maximum number of leadership confirmations in flight. Up to this many linearizable reads never wait for each other.
const CONCURRENT_CONFIRMATIONS_MAX: usize = 4;

type LeadershipConfirmationRound<T> = Arc<OnceCell<T>>;

/// Lets concurrent linearizable reads share one leadership confirmation. `T` is the confirmation's result.
pub(crate) struct LinearizableReadBatcher<T> {
    permits: Semaphore,
    /// The next leadership confirmation, which has not started yet and which new reads can still join.
    next: Mutex<Option<LeadershipConfirmationRound<T>>>,
}

impl<T: Clone> LinearizableReadBatcher<T> {
    pub(crate) fn new() -> Self {
        Self { permits: Semaphore::new(CONCURRENT_CONFIRMATIONS_MAX), next: Mutex::new(None) }
    }

    /// Waits for a leadership confirmation that starts after this call, and returns its result. The confirmation is run
    /// either by `confirm` or by a concurrent read.
    pub(crate) async fn confirmed<F: Future<Output = T>>(&self, confirm: impl FnOnce() -> F) -> T {
        let round = self.next().get_or_insert_default().clone();
        let confirmation = async {
            let _permit = self.permits.acquire().await.expect("the semaphore is never closed");
            self.begin(&round);
            confirm().await
        };
        // If the read that is running the leadership confirmation is cancelled, the next waiting read runs it again.
        round.get_or_init(|| confirmation).await.clone()
    }

    /// Marks a leadership confirmation as started, so that no further reads can join it.
    fn begin(&self, round: &LeadershipConfirmationRound<T>) {
        drop(self.next().take_if(|next| Arc::ptr_eq(next, round)));
    }

    fn next(&self) -> MutexGuard<'_, Option<LeadershipConfirmationRound<T>>> {
        self.next.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::watch;
    use tokio::task::{JoinHandle, yield_now};

    use super::*;

    /// A fake Raft quorum for tests. It numbers each leadership confirmation and blocks it until `gate` is set to true.
    struct FakeQuorum {
        reads: Arc<LinearizableReadBatcher<usize>>,
        started: Arc<AtomicUsize>,
        gate: watch::Sender<bool>,
    }

    impl FakeQuorum {
        fn new() -> Self {
            Self {
                reads: Arc::new(LinearizableReadBatcher::new()),
                started: Arc::default(),
                gate: watch::Sender::new(false),
            }
        }

        fn read(&self) -> JoinHandle<usize> {
            let (reads, started, mut gate) = (self.reads.clone(), self.started.clone(), self.gate.subscribe());
            tokio::spawn(async move {
                let confirm = || async move {
                    let number = started.fetch_add(1, Ordering::Relaxed);
                    gate.wait_for(|open| *open).await.expect("the gate sender is alive");
                    number
                };
                reads.confirmed(confirm).await
            })
        }

        async fn wait_started(&self, confirmations: usize) {
            while self.started.load(Ordering::Relaxed) < confirmations {
                yield_now().await;
            }
        }

        /// Waits until the given number of reads are queued for the next leadership confirmation.
        async fn wait_queued(&self, reads: usize) {
            while self.reads.next().as_ref().map_or(0, |next| Arc::strong_count(next) - 1) < reads {
                yield_now().await;
            }
        }
    }

    #[tokio::test]
    async fn concurrent_reads_share_next_leadership_confirmation() {
        let cluster = FakeQuorum::new();
        let unbatched: Vec<_> = (0..CONCURRENT_CONFIRMATIONS_MAX).map(|_| cluster.read()).collect();
        cluster.wait_started(CONCURRENT_CONFIRMATIONS_MAX).await;
        let batched: Vec<_> = (0..10).map(|_| cluster.read()).collect();
        cluster.wait_queued(10).await;
        assert_eq!(
            cluster.started.load(Ordering::Relaxed),
            CONCURRENT_CONFIRMATIONS_MAX,
            "no read joined a running confirmation"
        );
        cluster.gate.send_replace(true);
        for read in unbatched {
            assert!(read.await.expect("the read task completes") < CONCURRENT_CONFIRMATIONS_MAX);
        }
        for read in batched {
            assert_eq!(read.await.expect("the read task completes"), CONCURRENT_CONFIRMATIONS_MAX);
        }
        assert_eq!(
            cluster.read().await.expect("the read task completes"),
            CONCURRENT_CONFIRMATIONS_MAX + 1,
            "a later read does not reuse an old confirmation"
        );
    }

    #[tokio::test]
    async fn cancelled_read_does_not_fail_others_in_batch() {
        let cluster = FakeQuorum::new();
        let busy: Vec<_> = (0..CONCURRENT_CONFIRMATIONS_MAX).map(|_| cluster.read()).collect();
        cluster.wait_started(CONCURRENT_CONFIRMATIONS_MAX).await;
        let first = cluster.read();
        cluster.wait_queued(1).await;
        let second = cluster.read();
        cluster.wait_queued(2).await;
        // Abort one running read to free a semaphore permit. The `first` read takes the permit and starts the next
        // leadership confirmation.
        busy[0].abort();
        cluster.wait_started(CONCURRENT_CONFIRMATIONS_MAX + 1).await;
        first.abort();
        cluster.wait_started(CONCURRENT_CONFIRMATIONS_MAX + 2).await;
        cluster.gate.send_replace(true);
        assert_eq!(second.await.expect("the read task completes"), CONCURRENT_CONFIRMATIONS_MAX + 1);
    }
}
