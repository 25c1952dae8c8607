//! Decides which crash test cases can be covered by one run, and which runs can use the same test environment. This
//! code is pure.
//!
//! Setting up an environment often takes as long as a run. Where possible, a runbook therefore starts from the state
//! that the previous runbook left.
//!
//! A run kills its target process at every step, usually at one point: before, during or after the step. If the target
//! is the CLI, one run can test all these points. Killing any other process stalls the run, so several kills within a
//! step would affect each other.

use crate::{
    cell::CrashTestCase,
    crash_target::{CrashTiming, ProcessToCrash},
    procedure::ShippedRunbook,
};

/// One run of a runbook, with the kind of process to kill and the moments at which to kill it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CrashTestRun {
    pub runbook: ShippedRunbook,
    pub party: ProcessToCrash,
    /// The points in each step at which this run kills its target. Usually there is one. If there are several, a
    /// separate copy of the target process is started for each.
    pub moments: Vec<CrashTiming>,
}

impl CrashTestRun {
    pub fn cells(&self) -> impl Iterator<Item = CrashTestCase> {
        let (runbook, party) = (self.runbook, self.party);
        self.moments.iter().map(move |moment| CrashTestCase { runbook, party, moment: *moment })
    }

    /// Returns the name under which this run's logs are saved.
    pub fn id(&self) -> String {
        let moments: Vec<&str> = self.moments.iter().map(|moment| moment.label()).collect();
        format!("{} {} {}", self.runbook.id(), self.party, moments.join(" "))
    }

    fn follows(&self, other: &Self) -> bool {
        self.runbook.follows(&other.runbook) && self.party == other.party && self.moments == other.moments
    }
}

/// Turns these crash test cases into runs, and groups the runs into series. The runs of one series execute in order in
/// the same test environment.
pub fn of_cells(cells: &[CrashTestCase]) -> Vec<Vec<CrashTestRun>> {
    let mut trials: Vec<CrashTestRun> = Vec::new();
    for CrashTestCase { runbook, party, moment } in cells.iter().copied() {
        let takes = |test_run: &&mut CrashTestRun| {
            party.has_no_dependents() && test_run.runbook == runbook && test_run.party == party
        };
        match trials.iter_mut().find(takes) {
            Some(test_run) => test_run.moments.push(moment),
            None => trials.push(CrashTestRun { runbook, party, moments: vec![moment] }),
        }
    }
    in_series(trials, CrashTestRun::follows)
}

/// Groups the fault-free baseline runs of these runbooks into series that can each share one test environment.
pub fn of_runbooks(runbooks: Vec<ShippedRunbook>) -> Vec<Vec<ShippedRunbook>> {
    in_series(runbooks, ShippedRunbook::follows)
}

/// Splits the items into chains. Within a chain, `follows(item, previous)` holds for each item and the one before it.
fn in_series<T>(mut rest: Vec<T>, follows: impl Fn(&T, &T) -> bool) -> Vec<Vec<T>> {
    let mut all = Vec::new();
    while !rest.is_empty() {
        let first = rest.iter().position(|one| !rest.iter().any(|other| follows(one, other)));
        let mut series = vec![rest.remove(first.expect("runbook dependencies have no cycle"))];
        while let Some(next) = rest.iter().position(|one| follows(one, &series[series.len() - 1])) {
            series.push(rest.remove(next));
        }
        all.push(series);
    }
    all
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::{matrix, procedure::RUNBOOKS};

    fn with_victims() -> Vec<CrashTestCase> {
        matrix::all().into_iter().filter(|cell| cell.no_victim_reason().is_none()).collect()
    }

    #[test]
    fn crash_tests_share_a_run_only_if_they_kill_the_cli() {
        let cells = with_victims();
        let trials: Vec<CrashTestRun> = of_cells(&cells).into_iter().flatten().collect();
        let served: Vec<CrashTestCase> = trials.iter().flat_map(CrashTestRun::cells).collect();
        assert_eq!(served.len(), cells.len());
        assert_eq!(served.into_iter().collect::<BTreeSet<_>>(), cells.into_iter().collect());
        for test_run in trials {
            let runs = if test_run.party == ProcessToCrash::CommandLine { CrashTiming::ALL.len() } else { 1 };
            assert_eq!(test_run.moments.len(), runs, "{}", test_run.id());
        }
    }

    #[test]
    fn crash_tests_of_consecutive_runbooks_share_environment_if_killing_same_process() {
        let all = of_cells(&with_victims());
        for series in &all {
            for pair in series.windows(2) {
                assert!(pair[1].runbook.follows(&pair[0].runbook), "{} after {}", pair[1].id(), pair[0].id());
                assert_eq!((pair[1].party, &pair[1].moments), (pair[0].party, &pair[0].moments));
            }
        }
        let first = all.iter().find(|series| series[0].party == ProcessToCrash::Leader).unwrap();
        let names: Vec<&str> = first.iter().map(|test_run| test_run.runbook.name).collect();
        assert_eq!(names, ["stop", "start", "switchover", "resume-data-movement"]);
    }

    #[test]
    fn runbooks_do_not_share_environment_if_intermediate_runbook_is_skipped() {
        let mut cells = with_victims();
        cells.retain(|cell| cell.runbook.product == "genesys-framework" && cell.runbook.name != "failover");
        cells.retain(|cell| cell.party == ProcessToCrash::Agent && cell.moment == CrashTiming::After);
        assert!(of_cells(&cells).iter().all(|series| series.len() == 1), "{cells:?}");
        assert_eq!(of_cells(&cells).len(), 4);
        assert!(of_cells(&[]).is_empty());
    }

    #[test]
    fn crash_free_runs_of_consecutive_runbooks_share_test_environment() {
        let all = of_runbooks(RUNBOOKS.to_vec());
        let lengths: Vec<usize> = all.iter().map(Vec::len).collect();
        assert_eq!((all.len(), lengths.iter().sum::<usize>()), (16, RUNBOOKS.len()));
        // Check that at most one runbook follows each runbook, because a test environment can be passed on to only one.
        for runbook in RUNBOOKS {
            assert!(RUNBOOKS.iter().filter(|other| other.follows(&runbook)).count() <= 1, "{}", runbook.id());
        }
    }
}
