//! Tests unreachable hosts: when a task's outcome becomes unknown, and when the host is skipped.

use baton_engine::{
    command::{LogCommand, ProposalResult},
    level::FeatureLevel,
};
use baton_model::{
    ids::TaskId,
    outcome::TaskOutcome::{Changed, Failed, Unknown},
    plan::{PlanStep, UnreachableHostPolicy},
};

use crate::fixture::*;

#[test]
fn abort_completes_when_dead_host_never_acknowledges_cancellation() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([action_step("1", &["h1"])]);
    fixture.abort(&run);
    assert_eq!(fixture.phase(&run), "aborting");
    fixture.advance_clock(119);
    assert!(fixture.due().expired.is_empty());
    fixture.advance_clock(1);
    let task = fixture.due().expired[0].clone();
    assert_eq!(fixture.propose(LogCommand::ExpireTask { task }), ProposalResult::Done);
    assert_eq!(fixture.phase(&run), "aborted");
}

#[test]
fn expired_task_has_unknown_outcome_until_late_report() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([action_step("1", &["h1"])]);
    let task = fixture.task(&run, "1@h1#1");
    fixture.advance_clock(89);
    assert_eq!(
        fixture.propose(LogCommand::ExpireTask { task: task.clone() }),
        ProposalResult::Already,
        "the proposer's clock is ahead"
    );
    fixture.advance_clock(1);
    assert_eq!(fixture.due().expired, vec![task.clone()]);
    fixture.propose(LogCommand::ExpireTask { task });
    assert_eq!(fixture.phase(&run), "halted");
    assert_eq!(code(&fixture.propose(LogCommand::ResumeRun { run: run.clone() })), "BTN-0123");
    fixture.report(&run, "1@h1#1", Changed);
    let ProposalResult::Refused { fault } = fixture.retry(&run, None, None) else {
        panic!("there was something to retry")
    };
    let expected =
        format!("nothing in run {run} needs a retry or a skip any more. Continue with \"baton resume {run}\".");
    assert_eq!(fault.to_string(), format!("BTN-0119 {expected}"));
    assert_eq!(fixture.propose(LogCommand::ResumeRun { run: run.clone() }), ProposalResult::Done);
    assert_eq!(fixture.phase(&run), "succeeded");
}

/// In a step that skips unreachable hosts (`unreachable: skip`), the coordinator waits longer before it treats a sent
/// task as timed out. The host measures the timeout on its own clock, which may run slow. This applies from feature
/// level 3.
#[test]
fn dispatched_task_gets_longer_timeout_if_step_skips_unreachable_hosts() {
    let mut fixture = EngineFixture::at_level(1);
    fixture.state.level = FeatureLevel(3);
    let step = PlanStep { unreachable: UnreachableHostPolicy::Skip, ..action_step("1", &["h1"]) };
    let run = fixture.start_steps([step]);
    let task = fixture.task(&run, "1@h1#1");
    fixture.propose(LogCommand::RecordDispatch { tasks: vec![task.clone()] });
    fixture.advance_clock(105);
    assert_eq!(
        (fixture.due().expired, fixture.propose(LogCommand::ExpireTask { task: task.clone() })),
        (vec![], ProposalResult::Already)
    );
    fixture.advance_clock(1);
    assert_eq!(fixture.due().expired, vec![task]);
}

#[test]
fn attempt_with_unknown_outcome_is_canceled_before_retry() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([action_step("1", &["h1"])]);
    fixture.report(&run, "1@h1#1", Unknown);
    fixture.retry(&run, None, None);
    assert_eq!((fixture.orders().as_str(), fixture.due().fences.len()), ("", 1));
    fixture.acknowledge(&run, "h1");
    assert_eq!(fixture.orders(), "1@h1#2");
    assert_eq!(fixture.acknowledge(&run, "h1"), ProposalResult::Already);
}

#[test]
fn unreachable_host_is_skipped_only_if_step_allows() {
    let mut fixture = EngineFixture::new();
    let step = PlanStep { unreachable: UnreachableHostPolicy::Skip, ..action_step("1", &["h1"]) };
    let run = fixture.start_steps([step, action_step("2", &["h2"])]);
    let evidence = "2 of 3".to_owned();
    let task = fixture.task(&run, "1@h1#1");
    let command = LogCommand::SkipUnreachable { task, evidence: evidence.clone(), at_rest: false };
    assert_eq!(fixture.propose(command), ProposalResult::Done);
    let task = fixture.task(&run, "2@h2#1");
    assert_eq!(fixture.propose(LogCommand::SkipUnreachable { task, evidence, at_rest: true }), ProposalResult::Already);
    assert_eq!(fixture.orders(), "2@h2#1");
}

#[test]
fn unreachable_host_is_skipped_only_after_its_task_has_stopped() {
    let mut fixture = EngineFixture::new();
    let step = PlanStep { unreachable: UnreachableHostPolicy::Skip, ..action_step("1", &["h1"]) };
    let run = fixture.start_steps([step, action_step("2", &["h2"])]);
    let first = fixture.task(&run, "1@h1#1");
    assert_eq!(fixture.propose(LogCommand::RecordDispatch { tasks: vec![first.clone()] }), ProposalResult::Done);
    assert_eq!(fixture.propose(LogCommand::RecordDispatch { tasks: vec![first.clone()] }), ProposalResult::Already);
    let skip_command = |task: &TaskId, at_rest| {
        let evidence = "2 of 3".to_owned();
        LogCommand::SkipUnreachable { task: task.clone(), evidence, at_rest }
    };
    assert_eq!(fixture.propose(skip_command(&first, false)), ProposalResult::Already);
    assert_eq!(fixture.orders(), "1@h1#1");
    // After a retry, the second attempt has not been sent yet, so it can be skipped right away.
    fixture.report(&run, "1@h1#1", Failed);
    fixture.retry(&run, None, None);
    let second = fixture.task(&run, "1@h1#2");
    assert_eq!(fixture.propose(LogCommand::RecordDispatch { tasks: vec![first] }), ProposalResult::Already);
    assert_eq!(fixture.propose(skip_command(&second, false)), ProposalResult::Done);
    assert_eq!(fixture.orders(), "2@h2#1");

    let run = {
        fixture.report(&run, "2@h2#1", Changed);
        let step = PlanStep { unreachable: UnreachableHostPolicy::Skip, ..action_step("1", &["h1"]) };
        fixture.start_steps([step])
    };
    let task = fixture.task(&run, "1@h1#1");
    assert_eq!(fixture.propose(LogCommand::RecordDispatch { tasks: vec![task.clone()] }), ProposalResult::Done);
    assert_eq!(fixture.propose(skip_command(&task, true)), ProposalResult::Done);
    assert_eq!(fixture.propose(LogCommand::RecordDispatch { tasks: vec![task] }), ProposalResult::Already);
    assert_eq!(fixture.orders(), "");
}
