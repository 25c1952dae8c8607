//! Builds the error for a task that was cancelled or timed out.
//!
//! The run decides how to continue from the error code, so the code must show whether processes of the task may still
//! be running.

use baton_model::outcome::Fault;

/// Combines the reason for the cancellation (`stop`) with the action's own error (`action_fault`). `idempotent` is
/// whether the runbook declares the action idempotent.
pub(super) fn cancellation_fault(mut stop: Fault, action_fault: &Fault, idempotent: bool) -> Fault {
    let still_runs = action_fault.code == btn::KILL_INCOMPLETE;
    stop.message = format!("{}: {}", stop.message, action_fault.message);
    // Put the action's remedy before the general advice about timeouts. A task that an operator cancelled has no such
    // advice. It gets the action's remedy only if its processes are still running.
    if still_runs || !stop.remedy.is_empty() {
        stop.remedy = format!("{} {}", action_fault.remedy, stop.remedy).trim().to_owned();
    }
    // Use the action's error code instead of the timeout code, because it says whether any process survived. The
    // coordinator continues after a timed-out optional step only if the code is `PROCESS_TREE_KILLED`. The timeout code is not
    // enough for that, because older agents sent it even if processes were still running.
    if still_runs || (idempotent && action_fault.code == btn::PROCESS_TREE_KILLED) {
        stop.code.clone_from(&action_fault.code);
    }
    stop
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cancellation_error_reports_leftover_processes() {
        let timeout_fault = || Fault::new("BTN-0461", "g-1/1@db1#1 did not end within 2s", "Give it more time.");
        let leftover_fault = Fault::new(btn::KILL_INCOMPLETE, "pid 7 cannot be ended", "End it by hand.");
        let combined = cancellation_fault(timeout_fault(), &leftover_fault, false);
        assert_eq!(
            combined.to_string(),
            "BTN-0469 g-1/1@db1#1 did not end within 2s: pid 7 cannot be ended. End it by hand. Give it more time."
        );
        let stale_fence_fault = Fault::new("BTN-0462", "its fence was raised", "");
        assert_eq!(
            cancellation_fault(stale_fence_fault, &leftover_fault, true).to_string(),
            "BTN-0469 its fence was raised: pid 7 cannot be ended. End it by hand."
        );
        let all_killed_fault = Fault::new(btn::PROCESS_TREE_KILLED, "all of it was killed", "");
        let codes =
            [false, true].map(|idempotent| cancellation_fault(timeout_fault(), &all_killed_fault, idempotent).code);
        assert_eq!(codes, ["BTN-0461", btn::PROCESS_TREE_KILLED]);
    }
}
