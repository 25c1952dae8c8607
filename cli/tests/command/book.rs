//! Checks the manual as a whole: its table of contents, its links and its length.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use baton_model::lint::normalize_path;
use baton_test_kit::repository;
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use regex::Regex;

const GENERATED_MARKER: &str = "<!-- Generated from ";
const CONTENTS: &str = "docs/SUMMARY.md";
/// Build output, installed packages, records of earlier releases, and text that those releases stored.
const SKIPPED: [&str; 6] = [
    "target",
    "tests/e2e/browser/node_modules",
    ".git",
    "tests/e2e/releases",
    "coordinator/engine/tests/golden",
    "tests/bench/src/postgresql",
];

/// Returns the repository's text files by their path from its root.
fn text_files() -> BTreeMap<String, String> {
    let (mut files, mut directories) = (BTreeMap::new(), vec![String::new()]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(repository::path(&directory)).unwrap().map(Result::unwrap) {
            let path = format!("{directory}{}", entry.file_name().to_string_lossy());
            if SKIPPED.contains(&path.as_str()) {
                continue;
            }
            if entry.path().is_dir() {
                directories.push(path + "/");
            } else if let Ok(text) = String::from_utf8(fs::read(entry.path()).unwrap()) {
                files.insert(path, text);
            }
        }
    }
    files
}

fn markdown_files() -> BTreeMap<String, String> {
    text_files().into_iter().filter(|(path, _)| path.ends_with(".md")).collect()
}

/// Returns the target of each local link and image as a path from the repository's root, with its anchor.
fn local_links(page: &str, text: &str) -> Vec<(String, String)> {
    let directory = page.rsplit_once('/').map_or(".", |(directory, _)| directory);
    let targets = Parser::new_ext(text, Options::ENABLE_TABLES).filter_map(|event| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => Some(dest_url),
        _ => None,
    });
    let resolve = |target: &str| {
        let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
        let path = if path.is_empty() { page.to_owned() } else { normalize_path(&format!("{directory}/{path}")) };
        (path, anchor.to_owned())
    };
    targets.filter(|target| !target.contains("://")).map(|target| resolve(&target)).collect()
}

/// Returns the anchors that mdBook and GitHub give to the headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let (mut anchors, mut heading) = (BTreeSet::new(), String::new());
    for event in Parser::new(text) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(text) | Event::Code(text) => heading.push_str(&text),
            Event::End(TagEnd::Heading(_)) => {
                let anchor = heading.to_lowercase().replace(' ', "-");
                anchors.insert(anchor.replace(|sign: char| !sign.is_alphanumeric() && !"-_".contains(sign), ""));
            }
            _ => {}
        }
    }
    anchors
}

#[test]
fn every_markdown_link_leads_to_an_existing_file_and_heading() {
    let pages = markdown_files();
    let headings: BTreeMap<_, _> = pages.iter().map(|(path, text)| (path, anchors(text))).collect();
    let (mut broken, mut checked) = (Vec::new(), 0);
    for (page, text) in &pages {
        for (path, anchor) in local_links(page, text) {
            checked += 1;
            let has_anchor = anchor.is_empty() || headings.get(&path).is_some_and(|all| all.contains(&anchor));
            // The book and the packages contain only `docs`.
            let leaves_book = page.starts_with("docs/") && !path.starts_with("docs/");
            if !repository::path(&path).exists() || !has_anchor || leaves_book {
                broken.push(format!("{page}: {path}#{anchor}"));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
    assert!(checked > 100, "only {checked} links were found");
}

#[test]
fn every_page_named_in_messages_and_comments_exists() {
    let name = Regex::new(r"\bdocs/[a-zA-Z0-9/-]+\.md").unwrap();
    let mut missing = BTreeSet::new();
    for (path, text) in text_files() {
        let pages = name.find_iter(&text).map(|page| page.as_str()).filter(|page| !repository::path(page).exists());
        missing.extend(pages.map(|page| format!("{path}: {page}")));
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn table_of_contents_lists_every_page() {
    let pages = markdown_files();
    let listed: BTreeSet<String> = local_links(CONTENTS, &pages[CONTENTS]).into_iter().map(|(path, _)| path).collect();
    let present = pages.into_keys().filter(|path| path.starts_with("docs/") && path != CONTENTS).collect();
    assert_eq!(listed, present);
}

/// Asserts that a generated page is current. With `BATON_REGENERATE=1`, writes it instead.
pub fn assert_generated(page: &str, source: &str, title: &str, body: &str) {
    let expected = format!(
        "{GENERATED_MARKER}{source}. Do not edit: run the tests with BATON_REGENERATE=1. -->\n\n\
         # {title}\n\nThis page is generated from `{source}`.\n{body}"
    );
    if std::env::var_os("BATON_REGENERATE").is_some() {
        fs::write(repository::path(page), &expected).unwrap();
    }
    let actual = fs::read_to_string(repository::path(page)).unwrap_or_else(|error| panic!("{page}: {error}"));
    assert!(actual == expected, "{page} is out of date: run this test with BATON_REGENERATE=1");
}
