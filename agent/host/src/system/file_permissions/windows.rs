//! Detects whether other users can modify the agent's policy or configuration. The configuration names a program that
//! runs with the agent's privileges.
//!
//! This only warns, so that existing hosts keep working.

use std::{
    fmt,
    fs::Metadata,
    path::{Path, PathBuf},
};

use baton_platform::private_files;

use super::real_path::{allow_any_path, real_path};

/// Returns a warning if a user other than SYSTEM, an administrator or the agent's user can modify the file or a
/// directory above it.
pub fn find_insecure_path(file: &Path) -> Option<InsecureFileWarning> {
    let real = real_path(file, &allow_any_path).ok()?;
    let find = |path: &Path| Some((path.to_owned(), private_files::writer(path, path != real).ok()??));
    let (path, sid) = real.ancestors().find_map(find)?;
    Some(InsecureFileWarning { file: file.to_owned(), path, sid })
}

/// A warning that untrusted users can modify a trusted file.
#[derive(Debug)]
pub struct InsecureFileWarning {
    file: PathBuf,
    path: PathBuf,
    sid: String,
}

impl fmt::Display for InsecureFileWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (file, path, sid) = (self.file.display(), self.path.display(), &self.sid);
        write!(f, "BTN-0411 other users can modify {file} and thereby control this agent: {sid} can write {path}. ")?;
        write!(f, "Run \"icacls {path} /remove *{sid}\" on this host.")
    }
}

/// Returns why other users might be able to modify a file. On Windows, file metadata does not show permissions, so
/// every file is reported as possibly writable.
pub fn untrusted_write_access(_: &Metadata, _: bool, _: Option<u32>) -> Option<String> {
    Some("may be writable by other users (this cannot be checked on Windows)".to_owned())
}
