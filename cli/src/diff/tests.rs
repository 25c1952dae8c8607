//! Tests the comparison of group files and runbooks, through the text that a dry run prints.

use baton_status::view::StoredFileView;
use jiff::tz::TimeZone;

use super::*;
use crate::output::{diff::render, style::OutputStyle};

const GROUP: &str = "group: shop\nvars: { port: 5432 }\nrunbooks: { move: move.yaml }\n";
const STOP: &str = "  - { name: Stop, on: old.db, service.stop: { name: db } }\n";
const TRANSFER: &str = "  - role.transfer: {}\n";
const START: &str = "  - { name: Start, on: new.db, service.start: { name: db } }\n";

fn runbook(steps: &[&str]) -> String {
    format!("runbook: move\nsteps:\n{}", steps.concat())
}

/// Compares two pairs of a group file and a runbook, and returns the printed lines below the heading.
fn diff(old: (&str, &str), new: (&str, &str)) -> Vec<String> {
    let file = |text: &str| StoredFileView { path: "file.yaml".to_owned(), text: text.to_owned() };
    let runbooks = [("move".parse().unwrap(), file(old.1))].into();
    let stored = GroupFilesView { group: "shop".parse().unwrap(), revision: 1, group_file: file(old.0), runbooks };
    let new = NewGroupFiles { group_file: new.0, runbooks: [("move".to_owned(), new.1)].into(), products: &[] };
    let style = OutputStyle { width: OutputStyle::UNLIMITED_WIDTH, color: false, unicode: false, zone: TimeZone::UTC };
    let text = render(&compare(&stored, &new).unwrap(), &style);
    text.lines().map(str::trim).filter(|line| !line.is_empty()).skip(1).map(str::to_owned).collect()
}

fn diff_steps(old: &[&str], new: &[&str]) -> Vec<String> {
    diff((GROUP, &runbook(old)), (GROUP, &runbook(new))).split_off(1)
}

#[test]
fn comments_layout_paths_and_defaults_are_not_differences() {
    let group = "# ours\r\ngroup: 'shop'\r\nrunbooks:\r\n  move: books/move.yaml\r\nvars:\r\n  port: 5432\r\n";
    let moved = "runbook: move\ndefaults: { service.stop: { name: db } }\nsteps:\n  # first\n  - on: old.db\n    \
                 service.stop: {}\n    name: \"Stop\"\n";
    assert_eq!(diff((GROUP, &runbook(&[STOP])), (group, moved)), ["Only comments, layout or file paths differ."]);
}

#[test]
fn optional_braces_and_default_kind_are_not_differences() {
    let book = |when: &str| runbook(&[&STOP.replace("name: Stop,", &format!("name: Stop, when: {when:?},")), TRANSFER]);
    let explicit = book("${vars.port > 0}").replace("steps:", "kind: planned\nsteps:");
    let lines = diff((GROUP, &book("vars.port > 0")), (GROUP, &explicit));
    assert_eq!(lines, ["Only comments, layout or file paths differ."]);
}

#[test]
fn change_in_list_of_undo_actions_names_the_item() {
    let undo = "undo: [{ service.start: { name: db } }, { service.start: { name: app } }], on:";
    let old = STOP.replace("on:", undo);
    let expected = ["~ step 1: Stop", "undo.2.service.start.name: app -> web"];
    assert_eq!(diff_steps(&[&old], &[&old.replace("app", "web")]), expected);
}

#[test]
fn inserted_step_does_not_make_later_steps_differ() {
    let expected = ["+ step 1: Stop", "on: old.db", "service.stop: {name: db}"];
    assert_eq!(diff_steps(&[TRANSFER, START], &[STOP, TRANSFER, START]), expected);
    assert_eq!(diff_steps(&[STOP, TRANSFER, START], &[TRANSFER, START]), ["- step 1: Stop"]);
}

#[test]
fn renamed_step_with_the_same_action_is_a_change() {
    let renamed = STOP.replace("Stop", "Shut down").replace("name: db", "name: pg");
    let expected = ["~ step 1: Shut down", "name: Stop -> Shut down", "service.stop.name: db -> pg"];
    assert_eq!(diff_steps(&[STOP, TRANSFER], &[&renamed, TRANSFER]), expected);
}

#[test]
fn reordered_steps_are_reported() {
    let lines = diff_steps(&[STOP, TRANSFER, START], &[TRANSFER, START, STOP]);
    assert_eq!(lines[..2], ["- step 1: Stop", "+ step 3: Stop"]);
}

#[test]
fn running_steps_in_parallel_is_a_change() {
    let together = format!("  - together:\n  {STOP}  {START}");
    let expected = ["~ step 1.2: Start", "+ together_with_previous_step: true"];
    assert_eq!(diff_steps(&[STOP, START], &[&together]), expected);
}

#[test]
fn change_repeated_in_many_steps_is_printed_once() {
    let old = runbook(&[STOP, START, &START.replace("Start", "Start again")]);
    let lines = diff((GROUP, &old), (GROUP, &old.replace("name: db", "name: pg")));
    assert_eq!(lines[..2], ["Changes to several steps", "name: db -> pg (3 steps)"]);
    assert_eq!(lines[2..], ["Runbook move", "~ steps 1, 2, 3: only as listed under \"Changes to several steps\""]);
}

#[test]
fn values_that_differ_only_in_type_are_distinguishable() {
    let book = runbook(&[STOP]);
    let lines = diff((GROUP, &book), (&GROUP.replace("5432", "'5432'"), &book));
    assert_eq!(lines, ["Group file", "vars.port: 5432 -> \"5432\""]);
}

#[test]
fn only_changed_lines_of_a_script_are_printed() {
    let step = |sql: &str| format!("  - {{ name: Fix, on: db, exec.run: {{ argv: [/bin/sh], stdin: {sql:?} }} }}\n");
    let lines = diff_steps(&[&step("one\ntwo\nthree\n")], &[&step("one\n2\nthree\n")]);
    assert_eq!(lines, ["~ step 1: Fix", "exec.run.stdin:", "- two", "+ 2"]);
}

#[test]
fn literal_passwords_are_masked_but_references_are_not() {
    let vars = |password: &str| {
        format!(
            "group: shop\nvars: {{ password: {password}, url: 'pg://u:{password}@db', \
             argv: [/bin/tool, --password, {password}] }}\n"
        )
    };
    let book = runbook(&[STOP]);
    let masked = diff((&vars("hunter2"), &book), (&vars("hunter3"), &book)).join("\n");
    assert!(masked.contains("vars.password: [hidden] -> [hidden]") && !masked.contains("hunter"), "{masked}");
    let reference = "group: shop\nvars: { password: \"${secret('db')}\" }\n";
    let lines = diff((&vars("hunter2"), &book), (reference, &book));
    assert!(lines.contains(&"vars.password: [hidden] -> ${secret('db')}".to_owned()), "{lines:?}");
}
