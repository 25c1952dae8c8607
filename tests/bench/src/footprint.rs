//! Measures the memory and disk usage of an idle agent.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context as _, Result};
use baton_lab::cluster::TestAgentConfig;

use crate::{
    installation::{BenchInstallation, binaries},
    table::{BenchmarkReport, BenchmarkResultRow},
    usage,
};

const NAME: &str = "agent";
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, clap::Args)]
pub struct AgentFootprintBenchmarkOptions {
    /// How long to measure the idle agent, in milliseconds
    #[arg(long, default_value_t = 15_000)]
    pub watch_ms: u64,
}

pub async fn run(
    options: AgentFootprintBenchmarkOptions,
    directory: &Path,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let binaries = binaries()?;
    let agent = &binaries.agent;
    let bytes = fs::metadata(agent).with_context(|| format!("stat {}", agent.display()))?.len();
    let mut installation = BenchInstallation::start(directory, binaries)?;
    let BenchInstallation { cluster, environment: ground, .. } = &mut installation;
    cluster.add_agent(&ground.registry, "lone", &TestAgentConfig::default())?;
    cluster.wait_for_agents(&["lone"], TIMEOUT)?;
    let pid = installation.agent_pid("lone")?;
    let load = usage::load(pid, Duration::from_millis(options.watch_ms)).await?;
    let memory = usage::memory(pid)?;
    report.rows.push(BenchmarkResultRow::new(NAME, "on disk", bytes as f64 / 1e6, "MB").at_most(15.0, "MB"));
    let resident = BenchmarkResultRow::new(NAME, "idle, resident, three sessions", memory.resident / 1024.0, "MiB");
    report.rows.push(resident.at_most(12.0, "MiB"));
    report.rows.push(BenchmarkResultRow::new(NAME, "idle, anonymous memory", memory.anonymous / 1024.0, "MiB"));
    report.rows.push(BenchmarkResultRow::new(NAME, "idle, CPU", load * 100.0, "% of a core"));
    Ok(())
}
