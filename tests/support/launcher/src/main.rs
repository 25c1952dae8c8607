//! Launcher for `cargo lab`, `cargo crashes` and `cargo bench-all`: builds all required binaries in one build with
//! visible progress, then execs the requested program.
//!
//! It has no dependencies, so it builds in a second and cargo's progress appears at once.

use std::{
    env,
    ffi::OsString,
    fs,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

const AGENT: &str = "baton-agent";
/// Binaries that test environments need, in addition to the requested program.
const PROGRAMS: [&str; 5] = ["baton", AGENT, "baton-coordinator", "baton-lab", "baton-pwsh"];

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
    // Build with `--workspace`, so that the libraries get the same features as in the tests and are not compiled twice.
    let is_benchmark = program == "baton-bench";
    let mut workspace = vec!["--workspace".into(), "--profile".into(), profile];
    for name in PROGRAMS.iter().filter(|name| !is_benchmark || **name != AGENT).map(OsString::from).chain([program]) {
        workspace.extend(["--bin".into(), name]);
    }
    if !build(workspace)? || is_benchmark && !install_packaged_agent(&path.with_file_name(AGENT))? {
        return Ok(ExitCode::FAILURE);
    }
    let error = Command::new(&path).arg0(command_name).args(arguments).exec();
    Err(format!("start {}: {error}", path.display()))
}

/// Returns whether the build succeeded. If not, cargo has printed the error.
fn build(arguments: impl IntoIterator<Item = OsString>) -> Result<bool, String> {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    let status = cargo.arg("build").args(arguments).status();
    Ok(status.map_err(|error| format!("start {cargo:?}: {error}"))?.success())
}

/// Builds the agent as the packages do, which optimize it for size, and copies it to `target`.
fn install_packaged_agent(target: &Path) -> Result<bool, String> {
    const PROFILE: &str = "dist-agent";
    if !build(["--profile", PROFILE, "--package", AGENT].map(OsString::from))? {
        return Ok(false);
    }
    // An existing target is a hard link into cargo's cache, so replace it instead of writing to it.
    let copy = target.with_extension("new");
    let copied =
        fs::copy(profile_directory(&PROFILE.into())?.join(AGENT), &copy).and_then(|_| fs::rename(&copy, target));
    copied.map(|()| true).map_err(|error| format!("write {}: {error}", target.display()))
}

/// Returns the profile's output directory, a sibling of this executable's directory.
fn profile_directory(profile: &OsString) -> Result<PathBuf, String> {
    let this = env::current_exe().map_err(|error| format!("find this program: {error}"))?;
    let target = this.ancestors().nth(2).map(Path::to_owned);
    let directory = if profile == "dev" { Path::new("debug") } else { Path::new(profile) };
    target
        .map(|target| target.join(directory))
        .ok_or_else(|| format!("{} is not in a cargo target directory", this.display()))
}
