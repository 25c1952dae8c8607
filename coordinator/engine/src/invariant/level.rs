//! Invariant: the state uses no feature above its feature level, and the level never decreases.

use crate::{
    level::{self, FeatureLevel},
    state::ReplicatedState,
};

pub(super) fn check(before: &ReplicatedState, after: &ReplicatedState) -> Vec<String> {
    let mut violations = Vec::new();
    if after.level < before.level {
        violations.push(format!("the feature level decreased from {} to {}", before.level, after.level));
    }
    // This binary cannot write anything above its own feature level.
    if after.level < FeatureLevel::SUPPORTED {
        let required = level::required_for_state(after);
        if required > after.level {
            violations.push(format!("the state requires feature level {required}, but is at level {}", after.level));
        }
    }
    violations
}
