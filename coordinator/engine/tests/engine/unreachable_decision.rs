//! Tests that an abort and a skip stop waiting for an unreachable host, and that a futile override is refused.

use baton_engine::command::{LogCommand, ProposalResult};
use baton_engine::level::FeatureLevel;
use baton_model::{
    ids::RunId,
    outcome::TaskOutcome::{Changed, Unknown},
};

use crate::fixture::*;

/// Starts a run that has stopped a service on h1, and is waiting for h2.
fn waiting_for_h2(level: u32) -> (EngineFixture, RunId) {
    let mut fixture = EngineFixture::at_level(level);
    let run = fixture.start_steps([undoable("1", &["h1"]), action_step("2", &["h2"]), action_step("3", &["h3"])]);
    fixture.report(&run, "1@h1#1", Changed);
    (fixture, run)
}

fn give_up(fixture: &mut EngineFixture, run: &RunId, task: &str) -> ProposalResult {
    let task = fixture.task(run, task);
    let is_listed = fixture.due().dispensable.contains(&task);
    let result =
        fixture.propose(LogCommand::SkipUnreachable { task, evidence: "no session".to_owned(), at_rest: true });
    assert_eq!(is_listed, result == ProposalResult::Done);
    result
}

#[test]
fn undo_starts_without_fence_acknowledgement_of_unreachable_host() {
    let (mut fixture, run) = waiting_for_h2(FeatureLevel::SUPPORTED.0);
    assert_eq!(code(&give_up(&mut fixture, &run, "2@h2#1")), "already", "a run that is not aborted may await a reboot");
    fixture.abort(&run);
    give_up(&mut fixture, &run, "2@h2#1");
    assert_eq!(fixture.orders(), "1/undo@h1#1");
    fixture.report(&run, "1/undo@h1#1", Changed);
    assert!(fixture.halt_reason(&run).ends_with("on h2, if it ran"), "{}", fixture.halt_reason(&run));
}

#[test]
fn undo_on_unreachable_host_is_left_for_catch_up() {
    let (mut fixture, run) = waiting_for_h2(FeatureLevel::SUPPORTED.0);
    fixture.abort(&run);
    fixture.acknowledge(&run, "h2");
    give_up(&mut fixture, &run, "1/undo@h1#1");
    assert!(fixture.halt_reason(&run).contains("not undone: 1/undo on h1"));
    let skipped = &fixture.group().skipped[&name::<baton_model::ids::HostName>("h1")];
    assert_eq!(Vec::from_iter(skipped.tasks.iter().map(|task| task.action.as_str())), ["service.start"]);
}

#[test]
fn skip_takes_effect_on_unreachable_host_but_retry_waits() {
    let (mut fixture, run) = waiting_for_h2(FeatureLevel::SUPPORTED.0);
    let mut retried = fixture.clone();
    fixture.skip(&run, Some("2"), None);
    give_up(&mut fixture, &run, "2@h2#1");
    assert_eq!(fixture.orders(), "3@h3#1");
    retried.report(&run, "2@h2#1", Unknown);
    retried.retry(&run, None, None);
    assert_eq!(code(&give_up(&mut retried, &run, "2@h2#1")), "already");
}

#[test]
fn abort_waits_below_level_8() {
    let (mut fixture, run) = waiting_for_h2(7);
    fixture.abort(&run);
    assert_eq!(code(&give_up(&mut fixture, &run, "2@h2#1")), "already");
}

#[test]
fn override_of_check_that_abort_does_not_reach_is_refused() {
    let mut fixture = EngineFixture::new();
    let check = baton_model::plan::StepOperation::ProveUnreachable {
        endpoints: vec!["h1:1".to_owned()],
        from: 1,
        guard: Some("alive".to_owned()),
    };
    let run = fixture.start_steps([action_step("1", &["h1"]), step_with("2", check)]);
    fixture.abort(&run);
    let result = fixture.propose(LogCommand::OverrideGuard { run, guard: "alive".to_owned() });
    assert!(
        matches!(&result, ProposalResult::Refused { fault } if fault.message.contains("it is being aborted")),
        "{result:?}"
    );
}
