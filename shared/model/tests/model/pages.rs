//! Checks the manual against the code: its examples are valid, and every action and parameter is described.

use baton_model::lint;
use baton_test_kit::repository;

use crate::rust_files;

mod actions;

fn page(name: &str) -> String {
    repository::read(format!("docs/{name}"))
}

/// Returns the contents of the YAML code blocks of a page.
fn examples(page: &str) -> Vec<&str> {
    page.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next()).collect()
}

#[test]
fn runbook_docs_examples_are_valid() {
    // Each page opens with a complete file. Its other examples are excerpts.
    let files = [("group.yaml", "reference/group-file.md"), ("switchover.yaml", "reference/runbook.md")]
        .map(|(file, name)| (file.to_owned(), examples(&page(name))[0].to_owned()));
    let faults: String = lint::check_files(&files).iter().map(|fault| format!("{fault}\n")).collect();
    assert_eq!(faults, "");
}

/// PowerShell 5.1 decodes redirected output in the console's code page, which corrupts a report.
#[test]
fn report_recipe_does_not_redirect_output() {
    let page = page("how-to/drills.md");
    let recipes: Vec<&str> = page.lines().filter(|line| line.starts_with("baton report ")).collect();
    assert!(!recipes.is_empty() && recipes.iter().all(|line| !line.contains('>')), "{recipes:?}");
}

#[test]
fn access_file_example_is_valid() {
    let page = page("how-to/access.md");
    let files: Vec<(String, String)> =
        examples(&page).into_iter().map(|text| ("access.yaml".to_owned(), text.to_owned())).collect();
    assert_eq!(files.len(), 1, "examples");
    let faults: String = lint::check_files(&files).iter().map(|fault| format!("{fault}\n")).collect();
    assert_eq!(faults, "");
}

#[test]
fn testing_guide_references_only_existing_tests() {
    let page = repository::read("tests/README.md");
    // Treat a snake_case identifier of at least four words as a test name.
    let is_test_name = |name: &&str| {
        name.matches('_').count() > 2 && name.chars().all(|c| c.is_ascii_lowercase() || c == '_' || c.is_ascii_digit())
    };
    let named: Vec<&str> = page.split('`').skip(1).step_by(2).filter(is_test_name).collect();
    assert!(named.len() > 20, "{named:?}");
    let files = ["shared", "coordinator", "agent", "cli", "tests"].map(|part| rust_files(&repository::path(part), &[]));
    let sources: String = files.iter().flatten().map(repository::read).collect();
    let exists = |name: &str| ["(", "<"].iter().any(|next| sources.contains(&format!("fn {name}{next}")));
    let missing: Vec<&&str> = named.iter().filter(|name| !exists(name)).collect();
    assert!(missing.is_empty(), "tests/README.md names tests that do not exist: {missing:?}");
}
