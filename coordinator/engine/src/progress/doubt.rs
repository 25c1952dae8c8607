//! Decides which steps that may fail may also end unknown.
//!
//! Every coordinator must compute the same answer, whatever its version. The catalogue of actions
//! grows, so the actions are named here, and a change needs a new level.

use serde_json::Value;

use crate::{level::Level, state::TaskState};

/// Actions that change nothing, however late they end.
const OBSERVERS: [&str; 13] = [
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
/// The same of actions that came with level 4.
const OBSERVERS_OF_LEVEL_4: [&str; 4] = ["exec.check", "file.digest", "host.room", "wait.pause"];
/// And with level 5.
const OBSERVERS_OF_LEVEL_5: [&str; 2] = ["pg.state", "pg.ready"];
/// And with level 7.
const OBSERVERS_OF_LEVEL_7: [&str; 1] = ["pg.logical.state"];
/// The agent's code for a program that was killed with everything that it had started. After any other code,
/// also one that is not known here, the action may still be at work and take effect during later steps.
const ALL_KILLED: &str = "BTN-0442";

/// Whether the action only observes, so that nothing is left of it however it ended.
pub(super) fn only_observes(action: &str, level: Level) -> bool {
    OBSERVERS.contains(&action)
        || (level >= Level(4) && OBSERVERS_OF_LEVEL_4.contains(&action))
        || (level >= Level(5) && OBSERVERS_OF_LEVEL_5.contains(&action))
        || (level >= Level(7) && OBSERVERS_OF_LEVEL_7.contains(&action))
}

/// Whether an unknown outcome does no more harm than a failure. That is so for an action that only
/// observes, and for one that the runbook calls repeatable and that the agent has certainly ended.
pub(super) fn is_harmless(task: &TaskState, level: Level) -> bool {
    if level < Level(3) {
        return false;
    }
    let fault = task.report.as_ref().and_then(|report| report.fault.as_ref());
    let is_over = fault.is_some_and(|fault| fault.code == ALL_KILLED);
    let repeatable = task.params.get("repeatable") == Some(&Value::Bool(true));
    only_observes(&task.action, level) || (is_over && repeatable)
}

#[cfg(test)]
mod tests {
    use baton_model::action;

    use super::*;

    #[test]
    fn what_only_observes_is_in_the_catalogue_as_such() {
        let catalogue = action::catalogue();
        for name in OBSERVERS.into_iter().chain(OBSERVERS_OF_LEVEL_4).chain(OBSERVERS_OF_LEVEL_5) {
            let entry = catalogue.iter().find(|entry| entry.name == name);
            assert!(entry.is_some_and(|entry| entry.changes.starts_with("Changes nothing")), "{name}");
        }
    }
}
