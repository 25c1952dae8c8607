//! Tests maintenance windows on steps: when a step may start, and who can let it start.

use baton_engine::{
    command::{LogCommand, ProposalResult},
    due::StageAwaitingMaintenanceWindow,
    state::run::StepStatus,
};
use baton_model::{
    ids::{RunId, StepId},
    outcome::TaskOutcome::*,
    plan::{MaintenanceWindowOccurrence, PlanStep, StepCondition, StepMaintenanceWindow, StepOperation},
    time::Moment,
};
use serde_json::json;

use crate::fixture::*;

/// The test clock's start time, in Unix seconds.
pub const BEGIN: u64 = 1_700_000_000;

/// Builds a maintenance window with the given opening and closing times, in seconds after `BEGIN`.
pub fn window(name: &str, openings: &[(u64, u64)]) -> StepMaintenanceWindow {
    let opening = |(from, to): &(u64, u64)| {
        let opens = Moment((BEGIN + from) * 1000);
        MaintenanceWindowOccurrence { opens, closes: Moment((BEGIN + to) * 1000), description: opens.utc() }
    };
    StepMaintenanceWindow {
        name: name.to_owned(),
        definition: "test".to_owned(),
        openings: openings.iter().map(opening).collect(),
    }
}

fn within(mut step: PlanStep, openings: &[(u64, u64)]) -> PlanStep {
    step.window = Some(window("night", openings));
    step
}

fn verdict(fixture: &EngineFixture, run: &RunId, step: &str) -> StepStatus {
    fixture.run(run).steps[&StepId(step.to_owned())].verdict.clone()
}

fn override_window(fixture: &mut EngineFixture, run: &RunId, why: &str) -> ProposalResult {
    let command = LogCommand::OverrideGuard { run: run.clone(), guard: "window".to_owned() };
    fixture.propose_as(operator("ana"), why, None, command)
}

#[test]
fn step_waits_until_coordinators_confirm_maintenance_window_is_open() {
    let mut fixture = EngineFixture::new();
    let night = within(action_step("2", &["h1"]), &[(100, 200)]);
    let run = fixture.start(vec![vec![action_step("1", &["h1"])], vec![night, action_step("3", &["h2"])]]);
    fixture.report(&run, "1@h1#1", Changed);
    // No step of the stage starts, not even step 3, which has no maintenance window.
    assert_eq!((fixture.orders().as_str(), fixture.phase(&run)), ("", "running"));
    assert_eq!(verdict(&fixture, &run, "2"), StepStatus::AwaitsWindow);
    assert_eq!(fixture.due().wake, Some(Moment((BEGIN + 100) * 1000)));
    let last = fixture.run(&run).history.back().expect("a line").what.clone();
    assert_eq!(last, "step 2 waits for window night, which opens 2023-11-14 22:15 UTC");
    fixture.advance_clock(99);
    assert_eq!((fixture.due().openings, fixture.open_window(&run, 1, &[0, 0, 0])), (vec![], ProposalResult::Already));
    fixture.advance_clock(1);
    assert_eq!(fixture.due().openings, [StageAwaitingMaintenanceWindow { run: run.clone(), stage: 1 }]);
    assert_eq!(fixture.orders(), "", "no task is sent without an OpenWindow entry");
    fixture.advance_clock(50);
    assert_eq!(
        fixture.open_window(&run, 0, &[0, 0, 0]),
        ProposalResult::Already,
        "an entry for another stage is ignored"
    );
    assert_eq!(fixture.open_window(&run, 1, &[0, 0, 0]), ProposalResult::Done);
    assert_eq!((fixture.orders().as_str(), fixture.due().openings), ("2@h1#1 3@h2#1", vec![]));
    assert_eq!(fixture.open_window(&run, 1, &[0, 0, 0]), ProposalResult::Already);
    // The maintenance window closes while step 2 is running. A step that has started can still be retried.
    fixture.advance_clock(60);
    fixture.report(&run, "2@h1#1", Failed);
    fixture.retry(&run, None, None);
    assert_eq!(fixture.orders(), "3@h2#1 2@h1#2");
}

#[test]
fn skipping_one_host_leaves_others_waiting_for_maintenance_window() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([within(action_step("1", &["h1", "h2"]), &[(100, 200)]), action_step("2", &["h3"])]);
    assert_eq!(fixture.skip(&run, Some("1"), Some("h1")), ProposalResult::Done);
    assert_eq!((verdict(&fixture, &run, "1"), fixture.orders().as_str()), (StepStatus::AwaitsWindow, ""));
    fixture.advance_clock(100);
    fixture.open_window(&run, 0, &[0, 0, 0]);
    assert_eq!(fixture.orders(), "1@h2#1");
    // Once all hosts of a step are skipped, the run continues without waiting for the maintenance window.
    let run = {
        fixture.report(&run, "1@h2#1", Changed);
        fixture.report(&run, "2@h3#1", Changed);
        fixture.start_steps([within(action_step("1", &["h1", "h2"]), &[(500, 600)]), action_step("2", &["h3"])])
    };
    fixture.skip(&run, Some("1"), Some("h1"));
    fixture.skip(&run, Some("1"), Some("h2"));
    assert_eq!(fixture.orders(), "2@h3#1");
}

#[test]
fn skipping_host_in_one_step_leaves_other_steps_unchanged() {
    let mut fixture = EngineFixture::new();
    let night = |id| within(action_step(id, &["h1", "h2"]), &[(100, 200)]);
    let run = fixture.start(vec![vec![night("1"), night("2")], vec![action_step("3", &["h3"])]]);
    fixture.skip(&run, Some("1"), None);
    let skipped = fixture.run(&run).steps[&StepId("1".to_owned())].clone();
    fixture.advance_clock(1);
    assert_eq!(code(&fixture.skip(&run, Some("1"), Some("h1"))), "BTN-0119");
    assert_eq!(fixture.skip(&run, Some("2"), Some("h1")), ProposalResult::Done);
    assert_eq!(fixture.run(&run).steps[&StepId("1".to_owned())], skipped, "the earlier skip is unchanged");
}

#[test]
fn step_skipped_on_all_hosts_stops_waiting_for_maintenance_window() {
    let mut fixture = EngineFixture::new();
    let without_a_value = |id| {
        let step = with_action(action_step(id, &["h1", "h2"]), "service.stop", json!({ "port": "${nothing.there}" }));
        within(step, &[(0, 50), (500, 600)])
    };
    let run = fixture.start(vec![vec![without_a_value("1"), without_a_value("2")], vec![action_step("3", &["h3"])]]);
    fixture.open_window(&run, 0, &[0, 0, 0]);
    assert_eq!(fixture.phase(&run), "halted");
    fixture.advance_clock(100);
    fixture.skip(&run, Some("1"), Some("h1"));
    fixture.skip(&run, Some("1"), None);
    fixture.skip(&run, Some("2"), None);
    assert_eq!(fixture.orders(), "3@h3#1");
}

/// Each test case gives the log entry's timestamp, each coordinator's clock offset, and whether the step should start.
/// The maintenance window is open from second 100 to second 200.
#[test]
fn maintenance_window_opens_only_when_majority_of_coordinator_clocks_agree() {
    for (at, off, opens) in [
        (150, &[0, 0, 0][..], true),
        (100, &[0, 0, 0], true),
        (99, &[0, 0, 0], false),
        (200, &[0, 0, 0], false),
        (199, &[0, 0, 0], true),
        // The leader's clock is an hour ahead, and no other clock agrees with it.
        (150, &[0, -3600, -3600], false),
        (150, &[0, 0, -3600], true),
        // One coordinator of three is no majority, even if its clock is right.
        (150, &[0], false),
        (150, &[0, 0], true),
        (150, &[], false),
        // The coordinators' clocks are inside the maintenance window, but the log entry's timestamp is not.
        (99, &[20, 20, 20], false),
    ] {
        let mut fixture = EngineFixture::new();
        let run = fixture.start_steps([within(action_step("1", &["h1"]), &[(100, 200)])]);
        fixture.advance_clock(at);
        let answer = fixture.open_window(&run, 0, off);
        assert_eq!((answer == ProposalResult::Done, fixture.orders() == "1@h1#1"), (opens, opens), "{at} {off:?}");
    }
}

#[test]
fn parallel_steps_start_only_when_all_maintenance_windows_are_open() {
    let mut fixture = EngineFixture::new();
    let early = within(action_step("1", &["h1"]), &[(100, 200), (400, 500)]);
    let late = within(action_step("2", &["h2"]), &[(150, 300)]);
    let run = fixture.start(vec![vec![early, late]]);
    fixture.advance_clock(120);
    assert_eq!((fixture.due().openings, fixture.open_window(&run, 0, &[0, 0, 0])), (vec![], ProposalResult::Already));
    assert_eq!(fixture.due().wake, Some(Moment((BEGIN + 150) * 1000)));
    fixture.advance_clock(130);
    assert_eq!(fixture.open_window(&run, 0, &[0, 0, 0]), ProposalResult::Already, "the first has closed again");
    assert_eq!(
        (verdict(&fixture, &run, "1"), verdict(&fixture, &run, "2")),
        (StepStatus::AwaitsWindow, StepStatus::AwaitsWindow)
    );
}

#[test]
fn maintenance_window_override_applies_to_all_steps_of_run() {
    let mut fixture = EngineFixture::new();
    let steps = || {
        vec![
            vec![within(action_step("1", &["h1"]), &[(100, 200)])],
            vec![within(action_step("2", &["h1"]), &[(100, 200)])],
        ]
    };
    let mut plan = fixture.plan(steps());
    plan.overrides.insert("window".to_owned(), "the manager said so".to_owned());
    let run = started(fixture.try_start(plan));
    assert_eq!(fixture.orders(), "1@h1#1");
    fixture.report(&run, "1@h1#1", Changed);
    fixture.report(&run, "2@h1#1", Changed);
    assert_eq!(fixture.phase(&run), "succeeded");
    let run = fixture.start(steps());
    assert_eq!(fixture.orders(), "");
    assert_eq!(code(&override_window(&mut fixture, &run, " ")), "BTN-0122");
    let guard = |guard: &str| LogCommand::OverrideGuard { run: run.clone(), guard: guard.to_owned() };
    assert_eq!(code(&fixture.propose(guard("windwo"))), "BTN-0138");
    assert_eq!(override_window(&mut fixture, &run, "the manager said so"), ProposalResult::Done);
    assert_eq!(fixture.orders(), "1@h1#1");
    assert_eq!(override_window(&mut fixture, &run, "again"), ProposalResult::Already);
    fixture.report(&run, "1@h1#1", Changed);
    assert_eq!(fixture.orders(), "2@h1#1");
    let event = fixture.run(&run).history.iter().find(|line| line.what == "override of window").expect("on the record");
    assert_eq!((event.author.why.as_str(), &event.author.who), ("the manager said so", &operator("ana")));
    fixture.report(&run, "2@h1#1", Changed);
    assert_eq!(code(&override_window(&mut fixture, &run, "too late")), "BTN-0127");
    let other = fixture.start_steps([action_step("1", &["h1"])]);
    assert_eq!(code(&override_window(&mut fixture, &other, "no window")), "BTN-0138");
}

#[test]
fn step_waiting_for_maintenance_window_can_be_skipped_or_aborted() {
    let mut fixture = EngineFixture::new();
    let mut never = within(action_step("2", &["h1"]), &[(100, 200)]);
    never.condition = StepCondition::Deferred("found == 7".to_owned());
    let mut find = undoable("1", &["h1"]);
    find.register = Some("found".to_owned());
    let confirmation = within(step_with("3", StepOperation::Confirm { text: "ready?".to_owned() }), &[(100, 200)]);
    let run = fixture.start_steps([find, never, confirmation, within(transfer("4", false), &[(100, 200)])]);
    fixture.report_data(&run, "1@h1#1", Changed, json!(8));
    assert!(
        matches!(verdict(&fixture, &run, "2"), StepStatus::Skipped { .. }),
        "skipped without waiting for the window"
    );
    assert_eq!(verdict(&fixture, &run, "3"), StepStatus::AwaitsWindow);
    let confirm = LogCommand::ConfirmStep { run: run.clone(), step: StepId("3".to_owned()) };
    assert_eq!(code(&fixture.propose(confirm.clone())), "BTN-0116", "confirming the step does not open the window");
    assert_eq!(fixture.skip(&run, Some("3"), None), ProposalResult::Done);
    assert_eq!((verdict(&fixture, &run, "4"), fixture.primary().0.as_str()), (StepStatus::AwaitsWindow, "db1"));
    assert_eq!(code(&fixture.skip(&run, Some("4"), None)), "BTN-0128");
    fixture.advance_clock(150);
    fixture.abort(&run);
    assert_eq!(fixture.orders(), "1/undo@h1#1");
    assert_eq!((fixture.due().openings, fixture.open_window(&run, 3, &[0, 0, 0])), (vec![], ProposalResult::Already));
    fixture.report(&run, "1/undo@h1#1", Changed);
    assert_eq!((fixture.phase(&run), fixture.primary().0.as_str()), ("rolled back", "db1"));
}

#[test]
fn retried_step_that_never_started_waits_for_maintenance_window_again() {
    let mut fixture = EngineFixture::new();
    let mut failing = within(action_step("1", &["h1"]), &[(100, 200), (500, 600)]);
    failing.condition = StepCondition::Deferred("found.deep".to_owned());
    let mut other = action_step("2", &["h2", "h3"]);
    other.parallel = Some(1);
    let run = fixture.start(vec![vec![failing, other]]);
    fixture.advance_clock(150);
    assert_eq!(fixture.open_window(&run, 0, &[0, 0, 0]), ProposalResult::Done);
    assert_eq!((fixture.phase(&run), fixture.orders().as_str()), ("halted", ""));
    fixture.advance_clock(100);
    assert_eq!(fixture.retry(&run, None, None), ProposalResult::Done);
    // The retry does not halt the run at once, although step 1's condition is still invalid. The step first waits for
    // its maintenance window, and the error is reported only when the step starts.
    assert_eq!((fixture.phase(&run), verdict(&fixture, &run, "1")), ("running", StepStatus::AwaitsWindow));
    assert_eq!(fixture.orders(), "2@h2#1");
    fixture.report(&run, "2@h2#1", Changed);
    assert_eq!(fixture.orders(), "2@h3#1");
    assert_eq!(fixture.open_window(&run, 0, &[0, 0, 0]), ProposalResult::Already);
    fixture.advance_clock(300);
    assert_eq!(fixture.open_window(&run, 0, &[0, 0, 0]), ProposalResult::Done);
    assert_eq!(fixture.phase(&run), "halted");
}

#[test]
fn waiting_step_reports_when_maintenance_window_never_opens_again() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([within(action_step("1", &["h1"]), &[(100, 200)])]);
    fixture.advance_clock(300);
    assert_eq!((fixture.due().openings, fixture.due().wake), (vec![], None));
    let plan = &fixture.run(&run).plan;
    let window = plan.stages[0].steps[0].window.as_ref().expect("a window");
    assert_eq!(window.describe_wait(fixture.now), "window night, which does not open again in this plan");
    assert_eq!(
        window.describe_wait(Moment((BEGIN + 150) * 1000)),
        "window night, which is open: the coordinators compare their clocks"
    );
}
