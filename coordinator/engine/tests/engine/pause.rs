//! Tests pausing and resuming a single run.

use baton_engine::command::{LogCommand, ProposalResult};
use baton_model::{
    ids::{RunId, StepId},
    outcome::TaskOutcome::*,
    plan::PlanStep,
};

use crate::{fixture::*, windows::window};

fn start() -> (EngineFixture, RunId) {
    let mut fixture = EngineFixture::new();
    let run = fixture.start(["1", "2", "3.1"].map(|id| vec![undoable(id, &["h1"])]).into());
    (fixture, run)
}

fn pause(fixture: &mut EngineFixture, run: &RunId, before: Option<&str>) -> ProposalResult {
    fixture.propose(LogCommand::PauseRun { run: run.clone(), before: before.map(|id| StepId(id.to_owned())) })
}

#[test]
fn paused_run_finishes_its_step_and_never_times_out() {
    let (mut fixture, run) = start();
    pause(&mut fixture, &run, None);
    fixture.report(&run, "1@h1#1", Failed);
    fixture.retry(&run, None, None);
    fixture.report(&run, "1@h1#2", Changed);
    fixture.advance_clock(86_400);
    assert_eq!(fixture.due(), Default::default());
    fixture.propose(LogCommand::ResumeRun { run });
    assert_eq!(fixture.orders(), "2@h1#1");
}

#[test]
fn later_pause_lets_paused_run_continue_to_that_step() {
    let (mut fixture, run) = start();
    pause(&mut fixture, &run, None);
    fixture.report(&run, "1@h1#1", Changed);
    pause(&mut fixture, &run, Some("3"));
    assert_eq!(code(&fixture.report(&run, "2@h1#1", Changed)), "done");
    assert_eq!(fixture.orders(), "");
}

#[test]
fn pause_before_started_or_unknown_step_is_refused() {
    let (mut fixture, run) = start();
    for step in ["1", "9", "3."] {
        assert_eq!(code(&pause(&mut fixture, &run, Some(step))), "BTN-0274", "{step}");
    }
}

#[test]
fn pause_and_resume_keep_a_later_pause() {
    let (mut fixture, run) = start();
    pause(&mut fixture, &run, Some("3"));
    pause(&mut fixture, &run, None);
    fixture.propose(LogCommand::ResumeRun { run: run.clone() });
    assert_eq!(fixture.run(&run).pause().map(|pause| pause.stage), Some(2));
}

#[test]
fn abort_rolls_back_paused_run() {
    let (mut fixture, run) = start();
    pause(&mut fixture, &run, None);
    fixture.report(&run, "1@h1#1", Changed);
    fixture.abort(&run);
    assert_eq!(fixture.orders(), "1/undo@h1#1");
}

#[test]
fn window_that_passes_during_pause_starts_no_step() {
    let mut fixture = EngineFixture::new();
    let step = PlanStep { window: Some(window("night", &[(100, 200), (900, 1_000)])), ..undoable("1", &["h1"]) };
    let run = fixture.start_steps([step]);
    pause(&mut fixture, &run, None);
    fixture.advance_clock(150);
    fixture.open_window(&run, 0, &[0, 0, 0]);
    fixture.advance_clock(150);
    fixture.propose(LogCommand::ResumeRun { run });
    assert_eq!(fixture.orders(), "");
    fixture.advance_clock(650);
    assert_eq!(fixture.due().openings.len(), 1);
}
