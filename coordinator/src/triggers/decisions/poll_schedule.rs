//! Decides when the leader next polls the coordinators. One poll runs at a time, and all times are monotonic.

use baton_engine::failure_detection::FailureDetectionPollTimer;
use baton_model::time::{Moment, TimeSpan};

/// The interval between polls while no failure is suspected.
pub(super) const POLL_INTERVAL: TimeSpan = TimeSpan(200);
/// After a poll, the leader pauses for as long as the poll took, up to this time, so that a flapping component does not
/// keep all coordinators busy.
const PAUSE_MAX: TimeSpan = TimeSpan(50);
const NEVER: Moment = Moment(u64::MAX);

pub(super) struct PollSchedule {
    timer: FailureDetectionPollTimer,
    phase: PollPhase,
    /// The earliest time for which a poll has been asked since the last one began.
    wanted: Moment,
}

#[derive(Clone, Copy)]
enum PollPhase {
    Polling { began: Moment },
    Assessing { began: Moment, ended: Moment },
    Paused { until: Moment },
}

impl PollSchedule {
    pub fn new() -> Self {
        let timer = FailureDetectionPollTimer::new(POLL_INTERVAL);
        Self { timer, phase: PollPhase::Paused { until: Moment(0) }, wanted: Moment(0) }
    }

    pub fn request(&mut self, time: Moment) {
        self.wanted = self.wanted.min(time);
    }

    /// Polls at once, and again soon if only some coordinators have the agent's report by then.
    pub fn note_component_failure(&mut self) {
        self.timer = FailureDetectionPollTimer::new(POLL_INTERVAL);
        self.request(Moment(0));
    }

    pub fn note_responses(&mut self, clock: Moment) {
        if let PollPhase::Polling { began } = self.phase {
            self.phase = PollPhase::Assessing { began, ended: clock };
        }
    }

    /// Ends the assessment of the last poll, if there is one.
    pub fn note_assessed(&mut self, is_suspected: impl FnOnce() -> bool) {
        if let PollPhase::Assessing { began, ended } = self.phase {
            let interval = self.timer.next(None, is_suspected());
            self.request(ended.plus(interval));
            self.phase = PollPhase::Paused { until: ended.plus(ended.since(began).min(PAUSE_MAX)) };
        }
    }

    /// `None` until the last poll has been assessed.
    pub fn next_time(&self) -> Option<Moment> {
        let PollPhase::Paused { until } = self.phase else { return None };
        Some(self.wanted.max(until))
    }

    /// Returns whether a poll is due, which then counts as begun.
    pub fn begin(&mut self, clock: Moment) -> bool {
        let is_due = self.next_time().is_some_and(|time| time <= clock);
        if is_due {
            (self.phase, self.wanted) = (PollPhase::Polling { began: clock }, NEVER);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_during_a_poll_starts_another_after_the_pause() {
        for (has_failed, expected) in [(false, 1_220), (true, 1_040)] {
            let mut schedule = PollSchedule::new();
            assert!(schedule.begin(Moment(1_000)) && !schedule.begin(Moment(1_010)));
            if has_failed {
                schedule.note_component_failure();
            }
            schedule.note_responses(Moment(1_020));
            schedule.note_assessed(|| false);
            assert_eq!(schedule.next_time(), Some(Moment(expected)));
        }
    }
}
