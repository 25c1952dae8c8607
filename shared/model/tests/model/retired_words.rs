//! Rejects retired words in identifiers and in the command line's help. CONTRIBUTING.md has the rules for names.

use std::fs;

use baton_test_kit::repository;
use regex::Regex;

use crate::rust_files;

/// Each retired word, and the term to use instead.
const RETIRED: [(&str, &str); 22] = [
    ("anew", "recovery"),
    ("booker", "scheduler"),
    ("courier", "sender"),
    ("desk", "backend or worker"),
    ("estranged", "quarantined"),
    ("fellow", "peer"),
    ("fellows", "peers"),
    ("leveller", "feature upgrade"),
    ("likeness", "configuration drift"),
    ("misfit", "validation error"),
    ("misfortune", "injected fault"),
    ("patience", "timeout"),
    ("respite", "grace period"),
    ("roster", "membership"),
    ("shelf", "cache"),
    ("somebody", "the name of the thing"),
    ("steward", "membership repair"),
    ("teller", "reporter"),
    ("told", "message or reported"),
    ("whoever", "the name of the thing"),
    ("wish", "request"),
    ("wished", "requested"),
];

/// Names that are spelled this way on disk, on the wire, in JSON or as a log field.
const RELEASED_NAMES: [&str; 4] = ["BeginAnew", "RecordTold", "only_told", "patience = ?"];

/// Describes each use of a retired word in the text. Identifiers are split at underscores and capital letters.
fn find_retired_words(text: &str) -> Vec<String> {
    let text = RELEASED_NAMES.iter().fold(text.to_owned(), |text, name| text.replace(name, ""));
    let mut found = Vec::new();
    for token in text.split(|c: char| !c.is_ascii_alphabetic()).filter(|token| token.len() >= 4) {
        let is_upper_case = token.bytes().all(|byte| byte.is_ascii_uppercase());
        let starts = token.match_indices(|c: char| c.is_ascii_uppercase() && !is_upper_case).map(|(at, _)| at);
        let bounds: Vec<usize> = [0].into_iter().chain(starts).chain([token.len()]).collect();
        for word in bounds.windows(2).map(|pair| &token[pair[0]..pair[1]]) {
            let retired = RETIRED.iter().find(|(retired, _)| retired.eq_ignore_ascii_case(word));
            found.extend(retired.map(|(retired, term)| format!("{token}: replace {retired:?} with {term}")));
        }
    }
    found
}

#[test]
fn identifiers_contain_no_retired_word() {
    let comment_or_literal = Regex::new(concat!(
        r"//[^\n]*",
        r###"|(?s)r##".*?"##|r#".*?"#|(?-u:\b)r"[^"]*""###,
        r#"|"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)'"#
    ))
    .expect("a pattern");
    let mut files = Vec::new();
    for directory in ["agent", "cli", "coordinator", "proto", "shared", "tests"] {
        files.extend(rust_files(&repository::path(directory), &["generated", "node_modules", "target"]));
    }
    assert!(files.len() > 1000, "only {} source files were found", files.len());
    let mut violations = Vec::new();
    for file in files {
        let source = fs::read_to_string(&file).expect("a source file is text");
        let found = find_retired_words(&comment_or_literal.replace_all(&source, " "));
        violations.extend(found.into_iter().map(|violation| format!("{}: {violation}", file.display())));
    }
    violations.dedup();
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// Another test keeps the snapshot equal to the real help of every command.
#[test]
fn help_contains_no_retired_word() {
    let snapshot = repository::path("cli/tests/command/snapshots/command__help__help.snap");
    let violations = find_retired_words(&fs::read_to_string(snapshot).expect("the snapshot of the help"));
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn retired_words_are_found_in_every_naming_style() {
    assert_eq!(find_retired_words("FellowClient TRY_PATIENCE is_estranged").len(), 3);
    assert!(find_retired_words("BeginAnew a_new_leader desktop").is_empty());
}
