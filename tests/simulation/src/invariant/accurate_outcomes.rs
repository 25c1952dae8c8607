//! Invariant: task outcomes in the Raft log match what happened on the hosts.
//!
//! A failed or refused task had no effect. A successful task did have its effect. A task with an unknown outcome may or
//! may not have had one. If a task reports that it started a service, the service ran at some time after the task
//! became due. Likewise, a service reported as stopped was down at some time in that period.

use baton_engine::state::ReplicatedState;
use baton_model::{ids::TaskId, outcome::TaskOutcome};
use serde_json::Value;

use super::InvariantViolation;
use crate::simulated_hosts::SimulatedHosts;

/// Checks a task's committed outcome against what really happened on its host. `due` is the tick at which the task
/// became due.
pub fn check(
    task: &TaskId,
    outcome: TaskOutcome,
    due: u64,
    state: &ReplicatedState,
    hosts: &SimulatedHosts,
) -> Option<InvariantViolation> {
    let ordered = state.runs.get(&task.run)?.task(task)?;
    if let Some((service, runs)) = desired_service_state(&ordered.action, &ordered.params) {
        return check_service_outcome(task, outcome, due, service, runs, hosts);
    }
    let key = key(&ordered.action, &ordered.params)?;
    let happened = hosts.effect_count(task);
    match outcome {
        // A failed or refused task must have had no effect. Idempotent steps are exempt, because a second attempt may
        // fail after the first one succeeded. The simulation's runbooks mark them with an effect key that ends in `-c`.
        TaskOutcome::Failed | TaskOutcome::Refused if happened > 0 && !key.ends_with("-c") => {
            Some(InvariantViolation::new(
                "truth",
                format!("{task} is reported as {}, but {key} took effect", outcome.as_str()),
            ))
        }
        TaskOutcome::Changed | TaskOutcome::Unchanged if !hosts.is_marked(task.host.as_str(), key) => {
            Some(InvariantViolation::new(
                "truth",
                format!("{task} is reported as {}, but {key} did not take effect", outcome.as_str()),
            ))
        }
        _ => None,
    }
}

/// If the action starts or stops a service, returns the service's name and whether it should be running afterwards.
fn desired_service_state<'a>(action: &str, params: &'a Value) -> Option<(&'a str, bool)> {
    let runs = match action {
        "service.start" | "service.running" => true,
        "service.stop" | "service.stopped" => false,
        _ => return None,
    };
    Some((params.get("name")?.as_str()?, runs))
}

/// Checks that a service task reported as successful really started or stopped its service. Failed tasks are not
/// checked, because the first attempt may have succeeded before a crash, or the change may have been undone
/// immediately.
fn check_service_outcome(
    task: &TaskId,
    outcome: TaskOutcome,
    due: u64,
    service: &str,
    runs: bool,
    hosts: &SimulatedHosts,
) -> Option<InvariantViolation> {
    if !outcome.is_success() || hosts.has_been(task.host.as_str(), service, runs, due) {
        return None;
    }
    let never = if runs { "has not been running" } else { "has been running continuously" };
    Some(InvariantViolation::new(
        "truth",
        format!("{task} is reported as {}, but {service} {never} since the task became due", outcome.as_str()),
    ))
}

/// Returns the key that identifies a command or SQL action. The simulated host counts the action's effects under this
/// key. Returns `None` for actions that start or stop a service.
fn key<'a>(action: &str, params: &'a Value) -> Option<&'a str> {
    match action {
        "exec.run" => params.get("argv")?.get(1)?.as_str(),
        "sql.exec" => params.get("statements")?.get(0)?.get("params")?.get(0)?.as_str(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::SimulationTrace;

    #[test]
    fn checker_rejects_successful_start_report_if_service_never_ran() {
        let hosts = SimulatedHosts::new(1, &["e1"], SimulationTrace::default());
        let task: TaskId =
            serde_json::from_value(serde_json::json!({ "run": "g-1", "step": "1", "host": "e1", "attempt": 1 }))
                .expect("a task");
        let check_outcome = |outcome, due, runs| check_service_outcome(&task, outcome, due, "solo", runs, &hosts);
        assert!(
            check_outcome(TaskOutcome::Changed, 0, true).is_some()
                && check_outcome(TaskOutcome::Unchanged, 0, true).is_some()
        );
        assert_eq!(check_outcome(TaskOutcome::Unknown, 0, true), None);
        assert_eq!(check_outcome(TaskOutcome::Failed, 0, true), None);
        assert_eq!(check_outcome(TaskOutcome::Changed, 0, false), None);
        hosts.step(5);
        hosts.set_running("e1", "solo", true);
        assert_eq!(check_outcome(TaskOutcome::Changed, 0, true), None);
        hosts.step(9);
        hosts.power_off("e1");
        assert_eq!(check_outcome(TaskOutcome::Changed, 8, true), None, "the service ran after the task became due");
        assert!(
            check_outcome(TaskOutcome::Changed, 10, true).is_some(),
            "the service stopped before the task became due"
        );
    }
}
