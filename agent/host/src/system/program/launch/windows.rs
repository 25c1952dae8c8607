//! Starts programs on Windows and decodes their output.
//!
//! A program starts suspended, so that it cannot spawn anything before it joins its [`ProgramProcessSession`](super::ProgramProcessSession).

use std::{
    borrow::Cow,
    ffi::OsString,
    io,
    os::windows::{
        ffi::OsStringExt,
        io::{AsRawHandle, FromRawHandle, OwnedHandle},
    },
    path::Path,
    process::ExitStatus,
    ptr,
};

use tokio::process::Command;
use windows_sys::Win32::{
    Globalization::{CP_OEMCP, MultiByteToWideChar},
    Security::{TOKEN_DUPLICATE, TOKEN_QUERY},
    System::{
        Environment::{CreateEnvironmentBlock, DestroyEnvironmentBlock},
        Threading::{
            CREATE_NEW_PROCESS_GROUP, CREATE_NO_WINDOW, CREATE_SUSPENDED, GetCurrentProcess, OpenProcessToken,
        },
    },
};

use super::orphans;
use crate::{
    action::ActionContext,
    system::users::{self, OsUser},
};

/// The default `PATH` of a program. It is empty on Windows, because programs get `PATH` from the machine's environment
/// variables.
pub const DEFAULT_PATH: &str = "";

/// Gives the program the current environment variables of the machine and of the agent's user. The agent's own
/// environment is not passed on, because it may have become outdated since the agent started.
pub fn set_base_environment(command: &mut Command, _: Option<&OsUser>) -> io::Result<()> {
    let (mut token, mut block) = (ptr::null_mut(), ptr::null_mut());
    // SAFETY: the output pointer is valid.
    if unsafe { OpenProcessToken(GetCurrentProcess(), TOKEN_QUERY | TOKEN_DUPLICATE, &mut token) } == 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the handle was opened just now, and nothing else owns it.
    let token = unsafe { OwnedHandle::from_raw_handle(token) };
    // SAFETY: the token is open and the output pointer is valid.
    if unsafe { CreateEnvironmentBlock(&mut block, token.as_raw_handle(), 0) } == 0 {
        return Err(io::Error::last_os_error());
    }
    let mut rest = block.cast::<u16>().cast_const();
    loop {
        // SAFETY: each string is NUL-terminated, and the list ends with an empty string.
        let entry = unsafe {
            let length = (0..).take_while(|index| *rest.add(*index) != 0).count();
            let entry = std::slice::from_raw_parts(rest, length);
            rest = rest.add(length + 1);
            entry
        };
        if entry.is_empty() {
            break;
        }
        // Skip the first character when searching for "=", because Windows stores each drive's current directory in a
        // variable whose name begins with "=".
        if let Some(sign) = entry.iter().skip(1).position(|unit| *unit == u16::from(b'=')) {
            command.env(OsString::from_wide(&entry[..=sign]), OsString::from_wide(&entry[sign + 2..]));
        }
    }
    // SAFETY: the block was made above, and nothing reads it any more.
    unsafe { DestroyEnvironmentBlock(block) };
    Ok(())
}

/// Configures the program to start suspended and without a window. Fails if another user is requested, because running
/// a program as that user would require their password.
pub fn configure_child(command: &mut Command, account: Option<OsUser>, _: &ActionContext) -> io::Result<()> {
    if let Some(account) = account.filter(|account| account.uid != users::agent_uid()) {
        let message = format!("cannot run a program as {}: on Windows programs run as the agent's user", account.name);
        return Err(io::Error::new(io::ErrorKind::Unsupported, message));
    }
    command.creation_flags(CREATE_SUSPENDED | CREATE_NO_WINDOW | CREATE_NEW_PROCESS_GROUP);
    Ok(())
}

/// Configures a command to start suspended, with the task id in its environment. Use it when spawning a program
/// directly.
pub fn bind_to_agent(command: &mut Command, context: &ActionContext) {
    if let Some(task) = context.task() {
        command.env(orphans::TASK_ENV_VAR, task.to_string());
    }
    command.creation_flags(CREATE_SUSPENDED | CREATE_NO_WINDOW | CREATE_NEW_PROCESS_GROUP);
}

/// Prepares a command that outlives the agent.
pub fn detach(command: &mut Command, _: Option<&OsUser>) {
    command.creation_flags(CREATE_NO_WINDOW | CREATE_NEW_PROCESS_GROUP);
}

/// Whether the path is a file. As when starting a program, `.exe` may be omitted.
pub fn is_executable(path: &Path) -> io::Result<bool> {
    let mut with_extension = path.as_os_str().to_owned();
    with_extension.push(".exe");
    Ok(Path::new(&with_extension).is_file() || path.metadata()?.is_file())
}

/// Always `None`: Windows has no signals, and every program has an exit code.
pub fn signal_of(_: ExitStatus) -> Option<i32> {
    None
}

#[cfg(test)]
pub fn status_of(code: i32) -> ExitStatus {
    std::os::windows::process::ExitStatusExt::from_raw(code.cast_unsigned())
}

/// Converts a program's output to UTF-8, before secrets are redacted from it. Output that begins with a byte order mark
/// is read as UTF-16. Other output is read as UTF-8 if valid, and otherwise in the console's code page.
pub struct ProgramOutputDecoder {
    /// The first bytes of an incomplete character.
    rest: Vec<u8>,
    is_wide: Option<bool>,
}

impl ProgramOutputDecoder {
    pub fn new() -> Self {
        Self { rest: Vec::new(), is_wide: None }
    }

    pub fn decode<'a>(&mut self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        let mut all = std::mem::take(&mut self.rest);
        all.extend_from_slice(bytes);
        if *self.is_wide.get_or_insert_with(|| all.starts_with(&[0xFF, 0xFE])) {
            if all.len() % 2 == 1 {
                self.rest.extend(all.pop());
            }
            let units: Vec<u16> = all.as_chunks().0.iter().map(|pair| u16::from_le_bytes(*pair)).collect();
            return Cow::Owned(String::from_utf16_lossy(&units).replace('\u{feff}', "").into_bytes());
        }
        match std::str::from_utf8(&all) {
            Ok(_) => Cow::Owned(all),
            Err(error) if error.error_len().is_none() => {
                self.rest = all.split_off(error.valid_up_to());
                Cow::Owned(all)
            }
            Err(_) => Cow::Owned(decode_oem_code_page(&all)),
        }
    }

    /// Returns any bytes still buffered at the end of the output.
    pub fn finish(&mut self) -> Cow<'static, [u8]> {
        Cow::Owned(decode_oem_code_page(&std::mem::take(&mut self.rest)))
    }
}

fn decode_oem_code_page(bytes: &[u8]) -> Vec<u8> {
    // One UTF-16 unit per input byte is enough, because no byte decodes to more than one character.
    let (mut units, length) = (vec![0_u16; bytes.len()], i32::try_from(bytes.len()).unwrap_or(i32::MAX));
    // SAFETY: both buffers are as long as stated.
    let converted = unsafe { MultiByteToWideChar(CP_OEMCP, 0, bytes.as_ptr(), length, units.as_mut_ptr(), length) };
    units.truncate(usize::try_from(converted).unwrap_or_default());
    String::from_utf16_lossy(&units).into_bytes()
}
