//! Runs many simulations, each seed in its own process, with one process per CPU.
//!
//! Separate processes are required because global state (thread-local generators, counters) must start fresh.

use std::{
    io::Write as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};

use crate::{
    plan::SimulationPlan,
    verdict::{CoverageCounts, SimulationResult},
};

/// The wall-clock time limit for one simulation. A simulation that runs longer is assumed to be stuck in a loop.
const SIMULATION_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The name under which a failure is reported if an injected crash did not happen at the planned point.
/// `SimulationRunner` detects this failure, not the simulation itself. It therefore cannot be reproduced by the reruns
/// that reduce a failing plan to fewer events.
pub const MISSED_CRASH_INVARIANT: &str = "entries";

/// The aggregated results of all simulations.
#[derive(Debug, Default, Clone)]
pub struct SimulationSummary {
    pub seeds: u64,
    pub failed: Vec<SimulationResult>,
    pub simulated_seconds: f64,
    pub events: u64,
    pub entries: u64,
    pub runs: u64,
    pub effects: u64,
    pub crashes: u64,
    pub coverage: CoverageCounts,
    pub cpu_seconds: f64,
    pub wall: Duration,
}

impl SimulationSummary {
    fn add(&mut self, verdict: SimulationResult) {
        self.seeds += 1;
        self.simulated_seconds += verdict.seconds;
        self.events += verdict.events;
        self.entries += verdict.entries;
        self.runs += verdict.runs;
        self.effects += verdict.effects;
        self.crashes += verdict.crashes;
        self.coverage.merge(&verdict.coverage);
        self.cpu_seconds += verdict.cpu_seconds;
        if verdict.failure.is_some() {
            self.failed.push(verdict);
        }
    }

    pub fn format(&self) -> String {
        format!(
            "{} seeds, {} failed; {:.1} simulated hours, {} runbook runs, {} effects, {} process crashes, {} log entries, {} messages; {:.0} s, {:.2} CPU s per seed",
            self.seeds,
            self.failed.len(),
            self.simulated_seconds / 3_600.0,
            self.runs,
            self.effects,
            self.crashes,
            self.entries,
            self.events,
            self.wall.as_secs_f64(),
            self.cpu_seconds / (self.seeds.max(1) as f64),
        )
    }
}

/// Runs simulations in child processes.
#[derive(Debug, Clone)]
pub struct SimulationRunner {
    program: PathBuf,
    pub jobs: usize,
    /// Whether to stop at the first failure.
    pub fail_fast: bool,
    /// Whether to print the progress on stderr.
    pub prints_progress: bool,
    /// Extra environment variables for each simulation process. The next field, `arguments`, holds extra command-line
    /// arguments.
    pub environment: Vec<(String, String)>,
    pub arguments: Vec<String>,
}

impl SimulationRunner {
    /// Creates a runner. `program` defaults to the current executable, and `jobs` defaults to the number of CPUs.
    pub fn new(program: Option<PathBuf>, jobs: Option<usize>) -> Result<Self> {
        let program = match program {
            Some(program) => program,
            None => std::env::current_exe().context("locate the current executable")?,
        };
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Ok(Self {
            program,
            jobs: jobs.unwrap_or(processors).max(1),
            fail_fast: false,
            prints_progress: true,
            environment: Vec::new(),
            arguments: Vec::new(),
        })
    }

    pub fn seeds(&self, from: u64, count: u64) -> Result<SimulationSummary> {
        self.run_parallel(count, |index| self.run_seed(from + index))
    }

    /// Tests that a cluster membership change survives a coordinator crash between any two of its Raft log entries.
    ///
    /// Each membership change first runs without a crash, to count its disk syncs. It is then repeated once for each
    /// sync, with a power cut at that sync. A final repetition cuts the power just after the change has completed.
    pub fn entries(&self) -> Result<SimulationSummary> {
        let changes = SimulationPlan::undisturbed();
        let counted = Mutex::new(Vec::new());
        let baseline = self.run_parallel(changes.len() as u64, |index| {
            let plan = &changes[index as usize];
            let verdict = self.run_plan(plan);
            match verdict.syncs {
                Some(syncs) => counted.lock().expect("the mutex is not poisoned").push((plan, syncs)),
                None => {
                    return fail_as_missed(
                        verdict,
                        plan,
                        "the membership change did not complete even without a crash",
                    );
                }
            }
            verdict
        })?;
        if !baseline.failed.is_empty() {
            return Ok(baseline);
        }
        let counted = counted.into_inner().expect("the mutex is not poisoned");
        let crash_points: Vec<(&SimulationPlan, u64, u64)> = counted
            .into_iter()
            .flat_map(|(plan, syncs)| (1..=syncs + 1).map(move |sync| (plan, sync, syncs)))
            .collect();
        self.run_parallel(crash_points.len() as u64, |index| {
            let (plan, sync, syncs) = crash_points[index as usize];
            let plan = plan.cut_at(sync);
            let mut verdict = self.run_plan(&plan);
            if let Some(failure) = &mut verdict.failure {
                // Add the crash point to the message, because all crash points of a membership change share one seed.
                failure.what = format!("{} (crash at sync {sync} of {syncs})", failure.what);
            }
            if sync <= syncs && verdict.cuts == 0 {
                return fail_as_missed(verdict, &plan, &format!("no process crashed at sync {sync} of {syncs}"));
            }
            if sync > syncs && verdict.syncs.is_none_or(|done| done >= sync) {
                return fail_as_missed(
                    verdict,
                    &plan,
                    &format!("the last crash, at sync {sync}, came before the change completed"),
                );
            }
            verdict
        })
    }

    fn run_parallel(&self, count: u64, run: impl Fn(u64) -> SimulationResult + Sync) -> Result<SimulationSummary> {
        if count == 0 {
            bail!("cannot run zero seeds: specify at least one");
        }
        let begun = Instant::now();
        let next = AtomicU64::new(0);
        let summary = Mutex::new(SimulationSummary::default());
        let last_report = Mutex::new(Instant::now());
        std::thread::scope(|scope| {
            for _ in 0..self.jobs {
                scope.spawn(|| {
                    loop {
                        let index = next.fetch_add(1, Ordering::SeqCst);
                        if index >= count {
                            return;
                        }
                        let verdict = run(index);
                        let seed = verdict.seed;
                        let failed =
                            verdict.failure.as_ref().map(|failure| format!("{}: {}", failure.invariant, failure.what));
                        let mut summary = summary.lock().expect("the mutex is not poisoned");
                        summary.add(verdict);
                        if let Some(failed) = failed {
                            if self.prints_progress {
                                eprintln!("seed {seed}: {failed}");
                            }
                            if self.fail_fast {
                                next.store(count, Ordering::SeqCst);
                            }
                        }
                        let mut last_report = last_report.lock().expect("the mutex is not poisoned");
                        if self.prints_progress && last_report.elapsed() > PROGRESS_INTERVAL {
                            *last_report = Instant::now();
                            eprintln!(
                                "{} of {count} seeds, {} failed, {:.0} s",
                                summary.seeds,
                                summary.failed.len(),
                                begun.elapsed().as_secs_f64()
                            );
                        }
                    }
                });
            }
        });
        let mut summary = summary.into_inner().expect("the mutex is not poisoned");
        summary.wall = begun.elapsed();
        summary.failed.sort_by_key(|verdict| verdict.seed);
        Ok(summary)
    }

    fn run_seed(&self, seed: u64) -> SimulationResult {
        let arguments = ["--one".to_owned(), "--seed".to_owned(), seed.to_string()];
        self.run_child(&arguments)
            .unwrap_or_else(|error| harness_failure(SimulationPlan::from_seed(seed), &format!("{error:#}")))
    }

    /// Runs one simulation with a plan that may differ from the one generated from its seed.
    pub fn run_plan(&self, plan: &SimulationPlan) -> SimulationResult {
        let run = || {
            let mut file = tempfile::NamedTempFile::new().context("create a temporary file for the plan")?;
            file.write_all(&serde_json::to_vec(plan).context("write the plan")?).context("write the plan")?;
            file.flush().context("write the plan")?;
            self.run_child(&["--one".to_owned(), "--plan".to_owned(), path(file.path())])
        };
        run().unwrap_or_else(|error| harness_failure(plan.clone(), &format!("{error:#}")))
    }

    fn run_child(&self, arguments: &[String]) -> Result<SimulationResult> {
        let mut child = Command::new(&self.program)
            .args(arguments)
            .args(&self.arguments)
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("start {}", self.program.display()))?;
        let mut out = child.stdout.take().context("read the verdict")?;
        let reader = std::thread::spawn(move || {
            let mut text = String::new();
            std::io::Read::read_to_string(&mut out, &mut text).map(|_| text)
        });
        let mut error = child.stderr.take().context("read the simulation's stderr")?;
        let stderr = std::thread::spawn(move || {
            let mut text = String::new();
            std::io::Read::read_to_string(&mut error, &mut text).map(|_| text)
        });
        let begun = Instant::now();
        while child.try_wait().context("wait for the simulation process")?.is_none() {
            if begun.elapsed() > SIMULATION_TIMEOUT {
                child.kill().context("kill the timed-out simulation")?;
                child.wait().context("wait for the simulation process")?;
                bail!("the simulation did not finish within {SIMULATION_TIMEOUT:?}");
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let text = reader
            .join()
            .map_err(|_| anyhow::anyhow!("the stdout reader thread panicked"))?
            .context("read the verdict")?;
        let stderr = stderr
            .join()
            .map_err(|_| anyhow::anyhow!("the stderr reader thread panicked"))?
            .context("read the simulation's stderr")?;
        serde_json::from_str(&text)
            .with_context(|| format!("the simulation process returned no verdict: {}", stderr.trim()))
    }
}

fn path(path: &Path) -> String {
    path.display().to_string()
}

/// Marks a simulation result as failed because the planned crash did not happen. A result that already is a failure is
/// returned unchanged.
fn fail_as_missed(verdict: SimulationResult, plan: &SimulationPlan, message: &str) -> SimulationResult {
    match verdict.failure {
        Some(_) => verdict,
        None => SimulationResult::broken(
            plan.clone(),
            MISSED_CRASH_INVARIANT,
            message.to_owned(),
            verdict.seconds,
            Vec::new(),
        ),
    }
}

/// Builds the result for a failure of the simulation harness, as opposed to a violated invariant.
fn harness_failure(plan: SimulationPlan, message: &str) -> SimulationResult {
    SimulationResult::broken(plan, "simulation", message.to_owned(), 0.0, Vec::new())
}
