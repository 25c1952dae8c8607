//! Benchmarks the move of a site with many independent groups, against the switchover of one of them.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};

use crate::{
    fake_agents::{self, FakeAgentPool, host},
    installation::{BenchInstallation, binaries},
    limits,
    sample::LatencyDistribution,
    table::{BenchmarkReport, BenchmarkResultRow},
};

const NAME: &str = "site";
const TIMEOUT: Duration = Duration::from_secs(120);
const RATIO_MAX: f64 = 5.0;
const PREVIEW_TARGET_MS: f64 = 2_000.0;
/// The roles that the runbook's tasks run on, before and after the role transfer, as in a PostgreSQL switchover.
const TASKS: [&[&str]; 2] = [&["new", "old", "new"], &["new", "old"]];

#[derive(Debug, Clone, Copy, clap::Args)]
pub struct SiteBenchmarkOptions {
    /// Number of groups, each with one host at either site
    #[arg(long, default_value_t = 200)]
    pub groups: usize,
    /// Duration of each of a group's five tasks. With 0, only the coordinators' work is measured
    #[arg(long, default_value_t = 100)]
    pub task_ms: u32,
    #[arg(long, default_value_t = 6)]
    pub rounds: usize,
}

pub async fn run(options: SiteBenchmarkOptions, directory: &Path, report: &mut BenchmarkReport) -> Result<()> {
    let SiteBenchmarkOptions { groups, task_ms, rounds } = options;
    ensure!(groups > 0 && rounds > 0, "--groups and --rounds must be at least 1");
    let agents = groups * 2;
    limits::raise_open_files(agents as u64 * 3 + 500)?;
    let installation = BenchInstallation::start(directory, binaries()?)?;
    let root = installation.environment.path();
    let time_command = |arguments: &[&str]| {
        let started = Instant::now();
        let output = tokio::task::block_in_place(|| installation.cluster.baton(arguments))?;
        ensure!(output.status.success(), "baton {}: {}", arguments[0], String::from_utf8_lossy(&output.stderr));
        Ok(started.elapsed())
    };
    let files = write_files(root, groups, task_ms)?;
    time_command(&Vec::from_iter(["apply"].into_iter().chain(files.iter().map(String::as_str))))?;
    let pool = FakeAgentPool::new();
    let identities = fake_agents::identities(&root.join("baton/ca"), &root.join("agents"), 0, agents)?;
    pool.join(&identities, &installation.addresses)?;
    pool.wait("all sessions", TIMEOUT, |counters| counters.welcomed == agents * 3 && counters.acknowledged >= agents)
        .await?;
    let (mut single, mut previews, mut moves) = (Vec::new(), Vec::new(), Vec::new());
    for (from, to) in [("east", "west"), ("west", "east")].into_iter().cycle().take(rounds) {
        for _ in 0..2 {
            single.push(time_command(&["switchover", "g0", "--yes"])?);
        }
        previews.push(time_command(&["plan", "--from", from, "--to", to, "switchover"])?);
        let before = pool.counters().ordered;
        moves.push(time_command(&["switchover", "--from", from, "--to", to, "--yes"])?);
        let (ordered, expected) = (pool.counters().ordered - before, groups * TASKS.concat().len());
        ensure!(ordered == expected, "{ordered} orders for {expected} tasks");
    }
    pool.disconnect().await;
    let [single, preview, site] = [single, previews, moves].map(|times| LatencyDistribution::of(times).median());
    let row = |measure: &str, value| {
        BenchmarkResultRow::new(NAME, format!("{groups} groups, {measure}, median"), value, "ms")
    };
    report.rows.push(row("preview", preview).at_most(PREVIEW_TARGET_MS, "ms"));
    report.rows.push(
        row(&format!("switchover with tasks of {task_ms} ms"), site)
            .with_baseline(single, "one group", site / single)
            .with_target(format!("≤ {RATIO_MAX} × one group"), site / single <= RATIO_MAX),
    );
    Ok(())
}

/// Writes the groups and their runbook. Returns the paths of the group files.
fn write_files(root: &Path, groups: usize, task_ms: u32) -> Result<Vec<String>> {
    let seconds = f64::from(task_ms) / 1000.0;
    let step =
        |member: &&str| format!("  - {{ on: {member}.main, exec.run: {{ argv: [/bin/sleep, '{seconds}'] }} }}\n");
    let steps = TASKS.map(|members| members.iter().map(step).collect::<String>()).join("  - role.transfer: {}\n");
    fs::write(root.join("switchover.yaml"), format!("runbook: switchover\nsteps:\n{steps}"))?;
    let write_group = |number: usize| {
        let (path, east, west) = (root.join(format!("g{number}.yaml")), host(number * 2), host(number * 2 + 1));
        let text = format!(
            "group: g{number}
primary: e
members:
  e: {{ site: east, hosts: {{ main: {east} }} }}
  w: {{ site: west, hosts: {{ main: {west} }} }}
hosts: {{ {east}: {{ address: 127.0.0.1 }}, {west}: {{ address: 127.0.0.2 }} }}
runbooks: {{ switchover: switchover.yaml }}
"
        );
        fs::write(&path, text)?;
        Ok(path.display().to_string())
    };
    (0..groups).map(write_group).collect()
}
