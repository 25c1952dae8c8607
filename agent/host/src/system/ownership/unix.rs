//! File ownership on Linux.

use std::{
    fs::{self, DirBuilder, Metadata, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown},
    path::Path,
};

use rustix::fs::{Access, CWD, RenameFlags, access, renameat_with};

/// The effective user of this process.
pub fn effective_uid() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// The user and the group that own a file.
pub fn of(found: &Metadata) -> (u32, u32) {
    (found.uid(), found.gid())
}

/// Changes a file's owner and group.
pub fn set_owner(path: &Path, (user, group): (u32, u32)) -> io::Result<()> {
    chown(path, Some(user), Some(group))
}

/// Creates a directory that only the given owner can access.
pub fn create_private_directory(path: &Path, owner: (u32, u32)) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)?;
    set_owner(path, owner)
}

/// The device that a file is on. Only directories on the same device can be exchanged.
pub fn device(found: &Metadata) -> u64 {
    found.dev()
}

/// Identifies a file on its device.
pub fn inode(found: &Metadata) -> u64 {
    found.ino()
}

/// The permission bits of a file.
pub fn mode(found: &Metadata) -> u32 {
    found.mode() & 0o777
}

/// Changes the permission bits of a file.
pub fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// Whether this process may write to a file or directory.
pub fn is_writable(path: &Path) -> bool {
    access(path, Access::WRITE_OK).is_ok()
}

/// Exchanges two directories atomically.
pub fn exchange(one: &Path, other: &Path) -> io::Result<()> {
    Ok(renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)?)
}
