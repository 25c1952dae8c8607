//! Seed inputs for fuzzing: this repository's files, and strings extracted from them.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::LazyLock,
};

use baton_test_kit::{products, repository};

/// Returns all files under `directory` whose names end in `suffix`, sorted by path.
///
/// # Panics
///
/// Panics if no file matches, because a fuzz target needs seed inputs to find bugs.
pub fn files(directory: &str, suffix: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    collect(&repository::path(directory), suffix, &mut found);
    found.sort();
    assert!(!found.is_empty(), "no {suffix} files under {directory}");
    found.into_iter().filter_map(|path| Some((path.clone(), fs::read(path).ok()?))).collect()
}

fn collect(directory: &Path, suffix: &str, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            collect(&path, suffix, found);
        } else if path.to_string_lossy().ends_with(suffix) {
            found.push(path);
        }
    }
}

/// Like [`files`], but returns only the contents.
pub fn texts(directory: &str, suffix: &str) -> Vec<Vec<u8>> {
    files(directory, suffix).into_iter().map(|(_, text)| text).collect()
}

/// Returns the plain files that a product's example expands to, the group file first.
pub fn expand_example(example: PathBuf) -> Vec<String> {
    let loaded = baton_cli::files::load_files(&[example]).expect("the example is readable");
    assert_eq!(loaded.diagnostics, []);
    loaded.files.into_iter().map(|(_, text)| text).collect()
}

/// Returns the contents of the plain groups and runbooks of all products.
pub fn shipped_files() -> Vec<Vec<u8>> {
    static FILES: LazyLock<BTreeSet<String>> =
        LazyLock::new(|| products::examples().into_iter().flat_map(|(_, path)| expand_example(path)).collect());
    FILES.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// Returns the contents of all group and runbook YAML files: the shipped ones and the invalid test fixtures.
pub fn yaml_files() -> Vec<Vec<u8>> {
    [shipped_files(), texts("shared/model/tests", ".yaml")].concat()
}

/// Returns seed expressions, extracted from `${…}` templates and from `when` and `expect` conditions.
pub fn expressions() -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    for text in yaml_files() {
        let text = String::from_utf8_lossy(&text).into_owned();
        for part in text.split("${").skip(1) {
            found.extend(part.split('}').next().map(|inside| inside.as_bytes().to_vec()));
        }
        for line in text.lines() {
            let after = ["when:", "expect:"].iter().find_map(|key| line.split_once(key).map(|(_, after)| after.trim()));
            found.extend(after.map(|after| after.trim_matches(['"', '\'']).as_bytes().to_vec()));
        }
    }
    found
}

/// String literals in the Rust sources under `directory` that contain one of `keywords`.
pub fn literals(directory: &str, keywords: &[&str]) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    for text in texts(directory, ".rs") {
        let text = String::from_utf8_lossy(&text).into_owned();
        let inside =
            text.split('"').skip(1).step_by(2).filter(|inside| keywords.iter().any(|word| inside.contains(word)));
        found.extend(inside.map(|inside| inside.replace("\\n", "\n").replace("\\\\", "\\").into_bytes()));
    }
    found
}
