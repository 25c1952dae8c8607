//! The result of one simulation, which the simulation's child process reports to the runner.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::plan::SimulationPlan;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SimulationResult {
    pub seed: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<SimulationFailure>,
    /// The simulated duration, in seconds.
    pub seconds: f64,
    /// The number of network messages delivered plus the number of changes made on hosts.
    pub events: u64,
    pub entries: u64,
    pub runs: u64,
    pub effects: u64,
    pub crashes: u64,
    /// The number of power cuts that the simulation plan timed to hit at a disk sync (fsync), and that did happen.
    pub cuts: u64,
    /// The number of disk syncs on the coordinator chosen for a power cut, counted until the last membership change
    /// completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub syncs: Option<u64>,
    pub coverage: CoverageCounts,
    /// The number of lines in the trace. Like the trace's digest, it is the same in every run of a seed.
    pub lines: u64,
    pub digest: String,
    /// The real CPU time that the simulation used, in seconds.
    pub cpu_seconds: f64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SimulationFailure {
    pub invariant: String,
    pub what: String,
    /// When the violation was detected, in simulated seconds.
    pub at: f64,
    /// When fault injection began, in simulated seconds.
    #[serde(default)]
    pub begun: f64,
    pub last_lines: Vec<String>,
    pub plan: SimulationPlan,
}

impl SimulationResult {
    /// The result for a simulation that did not complete.
    pub fn broken(plan: SimulationPlan, invariant: &str, message: String, at: f64, last_lines: Vec<String>) -> Self {
        let seed = plan.seed;
        // The time at which fault injection began is unknown here, so report 0. The code that reduces a failing plan
        // then keeps every event that might have preceded the failure.
        let failure =
            SimulationFailure { invariant: invariant.to_owned(), what: message, at, begun: 0.0, last_lines, plan };
        Self {
            seed,
            failure: Some(failure),
            seconds: at,
            events: 0,
            entries: 0,
            runs: 0,
            effects: 0,
            crashes: 0,
            cuts: 0,
            syncs: None,
            coverage: CoverageCounts::default(),
            lines: 0,
            digest: String::new(),
            cpu_seconds: 0.0,
        }
    }

    pub fn spinning(plan: SimulationPlan, message: String, at: f64, last_lines: Vec<String>) -> Self {
        Self::broken(plan, "no spin", message, at, last_lines)
    }
}

/// How often each fault, command and outcome of a scenario occurred, by topic.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct CoverageCounts(BTreeMap<String, BTreeMap<String, u64>>);

impl CoverageCounts {
    pub fn add(&mut self, topic: &str, name: &str, count: u64) {
        *self.0.entry(topic.to_owned()).or_default().entry(name.to_owned()).or_default() += count;
    }

    pub fn merge(&mut self, other: &Self) {
        for (topic, counts) in &other.0 {
            counts.iter().for_each(|(name, count)| self.add(topic, name, *count));
        }
    }
}

impl fmt::Display for CoverageCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(topic, counts)| {
            let counts: Vec<String> = counts.iter().map(|(name, count)| format!("{name} {count}")).collect();
            writeln!(f, "{topic}: {}", counts.join(", "))
        })
    }
}
