//! Windows implementation of the OS-specific functions.

use std::{fs::File, io, os::windows::io::AsHandle, time::UNIX_EPOCH};

use tokio::process::Command;
use windows_registry::LOCAL_MACHINE;
use windows_sys::Win32::{
    Foundation::INVALID_HANDLE_VALUE,
    System::{
        Console::{
            ENABLE_VIRTUAL_TERMINAL_PROCESSING, GetConsoleMode, GetStdHandle, STD_ERROR_HANDLE, STD_OUTPUT_HANDLE,
            SetConsoleMode,
        },
        SystemInformation::GetTickCount64,
        Threading::CREATE_NEW_PROCESS_GROUP,
    },
};

use crate::random::RandomSource;

/// The default path of the agent's configuration. It is hard-coded, because other users may control environment
/// variables.
pub const AGENT_CONFIGURATION: &str = r"C:\ProgramData\Baton\agent.toml";
/// The state directory in the configuration that `baton-agent join` writes.
pub const AGENT_STATE: &str = r"C:\ProgramData\Baton\state";
/// The end of a sentence in error messages. It says what an administrator does to reload the agent's configuration.
pub const RELOAD_HINT: &str = "runs \"sc.exe control BatonAgent paramchange\" on the host";
/// The path of an operator's configuration, for messages.
pub const PERSONAL_CONFIGURATION: &str = r"%APPDATA%\baton\config.toml";
/// Whether variables such as `LANG` determine the terminal's character set. If not, Unicode support is assumed.
pub const HAS_LOCALES: bool = false;

/// The registry key that holds the boot ID. It is volatile, so it survives an agent restart but not a reboot. Do not
/// rename the key or its value: an upgraded agent would not find the old ID, and would assume that the host has
/// rebooted.
const BOOT_ID_KEY: &str = r"SOFTWARE\Baton\ThisLife";
const BOOT_ID_VALUE: &str = "Life";

/// Milliseconds since boot, including time in suspend. The resolution is about 16 ms.
pub fn boot_ms() -> u64 {
    // SAFETY: the call takes no arguments.
    unsafe { GetTickCount64() }
}

/// Returns the wall clock, because programs cannot read the hardware clock on Windows. A VM pause shows as a forward
/// jump when the hypervisor's time synchronization corrects that clock.
pub fn hardware_ms() -> Option<u64> {
    u64::try_from(UNIX_EPOCH.elapsed().ok()?.as_millis()).ok()
}

/// Identifies this boot of the machine.
pub fn boot_id() -> String {
    read_or_create_boot_id().map(|id| format!("{id:016x}\n")).unwrap_or_else(|error| {
        tracing::warn!(%error, key = BOOT_ID_KEY, "cannot read the boot ID from the registry; assuming that the host has rebooted");
        format!("unknown-{:016x}\n", RandomSource::from_system().next_u64())
    })
}

fn read_or_create_boot_id() -> io::Result<u64> {
    let key = LOCAL_MACHINE.options().read().write().create().volatile().open(BOOT_ID_KEY)?;
    key.get_u64(BOOT_ID_VALUE).or_else(|_| {
        let id = RandomSource::from_system().next_u64();
        key.set_u64(BOOT_ID_VALUE, id)?;
        Ok(id)
    })
}

/// Returns a duplicate of the stderr handle. Writing to it does not take the lock in `io::stderr`, so a blocked log
/// write does not block other writers.
pub fn stderr() -> io::Result<File> {
    io::stderr().as_handle().try_clone_to_owned().map(File::from)
}

/// Enables ANSI escape sequences on the console. Returns false if they are unsupported, as before Windows Server 2016.
pub fn supports_ansi() -> bool {
    let enable_ansi = |stream| {
        // SAFETY: the call takes a number, and the handle needs no closing.
        let handle = unsafe { GetStdHandle(stream) };
        let mut mode = 0;
        // SAFETY: the call fails for a non-console handle, and `mode` outlives it.
        let is_console = handle != INVALID_HANDLE_VALUE && unsafe { GetConsoleMode(handle, &mut mode) } != 0;
        // SAFETY: as above.
        !is_console || unsafe { SetConsoleMode(handle, mode | ENABLE_VIRTUAL_TERMINAL_PROCESSING) } != 0
    };
    enable_ansi(STD_OUTPUT_HANDLE) && enable_ansi(STD_ERROR_HANDLE)
}

/// Whether this command is known to have been typed at a prompt. Windows shells start a script's commands the same way.
pub fn is_shell_job() -> bool {
    false
}

/// Whether a graphical display is available for a browser.
pub fn has_display() -> bool {
    std::env::var_os("SSH_CONNECTION").is_none()
}

/// The command that opens a URL in a browser, without going through a shell.
pub fn browser(address: &str) -> Command {
    let mut command = Command::new("rundll32.exe");
    // Use a new process group, so that Ctrl-C in this console does not kill the browser.
    command.args(["url.dll,FileProtocolHandler", address]).creation_flags(CREATE_NEW_PROCESS_GROUP);
    command
}

#[cfg(test)]
pub fn file_of(pipe: io::PipeWriter) -> File {
    File::from(std::os::windows::io::OwnedHandle::from(pipe))
}

/// Never created.
pub type LocalSocketListener = tokio::net::TcpListener;

pub fn bind_group_socket(_: &std::path::Path) -> std::io::Result<LocalSocketListener> {
    Err(std::io::Error::new(std::io::ErrorKind::Unsupported, "Unix sockets are not supported on Windows"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_id_is_stable_across_calls() {
        assert_eq!(read_or_create_boot_id().unwrap(), read_or_create_boot_id().unwrap());
        assert_eq!(boot_id(), boot_id());
    }

    #[test]
    fn vm_pause_detection_has_a_clock_on_windows() {
        assert!(hardware_ms().is_some());
    }
}
