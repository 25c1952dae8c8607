//! Measures PostgreSQL write downtime during a switchover, a server crash and a host failure. Compares Baton with a
//! minimal script, and with Patroni, repmgr and pg_auto_failover if they are installed.
//!
//! Each tool has its own pair of real servers on this machine. The tools take turns, so that background load affects
//! them all alike. Downtime is measured from the last acknowledged write before the outage until the next newly started
//! write succeeds.
//!
//! The benchmark fails if Baton loses a write. Writes that other tools lose are only counted.

use std::{
    collections::BTreeMap,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use baton_lab::{
    packages::{self, DatabaseBinaries},
    postgresql::{LEASE, ObservedOutage, PostgresServer, PostgresWriteClients},
};

use crate::{
    sample::{LatencyDistribution, median},
    table::{BenchmarkReport, BenchmarkResultRow},
};

mod auto_failover;
mod baton;
mod compared_tool;
mod patroni;
mod repmgr;
mod external_process;
mod script;

use compared_tool::{FailoverTool, OutageEvent};

const BENCHMARK: &str = "postgresql";
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);
const WARM_UP: Duration = Duration::from_millis(300);
/// The time allowed for the primary and standby to become healthy again after a switchover or failure.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The benchmark stops measuring a failover tool after this many consecutive failed rounds.
const CONSECUTIVE_FAILURES_MAX: usize = 3;
/// The target for downtime after a host failure is the lease duration plus this margin.
const LEASE_MARGIN: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, clap::Args)]
pub struct PostgresqlBenchmarkOptions {
    /// Number of switchovers per tool
    #[arg(long, default_value_t = 20)]
    pub rounds: usize,
    /// Number of server crashes per tool
    #[arg(long, default_value_t = 20)]
    pub killed: usize,
    /// Number of host failures per tool
    #[arg(long, default_value_t = 20)]
    pub lost: usize,
    /// Tools to compare with Baton
    #[arg(long, value_delimiter = ',', default_values_t = [ComparedFailoverTool::Script, ComparedFailoverTool::Patroni, ComparedFailoverTool::Repmgr, ComparedFailoverTool::PgAutoFailover])]
    pub beside: Vec<ComparedFailoverTool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum ComparedFailoverTool {
    Script,
    Patroni,
    Repmgr,
    PgAutoFailover,
}

impl std::fmt::Display for ComparedFailoverTool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            ComparedFailoverTool::Script => "script",
            ComparedFailoverTool::Patroni => "patroni",
            ComparedFailoverTool::Repmgr => "repmgr",
            ComparedFailoverTool::PgAutoFailover => "pg-auto-failover",
        })
    }
}

/// One failover tool and its benchmark results.
struct FailoverToolResults {
    contender: Box<dyn FailoverTool>,
    /// The measured write downtime, keyed by kind of outage and round number.
    times: BTreeMap<(OutageEvent, usize), Duration>,
    /// The number of acknowledged writes that were lost, for each kind of outage.
    lost: BTreeMap<OutageEvent, usize>,
    /// The number of consecutive failed rounds.
    failures: usize,
}

/// The downtime and the number of lost writes that the clients observed during one switchover or failure.
struct OutageMeasurement {
    outage: ObservedOutage,
    lost: usize,
}

pub async fn run(options: PostgresqlBenchmarkOptions, report: &mut BenchmarkReport) -> Result<()> {
    ensure!(options.rounds > 0, "--rounds must be at least 1");
    let programs = packages::ensure(&packages::POSTGRESQL, |line| eprintln!("{line}")).await?;
    // Make the directory accessible to the postgres user.
    let open = std::fs::Permissions::from_mode(0o755);
    let root = tempfile::Builder::new().prefix("baton-bench-").permissions(open).tempdir_in("/var/tmp")?;
    let mut scores = vec![FailoverToolResults::new(Box::new(
        baton::BatonBenchmarkDriver::start(&create_subdirectory(root.path(), "baton")?, &programs).await?,
    ))];
    for tool in &options.beside {
        eprintln!("setting up servers for {tool}");
        match set_up_tool(*tool, &create_subdirectory(root.path(), &tool.to_string())?, &programs).await {
            Ok(contender) => {
                report.notes.push(format!("{BENCHMARK}: {}: {}", contender.name(), contender.description()));
                scores.push(FailoverToolResults::new(contender));
            }
            Err(error) => {
                eprintln!("skipping {tool}: {error:#}");
                report.notes.push(format!("{BENCHMARK}: {tool} was skipped: {error:#}"));
            }
        }
    }
    report.notes.push(format!("{BENCHMARK}: Baton: {}", scores[0].contender.description()));
    let mut outcome = Ok(());
    for (event, rounds) in [
        (OutageEvent::Switchover, options.rounds),
        (OutageEvent::ServerKilled, options.killed),
        (OutageEvent::HostLost, options.lost),
    ] {
        if rounds == 0 {
            continue;
        }
        outcome = run_rounds(event, rounds, &mut scores, report).await;
        // Report the completed rounds even if Baton failed in a later one, because they took a long time to measure.
        report.rows.extend(rows(event, &scores));
        if let Some(steps) = scores[0].contender.step_timings() {
            report.notes.push(format!("{BENCHMARK}: {}: the steps of Baton's last run: {steps}", event_label(event)));
        }
        if outcome.is_err() {
            break;
        }
    }
    for score in &scores {
        for (event, lost) in score.lost.iter().filter(|(_, lost)| **lost > 0) {
            let name = score.contender.name();
            report.notes.push(format!("{BENCHMARK}: {name} lost {lost} acknowledged writes: {}", event_label(*event)));
        }
    }
    outcome
}

async fn run_rounds(
    event: OutageEvent,
    rounds: usize,
    scores: &mut [FailoverToolResults],
    report: &mut BenchmarkReport,
) -> Result<()> {
    for score in scores.iter_mut() {
        score.failures = 0;
        score.contender.configure_for(event)?;
    }
    for round in 0..rounds {
        // Rotate which tool goes first, because later ones benefit from warm caches.
        for turn in 0..scores.len() {
            let index = (round + turn) % scores.len();
            scores[index].run_round(event, round, index == 0, report).await?;
        }
    }
    Ok(())
}

fn create_subdirectory(root: &Path, name: &str) -> Result<std::path::PathBuf> {
    let path = root.join(name);
    std::fs::create_dir_all(&path)?;
    Ok(path)
}

/// Sets up a tool and its server pair. The error names the missing package, or includes the tail of the tool's log.
async fn set_up_tool(
    tool: ComparedFailoverTool,
    directory: &Path,
    programs: &DatabaseBinaries,
) -> Result<Box<dyn FailoverTool>> {
    Ok(match tool {
        ComparedFailoverTool::Script => Box::new(script::ShellScriptBenchmarkDriver::start(directory, programs).await?),
        ComparedFailoverTool::Patroni => Box::new(patroni::PatroniBenchmarkDriver::start(directory, programs).await?),
        ComparedFailoverTool::Repmgr => Box::new(repmgr::RepmgrBenchmarkDriver::start(directory, programs).await?),
        ComparedFailoverTool::PgAutoFailover => {
            Box::new(auto_failover::PgAutoFailoverCluster::begin(directory, programs).await?)
        }
    })
}

impl FailoverToolResults {
    fn new(contender: Box<dyn FailoverTool>) -> Self {
        Self { contender, times: BTreeMap::new(), lost: BTreeMap::new(), failures: 0 }
    }

    /// Runs one round. A Baton failure aborts the benchmark. Failures of other tools are only reported.
    async fn run_round(
        &mut self,
        event: OutageEvent,
        round: usize,
        is_ours: bool,
        report: &mut BenchmarkReport,
    ) -> Result<()> {
        if self.failures >= CONSECUTIVE_FAILURES_MAX {
            return Ok(());
        }
        let name = self.contender.name();
        let measured = measure_event(self.contender.as_mut(), event).await;
        match with_logs(measured, || self.contender.log_tail()) {
            Ok(OutageMeasurement { outage, lost }) => {
                eprintln!("{event:?} {}: {name} {} ms, {lost} writes lost", round + 1, outage.duration.as_millis());
                let is_safe = lost == 0 && outage.overlapping == 0;
                ensure!(!is_ours || is_safe, "data loss or split brain: {lost} acknowledged writes lost, {outage:?}");
                self.failures = 0;
                self.times.insert((event, round), outage.duration);
                *self.lost.entry(event).or_default() += lost;
            }
            Err(error) if is_ours => return Err(error),
            Err(error) => {
                eprintln!("{event:?} {}: {name} failed: {error:#}", round + 1);
                self.failures += 1;
                if self.failures == CONSECUTIVE_FAILURES_MAX {
                    report
                        .notes
                        .push(format!("{BENCHMARK}: {name} was skipped from round {} on: {error:#}", round + 1));
                }
            }
        }
        Ok(())
    }

    fn sample(&self, event: OutageEvent) -> LatencyDistribution {
        LatencyDistribution::of(self.times.iter().filter(|((of, _), _)| *of == event).map(|(_, time)| *time))
    }
}

/// Triggers one switchover or failure on a healthy primary and standby, and measures the outage. Returns when both
/// servers are healthy again.
async fn measure_event(contender: &mut dyn FailoverTool, event: OutageEvent) -> Result<OutageMeasurement> {
    let servers = contender.world().servers.clone();
    let old = wait_until_healthy(contender, &servers).await?;
    let new = 1 - old;
    let quiet = contender.prepare(event)?;
    let writer = PostgresWriteClients::start(&servers, old).await?;
    tokio::time::sleep(WARM_UP + quiet).await;
    let begun = Instant::now();
    let outage = match event {
        OutageEvent::Switchover => {
            contender.switch_over(old, new)?;
            writer.wait_for_ack(new, begun, FAILOVER_TIMEOUT).await?;
            writer.outage(old, new, begun)?
        }
        OutageEvent::ServerKilled | OutageEvent::HostLost => {
            match event {
                OutageEvent::ServerKilled => servers[old].kill()?,
                _ => contender.crash_host(old)?,
            }
            let dead = Instant::now();
            contender.complete_failover(new)?;
            until(FAILOVER_TIMEOUT, "successful write", async || anyhow::Ok(writer.interruption(dead).is_some()))
                .await?;
            writer.interruption(dead).context("the measured outage is no longer available")?
        }
    };
    let primary = primary(&servers).await.context("no server accepts writes after the failover")?;
    let lost = writer.lost(primary).await?.len();
    drop(writer);
    // Rejoin the old primary as a standby only if a failover really happened. The tool may have restarted it as the
    // primary instead.
    if event != OutageEvent::Switchover && primary != old {
        contender.rejoin_old_primary(event, old, primary)?;
    }
    wait_until_healthy(contender, &servers).await?;
    Ok(OutageMeasurement { outage, lost })
}

/// Appends the last log lines of the tool and its servers to an error.
fn with_logs<T>(result: Result<T>, logs: impl FnOnce() -> String) -> Result<T> {
    result.map_err(|error| anyhow!("{error:#}\n{}", logs()))
}

/// The index of the server that accepts writes.
async fn primary(servers: &[PostgresServer]) -> Result<usize> {
    for (index, server) in servers.iter().enumerate() {
        if server.is_writable().await.unwrap_or(false) {
            return Ok(index);
        }
    }
    bail!("no server accepts writes")
}

/// Waits until one server replicates from the other and the tool is ready for a switchover. Returns the index of the
/// primary.
async fn wait_until_healthy(contender: &dyn FailoverTool, servers: &[PostgresServer]) -> Result<usize> {
    let condition = async || {
        let primary = primary(servers).await?;
        servers[primary].wait_for_standbys_within(POLL_INTERVAL, 1).await?;
        contender.is_ready(primary)
    };
    until(SETTLE_TIMEOUT, "healthy server pair", condition).await?;
    primary(servers).await
}

/// Polls until the condition is true. If the condition returns an error, polling continues. On timeout, the error from
/// the last poll is returned, if there was one.
async fn until(timeout: Duration, description: &str, condition: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let end = Instant::now() + timeout;
    loop {
        let result = condition().await;
        if matches!(result, Ok(true)) {
            return Ok(());
        }
        if Instant::now() > end {
            result.with_context(|| format!("no {description} within {timeout:?}"))?;
            bail!("no {description} within {timeout:?}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn event_label(event: OutageEvent) -> &'static str {
    match event {
        OutageEvent::Switchover => "switchover",
        OutageEvent::ServerKilled => "server crash",
        OutageEvent::HostLost => "host failure",
    }
}

/// Builds the report rows for one kind of outage. They compare Baton's median downtime with its target and with each
/// other tool's median.
fn rows(event: OutageEvent, scores: &[FailoverToolResults]) -> Vec<BenchmarkResultRow> {
    let (ours, others) = scores.split_first().expect("Baton's results come first");
    let sample = ours.sample(event);
    if sample.count() == 0 {
        return Vec::new();
    }
    let row = |description: &str, value: f64| {
        BenchmarkResultRow::new(BENCHMARK, format!("{}, {description}", event_label(event)), value, "ms")
    };
    let median_row = || row("write downtime, p50", sample.median());
    let mut rows = match event {
        OutageEvent::Switchover => Vec::new(),
        OutageEvent::ServerKilled => vec![median_row().at_most(1_000.0, "ms")],
        OutageEvent::HostLost => vec![median_row().at_most((LEASE + LEASE_MARGIN).as_secs_f64() * 1_000.0, "ms")],
    };
    for other in others {
        let (name, theirs) = (other.contender.name(), other.sample(event));
        let pairs = ours.times.iter().filter(|((of, _), _)| *of == event);
        let ratios = pairs.filter_map(|(round, time)| Some(time.as_secs_f64() / other.times.get(round)?.as_secs_f64()));
        let ratios: Vec<f64> = ratios.collect();
        if ratios.is_empty() {
            continue;
        }
        let ratio = median(ratios);
        let row = median_row().with_baseline(theirs.median(), name, ratio);
        rows.push(match (name, event) {
            ("bare script", OutageEvent::Switchover) => row.with_target("≤ 2 × script".to_owned(), ratio <= 2.0),
            ("Patroni" | "pg_auto_failover", _) => {
                row.with_target(format!("< {name}"), sample.median() < theirs.median())
            }
            _ => row,
        });
    }
    if rows.is_empty() {
        rows.push(median_row());
    }
    rows.push(row("maximum", sample.max()));
    rows
}
