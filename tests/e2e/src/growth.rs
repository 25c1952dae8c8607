//! Leak detection: decides whether a value grows over time. It uses the slope of all readings, so that no single
//! outlier decides.

use std::time::Duration;

/// The first third of the measurement period is treated as warm-up, and its readings are ignored.
const WARM_UP_DIVISOR: u32 = 3;

/// A time series of one measured value.
#[derive(Debug, Clone, Default)]
pub struct TimeSeries(Vec<(Duration, u64)>);

impl TimeSeries {
    /// Adds a reading. `at` is the time since the first reading and must increase.
    pub fn record(&mut self, at: Duration, value: u64) {
        self.0.push((at, value));
    }

    /// The last value.
    pub fn last(&self) -> u64 {
        self.0.last().map_or(0, |(_, value)| *value)
    }

    /// Estimates how much the value grew after warm-up. The estimate uses the median slope between all pairs of
    /// readings, so temporary spikes do not affect it.
    pub fn growth(&self) -> f64 {
        let end = self.0.last().map_or(Duration::ZERO, |(at, _)| *at);
        let samples: Vec<(f64, f64)> = self
            .0
            .iter()
            .filter(|(at, _)| *at * WARM_UP_DIVISOR >= end)
            .map(|(at, value)| (at.as_secs_f64(), *value as f64))
            .collect();
        let pairs = samples.iter().enumerate().flat_map(|(number, earlier)| {
            samples[number + 1..].iter().map(move |later| (later.1 - earlier.1) / (later.0 - earlier.0))
        });
        let mut slopes: Vec<f64> = pairs.filter(|slope| slope.is_finite()).collect();
        slopes.sort_by(f64::total_cmp);
        let duration = samples.last().zip(samples.first()).map_or(0.0, |(last, first)| last.0 - first.0);
        slopes.get(slopes.len() / 2).map_or(0.0, |median| median * duration)
    }

    /// Whether the estimated growth is too small to be a leak: below `slack`, or below a tenth of the last reading.
    pub fn is_flat(&self, slack: u64) -> bool {
        self.growth() < (self.last() as f64 / 10.0).max(slack as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn readings(value: impl Fn(u64) -> u64) -> TimeSeries {
        let mut readings = TimeSeries::default();
        (0..300).for_each(|second| readings.record(Duration::from_secs(second), value(second)));
        readings
    }

    #[test]
    fn leak_detection_finds_slow_growth_and_ignores_spikes() {
        // A value that rises only during warm-up and then stays the same is not a leak.
        assert!(readings(|second| 1_000 + second.min(60) * 50).is_flat(0));
        // None of these is a leak: a periodically truncated log, a single outlier, and a restarted process.
        assert!(readings(|second| 1_000 + second % 25 * 20).is_flat(0));
        assert!(readings(|second| if second == 299 { 9_000 } else { 1_000 }).is_flat(0));
        assert!(readings(|second| if second % 50 < 5 { 200 } else { 1_000 }).is_flat(0));
        let leaks = readings(|second| 1_000 + second + second % 25 * 20);
        assert!(!leaks.is_flat(0) && leaks.is_flat(500), "{}", leaks.growth());
        // Simulate a slow leak: one more file descriptor every 20 seconds.
        let descriptors = readings(|second| 40 + second / 20);
        assert!((9.0..12.0).contains(&descriptors.growth()) && !descriptors.is_flat(3), "{}", descriptors.growth());
        assert_eq!(TimeSeries::default().growth(), 0.0);
    }
}
