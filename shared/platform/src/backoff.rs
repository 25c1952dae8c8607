//! Exponential backoff with full jitter.
//!
//! When a coordinator fails, thousands of agents reconnect. Jitter spreads them over the whole interval. The caller
//! supplies the random number, sleeps, and decides when to give up.

use std::time::Duration;

use crate::random::RandomSource;

/// The limits of the retry delay. The delay before retry n is chosen at random from 0 to `min(max, first * 2^n)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackoffOptions {
    /// The upper bound of the first delay.
    pub first: Duration,
    /// The upper bound of all delays.
    pub max: Duration,
    /// The minimum delay. It prevents a busy loop, because a refused connection fails within microseconds.
    pub min: Duration,
}

impl Default for BackoffOptions {
    fn default() -> Self {
        Self { first: Duration::from_millis(100), max: Duration::from_secs(5), min: Duration::from_millis(10) }
    }
}

impl BackoffOptions {
    /// The maximum delay after `failures` earlier failures (0 for the first retry).
    pub fn bound(&self, failures: u32) -> Duration {
        // Cap the exponent at 32 to avoid overflow. By then, any realistic delay has reached `max`.
        let factor = 1_u64 << failures.min(32);
        let bound_ms = (self.first.as_millis() as u64).saturating_mul(factor);
        Duration::from_millis(bound_ms).min(self.max).max(self.min)
    }

    /// Computes the delay from a uniformly random `u64`.
    pub fn wait(&self, failures: u32, drawn: u64) -> Duration {
        let bound_us = self.bound(failures).as_micros() as u64;
        let wait_us = (u128::from(bound_us) * u128::from(drawn) / u128::from(u64::MAX)) as u64;
        Duration::from_micros(wait_us).max(self.min)
    }
}

/// Exponential backoff state: consecutive failures and the delay limits.
#[derive(Debug, Clone)]
pub struct Backoff {
    options: BackoffOptions,
    failures: u32,
}

impl Backoff {
    /// Creates a backoff with no recorded failures.
    pub fn new(options: BackoffOptions) -> Self {
        Self { options, failures: 0 }
    }

    /// Records a failure and returns the delay before the next attempt.
    pub fn next(&mut self, random: &RandomSource) -> Duration {
        let wait = self.options.wait(self.failures, random.next_u64());
        self.failures = self.failures.saturating_add(1);
        wait
    }

    /// Resets the failure count after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }

    /// The number of failures since the last success.
    pub fn failures(&self) -> u32 {
        self.failures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPTIONS: BackoffOptions = BackoffOptions {
        first: Duration::from_millis(100),
        max: Duration::from_secs(5),
        min: Duration::from_millis(10),
    };

    #[test]
    fn maximum_backoff_delay_doubles_until_it_reaches_the_cap() {
        let bounds: Vec<u128> = (0..8).map(|n| OPTIONS.bound(n).as_millis()).collect();
        assert_eq!(bounds, [100, 200, 400, 800, 1_600, 3_200, 5_000, 5_000]);
        assert_eq!(OPTIONS.bound(u32::MAX), OPTIONS.max);
    }

    #[test]
    fn jittered_delay_lies_between_minimum_and_current_maximum() {
        assert_eq!(OPTIONS.wait(3, 0), OPTIONS.min);
        assert_eq!(OPTIONS.wait(3, u64::MAX), Duration::from_millis(800));
        assert_eq!(OPTIONS.wait(3, u64::MAX / 2).as_millis(), 399);
    }

    #[test]
    fn backoff_delays_are_uniformly_distributed() {
        let random = RandomSource::from_seed(1);
        let mut backoff = Backoff::new(OPTIONS);
        for _ in 0..20 {
            backoff.next(&random);
        }
        let waits: Vec<Duration> = (0..1_000).map(|_| backoff.next(&random)).collect();
        assert!(waits.iter().all(|wait| (OPTIONS.min..=OPTIONS.max).contains(wait)));
        for quarter in 0..4 {
            let (from, to) = (OPTIONS.max * quarter / 4, OPTIONS.max * (quarter + 1) / 4);
            let share = waits.iter().filter(|wait| (from..to).contains(*wait)).count();
            assert!((150..350).contains(&share), "{share} of 1000 waits in quarter {quarter}");
        }
        backoff.reset();
        assert!(backoff.next(&random) <= OPTIONS.first);
        assert_eq!(backoff.failures(), 1);
    }
}
