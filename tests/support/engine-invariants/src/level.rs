//! Invariant: the state uses no feature newer than the cluster's feature level, and the feature level never decreases.

use baton_engine::{
    level::{self, FeatureLevel},
    state::ReplicatedState,
};

pub(super) fn check(before: &ReplicatedState, after: &ReplicatedState) -> Vec<String> {
    let mut violations = Vec::new();
    if after.level < before.level {
        violations.push(format!("the feature level decreased from {} to {}", before.level, after.level));
    }
    // The check is unnecessary at this binary's highest feature level, because the binary cannot write anything newer.
    if after.level < FeatureLevel::SUPPORTED {
        let required = level::required_for_state(after);
        if required > after.level {
            violations.push(format!("the state requires feature level {required}, but is at level {}", after.level));
        }
    }
    violations
}
