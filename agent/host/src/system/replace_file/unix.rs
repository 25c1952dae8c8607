//! Reads and replaces files on Linux, relative to an open directory file descriptor.

use std::{
    ffi::OsString,
    fs::{File, Metadata, Permissions},
    io::{self, Write},
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::{
            ffi::OsStringExt,
            fs::{MetadataExt, PermissionsExt, fchown},
        },
    },
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
};

use rustix::{
    fs::{self, Access, AtFlags, CWD, Mode, OFlags, XattrFlags},
    io::Errno,
};

use super::{ExtendedAttribute, FileOwner, FileWriteResult, NewFileAttributes, ReplaceFileError, failed};

/// The name of the extended attribute that holds a file's POSIX ACL. If a file has an ACL, the group bits of its mode
/// limit what the ACL grants.
const ACL_ATTRIBUTE: &str = "system.posix_acl_access";
/// Extended attributes that hold signatures of the old content, and so must not be copied to the new file.
const CONTENT_SIGNATURE_ATTRIBUTES: [&str; 2] = ["security.ima", "security.evm"];

/// A file name within an open directory.
pub struct DirEntryHandle {
    directory: OwnedFd,
    name: OsString,
}

impl DirEntryHandle {
    /// Opens the directory that contains `path`. Fails with `NotFound` if the directory does not exist. The path must
    /// contain no symlinks; the agent's policy check returns such a path.
    pub fn of(path: &Path) -> io::Result<Self> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path has no file name"));
        };
        // Open one directory at a time, because older kernels cannot reject symlinks in a whole path with a single
        // call.
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut directory = fs::openat(CWD, ".", flags, Mode::empty())?;
        for part in parent {
            directory = fs::openat(&directory, part, flags, Mode::empty())?;
        }
        Ok(Self { directory, name: name.to_owned() })
    }

    /// The entry's metadata, if it exists. Symlinks are not followed.
    pub fn find(&self) -> io::Result<Option<Metadata>> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        match fs::openat(&self.directory, &self.name, flags, Mode::empty()) {
            Ok(found) => File::from(found).metadata().map(Some),
            Err(Errno::NOENT) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Opens the file for reading.
    pub fn open(&self) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NOCTTY | OFlags::CLOEXEC;
        Ok(File::from(fs::openat(&self.directory, &self.name, flags, Mode::empty())?))
    }

    pub fn set_mode(&self, mode: u32) -> io::Result<()> {
        self.open()?.set_permissions(Permissions::from_mode(mode))
    }

    pub fn remove(&self) -> io::Result<()> {
        Ok(fs::unlinkat(&self.directory, &self.name, AtFlags::empty())?)
    }

    /// The user and group that own the directory.
    pub fn directory_owner(&self) -> io::Result<(u32, u32)> {
        let directory = fs::fstat(&self.directory)?;
        Ok((directory.st_uid, directory.st_gid))
    }

    /// Checks that this process can create files in the directory, as far as possible without creating one.
    pub fn check_writable(&self) -> io::Result<()> {
        match fs::accessat(&self.directory, ".", Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS) {
            // Treat the directory as writable if the check itself is unavailable. A sandbox that blocks this system
            // call returns these errors.
            Err(Errno::PERM | Errno::NOSYS) => Ok(()),
            result => Ok(result?),
        }
    }

    /// Replaces the file atomically: writes a temp file, syncs it and renames it. The callback is called just before
    /// the rename, and can veto it.
    pub fn replace(
        &self,
        bytes: &[u8],
        metadata: &NewFileAttributes<'_>,
        should_commit: impl FnOnce() -> io::Result<bool>,
    ) -> Result<FileWriteResult, ReplaceFileError> {
        self.remove_stale_temp_files();
        let mut new = self.create_temp_file().map_err(failed("creating a temporary file"))?;
        new.file.write_all(bytes).map_err(failed("writing the new file"))?;
        let chown_result = match metadata.owner {
            FileOwner::Process => Ok(()),
            FileOwner::IfAllowed(user, group) | FileOwner::Exactly(user, group) => {
                fchown(&new.file, Some(user), Some(group))
            }
        };
        tolerate_chown_error(metadata.owner, chown_result).map_err(failed("setting the new file's owner"))?;
        // Set the mode last, because changing the owner clears the set-user-id bits. Until the mode is set, other users
        // cannot read the temp file.
        if let Some(attributes) = metadata.attributes {
            copy_extended_attributes(&new.file, attributes).map_err(failed("setting the new file's ACL"))?;
        }
        new.file
            .set_permissions(Permissions::from_mode(metadata.mode))
            .map_err(failed("setting the new file's mode"))?;
        new.file.sync_all().map_err(failed("syncing the new file"))?;
        if !should_commit().map_err(failed("rechecking the file"))? {
            return Ok(FileWriteResult::ConcurrentlyModified);
        }
        fs::renameat(&self.directory, &new.name, &self.directory, &self.name).map_err(failed("replacing the file"))?;
        new.is_renamed = true;
        Ok(FileWriteResult::Done { sync_error: self.sync().err().map(|error| error.to_string()) })
    }

    fn sync(&self) -> io::Result<()> {
        let directory =
            fs::openat(&self.directory, ".", OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        match fs::fsync(directory) {
            // Some network file systems cannot sync a directory.
            Ok(()) | Err(Errno::INVAL | Errno::OPNOTSUPP) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Creates an empty temp file that only this process can read. It must be in the same directory, because a rename
    /// cannot cross file systems.
    fn create_temp_file(&self) -> io::Result<TempFile<'_>> {
        static COUNTER: AtomicU64 = AtomicU64::new(0);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        loop {
            let mut name = OsString::from(".");
            name.push(&self.name);
            name.push(format!(".{}-{}.new", std::process::id(), COUNTER.fetch_add(1, Ordering::Relaxed)));
            match fs::openat(&self.directory, &name, flags, Mode::RUSR | Mode::WUSR) {
                Ok(file) => return Ok(TempFile { entry: self, file: File::from(file), name, is_renamed: false }),
                // A killed process with the same pid left a file of this name, so try the next name.
                Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Removes temp files left by an agent that was killed during a write.
    fn remove_stale_temp_files(&self) {
        let Some(name) = self.name.to_str() else { return };
        let Ok(entries) = std::fs::read_dir(format!("/proc/self/fd/{}", self.directory.as_raw_fd())) else { return };
        let prefix = format!(".{name}.");
        for temp_name in entries.flatten().map(|entry| entry.file_name()) {
            let number = temp_name.to_str().and_then(|temp_name| {
                let middle = temp_name.strip_prefix(&prefix)?.strip_suffix(".new")?;
                let (process, count) = middle.split_once('-')?;
                count.parse::<u64>().ok()?;
                process.parse::<u32>().ok()
            });
            // Remove a temp file only if the process that created it is gone, because a running process may still be
            // writing it. In rare cases a stale file is kept, because another process now has its creator's pid.
            if number.is_some_and(|process| !Path::new(&format!("/proc/{process}")).exists()) {
                let _ = fs::unlinkat(&self.directory, &temp_name, AtFlags::empty());
            }
        }
    }
}

/// File metadata that changes with every write, for detecting modification without reading the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileVersion {
    file: (u64, u64),
    bytes: u64,
    written: (i64, i64),
    changed: (i64, i64),
}

impl FileVersion {
    pub fn of(found: &Metadata) -> Self {
        Self {
            file: (found.dev(), found.ino()),
            bytes: found.len(),
            written: (found.mtime(), found.mtime_nsec()),
            changed: (found.ctime(), found.ctime_nsec()),
        }
    }
}

/// The mode, user and group of a file.
pub fn mode_and_owner(found: &Metadata) -> (u32, u32, u32) {
    (found.mode() & 0o7777, found.uid(), found.gid())
}

/// Returns the owner for a file that is restored from a backup. If the agent runs as root, the file must get its
/// original owner. Otherwise that is best effort, because only root can change owners.
pub fn restored_owner(user: u32, group: u32) -> FileOwner {
    match rustix::process::geteuid().is_root() {
        true => FileOwner::Exactly(user, group),
        false => FileOwner::IfAllowed(user, group),
    }
}

/// Ignores a failed chown if the owner is [`FileOwner::IfAllowed`]. Some file systems do not support owners, or do not
/// know the requested user.
fn tolerate_chown_error(owner: FileOwner, chown_result: io::Result<()>) -> io::Result<()> {
    match (owner, chown_result) {
        (FileOwner::IfAllowed(user, group), Err(error)) => {
            if error.kind() != io::ErrorKind::PermissionDenied {
                tracing::warn!(user, group, %error, "cannot change the new file's owner; it stays owned by the agent's user");
            }
            Ok(())
        }
        (_, chown_result) => chown_result,
    }
}

/// The temporary file that holds the new content. It is removed on drop unless it has been renamed.
struct TempFile<'a> {
    entry: &'a DirEntryHandle,
    file: File,
    name: OsString,
    is_renamed: bool,
}

impl Drop for TempFile<'_> {
    fn drop(&mut self) {
        if !self.is_renamed {
            // An error here is harmless: the next write removes the file.
            let _ = fs::unlinkat(&self.entry.directory, &self.name, AtFlags::empty());
        }
    }
}

/// Reads a file's extended attributes, such as labels and ACLs, which a new file does not inherit.
pub fn attributes(file: &File) -> Vec<ExtendedAttribute> {
    let mut names = Vec::with_capacity(64 * 1024);
    match fs::flistxattr(file, rustix::buffer::spare_capacity(&mut names)) {
        Ok(_) => {}
        // The file system has no extended attributes.
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => return Vec::new(),
        Err(error) => {
            tracing::warn!(%error, "cannot list the file's extended attributes; they will not be preserved");
            return Vec::new();
        }
    }
    let read = |name: &[u8]| {
        let name = OsString::from_vec(name.to_vec());
        let mut value = Vec::with_capacity(64 * 1024);
        match fs::fgetxattr(file, &name, rustix::buffer::spare_capacity(&mut value)) {
            Ok(_) => Some((name, value)),
            Err(error) => {
                tracing::warn!(attribute = ?name, %error, "cannot read an extended attribute; it will not be preserved");
                None
            }
        }
    };
    names.split(|byte| *byte == 0).filter(|name| !name.is_empty()).filter_map(read).collect()
}

fn copy_extended_attributes(file: &File, attributes: &[ExtendedAttribute]) -> io::Result<()> {
    // A directory can have a default ACL for new files. If the old file had no ACL, the new one must not have one
    // either.
    if !attributes.iter().any(|(name, _)| name == ACL_ATTRIBUTE) && fs::fgetxattr_query(file, ACL_ATTRIBUTE).is_ok() {
        fs::fremovexattr(file, ACL_ATTRIBUTE)?;
    }
    for (name, value) in
        attributes.iter().filter(|(name, _)| !CONTENT_SIGNATURE_ATTRIBUTES.iter().any(|signature| name == signature))
    {
        match fs::fsetxattr(file, name, value, XattrFlags::empty()) {
            Ok(()) => {}
            // Without its ACL, the file could become readable by other users.
            Err(error) if name == ACL_ATTRIBUTE => return Err(error.into()),
            Err(error) => {
                tracing::warn!(attribute = ?name, %error, "cannot copy an extended attribute to the new file")
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chown_failure_is_ignored_only_when_owner_is_optional() {
        for error in [Errno::PERM, Errno::INVAL, Errno::OPNOTSUPP] {
            let refused = || Err(io::Error::from(error));
            assert!(tolerate_chown_error(FileOwner::IfAllowed(5, 5), refused()).is_ok(), "{error}");
            assert!(tolerate_chown_error(FileOwner::Exactly(5, 5), refused()).is_err(), "{error}");
        }
    }
}
