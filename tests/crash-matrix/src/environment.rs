//! A test environment that is ready to run one runbook. After the run, it can be prepared for the next runbook and
//! reused.
//!
//! Each crash test is compared with a run without faults, so both must start from the same state. An environment is
//! therefore reused only if it ended exactly as the run without faults did.

use std::{fs::Permissions, os::unix::fs::PermissionsExt as _, time::Instant};

use anyhow::{Context as _, Result};
use tempfile::TempDir;

use crate::procedure::{CrashTestBinaries, DynRunbookFixture, ShippedRunbook};

/// A runbook's fixture and its directory. On drop, kills all processes and then removes the directory.
pub struct CrashTestEnvironment {
    fixture: Box<DynRunbookFixture>,
    runbook: ShippedRunbook,
    /// The runbooks that have already run in this environment.
    previous_runbooks: Vec<String>,
    /// The time taken to prepare this environment for the current runbook, in seconds.
    seconds: f64,
    _directory: TempDir,
}

impl CrashTestEnvironment {
    /// Builds a new environment in this runbook's initial state.
    pub async fn build(runbook: &ShippedRunbook, programs: &CrashTestBinaries) -> Result<Self> {
        let begun = Instant::now();
        // The postgres user needs access to the directory.
        let open = Permissions::from_mode(0o755);
        let directory =
            tempfile::Builder::new().prefix("baton-crashes-").permissions(open).tempdir_in(&programs.work_directory);
        let directory =
            directory.with_context(|| format!("create a directory in {}", programs.work_directory.display()))?;
        let fixture = runbook.build(directory.path(), programs).await?;
        let seconds = begun.elapsed().as_secs_f64();
        Ok(Self { fixture, runbook: *runbook, previous_runbooks: Vec::new(), seconds, _directory: directory })
    }

    /// Prepares this environment for the runbook `next`. On failure, prints the error and returns `None`. The caller
    /// must then build a new environment.
    pub async fn advance_to(mut self, next: &ShippedRunbook) -> Option<Self> {
        let begun = Instant::now();
        let prepared = self.fixture.prepare_next(next.name).await;
        self.previous_runbooks.push(self.runbook.id());
        if let Err(error) = prepared {
            let previous = self.previous_runbooks.join(", ");
            eprintln!(
                "cannot run {} after {previous} in the same environment, building a new one: {error:#}",
                next.id()
            );
            return None;
        }
        Some(Self { runbook: *next, seconds: begun.elapsed().as_secs_f64(), ..self })
    }

    pub fn fixture(&mut self) -> &mut DynRunbookFixture {
        self.fixture.as_mut()
    }

    pub fn previous_runbooks(&self) -> &[String] {
        &self.previous_runbooks
    }

    pub fn seconds(&self) -> f64 {
        self.seconds
    }
}
