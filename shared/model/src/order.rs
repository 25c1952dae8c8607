//! The commands that a coordinator sends to an agent to run a task. They are called task orders.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{fence::FencingToken, ids::TaskId, time::TimeSpan};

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
}
