//! Simulated Windows hosts, whose agents are Windows binaries running under Wine.
//!
//! The rest of the test environment runs on Linux. Windows and Linux programs see the same files, because Wine maps
//! drive Z: to the root directory.

use std::{
    fs,
    io::Read as _,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Child, Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use toml::{Table, Value};

use super::BatonBinaries;

/// Environment variable for the directory with `baton-agent.exe` and `baton-pwsh.exe`. `tests/long windows` builds
/// them.
const WINDOWS_BINARIES_ENV: &str = "BATON_WINDOWS";
/// The wrapper script that runs a Windows binary.
pub(super) const WINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../e2e/wine/wine");

impl BatonBinaries {
    /// Switches to the Windows agent binary if `BATON_WINDOWS` is set.
    pub fn with_windows_agent_from_env(self) -> Result<Self> {
        let Some(directory) = std::env::var_os(WINDOWS_BINARIES_ENV) else { return Ok(self) };
        let agent = std::path::absolute(directory)?.join("baton-agent.exe");
        ensure!(
            agent.is_file(),
            "{WINDOWS_BINARIES_ENV}: {} does not exist: run \"tests/long windows\" to build it",
            agent.display()
        );
        Ok(Self { agent, ..self })
    }
}

pub fn is_windows_binary(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending == "exe")
}

/// Converts a Unix path to its Windows form under Wine.
pub fn windows_path(unix_path: &Path) -> String {
    format!("Z:{}", unix_path.display()).replace('/', r"\")
}

/// Makes a [`WINE`] command run `program`. No wrapper process sits in between, so signals reach the program.
pub(super) fn wine_command(mut wine: Command, program: &Path) -> Command {
    wine.env("WINE_TIMEOUT", "0").arg(program);
    wine
}

/// Rewrites an agent's configuration or policy file for Windows.
pub(super) fn rewrite_for_windows(file: &Path) -> Result<()> {
    let mut settings: Table = fs::read_to_string(file)?.parse()?;
    settings.remove("init_scripts");
    settings.iter_mut().for_each(|(_, value)| convert_paths(value));
    fs::write(file, settings.to_string()).with_context(|| format!("write {}", file.display()))
}

fn convert_paths(value: &mut Value) {
    match value {
        Value::String(text) if text.starts_with('/') => *text = windows_path(Path::new(text.as_str())),
        Value::Array(values) => values.iter_mut().for_each(convert_paths),
        Value::Table(table) => table.iter_mut().for_each(|(_, value)| convert_paths(value)),
        _ => {}
    }
}

/// Starts the Wine server that all Wine programs share, and keeps it running.
///
/// The first Wine program to run starts that server. If this were an agent, a simulated power failure of its host would
/// kill the server, and with it the Wine programs of all hosts.
pub struct WineServer(Child);

impl WineServer {
    pub fn start() -> Result<Self> {
        // Start an idle Windows shell that waits on stdin, so that it exits when this test process does.
        let mut shell = wine_command(Command::new(WINE), Path::new("cmd"));
        shell.args(["/k", "echo", "ready"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut wine = Self(shell.process_group(0).spawn().with_context(|| format!("start {WINE}"))?);
        let first_byte = wine.0.stdout.as_mut().expect("piped").read_exact(&mut [0]);
        first_byte.context("cannot start Wine: run \"tests/long windows\" to install it")?;
        Ok(wine)
    }

    /// Avoids a ten-second delay at each agent's startup, by making Wine forget which Windows service it started last.
    /// Call this after Wine's own services have started.
    ///
    /// An agent checks at startup whether it is running as a Windows service. Under Wine, that check connects to the
    /// pipe of the service that started last, and takes ten seconds if that service is running.
    pub fn forget_last_service(&self) -> Result<()> {
        let key = r"HKLM\SYSTEM\CurrentControlSet\Control\ServiceCurrent";
        let mut registry = wine_command(Command::new(WINE), Path::new("reg"));
        registry.args(["add", key, "/ve", "/t", "REG_DWORD", "/d", "1000000000", "/f"]);
        let status = registry.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
        let status = status.with_context(|| format!("start {WINE}"))?;
        ensure!(status.success(), "cannot update the Wine registry: {status}");
        Ok(())
    }
}

impl Drop for WineServer {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_rewrite_converts_unix_paths_to_windows_paths() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("agent.toml");
        let text = "coordinators = [\"127.0.0.1:7400\"]\ninit_scripts = \"/etc/init.d\"\nstate = \"/srv/state\"\n\
                    paths = [\"/srv/share/*\"]\n[secrets]\ndirectory = \"/srv/secrets\"\n";
        fs::write(&file, text).unwrap();
        rewrite_for_windows(&file).unwrap();
        let settings: Table = fs::read_to_string(&file).unwrap().parse().unwrap();
        let expected = "coordinators = ['127.0.0.1:7400']\nstate = 'Z:\\srv\\state'\npaths = ['Z:\\srv\\share\\*']\n\
                        [secrets]\ndirectory = 'Z:\\srv\\secrets'\n";
        assert_eq!(settings, expected.parse::<Table>().unwrap());
    }
}
