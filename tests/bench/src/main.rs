//! `cargo bench-all`: measures Baton's performance and resource usage with real processes, certificates and disk I/O.
//!
//! It prints one table. Each result is shown with its target and with any baseline that was measured alongside it.
//! These benchmarks are not part of the tests, because a busy machine would cause false failures.

mod commit;
mod fake_agents;
mod disk;
mod etcd;
mod failover;
mod fanout;
mod footprint;
mod environment;
mod installation;
mod installed;
mod kv;
mod leader_loss;
mod limits;
mod node;
mod nodes;
mod page;
mod postgresql;
mod probing;
mod sessions;
mod site;
mod size;
mod stamp;
mod step;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context as _, Result, ensure};
use baton_bench::{sample, table, usage};
use clap::{Args, Parser, Subcommand};

use crate::table::{BenchmarkReport, MachineLoad};

/// Measure Baton on this machine
#[derive(Debug, Parser)]
#[command(name = "cargo bench-all", bin_name = "cargo bench-all")]
struct BenchArgs {
    /// Print one JSON document instead of the table
    #[arg(long, global = true)]
    json: bool,
    /// Directory for the clusters' data, on the disk to measure
    #[arg(long, global = true, value_name = "FOLDER")]
    directory: Option<PathBuf>,
    /// Benchmark to run (default: all)
    #[command(subcommand)]
    only: Option<Benchmark>,
}

#[derive(Debug, Subcommand)]
enum Benchmark {
    /// Commits and linearizable reads on three nodes, compared with etcd and the raw disk
    Commit(commit::CommitBenchmarkOptions),
    /// Time from SIGKILL of the leader to the first commit on its successor
    LeaderLoss(leader_loss::LeaderLossBenchmarkOptions),
    /// Time from the end of one task to the start of the next on another agent
    Step(step::StepLatencyBenchmarkOptions),
    /// Time to run one step on a thousand agents
    Fanout(fanout::FanoutBenchmarkOptions),
    /// Memory and CPU usage per idle session
    Sessions(sessions::IdleSessionBenchmarkOptions),
    /// Memory usage and binary size of an idle agent
    Agent(footprint::AgentFootprintBenchmarkOptions),
    /// Time from a component crash or host failure to the failover decision and the first write
    Failover(failover::FailoverBenchmarkOptions),
    /// CPU and memory cost of health probes for a thousand components, on the agent and the leader
    Probing(probing::HealthProbeBenchmarkOptions),
    /// Latency of status, plan and apply with many groups, hosts and steps
    Size(size::ScaleBenchmarkOptions),
    /// Time to preview and move a site of 200 independent groups, compared with one group
    Site(site::SiteBenchmarkOptions),
    /// Load time of each page of `baton web` with many groups and hosts, and its cost to the leader
    Page(page::WebPageBenchmarkOptions),
    /// PostgreSQL switchover and failover downtime, compared with a bare script, Patroni, repmgr and pg_auto_failover
    Postgresql(postgresql::PostgresqlBenchmarkOptions),
    /// Outages of a healthy PostgreSQL primary when Baton or the network fails, compared with other tools; runs only when named
    Availability(postgresql::availability::AvailabilityBenchmarkOptions),
    /// Needless PostgreSQL failovers under saturating load, pauses and packet loss; runs only when named
    Stability(postgresql::stability::StabilityBenchmarkOptions),
    /// What a rehearsal adds to a failover, and its copy compared with pg_basebackup
    Rehearsal(postgresql::rehearsal::RehearsalBenchmarkOptions),
    #[command(hide = true)]
    Node(node::RaftNodeArgs),
    #[command(hide = true)]
    Stamp { path: PathBuf },
}

fn main() -> ExitCode {
    match run_main() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run_main() -> Result<()> {
    // Handle the `stamp` subcommand, which records timestamps, before clap parses the arguments. The step latency
    // benchmark runs it in every step, so any startup delay would be counted as latency.
    let mut args = std::env::args_os().skip(1);
    if args.next().is_some_and(|arg| arg == "stamp")
        && let Some(path) = args.next()
    {
        return stamp::write(Path::new(&path));
    }
    let arguments = BenchArgs::parse();
    baton_platform::tls::install_crypto_provider();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context("start the runtime")?;
    runtime.block_on(perform(arguments))
}

async fn perform(arguments: BenchArgs) -> Result<()> {
    let directory = match arguments.directory {
        Some(directory) => std::path::absolute(directory)?,
        // Default to the directory of this binary. A temporary directory may be in memory, where fsync costs nothing
        // and would distort the results.
        None => std::env::current_exe()?.parent().context("this binary has no parent directory")?.to_owned(),
    };
    let mut report = BenchmarkReport {
        machine: MachineLoad { load_before: load(), ..MachineLoad::default() },
        ..BenchmarkReport::default()
    };
    let result = match arguments.only {
        Some(Benchmark::Node(arguments)) => return node::run(arguments).await,
        Some(Benchmark::Stamp { path }) => return stamp::write(&path),
        Some(benchmark) => run(vec![benchmark], &directory, &mut report).await,
        None => run(all_benchmarks()?, &directory, &mut report).await,
    };
    report.machine.cores = std::thread::available_parallelism().map_or(0, usize::from);
    report.machine.load_after = load();
    if arguments.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        print!("{}", report.table());
    }
    // Return any error only after the results so far have been printed, because they took a long time to measure.
    result
}

async fn run(benchmarks: Vec<Benchmark>, directory: &Path, report: &mut BenchmarkReport) -> Result<()> {
    let mut failures = Vec::new();
    for benchmark in benchmarks {
        if let Err(error) = benchmark.run(directory, report).await {
            eprintln!("  failed; see the end of the output");
            failures.push(format!("{error:#}"));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Returns all benchmarks with their default options.
fn all_benchmarks() -> Result<Vec<Benchmark>> {
    fn defaults<T: Args + clap::FromArgMatches>() -> Result<T> {
        let matches = T::augment_args(clap::Command::new("defaults")).try_get_matches_from(["defaults"])?;
        Ok(T::from_arg_matches(&matches)?)
    }
    Ok(vec![
        Benchmark::Agent(defaults()?),
        Benchmark::Commit(defaults()?),
        Benchmark::LeaderLoss(defaults()?),
        Benchmark::Step(defaults()?),
        Benchmark::Fanout(defaults()?),
        Benchmark::Sessions(defaults()?),
        Benchmark::Probing(defaults()?),
        Benchmark::Size(defaults()?),
        Benchmark::Site(defaults()?),
        Benchmark::Page(defaults()?),
        Benchmark::Failover(defaults()?),
        Benchmark::Postgresql(defaults()?),
        Benchmark::Rehearsal(defaults()?),
    ])
}

impl Benchmark {
    async fn run(self, directory: &Path, report: &mut BenchmarkReport) -> Result<()> {
        let name = match &self {
            Benchmark::Commit(_) => "commit",
            Benchmark::LeaderLoss(_) => "leader-loss",
            Benchmark::Step(_) => "step",
            Benchmark::Fanout(_) => "fanout",
            Benchmark::Sessions(_) => "sessions",
            Benchmark::Agent(_) => "agent",
            Benchmark::Failover(_) => "failover",
            Benchmark::Probing(_) => "probing",
            Benchmark::Size(_) => "size",
            Benchmark::Site(_) => "site",
            Benchmark::Page(_) => "page",
            Benchmark::Postgresql(_) => "postgresql",
            Benchmark::Availability(_) => "availability",
            Benchmark::Stability(_) => "stability",
            Benchmark::Rehearsal(_) => "rehearsal",
            Benchmark::Node(_) | Benchmark::Stamp { .. } => return Ok(()),
        };
        eprintln!("measuring {name} (load {})", load());
        match self {
            Benchmark::Commit(options) => commit::run(options, directory, report).await,
            Benchmark::LeaderLoss(options) => leader_loss::run(options, directory, report).await,
            Benchmark::Step(options) => step::run(options, directory, report).await,
            Benchmark::Fanout(options) => fanout::run(options, directory, report).await,
            Benchmark::Sessions(options) => sessions::run(options, directory, report).await,
            Benchmark::Agent(options) => footprint::run(options, directory, report).await,
            Benchmark::Failover(options) => failover::run(options, report).await,
            Benchmark::Probing(options) => probing::run(options, directory, report).await,
            Benchmark::Size(options) => size::run(options, directory, report).await,
            Benchmark::Site(options) => site::run(options, directory, report).await,
            Benchmark::Page(options) => page::run(options, directory, report).await,
            Benchmark::Postgresql(options) => postgresql::run(options, report).await,
            Benchmark::Availability(options) => postgresql::availability::run(options, report).await,
            Benchmark::Stability(options) => postgresql::stability::run(options, report).await,
            Benchmark::Rehearsal(options) => postgresql::rehearsal::run(options, report).await,
            Benchmark::Node(_) | Benchmark::Stamp { .. } => Ok(()),
        }
        .with_context(|| format!("measure {name}"))
    }
}

/// Load averages of 1, 5 and 15 minutes.
fn load() -> String {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_whitespace().take(3).collect::<Vec<_>>().join(" ")
}
