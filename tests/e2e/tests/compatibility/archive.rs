//! Packs and unpacks the tar archives that hold the state recorded from an earlier Baton release.

use std::{path::Path, process::Command};

/// Packs these directories of `root`, excluding the names in `except`.
pub fn pack(root: &Path, directories: &[&str], except: &[&str], archive: &Path) {
    let mut tar = Command::new("tar");
    tar.args(["--create", "--gzip", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]);
    tar.args(except.iter().map(|name| format!("--exclude={name}")));
    run_checked(tar.arg("--file").arg(archive).arg("--directory").arg(root).args(directories));
}

/// Unpacks the whole archive into `root`. The files are owned by the user who runs the test.
pub fn unpack(archive: &Path, root: &Path) {
    let mut tar = Command::new("tar");
    run_checked(
        tar.args(["--extract", "--no-same-owner", "--same-permissions", "--file"])
            .arg(archive)
            .arg("--directory")
            .arg(root),
    );
}

fn run_checked(command: &mut Command) {
    let output = command.output().expect("run tar");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}
