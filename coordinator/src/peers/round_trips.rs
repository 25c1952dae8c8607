//! Finds the peers whose round trips stay close to the interval between Raft heartbeats.

use std::collections::BTreeMap;

/// A busy host is slow for a shorter time, or not on every call.
const SLOW_FOR_MS: u64 = 10_000;
const SLOW_CALLS_MIN: u32 = 3;

#[derive(Debug, Default)]
pub struct PeerRoundTrips(BTreeMap<String, SlowCalls>);

/// The calls to a peer since its last fast one.
#[derive(Debug)]
struct SlowCalls {
    first_ms: u64,
    last_ms: u64,
    count: u32,
    fastest_ms: u64,
}

impl PeerRoundTrips {
    pub fn record(&mut self, peer: &str, sent_ms: u64, received_ms: u64, heartbeat_ms: u64) {
        let round_trip_ms = received_ms.saturating_sub(sent_ms);
        if round_trip_ms <= heartbeat_ms / 2 {
            self.0.remove(peer);
            return;
        }

        let first = SlowCalls { first_ms: sent_ms, last_ms: sent_ms, count: 0, fastest_ms: round_trip_ms };
        let calls = self.0.entry(peer.to_owned()).or_insert(first);
        calls.last_ms = calls.last_ms.max(received_ms);
        calls.count = calls.count.saturating_add(1);
        calls.fastest_ms = calls.fastest_ms.min(round_trip_ms);
    }

    /// Returns the fastest round trip to each slow peer, in milliseconds.
    pub fn slow(&self) -> BTreeMap<String, u64> {
        let lasting = self
            .0
            .iter()
            .filter(|(_, calls)| calls.count >= SLOW_CALLS_MIN && calls.last_ms - calls.first_ms >= SLOW_FOR_MS);
        lasting.map(|(peer, calls)| (peer.clone(), calls.fastest_ms)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_is_slow_only_while_every_call_is() {
        let mut trips = PeerRoundTrips::default();
        for (sent_ms, takes_ms, slow) in [(0, 90, None), (5_000, 70, None), (10_000, 400, Some(70)), (15_000, 40, None)]
        {
            trips.record("c2", sent_ms, sent_ms + takes_ms, 100);
            assert_eq!(trips.slow().get("c2").copied(), slow, "at {sent_ms}");
        }
    }
}
