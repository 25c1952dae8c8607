//! Tests step results: which later steps see them, and how long the group stores them.

use baton_engine::{
    command::{LogCommand, ProposalResult},
    level::FeatureLevel,
    state::STEP_RESULT_BYTES_MAX,
};
use baton_model::{
    outcome::{DATA_BYTES_MAX, TaskOutcome::*},
    plan::{PlanDisplayText, PlanStep, StepCondition, StepFailurePolicy, StepOperation, UnreachableHostPolicy},
};
use serde_json::{Value, json};

use crate::fixture::*;

fn registers(mut step: PlanStep, name: &str) -> PlanStep {
    step.register = Some(name.to_owned());
    step
}

#[test]
fn skipped_step_does_not_overwrite_result_of_earlier_step() {
    let found = |level| {
        let mut fixture = EngineFixture::at_level(level);
        let mut other = registers(action_step("2", &["h2"]), "found");
        other.condition = StepCondition::Never("input.mode == 'b'".to_owned());
        let run = fixture.start_steps([registers(action_step("1", &["h1"]), "found"), other]);
        fixture.report_data(&run, "1@h1#1", Unchanged, json!({ "n": 1 }));
        assert_eq!(fixture.phase(&run), "succeeded");
        fixture.run(&run).registered["found"].clone()
    };
    assert_eq!(found(4), json!({ "n": 1 }));
    assert_eq!(found(3), Value::Null, "old logs must replay unchanged");
}

/// When a runbook is run again and a host finds the work already done, later steps must still see the result from the
/// first run.
#[test]
fn task_whose_work_was_already_done_reuses_earlier_result() {
    let mut fixture = EngineFixture::new();
    let steps = |file: &str| {
        let params = json!({ "argv": ["/opt/make"], "creates": file });
        let mut makes = registers(with_action(action_step("1", &["h1"]), "exec.run", params), "made");
        makes.keep = Some("made".to_owned());
        let uses_result = with_action(
            action_step("2", &["h2"]),
            "exec.run",
            json!({ "argv": ["/opt/say", "code ${made.exit_code}"] }),
        );
        vec![vec![makes], vec![uses_result]]
    };
    for time in 0..3 {
        let run = fixture.start(steps("/made"));
        let (outcome, data) = match time {
            0 => (Changed, json!({ "exit_code": 3 })),
            // In the second run, the agent skips the command and reports exit code 0, not the original exit code. The
            // third run simulates an older agent, which reports no data.
            1 => (Unchanged, json!({ "exit_code": 0 })),
            _ => (Unchanged, Value::Null),
        };
        fixture.report_data(&run, "1@h1#1", outcome, data);
        assert_eq!(fixture.due().orders[0].params["argv"][1], "code 3", "time {time}");
        fixture.report(&run, "2@h2#1", Changed);
        assert_eq!(fixture.group().facts["made"], json!({ "exit_code": 3 }), "time {time}");
    }
    // A task with different parameters must not reuse the result of the earlier runs.
    let run = fixture.start(steps("/other"));
    fixture.report(&run, "1@h1#1", Unchanged);
    assert!(fixture.halt_reason(&run).contains("made is null"), "{}", fixture.halt_reason(&run));
    assert_eq!(fixture.group().facts["made"], json!({ "exit_code": 3 }));
}

#[test]
fn stored_step_result_keeps_old_value_when_host_reports_nothing() {
    let mut fixture = EngineFixture::new();
    let step = || {
        let mut step = action_step("1", &["h1", "h2"]);
        step.keep = Some("ended".to_owned());
        vec![vec![step]]
    };
    for (of_h1, of_h2) in [(json!([7]), json!([8])), (Value::Null, json!([9]))] {
        let run = fixture.start(step());
        fixture.report_data(&run, "1@h1#1", Unchanged, of_h1);
        fixture.report_data(&run, "1@h2#1", Changed, of_h2);
    }
    assert_eq!(fixture.group().facts["ended"], json!({ "h1": [7], "h2": [9] }));
    let revision = fixture.group().revision;
    let run = fixture.start(step());
    fixture.report(&run, "1@h1#1", Unchanged);
    fixture.report(&run, "1@h2#1", Unchanged);
    assert_eq!(fixture.group().revision, revision, "no plan is out of date because of it");
}

#[test]
fn stored_step_result_keeps_value_of_skipped_host() {
    let mut fixture = EngineFixture::new();
    let start = |fixture: &mut EngineFixture, hosts: &[&str]| {
        let mut step = action_step("1", hosts);
        (step.keep, step.unreachable) = (Some("place".to_owned()), UnreachableHostPolicy::Skip);
        fixture.start_steps([step])
    };
    let run = start(&mut fixture, &["h1", "h2", "h3"]);
    for host in ["h1", "h2", "h3"] {
        fixture.report_data(&run, &format!("1@{host}#1"), Changed, json!(format!("{host}/1")));
    }
    let run = start(&mut fixture, &["h1", "h2"]);
    let task = fixture.task(&run, "1@h2#1");
    fixture.propose(LogCommand::SkipUnreachable { task, evidence: "no session".to_owned(), at_rest: false });
    assert_eq!(fixture.orders(), "1@h1#1");
    fixture.report_data(&run, "1@h1#1", Changed, json!("h1/2"));
    assert_eq!(fixture.phase(&run), "succeeded");
    assert_eq!(fixture.group().facts["place"], json!({ "h1": "h1/2", "h2": "h2/1" }));
}

/// A failover records a reason for removing the old primary from replication. Here the reason's template includes the
/// old primary's last LSN, which is unknown if that host is unreachable. The failover must still proceed.
#[test]
fn role_transfer_succeeds_even_if_its_reason_text_references_missing_result() {
    let moved = |level| {
        let mut fixture = EngineFixture::at_level(level);
        let mut last = registers(action_step("1", &["h1"]), "last");
        last.unreachable = UnreachableHostPolicy::Skip;
        let text = "it had applied ${last.rows[0].lsn}".to_owned();
        let because = Some(PlanDisplayText { text, deferred: true });
        let run = fixture.start_steps([last, step_with("2", StepOperation::Transfer { detach_old: true, because })]);
        let task = fixture.task(&run, "1@h1#1");
        fixture.propose(LogCommand::SkipUnreachable { task, evidence: "no session".to_owned(), at_rest: false });
        (fixture.phase(&run), fixture.group().standings.get("db1").cloned())
    };
    let (phase, status) = moved(4);
    assert_eq!(phase, "succeeded");
    assert!(format!("{status:?}").contains("it had applied (not known)"), "{status:?}");
    assert_eq!(moved(3), ("halted", None), "old logs must replay unchanged");
}

#[test]
fn confirmation_prompt_is_rendered_at_step_start_and_recorded() {
    let mut fixture = EngineFixture::new();
    let text = "The lag is ${found.h}. Go on? $${x}".to_owned();
    let mut asks = step_with("2", StepOperation::Confirm { text });
    asks.name = "Lag ${found.h}".to_owned();
    let find = |id| registers(action_step(id, &["h1"]), "found");
    let run = fixture.start_steps([find("1"), asks, find("3")]);
    fixture.report_data(&run, "1@h1#1", Unchanged, json!({ "h": 7 }));
    let confirm = LogCommand::ConfirmStep { run: run.clone(), step: baton_model::ids::StepId("2".to_owned()) };
    fixture.propose(confirm);
    fixture.report_data(&run, "3@h1#1", Unchanged, json!({ "h": 8 }));
    let run = fixture.run(&run);
    let asked = run.planned_step(&baton_model::ids::StepId("2".to_owned())).expect("a step");
    assert_eq!(run.name_of(asked), "Lag 7");
    let expected = "confirmed step 2: The lag is 7. Go on? ${x}";
    assert!(run.history.iter().any(|line| line.what == expected), "{:?}", run.history);
}

#[test]
fn saved_step_result_is_available_to_later_steps() {
    let mut fixture = EngineFixture::new();
    let mut register_step = action_step("1", &["h1"]);
    (register_step.register, register_step.keep) = (Some("found".to_owned()), Some("found".to_owned()));
    let mut change = action_step("2", &["h2"]);
    change.condition = StepCondition::Deferred("found.rows > item".to_owned());
    change.item = Some(json!(5));
    if let StepOperation::Act { tasks } = &mut change.work {
        (tasks[0].params, tasks[0].deferred) = (json!({ "name": "${found.text} on ${host.name}" }), true);
    }
    let mut never = action_step("3", &["h3"]);
    never.condition = StepCondition::Deferred("found.rows > 100".to_owned());
    (never.keep, never.register) = (Some("found".to_owned()), Some("other".to_owned()));
    let run = fixture.start_steps([register_step, change, never]);
    fixture.report_data(&run, "1@h1#1", Unchanged, json!({ "rows": 7, "text": "${not.read.again}" }));
    let order = fixture.due().orders.remove(0);
    assert_eq!(order.params, json!({ "name": "${not.read.again} on h2" }));
    fixture.report(&run, "2@h2#1", Changed);
    assert_eq!(fixture.phase(&run), "succeeded");
    assert_eq!(fixture.group().facts["found"]["rows"], 7, "a skipped step keeps the stored value");
    assert_eq!(fixture.run(&run).registered["other"], Value::Null);
}

#[test]
fn unevaluable_condition_halts_run_until_skipped() {
    let mut fixture = EngineFixture::new();
    let step = PlanStep { condition: StepCondition::Deferred("missing.thing".to_owned()), ..action_step("1", &["h1"]) };
    let run = fixture.start(vec![vec![action_step("2", &["h2"]), step]]);
    assert_eq!((fixture.phase(&run), fixture.orders().as_str()), ("halted", ""));
    assert_eq!(fixture.retry(&run, None, None), ProposalResult::Done);
    assert_eq!(fixture.phase(&run), "halted");
    fixture.skip(&run, None, None);
    assert_eq!(fixture.orders(), "2@h2#1");
}

/// Builds a step whose parameters can be evaluated on h2 only.
fn without_a_value_on_h1(id: &str) -> PlanStep {
    with_action(action_step(id, &["h1", "h2"]), "service.stop", json!({ "port": "${found.ports[host.name]}" }))
}

#[test]
fn operator_can_skip_only_the_host_with_unresolvable_parameters() {
    let mut fixture = EngineFixture::new();
    fixture.propose(LogCommand::RaiseLevel { level: FeatureLevel(2) });
    let finds = registers(action_step("1", &["h3"]), "found");
    let run = fixture.start_steps([finds, without_a_value_on_h1("2"), action_step("3", &["h3"])]);
    fixture.report_data(&run, "1@h3#1", Changed, json!({ "ports": { "h2": 5432 } }));
    assert_eq!(fixture.phase(&run), "halted");
    assert_eq!(code(&fixture.skip(&run, Some("2"), Some("h3"))), "BTN-0119", "h3 is not a host of the step");
    assert_eq!(fixture.skip(&run, Some("2"), Some("h1")), ProposalResult::Done);
    assert_eq!((fixture.phase(&run), fixture.orders().as_str()), ("running", "2@h2#1"));
    fixture.report(&run, "2@h2#1", Changed);
    assert_eq!(fixture.orders(), "3@h3#1");
}

#[test]
fn skipping_one_host_skips_whole_step_below_feature_level_2() {
    let mut fixture = EngineFixture::at_level(1);
    let finds = registers(action_step("1", &["h3"]), "found");
    let run = fixture.start_steps([finds, without_a_value_on_h1("2"), action_step("3", &["h3"])]);
    fixture.report_data(&run, "1@h3#1", Changed, json!({ "ports": { "h2": 5432 } }));

    assert_eq!(fixture.skip(&run, Some("2"), Some("h1")), ProposalResult::Done);
    assert_eq!(fixture.orders(), "3@h3#1");
}

#[test]
fn skipping_one_host_does_not_restart_failed_step() {
    let mut fixture = EngineFixture::new();
    fixture.propose(LogCommand::RaiseLevel { level: FeatureLevel(2) });
    let finds = registers(action_step("1", &["h3"]), "found");
    let mut fails = without_a_value_on_h1("2");
    fails.on_failure = StepFailurePolicy::Continue;
    let run = fixture.start(vec![vec![finds], vec![action_step("3", &["h3"]), fails]]);
    fixture.report_data(&run, "1@h3#1", Changed, json!({ "ports": { "h2": 5432 } }));
    assert_eq!((fixture.phase(&run), fixture.orders().as_str()), ("running", "3@h3#1"));
    assert_eq!(code(&fixture.skip(&run, Some("2"), Some("h1"))), "BTN-0119");
    assert_eq!(fixture.orders(), "3@h3#1");
}

#[test]
fn oversized_step_result_fails_step_and_is_not_stored() {
    let mut fixture = EngineFixture::new();
    let hosts: Vec<String> = (0..STEP_RESULT_BYTES_MAX / DATA_BYTES_MAX + 2).map(|n| format!("n{n}")).collect();
    let mut step = action_step("1", &hosts.iter().map(String::as_str).collect::<Vec<_>>());
    (step.register, step.keep) = (Some("all".to_owned()), Some("all".to_owned()));
    let run = fixture.start_steps([step]);
    for host in &hosts {
        fixture.report_data(&run, &format!("1@{host}#1"), Changed, json!("x".repeat(DATA_BYTES_MAX - 2)));
    }
    assert!(fixture.halt_reason(&run).contains("exceeds the limit of 262144"));
    assert!(fixture.group().facts.is_empty());
    fixture.skip(&run, None, None);
    assert_eq!(fixture.phase(&run), "succeeded");
    let task = fixture.task(&run, "1@n1#1");
    let report = Box::new(fixture.build_report(Changed, json!("x".repeat(DATA_BYTES_MAX))));
    assert_eq!(code(&fixture.propose(LogCommand::ReportTask { task, report })), "BTN-0120");
}
