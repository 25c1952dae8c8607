//! An open Windows process handle, which prevents reuse of the pid.

use std::{
    io,
    os::windows::io::{AsRawHandle, OwnedHandle},
    time::Duration,
};

use windows_sys::Win32::System::Threading::{
    PROCESS_QUERY_LIMITED_INFORMATION, PROCESS_SYNCHRONIZE, PROCESS_TERMINATE, TerminateProcess,
};

use super::{
    ProcessInfo,
    table::{has_exited, open, protected_pids, start_ticks},
};

/// Interval between checks whether a process has exited.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);
const TERMINATE_ACCESS: u32 = PROCESS_QUERY_LIMITED_INFORMATION | PROCESS_SYNCHRONIZE | PROCESS_TERMINATE;
/// The exit code of a process that the agent terminates.
const EXIT_CODE: u32 = 1;

/// A Unix signal name. On Windows, TERM and KILL both terminate the process immediately, because a process in another
/// session cannot be asked to exit. Other signals are unsupported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Signal(&'static str);

impl Signal {
    pub const HUP: Self = Self("HUP");
    pub const INT: Self = Self("INT");
    pub const KILL: Self = Self("KILL");
    pub const QUIT: Self = Self("QUIT");
    pub const TERM: Self = Self("TERM");
    pub const USR1: Self = Self("USR1");
}

fn send(process: &OwnedHandle, signal: Signal) -> io::Result<()> {
    if ![Signal::TERM, Signal::KILL].contains(&signal) {
        let message = format!("Windows does not support signal {}", signal.0);
        return Err(io::Error::new(io::ErrorKind::Unsupported, message));
    }
    // SAFETY: the handle is open.
    let result = unsafe { TerminateProcess(process.as_raw_handle(), EXIT_CODE) };
    // The call fails for a process that is already exiting.
    if result != 0 || has_exited(process) { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Terminates the process with this pid if `is_target` returns true. The predicate runs while the handle is open, so the
/// pid cannot be reused. Does nothing if the process has exited.
pub fn signal_if(pid: i32, signal: Signal, is_target: impl FnOnce() -> bool) -> io::Result<()> {
    let Some(process) = open(pid, TERMINATE_ACCESS)? else { return Ok(()) };
    if is_target() { send(&process, signal) } else { Ok(()) }
}

/// A process that can be terminated without risk of pid reuse.
#[derive(Debug)]
pub struct ProcessHandle {
    pub info: ProcessInfo,
    process: OwnedHandle,
}

impl ProcessHandle {
    /// Returns `None` if the process has already exited.
    pub fn open(info: &ProcessInfo) -> io::Result<Option<Self>> {
        if protected_pids().contains(&info.pid) {
            return Err(io::Error::other("the process is this agent or one of its ancestors"));
        }
        let Some(process) = open(info.pid, TERMINATE_ACCESS)? else { return Ok(None) };
        let is_same_process = start_ticks(&process)? == info.started_ticks && !has_exited(&process);
        Ok(is_same_process.then(|| Self { info: info.clone(), process }))
    }

    /// Sends a signal. It is not an error if the process has exited.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        if has_exited(&self.process) { Ok(()) } else { send(&self.process, signal) }
    }

    pub fn exit_waiter(&self) -> ProcessExitWaiter {
        ProcessExitWaiter(self.process.try_clone().ok())
    }
}

/// Waits for a process to exit. If it holds no process handle, the wait never ends.
#[derive(Debug)]
pub struct ProcessExitWaiter(Option<OwnedHandle>);

impl ProcessExitWaiter {
    /// Always false: on Windows the exit is polled.
    pub fn is_event_driven(&self) -> bool {
        false
    }

    /// Resolves when the process exits, or shortly after.
    pub async fn wait(&self) {
        let Some(process) = &self.0 else { return std::future::pending().await };
        while !has_exited(process) {
            tokio::time::sleep(EXIT_POLL_INTERVAL).await;
        }
    }
}
