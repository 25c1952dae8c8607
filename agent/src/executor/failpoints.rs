//! Failpoints at which a test can crash the agent to simulate a power loss. No-ops in production.

/// A point in task execution at which a test can crash the agent, to check crash recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failpoint {
    /// The task order has been written to the journal.
    Received,
    /// The host has been observed, but the task's start is not journaled yet.
    BeforeStarted,
    /// The task's start is journaled, but the action has not started.
    Started,
    /// The action has finished, but its effect has not been verified yet.
    Acted,
    /// The outcome is known, but not journaled yet.
    BeforeFinished,
    /// The outcome is journaled, but not sent yet.
    Finished,
}

/// Called at each failpoint. An implementation may exit the process or block forever.
pub trait FailpointHook: Send + Sync {
    fn at(&self, point: Failpoint);
}

/// The production failpoint hook, which does nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoFailpoints;

impl FailpointHook for NoFailpoints {
    fn at(&self, _: Failpoint) {}
}
