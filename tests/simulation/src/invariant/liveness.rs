//! Liveness: once all faults are healed and an operator answers every prompt, every run finishes, and all coordinators
//! converge on the same log index and stay there.

use std::collections::{BTreeMap, BTreeSet};

use baton_engine::state::ReplicatedState;

use super::InvariantViolation;
use crate::simulator::TICK_MS;

/// Describes the cluster's unfinished work, or returns `None` if the cluster is idle. `applied` maps each coordinator
/// to the index of the last Raft log entry that it applied. `members` lists the coordinators that belong to the
/// cluster.
pub fn pending_work(
    state: &ReplicatedState,
    applied: &BTreeMap<String, u64>,
    members: &BTreeSet<String>,
) -> Option<String> {
    unfinished_run(state).or_else(|| unconverged_members(applied, members))
}

/// Builds the liveness violation for a cluster that did not stay idle for long enough. `last` describes the most recent
/// unfinished work, which was seen `ago` ticks earlier.
pub fn violation(last: &str, ago: u64) -> InvariantViolation {
    let message = match ago {
        0 => last.to_owned(),
        _ => format!("the cluster became idle too late: {} ms ago {last}", ago * TICK_MS),
    };
    InvariantViolation::new("ends", message)
}

fn unfinished_run(state: &ReplicatedState) -> Option<String> {
    let open = state.runs.values().find(|run| !run.phase.is_finished())?;
    let steps: Vec<String> = open
        .current_steps()
        .iter()
        .filter_map(|id| {
            Some(format!(
                "{}: {:?}",
                id.0,
                open.steps.get(id)?.tasks.iter().map(|task| &task.status).collect::<Vec<_>>()
            ))
        })
        .collect();
    Some(format!("{} has not finished: {} at {}", open.id, open.phase.as_str(), steps.join("; ")))
}

fn unconverged_members(applied: &BTreeMap<String, u64>, members: &BTreeSet<String>) -> Option<String> {
    let theirs: Vec<Option<&u64>> = members.iter().map(|name| applied.get(name)).collect();
    let together = theirs.iter().all(|index| index.is_some() && *index == theirs[0]);
    (!together).then(|| format!("the coordinators have not converged: applied {applied:?}, members {members:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::NAMES;

    fn applied(indices: &[u64]) -> BTreeMap<String, u64> {
        NAMES.iter().map(|name| (*name).to_owned()).zip(indices.iter().copied()).collect()
    }

    #[test]
    fn convergence_check_ignores_coordinators_that_are_not_members() {
        let check = |indices: &[u64], members: &[&str]| {
            let members = members.iter().map(|name| (*name).to_owned()).collect();
            pending_work(&ReplicatedState::default(), &applied(indices), &members)
        };
        assert_eq!(check(&[47, 47, 47], &NAMES), None);
        for lagging in [&[47, 47, 46][..], &[47, 47]] {
            let message = check(lagging, &NAMES).expect("the coordinators have not converged");
            assert!(message.contains("\"c2\": 47"), "{message}");
        }
        assert_eq!(check(&[47, 47, 46], &NAMES[..2]), None, "c3 is no longer a member");
        assert!(check(&[47, 47, 47], &["c1", "c4"]).is_some(), "c4 has applied nothing yet");
    }

    #[test]
    fn liveness_error_says_whether_run_finished_late_or_never() {
        assert_eq!(violation("pom-1 does not end", 0).what, "pom-1 does not end");
        let late = violation("pom-1 does not end", 3).what;
        assert_eq!(late, "the cluster became idle too late: 30 ms ago pom-1 does not end");
    }
}
