//! Checks that the error catalogue has exactly the error codes used in the sources.

use std::{collections::BTreeSet, fs, path::Path};

use baton_test_kit::repository;
use regex::Regex;

/// Appends the product code under `directory`. Tests are excluded: they write codes as literals, to pin the numbers.
fn append_product_code(directory: &Path, code: &mut String) {
    let entries = fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    for path in entries.map(|entry| entry.expect("an entry").path()) {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if path.is_dir() && !["tests", "target", "errors"].contains(&name) {
            append_product_code(&path, code);
        } else if name.ends_with(".rs") && !["tests.rs", "test_support.rs"].contains(&name) {
            let text = fs::read_to_string(&path).expect("a source file is text");
            let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            code.extend(product.split_inclusive('\n').filter(|line| !line.trim_start().starts_with("//")));
        }
    }
}

fn find_in_product_code(pattern: &str) -> BTreeSet<String> {
    let mut code = String::new();
    ["shared", "coordinator", "agent", "cli"]
        .iter()
        .for_each(|part| append_product_code(&repository::path(part), &mut code));
    Regex::new(pattern).expect("a pattern").find_iter(&code).map(|found| found.as_str().to_owned()).collect()
}

/// The compiler checks the constants, but not a code at the start of a message's template.
#[test]
fn error_codes_in_sources_and_catalogue_match_exactly() {
    let (mut used, mut explained) = (find_in_product_code(r"BTN-\d{4}|btn::[A-Z_]+\b"), BTreeSet::new());
    for (code, entry) in btn::catalogue::subjects().iter().flat_map(|subject| &subject.errors) {
        assert!(explained.insert(code), "{code} is explained twice");
        let is_used = used.remove(&code.to_string()) | used.remove(&format!("btn::{}", entry.name));
        assert!(is_used, "{code} is in the catalogue but unused");
    }
    assert!(used.is_empty(), "not in the catalogue: {used:?}");
}

#[test]
fn product_code_names_error_codes_by_their_constants() {
    assert_eq!(find_in_product_code(r#""BTN-\d{4}""#), BTreeSet::new());
}
