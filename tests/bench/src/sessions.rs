//! Measures the cost of an idle agent session on its coordinator.

use std::{path::Path, time::Duration};

use anyhow::{Result, ensure};

use crate::{
    fake_agents::{self, FakeAgentPool},
    installation::{BenchInstallation, binaries},
    limits,
    table::{BenchmarkReport, BenchmarkResultRow},
    usage,
};

const NAME: &str = "sessions";
const TIMEOUT: Duration = Duration::from_secs(300);
/// How long to wait before measuring, so that the CPU load from many TLS handshakes has subsided.
const SETTLE: Duration = Duration::from_secs(8);

#[derive(Debug, Clone, clap::Args)]
pub struct IdleSessionBenchmarkOptions {
    /// Agent counts to measure at, in ascending order.
    #[arg(long = "sessions", value_delimiter = ',', default_values_t = [1000, 5000])]
    pub steps: Vec<usize>,
    /// Duration of the CPU measurement, in milliseconds.
    #[arg(long, default_value_t = 15_000)]
    pub watch_ms: u64,
}

pub async fn run(options: IdleSessionBenchmarkOptions, directory: &Path, report: &mut BenchmarkReport) -> Result<()> {
    let max_sessions = options.steps.iter().copied().max().unwrap_or(0);
    ensure!(options.steps.is_sorted() && max_sessions > 0, "--sessions must be positive numbers in ascending order");
    limits::raise_open_files(max_sessions as u64 + 500)?;
    let installation = BenchInstallation::start(directory, binaries()?)?;
    let leader = installation.cluster.leader()?;
    let pid = installation.coordinator_pid(leader)?;
    let ground = installation.environment.path();
    let duration = Duration::from_millis(options.watch_ms);
    tokio::time::sleep(SETTLE).await;
    let empty = usage::memory(pid)?;
    let idle = usage::load(pid, duration).await?;
    report.rows.push(BenchmarkResultRow::new(
        NAME,
        "leader without sessions, resident memory",
        empty.resident / 1024.0,
        "MiB",
    ));
    report.rows.push(BenchmarkResultRow::new(NAME, "leader without sessions, CPU", idle * 100.0, "% of a core"));
    let crowd = FakeAgentPool::new();
    let mut connected = 0;
    for step in options.steps {
        let identities = fake_agents::identities(&ground.join("baton/ca"), &ground.join("agents"), connected, step)?;
        crowd.join(&identities, std::slice::from_ref(&installation.addresses[leader]))?;
        connected = step;
        crowd.wait("every session", TIMEOUT, |counters| counters.welcomed == connected).await?;
        tokio::time::sleep(SETTLE).await;
        let load = usage::load(pid, duration).await?;
        let full = usage::memory(pid)?;
        ensure!(crowd.counters().lost == 0, "{} sessions were lost", crowd.counters().lost);
        let each = |kib: f64| kib / connected as f64;
        let memory = each(full.resident - empty.resident);
        let row =
            BenchmarkResultRow::new(NAME, format!("{connected} idle sessions, resident memory each"), memory, "KiB");
        report.rows.push(if connected == 5000 { row.at_most(50.0, "KiB") } else { row });
        report.rows.push(BenchmarkResultRow::new(
            NAME,
            format!("{connected} idle sessions, total CPU"),
            (load - idle) * 100.0,
            "% of a core",
        ));
        let each = (load - idle) * 1e6 / connected as f64;
        report.rows.push(BenchmarkResultRow::new(NAME, format!("{connected} idle sessions, CPU each"), each, "µs/s"));
    }
    crowd.disconnect().await;
    Ok(())
}
