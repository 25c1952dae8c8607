//! Steps that a run skipped on an unreachable host. They are stored until the host is back and the built-in `catch-up`
//! runbook executes them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    ids::{MemberName, RunId},
    time::{Moment, TimeSpan},
};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SkippedHostTasks {
    pub run: RunId,
    pub since: Moment,
    /// Whether the run that skipped these tasks transferred the primary role.
    pub transferred: bool,
    /// The member that the host belongs to, or `None` for a shared host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberName>,
    /// The tasks to run when the host is reachable again, in execution order. The list has the skipped tasks, and also
    /// repeats the later tasks that the host has already run. For example, if a service stop was skipped, the later
    /// start must run again after it, or the service would stay down.
    pub tasks: Vec<SkippedTask>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SkippedTask {
    /// The name of the step that the task belongs to.
    pub name: String,
    pub action: String,
    /// The action's parameters, with all templates resolved except secret references.
    pub params: Value,
    pub timeout: TimeSpan,
    /// Whether the task's step had `on_failure: continue`.
    pub may_fail: bool,
    /// Whether the task's step declared `overwrites_data`. The step's `saved_to` location is not stored, because the
    /// saved copy may be outdated by the time the host is back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overwrites_data: bool,
}
