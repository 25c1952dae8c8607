//! Tracks one session's heartbeats: when each was sent, and which was last acknowledged.
//!
//! The agent uses these times to measure leases and to detect stale messages. It relies only on its own clock, never on
//! the coordinator's.

use std::{collections::VecDeque, time::Duration};

use baton_model::{group::RENEWALS_PER_LEASE, time::TimeSpan};

/// If more heartbeats than this are unanswered, the oldest is forgotten.
const UNANSWERED_MAX: usize = 128;
const PERIOD_MIN: Duration = Duration::from_millis(50);
/// Heartbeat period while a primary waits for the lease renewal that it needs before it may serve clients.
const URGENT_PERIOD: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub struct HeartbeatTracker {
    sequence: u64,
    sent: VecDeque<(u64, u64)>,
    /// When the last acknowledged heartbeat was sent. Until the first acknowledgement, this is when the `Hello` was
    /// sent.
    answered_ms: u64,
}

impl HeartbeatTracker {
    pub fn new(hello_ms: u64) -> Self {
        Self { sequence: 0, sent: VecDeque::new(), answered_ms: hello_ms }
    }

    /// Records a heartbeat and returns its sequence number. `now_ms` must be read before the heartbeat is sent.
    pub fn send(&mut self, now_ms: u64) -> u64 {
        self.sequence += 1;
        if self.sent.len() >= UNANSWERED_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back((self.sequence, now_ms));
        self.sequence
    }

    /// Returns when the acknowledged heartbeat was sent, or `None` for a duplicate acknowledgement. Earlier
    /// unacknowledged heartbeats are discarded.
    pub fn acknowledge(&mut self, sequence: u64) -> Option<u64> {
        let at = self.sent.iter().position(|(number, _)| *number == sequence)?;
        let (_, sent_ms) = self.sent.drain(..=at).next_back()?;
        self.answered_ms = self.answered_ms.max(sent_ms);
        Some(sent_ms)
    }

    /// Whether a message that arrives now may have been in transit for longer than the shortest lease duration. This is
    /// assumed if more than that duration has passed since the last acknowledged heartbeat was sent.
    pub fn is_stale(&self, shortest: Option<TimeSpan>, now_ms: u64) -> bool {
        shortest.is_some_and(|lasts| now_ms.saturating_sub(self.answered_ms) > lasts.0)
    }
}

/// Returns the heartbeat period: the one requested by the coordinator, shortened to fit several heartbeats into the
/// shortest lease.
pub fn period(requested: Duration, shortest: Option<TimeSpan>, urgent: bool) -> Duration {
    let leased = shortest.map(|lasts| lasts.to_std() / RENEWALS_PER_LEASE);
    let period = leased.map_or(requested, |leased| leased.min(requested));
    if urgent { period.min(URGENT_PERIOD) } else { period }.max(PERIOD_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_or_duplicate_heartbeat_acknowledgement_is_ignored() {
        let mut heartbeats = HeartbeatTracker::new(100);
        let (first, second) = (heartbeats.send(1_000), heartbeats.send(2_000));
        assert_eq!(heartbeats.acknowledge(9), None, "no such heartbeat was sent");
        assert_eq!(heartbeats.acknowledge(second), Some(2_000));
        assert_eq!(
            (heartbeats.acknowledge(first), heartbeats.acknowledge(second)),
            (None, None),
            "late and duplicate acknowledgements are ignored"
        );
        let lasts = Some(TimeSpan(500));
        assert!(
            !heartbeats.is_stale(lasts, 2_500)
                && heartbeats.is_stale(lasts, 2_501)
                && !heartbeats.is_stale(None, 99_999)
        );
        assert!(
            HeartbeatTracker::new(100).is_stale(lasts, 601),
            "no heartbeat has been acknowledged since the session began"
        );
        for now_ms in 0..1_000 {
            heartbeats.send(now_ms);
        }
        assert!(heartbeats.sent.len() <= UNANSWERED_MAX);
    }

    #[test]
    fn heartbeat_period_is_capped_by_shortest_lease() {
        let requested = Duration::from_secs(2);
        for (lasts, expected) in [(None, 2_000), (Some(60_000), 2_000), (Some(5_000), 1_000), (Some(100), 50)] {
            assert_eq!(period(requested, lasts.map(TimeSpan), false).as_millis(), expected, "{lasts:?}");
        }
        assert_eq!(period(requested, Some(TimeSpan(60_000)), true).as_millis(), 200);
    }
}
