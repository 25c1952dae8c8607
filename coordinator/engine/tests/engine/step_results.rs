//! Tests step results: which later steps see them, and how long the group stores them.

use baton_engine::{
    apply::skips_all_hosts,
    command::{LogCommand, ProposalResult},
    level::FeatureLevel,
    state::STEP_RESULT_BYTES_MAX,
};
use baton_model::{
    outcome::{DATA_BYTES_MAX, TaskOutcome::*},
    plan::{PlanDisplayText, PlanStep, StepCondition, StepFailurePolicy, StepOperation, UnreachableHostPolicy},
};
use serde_json::{Value, json};

use crate::fixture::{EngineFixture, action_step, code, group, step_with};

fn with(mut step: PlanStep, action: &str, params: Value) -> PlanStep {
    let StepOperation::Act { tasks } = &mut step.work else { panic!("an action") };
    for task in tasks {
        (task.action, task.params) = (action.to_owned(), params.clone());
        task.deferred = params.to_string().contains("${");
    }
    step
}

fn registers(mut step: PlanStep, name: &str) -> PlanStep {
    step.register = Some(name.to_owned());
    step
}

#[test]
fn skipped_step_does_not_overwrite_registered_value() {
    let found = |level| {
        let mut world = EngineFixture::at_level(level);
        let mut other = registers(action_step("2", &["h2"]), "found");
        other.condition = StepCondition::Never("input.mode == 'b'".to_owned());
        let run = world.start(vec![vec![registers(action_step("1", &["h1"]), "found")], vec![other]]);
        world.report_data(&run, "1@h1#1", Unchanged, json!({ "n": 1 }));
        assert_eq!(world.phase(&run), "succeeded");
        world.run(&run).registered["found"].clone()
    };
    assert_eq!(found(4), json!({ "n": 1 }));
    assert_eq!(found(3), Value::Null, "old logs must replay unchanged");
}

/// The run is repeated, and its host reports "unchanged".
#[test]
fn unchanged_task_reuses_result_from_earlier_run() {
    let mut world = EngineFixture::at_level(4);
    let steps = |file: &str| {
        let params = json!({ "argv": ["/opt/make"], "creates": file });
        let mut makes = registers(with(action_step("1", &["h1"]), "exec.run", params), "made");
        makes.keep = Some("made".to_owned());
        let uses_result =
            with(action_step("2", &["h2"]), "exec.run", json!({ "argv": ["/opt/say", "code ${made.exit_code}"] }));
        vec![vec![makes], vec![uses_result]]
    };
    for time in 0..3 {
        let run = world.start(steps("/made"));
        let (outcome, data) = match time {
            0 => (Changed, json!({ "exit_code": 3 })),
            // An agent reports the success code. Older agents report no data.
            1 => (Unchanged, json!({ "exit_code": 0 })),
            _ => (Unchanged, Value::Null),
        };
        world.report_data(&run, "1@h1#1", outcome, data);
        assert_eq!(world.due().orders[0].params["argv"][1], "code 3", "time {time}");
        world.report(&run, "2@h2#1", Changed);
        assert_eq!(world.state.groups[&group()].facts["made"], json!({ "exit_code": 3 }), "time {time}");
    }
    // A step with different parameters has no earlier result.
    let run = world.start(steps("/other"));
    world.report(&run, "1@h1#1", Unchanged);
    assert!(world.halt_reason(&run).contains("made is null"), "{}", world.halt_reason(&run));
    assert_eq!(world.state.groups[&group()].facts["made"], json!({ "exit_code": 3 }));
}

#[test]
fn stored_step_result_keeps_value_of_host_without_new_data() {
    let mut world = EngineFixture::at_level(4);
    let step = || {
        let mut step = action_step("1", &["h1", "h2"]);
        step.keep = Some("ended".to_owned());
        vec![vec![step]]
    };
    for (of_h1, of_h2) in [(json!([7]), json!([8])), (Value::Null, json!([9]))] {
        let run = world.start(step());
        world.report_data(&run, "1@h1#1", Unchanged, of_h1);
        world.report_data(&run, "1@h2#1", Changed, of_h2);
    }
    assert_eq!(world.state.groups[&group()].facts["ended"], json!({ "h1": [7], "h2": [9] }));
    let revision = world.state.groups[&group()].revision;
    let run = world.start(step());
    world.report(&run, "1@h1#1", Unchanged);
    world.report(&run, "1@h2#1", Unchanged);
    assert_eq!(world.state.groups[&group()].revision, revision, "no plan is out of date because of it");
}

#[test]
fn stored_step_result_keeps_value_of_skipped_host() {
    let mut world = EngineFixture::at_level(4);
    let start = |world: &mut EngineFixture, hosts: &[&str]| {
        let mut step = action_step("1", hosts);
        (step.keep, step.unreachable) = (Some("place".to_owned()), UnreachableHostPolicy::Skip);
        world.start(vec![vec![step]])
    };
    let run = start(&mut world, &["h1", "h2", "h3"]);
    for host in ["h1", "h2", "h3"] {
        world.report_data(&run, &format!("1@{host}#1"), Changed, json!(format!("{host}/1")));
    }
    let run = start(&mut world, &["h1", "h2"]);
    let task = world.task(&run, "1@h2#1");
    world.propose(LogCommand::SkipUnreachable { task, evidence: "no session".to_owned(), at_rest: false });
    world.report_data(&run, "1@h1#1", Changed, json!("h1/2"));
    assert_eq!(world.phase(&run), "succeeded");
    assert_eq!(world.state.groups[&group()].facts["place"], json!({ "h1": "h1/2", "h2": "h2/1" }));
}

/// The old primary is lost, and the detach reason references its last LSN.
#[test]
fn missing_value_in_detach_reason_does_not_block_transfer() {
    let moved = |level| {
        let mut world = EngineFixture::at_level(level);
        let mut last = registers(action_step("1", &["h1"]), "last");
        last.unreachable = UnreachableHostPolicy::Skip;
        let text = "it had applied ${last.rows[0].lsn}".to_owned();
        let because = Some(PlanDisplayText { text, deferred: true });
        let run =
            world.start(vec![vec![last], vec![step_with("2", StepOperation::Transfer { detach_old: true, because })]]);
        let task = world.task(&run, "1@h1#1");
        world.propose(LogCommand::SkipUnreachable { task, evidence: "no session".to_owned(), at_rest: false });
        (world.phase(&run), world.state.groups[&group()].standings.get("db1").cloned())
    };
    let (phase, status) = moved(4);
    assert_eq!(phase, "succeeded");
    assert!(format!("{status:?}").contains("it had applied (not known)"), "{status:?}");
    assert_eq!(moved(3), ("halted", None), "old logs must replay unchanged");
}

#[test]
fn confirmation_prompt_is_rendered_at_step_start_and_recorded() {
    let mut world = EngineFixture::at_level(4);
    let text = "The lag is ${found.h}. Go on? $${x}".to_owned();
    let mut asks = step_with("2", StepOperation::Confirm { text });
    asks.name = "Lag ${found.h}".to_owned();
    let find = |id| registers(action_step(id, &["h1"]), "found");
    let run = world.start(vec![vec![find("1")], vec![asks], vec![find("3")]]);
    world.report_data(&run, "1@h1#1", Unchanged, json!({ "h": 7 }));
    let confirm = LogCommand::ConfirmStep { run: run.clone(), step: baton_model::ids::StepId("2".to_owned()) };
    world.propose(confirm);
    world.report_data(&run, "3@h1#1", Unchanged, json!({ "h": 8 }));
    let run = world.run(&run);
    let asked = run.planned_step(&baton_model::ids::StepId("2".to_owned())).expect("a step");
    assert_eq!(run.name_of(asked), "Lag 7");
    let expected = "confirmed step 2: The lag is 7. Go on? ${x}";
    assert!(run.history.iter().any(|line| line.what == expected), "{:?}", run.history);
}

#[test]
fn registered_step_result_is_available_to_later_steps() {
    let mut world = EngineFixture::new();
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
    let run = world.start(vec![vec![register_step], vec![change], vec![never]]);
    world.report_data(&run, "1@h1#1", Unchanged, json!({ "rows": 7, "text": "${not.read.again}" }));
    let order = world.due().orders.remove(0);
    assert_eq!(order.params, json!({ "name": "${not.read.again} on h2" }));
    world.report(&run, "2@h2#1", Changed);
    assert_eq!(world.phase(&run), "succeeded");
    assert_eq!(world.state.groups[&group()].facts["found"]["rows"], 7, "a step that was left out forgets nothing");
    assert_eq!(world.run(&run).registered["other"], Value::Null);
}

#[test]
fn unevaluable_condition_halts_run_until_skipped() {
    let mut world = EngineFixture::new();
    let mut step = action_step("1", &["h1"]);
    step.condition = StepCondition::Deferred("missing.thing".to_owned());
    let run = world.start(vec![vec![action_step("2", &["h2"]), step]]);
    assert_eq!((world.phase(&run), world.orders().as_str()), ("halted", ""));
    assert_eq!(world.retry(&run, None, None), ProposalResult::Done);
    assert_eq!(world.phase(&run), "halted");
    world.skip(&run, None, None);
    assert_eq!(world.orders(), "2@h2#1");
}

/// Builds a step whose parameters can be evaluated on h2 only.
fn without_a_value_on_h1(id: &str) -> PlanStep {
    let mut step = action_step(id, &["h1", "h2"]);
    let StepOperation::Act { tasks } = &mut step.work else { unreachable!("an action") };
    for task in tasks {
        task.deferred = true;
        task.params = json!({ "port": "${found.ports[host.name]}" });
    }
    step
}

#[test]
fn step_with_missing_value_can_be_skipped_per_host() {
    let mut world = EngineFixture::new();
    world.propose(LogCommand::RaiseLevel { level: FeatureLevel(2) });
    let mut finds = action_step("1", &["h3"]);
    finds.register = Some("found".to_owned());
    let run = world.start(vec![vec![finds], vec![without_a_value_on_h1("2")], vec![action_step("3", &["h3"])]]);
    world.report_data(&run, "1@h3#1", Changed, json!({ "ports": { "h2": 5432 } }));
    assert_eq!(world.phase(&run), "halted");
    assert_eq!(code(&world.skip(&run, Some("2"), Some("h3"))), "BTN-0119", "it is none of its hosts");
    assert_eq!(world.skip(&run, Some("2"), Some("h1")), ProposalResult::Done);
    assert_eq!((world.phase(&run), world.orders().as_str()), ("running", "2@h2#1"));
    world.report(&run, "2@h2#1", Changed);
    assert_eq!(world.orders(), "3@h3#1");
}

#[test]
fn skipping_one_host_skips_whole_step_below_feature_level_2() {
    let mut world = EngineFixture::new();
    let mut finds = action_step("1", &["h3"]);
    finds.register = Some("found".to_owned());
    let run = world.start(vec![vec![finds], vec![without_a_value_on_h1("2")], vec![action_step("3", &["h3"])]]);
    world.report_data(&run, "1@h3#1", Changed, json!({ "ports": { "h2": 5432 } }));
    // A skip intended for h1 alone must be rejected before it is proposed.
    let all = |host| skips_all_hosts(&world.state, &run, &EngineFixture::target(Some("2"), host));
    assert!(all(Some("h1")) && !all(None));
    assert_eq!(world.skip(&run, Some("2"), Some("h1")), ProposalResult::Done);
    assert_eq!(world.orders(), "3@h3#1");
}

#[test]
fn skipping_one_host_does_not_restart_failed_step() {
    let mut world = EngineFixture::new();
    world.propose(LogCommand::RaiseLevel { level: FeatureLevel(2) });
    let mut finds = action_step("1", &["h3"]);
    finds.register = Some("found".to_owned());
    let mut fails = without_a_value_on_h1("2");
    fails.on_failure = StepFailurePolicy::Continue;
    let run = world.start(vec![vec![finds], vec![action_step("3", &["h3"]), fails]]);
    world.report_data(&run, "1@h3#1", Changed, json!({ "ports": { "h2": 5432 } }));
    assert_eq!((world.phase(&run), world.orders().as_str()), ("running", "3@h3#1"));
    assert_eq!(code(&world.skip(&run, Some("2"), Some("h1"))), "BTN-0119");
    assert_eq!(world.orders(), "3@h3#1");
}

#[test]
fn oversized_step_result_fails_step_and_is_not_stored() {
    let mut world = EngineFixture::new();
    let hosts: Vec<String> = (0..STEP_RESULT_BYTES_MAX / DATA_BYTES_MAX + 2).map(|n| format!("n{n}")).collect();
    let mut step = action_step("1", &hosts.iter().map(String::as_str).collect::<Vec<_>>());
    (step.register, step.keep) = (Some("all".to_owned()), Some("all".to_owned()));
    let run = world.start(vec![vec![step]]);
    for host in &hosts {
        world.report_data(&run, &format!("1@{host}#1"), Changed, json!("x".repeat(DATA_BYTES_MAX - 2)));
    }
    assert!(world.halt_reason(&run).contains("at most 262144 are kept"));
    assert!(world.state.groups[&group()].facts.is_empty());
    world.skip(&run, None, None);
    assert_eq!(world.phase(&run), "succeeded");
    let task = world.task(&run, "1@n1#1");
    let report = Box::new(world.build_report(Changed, json!("x".repeat(DATA_BYTES_MAX))));
    assert_eq!(code(&world.propose(LogCommand::ReportTask { task, report })), "BTN-0120");
}
