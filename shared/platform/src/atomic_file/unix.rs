//! File ownership, modes and renames on Linux.

use std::{
    fs::{File, Metadata},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt, fchown},
    path::Path,
};

use super::AtomicWriteOptions;

/// The mode of a new file if the caller gives none.
const MODE_DEFAULT: u32 = 0o644;

/// A file's inode, size and modification time (seconds and nanoseconds). Used to detect that the file at a path has
/// changed.
pub type FileVersion = (u64, u64, i64, i64);

pub fn version(found: &Metadata) -> FileVersion {
    // Include the inode, because replacing the file changes it even if the size and modification time stay the same.
    (found.ino(), found.size(), found.mtime(), found.mtime_nsec())
}

/// Sets the owner and mode of a new file. `old` is the file that it replaces. An error names the failed step.
pub fn apply_permissions(
    (file, _): (&File, &Path),
    options: &AtomicWriteOptions,
    old: Option<(&Path, &Metadata)>,
) -> Result<(), (&'static str, io::Error)> {
    let old = old.map(|(_, old)| old);
    let mode = options.mode.or(old.map(|old| old.mode() & 0o7777)).unwrap_or(MODE_DEFAULT);
    match (options.owner, old) {
        (Some((user, group)), _) => {
            fchown(file, Some(user), Some(group)).map_err(|error| ("set the owner of", error))?;
        }
        (None, Some(old)) => {
            // Try to keep the old file's owner. Only root can change a file's owner, so ignore a permission error. The
            // new file then belongs to the current user.
            if let Err(error) = fchown(file, Some(old.uid()), Some(old.gid()))
                && error.kind() != io::ErrorKind::PermissionDenied
            {
                return Err(("set the owner of", error));
            }
        }
        (None, None) => {}
    }
    // Set the mode after the owner, because changing the owner clears the set-user-ID bit. The umask does not apply to
    // this call.
    file.set_permissions(PermissionsExt::from_mode(mode)).map_err(|error| ("set the mode of", error))
}

/// Renames a file over another one.
pub fn replace(new: &Path, old: &Path) -> io::Result<()> {
    std::fs::rename(new, old)
}

/// Flushes a file's content or a directory's entries to stable storage.
pub fn fsync_path(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::{super::write, *};

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().mode() & 0o7777
    }

    #[test]
    fn atomic_write_preserves_mode_unless_overridden() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.conf");
        write(&path, b"one", &AtomicWriteOptions::default()).unwrap();
        assert_eq!(mode(&path), 0o644);
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o640)).unwrap();
        write(&path, b"two", &AtomicWriteOptions::default()).unwrap();
        assert_eq!((std::fs::read(&path).unwrap(), mode(&path)), (b"two".to_vec(), 0o640));
        write(&path, b"three", &AtomicWriteOptions { mode: Some(0o600), ..Default::default() }).unwrap();
        assert_eq!((std::fs::read(&path).unwrap(), mode(&path)), (b"three".to_vec(), 0o600));
    }

    #[test]
    fn atomic_write_follows_symlink_and_replaces_target() {
        let directory = tempfile::tempdir().unwrap();
        let (target, link) = (directory.path().join("real.conf"), directory.path().join("link.conf"));
        std::fs::write(&target, "old").unwrap();
        std::os::unix::fs::symlink("real.conf", &link).unwrap();
        write(&link, b"new", &AtomicWriteOptions::default()).unwrap();
        assert!(link.symlink_metadata().unwrap().is_symlink());
        assert_eq!(std::fs::read(&target).unwrap(), b"new");
    }
}
