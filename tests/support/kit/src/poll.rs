//! Waits for conditions, with a deadline.

use std::{
    panic::Location,
    thread,
    time::{Duration, Instant},
};

use anyhow::Result;

/// The deadline and the interval for a condition that is cheap to check.
const CONDITION_TIMEOUT: Duration = Duration::from_secs(30);
const CONDITION_INTERVAL: Duration = Duration::from_millis(5);

/// Polls until the check succeeds. On timeout, returns the check's last error.
pub fn poll_until<T>(timeout: Duration, description: &str, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        let check_started = Instant::now();
        match check() {
            Ok(value) => return Ok(value),
            Err(error) if started.elapsed() > timeout => {
                return Err(error.context(format!("timed out after {timeout:?} waiting for: {description}")));
            }
            Err(_) => thread::sleep(poll_pause(started, check_started)),
        }
    }
}

/// Returns how long to pause after a failed check. Most checks spawn a process, so a long wait would take CPU time from
/// the servers that it waits for. The pause therefore grows with the wait, and is never shorter than the check.
fn poll_pause(wait_started: Instant, check_started: Instant) -> Duration {
    let backoff = (wait_started.elapsed() / 4).clamp(Duration::from_millis(30), Duration::from_millis(400));
    backoff.max(check_started.elapsed())
}

/// Blocks until a cheap condition holds. Panics on timeout.
#[track_caller]
pub fn block_until(description: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < CONDITION_TIMEOUT, "timed out waiting for: {description}");
        thread::sleep(CONDITION_INTERVAL);
    }
}

/// Like [`block_until`], but lets other tasks run.
pub async fn until(description: &str, mut condition: impl FnMut() -> bool) {
    let started = tokio::time::Instant::now();
    while !condition() {
        assert!(started.elapsed() < CONDITION_TIMEOUT, "timed out waiting for: {description}");
        tokio::time::sleep(CONDITION_INTERVAL).await;
    }
}

/// Like [`until`], for a condition that needs no description. A timeout names the caller's line.
#[track_caller]
pub fn wait_for(condition: impl FnMut() -> bool) -> impl Future<Output = ()> {
    let description = format!("the condition at {}", Location::caller());
    async move { until(&description, condition).await }
}
