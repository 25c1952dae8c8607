//! Invariant: a group has at most one unfinished runbook run.

use baton_engine::state::ReplicatedState;

use super::InvariantViolation;

pub fn check(state: &ReplicatedState) -> Option<InvariantViolation> {
    for name in state.groups.keys() {
        let open: Vec<String> = (state.runs.values())
            .filter(|run| run.id.group == *name && !run.phase.is_finished())
            .map(|run| run.id.to_string())
            .collect();
        if open.len() > 1 {
            return Some(InvariantViolation::new(
                "one run",
                format!("{name} has several open runs: {}", open.join(" and ")),
            ));
        }
    }
    None
}
