//! Estimates how long a standby needs to replay its backlog, from its positions in recent samples.

use std::collections::{BTreeMap, VecDeque};

use baton_model::time::{Moment, TimeSpan};

/// The rate is the average over this time.
const WINDOW: TimeSpan = TimeSpan::from_secs(10);

type Positions = BTreeMap<String, u64>;

/// A standby's positions since it fell behind. One that keeps up shows only how fast the primary writes.
#[derive(Default)]
pub(super) struct ReplayHistory(VecDeque<(Moment, Positions)>);

impl ReplayHistory {
    /// `positions` is `None` if the standby is not behind.
    pub fn record(&mut self, seen: Moment, positions: Option<Positions>) {
        let Some(positions) = positions else { return self.0.clear() };
        self.0.push_back((seen, positions));
        while self.0.get(1).is_some_and(|(second, _)| seen.since(*second) >= WINDOW) {
            self.0.pop_front();
        }
    }

    /// Returns the time that the slowest advancing stream needs to reach `goal`, if any is behind.
    pub fn time_to_reach(&self, goal: &Positions) -> Option<TimeSpan> {
        let ((start, first), (end, last)) = self.0.front().zip(self.0.back())?;
        let of_stream = |(stream, position): (&String, &u64)| {
            let replayed = position.checked_sub(*first.get(stream)?)?;
            let backlog = goal.get(stream)?.checked_sub(*position)?;
            backlog.saturating_mul(end.since(*start).0).checked_div(replayed).map(TimeSpan)
        };
        last.iter().filter_map(of_stream).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(position: u64) -> Positions {
        [("wal".to_owned(), position)].into()
    }

    #[test]
    fn estimate_divides_backlog_by_recent_rate() {
        let mut history = ReplayHistory::default();
        history.record(Moment(0), Some(at(0)));
        assert_eq!(history.time_to_reach(&at(1000)), None, "one sample has no rate");

        for second in 1..=30_u64 {
            history.record(Moment(second * 1000), Some(at(second.min(10) * 50 + second.saturating_sub(10) * 4)));
        }
        assert_eq!(history.time_to_reach(&at(780)), Some(TimeSpan::from_secs(50)));

        history.record(Moment(31_000), None);
        assert_eq!(history.time_to_reach(&at(780)), None);
    }
}
