//! How programs are started on Windows, and how their output is decoded.
//!
//! A program starts suspended, so that it can start nothing before it is in its [`Session`](super::Session).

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

use super::leftovers;
use crate::{
    action::Context,
    host::users::{self, User},
};

/// The default `PATH` of a program. It is empty, because the machine's own variables have one.
pub const FOLDERS: &str = "";

/// Sets the variables that every program gets: those of the machine and of the agent's user, as they are now. The
/// agent's own variables are as old as its process.
pub fn surround(command: &mut Command, _: Option<&User>) -> io::Result<()> {
    let (mut token, mut block) = (ptr::null_mut(), ptr::null_mut());
    // SAFETY: the pointer for the answer is valid.
    if unsafe { OpenProcessToken(GetCurrentProcess(), TOKEN_QUERY | TOKEN_DUPLICATE, &mut token) } == 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the handle was opened just now, and nothing else owns it.
    let token = unsafe { OwnedHandle::from_raw_handle(token) };
    // SAFETY: the token is open, and the pointer for the answer is valid.
    if unsafe { CreateEnvironmentBlock(&mut block, token.as_raw_handle(), 0) } == 0 {
        return Err(io::Error::last_os_error());
    }
    let mut rest = block.cast::<u16>().cast_const();
    loop {
        // SAFETY: each text ends with 0, and the list ends with an empty one.
        let entry = unsafe {
            let length = (0..).take_while(|letter| *rest.add(*letter) != 0).count();
            let entry = std::slice::from_raw_parts(rest, length);
            rest = rest.add(length + 1);
            entry
        };
        if entry.is_empty() {
            break;
        }
        // The names of some variables begin with "=": the current folders of drives.
        if let Some(sign) = entry.iter().skip(1).position(|letter| *letter == u16::from(b'=')) {
            command.env(OsString::from_wide(&entry[..=sign]), OsString::from_wide(&entry[sign + 2..]));
        }
    }
    // SAFETY: the block was made above, and nothing reads it any more.
    unsafe { DestroyEnvironmentBlock(block) };
    Ok(())
}

/// Starts the program suspended, without a window and as the agent's user. Another user's password would be needed to
/// run it as that user.
pub fn bind(command: &mut Command, account: Option<User>, _: &Context) -> io::Result<()> {
    if let Some(account) = account.filter(|account| account.uid != users::own()) {
        let message = format!("on Windows a program runs as the agent's own user, and not as {}", account.name);
        return Err(io::Error::new(io::ErrorKind::Unsupported, message));
    }
    command.creation_flags(CREATE_SUSPENDED | CREATE_NO_WINDOW | CREATE_NEW_PROCESS_GROUP);
    Ok(())
}

/// The same for callers that start a program themselves.
pub fn bind_to_agent(command: &mut Command, context: &Context) {
    if let Some(task) = context.task() {
        command.env(leftovers::MARK, task.to_string());
    }
    command.creation_flags(CREATE_SUSPENDED | CREATE_NO_WINDOW | CREATE_NEW_PROCESS_GROUP);
}

/// Prepares a command that outlives the agent.
pub fn set_apart(command: &mut Command, _: Option<&User>) {
    command.creation_flags(CREATE_NO_WINDOW | CREATE_NEW_PROCESS_GROUP);
}

/// Whether the path is a file. As at the start of a program, `.exe` may be left out.
pub fn is_executable(path: &Path) -> io::Result<bool> {
    let mut with_extension = path.as_os_str().to_owned();
    with_extension.push(".exe");
    Ok(Path::new(&with_extension).is_file() || path.metadata()?.is_file())
}

/// The signal that ended a program. Windows has none: every program has an exit code.
pub fn signal_of(_: ExitStatus) -> Option<i32> {
    None
}

#[cfg(test)]
pub fn status_of(code: i32) -> ExitStatus {
    std::os::windows::process::ExitStatusExt::from_raw(code.cast_unsigned())
}

/// Turns a program's output into UTF-8. It is read as UTF-16 if it begins with the byte order mark, as UTF-8 if it is
/// valid, and otherwise in the console's code page. Secrets are searched for afterwards.
pub struct Decoder {
    /// The first bytes of an incomplete character.
    rest: Vec<u8>,
    is_wide: Option<bool>,
}

impl Decoder {
    pub fn new() -> Self {
        Self { rest: Vec::new(), is_wide: None }
    }

    pub fn text<'a>(&mut self, said: &'a [u8]) -> Cow<'a, [u8]> {
        let mut all = std::mem::take(&mut self.rest);
        all.extend_from_slice(said);
        if *self.is_wide.get_or_insert_with(|| all.starts_with(&[0xFF, 0xFE])) {
            if all.len() % 2 == 1 {
                self.rest.extend(all.pop());
            }
            let letters: Vec<u16> = all.chunks_exact(2).map(|pair| u16::from_le_bytes([pair[0], pair[1]])).collect();
            return Cow::Owned(String::from_utf16_lossy(&letters).replace('\u{feff}', "").into_bytes());
        }
        match std::str::from_utf8(&all) {
            Ok(_) => Cow::Owned(all),
            Err(error) if error.error_len().is_none() => {
                self.rest = all.split_off(error.valid_up_to());
                Cow::Owned(all)
            }
            Err(_) => Cow::Owned(of_console(&all)),
        }
    }

    /// Returns what was held back until the end of the output.
    pub fn finish(&mut self) -> Cow<'static, [u8]> {
        Cow::Owned(of_console(&std::mem::take(&mut self.rest)))
    }
}

fn of_console(said: &[u8]) -> Vec<u8> {
    // No byte becomes more than one character.
    let (mut letters, length) = (vec![0_u16; said.len()], i32::try_from(said.len()).unwrap_or(i32::MAX));
    // SAFETY: both buffers are as long as stated.
    let told = unsafe { MultiByteToWideChar(CP_OEMCP, 0, said.as_ptr(), length, letters.as_mut_ptr(), length) };
    letters.truncate(usize::try_from(told).unwrap_or_default());
    String::from_utf16_lossy(&letters).into_bytes()
}
