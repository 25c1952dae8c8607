//! Measures `baton status`, `plan` and `apply` on large deployments: either many groups, or one group with many hosts
//! and steps. Each is tested at 10 %, 100 % and 1000 % of the size that Baton aims to support.
//!
//! The group files are generated. There are no agents, so only the coordinators and the CLI are measured. If Baton
//! rejects a command for exceeding a size limit, the report shows the error code and the benchmark continues.

use std::{
    fmt,
    fmt::Write as _,
    fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};

use crate::{
    installation::{BenchInstallation, binaries},
    sample::median,
    table::{BenchmarkReport, BenchmarkResultRow},
    usage,
};

const NAME: &str = "size";
const HOSTS_PER_MEMBER: usize = 10;
/// How long the leader's CPU usage is measured with 200 groups or more. Their readiness checks take this long.
const READINESS_CHECK_WINDOW: Duration = Duration::from_secs(60);
/// The number of groups for which the leader's CPU and memory have targets of their own.
const LARGE_GROUP_COUNT: usize = 2000;
const METRICS_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, clap::Args)]
pub struct ScaleBenchmarkOptions {
    /// Sizes to measure, in percent of the targets (200 groups of 30 hosts; 500 hosts with 300 steps)
    #[arg(long, value_delimiter = ',', default_values = ["10", "100", "1000"])]
    pub percent: Vec<usize>,
    /// Number of measurements per command
    #[arg(long, default_value_t = 5)]
    pub rounds: usize,
}

struct DeploymentSize {
    groups: usize,
    hosts: usize,
    steps: usize,
}

impl fmt::Display for DeploymentSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} × {} hosts, {} steps", self.groups, self.hosts, self.steps)
    }
}

pub async fn run(options: ScaleBenchmarkOptions, directory: &Path, report: &mut BenchmarkReport) -> Result<()> {
    ensure!(options.rounds > 0 && !options.percent.contains(&0), "--rounds and --percent must be at least 1");
    let binaries = binaries()?;
    let mut failed = Vec::new();
    for percent in options.percent {
        let part = |whole: usize| (whole * percent / 100).max(1);
        let many = DeploymentSize { groups: part(200), hosts: 30, steps: 5 };
        let wide = DeploymentSize { groups: 1, hosts: part(500), steps: part(300) };
        for size in [many, wide] {
            eprintln!("  {size}");
            // Use a fresh installation for each size, so that memory from the previous one is not counted.
            let installation = BenchInstallation::start(directory, binaries.clone())?;
            let measured = measure(&installation, &size, options.rounds, percent == 100, report).await;
            // Continue with the other sizes after a failure.
            failed.extend(measured.err().map(|error| format!("{size}: {error:#}")));
        }
    }
    ensure!(failed.is_empty(), "{}", failed.join("; "));
    Ok(())
}

/// Benchmarks one deployment size. Results are compared with the performance targets only if `is_target_size` is set.
async fn measure(
    installation: &BenchInstallation,
    size: &DeploymentSize,
    rounds: usize,
    is_target_size: bool,
    report: &mut BenchmarkReport,
) -> Result<()> {
    let files = write_group_files(installation.environment.path(), size, "as it was")?;
    let initial_term = term(installation)?;
    let mut apply = vec!["apply"];
    apply.extend(files.iter().map(String::as_str));
    let first = match time_command(installation, &apply)? {
        Ok(took) => took,
        Err(refused) => {
            report.notes.push(format!("{NAME}: {size}: refused by {refused}"));
            return Ok(());
        }
    };
    let row =
        |measure: &str, value: f64, unit| BenchmarkResultRow::new(NAME, format!("{size}: {measure}"), value, unit);
    let with_target =
        |row: BenchmarkResultRow, limit: f64, unit| if is_target_size { row.at_most(limit, unit) } else { row };
    report.rows.push(row("first apply of all files", first, "ms"));
    let commands: [(&str, &[&str]); 3] = [
        ("status", &["status"]),
        ("plan", &["plan", "g0", "work"]),
        ("apply of a changed group", &["apply", files[0].as_str()]),
    ];
    for (measure, command) in commands {
        let mut times = Vec::new();
        for round in 0..rounds {
            if measure.starts_with("apply") {
                write_group_files(
                    installation.environment.path(),
                    &DeploymentSize { groups: 1, ..*size },
                    &format!("changed {round}"),
                )?;
            }
            match time_command(installation, command)? {
                Ok(took) => times.push(took),
                Err(refused) => {
                    report.notes.push(format!("{NAME}: {size}: {measure} is refused by {refused}"));
                    break;
                }
            }
        }
        if !times.is_empty() {
            report.rows.push(with_target(row(measure, median(times), "ms"), 1000.0, "ms"));
        }
    }
    let leader_index = installation.cluster.leader()?;
    let leader = installation.coordinator_pid(leader_index)?;
    // Measure the leader's background CPU usage, with no requests and no connected hosts. Most of it is spent on the
    // periodic runbook readiness checks.
    //
    // Measure before scraping the metrics. A scrape makes the leader refresh its metrics for the next three minutes,
    // which would add to the load.
    let is_large = size.groups == LARGE_GROUP_COUNT;
    if size.groups >= 200 {
        let cpu = usage::load(leader, READINESS_CHECK_WINDOW).await? * 100.0;
        let cpu = row("leader CPU during readiness checks", cpu, "% of a core");
        report.rows.push(if is_large { cpu.at_most(10.0, "%") } else { cpu });
    }
    let scraped = scrape(installation, leader_index, rounds);
    let peak = usage::memory(leader)?.peak * 1024.0 / 1e6;
    let memory = row("leader peak memory", peak, "MB");
    report.rows.push(if is_large { memory.at_most(400.0, "MB") } else { with_target(memory, 300.0, "MB") });
    let elections = (term(installation)? - initial_term) as f64;
    report.rows.push(with_target(row("leader elections", elections, ""), 0.0, ""));
    report.rows.push(with_target(row("Prometheus scrape", scraped?, "ms"), 100.0, "ms"));
    Ok(())
}

/// Waits until the leader exports per-group metrics, then returns the median time of a scrape in milliseconds.
fn scrape(installation: &BenchInstallation, leader: usize, rounds: usize) -> Result<f64> {
    let groups = || Ok::<_, anyhow::Error>(installation.metrics(leader)?.contains("baton_group_epoch{"));
    let started = Instant::now();
    while !groups()? {
        ensure!(started.elapsed() < METRICS_TIMEOUT, "coordinator {leader} exports no group metrics");
        thread::sleep(Duration::from_millis(100));
    }
    let mut times = Vec::new();
    for _ in 0..rounds {
        let started = Instant::now();
        ensure!(groups()?, "coordinator {leader} stopped exporting group metrics");
        times.push(started.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(median(times))
}

/// Returns the current Raft term. Each election starts a new term.
fn term(installation: &BenchInstallation) -> Result<u64> {
    let members = installation.cluster.json(&["cluster", "members"])?;
    members["term"].as_u64().context("find the term of \"baton cluster members\"")
}

/// Returns the run time of a `baton` command in milliseconds, or the error that rejected it.
fn time_command(installation: &BenchInstallation, command: &[&str]) -> Result<Result<f64, String>> {
    let started = Instant::now();
    let output = installation.cluster.baton(&[&["--timeout", "120s"][..], command].concat())?;
    let took = started.elapsed().as_secs_f64() * 1000.0;
    if output.status.success() {
        return Ok(Ok(took));
    }
    let text = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
    let refused = text.lines().find(|line| line.contains("BTN-"));
    let refused = refused.with_context(|| format!("baton {} exited with {}: {text}", command[0], output.status))?;
    Ok(Err(refused.trim().to_owned()))
}

/// Writes the group files and their shared runbook.
fn write_group_files(directory: &Path, size: &DeploymentSize, description: &str) -> Result<Vec<String>> {
    let mut runbook = "runbook: work\nsteps:\n".to_owned();
    for step in 1..=size.steps {
        let work = "exec.run: { argv: [/usr/bin/true], repeatable: true }";
        writeln!(runbook, "  - {{ name: step {step}, on: old.app, {work} }}")?;
    }
    fs::write(directory.join("work.yaml"), runbook)?;
    let mut files = Vec::new();
    for group in 0..size.groups {
        let file = directory.join(format!("g{group}.yaml"));
        fs::write(&file, group_yaml(group, size.hosts, description)?)?;
        files.push(file.display().to_string());
    }
    Ok(files)
}

fn group_yaml(group: usize, hosts: usize, description: &str) -> Result<String> {
    let hosts: Vec<String> = (0..hosts).map(|host| format!("g{group}-h{host}")).collect();
    let mut text = format!("group: g{group}\ndescription: {description}\nprimary: m0\nmembers:\n");
    for (member, hosts) in hosts.chunks(HOSTS_PER_MEMBER).enumerate() {
        writeln!(text, "  m{member}: {{ hosts: {{ app: [{}] }} }}", hosts.join(", "))?;
    }
    text += "hosts:\n";
    for host in &hosts {
        writeln!(text, "  {host}: {{ address: {host}.example }}")?;
    }
    text += "lease: 15s\ncomponents:\n  app: { on: app, probe: { service: { name: app } }, exclusive: true }\n";
    text += "runbooks: { work: work.yaml }\n";
    Ok(text)
}
