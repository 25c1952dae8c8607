//! Measures the latency from the end of one task to the start of the next on another agent, with real coordinators and
//! agents.
//!
//! In that time, the first agent writes its journal and reports the result. The leader commits it through Raft and
//! sends the next task. The second agent writes its journal and starts a process.
//!
//! The process start is also measured separately. The baseline is one Raft commit as seen by a client.

use std::{fmt::Write as _, fs, path::Path, process::Command, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_lab::cluster::TestAgentConfig;

use crate::{
    environment::BenchmarkEnvironment,
    installation::{BenchInstallation, binaries},
    kv::{KvOperation, measure_window},
    nodes::RaftNodeCluster,
    sample::LatencyDistribution,
    stamp,
    table::{BenchmarkReport, BenchmarkResultRow},
};

const NAME: &str = "step";
const TIMEOUT: Duration = Duration::from_secs(60);
const HOSTS: [&str; 2] = ["left", "right"];

#[derive(Debug, Clone, Copy, clap::Args)]
pub struct StepLatencyBenchmarkOptions {
    /// Number of steps per run. Steps alternate between the two agents.
    #[arg(long, default_value_t = 30)]
    pub steps: usize,
    #[arg(long, default_value_t = 7)]
    pub runs: usize,
}

pub async fn run(options: StepLatencyBenchmarkOptions, directory: &Path, report: &mut BenchmarkReport) -> Result<()> {
    ensure!(options.steps >= 2, "--steps must be at least 2");
    let mut installation = BenchInstallation::start(directory, binaries()?)?;
    let program = std::env::current_exe()?;
    let stamps = installation.environment.path().join("stamps");
    fs::create_dir_all(&stamps)?;
    let policy = format!("programs = [{:?}]\n", program.display().to_string());
    for host in HOSTS {
        let setting = TestAgentConfig { policy: policy.clone(), ..TestAgentConfig::default() };
        let BenchInstallation { cluster, environment: ground, .. } = &mut installation;
        cluster.add_agent(&ground.registry, host, &setting)?;
    }
    installation.cluster.wait_for_agents(&HOSTS, TIMEOUT)?;
    installation.define("pair", GROUP, &runbook(options.steps, &program, &stamps))?;
    let mut operator = installation.operator()?;
    let (mut gaps, mut commits) = (Vec::new(), Vec::new());
    // Start a separate, bare Raft cluster to measure the baseline latency of one commit. Each cluster is idle while the
    // other is measured.
    let ground = BenchmarkEnvironment::create(directory)?;
    let nodes = RaftNodeCluster::start(&ground)?;
    let clients = nodes.service(&ground)?.clients(1).await?;
    for _ in 0..options.runs {
        let planned = operator.plan("pair").await?;
        let run = operator.start(planned).await?;
        operator.wait(&run, TIMEOUT).await?;
        let mut before: Option<stamp::StepStartAndEndTimes> = None;
        for number in 0..options.steps {
            let path = stamps.join(number.to_string());
            let stamp = stamp::read(&path)?;
            fs::remove_file(&path)?;
            if let Some(before) = before {
                gaps.push(
                    stamp.began.checked_sub(before.ended).context("a step started before the previous step ended")?,
                );
            }
            before = Some(stamp);
        }
        commits.push(measure_window(&clients, KvOperation::Put, Duration::from_secs(1)).await?.times.median());
    }
    let spawn_time = LatencyDistribution::of(
        (0..50).map(|_| measure_process_overhead(&program, &stamps)).collect::<Result<Vec<_>>>()?,
    )
    .median();
    let gap = LatencyDistribution::of(gaps);
    let commit = LatencyDistribution::of_ms(commits).median();
    let count = gap.count();
    report.rows.push(BenchmarkResultRow::new(NAME, "one commit, 1 client, p50", commit, "ms"));
    report.rows.push(BenchmarkResultRow::new(NAME, "process start and wait without Baton, p50", spawn_time, "ms"));
    report.rows.push(BenchmarkResultRow::new(
        NAME,
        format!("step end → next step start on the other agent, p50 of {count}"),
        gap.median(),
        "ms",
    ));
    report.rows.push(BenchmarkResultRow::new(
        NAME,
        "step end → next step start on the other agent, p99",
        gap.percentile(0.99),
        "ms",
    ));
    report.rows.push(BenchmarkResultRow::new(NAME, "step-to-step p50, in commits", gap.median() / commit, "commits"));
    let rest = (gap.median() - spawn_time).max(0.0) / commit;
    report.rows.push(
        BenchmarkResultRow::new(NAME, "step-to-step p50 excluding process start, in commits", rest, "commits")
            .at_most(2.5, "commits"),
    );
    Ok(())
}

/// Measures the time to spawn the helper program and wait for its exit, without Baton.
fn measure_process_overhead(program: &Path, stamps: &Path) -> Result<Duration> {
    let path = stamps.join("alone");
    let started = stamp::now();
    let ended = Command::new(program).arg("stamp").arg(&path).status()?;
    let finished = stamp::now();
    ensure!(ended.success(), "the stamp helper exited with {ended}");
    let stamp = stamp::read(&path)?;
    Ok((stamp.began - started) + (finished - stamp.ended))
}

const GROUP: &str = "group: pair\nprimary: a\n\
    members:\n  a: { hosts: { main: left } }\n  b: { hosts: { main: right } }\n\
    roles: { left: left, right: right }\n\
    hosts:\n  left: { address: 127.0.0.1 }\n  right: { address: 127.0.0.1 }\n\
    runbooks:\n  work: work.yaml\n";

fn runbook(steps: usize, program: &Path, stamps: &Path) -> String {
    let mut text = "runbook: work\nsteps:\n".to_owned();
    for number in 0..steps {
        let on = HOSTS[number % HOSTS.len()];
        let file = stamps.join(number.to_string());
        let _ = writeln!(
            text,
            "  - on: {on}\n    exec.run: {{ argv: [{:?}, stamp, {:?}] }}",
            program.display().to_string(),
            file.display().to_string()
        );
    }
    text
}
