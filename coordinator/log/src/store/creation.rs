//! Creates the log file atomically. The file is written under a temporary name, and hard-linked to its final name when
//! it is complete.
//!
//! redb writes its magic number last, and refuses a file without it. If the file were created under its final name, a
//! power cut could leave it incomplete. It would then look like a corrupt log at every later start.

use std::path::{Path, PathBuf};
use std::{fs, io};

use redb::{Builder, DatabaseError};

/// Creates the file atomically if it does not exist.
pub(super) fn create(builder: &Builder, path: &Path) -> Result<(), DatabaseError> {
    let temporary = temporary_path(path);
    // Remove any temporary file that was left by an interrupted attempt to create the log.
    ignore_not_found(fs::remove_file(&temporary))?;
    if path.exists() {
        return Ok(());
    }
    drop(builder.create(&temporary)?);
    // Use a hard link, which fails if the log exists. A rename could replace a log that another process has just
    // created.
    match fs::hard_link(&temporary, path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        linked => linked?,
    }
    ignore_not_found(fs::remove_file(&temporary))?;
    Ok(())
}

/// The temporary path used while the file is being created.
pub(crate) fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".creating");
    name.into()
}

/// Treats a `NotFound` error from removing a file as success.
fn ignore_not_found(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
