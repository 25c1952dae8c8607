//! A cleanup process that kills a test environment's remaining processes if the test process dies without doing so.
//!
//! The kernel's parent-death signal is not enough. It is sent when the parent *thread* exits, and a tokio thread may
//! exit at any time. It also does not reach daemons, because the test process is not their parent.

use std::{
    io::Read,
    os::unix::process::CommandExt,
    path::Path,
    process::{Child, ChildStdin, Command, ExitCode, Stdio},
};

use super::{TestProcessError, TestProcessRegistry, registry};

/// The hidden `baton-lab` subcommand that runs the cleanup process.
pub const SUBCOMMAND: &str = "world-keeper";

/// A handle to the cleanup process, which kills the test environment's processes when the handle is dropped or the test
/// process dies.
#[derive(Debug)]
pub struct CleanupProcess {
    child: Child,
    pipe: Option<ChildStdin>,
}

impl CleanupProcess {
    /// Starts the cleanup process for a registry. `helper` is the `baton-lab` binary.
    pub fn start(helper: &Path, registry: &TestProcessRegistry) -> Result<Self, TestProcessError> {
        let mut child = Command::new(helper)
            .arg(SUBCOMMAND)
            .arg(registry.path())
            .arg(registry.mark())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Leave the terminal's foreground process group, so that Ctrl-C does not kill the cleanup process too.
            .process_group(0)
            .spawn()
            .map_err(|source| TestProcessError::Keeper { program: helper.to_owned(), source })?;
        let stdin = child.stdin.take();
        Ok(Self { child, pipe: stdin })
    }
}

impl Drop for CleanupProcess {
    fn drop(&mut self) {
        drop(self.pipe.take());
        drop(self.child.wait());
    }
}

/// Runs the cleanup process. Waits until stdin is closed, which happens when the test process exits or drops its
/// handle, and then kills the registered processes.
pub fn main(path: &Path, mark: &str) -> ExitCode {
    let mut rest = Vec::new();
    drop(std::io::stdin().read_to_end(&mut rest));
    match registry::sweep_own(path, mark) {
        Ok(_) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}
