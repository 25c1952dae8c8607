//! Decides whether a run may continue when a task's outcome is unknown and its step is allowed to fail.
//!
//! Every coordinator version must reach the same decision. The actions are therefore listed here instead of being read
//! from the action catalog. A changed list may be used only once all coordinators support it (a new feature level).

use serde_json::Value;

use crate::{
    level::{FeatureLevel, GatedClusterFeature},
    state::TaskState,
};

/// Read-only actions, which are harmless however late they finish.
const READ_ONLY_ACTIONS: [&str; 13] = [
    "service.running",
    "service.stopped",
    "process.running",
    "sql.query",
    "slony.state",
    "slony.origin",
    "mssql.ag.synchronized",
    "mssql.ag.role",
    "mssql.ag.sample",
    "mssql.log_shipping.state",
    "wait.tcp",
    "wait.http",
    "wait.until",
];
/// Read-only actions added in feature level 4.
const READ_ONLY_ACTIONS_LEVEL_4: [&str; 4] = ["exec.check", "file.digest", "host.room", "wait.pause"];
/// Read-only actions added in feature level 5.
const READ_ONLY_ACTIONS_LEVEL_5: [&str; 2] = ["pg.state", "pg.ready"];
/// Read-only actions added in feature level 7.
const READ_ONLY_ACTIONS_LEVEL_7: [&str; 4] =
    ["pg.logical.state", "wait.log", "replica.status", "replica.check_upstream"];
/// The error code with which an agent reports that it killed a command and all its child processes. With any other
/// code, the action may still be running and could take effect during later steps.
const PROCESS_TREE_KILLED_CODE: &str = baton_model::error_code::PROCESS_TREE_KILLED;

/// Whether the action is read-only, and so has no effect regardless of its outcome.
pub(super) fn is_read_only(action: &str, level: FeatureLevel) -> bool {
    READ_ONLY_ACTIONS.contains(&action)
        || (level.has(GatedClusterFeature::HostCheckActions) && READ_ONLY_ACTIONS_LEVEL_4.contains(&action))
        || (level.has(GatedClusterFeature::PostgresActions) && READ_ONLY_ACTIONS_LEVEL_5.contains(&action))
        || (level.has(GatedClusterFeature::LogicalReplicationActions) && READ_ONLY_ACTIONS_LEVEL_7.contains(&action))
}

/// Without an upstream to fetch from, `replica.catch_up` only waits.
pub(super) fn only_waits(task: &TaskState) -> bool {
    task.action == baton_model::action::replica::CATCH_UP && task.params.get("upstream").is_none_or(Value::is_null)
}

/// Returns whether an unknown outcome is no worse than a failure: the action is read-only, or it is idempotent and the
/// agent has certainly killed it.
pub(super) fn is_harmless(task: &TaskState, level: FeatureLevel) -> bool {
    if !level.has(GatedClusterFeature::HarmlessUnknownOutcome) {
        return false;
    }
    let fault = task.report.as_ref().and_then(|report| report.fault.as_ref());
    let was_killed = fault.is_some_and(|fault| fault.code == PROCESS_TREE_KILLED_CODE);
    let repeatable = task.params.get("repeatable") == Some(&Value::Bool(true));
    // See `can_expire_early`. Agents never report this code.
    let was_left_behind = fault.is_some_and(|fault| fault.code == baton_model::error_code::HOST_UNREACHABLE);
    is_read_only(&task.action, level) || only_waits(task) || was_left_behind || (was_killed && repeatable)
}

#[cfg(test)]
mod tests {
    use baton_model::action;

    use super::*;

    #[test]
    fn actions_listed_as_read_only_change_nothing_according_to_catalog() {
        let catalogue = action::catalogue();
        for name in READ_ONLY_ACTIONS.into_iter().chain(READ_ONLY_ACTIONS_LEVEL_4).chain(READ_ONLY_ACTIONS_LEVEL_5) {
            let entry = catalogue.iter().find(|entry| entry.name == name);
            assert!(entry.is_some_and(|entry| entry.effect == action::ActionEffect::ReadOnly), "{name}");
        }
    }
}
