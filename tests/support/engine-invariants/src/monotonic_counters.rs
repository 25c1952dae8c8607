//! Invariant: counters visible to agents and operators never decrease, even if a group is removed and recreated.

use baton_model::ids::GroupName;

use baton_engine::state::ReplicatedState;

pub(super) fn check(before: &ReplicatedState, after: &ReplicatedState) -> Vec<String> {
    let mut violations = Vec::new();
    if after.index < before.index || after.generation < before.generation || after.audit.entries < before.audit.entries
    {
        violations.push("the log index, the generation or the audit entry count decreased".to_owned());
    }
    let lines = |state: &ReplicatedState| state.audit.trail.as_ref().map_or(0, |head| head.lines);
    if lines(after) < lines(before) || lines(after) > lines(before) + 1 {
        violations.push(format!("the audit trail went from line {} to {}", lines(before), lines(after)));
    }
    for name in before.groups.keys().chain(before.removed.keys()) {
        let (Some(old), Some(new)) = (counters(before, name), counters(after, name)) else {
            violations.push(format!("{name}: the epoch, revision and run number were lost"));
            continue;
        };
        for (counter, old, new) in [("epoch", old.0, new.0), ("revision", old.1, new.1), ("run number", old.2, new.2)] {
            if new < old {
                violations.push(format!("{name}: {counter} went from {old} to {new}"));
            }
        }
        if before.groups.contains_key(name)
            && after.groups.contains_key(name)
            && after.run_number_floor(name) < before.run_number_floor(name)
        {
            violations.push(format!("{name}: the lowest accepted run number decreased"));
        }
    }
    for (name, group) in &after.groups {
        let primary = |state: &ReplicatedState| {
            state.groups.get(name).map(|group| (group.primary.clone(), group.standings.clone()))
        };
        let moved = before.groups.contains_key(name) && primary(before) != primary(after);
        if moved && before.groups.get(name).is_some_and(|earlier| earlier.revision >= group.revision) {
            violations.push(format!("{name}: the primary or a member status changed without a new revision"));
        }
    }
    violations
}

fn counters(state: &ReplicatedState, name: &GroupName) -> Option<(u64, u64, u64)> {
    let group = state.groups.get(name).map(|group| (group.epoch.0, group.revision, group.last_run));
    group.or_else(|| state.removed.get(name).map(|removed| (removed.epoch.0, removed.revision, removed.last_run)))
}
