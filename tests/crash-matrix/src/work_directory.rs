//! Chooses the directory for test environments. It is in memory if there is enough space, because the logs, journals
//! and databases call fsync at each step, which is slow on disk.
//!
//! The `tests/run` script makes the same choice. Set `TMPDIR` to override it. The directory is removed when this
//! process exits, even after Ctrl-C or SIGKILL.

use std::{
    fs::{self, Permissions},
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};

const SHM_DIRECTORY: &str = "/dev/shm";
/// The free space that `/dev/shm` must have to be used for test environments. The machine must also have
/// `MIN_AVAILABLE_KIB` of available memory.
const MIN_FREE_KIB: u64 = 4 * 1024 * 1024;
const MIN_AVAILABLE_KIB: u64 = 8 * 1024 * 1024;

/// A shell script that removes the work directory in the background. It first waits for this process to exit, and then
/// for any server whose command line contains the directory's path.
const CLEANUP_SCRIPT: &str = r#"
{
    tail --pid="$1" -f /dev/null
    waited=0
    while grep -qsF -- "$2/" /proc/[0-9]*/cmdline && [ $((waited = waited + 1)) -lt 60 ]; do sleep 1; done
    rm -rf "$2"
} &
"#;

/// Creates the directory for all test environments of this process.
pub fn create_work_directory() -> Result<PathBuf> {
    let text = |path| fs::read_to_string(path).unwrap_or_default();
    let is_chosen = std::env::var_os("TMPDIR").is_some_and(|chosen| !chosen.is_empty());
    let is_usable = !is_chosen && is_executable_tmpfs(&text("/proc/self/mounts"));
    let is_in_memory = is_usable && has_enough_memory(free_kib(), available_kib(&text("/proc/meminfo")));
    let parent = if is_in_memory { PathBuf::from(SHM_DIRECTORY) } else { std::env::temp_dir() };
    let context = || format!("create a directory in {}", parent.display());
    // Resolve symlinks, because the cleanup script finds server processes by the real path in their command lines.
    let parent = parent.canonicalize().with_context(context)?;
    let open = Permissions::from_mode(0o755);
    let directory = tempfile::Builder::new().prefix("baton-worlds-").permissions(open).tempdir_in(&parent);
    let directory = directory.with_context(context)?;
    spawn_cleanup(directory.path())?;
    Ok(directory.keep())
}

/// Starts the cleanup script in its own process group, so that Ctrl-C does not kill it.
fn spawn_cleanup(directory: &Path) -> Result<()> {
    let mut shell = Command::new("sh");
    shell.args(["-c", CLEANUP_SCRIPT, "sh", &std::process::id().to_string()]).arg(directory);
    shell.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
    let status = shell.status().context("start the cleanup script")?;
    ensure!(status.success(), "the cleanup script for {} failed with {status}", directory.display());
    Ok(())
}

/// Whether `/dev/shm` is a tmpfs mounted without `noexec`. Test environments contain many scripts that must be
/// executable.
fn is_executable_tmpfs(mounts: &str) -> bool {
    // The last mount on a path hides earlier ones.
    let mount = mounts.lines().rev().map(|line| line.split(' ').collect::<Vec<_>>());
    let mut mount = mount.filter(|fields| fields.len() > 3 && fields[1] == SHM_DIRECTORY);
    mount.next().is_some_and(|fields| fields[2] == "tmpfs" && !fields[3].split(',').any(|option| option == "noexec"))
}

fn has_enough_memory(free_kib: Option<u64>, available_kib: Option<u64>) -> bool {
    free_kib.is_some_and(|free| free > MIN_FREE_KIB)
        && available_kib.is_some_and(|available| available > MIN_AVAILABLE_KIB)
}

/// Returns the free space of `/dev/shm` in KiB, as reported by `df`.
fn free_kib() -> Option<u64> {
    let output = Command::new("df").args(["-kP", SHM_DIRECTORY]).output().ok()?;
    parse_df_available(&String::from_utf8_lossy(&output.stdout))
}

fn parse_df_available(df: &str) -> Option<u64> {
    df.lines().nth(1)?.split_whitespace().nth(3)?.parse().ok()
}

/// Parses `MemAvailable` from /proc/meminfo.
pub fn available_kib(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dev_shm_is_used_only_if_tmpfs_without_noexec() {
        let disk = "/dev/vda / ext4 rw,noexec 0 0\n";
        let mounted = |options: &str| format!("{disk}tmpfs /dev/shm tmpfs {options} 0 0\n");
        assert!(is_executable_tmpfs(&mounted("rw,nosuid,nodev")));
        assert!(!is_executable_tmpfs(&mounted("rw,nosuid,nodev,noexec")));
        assert!(!is_executable_tmpfs(disk) && !is_executable_tmpfs(""));
        assert!(!is_executable_tmpfs(&(mounted("rw") + "/dev/vdb /dev/shm ext4 rw 0 0\n")));
    }

    #[test]
    fn dev_shm_is_not_used_when_memory_is_low() {
        let gib = |gib: u64| Some(gib * 1024 * 1024);
        assert!(has_enough_memory(gib(12), gib(20)));
        assert!(
            !has_enough_memory(gib(2), gib(20))
                && !has_enough_memory(gib(12), gib(6))
                && !has_enough_memory(None, gib(20))
        );
        let df =
            "Filesystem 1024-blocks Used Available Capacity Mounted on\ntmpfs 24000000 1600 23998400 1% /dev/shm\n";
        assert_eq!((parse_df_available(df), parse_df_available("")), (Some(23_998_400), None));
        assert_eq!(available_kib("MemTotal: 9 kB\nMemAvailable:   4711 kB\n"), Some(4711));
        assert_eq!(available_kib("MemTotal: 9 kB\n"), None);
    }
}
