//! Actions that stop and check processes.
//!
//! Processes are selected by executable, arguments and user, and never by a stored PID, which may have been reused.
//! Give at least one of `program`, `arguments_contain` and `user`. A process must match all that you give.
//!
//! A process in a container is never stopped. If only such processes match, the result is unknown, because they may be
//! the ones that you meant. Stop them with a command or through a service instead.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{spec::spec, validate::check_process_selector};
use crate::time::TimeSpan;

/// Selects processes. At least one condition is required, and all given conditions must match.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Selector")]
pub struct ProcessSelector {
    /// The executable's path, or only its file name, such as `slon`. Default: any.
    #[serde(default)]
    pub program: Option<String>,
    /// Text that must occur in the arguments, joined by spaces. Default: any.
    #[serde(default)]
    pub arguments_contain: Option<String>,
    /// The user that runs the process. Default: any.
    #[serde(default)]
    pub user: Option<String>,
}

/// Stops processes with SIGTERM, and with SIGKILL after a grace period.
///
/// - Observed by: the process table.
/// - Policy: `processes`. A `program` without a path matches the file name of a listed program. The executable of every
///   matching process must be allowed too, which is checked before any process is stopped.
/// - Registers: `ended` and `killed`.
///
/// The action stops the watchdogs first, and then the selected processes. It waits until they have exited, and then
/// verifies that none is restarted.
///
/// A process of a systemd service that has `Restart=` is not stopped, and the step fails with BTN-0520. Use
/// `service.stop` for it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProcessStopParams {
    /// The executable's path, or only its file name, such as `slon`. Default: any.
    #[serde(default)]
    pub program: Option<String>,
    /// Text that must occur in the arguments, joined by spaces. Default: any.
    #[serde(default)]
    pub arguments_contain: Option<String>,
    /// The user that runs the process. Default: any.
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

spec! {
    ProcessStopParams = "process.stop", Mutating, level: 1, timeout: 60, [StopsProcesses, StopsComponent];
    policy: |p, needs| {
        needs.selector(&p.selector());
        p.watchdogs.iter().for_each(|watchdog| needs.selector(watchdog));
    };
    check: |p, name| check_process_selector(name, &p.selector())
        .or_else(|| p.watchdogs.iter().find_map(|one| check_process_selector("watchdogs", one)));
}

fn grace() -> TimeSpan {
    TimeSpan::from_secs(10)
}

fn settle() -> TimeSpan {
    TimeSpan::from_secs(1)
}

/// Checks that a matching process is running, or that none is.
///
/// - Policy: no entry is needed.
/// - Registers: `count` and `pids`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProcessRunningParams {
    /// The executable's path, or only its file name, such as `slon`. Default: any.
    #[serde(default)]
    pub program: Option<String>,
    /// Text that must occur in the arguments, joined by spaces. Default: any.
    #[serde(default)]
    pub arguments_contain: Option<String>,
    /// The user that runs the process. Default: any.
    #[serde(default)]
    pub user: Option<String>,
    /// Set to `false` to require that no matching process is running.
    #[serde(default = "crate::default_true")]
    pub running: bool,
}

spec! {
    ProcessRunningParams = "process.running", ReadOnly, level: 1, timeout: 60, [];
    // Reading the process table needs no permission.
    policy: |_, _| {};
    check: |p, name| check_process_selector(name, &p.selector());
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
