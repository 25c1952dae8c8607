//! File operations for which a missing file is not an error.

use std::{fs, io, path::Path};

/// Converts "not found" to `None`.
pub fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

pub fn remove_if_found(file: &Path) -> io::Result<()> {
    if_found(fs::remove_file(file)).map(drop)
}
