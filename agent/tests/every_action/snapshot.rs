//! Helpers for comparing system state as text snapshots, and for saving that state.

use std::{fmt::Write as _, fs, os::unix::fs::MetadataExt as _, path::Path};

/// Fails with the first line that differs.
pub fn assert_same(actual: &str, expected: &str, label: &str) {
    if actual == expected {
        return;
    }
    let differs = actual.lines().zip(expected.lines()).find(|(actual, expected)| actual != expected);
    panic!("{label}: first {differs:?}\n--- is\n{actual}\n--- should be\n{expected}");
}

/// Lists every file under a directory, with its name, mode, owner and contents.
pub fn files_below(directory: &Path) -> String {
    let mut found = Vec::new();
    let mut directories = vec![directory.to_owned()];
    while let Some(next) = directories.pop() {
        for entry in fs::read_dir(&next).into_iter().flatten().flatten() {
            if entry.file_type().expect("a kind").is_dir() {
                directories.push(entry.path());
            } else {
                found.push(entry.path());
            }
        }
    }
    found.sort();
    let mut text = String::new();
    for path in found {
        let metadata = path.symlink_metadata().expect("the file exists");
        let name = path.strip_prefix(directory).expect("below it").display().to_string();
        let bytes = fs::read(&path).expect("read");
        let _ = writeln!(text, "{name} {:o} {} {}", metadata.mode(), metadata.uid(), bytes.escape_ascii());
    }
    text
}

pub fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("made");
    for entry in fs::read_dir(from).expect("a directory").flatten() {
        let target = to.join(entry.file_name());
        if entry.file_type().expect("a kind").is_dir() {
            copy_directory(&entry.path(), &target);
        } else if entry.file_type().expect("a kind").is_file() {
            fs::copy(entry.path(), target).expect("copied");
        }
    }
}
