//! `baton-simulation`: runs deterministic simulations, each in its own process.
//!
//! Exit codes: 0 if all invariants held, 1 if one was violated, 2 if the simulation could not run.

use std::{fs, path::PathBuf, process::ExitCode, time::Duration};

use anyhow::{Context as _, Result};
use baton_simulation::{
    driver::{MISSED_CRASH_INVARIANT, SimulationRunner},
    entropy, incarnation, log_capture, mutation,
    plan::SimulationPlan,
    shrink,
    simulator::Simulator,
    trace::SimulationTrace,
    verdict::{SimulationFailure, SimulationResult},
};
use clap::Parser;

/// Run the real coordinators and agents in a deterministic simulation and check invariants
#[derive(Debug, Parser)]
#[command(name = "cargo sim", bin_name = "cargo sim")]
struct SimulationArgs {
    /// Number of seeds to run (default: 100)
    #[arg(long, value_name = "N")]
    seeds: Option<u64>,
    /// First seed to run; seeds from 1000000 test sequences of disaster recoveries, from 2000000 site moves,
    /// and from 3000000 the ways out of PostgreSQL outages
    #[arg(long, value_name = "SEED", default_value_t = 1)]
    from: u64,
    /// Number of simulations to run in parallel (default: one per CPU)
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
    /// Run only this seed
    #[arg(long, value_name = "SEED", conflicts_with = "plan")]
    seed: Option<u64>,
    /// Replay the plan in this file, as printed for a failing seed
    #[arg(long, value_name = "FILE")]
    plan: Option<PathBuf>,
    /// Test each membership change repeatedly, crashing the leader after a different Raft log entry each time
    #[arg(long, conflicts_with_all = ["seeds", "from", "seed", "plan", "mutations"])]
    entries: bool,
    /// Print the full trace, including coordinator and agent logs
    #[arg(long)]
    trace: bool,
    /// Print the plan without running it
    #[arg(long)]
    show_plan: bool,
    /// Do not reduce a failing plan to the fewest events that reproduce the failure
    #[arg(long)]
    no_shrink: bool,
    /// Inject known bugs and check that each one is detected; --seeds limits the seeds per bug (default: 500)
    #[arg(long, conflicts_with_all = ["seed", "plan"])]
    mutations: bool,
    /// Test only the mutations with these numbers
    #[arg(long, value_name = "NUMBER", requires = "mutations")]
    only: Vec<String>,
    /// Disable the coordinator engine's built-in invariant checks, so that only the simulator's checks can detect a bug
    #[arg(long, hide = true)]
    ground_alone: bool,
    /// Run in this process and print the verdict as JSON
    #[arg(long, hide = true)]
    one: bool,
}

/// The CPU time limit for one simulated tick, about a thousand times the typical cost. Exceeding it indicates a busy
/// loop.
const SPIN_MAX: Duration = Duration::from_secs(20);
const SPIN_CHECK_INTERVAL: Duration = Duration::from_millis(500);
const SEEDS: u64 = 100;
/// Default number of seeds per mutation.
const SEEDS_PER_MUTATION: u64 = 500;

fn main() -> ExitCode {
    match run(&SimulationArgs::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("cargo sim: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Runs the requested simulations and returns whether all invariants held.
fn run(arguments: &SimulationArgs) -> Result<bool> {
    if let Some(plan) = one_plan(arguments)? {
        if arguments.show_plan {
            println!("{}", serde_json::to_string(&plan).context("write the plan")?);
            return Ok(true);
        }
        if arguments.one || arguments.trace {
            let verdict = run_in_process(plan, arguments)?;
            if arguments.one {
                println!("{}", serde_json::to_string(&verdict).context("write the verdict")?);
            } else {
                println!("{}", format_verdict(&verdict));
            }
            return Ok(verdict.failure.is_none());
        }
        let driver = SimulationRunner::new(None, arguments.jobs)?;
        let verdict = driver.run_plan(&plan);
        println!("{}", format_verdict(&verdict));
        return Ok(match &verdict.failure {
            Some(failure) => {
                print_failure(&driver, failure, arguments.no_shrink)?;
                false
            }
            None => true,
        });
    }
    let driver = SimulationRunner::new(None, arguments.jobs)?;
    if arguments.mutations {
        let within = arguments.seeds.unwrap_or(SEEDS_PER_MUTATION);
        let all = mutation::run_mutations(&driver, arguments.from, within, &arguments.only)?;
        println!("{}", all.iter().map(mutation::MutationTestResult::summary).collect::<Vec<_>>().join("\n"));
        return Ok(all.iter().all(|found| found.detected_by.is_some()));
    }
    let summary = match arguments.entries {
        true => driver.entries()?,
        false => driver.seeds(arguments.from, arguments.seeds.unwrap_or(SEEDS))?,
    };
    if let Some(first) = summary.failed.first().and_then(|verdict| verdict.failure.as_ref()) {
        print_failure(&driver, first, arguments.no_shrink)?;
    }
    println!("{}{}", summary.coverage, summary.format());
    Ok(summary.failed.is_empty())
}

fn one_plan(arguments: &SimulationArgs) -> Result<Option<SimulationPlan>> {
    match (&arguments.plan, arguments.seed) {
        (Some(path), _) => {
            let text = fs::read_to_string(path).with_context(|| format!("read the plan {}", path.display()))?;
            serde_json::from_str(&text).with_context(|| format!("parse the plan {}", path.display())).map(Some)
        }
        (None, Some(seed)) => Ok(Some(SimulationPlan::from_seed(seed))),
        (None, None) => Ok(None),
    }
}

/// Runs one simulation in this process. This permanently replaces the process's clock and random number source with
/// simulated ones.
fn run_in_process(plan: SimulationPlan, arguments: &SimulationArgs) -> Result<SimulationResult> {
    let directory = tempfile::tempdir().context("make a directory for task files")?;
    entropy::enable_simulation(plan.seed);
    baton_platform::tls::install_crypto_provider();
    incarnation::install_panic_hook();
    let trace = SimulationTrace::default();
    if arguments.trace {
        trace.enable_printing();
        log_capture::install(&trace);
    }
    spawn_spin_detector(&plan, &trace, arguments.one);
    let mut simulation = Simulator::new(plan, trace, directory.path())?;
    if arguments.ground_alone {
        simulation.disable_engine_invariants();
    }
    Ok(simulation.run())
}

/// Exits the process if the simulation busy-loops without advancing time. This cannot be detected from inside the
/// simulation, so a separate thread checks it.
fn spawn_spin_detector(plan: &SimulationPlan, trace: &SimulationTrace, as_json: bool) {
    let (plan, trace) = (plan.clone(), trace.clone());
    std::thread::spawn(move || {
        let mut last_progress = (entropy::now_us(), entropy::cpu_time());
        loop {
            std::thread::sleep(SPIN_CHECK_INTERVAL);
            let (now_us, spent) = (entropy::now_us(), entropy::cpu_time());
            if now_us != last_progress.0 {
                last_progress = (now_us, spent);
            } else if spent - last_progress.1 > SPIN_MAX {
                let message = format!("busy loop detected: one tick used {SPIN_MAX:?} of CPU time");
                let at = now_us as f64 / 1_000_000.0;
                let verdict = SimulationResult::spinning(plan, message, at, trace.last_lines());
                match serde_json::to_string(&verdict) {
                    Ok(json) if as_json => println!("{json}"),
                    _ => println!("{}", format_verdict(&verdict)),
                }
                std::process::exit(1);
            }
        }
    });
}

fn format_verdict(verdict: &SimulationResult) -> String {
    let outcome = match &verdict.failure {
        Some(failure) => format!("VIOLATED at {:.2} s: {}: {}", failure.at, failure.invariant, failure.what),
        None => "no invariant violated".to_owned(),
    };
    format!(
        "seed {}: {outcome}; {:.0} simulated seconds, {} runs, {} effects, {} crashes, {} entries, trace digest {}",
        verdict.seed, verdict.seconds, verdict.runs, verdict.effects, verdict.crashes, verdict.entries, verdict.digest
    )
}

/// Prints the smallest simulation plan that reproduces the failure, and the last lines of its trace.
fn print_failure(driver: &SimulationRunner, failure: &SimulationFailure, no_shrink: bool) -> Result<()> {
    let shrunk = if no_shrink || failure.invariant == MISSED_CRASH_INVARIANT {
        failure.clone()
    } else {
        shrink::shrink(driver, failure)
    };
    println!("seed {}: {}: {}", shrunk.plan.seed, shrunk.invariant, shrunk.what);
    println!("end of the trace:");
    shrunk.last_lines.iter().for_each(|line| println!("  {line}"));
    println!(
        "plan to replay with --plan FILE ({} of {} events remain):",
        shrunk.plan.events.len(),
        failure.plan.events.len()
    );
    println!("{}", serde_json::to_string(&shrunk.plan).context("write the plan")?);
    Ok(())
}
