//! Measures the memory and disk usage of an idle agent.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::cluster::{BatonBinaries, TestAgentConfig};

use crate::{
    installation::{BenchInstallation, binaries},
    table::{BenchmarkReport, BenchmarkResultRow},
    usage,
};

const NAME: &str = "agent";
const TIMEOUT: Duration = Duration::from_secs(60);
/// The cargo profile of the released agent.
const PROFILE: &str = "dist-agent";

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
    let agent = match release_agent(&binaries)? {
        Some(agent) => agent,
        None => {
            report.notes.push(format!(
                "agent: no build with profile {PROFILE} found, so the agent next to this binary was \
                 measured (cargo build --profile {PROFILE} -p baton-agent)"
            ));
            binaries.agent.clone()
        }
    };
    let bytes = fs::metadata(&agent).with_context(|| format!("stat {}", agent.display()))?.len();
    let mut installation = BenchInstallation::start(directory, BatonBinaries { agent, ..binaries })?;
    let BenchInstallation { cluster, environment: ground, .. } = &mut installation;
    cluster.add_agent(&ground.registry, "lone", &TestAgentConfig::default())?;
    cluster.wait_for_agents(&["lone"], TIMEOUT)?;
    let pid = installation.agent_pid("lone")?;
    let load = usage::load(pid, Duration::from_millis(options.watch_ms)).await?;
    let memory = usage::memory(pid)?;
    report.rows.push(BenchmarkResultRow::new(NAME, "on disk", bytes as f64 / 1e6, "MB").at_most(6.0, "MB"));
    let resident = BenchmarkResultRow::new(NAME, "idle, resident, three sessions", memory.resident / 1024.0, "MiB");
    report.rows.push(resident.at_most(10.0, "MiB"));
    report.rows.push(BenchmarkResultRow::new(NAME, "idle, anonymous memory", memory.anonymous / 1024.0, "MiB"));
    report.rows.push(BenchmarkResultRow::new(NAME, "idle, CPU", load * 100.0, "% of a core"));
    Ok(())
}

/// Returns the path of the agent's release build. If the benchmark was started by cargo, builds the agent first.
/// Otherwise returns `None` if no build exists.
fn release_agent(binaries: &BatonBinaries) -> Result<Option<PathBuf>> {
    if let Some(cargo) = std::env::var_os("CARGO") {
        eprintln!("building the agent with profile {PROFILE}");
        let built = Command::new(cargo)
            .args(["build", "--quiet", "--profile", PROFILE, "-p", "baton-agent", "--bin", "baton-agent"])
            .status()
            .context("run cargo build")?;
        ensure!(built.success(), "cargo build failed with {built}");
    }
    let target =
        binaries.agent.parent().and_then(Path::parent).context("this binary is not in a cargo target directory")?;
    let agent = target.join(PROFILE).join("baton-agent");
    Ok(agent.is_file().then_some(agent))
}
