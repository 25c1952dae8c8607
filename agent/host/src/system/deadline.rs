//! The deadline and cancellation token of an operation, and a sleep for polling loops that ends early if either one
//! fires.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// The deadline and cancellation token of a task, or of a part of it.
#[derive(Debug, Clone)]
pub struct DeadlineAndCancellation {
    pub cancel: CancellationToken,
    pub deadline: Instant,
}

impl DeadlineAndCancellation {
    /// Limits that are independent of any task, for work that must go on after the task was cancelled or timed out.
    pub fn detached(timeout: Duration) -> Self {
        Self { cancel: CancellationToken::new(), deadline: Instant::now() + timeout }
    }
    /// The same limits, but with a deadline at most `time_limit` from now.
    pub fn at_most(&self, time_limit: Duration) -> Self {
        Self { cancel: self.cancel.clone(), deadline: self.deadline.min(Instant::now() + time_limit) }
    }
    /// The time until the deadline; zero after it.
    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
    /// Sleeps for `time`. Returns false as soon as the operation is cancelled or times out.
    pub async fn sleep(&self, time: Duration) -> bool {
        let end = Instant::now() + time;
        tokio::select! {
            () = self.cancel.cancelled() => false,
            () = sleep_until(self.deadline.min(end)) => end <= self.deadline,
        }
    }
}
