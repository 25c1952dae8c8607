//! Reports the progress of a crash matrix run and estimates the remaining time. The elapsed time is a parameter, so
//! this code is pure.
//!
//! The estimate is extrapolated from the finished test cases, so it needs no knowledge of the machine or the
//! concurrency.

use std::time::Duration;

use crate::{
    cell::CrashTestCase,
    crash_target::{CrashTiming, ProcessToCrash},
};

/// Counts finished crash test cases, weighted by their expected duration.
#[derive(Debug, Clone, Default)]
pub struct CrashMatrixProgress {
    cells: usize,
    finished: usize,
    weight: u32,
    weight_finished: u32,
}

impl CrashMatrixProgress {
    /// Creates a progress tracker for these crash test cases, with none finished.
    pub fn of(cells: &[CrashTestCase]) -> Self {
        Self { cells: cells.len(), weight: cells.iter().map(weight).sum(), ..Self::default() }
    }

    pub fn mark_finished(&mut self, cell: &CrashTestCase) {
        self.finished += 1;
        self.weight_finished += weight(cell);
    }

    /// Estimates the remaining time. Returns `None` until the first test case has finished.
    pub fn remaining_time(&self, elapsed: Duration) -> Option<Duration> {
        let left = f64::from(self.weight.saturating_sub(self.weight_finished));
        (self.weight_finished > 0).then(|| elapsed.mul_f64(left / f64::from(self.weight_finished)))
    }

    /// Formats the progress as `12 of 452, about 31 min left`.
    pub fn format(&self, elapsed: Duration) -> String {
        let Self { cells, finished: ended, .. } = self;
        match self.remaining_time(elapsed).map(|rest| rest.as_secs().div_ceil(60)) {
            Some(minutes) if ended < cells => format!("{ended} of {cells}, about {minutes} min left"),
            _ => format!("{ended} of {cells}"),
        }
    }
}

/// Returns a crash test case's approximate duration in seconds, which is dominated by the recovery from the kill at
/// each step. Used only as a relative weight.
fn weight(cell: &CrashTestCase) -> u32 {
    let run = 10;
    let kill_cost = match cell.party {
        // Test cases that kill the CLI are cheap, because all their crash moments share one run.
        ProcessToCrash::CommandLine => return 5,
        ProcessToCrash::Follower => 1,
        ProcessToCrash::Agent => 6,
        ProcessToCrash::Leader => 10,
        ProcessToCrash::Everything => 15,
        ProcessToCrash::Database => 20,
    };
    run + if cell.moment == CrashTiming::Again { 2 * kill_cost } else { kill_cost }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::matrix;

    #[test]
    fn remaining_time_is_extrapolated_from_finished_test_cases() {
        let cells: Vec<CrashTestCase> =
            matrix::all().into_iter().filter(|cell| cell.party == ProcessToCrash::Agent).collect();
        let similar: Vec<CrashTestCase> =
            cells.into_iter().filter(|cell| cell.moment == CrashTiming::Before).take(10).collect();
        let mut progress = CrashMatrixProgress::of(&similar);
        let elapsed = Duration::from_secs(120);
        assert_eq!((progress.remaining_time(elapsed), progress.format(elapsed)), (None, "0 of 10".to_owned()));
        similar[..4].iter().for_each(|cell| progress.mark_finished(cell));
        assert_eq!(progress.remaining_time(elapsed), Some(Duration::from_secs(180)));
        assert_eq!(progress.format(elapsed), "4 of 10, about 3 min left");
        similar[4..].iter().for_each(|cell| progress.mark_finished(cell));
        assert_eq!(
            (progress.remaining_time(elapsed), progress.format(elapsed)),
            (Some(Duration::ZERO), "10 of 10".to_owned())
        );
    }

    #[test]
    fn estimated_test_duration_grows_with_crash_recovery_time() {
        let of = |party, moment| {
            weight(matrix::all().iter().find(|cell| (cell.party, cell.moment) == (party, moment)).unwrap())
        };
        assert!(of(ProcessToCrash::Database, CrashTiming::Again) > of(ProcessToCrash::Database, CrashTiming::Before));
        assert!(of(ProcessToCrash::Leader, CrashTiming::Before) > of(ProcessToCrash::Follower, CrashTiming::Before));
    }
}
