//! Exponential backoff for polling: intervals start short and double up to a maximum. A wait then takes at most about
//! twice as long as necessary, and a long wait does not poll too often.

use std::time::Duration;

use super::ActionContext;

/// The first poll interval is the maximum interval divided by this number.
const FIRST_INTERVAL_DIVISOR: u32 = 100;

#[derive(Debug, Clone)]
pub struct PollBackoff {
    next: Duration,
    longest: Duration,
}

impl PollBackoff {
    pub fn up_to(longest: Duration) -> Self {
        Self { next: (longest / FIRST_INTERVAL_DIVISOR).max(Duration::from_millis(1)), longest }
    }

    pub fn next_interval(&mut self) -> Duration {
        let now = self.next.min(self.longest);
        self.next = now * 2;
        now
    }

    /// Sleeps for the next interval. Returns false if the task is cancelled or times out.
    pub async fn pause(&mut self, context: &ActionContext) -> bool {
        context.sleep(self.next_interval()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn poll_interval_never_exceeds_time_already_waited() {
        let longest = Duration::from_millis(500);
        let mut pauses = PollBackoff::up_to(longest);
        let (mut waited, mut last) = (Duration::ZERO, Duration::ZERO);
        for _ in 0..20 {
            last = pauses.next_interval();
            assert!(last <= waited + Duration::from_millis(5), "{last:?} after {waited:?}");
            waited += last;
        }
        assert_eq!(last, longest);
    }
}
