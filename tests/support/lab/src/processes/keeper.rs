//! A cleanup process that briefly outlives the lab, and kills the lab's processes if the lab dies without doing so.
//!
//! The kernel's parent-death signal is not enough: it is sent when the parent *thread* exits, and a tokio thread may
//! exit at any time. It also does not reach daemons, whose parent is not the lab.

use std::{
    io::Read,
    os::unix::process::CommandExt,
    path::Path,
    process::{Child, ChildStdin, Command, ExitCode, Stdio},
};

use super::{ProcessRegistry, TestProcessError, registry};

/// The hidden `baton-lab` subcommand that runs the cleanup process.
pub const SUBCOMMAND: &str = "world-keeper";

/// A handle to the cleanup process, which kills the lab's processes when this is dropped or the lab dies.
#[derive(Debug)]
pub struct CleanupProcess {
    child: Child,
    pipe: Option<ChildStdin>,
}

impl CleanupProcess {
    /// Starts the cleanup process for a registry. `helper` is the `baton-lab` binary.
    pub fn start(helper: &Path, registry: &ProcessRegistry) -> Result<Self, TestProcessError> {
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
        let line = child.stdin.take();
        Ok(Self { child, pipe: line })
    }
}

impl Drop for CleanupProcess {
    fn drop(&mut self) {
        drop(self.pipe.take());
        drop(self.child.wait());
    }
}

/// The hidden subcommand: waits until the lab is gone, and then kills its processes.
pub fn main(path: &Path, mark: &str) -> ExitCode {
    let mut rest = Vec::new();
    drop(std::io::stdin().read_to_end(&mut rest));
    match registry::sweep_own(path, mark) {
        Ok(_) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}
