//! Histogram of log commit (fsync) latency. Every proposal waits for such a commit. Readers hold no lock for long, so
//! that measuring does not delay the writer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The upper bounds of the fsync latency histogram's buckets. They range from a disk with a battery-backed cache to one
/// slow enough to cause elections.
const BUCKET_BOUNDS_MS: [u64; 10] = [1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000];

#[derive(Debug, Default)]
pub(super) struct FsyncHistogram {
    /// The last bucket counts commits slower than every bound.
    counts: [AtomicU64; BUCKET_BOUNDS_MS.len() + 1],
    total_us: AtomicU64,
    /// When the commit in progress started.
    pending: Mutex<Option<Instant>>,
}

/// Fsync latency statistics since this node started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FsyncLatencyStats {
    /// Cumulative buckets in ascending order: an upper bound and the number of commits within it.
    pub buckets: Vec<(Duration, u64)>,
    /// Total number of commits.
    pub count: u64,
    /// Total duration of all commits.
    pub total: Duration,
}

impl FsyncHistogram {
    /// Runs a commit and records its duration.
    pub(super) fn measure<T>(&self, commit: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        *self.pending.lock() = Some(started);
        let result = commit();
        *self.pending.lock() = None;
        self.record(started.elapsed());
        result
    }

    /// How long the commit in progress has taken so far, or zero.
    pub(super) fn pending_for(&self) -> Duration {
        self.pending.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn record(&self, time: Duration) {
        let slot = BUCKET_BOUNDS_MS
            .iter()
            .position(|bound| time <= Duration::from_millis(*bound))
            .unwrap_or(BUCKET_BOUNDS_MS.len());
        self.counts[slot].fetch_add(1, Ordering::Relaxed);
        self.total_us.fetch_add(u64::try_from(time.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(super) fn snapshot(&self) -> FsyncLatencyStats {
        let mut count = 0;
        let mut up_to = |slot: &AtomicU64| {
            count += slot.load(Ordering::Relaxed);
            count
        };
        let bounds = BUCKET_BOUNDS_MS.iter().map(|bound| Duration::from_millis(*bound));
        let within = bounds.zip(&self.counts).map(|(bound, slot)| (bound, up_to(slot))).collect();
        let count = up_to(&self.counts[BUCKET_BOUNDS_MS.len()]);
        FsyncLatencyStats {
            buckets: within,
            count,
            total: Duration::from_micros(self.total_us.load(Ordering::Relaxed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fsync_histogram_buckets_are_cumulative() {
        let syncs = FsyncHistogram::default();
        [1_000, 1_001, 30_000, 7_000_000].into_iter().for_each(|us| syncs.record(Duration::from_micros(us)));
        let times = syncs.snapshot();
        let counts: Vec<u64> = times.buckets.iter().map(|(_, count)| *count).collect();
        assert_eq!(counts, [1, 2, 2, 2, 2, 3, 3, 3, 3, 3]);
        assert_eq!((times.count, times.total), (4, Duration::from_micros(7_032_001)));
    }
}
