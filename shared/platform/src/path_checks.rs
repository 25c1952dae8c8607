//! Checks the files and directories named in a configuration before they are needed.
//!
//! Without this check, a non-executable program or an exposed secret would be noticed only when it is first used. Most
//! problems are only warnings, because everything else still works. Only an unwritable data directory prevents startup.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
    time::Duration,
};

use crate::{
    atomic_file,
    private_files::{self, FileAccess, UserId},
    secrets::store,
};

/// The timeout for checking one path, because access to a hung network share may never return.
const FILE_SYSTEM_TIMEOUT: Duration = Duration::from_secs(2);
const NOT_RESPONDING: &str = "its file system is not responding";
/// The number of bytes written to test a data directory. An agent or coordinator writes about this much when it starts
/// with an empty data directory.
const WRITE_TEST_BYTES: u64 = 1 << 20;

/// How a configured path is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfiguredPathPurpose {
    /// A file that is read.
    Text,
    /// An executable. A bare name is resolved when it is run and is not checked here.
    Program,
    Directory,
    /// A directory with one file per secret.
    Secrets,
}

/// A file or directory named in a configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfiguredPath {
    /// The position in the configuration, as `FILE:LINE:COLUMN`.
    pub location: String,
    pub path: PathBuf,
    pub purpose: ConfiguredPathPurpose,
}

/// A data directory that the program cannot write to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnwritableDirectory {
    pub reason: String,
    /// True if the program is certain to fail at startup: the directory exists, but the data file is missing and cannot
    /// be created.
    ///
    /// Otherwise startup may still succeed. An existing data file may be writable even if the directory is not. If the
    /// directory is missing, the service manager may create it.
    pub prevents_start: bool,
}

/// Tests whether `user` can write to a data directory and whether it has free space. Leaves nothing behind and does not
/// create the directory. `file` is the data file that the program needs there.
pub fn check_data_directory(directory: &Path, file: &str, user: UserId) -> Option<UnwritableDirectory> {
    let (path, own) = (directory.to_owned(), directory.join(file));
    let tried = run_with_timeout(move || {
        let reason = test_write(&path, user).err()?;
        Some(UnwritableDirectory { reason, prevents_start: path.exists() && !own.exists() })
    });
    tried.unwrap_or_else(|| Some(UnwritableDirectory { reason: NOT_RESPONDING.to_owned(), prevents_start: false }))
}

/// Tests writing to the directory, or to its nearest existing ancestor.
fn test_write(directory: &Path, user: UserId) -> Result<(), String> {
    let is_missing = |location: &Path| {
        let found = location.symlink_metadata();
        found.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    };
    let mut ancestors =
        directory.ancestors().map(|location| if location == Path::new("") { Path::new(".") } else { location });
    let location = ancestors.find(|location| !is_missing(location)).ok_or("no part of its path exists")?;
    let describe =
        |reason: String| if location == directory { reason } else { format!("{}: {reason}", location.display()) };
    let failed = |error: io::Error| describe(error.to_string());
    let found = location.metadata().map_err(failed)?;
    if !found.is_dir() {
        return Err(describe("it is not a directory".to_owned()));
    }
    if user != private_files::this_user() {
        let refusal = [FileAccess::Write, FileAccess::Execute]
            .into_iter()
            .find_map(|right| private_files::refusal(&found, user, right));
        return refusal.map_or(Ok(()), |reason| Err(describe(reason)));
    }
    let (mut file, temp_path) = atomic_file::create_temp_file(&location.join("trial")).map_err(failed)?;
    let written = io::copy(&mut io::repeat(0).take(WRITE_TEST_BYTES), &mut file);
    // Windows cannot delete an open file.
    drop(file);
    let removed = fs::remove_file(&temp_path);
    written.and(removed).map_err(failed)
}

/// Returns a warning for each path that `user` cannot use.
pub fn path_warnings(named: Vec<ConfiguredPath>, user: UserId) -> Vec<String> {
    named.into_iter().flat_map(|named| warnings_for_path(named, user)).collect()
}

fn warnings_for_path(named: ConfiguredPath, user: UserId) -> Vec<String> {
    let warning = |reason: &str| {
        let (location, path) = (&named.location, named.path.display());
        format!(
            "BTN-0226 {location}: {path} cannot be used: {reason}. Fix it on this host, or correct the configuration file."
        )
    };
    let (path, purpose) = (named.path.clone(), named.purpose);
    match run_with_timeout(move || check_path(&path, purpose, user)) {
        Some(Ok(secrets)) => secrets,
        Some(Err(reason)) => vec![warning(&reason)],
        None => vec![warning(NOT_RESPONDING)],
    }
}

/// Runs a file system check in a thread. Returns `None` on timeout.
fn run_with_timeout<T: Send + 'static>(check: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (sender, found) = mpsc::channel();
    thread::spawn(move || sender.send(check()));
    found.recv_timeout(FILE_SYSTEM_TIMEOUT).ok()
}

/// Returns warnings for individual secret files, or an error if the path itself is unusable.
fn check_path(path: &Path, purpose: ConfiguredPathPurpose, user: UserId) -> Result<Vec<String>, String> {
    let describe = |error: io::Error| error.to_string();
    if purpose == ConfiguredPathPurpose::Program && path.parent() == Some(Path::new("")) {
        return Ok(Vec::new());
    }
    let found = path.metadata().map_err(describe)?;
    let (is_expected_kind, kind, right) = match purpose {
        ConfiguredPathPurpose::Text => (found.is_file(), "file", FileAccess::Read),
        ConfiguredPathPurpose::Program => (found.is_file(), "file", FileAccess::Execute),
        ConfiguredPathPurpose::Directory | ConfiguredPathPurpose::Secrets => {
            (found.is_dir(), "directory", FileAccess::Execute)
        }
    };
    if !is_expected_kind {
        return Err(format!("it is not a {kind}"));
    }
    if let Some(reason) = private_files::refusal(&found, user, right) {
        return Err(reason);
    }
    match purpose {
        ConfiguredPathPurpose::Text => File::open(path).map(|_| Vec::new()).map_err(describe),
        ConfiguredPathPurpose::Program | ConfiguredPathPurpose::Directory => Ok(Vec::new()),
        ConfiguredPathPurpose::Secrets => {
            let entries = fs::read_dir(path).map_err(describe)?.flatten();
            let files = entries.filter(|entry| !entry.file_type().is_ok_and(|kind| kind.is_dir()));
            let mut names: Vec<String> = files.filter_map(|entry| entry.file_name().into_string().ok()).collect();
            names.sort();
            Ok(names.iter().filter_map(|name| store::check_secret_file(path, name, user)).collect())
        }
    }
}
