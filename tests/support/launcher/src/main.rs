//! Launcher for `cargo lab` and the other cargo aliases: builds all required binaries in one build with
//! visible progress, then execs the requested program.
//!
//! It has no dependencies, so it builds in a second and cargo's progress appears at once.

use std::{
    env,
    ffi::OsString,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Command, ExitCode, Stdio},
};

/// Binaries that test environments need, in addition to the requested program.
const PROGRAMS: [&str; 5] = ["baton", "baton-agent", "baton-coordinator", "baton-lab", "baton-pwsh"];
/// Programs that start none of those.
const SELF_CONTAINED: [&str; 2] = ["baton-simulation", "baton-exploration"];

fn main() -> ExitCode {
    match start() {
        Ok(exit_code) => exit_code,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Builds the binaries and replaces this process with the requested program. Returns only if that fails.
fn start() -> Result<ExitCode, String> {
    let mut arguments = env::args_os().skip(1);
    let (Some(profile), Some(program)) = (arguments.next(), arguments.next()) else {
        return Err("run this through a cargo alias such as \"cargo lab\": see .cargo/config.toml".to_owned());
    };
    let path = profile_directory(&profile)?.join(&program);
    if !path.exists() {
        eprintln!("Building Baton and its lab from source. The first time takes minutes; later ones take seconds.");
    }
    // This name becomes the program's `argv[0]`, so that its help text shows the command that the user typed.
    let command_name = format!("cargo {}", program.to_string_lossy().trim_start_matches("baton-"));
    let mut build = build_command(&profile, &program);
    let status = build.arg("--bin").arg(program).status().map_err(|error| format!("start {build:?}: {error}"))?;
    if !status.success() {
        // Cargo has printed the error.
        return Ok(ExitCode::FAILURE);
    }
    let error = Command::new(&path).arg0(command_name).args(arguments).exec();
    Err(format!("start {}: {error}", path.display()))
}

fn build_command(profile: &OsString, program: &OsString) -> Command {
    if profile == "dist" {
        let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../deploy/package/compile"));
        script.stdout(Stdio::null());
        return script;
    }
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build", "--profile"]).arg(profile);
    if profile == "lab" {
        // Other packages would enable features that the lab does not need.
        cargo.args(PROGRAMS.iter().flat_map(|name| ["--package", if *name == "baton" { "baton-cli" } else { name }]));
    } else {
        cargo.arg("--workspace");
    }
    if !SELF_CONTAINED.iter().any(|name| program == name) {
        cargo.args(PROGRAMS.iter().flat_map(|name| ["--bin", name]));
    }
    cargo
}

/// Returns the profile's output directory, a sibling of this executable's directory.
fn profile_directory(profile: &OsString) -> Result<PathBuf, String> {
    let this = env::current_exe().map_err(|error| format!("find this program: {error}"))?;
    let target = this.ancestors().nth(2).map(Path::to_owned);
    target
        .map(|target| target.join(profile))
        .ok_or_else(|| format!("{} is not in a cargo target directory", this.display()))
}
