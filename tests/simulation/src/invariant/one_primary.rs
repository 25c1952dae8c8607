//! Invariant: each epoch of a group has exactly one primary, across all log entries that any coordinator ever applied.
//! The epoch increases only when a run transfers the primary role, and then by exactly one.

use std::collections::BTreeMap;

use baton_engine::state::ReplicatedState;
use baton_model::ids::{GroupName, MemberName};

use super::InvariantViolation;

pub type PrimariesByEpoch = BTreeMap<(GroupName, u64), MemberName>;

pub fn check(
    primaries: &mut PrimariesByEpoch,
    before: &ReplicatedState,
    after: &ReplicatedState,
) -> Option<InvariantViolation> {
    for (name, group) in &after.groups {
        let key = (name.clone(), group.epoch.0);
        let known = primaries.entry(key).or_insert_with(|| group.primary.clone());
        if *known != group.primary {
            let message = format!("epoch {} of {name} has two primaries: {known} and {}", group.epoch, group.primary);
            return Some(InvariantViolation::new("one primary", message));
        }
        let Some(previous) = before.groups.get(name) else { continue };
        // Skip the check if the epoch is unchanged, or if a disaster recovery is involved. After a recovery, an
        // operator confirms the primary, and that starts a new epoch without a run.
        if previous.epoch == group.epoch || previous.unsettled.is_some() || after.begun > before.begun {
            continue;
        }
        let moved = |state: &ReplicatedState| {
            state.runs.values().filter(|run| run.id.group == *name && run.transferred).count()
        };
        if group.epoch.0 != previous.epoch.0 + 1 || moved(after) != moved(before) + 1 {
            let message = format!(
                "{name} went from epoch {} to {} without a run that moved the role",
                previous.epoch, group.epoch
            );
            return Some(InvariantViolation::new("one primary", message));
        }
    }
    None
}
