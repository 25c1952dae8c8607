//! Tests an operator's retry and skip commands on a halted run: which tasks they affect, how a queued retry is
//! cancelled, and what the run's history records.

use baton_engine::{
    apply::skips_approval,
    command::{AutomaticFailoverAction, LogCommand, ProposalResult, TaskSelector},
    progress::{RunBlocker, blockers},
    state::{MemberUnavailability, Run},
};
use baton_model::{
    ids::{RunId, StepId},
    outcome::TaskOutcome::*,
    plan::{PlanStep, RetryPolicy, StepCondition, StepFailurePolicy, StepOperation},
    time::TimeSpan,
};

use crate::fixture::*;

fn blocked_steps(fixture: &EngineFixture, run: &RunId) -> Vec<String> {
    let describe = |blocker: RunBlocker| {
        format!("{} {:?}", blocker.step, blocker.hosts.iter().map(|host| host.as_str()).collect::<Vec<_>>())
    };
    blockers(fixture.run(run), fixture.state.level).into_iter().map(describe).collect()
}

fn history_contains(run: &Run, message: &str) -> bool {
    run.history.iter().any(|line| line.what == message)
}

#[test]
fn skip_requires_step_name_when_several_steps_block_run() {
    let mut fixture = EngineFixture::new();
    let mut may_fail = action_step("3", &["h3"]);
    may_fail.on_failure = StepFailurePolicy::Continue;
    let run = fixture.start(vec![vec![action_step("1", &["h1"]), action_step("2", &["h1", "h2"]), may_fail]]);
    for task in ["3@h3#1", "1@h1#1", "2@h1#1", "2@h2#1"] {
        fixture.report(&run, task, Failed);
    }
    assert_eq!(blocked_steps(&fixture, &run), [r#"1 ["h1"]"#, r#"2 ["h1", "h2"]"#]);
    assert_eq!(code(&fixture.skip(&run, None, None)), "BTN-0177");
    assert_eq!(code(&fixture.skip(&run, None, Some("h3"))), "BTN-0119", "h3 does not block the run");
    assert_eq!(fixture.skip(&run, Some("1"), None), ProposalResult::Done);
    assert_eq!(fixture.skip(&run, None, Some("h2")), ProposalResult::Done);
    assert_eq!(blocked_steps(&fixture, &run), [r#"2 ["h1"]"#]);
    assert_eq!(fixture.skip(&run, None, None), ProposalResult::Done);
    assert_eq!(fixture.phase(&run), "succeeded");
    assert!(history_contains(fixture.run(&run), "skip of step 2"), "{:?}", fixture.run(&run).history);
}

#[test]
fn refused_command_on_halted_run_names_its_remedy() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([action_step("1", &["h1"]), action_step("2", &["h1"])]);
    fixture.report(&run, "1@h1#1", Failed);

    let resume = LogCommand::ResumeRun { run: run.clone() };
    let skip = LogCommand::SkipTasks { run: run.clone(), target: EngineFixture::target(None, None) };
    let retry = LogCommand::RetryTasks { run: run.clone(), target: EngineFixture::target(Some("2"), None) };
    for (command, expected, text) in
        [(resume, "BTN-0123", "baton retry pom-1"), (skip, "BTN-0122", "--reason"), (retry, "BTN-0119", "1 on h1")]
    {
        let result = fixture.propose_as(operator("anna"), "", None, command);
        assert!(code(&result) == expected && format!("{result:?}").contains(text), "{result:?}");
    }
}

#[test]
fn succeeded_run_cannot_be_retried() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([action_step("1", &["h1"])]);
    fixture.report(&run, "1@h1#1", Changed);

    let result = fixture.retry(&run, None, None);
    assert!(matches!(&result, ProposalResult::Refused { fault } if fault.message.contains("succeeded")), "{result:?}");
}

#[test]
fn skip_command_does_not_skip_task_that_will_retry_automatically() {
    let mut fixture = EngineFixture::new();
    let mut retrying = action_step("1", &["h1"]);
    retrying.retry = RetryPolicy { attempts: 3, delay: TimeSpan::from_secs(5) };
    let run = fixture.start(vec![vec![retrying, action_step("2", &["h2"])]]);
    fixture.report(&run, "2@h2#1", Failed);
    fixture.report(&run, "1@h1#1", Failed);
    assert_eq!(fixture.skip(&run, None, None), ProposalResult::Done);
    fixture.advance_clock(5);
    assert_eq!(fixture.orders(), "1@h1#2");
}

#[test]
fn operator_retry_resets_count_of_automatic_retry_attempts() {
    let attempts = |level| {
        let mut fixture = EngineFixture::at_level(level);
        let step =
            PlanStep { retry: RetryPolicy { attempts: 2, delay: TimeSpan::from_secs(5) }, ..action_step("1", &["h1"]) };
        let run = fixture.start_steps([step]);
        for number in 1..10 {
            fixture.advance_clock(5);
            if number == 3 {
                assert_eq!(fixture.retry(&run, None, None), ProposalResult::Done);
            } else if fixture.phase(&run) == "halted" {
                return number - 1;
            }
            fixture.report(&run, &format!("1@h1#{number}"), Failed);
        }
        panic!("it never halts")
    };
    assert_eq!((attempts(4), attempts(3)), (4, 3));
}

#[test]
fn skipping_host_cancels_its_queued_retry() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([action_step("1", &["h1", "h2"])]);
    fixture.report(&run, "1@h1#1", Failed);
    fixture.report(&run, "1@h2#1", Failed);
    assert_eq!(fixture.retry(&run, Some("1"), Some("h1")), ProposalResult::Done);
    assert_eq!(fixture.retry(&run, Some("1"), Some("h1")), ProposalResult::Already);
    let ProposalResult::Refused { fault } = fixture.retry(&run, Some("1"), Some("h3")) else {
        panic!("h3 is not a host of the step")
    };
    assert!(fault.message.ends_with("it is blocked at: 1 on h2."), "{fault}");
    assert_eq!(fixture.skip(&run, None, Some("h1")), ProposalResult::Done);
    assert_eq!((fixture.phase(&run), blocked_steps(&fixture, &run)), ("halted", vec![r#"1 ["h2"]"#.to_owned()]));
}

#[test]
fn late_success_report_unblocks_halted_run() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([action_step("1", &["h1"])]);
    fixture.report(&run, "1@h1#1", Unknown);
    assert_eq!(blocked_steps(&fixture, &run), [r#"1 ["h1"]"#]);
    fixture.report(&run, "1@h1#1", Changed);
    assert_eq!(blocked_steps(&fixture, &run), Vec::<String>::new());
    assert!(fixture.halt_reason(&run).starts_with("the run can be resumed"), "{}", fixture.halt_reason(&run));
    assert_eq!(fixture.propose(LogCommand::ResumeRun { run: run.clone() }), ProposalResult::Done);
    assert!(history_contains(fixture.run(&run), "run finished: succeeded"));
}

/// A skip command that names no step must still be recognized as skipping an approval. Otherwise an operator without
/// permission to approve could use it to bypass the approval.
#[test]
fn attempt_to_skip_approval_is_detected_even_if_step_is_unnamed() {
    let mut fixture = EngineFixture::new();
    let mut approval = step_with("1", StepOperation::Approval { text: "The database may be erased".to_owned() });
    approval.condition = StepCondition::Deferred("found.size > 5".to_owned());
    let run = fixture.start_steps([approval, action_step("2", &["h1"])]);
    assert_eq!(fixture.phase(&run), "halted");
    let skips = |step: Option<&str>| {
        let target = TaskSelector { step: step.map(|step| StepId(step.to_owned())), host: None };
        skips_approval(&fixture.state, &run, &target)
    };
    assert_eq!([None, Some("1"), Some("2")].map(skips), [true, true, false]);
}

#[test]
fn repeated_operator_command_is_recorded_only_if_reason_differs() {
    let mut fixture = EngineFixture::new();
    let pause = || LogCommand::SetAutomatic { group: group(), word: AutomaticFailoverAction::Pause };
    let lost = || LogCommand::DeclareLost { group: group(), member: name("db2") };
    for why in ["one", "two"] {
        for command in [pause(), lost()] {
            assert_eq!(fixture.propose_as(operator("ana"), why, None, command.clone()), ProposalResult::Done);
            assert_eq!(fixture.propose_as(operator("ana"), why, None, command), ProposalResult::Already);
        }
    }
    let state = fixture.group();
    assert_eq!(state.automatic.paused.as_ref().map(|paused| paused.why.as_str()), Some("two"));
    assert!(matches!(&state.standings["db2"], MemberUnavailability::Lost { why, .. } if why == "two"));
    let record: Vec<&str> = state.record.iter().map(|line| line.author.why.as_str()).collect();
    assert_eq!(record, ["one", "one", "two", "two"]);

    let run = fixture.start(vec![vec![
        step_with("1", StepOperation::Confirm { text: "ready?".to_owned() }),
        action_step("2", &["h1"]),
    ]]);
    let confirm = LogCommand::ConfirmStep { run: run.clone(), step: StepId("1".to_owned()) };
    for (why, answer) in
        [("asked", ProposalResult::Done), ("asked", ProposalResult::Already), ("seen", ProposalResult::Done)]
    {
        assert_eq!(fixture.propose_as(operator("ana"), why, None, confirm.clone()), answer, "{why}");
    }
    assert!(history_contains(fixture.run(&run), "confirmed step 1 as well"));
}
