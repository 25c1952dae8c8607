//! Linux implementation of the OS-specific functions.

use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::AsFd,
        unix::{
            fs::{FileTypeExt as _, PermissionsExt as _},
            net::UnixStream,
        },
    },
    path::Path,
};

use tokio::process::Command;

/// The default path of the agent's configuration.
pub const AGENT_CONFIGURATION: &str = "/etc/baton/agent.toml";
/// The state directory in the configuration that `baton-agent join` writes.
pub const AGENT_STATE: &str = "/var/lib/baton-agent";
/// The end of a sentence in error messages. It says what an administrator does to reload the agent's configuration.
pub const RELOAD_HINT: &str = "sends the agent SIGHUP";
/// The path of an operator's configuration, for messages.
pub const PERSONAL_CONFIGURATION: &str = "~/.config/baton/config.toml";
/// Whether variables such as `LANG` determine the terminal's character set. If not, Unicode support is assumed.
pub const HAS_LOCALES: bool = true;

/// The hardware clock (RTC) in Unix seconds, which may be provided by a hypervisor.
const RTC_PATH: &str = "/sys/class/rtc/rtc0/since_epoch";

pub type LocalSocketListener = tokio::net::UnixListener;

/// Listens on a Unix socket that only this process's user and group can open. Replaces a socket that nothing listens on.
pub fn bind_group_socket(path: &Path) -> io::Result<LocalSocketListener> {
    let is_socket = path.symlink_metadata().is_ok_and(|metadata| metadata.file_type().is_socket());
    if is_socket && UnixStream::connect(path).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
        fs::remove_file(path)?;
    }
    let socket = tokio::net::UnixSocket::new_stream()?;
    socket.bind(path)?;
    // Before it accepts connections, whatever the umask is.
    fs::set_permissions(path, Permissions::from_mode(0o660))?;
    socket.listen(1024)
}

/// Makes the allocator retain less freed memory. By default, glibc keeps up to eight arenas per core, and each stays
/// near its peak size. Call this before any thread starts, or the arena limit may have no effect.
pub fn limit_retained_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the calls take no pointers. A rejected value keeps glibc's default.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 2);
        libc::mallopt(libc::M_MMAP_THRESHOLD, 1 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 8 << 20);
    }
}

/// Milliseconds since boot, including time in suspend.
pub fn boot_ms() -> u64 {
    let boot = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    boot.tv_sec as u64 * 1_000 + boot.tv_nsec as u64 / 1_000_000
}

/// The time of the hardware clock; `None` without one.
pub fn hardware_ms() -> Option<u64> {
    let seconds: u64 = std::fs::read_to_string(RTC_PATH).ok()?.trim().parse().ok()?;
    Some(seconds.saturating_mul(1_000))
}

/// Identifies this boot of the machine. Empty if it cannot be read.
pub fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

/// Returns a duplicate of the stderr descriptor. Writing to it does not take the lock in `io::stderr`, so a blocked log
/// write does not block other writers.
pub fn stderr() -> io::Result<File> {
    io::stderr().as_fd().try_clone_to_owned().map(File::from)
}

/// Whether the terminal supports ANSI escape sequences.
pub fn supports_ansi() -> bool {
    true
}

/// Whether this command was typed at a prompt. An interactive shell gives each job its own process group, whereas the
/// commands of a script stay in the script's.
pub fn is_shell_job() -> bool {
    rustix::process::getpgrp() == rustix::process::getpid()
}

/// Whether a graphical display is available for a browser.
pub fn has_display() -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    is_set("DISPLAY") || is_set("WAYLAND_DISPLAY")
}

/// The command that opens a page in a browser.
pub fn browser(address: &str) -> Command {
    let mut command = command_in_own_group("xdg-open");
    command.arg(address);
    command
}

/// Builds a command in its own process group, so that Ctrl-C in this terminal does not kill a browser that it starts.
fn command_in_own_group(program: &str) -> Command {
    let mut command = Command::new(program);
    command.process_group(0);
    command
}

#[cfg(test)]
pub fn file_of(pipe: io::PipeWriter) -> File {
    File::from(std::os::fd::OwnedFd::from(pipe))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn browser_command_runs_in_own_process_group() {
        let stat = command_in_own_group("cat").arg("/proc/self/stat").output().await.unwrap();
        let stat = String::from_utf8(stat.stdout).unwrap();
        // The first fields of `/proc/PID/stat` are the PID, name, state, parent PID and process group.
        let fields: Vec<&str> = stat.split(' ').collect();
        assert_eq!(fields[0], fields[4], "{stat}");
    }
}
