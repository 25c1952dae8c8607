//! The interface to the HA tools under comparison: Baton, a bare script, and third-party tools. All of them face the
//! same outages and are measured by the same clients.

use std::time::Duration;

use anyhow::Result;
use baton_lab::postgresql::PostgresTestServers;

/// An event that temporarily prevents clients from writing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OutageEvent {
    /// A planned switchover.
    Switchover,
    /// The primary server is killed. Its host and the tool's agent keep running.
    ServerKilled,
    /// The primary's host loses power: the server and the agent die together.
    HostLost,
}

/// An HA tool under test. All calls block. Servers are identified by their index in the test environment.
pub trait FailoverTool {
    /// The tool's name in the result tables.
    fn name(&self) -> &'static str;

    /// The tool's version and the settings that affect failover time.
    fn description(&self) -> String;

    fn world(&self) -> &PostgresTestServers;

    /// Configures the tool before a series of benchmark rounds with this kind of outage.
    fn configure_for(&mut self, _event: OutageEvent) -> Result<()> {
        Ok(())
    }

    /// Prepares the tool right before each switchover or failure. Returns how long the benchmark must wait before
    /// triggering it.
    fn prepare(&mut self, _event: OutageEvent) -> Result<Duration> {
        Ok(Duration::ZERO)
    }

    /// Switches the primary over to `new` with the tool's own command.
    fn switch_over(&mut self, old: usize, new: usize) -> Result<()>;

    /// Kills all processes on a host: the server and the tool's processes.
    fn crash_host(&mut self, host: usize) -> Result<()>;

    /// Completes the failover after an injected failure. For a manual tool, performs the failover steps. For an
    /// automatic one, waits until it is done.
    fn complete_failover(&mut self, _new: usize) -> Result<()> {
        Ok(())
    }

    /// After a failover, makes the old primary a standby of the new one.
    fn rejoin_old_primary(&mut self, event: OutageEvent, old: usize, new: usize) -> Result<()>;

    /// Whether the tool considers the pair healthy and ready for a switchover.
    fn is_ready(&self, _primary: usize) -> Result<bool> {
        Ok(true)
    }

    /// The duration of each step of the last switchover or failover, if the tool records it.
    fn step_timings(&self) -> Option<String> {
        None
    }

    /// The last lines of the tool's logs, for diagnosing a failure.
    fn log_tail(&self) -> String;
}
