//! Tests the retention of finished runs and of the group's history.

use baton_engine::{
    apply::{LogPosition, apply},
    codec,
    command::{LogCommand, Proposal, ProposalResult},
    state::{ENDED_BYTES_MAX, ENDED_RUNS_MAX, EVIDENCE_RUNS_MAX, TRIMMED_OUTPUT_BYTES},
};
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    ids::{RunId, StepId},
    outcome::{OUTPUT_BYTES_MAX, TaskOutcome, TaskOutput},
    plan::{ExecutionPlan, RunbookKind, StepOperation},
};
use serde_json::{Value, json};

use crate::fixture::{EngineFixture, action_step, definition, group, name, step_with, transfer};

fn start(world: &mut EngineFixture, plan: ExecutionPlan) -> RunId {
    let command = LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None };
    match world.propose(command) {
        ProposalResult::Started { run } => run,
        other => panic!("not started: {other:?}"),
    }
}

#[test]
fn forced_failover_run_survives_pruning_of_routine_runs() {
    let mut world = EngineFixture::at_level(4);
    let mut plan = world.plan(vec![vec![transfer("1", true)]]);
    plan.kind = RunbookKind::Forced;
    plan.overrides.insert("lease".to_owned(), "power is off".to_owned());
    let forced = start(&mut world, plan);
    assert!(world.run(&forced).history.iter().any(|line| line.what == "override of lease: power is off"));
    // The run is referenced until the old primary has rejoined, and is kept after that.
    world.start(vec![vec![step_with("1", StepOperation::Rejoin { member: name("db1") })]]);
    for night in 0..ENDED_RUNS_MAX + EVIDENCE_RUNS_MAX {
        let mut plan = world.plan(vec![]);
        if night % 2 == 0 {
            plan.overrides.insert("window".to_owned(), "as every night".to_owned());
        }
        start(&mut world, plan);
    }
    assert!(world.state.runs.contains_key(&forced));
    assert!(world.state.runs.len() < ENDED_RUNS_MAX + EVIDENCE_RUNS_MAX, "{} runs", world.state.runs.len());
}

/// Reports a task without the per-entry invariant checks, which clone the state.
fn report(world: &mut EngineFixture, run: &RunId, step: &str, host: &str) {
    let mut report = world.build_report(TaskOutcome::Changed, json!({ "host": host }));
    report.output = TaskOutput::bounded(&"chatty ".repeat(OUTPUT_BYTES_MAX / 7));
    let task = world.task(run, &format!("{step}@{host}#1"));
    let author = ChangeAuthor { who: ChangeActor::Agent(task.host.clone()), when: world.now, why: String::new() };
    let command = LogCommand::ReportTask { task, report: Box::new(report) };
    let position = LogPosition { index: world.state.index + 1, term: 3 };
    apply(&mut world.state, position, &Proposal { author, request: None, command });
}

#[test]
fn large_outputs_are_trimmed_except_in_newest_run() {
    let mut world = EngineFixture::at_level(4);
    let hosts: Vec<String> = (0..400).map(|n| format!("n{n:03}")).collect();
    let names: Vec<&str> = hosts.iter().map(String::as_str).collect();
    let runs: Vec<RunId> = (0..3)
        .map(|_| {
            let run = world.start(vec![vec![action_step("1", &names)]]);
            hosts.iter().for_each(|host| report(&mut world, &run, "1", host));
            run
        })
        .collect();
    let of = |run: &RunId| {
        let task = &world.run(run).steps[&StepId("1".to_owned())].tasks[0];
        let report = task.report.as_ref().expect("a report");
        (report.output.head.len() + report.output.tail.len(), report.output.omitted_bytes, report.data.clone())
    };
    let (left, omitted, data) = of(&runs[0]);
    assert!(left <= TRIMMED_OUTPUT_BYTES && omitted > 0 && data == Value::Null, "{left} {omitted} {data}");
    assert_eq!(of(&runs[2]).1, 0);
    assert!(codec::encode_state(&world.state).len() < 2 * ENDED_BYTES_MAX);
}

#[test]
fn group_history_records_author_and_reason_of_definition() {
    let mut world = EngineFixture::at_level(4);
    let command =
        |members: &[&str]| LogCommand::DefineGroup { group: group(), definition: definition(members), as_before: None };
    world.propose_as(crate::fixture::operator("ana"), "a third server", None, command(&["db1", "db2", "db3"]));
    let last = world.state.groups[&group()].record.back().expect("a line").clone();
    assert_eq!((last.author.why.as_str(), last.what.as_str()), ("a third server", "defined anew, at revision 2"));
    let bytes = codec::encode_state(&world.state);
    assert_eq!(codec::decode_state(&bytes).expect("own bytes"), world.state);
}
