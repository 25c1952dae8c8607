//! Determines the cluster's time from the most recent reading of each coordinator's clock. The cluster's time is the
//! highest time that a majority of the clocks has reached.
//!
//! The time since each reading is measured with this machine's monotonic clock, not its wall clock. A jump of the local
//! wall clock therefore does not affect the peers' readings, and they outvote it immediately.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::time::Moment;

/// Maximum round-trip time for reading a peer's clock. Slower readings are dropped, because their error can be half of
/// the round trip.
const ROUND_TRIP_MAX_MS: u64 = 2_000;
/// The local clock is used while it is within this many milliseconds of the majority's time, because it has no network
/// jitter.
const TOLERANCE_MS: u64 = 2_000;
/// A clock that differs from the majority's time by more than this raises an alert.
const SKEW_MAX_MS: u64 = 5_000;

/// A coordinator's wall-clock time, paired with the local monotonic time at which it was read.
#[derive(Debug, Clone, Copy)]
pub struct ClockReading {
    pub wall: Moment,
    pub monotonic_ms: u64,
}

impl ClockReading {
    fn at(self, monotonic_ms: u64) -> Moment {
        Moment(self.wall.0.saturating_add(monotonic_ms.saturating_sub(self.monotonic_ms)))
    }
}

#[derive(Debug, Default)]
pub struct PeerClocks {
    readings: BTreeMap<String, ClockReading>,
    /// The other coordinators that vote.
    voting_peers: BTreeSet<String>,
    /// The number of voting coordinators, including this one. Zero until the membership is known.
    voters: usize,
}

impl PeerClocks {
    pub fn set_voters(&mut self, voting_peers: BTreeSet<String>, voters: usize) {
        (self.voting_peers, self.voters) = (voting_peers, voters);
    }

    /// Records a peer's wall-clock time. `sent_ms` and `received_ms` are the local monotonic times of the request and
    /// the response.
    pub fn record(&mut self, peer: &str, wall: Moment, sent_ms: u64, received_ms: u64) {
        let round_trip_ms = received_ms.saturating_sub(sent_ms);
        if round_trip_ms <= ROUND_TRIP_MAX_MS {
            self.readings.insert(peer.to_owned(), ClockReading { wall, monotonic_ms: sent_ms + round_trip_ms / 2 });
        }
    }

    /// Returns the time that a majority of the coordinators' clocks has reached, or `None` until a majority has been
    /// read. If only two clocks are known, the earlier one is used.
    pub fn majority_time(&self, own: ClockReading) -> Option<Moment> {
        if self.voters == 0 {
            return None;
        }
        let peers = self.voting_peers.iter().filter_map(|peer| self.readings.get(peer));
        let mut times: Vec<Moment> = peers.map(|reading| reading.at(own.monotonic_ms)).chain([own.wall]).collect();
        times.sort_unstable();
        let time = times.into_iter().rev().nth(self.voters / 2)?;
        Some(if time.0.abs_diff(own.wall.0) <= TOLERANCE_MS { own.wall } else { time })
    }

    /// The coordinators whose clocks differ too much from the majority's time, and by how many milliseconds each is ahead.
    pub fn skews(&self, local_name: &str, own: ClockReading) -> BTreeMap<String, i64> {
        let Some(time) = self.majority_time(own) else { return BTreeMap::new() };
        let peers = self.readings.iter().map(|(peer, reading)| (peer.as_str(), reading.at(own.monotonic_ms)));
        let skewed = peers.chain([(local_name, own.wall)]).filter(|(_, wall)| wall.0.abs_diff(time.0) > SKEW_MAX_MS);
        skewed.map(|(name, wall)| (name.to_owned(), wall.0.wrapping_sub(time.0).cast_signed())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000;
    const HOUR: u64 = 3_600_000;

    /// Builds the clock readings of a cluster with three voters. Each peer's clock was read at monotonic time 0.
    fn clocks(peers: &[(&str, u64)]) -> PeerClocks {
        let mut clocks = PeerClocks::default();
        clocks.set_voters(["c2".to_owned(), "c3".to_owned()].into(), 3);
        for (peer, wall) in peers {
            clocks.record(peer, Moment(*wall), 0, 0);
        }
        clocks
    }

    fn own(wall: u64, monotonic_ms: u64) -> ClockReading {
        ClockReading { wall: Moment(wall), monotonic_ms }
    }

    #[test]
    fn wrong_local_clock_is_outvoted_and_reported() {
        let clocks = clocks(&[("c2", NOW), ("c3", NOW)]);
        for (wall, skew) in [(NOW + 500 + HOUR, 3_600_000), (NOW + 500 - HOUR, -3_600_000)] {
            assert_eq!(clocks.majority_time(own(wall, 500)), Some(Moment(NOW + 500)));
            assert_eq!(clocks.skews("c1", own(wall, 500)), BTreeMap::from([("c1".to_owned(), skew)]));
        }
    }

    #[test]
    fn local_clock_is_used_within_tolerance_of_majority() {
        let clocks = clocks(&[("c2", NOW), ("c3", NOW)]);
        assert_eq!(clocks.majority_time(own(NOW + 300, 0)), Some(Moment(NOW + 300)));
        assert!(clocks.skews("c1", own(NOW + 300, 0)).is_empty());
    }

    #[test]
    fn earlier_of_two_disagreeing_clocks_is_used() {
        assert_eq!(clocks(&[("c2", NOW)]).majority_time(own(NOW + HOUR, 0)), Some(Moment(NOW)));
        assert_eq!(clocks(&[("c2", NOW + HOUR)]).majority_time(own(NOW, 0)), Some(Moment(NOW)));
    }

    #[test]
    fn clock_majority_ignores_non_voters_and_slow_responses() {
        let mut clocks = clocks(&[("spare", NOW)]);
        clocks.record("c2", Moment(NOW), 0, ROUND_TRIP_MAX_MS + 1);
        assert_eq!(clocks.majority_time(own(NOW, 0)), None);
    }
}
