//! The exit codes. Scripts rely on them, and `--help` lists them.

use std::process::ExitCode;

/// The process exit status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CliExitStatus {
    /// The command succeeded.
    Done,
    /// The run failed, or was aborted.
    Failed,
    /// Invalid arguments or an invalid file.
    Usage,
    /// The run is halted or waiting for an operator.
    Waiting,
    NotFound,
    /// Refused, and nothing was changed.
    Refused,
    /// No leader responded.
    Unreachable,
    /// Ctrl-C stopped the watch; the run continues. 128 + SIGINT, as shells expect.
    Detached,
}

/// The exit code list shown by `--help`.
pub const HELP: &str = "\
Exit codes:
    0  success
    1  the run failed or was aborted, or a check failed
    2  invalid arguments or invalid file
    3  halted, or waiting for an operator
    4  group, runbook or run not found
    5  refused; nothing was changed
    6  no leader responded; a status is stale
  130  Ctrl-C while watching; the run continues";

impl CliExitStatus {
    pub fn code(self) -> u8 {
        match self {
            CliExitStatus::Done => 0,
            CliExitStatus::Failed => 1,
            CliExitStatus::Usage => 2,
            CliExitStatus::Waiting => 3,
            CliExitStatus::NotFound => 4,
            CliExitStatus::Refused => 5,
            CliExitStatus::Unreachable => 6,
            CliExitStatus::Detached => 130,
        }
    }
}

impl From<CliExitStatus> for ExitCode {
    fn from(exit: CliExitStatus) -> Self {
        ExitCode::from(exit.code())
    }
}
