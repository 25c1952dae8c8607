//! The clock for Raft log entry timestamps. It never goes backwards and never stands still.
//!
//! All deadlines, delays and cooldowns in the replicated state depend on this clock. Suppose that the wall clock is an
//! hour ahead when one entry is written, and is then corrected. The timers must not stall for an hour, so this clock
//! keeps advancing from that entry's timestamp. It advances no faster than real time until the wall clock has caught
//! up.

use baton_model::time::Moment;

/// While the wall clock is behind the latest entry's timestamp, new timestamps advance slower than real time by this
/// factor. This lets the wall clock catch up. Timers may fire late in the meantime, but never early.
const SLOWDOWN_FACTOR: u64 = 2;

/// Computes timestamps for Raft log entries. If the latest entry is ahead of the wall clock, the result is that entry's
/// timestamp, advanced according to the time since this clock first saw the entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogEntryClock {
    latest: Moment,
    noticed_ms: u64,
}

impl LogEntryClock {
    /// Returns the timestamp for a new Raft log entry. `latest` is the timestamp of the latest entry, and
    /// `monotonic_ms` comes from a monotonic clock.
    pub fn now(&mut self, wall: Moment, latest: Moment, monotonic_ms: u64) -> Moment {
        let elapsed = monotonic_ms.saturating_sub(self.noticed_ms) / SLOWDOWN_FACTOR;
        let mut computed = Moment(self.latest.0.saturating_add(elapsed));
        if latest > computed {
            *self = Self { latest, noticed_ms: monotonic_ms };
            computed = latest;
        }
        wall.max(computed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    #[test]
    fn log_timestamps_advance_slowly_after_wall_clock_jumps_back() {
        let mut log_time = LogEntryClock::default();
        let mut latest = Moment(0);
        let mut at = |wall: u64, monotonic_ms: u64| {
            latest = log_time.now(Moment(wall), latest, monotonic_ms);
            latest.0
        };
        assert_eq!(at(10 * HOUR, 5), 10 * HOUR);
        assert_eq!(at(11 * HOUR, 1_005), 11 * HOUR, "an hour ahead");
        assert_eq!(at(10 * HOUR + 2_000, 2_005), 11 * HOUR, "noticed when it is back");
        assert_eq!(at(10 * HOUR + 4_000, 4_005), 11 * HOUR + 1_000);
        // Read the clock every millisecond, to check that rounding errors do not accumulate.
        for ms in 4_005..6_005 {
            at(10 * HOUR + ms, ms);
        }
        assert_eq!(at(10 * HOUR + 6_000, 6_005), 11 * HOUR + 2_000);
        assert_eq!(at(13 * HOUR, 3 * HOUR), 13 * HOUR, "it has caught up");
    }

    #[test]
    fn log_time_is_never_earlier_than_previous_leaders_entries() {
        let mut log_time = LogEntryClock::default();
        assert_eq!(log_time.now(Moment(100), Moment(5_000), 1), Moment(5_000));
        assert_eq!(log_time.now(Moment(200), Moment(5_000), 101), Moment(5_050));
        assert_eq!(
            log_time.now(Moment(300), Moment(9_000), 201),
            Moment(9_000),
            "another leader's clock was further ahead"
        );
    }
}
