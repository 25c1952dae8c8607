//! Windows stub for killing programs that outlive the agent. No program does on Windows, because its job object
//! terminates it when the agent dies (see `session.rs`).

use std::{io, path::Path, time::Duration};

use baton_model::ids::TaskId;

/// Environment variable that passes the task id to every process the task starts.
pub const TASK_ENV_VAR: &str = "BATON_TASK";

/// Does nothing on Windows. Returns the number of processes killed, always 0.
pub async fn kill_orphans(_: &Path, _: &TaskId, _: Duration) -> io::Result<usize> {
    Ok(0)
}
