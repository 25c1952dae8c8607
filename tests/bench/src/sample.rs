//! Percentiles and medians of measurements. No I/O.

use std::time::Duration;

/// Measured durations, sorted.
#[derive(Debug, Clone, Default)]
pub struct LatencyDistribution(Vec<f64>);

impl LatencyDistribution {
    /// Stores the durations as milliseconds.
    pub fn of(times: impl IntoIterator<Item = Duration>) -> Self {
        Self::of_ms(times.into_iter().map(|time| time.as_secs_f64() * 1000.0))
    }

    pub fn of_ms(times: impl IntoIterator<Item = f64>) -> Self {
        let mut times: Vec<f64> = times.into_iter().collect();
        times.sort_by(f64::total_cmp);
        Self(times)
    }

    /// Returns the latency at `quantile` (0 to 1) in milliseconds, or 0 if there are no measurements.
    pub fn percentile(&self, quantile: f64) -> f64 {
        let rank = (self.0.len() as f64 * quantile).ceil() as usize;
        self.0.get(rank.clamp(1, self.0.len().max(1)) - 1).copied().unwrap_or_default()
    }

    pub fn median(&self) -> f64 {
        self.percentile(0.5)
    }

    pub fn max(&self) -> f64 {
        self.0.last().copied().unwrap_or_default()
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }
}

/// Returns the median of the values, which may be in any unit.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    LatencyDistribution::of_ms(values).median()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_returns_measured_value_without_interpolation() {
        let sample = LatencyDistribution::of_ms((1..=100).rev().map(f64::from));
        assert_eq!((sample.median(), sample.percentile(0.99), sample.max()), (50.0, 99.0, 100.0));
        assert_eq!(LatencyDistribution::of_ms([7.0]).percentile(0.99), 7.0);
        assert_eq!(LatencyDistribution::default().median(), 0.0);
        assert_eq!(median([3.0, 1.0, 2.0]), 2.0);
    }
}
