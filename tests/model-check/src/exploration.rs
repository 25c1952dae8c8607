//! Runs the model checker and reports its statistics and findings.

use std::{
    collections::BTreeMap,
    fmt::{self, Debug},
    hash::Hash,
    time::{Duration, Instant},
};

use stateright::{Checker, Expectation, HasDiscoveries, Model};

/// The result of model checking one model.
#[derive(Debug)]
pub struct ModelCheckResult {
    /// Whether all reachable states were visited.
    pub complete: bool,
    /// The number of visited states, including duplicates.
    pub states: usize,
    pub unique_states: usize,
    /// The maximum distance from the initial state, in steps.
    pub depth: usize,
    pub duration: Duration,
    /// The violated properties, each with its shortest counterexample.
    pub violations: BTreeMap<&'static str, Vec<String>>,
    /// The conditions that the model was expected to reach in some state, but never reached.
    pub unreached: Vec<&'static str>,
}

/// Explores all states of the model, or stops at the first violation or after `states_max` visited states.
///
/// It uses one thread. With two, lock contention outweighs the gain, and counterexamples may not be the shortest.
pub fn explore<M>(model: M, states_max: usize) -> ModelCheckResult
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + PartialEq + Hash + Debug + Send + Sync + 'static,
    M::Action: Clone + PartialEq + Debug,
{
    let began = Instant::now();
    let checker =
        model.checker().target_state_count(states_max).finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let took = began.elapsed();
    let mut found = checker.discoveries();
    let properties = checker.model().properties();
    let sometimes = properties.iter().filter(|property| property.expectation == Expectation::Sometimes);
    let unreached = sometimes.map(|property| property.name).filter(|name| !found.contains_key(name)).collect();
    let mut violations = BTreeMap::new();
    for property in properties.iter().filter(|property| property.expectation == Expectation::Always) {
        if let Some(path) = found.remove(property.name) {
            let steps = path.into_actions().into_iter().map(|action| checker.model().format_action(&action));
            violations.insert(property.name, steps.collect());
        }
    }
    ModelCheckResult {
        // If no property was violated, the model checker finishes only at the limit or after every state.
        complete: violations.is_empty() && checker.state_count() < states_max,
        states: checker.state_count(),
        unique_states: checker.unique_state_count(),
        depth: checker.max_depth(),
        duration: took,
        violations,
        unreached,
    }
}

impl ModelCheckResult {
    /// Whether every state was visited, no property is violated, and every expected state was reached.
    pub fn is_proof(&self) -> bool {
        self.complete && self.unreached.is_empty()
    }
}

impl fmt::Display for ModelCheckResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.duration.as_secs_f64();
        let how = match (self.complete, self.violations.is_empty()) {
            (true, _) => "complete",
            (false, true) => "stopped at the state limit",
            (false, false) => "stopped early",
        };
        write!(
            f,
            "{how}: {} states, {} unique, depth {}, {seconds:.1} s",
            self.states, self.unique_states, self.depth
        )?;
        for (name, steps) in &self.violations {
            write!(f, "\n  property violated: {name}, after {} steps", steps.len())?;
            for (number, step) in steps.iter().enumerate() {
                write!(f, "\n    {:>3} {step}", number + 1)?;
            }
        }
        for name in &self.unreached {
            write!(f, "\n  never reached: {name}")?;
        }
        Ok(())
    }
}
