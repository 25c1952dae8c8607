//! A process handle for sending signals safely despite pid reuse, and for waiting for exit.
//!
//! Linux 5.3 and later provide a pidfd. On older kernels (RHEL 7 and 8) the start time is compared right before each
//! signal, and exit is polled. An error never counts as an exit, and a process of uncertain identity is never
//! signalled.

use std::{
    io,
    os::fd::{OwnedFd, RawFd},
    time::Duration,
};

use rustix::{
    io::Errno,
    process::{Pid, PidfdFlags, PidfdGetfdFlags, kill_process, pidfd_getfd, pidfd_open, pidfd_send_signal},
};
use tokio::io::unix::AsyncFd;

use super::{ProcessInfo, is_process_alive, start_ticks, table::protected_pids};

pub use rustix::process::Signal;

/// Interval between checks whether a process has exited.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A reference to a process: a pidfd, or just the pid on kernels that lack pidfds.
#[derive(Debug)]
enum RawProcessHandle {
    Pidfd(OwnedFd),
    Pid(Pid),
}

impl RawProcessHandle {
    /// `None` if no process has this pid.
    fn open(pid: Pid) -> rustix::io::Result<Option<Self>> {
        Self::from_pidfd_result(pid, pidfd_open(pid, PidfdFlags::empty()))
    }

    fn from_pidfd_result(pid: Pid, opened: rustix::io::Result<OwnedFd>) -> rustix::io::Result<Option<Self>> {
        match opened {
            Ok(descriptor) => Ok(Some(Self::Pidfd(descriptor))),
            Err(Errno::NOSYS) => Ok(Some(Self::Pid(pid))),
            Err(Errno::SRCH) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Sends a signal if this is still the target process. Does nothing if it has exited.
    fn signal(&self, signal: Signal, is_target: impl FnOnce() -> bool) -> rustix::io::Result<()> {
        if !is_target() {
            return Ok(());
        }
        let sent = match self {
            Self::Pidfd(descriptor) => pidfd_send_signal(descriptor, signal),
            Self::Pid(pid) => kill_process(*pid, signal),
        };
        if sent == Err(Errno::SRCH) { Ok(()) } else { sent }
    }

    /// Creates a waiter for the process's exit. `start_time` is the process's start time, as returned by
    /// [`start_ticks`].
    fn exit(&self, pid: i32, start_time: Option<u64>) -> ProcessExitWaiter {
        let pidfd = match self {
            Self::Pidfd(descriptor) => descriptor.try_clone().and_then(watch).ok(),
            Self::Pid(_) => None,
        };
        // Falls back to polling if no file descriptor is available.
        pidfd.map_or(ProcessExitWaiter::Polling { pid, start_time }, ProcessExitWaiter::Pidfd)
    }
}

/// Sends a signal to the process with this pid if `is_target` confirms that it is the intended process. To guard
/// against pid reuse, `is_target` is called while a pidfd is open, or on older kernels right before the signal. Does
/// nothing if the process has exited.
pub fn signal_if(pid: i32, signal: Signal, is_target: impl FnOnce() -> bool) -> rustix::io::Result<()> {
    let Some(pid) = Pid::from_raw(pid) else { return Ok(()) };
    RawProcessHandle::open(pid)?.map_or(Ok(()), |handle| handle.signal(signal, is_target))
}

/// A process that can be signalled without risk of pid reuse.
#[derive(Debug)]
pub struct ProcessHandle {
    pub info: ProcessInfo,
    handle: RawProcessHandle,
}

impl ProcessHandle {
    /// Returns `None` if the process has already exited.
    pub fn open(process: &ProcessInfo) -> io::Result<Option<Self>> {
        if protected_pids().contains(&process.pid) {
            return Err(io::Error::other("the process is this agent or one of its ancestors"));
        }
        let pid = Pid::from_raw(process.pid).ok_or_else(|| io::Error::other("invalid pid"))?;
        let Some(handle) = RawProcessHandle::open(pid)? else { return Ok(None) };
        Ok(process.try_is_alive()?.then(|| Self { info: process.clone(), handle }))
    }

    /// Sends a signal. It is not an error if the process has exited.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        // A pidfd always refers to the same process, so it can be signalled even if its /proc entry cannot be read.
        let has_pidfd = matches!(self.handle, RawProcessHandle::Pidfd(_));
        Ok(self.handle.signal(signal, || self.info.try_is_alive().unwrap_or(has_pidfd))?)
    }

    /// Duplicates one of the process's file descriptors. Needs Linux 5.6, and the right to trace the process.
    pub fn duplicate_descriptor(&self, number: RawFd) -> io::Result<OwnedFd> {
        match &self.handle {
            RawProcessHandle::Pidfd(descriptor) => Ok(pidfd_getfd(descriptor, number, PidfdGetfdFlags::empty())?),
            RawProcessHandle::Pid(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    pub fn exit_waiter(&self) -> ProcessExitWaiter {
        self.handle.exit(self.info.pid, Some(self.info.started_ticks))
    }
}

/// Waits for a process to exit, whether or not its parent has reaped it.
#[derive(Debug)]
pub enum ProcessExitWaiter {
    /// The pidfd becomes readable when the process exits.
    Pidfd(AsyncFd<OwnedFd>),
    /// Polls until no process has this pid and start time.
    Polling { pid: i32, start_time: Option<u64> },
}

impl ProcessExitWaiter {
    /// Creates a waiter for the exit of a child process. The child must not be reaped during this call, or its pid
    /// could be reused.
    pub fn of(pid: Pid) -> Self {
        let raw_pid = pid.as_raw_nonzero().get();
        let start_time = start_ticks(raw_pid);
        match RawProcessHandle::open(pid) {
            Ok(Some(handle)) => handle.exit(raw_pid, start_time),
            Ok(None) | Err(_) => Self::Polling { pid: raw_pid, start_time },
        }
    }

    /// Whether the kernel signals the exit, so that no polling is needed.
    pub fn is_event_driven(&self) -> bool {
        matches!(self, Self::Pidfd(_))
    }

    /// Resolves when the process exits, or shortly after.
    pub async fn wait(&self) {
        match self {
            Self::Pidfd(descriptor) => {
                if descriptor.readable().await.is_err() {
                    // Never return after an error, because returning would signal that the process has exited. An error
                    // only means that the runtime is shutting down.
                    std::future::pending::<()>().await;
                }
            }
            Self::Polling { pid, start_time } => {
                while start_time.is_some_and(|start_time| is_process_alive(*pid, start_time).unwrap_or(true)) {
                    tokio::time::sleep(EXIT_POLL_INTERVAL).await;
                }
            }
        }
    }
}

fn watch(pidfd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an owned descriptor stays open, and the same one, until it is dropped.
    unsafe { AsyncFd::register(pidfd) }.map_err(io::Error::from)
}

#[cfg(test)]
mod tests {
    use std::{os::unix::process::ExitStatusExt as _, process::Command};

    use super::*;

    #[tokio::test]
    async fn signal_without_pidfd_reaches_only_target_process() {
        let mut child = Command::new("sleep").arg("60").spawn().expect("started");
        let raw_pid = child.id().cast_signed();
        let pid = Pid::from_raw(raw_pid).expect("a number");
        let start_time = start_ticks(raw_pid).expect("the child is running");
        let handle = RawProcessHandle::from_pidfd_result(pid, Err(Errno::NOSYS))
            .expect("no failure")
            .expect("the process exists");
        assert_eq!(handle.signal(Signal::KILL, || start_ticks(raw_pid) == Some(start_time - 1)), Ok(()));
        assert_eq!(
            start_ticks(raw_pid),
            Some(start_time),
            "a process with a different start time must not be signalled"
        );
        let exit = handle.exit(raw_pid, Some(start_time));
        assert!(matches!(exit, ProcessExitWaiter::Polling { .. }), "{exit:?}");
        assert_eq!(handle.signal(Signal::KILL, || start_ticks(raw_pid) == Some(start_time)), Ok(()));
        exit.wait().await;
        assert_eq!(start_ticks(raw_pid), None);
        assert_eq!(child.wait().expect("the child has exited").signal(), Some(Signal::KILL.as_raw()));
    }

    #[test]
    fn pidfd_errors_other_than_esrch_are_not_treated_as_process_exit() {
        let pid = Pid::from_raw(1).expect("a number");
        assert!(matches!(RawProcessHandle::from_pidfd_result(pid, Err(Errno::SRCH)), Ok(None)));
        for error in [Errno::PERM, Errno::MFILE, Errno::INVAL] {
            assert_eq!(RawProcessHandle::from_pidfd_result(pid, Err(error)).err(), Some(error));
        }
    }
}
