//! `baton-crashes`: runs all or part of the crash matrix. It continues after a failed test case, and lists all failures
//! at the end with a command to reproduce each.
//!
//! Exit codes: 0 if every test case that ran passed, 1 if any failed, 2 if the matrix could not be run. With
//! `--sample`, a test case that did not run counts as failed.

use std::{
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_crashes::{
    concurrency::TestEnvironmentLimiter,
    crash_target::{CrashTiming, ProcessToCrash},
    execution::MAX_ATTEMPTS,
    matrix::{self, CrashMatrixShard, CrashTestCaseFilter},
    procedure::CrashTestBinaries,
    results::CrashTestResultStore,
    table, work_directory,
    workers::{self, CrashMatrixOptions},
};
use clap::{Parser, ValueEnum};
use serde_json::json;

/// Run every shipped runbook with real processes, kill each process before, during and after every step, and compare
/// the final state with a run without faults
#[derive(Debug, Parser)]
#[command(name = "cargo crashes")]
struct CrashMatrixCliArgs {
    /// List the selected test cases without running them
    #[arg(long)]
    list: bool,
    /// Run only this runbook or product, such as avaya-pom/switchover or avaya-pom
    #[arg(long, value_name = "RUNBOOK")]
    only: Vec<String>,
    /// The process to kill: leader, follower, agent, database, command-line, everything
    #[arg(long = "party", value_name = "PARTY")]
    parties: Vec<ProcessToCrash>,
    /// When to kill it, relative to each step: before, during, after, again (also during recovery),
    /// statement (SQL Server dies inside a statement)
    #[arg(long = "moment", value_name = "MOMENT")]
    moments: Vec<CrashTiming>,
    /// Run only shard K of N of the selection, to split it across machines or sessions
    #[arg(long, visible_alias = "part", value_name = "K/N")]
    slice: Option<CrashMatrixShard>,
    /// Run one fixed test case of each runbook. Each must pass at its first attempt
    #[arg(long)]
    sample: bool,
    /// Start no test case after this many minutes
    #[arg(long, value_name = "N")]
    minutes: Option<u32>,
    /// Number of concurrent test environments (default: based on machine load)
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
    /// Save each result to this file as soon as it is known
    #[arg(long, value_name = "FILE")]
    results: Option<PathBuf>,
    /// Skip test cases that already passed with the same binaries, according to the --results file
    #[arg(long, requires = "results")]
    resume: bool,
    /// Save the logs of each attempt that did not pass to this directory
    #[arg(long, value_name = "FOLDER")]
    logs: Option<PathBuf>,
    #[arg(short, long, value_name = "FORMAT", default_value = "table")]
    output: OutputFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OutputFormat {
    Table,
    Json,
}

fn main() -> ExitCode {
    baton_platform::tls::install_crypto_provider();
    match run(&CrashMatrixCliArgs::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("cargo crashes: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Runs the selected crash test cases. Returns whether none of them failed.
fn run(arguments: &CrashMatrixCliArgs) -> Result<bool> {
    let selection = CrashTestCaseFilter {
        only: arguments.only.clone(),
        parties: arguments.parties.clone(),
        moments: arguments.moments.clone(),
        is_sample: arguments.sample,
        shard: arguments.slice,
    };
    let cells = selection.cells()?;
    ensure!(!cells.is_empty(), "no crash matrix cell matches the selection");
    if arguments.list {
        for cell in &cells {
            println!("{}{}", cell.id(), cell.no_victim_reason().map(|why| format!(" ({why})")).unwrap_or_default());
        }
        return Ok(true);
    }

    let this = std::env::current_exe().context("locate the current executable")?;
    let programs = CrashTestBinaries::find(work_directory::create_work_directory()?)?;
    let build = programs.digest(&this)?;
    eprintln!("{} cells of {}, build {build}", cells.len(), matrix::all().len());
    eprintln!("test environments in {}", programs.work_directory.display());
    let results = CrashTestResultStore::open(arguments.results.as_deref(), &build, arguments.resume)?;

    let begun = Instant::now();
    let say = |line: &str| eprintln!("[{:>7.1}s] {line}", begun.elapsed().as_secs_f64());
    let gate = TestEnvironmentLimiter::new(arguments.jobs);
    let options = CrashMatrixOptions {
        logs: arguments.logs.as_deref(),
        max_attempts: if arguments.sample { 1 } else { MAX_ATTEMPTS },
        deadline: arguments.minutes.map(|minutes| begun + Duration::from_secs(60) * minutes),
    };
    let rows = workers::run(&cells, &gate, &programs, &results, options, say)?;

    match arguments.output {
        OutputFormat::Table => print!("{}", table::table(&rows)),
        OutputFormat::Json => println!("{}", json!({ "build": build, "cells": rows })),
    }
    if rows.len() < cells.len() {
        eprintln!("the time is up: {} cells have not started", cells.len() - rows.len());
    }
    let count = |result: &str| rows.iter().filter(|row| row.result == result).count();
    Ok(if arguments.sample { count(table::GREEN) == cells.len() } else { count(table::RED) == 0 })
}
