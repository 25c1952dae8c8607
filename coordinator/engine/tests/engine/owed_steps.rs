//! Tests that a failed sequence holds up no other step, and that unfinished steps are owed after the role transfer.

use baton_engine::{
    command::{AutomaticFailoverAction, LogCommand},
    state::{Arbitration, OpenRunClass, RepairTarget},
};
use baton_model::{
    ids::{RunId, StepId},
    outcome::TaskOutcome::{Changed, Failed, Unknown},
    plan::{DataOverwriteDeclaration, ExecutionPlan, PlanStep, StepFailurePolicy, StepOperation},
};

use crate::{
    fixture::*,
    repairs::{repair_command, with_repairs},
};

fn of(sequence: &str, id: &str, hosts: &[&str]) -> Vec<PlanStep> {
    vec![PlanStep { independent: Some(sequence.to_owned()), ..action_step(id, hosts) }]
}

/// Moves the role, fails in the first of two `dns` steps, and completes the other steps.
fn move_with_failed_dns(has_repairs: bool) -> (EngineFixture, RunId) {
    move_with_failed_dns_at(8, has_repairs)
}

fn move_with_failed_dns_at(level: u32, has_repairs: bool) -> (EngineFixture, RunId) {
    let mut fixture = EngineFixture::at_level(level);
    if has_repairs {
        fixture.define(with_repairs(definition(&["db1", "db2"])));
    }
    let run = fixture.start(vec![
        vec![transfer("1", false)],
        of("dns", "2", &["h2", "h3"]),
        of("dns", "3", &["h2"]),
        of("pool", "4", &["h3"]),
        vec![action_step("5", &["h1"])],
    ]);
    fixture.report(&run, "2@h2#1", Failed);
    assert_eq!(fixture.orders(), "2@h3#1");
    for task in ["2@h3#1", "4@h3#1", "5@h1#1"] {
        assert_eq!(fixture.orders(), task);
        fixture.report(&run, task, Changed);
    }
    assert_eq!(fixture.phase(&run), "halted");
    let ended = fixture.propose(LogCommand::CallOffRun { run: run.clone(), why: "left to catch-up".to_owned() });
    assert_eq!(code(&ended), if has_repairs { "done" } else { "already" });
    (fixture, run)
}

pub fn owed(fixture: &EngineFixture) -> String {
    let stages = fixture.group().owed.iter().flat_map(|owed| &owed.stages);
    let steps = stages.flat_map(|stage| &stage.steps);
    let tasks = steps.flat_map(|step| step.tasks().iter().map(|task| format!("{}@{}", step.id, task.host)));
    tasks.collect::<Vec<_>>().join(" ")
}

fn start_catch_up(fixture: &mut EngineFixture) -> RunId {
    let stages = fixture.group().retriable_steps().expect("steps are owed").stages;
    let plan = ExecutionPlan { runbook: name("catch-up"), new: None, stages, ..fixture.plan(Vec::new()) };
    started(fixture.propose_as_leader(repair_command(plan, "catch-up", "db2")))
}

#[test]
fn run_halts_at_failed_sequence_after_all_other_steps() {
    let (mut fixture, run) = move_with_failed_dns(false);
    assert!(fixture.halt_reason(&run).starts_with("step 2 "), "{}", fixture.halt_reason(&run));
    fixture.retry(&run, None, None);
    for task in ["2@h2#2", "3@h2#1"] {
        assert_eq!(fixture.orders(), task);
        fixture.report(&run, task, Changed);
    }
    assert_eq!((fixture.phase(&run), owed(&fixture).as_str()), ("succeeded", ""));
}

#[test]
fn repair_retries_owed_steps_every_ten_seconds_until_they_succeed() {
    let (mut fixture, run) = move_with_failed_dns(true);
    assert_eq!((fixture.phase(&run), owed(&fixture).as_str()), ("aborted", "2@h2 3@h2"));
    for _ in 0..5 {
        let repair = start_catch_up(&mut fixture);
        fixture.report(&repair, "2@h2#1", Failed);
        assert_eq!(owed(&fixture), "2@h2 3@h2");
        fixture.advance_clock(10);
    }
    for (reports, left) in [(&[("2@h2#1", Changed), ("3@h2#1", Failed)][..], "3@h2"), (&[("3@h2#1", Changed)], "")] {
        let repair = start_catch_up(&mut fixture);
        reports.iter().for_each(|(task, outcome)| drop(fixture.report(&repair, task, *outcome)));
        assert_eq!(owed(&fixture), left);
        fixture.advance_clock(10);
    }
}

#[test]
fn failed_archiving_is_owed_although_its_run_succeeds() {
    for (level, expected) in [(8, ""), (9, "2@h2")] {
        let mut fixture = EngineFixture::at_level(level);
        fixture.define(with_repairs(definition(&["db1", "db2"])));
        let archive = with_action(action_step("2", &["h2"]), "pg.archive", serde_json::json!({ "server": "15/main" }));
        let archive = PlanStep { on_failure: StepFailurePolicy::Continue, ..archive };

        let run = fixture.start_steps([transfer("1", false), archive]);
        fixture.report(&run, "2@h2#1", Failed);
        assert_eq!((fixture.phase(&run), owed(&fixture).as_str()), ("succeeded", expected));

        for (outcome, left) in [(Failed, "2@h2"), (Changed, "")].into_iter().filter(|_| level == 9) {
            let repair = start_catch_up(&mut fixture);
            fixture.report(&repair, "2@h2#1", outcome);
            assert_eq!(owed(&fixture), left);
            fixture.advance_clock(10);
        }
    }
}

#[test]
fn skip_waives_owed_steps_but_routine_rearm_does_not() {
    let (mut fixture, run) = move_with_failed_dns(true);
    fixture.set_automatic(AutomaticFailoverAction::Rearm);
    assert_eq!(code(&fixture.skip(&run, Some("4"), None)), "BTN-0119");
    assert_eq!(owed(&fixture), "2@h2 3@h2");
    fixture.skip(&run, Some("2"), None);
    assert_eq!(owed(&fixture), "3@h2");
    fixture.skip(&run, None, None);
    assert_eq!(owed(&fixture), "");
}

#[test]
fn owed_steps_end_with_next_transfer_or_run_that_repeats_them() {
    let unrelated = vec![vec![action_step("2", &["h2"])]];
    let repeated = vec![of("dns", "2", &["h2"]), of("dns", "3", &["h2"])];
    for (stages, left) in [(unrelated, "2@h2 3@h2"), (repeated, ""), (vec![vec![transfer("1", false)]], "")] {
        let (mut fixture, _) = move_with_failed_dns(true);
        fixture.start(stages);
        assert!(fixture.run_to_completion());
        assert_eq!(owed(&fixture), left);
    }
}

#[test]
fn failed_sequence_halts_run_before_role_transfer() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start(vec![of("stop", "1", &["h1"]), vec![transfer("2", false)]]);
    fixture.report(&run, "1@h1#1", Failed);
    assert_eq!((fixture.phase(&run), fixture.primary().0.as_str()), ("halted", "db1"));
}

#[test]
fn repair_performs_owed_steps_that_no_confirmation_guards() {
    let mut fixture = EngineFixture::at_level(8);
    let confirm = |id, sequence: Option<&str>| {
        let step = step_with(id, StepOperation::Confirm { text: String::new() });
        vec![PlanStep { independent: sequence.map(str::to_owned), ..step }]
    };
    let run = fixture.start(vec![
        vec![transfer("1", false)],
        vec![action_step("2", &["h2"])],
        confirm("3", Some("hook")),
        of("hook", "4", &["h2"]),
        of("dns", "5", &["h2"]),
        confirm("6", None),
        of("pool", "7", &["h2"]),
    ]);
    fixture.report(&run, "2@h2#1", Failed);
    fixture.abort(&run);
    let retriable = fixture.group().retriable_steps().expect("steps");
    assert_eq!(Vec::from_iter(retriable.stages.iter().map(|stage| stage.steps[0].id.0.as_str())), ["2", "5"]);
}

#[test]
fn retry_lets_open_repair_finish_its_step() {
    let (mut fixture, run) = move_with_failed_dns_at(9, true);
    let repair = start_catch_up(&mut fixture);
    fixture.report(&repair, "2@h2#1", Changed);

    assert_eq!(code(&fixture.retry(&run, None, None)), "done");
    assert_eq!(fixture.state.open_run(&group()).map(|open| &open.id), Some(&repair));
    fixture.report(&repair, "3@h2#1", Changed);
    assert_eq!(owed(&fixture), "");
    assert_eq!(code(&fixture.retry(&run, None, None)), "already");
}

#[test]
fn failed_retry_does_not_suspend_repairs() {
    let (mut fixture, run) = move_with_failed_dns_at(9, true);
    let retry = started(fixture.retry(&run, None, None));
    fixture.report(&retry, "2@h2#1", Failed);
    assert!(fixture.state.open_run_class(&group()).is_none_or(|class| !class.has_control()));
    assert_eq!(owed(&fixture), "2@h2 3@h2");
}

#[test]
fn retry_of_owed_steps_needs_level_and_known_step() {
    for (level, step, refusal) in [(8, None, "BTN-0118"), (9, Some("7"), "BTN-0119")] {
        let (mut fixture, run) = move_with_failed_dns_at(level, true);
        assert_eq!(code(&fixture.retry(&run, step, None)), refusal);
    }
}

#[test]
fn retry_refuses_owed_step_that_overwrites_data() {
    let mut fixture = EngineFixture::new();
    let overwrite = Some(DataOverwriteDeclaration { saved_to: None });
    let run = fixture.start_steps([transfer("1", false), PlanStep { overwrite, ..action_step("2", &["h2"]) }]);
    fixture.report(&run, "2@h2#1", Failed);
    fixture.abort(&run);
    assert_eq!(code(&fixture.retry(&run, None, None)), btn::LOSS_NOT_ACCEPTED);
}

#[test]
fn owed_approval_keeps_its_author_across_repair_and_retry() {
    let mut fixture = EngineFixture::new();
    fixture.define(with_repairs(definition(&["db1", "db2"])));
    let approval = step_with("3", StepOperation::Approval { text: String::new() });
    let steps = vec![
        vec![transfer("1", false)],
        vec![action_step("0", &["h2"])],
        vec![action_step("2", &["h2"])],
        vec![approval],
    ];
    let run = fixture.start(steps);
    fixture.report(&run, "0@h2#1", Failed);
    fixture.abort(&run);
    fixture.skip(&run, Some("0"), None);
    let repair = start_catch_up(&mut fixture);
    fixture.report(&repair, "2@h2#1", Changed);

    let retry = LogCommand::RetryTasks { run, target: EngineFixture::target(None, None) };
    let retry = started(fixture.propose_as(operator("robot"), "", None, retry));
    let approve = LogCommand::ConfirmStep { run: retry, step: StepId("3".to_owned()) };
    assert_eq!(code(&fixture.propose(approve.clone())), "BTN-0117");
    assert_eq!(code(&fixture.propose_as(operator("ben"), "", None, approve)), "done");
}

fn retriable(fixture: &EngineFixture) -> Vec<String> {
    let retriable = fixture.group().retriable_steps();
    retriable.iter().flat_map(|own| own.steps()).map(|step| step.id.to_string()).collect()
}

#[test]
fn step_with_unknown_outcome_is_retried_only_if_repeatable() {
    for (is_repeatable, expected) in [(true, vec!["2"]), (false, vec![])] {
        let mut fixture = EngineFixture::new();
        fixture.define(with_repairs(definition(&["db1", "db2"])));
        let mut hook = of("hook", "2", &["h2"]);
        if let StepOperation::Act { tasks } = &mut hook[0].work {
            tasks[0].action = "exec.run".to_owned();
            tasks[0].params = serde_json::json!({ "repeatable": is_repeatable });
        }

        let run = fixture.start(vec![vec![transfer("1", false)], hook]);
        fixture.report(&run, "2@h2#1", Unknown);
        fixture.propose(LogCommand::CallOffRun { run, why: "left to catch-up".to_owned() });

        assert_eq!(owed(&fixture), "2@h2");
        assert_eq!(retriable(&fixture), expected);
    }
}

#[test]
fn aborted_step_holds_back_only_its_own_sequence() {
    let mut fixture = EngineFixture::new();
    let sequences = [of("dns", "2", &["h2"]), of("dns", "3", &["h2"]), of("pool", "4", &["h3"])];
    let run = fixture.start([vec![transfer("1", false)]].into_iter().chain(sequences).collect());
    fixture.abort(&run);
    assert!(fixture.run_to_completion());
    assert_eq!(retriable(&fixture), ["4"]);
}

fn start_operators_catch_up(fixture: &mut EngineFixture) -> RunId {
    let stages = fixture.group().owed.as_ref().expect("steps are owed").stages.clone();
    let plan = ExecutionPlan { runbook: name("catch-up"), new: None, stages, ..fixture.plan(Vec::new()) };
    started(fixture.try_start(plan))
}

#[test]
fn aborted_step_waits_for_operator_despite_repairs() {
    let mut fixture = EngineFixture::new();
    let definition = with_repairs(definition(&["db1", "db2"]));
    fixture.propose(LogCommand::DefineGroup { group: group(), definition, as_before: None });
    let run = fixture.start(vec![vec![transfer("1", false)], vec![action_step("2", &["h2"])]]);

    fixture.abort(&run);
    assert!(fixture.run_to_completion());
    assert_eq!(owed(&fixture), "2@h2");
    assert!(retriable(&fixture).is_empty());

    let catch_up = start_operators_catch_up(&mut fixture);
    fixture.report(&catch_up, "2@h2#1", Changed);
    assert_eq!(owed(&fixture), "");
}

#[test]
fn halted_catch_up_of_operator_gives_way_to_repairs() {
    let (mut fixture, _) = move_with_failed_dns_at(10, true);
    let catch_up = start_operators_catch_up(&mut fixture);
    fixture.report(&catch_up, "2@h2#1", Failed);
    assert_eq!(fixture.phase(&catch_up), "halted");
    fixture.advance_clock(10);

    let repair = RepairTarget { name: name("routine"), member: name("db2") };
    assert_eq!(fixture.state.open_run_class(&group()), Some(OpenRunClass::Repair));
    assert_eq!(fixture.state.arbitrate_repair(&group(), &repair, fixture.now), Some(Arbitration::Preempt));
}
