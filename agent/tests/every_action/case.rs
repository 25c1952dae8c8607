//! The system that an action acts on, and how to undo the action.
//!
//! A test case has no assertions of its own. It describes its system as a text snapshot of files, servers and
//! processes, and [`super::cycle`] compares the snapshots.

use std::path::Path;

use async_trait::async_trait;
use serde_json::Value;

/// The external system that a test case acts on.
#[async_trait]
pub trait SystemUnderTest: Send + Sync {
    /// Returns a text snapshot of everything that the action could change. The argument is the directory of the current
    /// run.
    async fn snapshot(&self, kept: &Path) -> String;

    /// Returns how many times the action has taken effect, or `None` if this system cannot count that.
    fn effects(&self) -> Option<usize> {
        None
    }

    /// Restores the initial state, for changes that no action can undo.
    async fn undo(&self) {}

    /// Breaks the system, so that a read-only check action fails when run against it.
    async fn inject_failure(&self) {}
}

/// How the action is undone.
pub enum ActionUndoMethod {
    /// The action is undone by another action in the same run, as with `undo` in a runbook.
    Action(&'static str, Value),
    /// The action is undone by restoring the fixture with [`SystemUnderTest::undo`].
    RestoreFixture,
    /// The action needs no undo. Its effect ends with the current run, so the test just starts a new run.
    NextRun,
}
