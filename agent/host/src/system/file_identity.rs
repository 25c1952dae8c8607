//! Identifies a file independently of its name, so that it can be found again after it is renamed.

use std::fs::Metadata;

/// Returns the inode number. The device is left out, because its number can change at a reboot.
#[cfg(unix)]
pub fn of(metadata: &Metadata) -> u64 {
    std::os::unix::fs::MetadataExt::ino(metadata)
}

/// Returns the creation time. A new file can inherit it from the file whose name it takes, so callers must also
/// compare content.
#[cfg(windows)]
pub fn of(metadata: &Metadata) -> u64 {
    std::os::windows::fs::MetadataExt::creation_time(metadata)
}
