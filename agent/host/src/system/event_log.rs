//! Writes to the Windows Application event log, where administrators and their monitoring look first. Linux has no such
//! log, because the agent's ordinary log goes to the journal.

#[cfg(windows)]
#[path = "event_log/windows.rs"]
mod windows;

/// The event source, as the installer registers it.
pub const SOURCE: &str = "BatonAgent";

/// The values are the event IDs. Monitoring rules depend on them, so they never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentEventKind {
    AgentFailed = 1,
    LeaseExpired = 100,
    StopStarted = 101,
    /// The component has stopped, or may run again.
    StopEnded = 102,
    StopFailed = 103,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentEvent {
    pub kind: AgentEventKind,
    pub text: String,
}

/// Queues the event. Never blocks, so that a hung event log service cannot delay fencing.
#[cfg(not(windows))]
pub fn report(_: AgentEvent) {}

#[cfg(windows)]
pub use windows::{flush, report};
