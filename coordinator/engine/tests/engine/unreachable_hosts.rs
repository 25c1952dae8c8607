//! Tests unreachable hosts: when a task's outcome becomes unknown, and when the host is skipped.

use baton_engine::{
    command::{LogCommand, ProposalResult},
    level::FeatureLevel,
};
use baton_model::{
    ids::TaskId,
    outcome::TaskOutcome::{Changed, Failed, Unknown},
    plan::UnreachableHostPolicy,
};

use crate::fixture::{EngineFixture, action_step, code};

#[test]
fn abort_completes_after_fence_timeout_on_dead_host() {
    let mut world = EngineFixture::new();
    let run = world.start(vec![vec![action_step("1", &["h1"])]]);
    world.abort(&run);
    assert_eq!(world.phase(&run), "aborting");
    world.advance_clock(119);
    assert!(world.due().expired.is_empty());
    world.advance_clock(1);
    let task = world.due().expired[0].clone();
    assert_eq!(world.propose(LogCommand::ExpireTask { task }), ProposalResult::Done);
    assert_eq!(world.phase(&run), "aborted");
}

#[test]
fn expired_task_has_unknown_outcome_until_late_report() {
    let mut world = EngineFixture::new();
    let run = world.start(vec![vec![action_step("1", &["h1"])]]);
    let task = world.task(&run, "1@h1#1");
    world.advance_clock(89);
    assert_eq!(
        world.propose(LogCommand::ExpireTask { task: task.clone() }),
        ProposalResult::Already,
        "the proposer's clock is ahead"
    );
    world.advance_clock(1);
    assert_eq!(world.due().expired, vec![task.clone()]);
    world.propose(LogCommand::ExpireTask { task });
    assert_eq!(world.phase(&run), "halted");
    assert_eq!(code(&world.propose(LogCommand::ResumeRun { run: run.clone() })), "BTN-0123");
    world.report(&run, "1@h1#1", Changed);
    let ProposalResult::Refused { fault } = world.retry(&run, None, None) else {
        panic!("there was something to retry")
    };
    let expected =
        format!("nothing in run {run} needs a retry or a skip any more. Continue with \"baton resume {run}\".");
    assert_eq!(fault.to_string(), format!("BTN-0119 {expected}"));
    assert_eq!(world.propose(LogCommand::ResumeRun { run: run.clone() }), ProposalResult::Done);
    assert_eq!(world.phase(&run), "succeeded");
}

/// Since feature level 3 the grace period is longer, because the host measures the timeout on its own clock, which may
/// run slow.
#[test]
fn dispatched_skippable_task_gets_longer_grace_period() {
    let mut world = EngineFixture::new();
    world.state.level = FeatureLevel(3);
    let mut step = action_step("1", &["h1"]);
    step.unreachable = UnreachableHostPolicy::Skip;
    let run = world.start(vec![vec![step]]);
    let task = world.task(&run, "1@h1#1");
    world.propose(LogCommand::RecordDispatch { tasks: vec![task.clone()] });
    world.advance_clock(105);
    assert_eq!(
        (world.due().expired, world.propose(LogCommand::ExpireTask { task: task.clone() })),
        (vec![], ProposalResult::Already)
    );
    world.advance_clock(1);
    assert_eq!(world.due().expired, vec![task]);
}

#[test]
fn attempt_with_unknown_outcome_is_fenced_before_retry() {
    let mut world = EngineFixture::new();
    let run = world.start(vec![vec![action_step("1", &["h1"])]]);
    world.report(&run, "1@h1#1", Unknown);
    world.retry(&run, None, None);
    assert_eq!((world.orders().as_str(), world.due().fences.len()), ("", 1));
    world.acknowledge(&run, "h1");
    assert_eq!(world.orders(), "1@h1#2");
    assert_eq!(world.acknowledge(&run, "h1"), ProposalResult::Already);
}

#[test]
fn unreachable_host_is_skipped_only_if_step_allows() {
    let mut world = EngineFixture::new();
    let mut step = action_step("1", &["h1"]);
    step.unreachable = UnreachableHostPolicy::Skip;
    let run = world.start(vec![vec![step], vec![action_step("2", &["h2"])]]);
    let evidence = "2 of 3".to_owned();
    let task = world.task(&run, "1@h1#1");
    let command = LogCommand::SkipUnreachable { task, evidence: evidence.clone(), at_rest: false };
    assert_eq!(world.propose(command), ProposalResult::Done);
    let task = world.task(&run, "2@h2#1");
    assert_eq!(world.propose(LogCommand::SkipUnreachable { task, evidence, at_rest: true }), ProposalResult::Already);
    assert_eq!(world.orders(), "2@h2#1");
}

#[test]
fn dispatched_task_is_skipped_only_when_certainly_stopped() {
    let mut world = EngineFixture::new();
    let mut step = action_step("1", &["h1"]);
    step.unreachable = UnreachableHostPolicy::Skip;
    let run = world.start(vec![vec![step], vec![action_step("2", &["h2"])]]);
    let first = world.task(&run, "1@h1#1");
    assert_eq!(world.propose(LogCommand::RecordDispatch { tasks: vec![first.clone()] }), ProposalResult::Done);
    assert_eq!(world.propose(LogCommand::RecordDispatch { tasks: vec![first.clone()] }), ProposalResult::Already);
    let skip_command = |task: &TaskId, at_rest| {
        let evidence = "2 of 3".to_owned();
        LogCommand::SkipUnreachable { task: task.clone(), evidence, at_rest }
    };
    assert_eq!(world.propose(skip_command(&first, false)), ProposalResult::Already);
    assert_eq!(world.orders(), "1@h1#1");
    // The next attempt has not been sent yet.
    world.report(&run, "1@h1#1", Failed);
    world.retry(&run, None, None);
    let second = world.task(&run, "1@h1#2");
    assert_eq!(world.propose(LogCommand::RecordDispatch { tasks: vec![first] }), ProposalResult::Already);
    assert_eq!(world.propose(skip_command(&second, false)), ProposalResult::Done);
    assert_eq!(world.orders(), "2@h2#1");

    let run = {
        world.report(&run, "2@h2#1", Changed);
        let mut step = action_step("1", &["h1"]);
        step.unreachable = UnreachableHostPolicy::Skip;
        world.start(vec![vec![step]])
    };
    let task = world.task(&run, "1@h1#1");
    assert_eq!(world.propose(LogCommand::RecordDispatch { tasks: vec![task.clone()] }), ProposalResult::Done);
    assert_eq!(world.propose(skip_command(&task, true)), ProposalResult::Done);
    assert_eq!(world.propose(LogCommand::RecordDispatch { tasks: vec![task] }), ProposalResult::Already);
    assert_eq!(world.orders(), "");
}
