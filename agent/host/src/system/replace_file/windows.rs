//! Reads and replaces files on Windows, by path. The policy check has already resolved all links in the path, and
//! adding a new link requires write access to a parent directory.
//!
//! Windows has ACLs instead of modes. A new file gets the owner and ACL of the file that it replaces.

use std::{
    ffi::OsString,
    fs::{self, File, Metadata},
    io::{self, Write},
    os::windows::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use baton_platform::{atomic_file, private_files};

use super::{ExtendedAttribute, FileOwner, FileWriteResult, NewFileAttributes, ReplaceFileError, failed};

/// The only Unix file modes that can be requested on Windows: readable by other users, or private.
const SUPPORTED_MODES: [u32; 2] = [0o644, 0o600];

/// A file name within a directory.
pub struct DirEntryHandle {
    path: PathBuf,
    directory: PathBuf,
    name: OsString,
}

impl DirEntryHandle {
    /// Checks that the directory that contains `path` exists, and fails with `NotFound` otherwise. The path must
    /// contain no links; the agent's policy check returns such a path.
    pub fn of(path: &Path) -> io::Result<Self> {
        let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path has no file name"));
        };
        if !directory.metadata()?.is_dir() {
            return Err(io::Error::from(io::ErrorKind::NotADirectory));
        }
        Ok(Self { path: path.to_owned(), directory: directory.to_owned(), name: name.to_owned() })
    }

    /// The entry's metadata, if it exists. Links are not followed.
    pub fn find(&self) -> io::Result<Option<Metadata>> {
        baton_platform::missing_files::if_found(self.path.symlink_metadata())
    }

    /// Opens the file for reading.
    pub fn open(&self) -> io::Result<File> {
        private_files::open(&self.path)
    }

    /// Does nothing: a replacement never changes the access control list.
    pub fn set_mode(&self, _: u32) -> io::Result<()> {
        Ok(())
    }

    pub fn remove(&self) -> io::Result<()> {
        fs::remove_file(&self.path)
    }

    /// The directory's user and group: always 0, because Windows has no numeric ids.
    pub fn directory_owner(&self) -> io::Result<(u32, u32)> {
        Ok((0, 0))
    }

    /// Does nothing. On Windows, the only way to find out whether a directory is writable is to create a file in it.
    pub fn check_writable(&self) -> io::Result<()> {
        Ok(())
    }

    /// Replaces the file atomically: writes a temp file, flushes it and renames it. `is_unchanged` is called just before the
    /// rename.
    pub fn replace(
        &self,
        bytes: &[u8],
        wanted: &NewFileAttributes<'_>,
        is_unchanged: impl FnOnce() -> io::Result<bool>,
    ) -> Result<FileWriteResult, ReplaceFileError> {
        let is_new = wanted.attributes.is_none();
        if matches!(wanted.owner, FileOwner::Exactly(..)) || (is_new && !SUPPORTED_MODES.contains(&wanted.mode)) {
            let reason =
                "Linux owners and modes are not supported on Windows: omit them, and set permissions on the directory";
            return Err(failed("setting the new file's mode")(io::Error::new(io::ErrorKind::Unsupported, reason)));
        }
        let (mut file, temp_path) = self.create_temp_file().map_err(failed("creating a temporary file"))?;
        // Set the ACL before the file has any content.
        let acl_result = match (is_new, wanted.mode & 0o077) {
            (false, _) => private_files::share_as(&temp_path, &self.path),
            (true, 0) => private_files::protect(&temp_path),
            (true, _) => Ok(()),
        };
        let written = acl_result.map_err(failed("setting the new file's ACL")).and_then(|()| {
            file.write_all(bytes).map_err(failed("writing the new file"))?;
            file.sync_all().map_err(failed("syncing the new file"))
        });
        drop(file);
        let result = written.and_then(|()| {
            if !is_unchanged().map_err(failed("rechecking the file"))? {
                return Ok(FileWriteResult::ConcurrentlyModified);
            }
            atomic_file::replace(&temp_path, &self.path).map_err(failed("replacing the file"))?;
            Ok(FileWriteResult::Done { sync_error: None })
        });
        if !matches!(result, Ok(FileWriteResult::Done { .. })) {
            // Ignore errors: a leftover temp file is harmless.
            let _ = fs::remove_file(&temp_path);
        }
        result
    }

    /// Creates an empty temp file in the same directory, because a rename cannot cross file systems.
    fn create_temp_file(&self) -> io::Result<(File, PathBuf)> {
        static COUNTER: AtomicU64 = AtomicU64::new(0);
        loop {
            let mut name = OsString::from(".");
            name.push(&self.name);
            name.push(format!(".{}-{}.new", std::process::id(), COUNTER.fetch_add(1, Ordering::Relaxed)));
            let path = self.directory.join(name);
            match private_files::options().write(true).create_new(true).open(&path) {
                Ok(file) => return Ok((file, path)),
                // A killed process with the same pid left a file of this name, so try the next name.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
    }
}

/// File metadata that changes with every write, for detecting modification without reading the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileVersion {
    bytes: u64,
    created: u64,
    written: u64,
}

impl FileVersion {
    pub fn of(found: &Metadata) -> Self {
        Self { bytes: found.file_size(), created: found.creation_time(), written: found.last_write_time() }
    }
}

/// Returns a fixed Unix mode, uid and gid, because Windows files have none of these.
pub fn mode_and_owner(_: &Metadata) -> (u32, u32, u32) {
    (SUPPORTED_MODES[0], 0, 0)
}

/// The owner for a restored file.
pub fn restored_owner(user: u32, group: u32) -> FileOwner {
    FileOwner::IfAllowed(user, group)
}

/// Returns an empty list. On Windows, [`DirEntryHandle::replace`] copies the ACL itself, so no extended attributes are
/// needed.
pub fn attributes(_: &File) -> Vec<ExtendedAttribute> {
    Vec::new()
}
