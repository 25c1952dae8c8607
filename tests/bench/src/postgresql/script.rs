//! Benchmark driver for a bare script that does only what PostgreSQL requires for a switchover, with no checks.
//!
//! After an injected failure, the script promotes the standby immediately. No operator is that fast, so the result is a
//! lower bound on downtime.

use std::path::Path;

use anyhow::Result;
use baton_lab::{packages::DatabaseBinaries, postgresql::PostgresTestServers};

use super::compared_tool::{FailoverTool, OutageEvent};

pub struct ShellScriptBenchmarkDriver {
    world: PostgresTestServers,
}

impl ShellScriptBenchmarkDriver {
    pub async fn start(directory: &Path, programs: &DatabaseBinaries) -> Result<Self> {
        Ok(Self { world: PostgresTestServers::build(directory, programs).await? })
    }
}

impl FailoverTool for ShellScriptBenchmarkDriver {
    fn name(&self) -> &'static str {
        "bare script"
    }

    fn description(&self) -> String {
        "stop, pg_promote, follow; after a failure only pg_promote, immediately".to_owned()
    }

    fn world(&self) -> &PostgresTestServers {
        &self.world
    }

    fn switch_over(&mut self, old: usize, new: usize) -> Result<()> {
        self.world.switch_over_by_script(old, new)
    }

    fn crash_host(&mut self, host: usize) -> Result<()> {
        self.world.servers[host].power_off()
    }

    fn complete_failover(&mut self, new: usize) -> Result<()> {
        self.world.promote(new)
    }

    fn rejoin_old_primary(&mut self, _event: OutageEvent, old: usize, new: usize) -> Result<()> {
        self.world.servers[old].copy_from(&self.world.servers[new], true)
    }

    fn log_tail(&self) -> String {
        self.world.log_tails()
    }
}
