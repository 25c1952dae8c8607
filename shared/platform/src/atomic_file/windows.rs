//! File ACLs and renames on Windows, where virus scanners may briefly lock either file.

use std::{
    fs::{File, Metadata},
    io,
    os::windows::fs::{MetadataExt, OpenOptionsExt},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use windows_sys::Win32::{
    Foundation::{ERROR_ACCESS_DENIED, ERROR_SHARING_VIOLATION},
    Storage::FileSystem::FILE_FLAG_BACKUP_SEMANTICS,
};

use super::AtomicWriteOptions;
use crate::private_files::{protect, share_as};

/// How long to retry while another process has one of the files locked.
const LOCK_RETRY_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// A file's creation time, size and last write time. Used to detect that the file at a path has changed.
pub type FileVersion = (u64, u64, i64, i64);

pub fn version(found: &Metadata) -> FileVersion {
    (found.creation_time(), found.file_size(), found.last_write_time().cast_signed(), 0)
}

/// Sets the ACL of a new file. If the requested mode is owner-only, such as 0600, the file is made private. If no mode
/// is requested, the ACL is copied from `old`, the file being replaced. An error names the step that failed.
pub fn apply_permissions(
    (_, new): (&File, &Path),
    options: &AtomicWriteOptions,
    old: Option<(&Path, &Metadata)>,
) -> Result<(), (&'static str, io::Error)> {
    let result = match (options.mode, old) {
        (Some(mode), _) if mode & 0o077 == 0 => protect(new),
        (None, Some((old, _))) => share_as(new, old),
        // Keep the ACL inherited from the directory.
        _ => Ok(()),
    };
    result.map_err(|error| ("set the permissions of", error))
}

/// Renames a file over another one, retrying briefly if either is locked.
pub fn replace(new: &Path, old: &Path) -> io::Result<()> {
    retry_while_locked(|| std::fs::rename(new, old))
}

/// Retries `call` while another process has the file locked, up to a timeout.
fn retry_while_locked<T>(call: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let started = Instant::now();
    let is_locked = |error: &io::Error| {
        let code = error.raw_os_error().map(i32::cast_unsigned);
        matches!(code, Some(ERROR_ACCESS_DENIED | ERROR_SHARING_VIOLATION))
    };
    loop {
        match call() {
            Err(error) if is_locked(&error) && started.elapsed() < LOCK_RETRY_TIMEOUT => {
                thread::sleep(LOCK_RETRY_INTERVAL)
            }
            result => return result,
        }
    }
}

/// Flushes a file's content to stable storage. Errors are ignored for directories: some Windows file systems do not
/// support flushing a directory, and do it automatically instead.
pub fn fsync_path(path: &Path) -> io::Result<()> {
    let open = || File::options().write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path);
    if path.is_dir() {
        let _ = open().and_then(|directory| directory.sync_all());
        return Ok(());
    }
    retry_while_locked(open)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::{super::write, *};

    #[test]
    fn atomic_write_changes_file_version() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.conf");
        write(&path, b"one", &AtomicWriteOptions::default()).unwrap();
        let before = version(&path.metadata().unwrap());
        write(&path, b"other", &AtomicWriteOptions { mode: Some(0o600), ..Default::default() }).unwrap();
        assert_ne!(version(&path.metadata().unwrap()), before);
        fsync_path(&path).unwrap();
        fsync_path(directory.path()).unwrap();
    }

    #[test]
    fn fsync_retries_while_virus_scanner_locks_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.bak");
        std::fs::write(&path, "x").unwrap();
        let scanned = File::options().read(true).share_mode(0).open(&path).unwrap();
        let scanner = thread::spawn(move || {
            thread::sleep(LOCK_RETRY_INTERVAL * 20);
            drop(scanned);
        });
        fsync_path(&path).unwrap();
        scanner.join().unwrap();
    }
}
