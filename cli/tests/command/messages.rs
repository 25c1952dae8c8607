//! Checks that every `baton …` command suggested in a message or in the manual parses.

use std::{fs, path::PathBuf, process::Command};

use baton_cli::arguments::BatonCliArgs;
use baton_test_kit::repository;
use clap::Parser as _;
use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag, TagEnd};
use serde_json::Value;

use crate::baton::run;

/// The directories that contain user-facing messages.
const SOURCES: [&str; 6] = ["shared", "coordinator", "agent", "cli/src", "cli/console/src", "deploy"];
/// Strings that start with `baton` but are not complete command lines, so the test does not parse them. They are
/// command names used in a sentence, prefixes that code matches on, or fixed prefixes of cryptographically signed data.
const MENTIONED: [&str; 21] = [
    "baton ca invite",
    "baton check",
    "baton policy",
    "baton init",
    "baton cluster force-quorum",
    "baton expand",
    "baton cluster replace",
    "baton apply",
    "baton retry",
    "baton run",
    "baton switchover",
    "baton output",
    "baton approve",
    "baton cluster backup",
    "baton web --url",
    "baton show ",
    "baton plan ",
    "baton adopt ",
    "baton certificate request\\0",
    "baton authority follows\\0",
    "baton authority ends\\0",
];

/// Reads all files under `of` whose names end with `ending`.
fn read_files(of: &str, ending: &str) -> Vec<(PathBuf, String)> {
    fn walk(path: PathBuf, ending: &str, found: &mut Vec<(PathBuf, String)>) {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default().to_owned();
        if path.is_dir() {
            if name != "tests" && name != "target" {
                let entries = fs::read_dir(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
                entries.for_each(|entry| walk(entry.expect("the directory entry is readable").path(), ending, found));
            }
        } else if name.ends_with(ending) && name != "tests.rs" {
            let text = fs::read_to_string(&path).expect("the file is valid UTF-8");
            found.push((path, text));
        }
    }
    let mut found = Vec::new();
    walk(repository::path(of), ending, &mut found);
    found
}

/// Extracts every quoted string that starts with the binary name and a subcommand.
fn extract_commands(text: &str) -> Vec<String> {
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let mut whole = String::new();
    for line in product.lines() {
        let line = line.trim_start();
        if ["//!", "// ", "# "].iter().any(|remark| line.starts_with(remark)) {
            continue;
        }
        // Join string literals that continue on the next line.
        match line.strip_suffix('\\') {
            Some(begun) => whole.push_str(begun),
            None => whole.extend([line, "\n"]),
        }
    }
    // Both plain and escaped quotes delimit a command.
    let quoted = whole.lines().flat_map(|line| line.split(['"', '(', ')'])).map(|part| part.trim_end_matches('\\'));
    let commands = quoted.filter(|part| {
        part.strip_prefix("baton ").is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_lowercase()))
    });
    commands.map(str::to_owned).collect()
}

/// Replaces each `{placeholder}` in a suggested command with a sample value. The value depends on the placeholder's
/// name, because a group name, for example, would not parse as a run ID.
fn fill_placeholders(command: &str) -> String {
    let mut typed = String::new();
    let mut rest = command;
    while let Some((before, after)) = rest.split_once('{') {
        let (placeholder, after) = after.split_once('}').expect("the placeholder has a closing brace");
        typed.push_str(before.trim_end_matches('$'));
        typed.push_str(match placeholder {
            "group" | "name" | "group.name" => "pom",
            "verb" => "agent db1",
            "role" => "operator",
            "" if before.ends_with("--role ") => "operator",
            _ => "pom-17",
        });
        rest = after;
    }
    typed + rest
}

/// Splits a line like a shell, stopping at a comment, redirect or pipe.
fn shell_split(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut quoted = false;
    for letter in line.chars() {
        match letter {
            '"' => quoted = !quoted,
            blank if blank.is_whitespace() && !quoted => words.push(String::new()),
            other => words.last_mut().expect("the word list is never empty").push(other),
        }
    }
    let mut typed = Vec::new();
    for word in words.iter().filter(|word| !word.is_empty() && !word.starts_with('[')) {
        if word.starts_with(['#', '>', '|']) {
            break;
        }
        let own = word.trim_end_matches(';');
        typed.push(match own {
            _ if typed.last().is_some_and(|flag| flag == "--unreachable-agents") => "2".to_owned(),
            "GROUP" => "pom".to_owned(),
            "RUN" => "pom-17".to_owned(),
            "ROLE" => "operator".to_owned(),
            "NAME" | "HOST" | "MEMBER" => "db1".to_owned(),
            _ => own.to_owned(),
        });
        if own != word {
            break;
        }
    }
    typed
}

/// Returns the parse error, or `None` if the line is valid or requests help.
fn parse_error(line: &str) -> Option<String> {
    let error = BatonCliArgs::try_parse_from(shell_split(line)).err()?;
    (error.exit_code() != 0).then(|| error.to_string())
}

#[test]
fn every_command_suggested_in_messages_parses() {
    let files = SOURCES.iter().flat_map(|source| [read_files(source, ".rs"), read_files(source, ".yaml")].concat());
    let mut found = 0;
    let mut faults = Vec::new();
    for (path, text) in files {
        for command in extract_commands(&text).into_iter().filter(|command| !MENTIONED.contains(&command.as_str())) {
            found += 1;
            faults.extend(
                parse_error(&fill_placeholders(&command)).map(|why| format!("{}: {command}\n{why}", path.display())),
            );
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(found > 50, "only {found} commands were found");
}

/// Returns the content of a page's code blocks that show commands.
fn shell_code(page: &str) -> String {
    let (mut code, mut is_shell) = (String::new(), false);
    for event in Parser::new(page) {
        match event {
            Event::Start(Tag::CodeBlock(CodeBlockKind::Indented)) => is_shell = true,
            Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(name))) => is_shell = matches!(&*name, "sh" | "console"),
            Event::End(TagEnd::CodeBlock) => is_shell = false,
            Event::Text(text) if is_shell => code.push_str(&text),
            _ => {}
        }
    }
    code
}

#[track_caller]
fn assert_commands_parse(pages: Vec<(PathBuf, String)>) {
    let mut found = 0;
    let mut faults = Vec::new();
    for (path, text) in pages {
        let code = shell_code(&text).replace("\\\n", " ");
        for line in code.lines().map(|line| line.trim_start_matches("$ ")).filter(|line| line.starts_with("baton ")) {
            found += 1;
            faults.extend(parse_error(line).map(|why| format!("{}: {line}\n{why}", path.display())));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(found > 50, "only {found} commands were found");
}

#[test]
fn every_command_shown_in_manual_parses() {
    assert_commands_parse(["docs", "README.md", "deploy"].iter().flat_map(|page| read_files(page, ".md")).collect());
}

/// Unpacks the last release's manual, with the sample files that it refers to.
fn released_manual() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let archive = repository::path("tests/e2e/releases/99d06aab/manual.tar.gz");
    assert!(Command::new("tar").arg("-xf").arg(archive).current_dir(&directory).status().unwrap().success());
    directory
}

#[test]
fn every_command_shown_in_released_manual_parses() {
    assert_commands_parse(read_files(released_manual().path().to_str().unwrap(), ".md"));
}

#[test]
fn group_files_of_released_manual_are_valid_or_have_an_upgrade_step() {
    let (manual, changelog) = (released_manual(), repository::read("CHANGELOG.md"));
    let root = manual.path().to_str().unwrap();
    for (path, page) in read_files(root, ".md") {
        let blocks = page.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next());
        // The others name runbook files that the page does not show.
        for (index, text) in blocks.filter(|text| text.contains("\nuse:")).enumerate() {
            fs::write(path.with_extension(format!("{index}.yaml")), text).unwrap();
        }
    }
    let mut groups = read_files(root, ".yaml");
    groups.retain(|(_, text)| text.contains("\nmembers:") && text.contains("\nhosts:"));
    assert!(groups.len() > 20, "only {} files", groups.len());

    for (path, _) in groups {
        let output = run(manual.path(), &["check", path.to_str().unwrap(), "-o", "json"]);
        let document: Value = serde_json::from_str(&output.stdout).unwrap();
        for error in document["diagnostics"].as_array().unwrap() {
            assert!(changelog.contains(error["code"].as_str().unwrap()), "{}: {error}", path.display());
        }
    }
}

#[test]
fn invalid_baton_command_in_message_is_detected() {
    let source =
        "// \"baton nothing\"\nFault::new(\"a\", \"See \\\"baton show GROUP\\\", \\\n    or (baton show {run}).\")\n";
    assert_eq!(extract_commands(source), ["baton show GROUP", "baton show {run}"]);
    assert!(
        parse_error(&fill_placeholders("baton show GROUP")).is_some()
            && parse_error(&fill_placeholders("baton show {group}")).is_some()
    );
    assert_eq!(parse_error(&fill_placeholders("baton show {run}")), None);
    assert_eq!(
        shell_split("baton run pom x --override window=\"a b\" [STEP] # why"),
        ["baton", "run", "pom", "x", "--override", "window=a b"]
    );
}
