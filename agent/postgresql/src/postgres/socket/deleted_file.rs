//! Reaches a server whose Unix socket file was deleted. The kernel keeps that file while the server listens.
//!
//! This needs Linux 5.6, `CAP_SYS_PTRACE` and `CAP_NET_ADMIN`, which containers usually lack. The login is an ordinary
//! one: the postmaster accepts it, and checks it against `pg_hba.conf`.

use std::{
    fs,
    os::{
        fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd},
        unix::net::UnixListener,
    },
    path::{Path, PathBuf},
};

use baton_agent_host::system::processes::{ProcessHandle, ProcessInfo};

/// From `linux/un.h`: opens the file that a socket is bound to, with `O_PATH`.
const SIOCUNIXFILE: libc::Ioctl = 0x89E0;

pub(super) struct DeletedSocketFile(OwnedFd);

impl DeletedSocketFile {
    /// Returns `None` if the process has no socket that was bound to `path`, or if the system does not hand it out.
    pub fn open(process: &ProcessInfo, path: &Path) -> Option<Self> {
        let handle = ProcessHandle::open(process).ok()??;
        let is_socket = |entry: &fs::DirEntry| {
            fs::read_link(entry.path()).is_ok_and(|target| target.to_string_lossy().starts_with("socket:"))
        };
        let is_bound_to_path =
            |socket: &UnixListener| socket.local_addr().is_ok_and(|address| address.as_pathname() == Some(path));

        let listener = fs::read_dir(format!("/proc/{}/fd", process.pid))
            .ok()?
            .flatten()
            .filter(is_socket)
            .filter_map(|entry| entry.file_name().to_str()?.parse::<RawFd>().ok())
            .filter_map(|number| handle.duplicate_descriptor(number).ok())
            .map(UnixListener::from)
            .find(is_bound_to_path)?;

        // SAFETY: this request takes no pointer.
        let file = unsafe { libc::ioctl(listener.as_raw_fd(), SIOCUNIXFILE, 0) };
        if file < 0 {
            return None;
        }
        // SAFETY: the descriptor is new, and has no other owner.
        Some(Self(unsafe { OwnedFd::from_raw_fd(file) }))
    }

    /// A path at which this process can connect, until `self` is dropped.
    pub fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd()))
    }
}
