//! What happens between fork and exec: a new session, another user, and the bond to the agent's life.

use std::{
    borrow::Cow,
    io,
    os::unix::{fs::PermissionsExt, process::ExitStatusExt},
    path::Path,
    process::ExitStatus,
};

use tokio::process::Command;

use super::leftovers;
use crate::{action::Context, host::users::User};

/// The default `PATH` of a program.
pub const FOLDERS: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Sets the variables that every program gets.
pub fn surround(command: &mut Command, account: Option<&User>) -> io::Result<()> {
    command.env("PATH", FOLDERS).env("LANG", "C.UTF-8");
    if let Some(account) = account {
        command.env("HOME", &account.home).env("USER", &account.name).env("LOGNAME", &account.name);
    }
    Ok(())
}

/// Gives the program a session of its own, its user, and an end together with the agent.
pub fn bind(command: &mut Command, account: Option<User>, context: &Context) -> io::Result<()> {
    let own = rustix::process::geteuid().as_raw();
    let switch = account.filter(|account| account.uid != own);
    let note = leftovers::Note::open(context)?;
    // SAFETY: between fork and exec there are only system calls, on memory that was prepared before.
    unsafe {
        command.pre_exec(move || {
            // A session of its own makes one group to kill, and has no terminal.
            if libc::setsid() < 0 {
                return Err(io::Error::last_os_error());
            }
            if let Some(note) = &note {
                note.write_own()?;
            }
            if let Some(account) = &switch
                && (libc::setgroups(account.groups.len(), account.groups.as_ptr()) < 0
                    || libc::setgid(account.gid) < 0
                    || libc::setuid(account.uid) < 0)
            {
                return Err(io::Error::last_os_error());
            }
            // Set after the change of user, which clears it.
            if libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) < 0 {
                return Err(io::Error::last_os_error());
            }
            Ok(())
        });
    }
    Ok(())
}

/// Gives a program a session of its own, binds it to the agent's life and marks it with the task's name. This is for
/// callers that start a program themselves; they record it with [`Session::noted`](super::Session::noted).
pub fn bind_to_agent(command: &mut Command, context: &Context) {
    if let Some(task) = context.task() {
        command.env(leftovers::MARK, task.to_string());
    }
    // SAFETY: between fork and exec there are only system calls.
    unsafe {
        command.pre_exec(|| {
            if libc::setsid() < 0 || libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) < 0 {
                return Err(io::Error::last_os_error());
            }
            Ok(())
        });
    }
}

/// Prepares a command that outlives the agent: in a process group of its own, and as another user if one is given.
pub fn set_apart(command: &mut Command, user: Option<&User>) {
    if let Some(user) = user {
        command.uid(user.uid).gid(user.gid);
    }
    command.process_group(0);
}

/// Whether the path is a file that some user may execute.
pub fn is_executable(path: &Path) -> io::Result<bool> {
    let metadata = path.metadata()?;
    Ok(metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

/// The signal that ended a program.
pub fn signal_of(status: ExitStatus) -> Option<i32> {
    status.signal()
}

#[cfg(test)]
pub fn status_of(code: i32) -> ExitStatus {
    ExitStatus::from_raw(code << 8)
}

/// Passes output on unchanged.
pub struct Decoder;

impl Decoder {
    pub fn new() -> Self {
        Self
    }

    pub fn text<'a>(&mut self, said: &'a [u8]) -> Cow<'a, [u8]> {
        Cow::Borrowed(said)
    }

    /// Returns what was held back until the end of the output.
    pub fn finish(&mut self) -> Cow<'static, [u8]> {
        Cow::Borrowed(&[])
    }
}
