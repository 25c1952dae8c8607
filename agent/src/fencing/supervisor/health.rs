//! Derives health from probe results. A component fails after `checks` consecutive failed probes, so a single failure
//! is tolerated.

use baton_model::assignment::ComponentHealth;

use crate::probe::ProbeResult;

/// Counts consecutive failed probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeFailureCounter {
    failures: u32,
    checks: u32,
}

impl ProbeFailureCounter {
    pub fn new(checks: u32) -> Self {
        Self { failures: 0, checks: checks.max(1) }
    }

    /// Whether the last conclusive probe failed.
    pub fn has_failures(&self) -> bool {
        self.failures > 0
    }

    /// Whether the component counts as failed: it has died, or `checks` probes in a row have failed.
    pub fn has_failed(&self) -> bool {
        self.failures >= self.checks
    }

    /// Records a probe result and returns the component's health. If the process has died, the component counts as
    /// failed at once, without waiting for further probes.
    pub fn record(&mut self, result: &ProbeResult) -> ComponentHealth {
        match result {
            ProbeResult::Healthy(_) => self.failures = 0,
            ProbeResult::Unhealthy(_) | ProbeResult::Stopped(_) | ProbeResult::Transitioning(_) => {
                self.failures = self.failures.saturating_add(1)
            }
            ProbeResult::Died(_) => self.failures = self.checks,
            // An inconclusive probe does not change the count.
            ProbeResult::Unknown(_) => return ComponentHealth::Unknown,
        }
        match self.failures {
            0 => ComponentHealth::Healthy,
            bad if bad >= self.checks => ComponentHealth::Failed,
            _ => ComponentHealth::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn component_is_marked_failed_after_repeated_probe_failures_or_process_death() {
        let answer = |letter: char| match letter {
            '+' => ProbeResult::Healthy(String::new()),
            '-' => ProbeResult::Unhealthy(String::new()),
            '~' => ProbeResult::Transitioning(String::new()),
            '0' => ProbeResult::Stopped(String::new()),
            'x' => ProbeResult::Died(String::new()),
            _ => ProbeResult::Unknown(String::new()),
        };
        let cases = [("+--+-~0", "hUUhUUF"), ("x-+-", "FFhU"), ("-?--", "UUUF"), ("---+", "UUFh"), ("x?+", "FUh")];
        for (answers, expected) in cases {
            let mut count = ProbeFailureCounter::new(3);
            let seen: String = (answers.chars())
                .map(|letter| match count.record(&answer(letter)) {
                    ComponentHealth::Healthy => 'h',
                    ComponentHealth::Failed => 'F',
                    _ => 'U',
                })
                .collect();
            assert_eq!(seen, expected, "{answers}");
        }
        assert_eq!(ProbeFailureCounter::new(0).record(&answer('-')), ComponentHealth::Failed);
    }
}
