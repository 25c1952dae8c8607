//! Checks that every documented command, flag, parameter and configuration key has a test. The test must set a
//! non-default value and check the documented behavior. `option-coverage.txt` lists these tests. An action's
//! parameter needs no line there if the action's test in `agent/tests/every_action` sets it.
//!
//! This check catches options that are parsed but ignored. It fails for a new option until that option has a test, and
//! for a removed option until its line is deleted from the list.

mod options;
mod page;
mod sources;
mod table;

use std::collections::{BTreeMap, BTreeSet};

use baton_test_kit::repository::read;
use page::UserManualSection;
use sources::TestSourceCache;
use table::OptionTestCoverage;

/// Returns the word that a test must contain in its source code to count as covering `option`. For a flag, the word is
/// the flag itself, such as `--yes`. For a command or configuration key, it is the last part of the name.
fn search_term(option: &str) -> &str {
    let (before, last) = option.rsplit_once(' ').unwrap_or(("", option));
    if last.starts_with("--") {
        return last;
    }
    // For a positional argument such as `[STEP]`, search for the name of its command instead.
    let last = if last.starts_with('[') { before } else { last };
    last.rsplit([' ', '.']).next().unwrap_or(last)
}

/// Whether `text` contains `word` as a whole word.
fn contains_word(text: &str, word: &str) -> bool {
    let is_part = |sign: char| sign.is_alphanumeric() || sign == '_';
    let is_whole_word =
        |(at, _): (usize, &str)| !text[..at].ends_with(is_part) && !text[at + word.len()..].starts_with(is_part);
    text.match_indices(word).any(is_whole_word)
}

/// Whether `option` is a parameter of an action, and the file with the action's row in `every_action` sets it.
fn is_set_in_action_test(option: &str) -> bool {
    let Some((action, parameter)) = option.rsplit_once('.') else { return false };
    let files = std::fs::read_dir(baton_test_kit::repository::path("agent/tests/every_action")).expect("a folder");
    let mut texts = files.filter_map(|file| std::fs::read_to_string(file.expect("an entry").path()).ok());
    baton_model::action::SPECS.iter().any(|spec| spec.name == action)
        && texts.any(|text| text.contains(&format!("({action:?}")) && text.contains(&format!("{parameter:?}")))
}

#[test]
fn every_documented_option_is_listed_in_test_coverage_table() {
    let (options, sections) = (options::all(), table::sections(include_str!("option-coverage.txt")));
    let (mut sources, mut listed) = (TestSourceCache::default(), BTreeSet::new());
    let (mut faults, mut untested, mut counts_by_mock) = (Vec::new(), Vec::new(), BTreeMap::<&str, usize>::new());
    for section in &sections {
        let page = UserManualSection::load(&section.page, &section.heading);
        for row in &section.rows {
            let fault = match &row.coverage {
                _ if !options.contains(&row.option) => Some("is no longer an option: remove it".to_owned()),
                _ if !listed.insert(&row.option) => Some("is listed twice".to_owned()),
                _ if !page.mentions(&row.option) => {
                    Some(format!("is not documented in {}: {}", section.page, section.heading))
                }
                OptionTestCoverage::None(why) => {
                    untested.push(format!("{}: {why}", row.option));
                    None
                }
                OptionTestCoverage::Tests { tests, with } => {
                    *counts_by_mock.entry(&row.stand_in).or_default() += 1;
                    sources.check_coverage(search_term(&row.option), tests, with)
                }
            };
            faults.extend(fault.map(|fault| format!("option-coverage.txt:{}: {} {fault}", row.line, row.option)));
        }
    }
    let missing = options.iter().filter(|option| !listed.contains(option) && !is_set_in_action_test(option));
    faults.extend(missing.map(|option| format!("{option} has no test: list one in option-coverage.txt")));
    for (stand_in, number) in &counts_by_mock {
        match *stand_in {
            "" => println!("{number} are tested against the real system"),
            what => println!("{number} are tested with a mock of {what}"),
        }
    }
    println!("{} have no test:\n{}", untested.len(), untested.join("\n"));
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn option_name_is_matched_in_test_source_only_as_whole_word() {
    let words =
        ["baton plan --to", "baton retry [STEP]", "baton cluster members", "agent.toml log.file", "Step.role.transfer"];
    assert_eq!(words.map(search_term), ["--to", "retry", "members", "file", "transfer"]);
    assert!(contains_word("{ \"to\": 1 }", "to") && contains_word("[\"--to\", \"db2\"]", "--to"));
    assert!(!contains_word("tow onto_to", "to"));
}
