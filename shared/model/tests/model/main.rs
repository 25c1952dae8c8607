//! Tests of the parsers against whole files, and checks of the repository itself.

use std::path::{Path, PathBuf};

use baton_test_kit::{products, repository};

mod arbitrary;
mod borders;
mod decoded;
mod error_codes;
mod files;
mod manifests;
mod notices;
mod pages;
mod retired_words;
mod shipped;
mod standby_names;

/// Returns the Rust files at or under `path`, except in the files and directories with a name in `skipped`.
fn rust_files(path: &Path, skipped: &[&str]) -> Vec<PathBuf> {
    if !path.is_dir() {
        let is_rust = path.is_file() && path.extension().is_some_and(|extension| extension == "rs");
        return Vec::from_iter(is_rust.then(|| path.to_owned()));
    }
    let entries = products::list(path).into_iter().filter(|(name, _)| !skipped.contains(&name.as_str()));
    entries.flat_map(|(_, path)| rust_files(&path, skipped)).collect()
}

/// Returns the code of a source file without its tests and comments.
fn product_code(file: &Path) -> String {
    let text = repository::read(file);
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    product.split_inclusive('\n').filter(|line| !line.trim_start().starts_with("//")).collect()
}
