//! Maps client-supplied paths to local paths.
//!
//! The simulator runs on Linux. Clients running under Wine send `Z:\srv\a.trn` for `/srv/a.trn`, because Wine maps
//! drive Z: to the root directory.

use std::path::PathBuf;

/// Converts a client path to a local path.
pub fn local_path(path: &str) -> PathBuf {
    match path.strip_prefix("Z:") {
        Some(rest) => rest.replace('\\', "/").into(),
        None => path.into(),
    }
}

/// Joins a directory and a file name, using the directory's path separator.
pub fn join_path(directory: &str, name: &str) -> String {
    let separator = if directory.contains('\\') { '\\' } else { '/' };
    format!("{}{separator}{name}", directory.trim_end_matches(separator))
}
