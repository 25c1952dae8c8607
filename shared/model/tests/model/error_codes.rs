//! Checks that the error catalogue has exactly the error codes used in the sources.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use baton_test_kit::repository;

/// The directories of production code. `tests/` is excluded, because operators never see error codes from tests.
const SOURCES: &[&str] = &["proto/src", "shared", "coordinator", "agent", "cli/src", "cli/console/src"];
const CATALOGUE: &str = "cli/console/errors";

fn sources(directory: &Path, found: &mut Vec<PathBuf>) {
    let entries = fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    for path in entries.map(|entry| entry.expect("an entry").path()) {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if path.is_dir() && name != "tests" && name != "target" {
            sources(&path, found);
        } else if name.ends_with(".rs") && name != "tests.rs" {
            found.push(path);
        }
    }
}

/// Finds all error codes (`BTN-` and four digits) in the text.
fn codes(text: &str) -> impl Iterator<Item = String> + '_ {
    text.match_indices("BTN-").filter_map(|(at, _)| {
        let digits = text.get(at + 4..at + 8)?;
        digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| format!("BTN-{digits}"))
    })
}

fn used_codes() -> BTreeMap<String, PathBuf> {
    let mut files = Vec::new();
    for part in SOURCES {
        sources(&repository::path(part), &mut files);
    }
    assert!(files.len() > 150, "only {} source files were found", files.len());
    let mut used = BTreeMap::new();
    for file in files {
        let text = fs::read_to_string(&file).expect("a source file is text");
        for code in codes(&text) {
            used.entry(code).or_insert_with(|| file.clone());
        }
    }
    used
}

/// Returns the code of each entry in the catalogue. An entry is a TOML table named after its code.
fn documented_codes() -> Vec<String> {
    let mut documented = Vec::new();
    for file in fs::read_dir(repository::path(CATALOGUE)).expect(CATALOGUE) {
        let text = fs::read_to_string(file.expect("an entry").path()).expect("a catalogue file is text");
        documented.extend(text.lines().filter_map(|line| codes(line.strip_prefix("[errors.")?).next()));
    }
    documented
}

#[test]
fn error_codes_in_sources_and_docs_match_exactly() {
    let rows = documented_codes();
    let explained: BTreeSet<&String> = rows.iter().collect();
    let twice: Vec<&String> =
        explained.iter().copied().filter(|code| rows.iter().filter(|row| row == code).count() > 1).collect();
    let used = used_codes();
    let unexplained: Vec<String> = used
        .iter()
        .filter(|(code, _)| !explained.contains(code))
        .map(|(code, file)| format!("{code} ({})", file.display()))
        .collect();
    let unused: Vec<&String> = explained.iter().copied().filter(|code| !used.contains_key(*code)).collect();
    assert!(unexplained.is_empty(), "not in {CATALOGUE}: {}", unexplained.join(", "));
    assert!(unused.is_empty(), "documented in {CATALOGUE} but unused: {unused:?}");
    assert!(twice.is_empty(), "explained twice: {twice:?}");
}

#[test]
fn production_code_never_compares_error_code_string_literals() {
    let mut files = Vec::new();
    SOURCES.iter().for_each(|part| sources(&repository::path(part), &mut files));
    let comparison =
        regex::Regex::new(r#"[=!]= "BTN-| \| "BTN-|"BTN-\d+" (\||=>)|starts_with\("BTN-\d"#).expect("a pattern");
    let mut violations = Vec::new();
    for file in files.iter().filter(|file| !file.ends_with("tests.rs") && !file.iter().any(|part| part == "tests")) {
        let text = fs::read_to_string(file).expect("a source file is text");
        let product = text.split("mod tests {").next().unwrap_or_default();
        let lines = product.lines().filter(|line| comparison.is_match(line));
        violations.extend(lines.map(|line| format!("{}: {}", file.display(), line.trim())));
    }
    assert!(violations.is_empty(), "name these codes in error_code.rs:\n{}", violations.join("\n"));
}
