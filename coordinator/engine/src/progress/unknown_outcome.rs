//! Decides whether a run may continue when a task's outcome is unknown and its step is allowed to fail.

use baton_model::action::ReplicaOperation;
use serde_json::Value;

use crate::{
    level::{FeatureLevel, GatedClusterFeature},
    state::TaskState,
};

/// Without an upstream to fetch from, `replica.catch_up` only waits.
pub(super) fn only_waits(task: &TaskState) -> bool {
    task.spec().replica == Some(ReplicaOperation::CatchUp) && task.params.get("upstream").is_none_or(Value::is_null)
}

/// Returns whether an unknown outcome is no worse than a failure: the action is read-only, or it is idempotent and the
/// agent has certainly killed it.
pub(super) fn is_harmless(task: &TaskState, level: FeatureLevel) -> bool {
    if !level.has(GatedClusterFeature::HarmlessUnknownOutcome) {
        return false;
    }
    let fault = task.report.as_ref().and_then(|report| report.fault.as_ref());
    // With any other code, the action may still be running and could take effect during later steps.
    let was_killed = fault.is_some_and(|fault| fault.code == btn::PROCESS_TREE_KILLED);
    let repeatable = task.params.get("repeatable") == Some(&Value::Bool(true));
    // See `can_expire_early`. Agents never report this code.
    let was_left_behind = fault.is_some_and(|fault| fault.code == btn::HOST_UNREACHABLE);
    // Coordinators older than an action do not know that it is read-only.
    let is_read_only = task.spec().is_read_only() && level >= FeatureLevel(task.spec().level);
    is_read_only || only_waits(task) || was_left_behind || (was_killed && repeatable)
}
