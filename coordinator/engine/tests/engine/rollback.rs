//! Tests the automatic rollback of a run when a step with `on_failure: rollback` fails.

use baton_engine::command::{AutomaticFailoverAction, LogCommand};
use baton_model::{
    outcome::TaskOutcome::*,
    plan::{PlanStep, StepFailurePolicy},
};

use crate::fixture::*;

fn rolling_back(step: PlanStep) -> PlanStep {
    PlanStep { on_failure: StepFailurePolicy::Rollback, ..step }
}

#[test]
fn failed_step_with_rollback_setting_rolls_back_the_run() {
    let mut fixture = EngineFixture::new();
    let stages = vec![
        vec![undoable("1", &["h1"])],
        vec![rolling_back(undoable("2", &["h2", "h3"]))],
        vec![transfer("3", false)],
    ];
    let run = fixture.start(stages);
    fixture.report(&run, "1@h1#1", Changed);
    fixture.report(&run, "2@h2#1", Failed);
    assert_eq!((fixture.phase(&run), fixture.orders().as_str()), ("aborting", ""), "h3 may still be running");
    fixture.acknowledge(&run, "h3");
    for task in ["2/undo@h2#1", "2/undo@h3#1", "1/undo@h1#1"] {
        fixture.report(&run, task, Changed);
    }
    assert_eq!(fixture.phase(&run), "rolled back");
    assert!(fixture.group().rollback.as_ref().is_some_and(|rollback| rollback.cause.contains("h2")));
    let rearm = LogCommand::SetAutomatic { group: group(), word: AutomaticFailoverAction::Rearm };
    fixture.propose_as(operator("ana"), "checked", None, rearm);
    assert_eq!(fixture.group().rollback, None);
}

#[test]
fn run_halts_without_rollback_after_unknown_outcome_or_role_transfer() {
    for (stages, outcome) in [
        (vec![vec![rolling_back(action_step("1", &["h1"]))], vec![transfer("2", false)]], Unknown),
        (vec![vec![transfer("0", false)], vec![rolling_back(action_step("1", &["h1"]))]], Failed),
    ] {
        let mut fixture = EngineFixture::new();
        let run = fixture.start(stages);
        fixture.report(&run, "1@h1#1", outcome);
        assert_eq!(fixture.phase(&run), "halted");
    }
}
