//! Sets up a child process between fork and exec: starts a new session, switches user, and makes the child die with the
//! agent.

use std::{
    borrow::Cow,
    io,
    os::unix::{fs::PermissionsExt, process::ExitStatusExt},
    path::Path,
    process::ExitStatus,
};

use tokio::process::Command;

use super::orphans;
use crate::{action::ActionContext, system::users::OsUser};

/// The default `PATH` of a program.
pub const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Sets the variables that every program gets.
pub fn set_base_environment(command: &mut Command, account: Option<&OsUser>) -> io::Result<()> {
    command.env("PATH", DEFAULT_PATH).env("LANG", "C.UTF-8");
    if let Some(account) = account {
        command.env("HOME", &account.home).env("USER", &account.name).env("LOGNAME", &account.name);
    }
    Ok(())
}

/// Starts the program in its own session, as the given user, and makes it die with the agent.
pub fn configure_child(command: &mut Command, account: Option<OsUser>, context: &ActionContext) -> io::Result<()> {
    let own = rustix::process::geteuid().as_raw();
    let switch = account.filter(|account| account.uid != own);
    let recorder = orphans::ProcessSessionRecorder::open(context)?;
    // SAFETY: between fork and exec there are only system calls, on memory that was prepared before.
    unsafe {
        command.pre_exec(move || {
            // Start a new session, so that the program and its children can be killed as a group and have no
            // controlling terminal.
            if libc::setsid() < 0 {
                return Err(io::Error::last_os_error());
            }
            if let Some(recorder) = &recorder {
                recorder.record_current_process()?;
            }
            if let Some(account) = &switch
                && (libc::setgroups(account.groups.len(), account.groups.as_ptr()) < 0
                    || libc::setgid(account.gid) < 0
                    || libc::setuid(account.uid) < 0)
            {
                return Err(io::Error::last_os_error());
            }
            // Set the parent-death signal after switching user, because switching user clears it.
            if libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) < 0 {
                return Err(io::Error::last_os_error());
            }
            Ok(())
        });
    }
    Ok(())
}

/// Configures a command to start in its own session, to die with the agent, and to carry the task id in its
/// environment. Use it when spawning a program directly, and then record the child with
/// [`ProgramProcessSession::recorded`](super::ProgramSession::recorded).
pub fn bind_to_agent(command: &mut Command, context: &ActionContext) {
    if let Some(task) = context.task() {
        command.env(orphans::TASK_ENV_VAR, task.to_string());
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
pub fn detach(command: &mut Command, user: Option<&OsUser>) {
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

/// Returns the signal that terminated a program.
pub fn signal_of(status: ExitStatus) -> Option<i32> {
    status.signal()
}

#[cfg(test)]
pub fn status_of(code: i32) -> ExitStatus {
    ExitStatus::from_raw(code << 8)
}

/// Passes a program's output through unchanged. Only the Windows version of this type converts character encodings.
pub struct ProgramOutputDecoder;

impl ProgramOutputDecoder {
    pub fn new() -> Self {
        Self
    }

    pub fn decode<'a>(&mut self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        Cow::Borrowed(bytes)
    }

    /// Returns any bytes still buffered at the end of the output.
    pub fn finish(&mut self) -> Cow<'static, [u8]> {
        Cow::Borrowed(&[])
    }
}
