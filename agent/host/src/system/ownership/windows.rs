//! Windows stubs for file ownership. Windows has no numeric user ids, so every attempt to change an owner fails.

use std::{fs::Metadata, io, path::Path};

fn unsupported<T>() -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "numeric user ids are not supported on Windows"))
}

/// Returns 0. Windows has no numeric user ids, so this process and every file are reported with uid 0.
pub fn effective_uid() -> u32 {
    0
}

/// The user and the group that own a file: always 0.
pub fn of(_: &Metadata) -> (u32, u32) {
    (0, 0)
}

/// Always fails: Windows has no numeric user ids.
pub fn set_owner(_: &Path, _: (u32, u32)) -> io::Result<()> {
    unsupported()
}

/// Always fails: Windows has no numeric user ids.
pub fn create_private_directory(_: &Path, _: (u32, u32)) -> io::Result<()> {
    unsupported()
}

/// Always 0: the device is not determined on Windows.
pub fn device(_: &Metadata) -> u64 {
    0
}

/// Always 0: the file's id is not determined on Windows.
pub fn inode(_: &Metadata) -> u64 {
    0
}

/// Always 0: Windows has no permission bits.
pub fn mode(_: &Metadata) -> u32 {
    0
}

/// Does nothing: Windows has no permission bits.
pub fn set_mode(_: &Path, _: u32) -> io::Result<()> {
    Ok(())
}

/// Always false: access is not determined on Windows.
pub fn is_writable(_: &Path) -> bool {
    false
}

/// Always fails: Windows cannot exchange two directories atomically.
pub fn exchange(_: &Path, _: &Path) -> io::Result<()> {
    unsupported()
}
