//! A client that polls one HTTP endpoint continuously, to measure downtime as users see it.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use tokio_util::sync::CancellationToken;

use super::program::http_get;

/// The pause between requests, which limits the precision of a measured outage.
const PAUSE: Duration = Duration::from_millis(50);

/// Polls an HTTP endpoint to measure downtime. When dropped, it stops after the current request.
#[derive(Debug)]
pub struct AvailabilityMonitor {
    address: SocketAddr,
    stop: CancellationToken,
    served: Arc<Mutex<Vec<Instant>>>,
}

impl AvailabilityMonitor {
    pub fn start(address: SocketAddr) -> Self {
        let (stop, served) = (CancellationToken::new(), Arc::default());
        tokio::spawn(poll_endpoint(address, stop.clone(), Arc::clone(&served)));
        Self { address, stop, served }
    }

    fn served(&self) -> MutexGuard<'_, Vec<Instant>> {
        self.served.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the next successful response, and returns its time.
    pub async fn wait_for_response(&self, within: Duration) -> Result<Instant> {
        let started = Instant::now();
        loop {
            let last = self.served().last().copied();
            if let Some(last) = last.filter(|last| *last > started) {
                return Ok(last);
            }
            ensure!(started.elapsed() < within, "{} returned no successful response within {within:?}", self.address);
            tokio::time::sleep(PAUSE / 2).await;
        }
    }

    /// Returns the longest gap between two successful responses. Only gaps that ended after `since` count.
    pub fn outage(&self, since: Instant) -> Duration {
        outage(&self.served(), since)
    }
}

impl Drop for AvailabilityMonitor {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

async fn poll_endpoint(address: SocketAddr, stop: CancellationToken, served: Arc<Mutex<Vec<Instant>>>) {
    while !stop.is_cancelled() {
        if matches!(http_get(address, "").await, Ok((200, _))) {
            served.lock().unwrap_or_else(PoisonError::into_inner).push(Instant::now());
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns the longest gap between two successful responses. Only gaps that ended after `since` count.
pub fn outage(served: &[Instant], since: Instant) -> Duration {
    let ended = served.windows(2).filter(|pair| pair[1] > since);
    ended.map(|pair| pair[1].duration_since(pair[0])).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_measurement_ignores_gaps_that_ended_before_given_time() {
        let started = Instant::now();
        let at = |ms: u64| started + Duration::from_millis(ms);
        let served = [0, 10, 5_000, 5_010, 5_910, 5_920].map(at);
        assert_eq!(outage(&served, at(20)), Duration::from_millis(4_990));
        assert_eq!(outage(&served, at(5_000)), Duration::from_millis(900));
        assert_eq!(outage(&served, at(6_000)), Duration::ZERO);
    }
}
