//! Checks that the error catalogue has exactly the error codes used in the sources.

use std::collections::BTreeSet;

use baton_test_kit::repository;
use regex::Regex;

use crate::{product_code, rust_files};

/// Tests are excluded: they write codes as literals, to pin the numbers.
fn find_in_product_code(pattern: &str) -> BTreeSet<String> {
    let skipped = ["tests", "target", "errors", "tests.rs", "test_support.rs"];
    let files = ["shared", "coordinator", "agent", "cli"].map(|part| rust_files(&repository::path(part), &skipped));
    let code: String = files.iter().flatten().map(|file| product_code(file)).collect();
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
