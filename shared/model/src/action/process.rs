//! Process actions. Processes are selected by executable, arguments and user, never by a PID, which may have been
//! reused.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::time::TimeSpan;

/// Selects processes. At least one condition is required, and all given conditions must match.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Selector")]
pub struct ProcessSelector {
    /// The executable's path, or its file name alone (`slon`).
    #[serde(default)]
    pub program: Option<String>,
    /// Text that must occur in the arguments, joined by spaces.
    #[serde(default)]
    pub arguments_contain: Option<String>,
    #[serde(default)]
    pub user: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProcessStopParams {
    /// The executable's path, or its file name alone (`slon`).
    #[serde(default)]
    pub program: Option<String>,
    /// Text that must occur in the arguments, joined by spaces.
    #[serde(default)]
    pub arguments_contain: Option<String>,
    #[serde(default)]
    pub user: Option<String>,
    /// Watchdogs that restart the processes. They are stopped first.
    #[serde(default)]
    pub watchdogs: Vec<ProcessSelector>,
    /// Time between SIGTERM and SIGKILL.
    #[serde(default = "grace")]
    pub grace: TimeSpan,
    /// How long the processes must stay stopped, to confirm that nothing restarts them.
    #[serde(default = "settle")]
    pub settle: TimeSpan,
}

fn grace() -> TimeSpan {
    TimeSpan::from_secs(10)
}

fn settle() -> TimeSpan {
    TimeSpan::from_secs(1)
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProcessRunningParams {
    /// The executable's path, or its file name alone (`slon`).
    #[serde(default)]
    pub program: Option<String>,
    /// Text that must occur in the arguments, joined by spaces.
    #[serde(default)]
    pub arguments_contain: Option<String>,
    #[serde(default)]
    pub user: Option<String>,
    /// Set to `false` to require that no matching process is running.
    #[serde(default = "default_true")]
    pub running: bool,
}

fn default_true() -> bool {
    true
}

impl ProcessStopParams {
    pub fn selector(&self) -> ProcessSelector {
        ProcessSelector {
            program: self.program.clone(),
            arguments_contain: self.arguments_contain.clone(),
            user: self.user.clone(),
        }
    }
}

impl ProcessRunningParams {
    pub fn selector(&self) -> ProcessSelector {
        ProcessSelector {
            program: self.program.clone(),
            arguments_contain: self.arguments_contain.clone(),
            user: self.user.clone(),
        }
    }
}
