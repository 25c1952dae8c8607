//! Finds files of the repository that the tests were built from.

use std::{
    fs,
    path::{Path, PathBuf},
};

pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).expect("this crate is in tests/support/kit")
}

/// Returns the absolute form of a path that is relative to the root.
pub fn path(relative: impl AsRef<Path>) -> PathBuf {
    root().join(relative)
}

/// Returns the text of a file. Panics if it cannot be read.
#[track_caller]
pub fn read(relative: impl AsRef<Path>) -> String {
    let path = path(relative);
    match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) => panic!("cannot read {}: {error}", path.display()),
    }
}
