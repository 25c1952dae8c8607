//! Invariant: each group has at most one primary per epoch, and each role change raises the epoch by one. Disaster
//! recovery makes the epoch jump.

use baton_model::ids::RunId;

use baton_engine::state::ReplicatedState;

pub(super) fn check(before: &ReplicatedState, after: &ReplicatedState) -> Vec<String> {
    let mut violations = Vec::new();
    for (name, group) in &after.groups {
        if !group.definition.members.contains(&group.primary) {
            violations.push(format!("{name}: primary {} is not a member", group.primary));
        }
        let Some(earlier) = before.groups.get(name) else {
            let first = before.removed.get(name).map_or(1, |removed| removed.epoch.0 + 1);
            // A new group starts at epoch 1, and a recreated group at its last epoch plus one. After a disaster
            // recovery the epoch may be higher, because the lost log entries may have used more epochs.
            if group.epoch.0 < first || (group.epoch.0 > first && group.unsettled.is_none()) {
                violations.push(format!("{name}: first epoch is {}", group.epoch));
            }
            continue;
        };
        let moved = earlier.primary != group.primary;
        let raised = group.epoch.0.checked_sub(earlier.epoch.0);
        match (moved, raised) {
            (false, Some(0)) | (true, Some(1)) => {}
            // Disaster recovery makes the epoch jump past any value seen before.
            (false, Some(_)) if after.begun > before.begun => {}
            _ => violations.push(format!(
                "{name}: {} in epoch {} became {} in epoch {}",
                earlier.primary, earlier.epoch, group.primary, group.epoch
            )),
        }
        // After disaster recovery, an operator may confirm a different primary.
        if moved && earlier.unsettled.is_none() {
            // In normal operation, only a run's transfer step may change the primary. A group definition or an operator
            // command must not.
            let had_transferred = |id: &RunId| before.runs.get(id).is_some_and(|run| run.transferred);
            let transferred = after.runs_of(name).any(|run| run.transferred && !had_transferred(&run.id));
            if !transferred {
                violations.push(format!("{name}: the role moved without a transfer step"));
            }
        }
    }
    violations
}
