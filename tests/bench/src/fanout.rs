//! Benchmarks one runbook step on a thousand agents, from the operator's command until the last task result is
//! committed.

use std::{
    fmt::Write as _,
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

const NAME: &str = "fanout";
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Copy, clap::Args)]
pub struct FanoutBenchmarkOptions {
    /// Number of agents, each with a session to all three coordinators
    #[arg(long, default_value_t = 1000)]
    pub agents: usize,
    #[arg(long, default_value_t = 7)]
    pub rounds: usize,
}

pub async fn run(options: FanoutBenchmarkOptions, directory: &Path, report: &mut BenchmarkReport) -> Result<()> {
    let FanoutBenchmarkOptions { agents, rounds } = options;
    ensure!(agents >= 2, "--agents must be at least 2");
    limits::raise_open_files(agents as u64 * 3 + 500)?;
    let installation = BenchInstallation::start(directory, binaries()?)?;
    let root = installation.environment.path();
    let identities = fake_agents::identities(&root.join("baton/ca"), &root.join("agents"), 0, agents)?;
    installation.define(
        "many",
        &group(agents),
        "runbook: work\nsteps:\n  - on: everywhere\n    exec.run: { argv: [/bin/true] }\n",
    )?;
    let pool = FakeAgentPool::new();
    pool.join(&identities, &installation.addresses)?;
    pool.wait("all sessions", TIMEOUT, |counters| counters.welcomed == agents * 3).await?;
    pool.wait("all agents to acknowledge the leader", TIMEOUT, |counters| counters.acknowledged >= agents).await?;
    let mut operator = installation.operator()?;
    let (mut all, mut accepted, mut ordered) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        let planned = operator.plan("many").await?;
        let before = pool.counters();
        let start_time = Instant::now();
        let started = operator.start(planned);
        let orders = pool.wait("all orders", TIMEOUT, |counters| counters.ordered >= before.ordered + agents);
        let outcomes = pool.wait("all outcomes", TIMEOUT, |counters| counters.forgotten >= before.forgotten + agents);
        let started = async { started.await.map(|run| (run, Instant::now())) };
        let ((run, answered), orders, outcomes) = tokio::try_join!(started, orders, outcomes)?;
        operator.wait(&run, TIMEOUT).await?;
        accepted.push(answered - start_time);
        ordered.push(orders - start_time);
        all.push(outcomes - start_time);
        let after = pool.counters();
        ensure!(
            after.ordered == before.ordered + agents,
            "{} orders for {agents} tasks",
            after.ordered - before.ordered
        );
        ensure!(after.lost == 0, "{} sessions were lost", after.lost);
    }
    let repeated = pool.counters().repeated;
    if repeated > 0 {
        report
            .notes
            .push(format!("fanout: {repeated} outcomes were resent because they were not committed within 3 s"));
    }
    let sample = LatencyDistribution::of(all);
    let label = |label: &str| format!("{agents} agents, start → {label}");
    report.rows.push(BenchmarkResultRow::new(
        NAME,
        label("the run is accepted, median"),
        LatencyDistribution::of(accepted).median(),
        "ms",
    ));
    report.rows.push(BenchmarkResultRow::new(
        NAME,
        label("the last order arrives, median"),
        LatencyDistribution::of(ordered).median(),
        "ms",
    ));
    let row = BenchmarkResultRow::new(NAME, label("the last outcome committed, median"), sample.median(), "ms");
    report.rows.push(if agents == 1000 { row.at_most(1000.0, "ms") } else { row });
    report.rows.push(BenchmarkResultRow::new(NAME, label("the last outcome committed, slowest"), sample.max(), "ms"));
    pool.disconnect().await;
    Ok(())
}

fn group(agents: usize) -> String {
    let mut text = format!(
        "group: many\nprimary: a\nmembers:\n  a: {{ hosts: {{ main: {} }} }}\n  b: {{ hosts: {{ main: {} }} }}\nroles:\n  everywhere: [",
        host(0),
        host(1)
    );
    let names: Vec<String> = (0..agents).map(host).collect();
    let _ = writeln!(text, "{}]\nhosts:", names.join(", "));
    for name in names {
        let _ = writeln!(text, "  {name}: {{ address: 127.0.0.1 }}");
    }
    text.push_str("runbooks:\n  work: work.yaml\n");
    text
}
