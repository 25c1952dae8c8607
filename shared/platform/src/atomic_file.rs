//! Atomic file replacement: after a crash, either the old or the new content is present.
//!
//! Writes and syncs a temporary file in the same directory, renames it, then syncs the directory. A reader that has the
//! old file open keeps the old content. Extended attributes and ACLs are not preserved.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::missing_files::if_found;
use crate::private_files;

#[cfg_attr(unix, path = "atomic_file/unix.rs")]
#[cfg_attr(windows, path = "atomic_file/windows.rs")]
mod os;

pub use os::{FileVersion, fsync_path, replace, version};

/// What to do if the target file already exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OverwritePolicy {
    /// Replace the existing file.
    #[default]
    Allowed,
    /// Keep the existing file and fail with `AlreadyExists`.
    Refused,
}

/// The owner, mode and overwrite policy for an atomic write.
#[derive(Debug, Clone, Default)]
pub struct AtomicWriteOptions {
    /// The file mode. Defaults to the old file's mode, or 0644 for a new file.
    pub mode: Option<u32>,
    /// The file's user and group IDs. By default the old file's owner is kept. If that is not permitted, this process's
    /// user owns the file.
    pub owner: Option<(u32, u32)>,
    /// Whether an existing file may be replaced.
    pub replace: OverwritePolicy,
}

/// A failed step of an atomic write. The old file is unchanged unless the rename has happened.
#[derive(Debug, thiserror::Error)]
#[error("cannot {verb} {}: {source}", .path.display())]
pub struct AtomicFileError {
    /// The operation that failed.
    pub verb: &'static str,
    /// The file or directory involved.
    pub path: PathBuf,
    /// The underlying I/O error.
    pub source: io::Error,
}

/// Writes a file atomically. Follows a symlink and replaces its target, because packages and administrators often
/// symlink configuration files.
pub fn write(path: &Path, bytes: &[u8], options: &AtomicWriteOptions) -> Result<(), AtomicFileError> {
    let fail = |verb, path: &Path| {
        let path = path.to_path_buf();
        move |source| AtomicFileError { verb, path, source }
    };
    let target = resolve(path).map_err(fail("resolve", path))?;
    let directory = match target.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    let old = if_found(target.metadata()).map_err(fail("stat", &target))?;

    let (mut file, temp) = create_temp_file(&target).map_err(fail("create a temporary file for", &target))?;
    let temp = TempFile(Some(temp));
    file.write_all(bytes).map_err(fail("write", temp.path()))?;
    let old = old.as_ref().map(|old| (target.as_path(), old));
    os::apply_permissions((&file, temp.path()), options, old)
        .map_err(|(verb, source)| fail(verb, temp.path())(source))?;
    file.sync_all().map_err(fail("sync", temp.path()))?;
    drop(file);

    match options.replace {
        OverwritePolicy::Allowed => {
            replace(temp.path(), &target).map_err(fail("replace", &target))?;
            temp.mark_renamed();
        }
        // Create the target with a hard link, which fails if the file exists. A rename would overwrite it, and checking
        // for it first would be racy.
        OverwritePolicy::Refused => std::fs::hard_link(temp.path(), &target).map_err(fail("create", &target))?,
    }
    fsync_path(directory).map_err(fail("sync", directory))
}

fn resolve(path: &Path) -> io::Result<PathBuf> {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_symlink() => path.canonicalize(),
        _ => Ok(path.to_path_buf()),
    }
}

/// Creates an empty, owner-only temporary file in the directory of `target`, because a rename cannot cross file
/// systems.
pub(crate) fn create_temp_file(target: &Path) -> io::Result<(File, PathBuf)> {
    static COUNTER: AtomicU64 = AtomicU64::new(0);
    let name =
        target.file_name().ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "the path has no file name"))?;
    loop {
        let mut temp = std::ffi::OsString::from(".");
        temp.push(name);
        temp.push(format!(".{}-{}.new", std::process::id(), COUNTER.fetch_add(1, Ordering::Relaxed)));
        let temp = target.with_file_name(temp);
        match private_files::options().write(true).create_new(true).open(&temp) {
            Ok(file) => return Ok((file, temp)),
            // The file was left behind by a killed process that had the same PID. Try the next temporary file name.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
    }
}

/// A temporary file that is deleted on drop unless it was renamed to the target.
struct TempFile(Option<PathBuf>);

impl TempFile {
    fn path(&self) -> &Path {
        self.0.as_deref().expect("the path is present until the guard is consumed")
    }

    fn mark_renamed(mut self) {
        self.0 = None;
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        if let Some(path) = &self.0 {
            // Best effort: a leftover temporary file is harmless.
            let _ = std::fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let mut names: Vec<String> = std::fs::read_dir(directory)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn atomic_write_replaces_content_and_leaves_no_temp_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.conf");
        for text in ["one", "two", ""] {
            write(&path, text.as_bytes(), &AtomicWriteOptions::default()).unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
        }
        assert_eq!(names(directory.path()), ["a.conf"]);
    }

    #[test]
    fn open_reader_keeps_old_content_after_atomic_write() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.conf");
        std::fs::write(&path, "old").unwrap();
        let mut reader = File::open(&path).unwrap();
        write(&path, b"new", &AtomicWriteOptions::default()).unwrap();
        let mut content = String::new();
        io::Read::read_to_string(&mut reader, &mut content).unwrap();
        assert_eq!(content, "old");
    }

    #[test]
    fn atomic_write_without_overwrite_keeps_existing_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key.pem");
        let options = AtomicWriteOptions { mode: Some(0o600), replace: OverwritePolicy::Refused, ..Default::default() };
        write(&path, b"first", &options).unwrap();
        let error = write(&path, b"second", &options).unwrap_err();
        assert_eq!(error.source.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read(&path).unwrap(), b"first");
        assert_eq!(names(directory.path()), ["key.pem"]);
    }

    #[test]
    fn failed_atomic_write_removes_temp_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("taken");
        std::fs::create_dir(&path).unwrap();
        std::fs::write(path.join("inside"), "x").unwrap();
        let error = write(&path, b"new", &AtomicWriteOptions::default()).unwrap_err();
        assert_eq!(error.verb, "replace");
        assert_eq!(names(directory.path()), ["taken"]);
    }
}
