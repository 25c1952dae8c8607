//! The commands that a coordinator sends to an agent to run a task. They are called task orders.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{fence::FencingToken, ids::TaskId, replication::ReplicationPosition, time::TimeSpan};

/// A task order: a command from the leader that tells an agent to perform one task. It carries a fencing token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TaskOrder {
    pub task: TaskId,
    pub fence: FencingToken,
    /// The action's name, e.g. `service.stop`; see [`crate::action`].
    pub action: String,
    /// The action's parameters, with all values resolved except secrets.
    pub params: Value,
    /// After this time the agent aborts the task by killing its process group or cancelling its query.
    pub timeout: TimeSpan,
    /// If set, the task may discard only log that its upstream has too, or that follows one of these positions on the
    /// same timeline. It is not a parameter, so that no runbook can omit or forge it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discard_permits: Option<Vec<ReplicationPosition>>,
    /// Whether the run moves the role away from this host as planned. A stop then fails if data would be left behind.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_planned_move: bool,
}
