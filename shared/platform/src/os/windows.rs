//! Windows implementation of the OS-specific functions.

use std::{fs::File, io, os::windows::io::AsHandle, ptr};

use tokio::process::Command;
use windows_sys::Win32::{
    Foundation::{ERROR_SUCCESS, INVALID_HANDLE_VALUE},
    System::{
        Console::{
            ENABLE_VIRTUAL_TERMINAL_PROCESSING, GetConsoleMode, GetStdHandle, STD_ERROR_HANDLE, STD_OUTPUT_HANDLE,
            SetConsoleMode,
        },
        Registry::{
            HKEY, HKEY_LOCAL_MACHINE, KEY_QUERY_VALUE, KEY_SET_VALUE, REG_OPTION_VOLATILE, REG_QWORD, RRF_RT_REG_QWORD,
            RegCloseKey, RegCreateKeyExW, RegGetValueW, RegSetValueExW,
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

const BOOT_ID_BYTES: u32 = size_of::<u64>() as u32;

/// Milliseconds since boot, including time in suspend. The resolution is about 16 ms.
pub fn boot_ms() -> u64 {
    // SAFETY: the call takes no arguments.
    unsafe { GetTickCount64() }
}

/// Always returns `None`, because programs cannot read the hardware clock on Windows.
pub fn hardware_ms() -> Option<u64> {
    None
}

/// Identifies this boot of the machine.
pub fn boot_id() -> String {
    read_or_create_boot_id().map(|id| format!("{id:016x}\n")).unwrap_or_else(|error| {
        tracing::warn!(%error, key = BOOT_ID_KEY, "cannot read the boot ID from the registry; assuming that the host has rebooted");
        format!("unknown-{:016x}\n", RandomSource::from_system().next_u64())
    })
}

fn read_or_create_boot_id() -> io::Result<u64> {
    let (path, name) = (wide(BOOT_ID_KEY), wide("Life"));
    let (access, mut key, mut disposition) = (KEY_QUERY_VALUE | KEY_SET_VALUE, ptr::null_mut(), 0);
    // SAFETY: the path is NUL-terminated, and the output pointers are valid.
    let opened = unsafe {
        RegCreateKeyExW(
            HKEY_LOCAL_MACHINE,
            path.as_ptr(),
            0,
            ptr::null(),
            REG_OPTION_VOLATILE,
            access,
            ptr::null(),
            &mut key,
            &mut disposition,
        )
    };
    check_error_code(opened)?;
    let key = RegistryKey(key);
    let (mut id, mut bytes) = (0_u64, BOOT_ID_BYTES);
    // SAFETY: the key is open, and the buffer has the eight bytes that are asked for.
    let read = unsafe {
        let buffer = (&raw mut id).cast();
        RegGetValueW(key.0, ptr::null(), name.as_ptr(), RRF_RT_REG_QWORD, ptr::null_mut(), buffer, &mut bytes)
    };
    if read != ERROR_SUCCESS {
        id = RandomSource::from_system().next_u64();
        // SAFETY: as above.
        check_error_code(unsafe {
            RegSetValueExW(key.0, name.as_ptr(), 0, REG_QWORD, (&raw const id).cast(), BOOT_ID_BYTES)
        })?;
    }
    Ok(id)
}

fn check_error_code(code: u32) -> io::Result<()> {
    if code == ERROR_SUCCESS { Ok(()) } else { Err(io::Error::from_raw_os_error(code.cast_signed())) }
}

fn wide(text: &str) -> Vec<u16> {
    text.encode_utf16().chain([0]).collect()
}

struct RegistryKey(HKEY);

impl Drop for RegistryKey {
    fn drop(&mut self) {
        // SAFETY: the handle is open, and nothing uses it any more.
        unsafe { RegCloseKey(self.0) };
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_id_is_stable_across_calls() {
        assert_eq!(read_or_create_boot_id().unwrap(), read_or_create_boot_id().unwrap());
        assert_eq!(boot_id(), boot_id());
    }
}
