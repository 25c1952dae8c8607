//! The interface to the HA tools under comparison: Baton, a bare script, and third-party tools. All of them face the
//! same outages and are measured by the same clients.

use std::{
    ops::Range,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::Result;
use baton_lab::{packages::DatabaseBinaries, postgresql::PostgresTestServers};

pub const STANDBYS: u8 = 2;
/// The host number of a tool's own server, such as etcd. It follows those of the PostgreSQL servers.
pub const AUXILIARY_HOST: u8 = STANDBYS + 2;

/// An event that temporarily prevents clients from writing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum OutageEvent {
    /// A planned switchover
    Switchover,
    /// The primary server is killed. Its host and the tool's agent keep running
    ServerKilled,
    /// The primary's host loses power
    HostLost,
    /// The host of the standby that confirms commits loses power
    StandbyLost,
}

/// Builds a primary and its standbys.
pub async fn build_servers(directory: &Path, programs: &DatabaseBinaries) -> Result<PostgresTestServers> {
    PostgresTestServers::build_with_standbys(directory, programs, STANDBYS).await
}

/// Makes one standby confirm each commit, whichever server is the primary. For tools that do not manage this setting.
pub async fn enable_quorum_commit(world: &PostgresTestServers) -> Result<()> {
    let names: Vec<&str> = world.servers.iter().map(|server| server.name.as_str()).collect();
    for server in &world.servers {
        server.run(&format!("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 ({})'", names.join(", "))).await?;
        server.run("SELECT pg_reload_conf()").await?;
    }
    Ok(())
}

/// Lists the timeouts that differ from a tool's defaults.
pub fn describe_times(times: &[(&str, u32)]) -> String {
    let listed: Vec<String> = times.iter().map(|(name, value)| format!("{name} {value}")).collect();
    if listed.is_empty() { "default timeouts".to_owned() } else { listed.join(", ") }
}

/// An HA tool under test. All calls block. Servers are identified by their index in the test environment.
pub trait FailoverTool {
    /// The tool's version and the settings that affect failover time.
    fn description(&self) -> String;

    fn world(&self) -> &PostgresTestServers;

    /// Prepares the event. Returns how long the benchmark must wait, because the tool would ignore it until then.
    fn prepare(&mut self, _event: OutageEvent, _primary: usize) -> Result<Duration> {
        Ok(Duration::ZERO)
    }

    /// Switches the primary over with the tool's own command, to `new` if the command takes a target.
    fn switch_over(&mut self, old: usize, new: usize) -> Result<()>;

    /// Suspends the tool's processes on a host.
    fn freeze_agent(&mut self, host: usize);

    /// Kills the tool's processes on a host.
    fn kill_agent(&mut self, host: usize);

    /// Replaces the failed primary `old`, if the tool does not detect failures itself.
    fn fail_over_manually(&mut self, _old: usize) -> Result<()> {
        Ok(())
    }

    /// Boots the failed host if it is down, and does what the tool leaves to an operator to make its server a standby.
    fn recover_host(&mut self, event: OutageEvent, host: usize, primary: usize) -> Result<()>;

    /// Whether the tool considers all servers healthy, and is ready for the next event.
    fn is_ready(&self, _primary: usize) -> Result<bool> {
        Ok(true)
    }

    /// Describes the steps of the runs that began during `period`, relative to its start, if the tool records them.
    fn step_timings(&self, _period: Range<Instant>) -> Option<String> {
        None
    }

    /// The last lines of the tool's logs, for diagnosing a failure.
    fn log_tail(&self) -> String;
}
