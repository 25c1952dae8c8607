//! Measures PostgreSQL write downtime during a switchover, a server crash, and the loss of the primary's or a standby's
//! host. Compares Baton with a minimal script, and with Patroni, repmgr and pg_auto_failover if they are installed.
//!
//! Each tool has its own three servers on this machine, and one of the two standbys confirms each commit. The tools take
//! turns, so that background load affects them all alike.
//!
//! The benchmark fails if Baton loses a write. Writes that other tools lose are only counted.

use std::{
    collections::BTreeMap,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use baton_lab::packages::{self, DatabaseBinaries};
use tempfile::TempDir;

use crate::table::BenchmarkReport;

mod auto_failover;
pub mod availability;
mod baton;
mod compared_tool;
mod external_process;
mod load;
mod patroni;
pub mod rehearsal;
mod repmgr;
mod results;
mod round;
mod scenario;
mod script;
pub mod stability;

use compared_tool::{FailoverTool, OutageEvent, build_servers};
use results::ToolResults;
use round::{HostFailureMode, OutageMeasurement};
use scenario::Scenario;

const BENCHMARK: &str = "postgresql";
/// The interval between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The benchmark stops measuring a failover tool after this many consecutive failed rounds.
const CONSECUTIVE_FAILURES_MAX: usize = 3;

#[derive(Debug, Clone, clap::Args)]
pub struct PostgresqlBenchmarkOptions {
    /// Number of rounds per event and tool
    #[arg(long, default_value_t = 10)]
    pub rounds: usize,
    /// Installations to measure (default: all)
    #[arg(long, value_delimiter = ',', hide_default_value = true, value_enum, default_values_t = Scenario::ALL)]
    pub scenarios: Vec<Scenario>,
    /// Events to measure (default: those of each scenario)
    #[arg(long, value_delimiter = ',', value_enum)]
    pub events: Vec<OutageEvent>,
    /// Tools to compare with Baton; without a value, none
    #[arg(long, value_delimiter = ',', num_args = 0.., value_enum, default_values_t = [Tool::Script, Tool::Patroni, Tool::Repmgr, Tool::PgAutoFailover])]
    pub beside: Vec<Tool>,
    /// Measure one tool after another, each with no other servers on the machine
    #[arg(long)]
    pub alone: bool,
    /// Another tool runs no further rounds of an event once their downtime adds up to this
    #[arg(long, default_value_t = 45)]
    pub peer_seconds: u64,
    /// What happens to the connections of a lost host
    #[arg(long, value_enum, default_value_t = HostFailureMode::Silent)]
    pub host_failure: HostFailureMode,
    /// YAML to merge into Baton's group file, after the benchmark's own settings
    #[arg(long, value_name = "FILE")]
    pub baton_settings: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Tool {
    #[value(skip)]
    Baton,
    Script,
    Patroni,
    Repmgr,
    PgAutoFailover,
}

impl Tool {
    fn name(self) -> &'static str {
        match self {
            Self::Baton => "Baton",
            Self::Script => "bare script",
            Self::Patroni => "Patroni",
            Self::Repmgr => "repmgr",
            Self::PgAutoFailover => "pg_auto_failover",
        }
    }

    fn takes_part(self, scenario: Scenario) -> bool {
        // The script has no timeouts.
        (self, scenario) != (Self::Script, Scenario::Defaults)
    }
}

/// The measurement of one scenario.
struct Comparison<'a> {
    scenario: Scenario,
    options: &'a PostgresqlBenchmarkOptions,
    programs: &'a DatabaseBinaries,
    results: BTreeMap<Tool, ToolResults>,
    notes: Vec<String>,
}

pub async fn run(options: PostgresqlBenchmarkOptions, report: &mut BenchmarkReport) -> Result<()> {
    ensure!(options.rounds > 0, "--rounds must be at least 1");
    let programs = packages::ensure(&packages::POSTGRESQL, |line| eprintln!("{line}")).await?;
    let mut outcome = Ok(());
    for &scenario in &options.scenarios {
        let (results, notes) = Default::default();
        let mut comparison = Comparison { scenario, options: &options, programs: &programs, results, notes };
        let tools = [Tool::Baton].iter().chain(&options.beside).copied().filter(|tool| tool.takes_part(scenario));
        let tools: Vec<Tool> = tools.collect();
        let measure = async || {
            for together in tools.chunks(if options.alone { 1 } else { tools.len() }) {
                comparison.measure(together).await?;
            }
            Ok(())
        };
        outcome = outcome.and(scenario::run_on_network(scenario.link(), measure).context(scenario.label()));
        // Report the completed rounds even if Baton failed in a later one, because they took a long time to measure.
        for &event in comparison.events() {
            report.rows.extend(results::build_rows(scenario, event, &comparison.results));
        }
        report.notes.extend(comparison.notes.iter().map(|note| format!("{BENCHMARK}, {}: {note}", scenario.label())));
    }
    outcome
}

/// Creates a directory on disk that the postgres user can enter.
fn create_root() -> Result<TempDir> {
    let open = std::fs::Permissions::from_mode(0o755);
    Ok(tempfile::Builder::new().prefix("baton-bench-").permissions(open).tempdir_in("/var/tmp")?)
}

impl<'a> Comparison<'a> {
    fn events(&self) -> &'a [OutageEvent] {
        if self.options.events.is_empty() { self.scenario.events() } else { &self.options.events }
    }

    /// Sets up the tools, and lets them take turns. A failure of Baton ends the measurement. Others are only noted.
    async fn measure(&mut self, tools: &[Tool]) -> Result<()> {
        let (root, mut drivers) = (create_root()?, Vec::new());
        for &tool in tools {
            eprintln!("{}: setting up servers for {}", self.scenario.label(), tool.name());
            match self.set_up(tool, &root.path().join(format!("{tool:?}").to_lowercase())).await {
                Ok(driver) => {
                    self.notes.push(format!("{}: {}", tool.name(), driver.description()));
                    drivers.push((tool, driver));
                }
                Err(error) if tool == Tool::Baton => return Err(error),
                Err(error) => self.notes.push(format!("{} was skipped: {error:#}", tool.name())),
            }
        }
        for &event in self.events() {
            self.results.values_mut().for_each(|results| results.failures = 0);
            for round in 0..self.options.rounds {
                // Rotate which tool goes first, because later ones benefit from warm caches.
                for turn in 0..drivers.len() {
                    let index = (round + turn) % drivers.len();
                    let (tool, driver) = &mut drivers[index];
                    self.run_round(*tool, driver.as_mut(), event, round + 1).await?;
                }
            }
        }
        Ok(())
    }

    /// Sets up a tool and its servers. The error names the missing package, or includes the tail of the tool's log.
    async fn set_up(&self, tool: Tool, directory: &Path) -> Result<Box<dyn FailoverTool>> {
        let (programs, is_tuned) = (self.programs, self.scenario.is_tuned());
        std::fs::create_dir(directory)?;
        let world = build_servers(directory, programs).await?;
        if self.scenario == Scenario::Loaded {
            load::prepare(&world).await?;
        }
        Ok(match tool {
            Tool::Baton => {
                let read = |file: &PathBuf| std::fs::read_to_string(file).context(format!("read {}", file.display()));
                let overrides = self.options.baton_settings.as_ref().map(read).transpose()?;
                Box::new(baton::BatonBenchmarkDriver::start(world, directory, self.scenario, overrides.as_deref())?)
            }
            Tool::Script => Box::new(script::ShellScriptBenchmarkDriver::start(world).await?),
            Tool::Patroni => {
                Box::new(patroni::PatroniBenchmarkDriver::start(world, directory, programs, is_tuned).await?)
            }
            Tool::Repmgr => Box::new(repmgr::RepmgrBenchmarkDriver::start(world, directory, programs, is_tuned).await?),
            Tool::PgAutoFailover => {
                Box::new(auto_failover::PgAutoFailoverDriver::start(world, directory, programs, is_tuned).await?)
            }
        })
    }

    async fn run_round(
        &mut self,
        tool: Tool,
        driver: &mut dyn FailoverTool,
        event: OutageEvent,
        round: usize,
    ) -> Result<()> {
        let (results, name, is_ours) = (self.results.entry(tool).or_default(), tool.name(), tool == Tool::Baton);
        let times = results.times.entry(event).or_default();
        let is_over_budget = times.iter().sum::<Duration>().as_secs() >= self.options.peer_seconds;
        if results.failures >= CONSECUTIVE_FAILURES_MAX || !is_ours && is_over_budget {
            return Ok(());
        }
        let (started, label) = (Instant::now(), results::event_label(event));
        let measured = round::measure_event(driver, self.scenario, event, self.options.host_failure).await;
        match with_logs(measured, || driver.log_tail()) {
            Ok(OutageMeasurement { outage, lost, timeline }) => {
                let (downtime, took) = (outage.duration.as_millis(), started.elapsed());
                eprintln!("{label} {round}: {name} {downtime} ms, {lost} writes lost (round: {took:.1?})");
                if let Some(timeline) = timeline {
                    eprintln!("  {timeline}");
                }
                let is_safe = lost == 0 && outage.overlapping == 0;
                ensure!(!is_ours || is_safe, "data loss or split brain: {lost} acknowledged writes lost, {outage:?}");
                self.notes.extend((lost > 0).then(|| format!("{name} lost {lost} acknowledged writes in a {label}")));
                results.failures = 0;
                times.push(outage.duration);
            }
            Err(error) if is_ours => return Err(error),
            Err(error) => {
                eprintln!("{label} {round}: {name} failed: {error:#}");
                results.failures += 1;
                if results.failures == CONSECUTIVE_FAILURES_MAX {
                    self.notes.push(format!("{name} was skipped from round {round} of the {label} on: {error:#}"));
                }
            }
        }
        Ok(())
    }
}

/// Appends the last log lines of the tool and its servers to an error.
fn with_logs<T>(result: Result<T>, logs: impl FnOnce() -> String) -> Result<T> {
    result.map_err(|error| anyhow!("{error:#}\n{}", logs()))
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
