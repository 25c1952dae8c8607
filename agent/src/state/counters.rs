//! Counters of the agent's activity since startup. The executor updates them and the metrics endpoint reads them; no
//! decision depends on them.

use std::collections::BTreeMap;

use baton_model::{ids::GroupName, outcome::TaskOutcome};

/// Counters of the agent's activity since startup. Memory use is bounded by the number of distinct actions and groups.
#[derive(Debug, Clone, Default)]
pub struct AgentCounters {
    /// Coordinators that have a session with this agent now.
    pub coordinators: usize,
    tasks: BTreeMap<(String, TaskOutcome), u64>,
    stops: BTreeMap<(GroupName, bool), u64>,
}

impl AgentCounters {
    pub fn record_task(&mut self, action: &str, outcome: TaskOutcome) {
        *self.tasks.entry((action.to_owned(), outcome)).or_default() += 1;
    }

    /// Counts an attempt by the agent to stop a component on its own initiative.
    pub fn record_stop(&mut self, group: &GroupName, failed: bool) {
        *self.stops.entry((group.clone(), failed)).or_default() += 1;
    }

    /// Task counts by action and outcome.
    pub fn tasks(&self) -> impl Iterator<Item = (&str, TaskOutcome, u64)> {
        self.tasks.iter().map(|((action, outcome), count)| (action.as_str(), *outcome, *count))
    }

    /// Stop counts by group and by whether the stop failed.
    pub fn stops(&self) -> impl Iterator<Item = (&GroupName, bool, u64)> {
        self.stops.iter().map(|((group, failed), count)| (group, *failed, *count))
    }
}
