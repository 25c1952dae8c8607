//! One crash-matrix test case (called a cell) and its result.
//!
//! A test case consists of a runbook, a process to kill, and the moment to kill it. Its verdict lists the reasons why
//! it failed, if it did.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    crash_target::{CrashTiming, ProcessToCrash},
    end_state::ObservedEndState,
    procedure::ShippedRunbook,
};

/// One crash test case: a runbook, the process to kill, and when to kill it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CrashTestCase {
    pub runbook: ShippedRunbook,
    pub party: ProcessToCrash,
    pub moment: CrashTiming,
}

impl CrashTestCase {
    /// Returns the reason why this test case has no process to kill, if so. That happens when it should kill a database
    /// server but the runbook uses none.
    pub fn no_victim_reason(&self) -> Option<&'static str> {
        self.runbook.no_database.filter(|_| self.party == ProcessToCrash::Database)
    }

    pub fn id(&self) -> String {
        format!("{} {} {}", self.runbook.id(), self.party, self.moment)
    }
}

/// The result of running a runbook with no injected faults. Crash test cases are compared with this baseline.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CrashFreeBaselineRun {
    pub end_state: ObservedEndState,
    pub ordered: BTreeSet<String>,
    pub begun: BTreeSet<String>,
    pub asked: BTreeSet<String>,
    /// The number of steps in the run's plan.
    pub steps: usize,
    pub seconds: f64,
}

/// The time that a crash test case spent in each phase, in seconds. If one run of the runbook covers several test
/// cases, the time is divided among them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct CrashTestPhaseDurations {
    /// The time spent setting up the test environment for the runbook.
    pub world: f64,
    /// The time spent executing the runbook, including all injected faults.
    pub run: f64,
    /// The time spent waiting for the test environment to stabilize after the run.
    pub rest: f64,
}

impl CrashTestPhaseDurations {
    pub fn sum(&self) -> f64 {
        self.world + self.run + self.rest
    }

    /// Divides the durations evenly among `cells` test cases that were covered by the same run of the runbook.
    pub fn share(&self, cells: usize) -> Self {
        let cells = cells.max(1) as f64;
        Self { world: self.world / cells, run: self.run / cells, rest: self.rest / cells }
    }

    pub fn add(&mut self, other: &Self) {
        self.world += other.world;
        self.run += other.run;
        self.rest += other.rest;
    }
}

/// The result of one crash test case.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct CrashTestVerdict {
    /// The number of runbook steps at which a process was killed.
    ///
    /// The field `late` counts the kills that came after the step's task had already finished. The field `steps` counts
    /// all steps that ran on an agent or prompted the operator.
    pub struck: usize,
    pub late: usize,
    pub steps: usize,
    /// The number of times that a process was killed again while it was recovering.
    pub again: usize,
    /// The reason for each halt of the run.
    pub halts: Vec<String>,
    pub facts: usize,
    /// The total duration of all attempts.
    pub seconds: f64,
    /// The total duration of all attempts, split by phase.
    pub spent: CrashTestPhaseDurations,
    /// The runbooks that ran earlier in this test environment, if it was reused. The same kind of crash was injected
    /// into those runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub behind: Vec<String>,
    /// How many times this test case was attempted. The fields `seconds` and `spent` are totals over all attempts. The
    /// field `before` describes the earlier attempts. All other fields describe only the last attempt.
    pub tries: usize,
    /// Descriptions of the mistimed kills in earlier attempts. A kill is mistimed if it missed the point in the step
    /// that it was meant to hit.
    pub before: Vec<String>,
    /// A description of each check that failed. The test case has failed if this list is not empty.
    pub red: Vec<String>,
    /// Descriptions of the kills that missed the point in the step that they were meant to hit. If there are any, the
    /// test case was not fully tested.
    pub missed: Vec<String>,
}

impl CrashTestVerdict {
    pub fn is_green(&self) -> bool {
        self.red.is_empty() && self.missed.is_empty()
    }

    /// Whether to run the test case again: no check failed, but some kills were mistimed. A mistimed kill is a flaw of
    /// the test, not of Baton.
    pub fn should_retry(&self) -> bool {
        self.red.is_empty() && !self.missed.is_empty()
    }
}
