//! Generates the pages in `docs/reference/errors` from the error catalogue, and checks the catalogue's entries.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use baton_cli::output::explanation::wrap_block;
use baton_test_kit::repository;
use btn::catalogue::{ErrorSubject, LIST_MARKER, subjects};

use crate::book::assert_generated;

const CATALOGUE: &str = "shared/errors/catalogue";
const PAGES: &str = "docs/reference/errors";

const INDEX_INTRODUCTION: &str = r#"Every error and warning has a code. To look one up, use the index below, the Help tab of the web
console, or `baton explain`, which needs no cluster and no configuration:

```sh
baton explain BTN-0833
```

The command also accepts `833` and `btn-0833`. With `-o json` it prints an object with the keys
`code`, `title`, `subject`, `cause`, `remedy` and `see`. An unknown code gives exit code 2.

## Format of an error

An error starts with its code. The message then states what failed, with the names and values of
your case, and usually what to do next:

```text
BTN-0110 there is no group shop. List the groups with "baton status".
```

Errors in a group file or runbook start with the file, line and column. With `-o json`, a command
that fails writes `{"error":{"code":…,"message":…,"remedy":…}}` to stderr. In scripts, test the code
instead of the wording. [CLI configuration, output and exit codes](../cli.md) lists the exit codes.

In these pages, "retry the step" means `baton retry RUN`, and "skip the step" means
`baton skip RUN STEP --reason TEXT`. See
[Continue or abort a halted run](../../how-to/halted-run.md).
"#;

fn file_names(directory: &str) -> BTreeSet<String> {
    let entries = fs::read_dir(repository::path(directory)).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// Returns the title of each page in the manual's table of contents, by path.
fn page_titles() -> BTreeMap<String, String> {
    let summary = fs::read_to_string(repository::path("docs/SUMMARY.md")).unwrap();
    let links = summary.lines().filter_map(|line| line.split_once('[')?.1.strip_suffix(')')?.split_once("]("));
    links.map(|(title, path)| (path.to_owned(), title.to_owned())).collect()
}

/// Formats the paragraphs and lists of an entry as Markdown, each after a blank line.
fn format_text(text: &str) -> String {
    let (mut markdown, mut is_in_list) = (String::new(), false);
    for block in text.lines() {
        let is_item = block.starts_with(LIST_MARKER);
        markdown += if is_item && is_in_list { "" } else { "\n" };
        markdown += &(wrap_block(block, 100).join("\n") + "\n");
        is_in_list = is_item;
    }
    markdown
}

fn format_subject(subject: &ErrorSubject, titles: &BTreeMap<String, String>) -> String {
    let mut page = format_text(&subject.introduction);
    for (code, entry) in &subject.errors {
        page += &format!("\n## {code}\n\n**{}**\n", entry.title);
        page += &format_text(&format!("Cause: {}\nRemedy: {}", entry.cause, entry.remedy));
        let link = |path: &String| {
            let title = titles.get(path).unwrap_or_else(|| panic!("{code}: {path} is not in docs/SUMMARY.md"));
            format!("[{title}](../../{path})")
        };
        if !entry.see.is_empty() {
            page += &format!("\nSee {}.\n", entry.see.iter().map(link).collect::<Vec<_>>().join(" and\n"));
        }
    }
    page
}

fn format_index() -> String {
    let mut page = format!("\n{INDEX_INTRODUCTION}\n## Subjects\n\n");
    let mut rows = BTreeMap::new();
    for subject in subjects() {
        page += &format!("- [{}]({}.md)\n", subject.title, subject.name);
        for (code, entry) in &subject.errors {
            let anchor = code.to_string().to_lowercase();
            rows.insert(code, format!("- [{code}]({}.md#{anchor}) {}\n", subject.name, entry.title));
        }
    }
    format!("{page}\n## Index\n\n{}", rows.into_values().collect::<String>())
}

#[test]
fn generated_error_pages_are_up_to_date() {
    assert_generated(&format!("{PAGES}/README.md"), CATALOGUE, "Error codes", &format_index());
    let (titles, mut pages) = (page_titles(), BTreeSet::from(["README.md".to_owned()]));
    for subject in subjects() {
        let (page, source) = (format!("docs/{}", subject.page()), format!("{CATALOGUE}/{}.toml", subject.name));
        assert_generated(&page, &source, &subject.title, &format_subject(subject, &titles));
        pages.insert(format!("{}.md", subject.name));
    }
    assert_eq!(file_names(PAGES), pages, "delete the pages of removed subjects");
}

#[test]
fn every_catalogue_file_is_built_in_and_listed_in_contents() {
    let built_in: BTreeSet<String> = subjects().iter().map(|subject| format!("{}.toml", subject.name)).collect();
    assert_eq!(file_names(CATALOGUE), built_in, "list each file in shared/errors/src/catalogue.rs");
    let titles = page_titles();
    for subject in subjects() {
        assert_eq!(titles.get(&subject.page()), Some(&subject.title), "list {} in docs/SUMMARY.md", subject.page());
    }
}

#[test]
fn every_entry_has_short_title_cause_and_remedy() {
    for (code, entry) in subjects().iter().flat_map(|subject| &subject.errors) {
        assert!((1..=70).contains(&entry.title.len()) && !entry.title.ends_with('.'), "{code}: {}", entry.title);
        for text in [&entry.cause, &entry.remedy] {
            assert!(text.ends_with('.') && !text.starts_with(LIST_MARKER), "{code}: not a sentence: {text}");
            assert!(!text.contains("]("), "{code}: list related pages under \"see\" instead of linking to them");
        }
        for line in [&entry.title, &entry.cause, &entry.remedy].into_iter().flat_map(|text| text.lines()) {
            assert!(line.matches('`').count().is_multiple_of(2), "{code}: unmatched backtick: {line}");
        }
    }
}
