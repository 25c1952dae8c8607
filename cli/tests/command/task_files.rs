//! Tests `baton output` and `baton lost-rows`, which fetch a task's output files and the rows lost in a failover.

use std::collections::BTreeMap;

use baton_model::{digest::Digest, outcome::TaskAttachment, plan::RunbookKind};
use baton_status::view::{RunView, StepDisplayState, TaskDisplayState};

use crate::{coordinator::CliFixture, documents};

const CSV: &str = "table,key\npublic.session,id=7\npublic.session,id=8\n";

fn finished_run_view(number: u64, kind: RunbookKind, steps: Vec<baton_status::view::StepView>) -> RunView {
    let mut view = documents::finished(documents::view("running", steps), "succeeded", "");
    view.summary.id.number = number;
    view.summary.kind = kind;
    view
}

fn attachment(name: &str, content: &str) -> TaskAttachment {
    let sha256 = Digest::of_bytes(content.as_bytes()).0;
    TaskAttachment { name: name.to_owned(), bytes: content.len() as u64, sha256 }
}

fn rejoin_run_with_lost_rows(number: u64, content: &str) -> (RunView, ((String, String), Vec<u8>)) {
    let mut task = documents::task("db1", "slony.lost_rows", TaskDisplayState::Changed, "2 rows lost");
    task.attachments = vec![attachment("lost-rows-fdb.csv", content)];
    let view = finished_run_view(
        number,
        RunbookKind::Maintenance,
        vec![documents::step("2", "List lost rows", StepDisplayState::Done, vec![task])],
    );
    (view, ((format!("pom-{number}"), "lost-rows-fdb.csv".to_owned()), content.as_bytes().to_vec()))
}

#[test]
fn lost_rows_command_searches_only_runs_before_the_next_failover() {
    let (first, first_file) = rejoin_run_with_lost_rows(19, CSV);
    let (second, second_file) = rejoin_run_with_lost_rows(22, "table,key\n");
    let runs = vec![
        finished_run_view(18, RunbookKind::Forced, vec![]),
        first,
        finished_run_view(20, RunbookKind::Forced, vec![]),
        finished_run_view(21, RunbookKind::Planned, vec![]),
        second,
    ];
    let files = [first_file, second_file].into();
    let cli = CliFixture::with(|state| (state.runs, state.files) = (runs, files));
    let table = cli.run(&["lost-rows", "pom-18"]).expect(0);
    assert!(table.stdout.starts_with("fdb: 2 rows lost\n"), "{}", table.stdout);
    assert_eq!(table.stderr, "2 rows in total, as found by step 2 of pom-19 on db1\n");
    let csv = cli.run(&["lost-rows", "pom-18", "--format", "csv"]).expect(0).stdout;
    assert_eq!(csv, "database,table,key\nfdb,public.session,id=7\nfdb,public.session,id=8\n");
    let json = cli.run(&["lost-rows", "pom-20", "-o", "json"]).expect(0).stdout;
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!((&json["run"], &json["count"]), (&"pom-22".into(), &0.into()));
    cli.run(&["lost-rows", "pom-21"]).expect(4);
    cli.run(&["lost-rows", "pom-18", "--database", "edb"]).expect(4);
}

#[test]
fn incomplete_list_of_lost_rows_is_reported() {
    let (mut run, file) = rejoin_run_with_lost_rows(19, CSV);
    run.steps[0].tasks[0].data = serde_json::json!({ "fdb": { "complete": false } });
    let cli = CliFixture::with(|state| (state.runs, state.files) = (vec![run], [file].into()));
    let listed = cli.run(&["lost-rows", "pom-19", "--format", "csv"]).expect(0);
    assert!(listed.stderr.contains("The list for fdb is incomplete"), "{}", listed.stderr);
}

#[test]
fn missing_output_file_prints_stored_excerpt_with_error() {
    let mut task = documents::task("db1", "exec.run", TaskDisplayState::Changed, "exit code 0");
    task.output.head = "line\n".repeat(200);
    task.output.keep_last(10);
    let view = finished_run_view(
        7,
        RunbookKind::Planned,
        vec![documents::step("2", "Vacuum", StepDisplayState::Done, vec![task])],
    );
    let cli = CliFixture::with(|state| state.runs = vec![view]);
    let rest = cli.run(&["output", "pom-7", "2", "db1"]).expect(4);
    assert_eq!(rest.stdout, "\n[990 bytes omitted]\nline\nline\n");
    assert!(rest.stderr.contains("the excerpt stored by the coordinators"), "{}", rest.stderr);
}

#[test]
fn task_file_with_checksum_mismatch_is_not_printed() {
    let (view, (key, _)) = rejoin_run_with_lost_rows(19, CSV);
    let files = [(key, b"table,key\n".to_vec())].into();
    let cli = CliFixture::with(|state| (state.runs, state.files) = (vec![view], files));
    let arguments = ["output", "pom-19", "2", "db1", "--file", "lost-rows-fdb.csv"];
    let changed = cli.run(&arguments).expect(1);
    assert!(changed.stdout.is_empty() && changed.stderr.starts_with("BTN-0813 "), "{}", changed.stderr);
    cli.run(&["output", "pom-19", "2", "db9"]).expect(4);
}

#[test]
fn database_and_file_flags_print_only_selected_database_or_file() {
    let (mut view, (key, csv)) = rejoin_run_with_lost_rows(19, CSV);
    let mut files = BTreeMap::from([(key, csv)]);
    let sql = "insert into public.session values (7);\n";
    for (name, content) in [("lost-rows-edb.csv", "table,key\n"), ("lost-rows-fdb.sql", sql)] {
        view.steps[0].tasks[0].attachments.push(attachment(name, content));
        files.insert(("pom-19".to_owned(), name.to_owned()), content.as_bytes().to_vec());
    }
    let cli = CliFixture::with(|state| (state.runs, state.files) = (vec![view], files));
    let lost = ["lost-rows", "pom-19", "--database", "fdb", "--format", "sql"];
    let lost = cli.run(&lost).expect(0).stdout;
    assert!(lost.starts_with("-- database fdb, ") && lost.ends_with(sql), "{lost}");
    let output = ["output", "pom-19", "2", "db1", "--file", "lost-rows-fdb.sql"];
    assert_eq!(cli.run(&output).expect(0).stdout, sql);
}
