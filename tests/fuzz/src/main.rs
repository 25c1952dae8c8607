//! The `cargo fuzz-parsers` command. It fuzzes each parser in a separate process, because a stack overflow aborts the
//! process. A failing input is saved to a file and printed with its random seed.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use baton_fuzz::{
    fuzzer::{self, CurrentFuzzInputFile, FuzzFailure},
    target,
};
use clap::Parser;

/// Fuzz the parsers of Baton and of the SQL Server simulator
#[derive(Debug, Parser)]
struct FuzzArgs {
    /// Targets to fuzz (default: all)
    targets: Vec<String>,
    /// Seconds to fuzz each target
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Random seed; the same seed generates the same cases (default: the current time)
    #[arg(long)]
    seed: Option<u64>,
    /// List the targets and exit
    #[arg(long)]
    list: bool,
    /// Replay this file against a single target
    #[arg(long, value_name = "FILE")]
    replay: Option<PathBuf>,
    /// Fuzz in this process, and write each input to this file before testing it so that it survives a crash
    #[arg(long, hide = true, value_name = "FILE")]
    note: Option<PathBuf>,
}

fn main() -> ExitCode {
    match run(&FuzzArgs::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::from(2)
        }
    }
}

/// Returns true if no failure was found.
fn run(arguments: &FuzzArgs) -> Result<bool> {
    if arguments.list {
        target::all().iter().for_each(|target| println!("{:<14} {}", target.name, target.description));
        return Ok(true);
    }
    let clock = || std::time::UNIX_EPOCH.elapsed().map_or(1, |since| since.as_secs());
    let seed = arguments.seed.unwrap_or_else(clock);
    if let [name] = arguments.targets.as_slice() {
        if let Some(file) = &arguments.replay {
            let case = fs::read(file).with_context(|| format!("read {}", file.display()))?;
            return Ok(print_result(
                name,
                fuzzer::feed(fuzzer::find_target(name)?, &case).map(|()| "no failure".to_owned()),
            ));
        }
        if let Some(note) = &arguments.note {
            std::panic::set_hook(Box::new(|_| {}));
            let time = Duration::from_secs(arguments.seconds);
            let result =
                fuzzer::fuzz(fuzzer::find_target(name)?, seed, time, Some(&CurrentFuzzInputFile::create(note)?));
            if let Err(failure) = &result {
                save_case(note, &failure.case)?;
            }
            return Ok(print_result(name, result.map(|stats| stats.to_string())));
        }
    } else if arguments.replay.is_some() {
        bail!("--replay requires exactly one target");
    }
    let names: Vec<&str> = match arguments.targets.as_slice() {
        [] => target::all().iter().map(|target| target.name).collect(),
        named => named.iter().map(|name| Ok(fuzzer::find_target(name)?.name)).collect::<Result<_>>()?,
    };
    println!("seed {seed}, {} s each: {}", arguments.seconds, names.join(", "));
    let directory = tempfile::Builder::new().prefix("baton-fuzz-").tempdir()?.keep();
    let mut clean = true;
    for name in names {
        clean &= fuzz_in_subprocess(name, seed, arguments.seconds, &directory)?;
    }
    if clean {
        fs::remove_dir_all(&directory)?;
    }
    Ok(clean)
}

fn fuzz_in_subprocess(name: &str, seed: u64, seconds: u64, directory: &Path) -> Result<bool> {
    let note = directory.join(name);
    let mut command = Command::new(std::env::current_exe()?);
    command.args([name, "--seed", &seed.to_string(), "--seconds", &seconds.to_string(), "--note"]).arg(&note);
    let mut child = command.spawn()?;
    let end = Instant::now() + Duration::from_secs(seconds.saturating_mul(2) + 60);
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if Instant::now() > end {
            child.kill()?;
            child.wait()?;
            println!("{name}: a case hung; it is saved in {}", save_last_case(&note)?);
            return Ok(false);
        }
        std::thread::sleep(Duration::from_millis(50));
    };
    match status.code() {
        Some(0) => return Ok(true),
        Some(1) => println!("  seed {seed}; the case is saved in {}", note.with_extension("case").display()),
        _ => println!("{name}: FOUND: {status}; seed {seed}; the case is saved in {}", save_last_case(&note)?),
    }
    Ok(false)
}

fn save_case(note: &Path, case: &[u8]) -> Result<()> {
    fs::write(note.with_extension("case"), case).context("save the failing case")
}

fn save_last_case(note: &Path) -> Result<String> {
    save_case(note, &CurrentFuzzInputFile::read(note).unwrap_or_default())?;
    Ok(note.with_extension("case").display().to_string())
}

fn print_result(name: &str, result: Result<String, FuzzFailure>) -> bool {
    match result {
        Ok(summary) => {
            println!("{name}: {summary}");
            true
        }
        Err(FuzzFailure { message: what, case }) => {
            let shown = String::from_utf8_lossy(&case).chars().take(400).collect::<String>();
            println!("{name}: FOUND: {what}\n  {} bytes: {shown:?}", case.len());
            false
        }
    }
}
