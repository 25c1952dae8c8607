//! Finds the sources of the built-in products, and provides the plain files that releases ship for them.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::repository;

#[path = "../../../../cli/build/product_files.rs"]
mod product_files;

pub use product_files::product_files;

/// Returns the directory `deploy/products/NAME/VERSION` of each version of each product, with its `NAME@VERSION`.
pub fn versions() -> Vec<(String, PathBuf)> {
    let directories = |parent: &Path| list(parent).into_iter().filter(|(_, path)| path.is_dir());
    let products = directories(&repository::path("deploy/products"));
    products
        .flat_map(|(name, product)| {
            directories(&product).map(move |(version, path)| (format!("{name}@{version}"), path))
        })
        .collect()
}

/// Returns the path of each example group file, with its product's `NAME@VERSION`.
pub fn examples() -> Vec<(String, PathBuf)> {
    let examples = versions().into_iter().flat_map(|(id, directory)| {
        let files = list(&directory).into_iter().filter(|(name, _)| name.starts_with("example"));
        files.map(move |(_, path)| (id.clone(), path))
    });
    examples.collect()
}

/// Returns the name and path of each entry of a directory, sorted by name.
pub fn list(directory: &Path) -> Vec<(String, PathBuf)> {
    let entries = fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    let entries = entries.map(|entry| entry.expect("a directory entry"));
    let mut entries: Vec<_> = entries.map(|entry| (entry.file_name().display().to_string(), entry.path())).collect();
    entries.sort();
    entries
}

/// Generates `runbooks/NAME` and `samples/mariadb` in the directory `to`, as the packages do.
pub fn generate_plain_files(baton: &Path, to: &Path) {
    run(Command::new(repository::path("deploy/package/plain-files")).arg(baton).arg(to));
}

/// Unpacks a directory of a release's record, such as `deploy/runbooks/postgresql`, into the existing directory `to`.
pub fn unpack_released(release: &str, directory: &str, to: &Path) {
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--no-same-owner", &format!("--strip-components={}", directory.split('/').count())]);
    tar.arg("--file").arg(repository::path(format!("tests/e2e/releases/{release}/record.tar.gz")));
    run(tar.arg("--directory").arg(to).arg(directory));
}

fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}
