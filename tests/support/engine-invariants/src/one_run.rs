//! Invariant: each group has at most one unfinished run.

use baton_engine::state::ReplicatedState;

pub(super) fn check(state: &ReplicatedState) -> Vec<String> {
    let mut violations = Vec::new();
    for run in state.runs.values().filter(|run| !run.phase.is_finished()) {
        let open = state.groups.get(&run.id.group).and_then(|group| group.open_run.as_ref());
        if open != Some(&run.id) {
            violations.push(format!("{} has not finished, but its group's open run is {open:?}", run.id));
        }
    }
    for (name, group) in &state.groups {
        if let Some(open) = &group.open_run
            && state.runs.get(open).is_none_or(|run| run.phase.is_finished())
        {
            violations.push(format!("the open run of {name} is {open}, which has finished or does not exist"));
        }
    }
    violations
}
