//! Tests the retention of finished runs and of the group's history.

use baton_engine::{
    apply::{LogPosition, apply},
    codec,
    command::{LogCommand, Proposal},
    state::{ENDED_BYTES_MAX, ENDED_RUNS_MAX, EVIDENCE_RUNS_MAX, TRIMMED_OUTPUT_BYTES},
};
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    ids::{RunId, StepId},
    outcome::{OUTPUT_BYTES_MAX, TaskOutcome, TaskOutput},
    plan::RunbookKind,
};
use serde_json::{Value, json};

use crate::fixture::*;

#[test]
fn forced_failover_run_survives_pruning_of_routine_runs() {
    let mut fixture = EngineFixture::new();
    let mut plan = fixture.plan(vec![vec![transfer("1", true)]]);
    plan.kind = RunbookKind::Forced;
    plan.overrides.insert("lease".to_owned(), "power is off".to_owned());
    let forced = started(fixture.try_start(plan));
    assert!(fixture.run(&forced).history.iter().any(|line| line.what == "override of lease: power is off"));
    // The forced failover run is protected from pruning while the old primary's status refers to it. Rejoin the old
    // primary to remove that reference, and check that the run is still kept.
    fixture.start_steps([rejoin_step("1", "db1")]);
    for night in 0..ENDED_RUNS_MAX + EVIDENCE_RUNS_MAX {
        let mut plan = fixture.plan(vec![]);
        if night % 2 == 0 {
            plan.overrides.insert("window".to_owned(), "as every night".to_owned());
        }
        started(fixture.try_start(plan));
    }
    assert!(fixture.state.runs.contains_key(&forced));
    assert!(fixture.state.runs.len() < ENDED_RUNS_MAX + EVIDENCE_RUNS_MAX, "{} runs", fixture.state.runs.len());
}

/// Applies a task report with large output directly, bypassing the fixture's invariant checks, which would clone the
/// whole state for each report.
fn report(fixture: &mut EngineFixture, run: &RunId, step: &str, host: &str) {
    let mut report = fixture.build_report(TaskOutcome::Changed, json!({ "host": host }));
    report.output = TaskOutput::bounded(&"chatty ".repeat(OUTPUT_BYTES_MAX / 7));
    let task = fixture.task(run, &format!("{step}@{host}#1"));
    let author = ChangeAuthor { who: ChangeActor::Agent(task.host.clone()), when: fixture.now, why: String::new() };
    let command = LogCommand::ReportTask { task, report: Box::new(report) };
    let position = LogPosition { index: fixture.state.index + 1, term: 3 };
    apply(&mut fixture.state, position, &Proposal { author, request: None, command });
}

#[test]
fn large_outputs_are_trimmed_except_in_newest_run() {
    let mut fixture = EngineFixture::new();
    let hosts: Vec<String> = (0..400).map(|n| format!("n{n:03}")).collect();
    let names: Vec<&str> = hosts.iter().map(String::as_str).collect();
    let runs: Vec<RunId> = (0..3)
        .map(|_| {
            let run = fixture.start_steps([action_step("1", &names)]);
            hosts.iter().for_each(|host| report(&mut fixture, &run, "1", host));
            run
        })
        .collect();
    let of = |run: &RunId| {
        let task = &fixture.run(run).steps[&StepId("1".to_owned())].tasks[0];
        let report = task.report.as_ref().expect("a report");
        (report.output.head.len() + report.output.tail.len(), report.output.omitted_bytes, report.data.clone())
    };
    let (left, omitted, data) = of(&runs[0]);
    assert!(left <= TRIMMED_OUTPUT_BYTES && omitted > 0 && data == Value::Null, "{left} {omitted} {data}");
    assert_eq!(of(&runs[2]).1, 0);
    assert!(codec::encode_state(&fixture.state).len() < 2 * ENDED_BYTES_MAX);
}

#[test]
fn group_update_records_operator_reason_in_group_history() {
    let mut fixture = EngineFixture::new();
    let command =
        |members: &[&str]| LogCommand::DefineGroup { group: group(), definition: definition(members), as_before: None };
    fixture.propose_as(operator("ana"), "a third server", None, command(&["db1", "db2", "db3"]));
    let last = fixture.group().record.back().expect("a line").clone();
    assert_eq!((last.author.why.as_str(), last.what.as_str()), ("a third server", "group updated to revision 2"));
    let bytes = codec::encode_state(&fixture.state);
    assert_eq!(codec::decode_state(&bytes).expect("the encoded value decodes"), fixture.state);
}
