//! Replaces a file atomically. The directory is opened once and used for both the read and the write, so that both
//! refer to the same file.
//!
//! The order of system calls matters. Owner, ACLs and security labels are set before the new file is renamed into
//! place. Symlinks are never followed, because the directory's owner could add one after the agent's policy has
//! approved the path. A file that others may be reading is never modified in place.

use std::{ffi::OsString, io};

#[cfg_attr(unix, path = "replace_file/unix.rs")]
#[cfg_attr(windows, path = "replace_file/windows.rs")]
mod system;

pub use system::{DirEntryHandle, FileVersion, attributes, mode_and_owner, restored_owner};

/// An extended attribute: its name and value.
pub type ExtendedAttribute = (OsString, Vec<u8>);

/// The owner of a new file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileOwner {
    /// The agent's own user.
    Process,
    /// The file is owned by this user and group if the agent may change owners. Otherwise it is owned by the agent's
    /// user.
    IfAllowed(u32, u32),
    /// The file must be owned by this user and group. The write fails if that is not possible.
    Exactly(u32, u32),
}

/// The mode, owner and extended attributes of a new file.
#[derive(Debug)]
pub struct NewFileAttributes<'a> {
    pub mode: u32,
    pub owner: FileOwner,
    /// The extended attributes to copy from the file being replaced, or `None` if that file does not exist yet.
    pub attributes: Option<&'a [ExtendedAttribute]>,
}

/// The result of writing a file.
#[derive(Debug, PartialEq, Eq)]
pub enum FileWriteResult {
    /// The file was written. If `sync_error` is set, syncing failed and the write may not survive a power failure.
    Done { sync_error: Option<String> },
    /// The file was modified concurrently, so nothing was written.
    ConcurrentlyModified,
}

/// A failed file replacement and the operation that failed. The old file is unchanged.
#[derive(Debug, thiserror::Error)]
#[error("{at}: {source}")]
pub struct ReplaceFileError {
    at: &'static str,
    source: io::Error,
}

fn failed<E: Into<io::Error>>(at: &'static str) -> impl FnOnce(E) -> ReplaceFileError {
    move |error: E| ReplaceFileError { at, source: error.into() }
}
