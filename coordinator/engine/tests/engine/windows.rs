//! Tests maintenance windows on steps: when a step may start, and who can let it start.

use baton_engine::{
    command::{LogCommand, ProposalResult},
    due::PendingMaintenanceWindowOpening,
    level::FeatureLevel,
    state::run::StepVerdict,
};
use baton_model::{
    ids::{RunId, StepId},
    outcome::TaskOutcome::*,
    plan::{MaintenanceWindowOccurrence, PlanStep, StepCondition, StepMaintenanceWindow, StepOperation},
    time::Moment,
};
use serde_json::json;

use crate::fixture::{EngineFixture, action_step, code, operator, step_with, transfer, undoable};

/// The test clock's start time, in Unix seconds.
pub const BEGIN: u64 = 1_700_000_000;

/// Builds a window that is open between the given offsets, in seconds from the start time.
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

fn verdict(world: &EngineFixture, run: &RunId, step: &str) -> StepVerdict {
    world.run(run).steps[&StepId(step.to_owned())].verdict.clone()
}

fn override_window(world: &mut EngineFixture, run: &RunId, why: &str) -> ProposalResult {
    world.propose_as(
        operator("ana"),
        why,
        None,
        LogCommand::OverrideGuard { run: run.clone(), guard: "window".to_owned() },
    )
}

#[test]
fn step_waits_until_log_entry_opens_its_window() {
    let mut world = EngineFixture::new();
    let night = within(action_step("2", &["h1"]), &[(100, 200)]);
    let run = world.start(vec![vec![action_step("1", &["h1"])], vec![night, action_step("3", &["h2"])]]);
    world.report(&run, "1@h1#1", Changed);
    // No step of the stage begins, not even one without a window.
    assert_eq!((world.orders().as_str(), world.phase(&run)), ("", "running"));
    assert_eq!(verdict(&world, &run, "2"), StepVerdict::AwaitsWindow);
    assert_eq!(world.due().wake, Some(Moment((BEGIN + 100) * 1000)));
    let last = world.run(&run).history.back().expect("a line").what.clone();
    assert_eq!(last, "step 2 waits for window night, which opens 2023-11-14 22:15 UTC");
    world.advance_clock(99);
    assert_eq!((world.due().openings, world.open_window(&run, 1, &[0, 0, 0])), (vec![], ProposalResult::Already));
    world.advance_clock(1);
    assert_eq!(world.due().openings, [PendingMaintenanceWindowOpening { run: run.clone(), stage: 1 }]);
    assert_eq!(world.orders(), "", "the clock alone lets nothing go");
    world.advance_clock(50);
    assert_eq!(world.open_window(&run, 0, &[0, 0, 0]), ProposalResult::Already, "another stage's");
    assert_eq!(world.open_window(&run, 1, &[0, 0, 0]), ProposalResult::Done);
    assert_eq!((world.orders().as_str(), world.due().openings), ("2@h1#1 3@h2#1", vec![]));
    assert_eq!(world.open_window(&run, 1, &[0, 0, 0]), ProposalResult::Already);
    // The window closes while the step is running. A started step continues.
    world.advance_clock(60);
    world.report(&run, "2@h1#1", Failed);
    world.retry(&run, None, None);
    assert_eq!(world.orders(), "3@h2#1 2@h1#2");
}

#[test]
fn skipping_host_keeps_other_hosts_waiting_for_window() {
    let mut world = EngineFixture::new();
    world.propose(LogCommand::RaiseLevel { level: FeatureLevel(2) });
    let run = world
        .start(vec![vec![within(action_step("1", &["h1", "h2"]), &[(100, 200)])], vec![action_step("2", &["h3"])]]);
    assert_eq!(world.skip(&run, Some("1"), Some("h1")), ProposalResult::Done);
    assert_eq!((verdict(&world, &run, "1"), world.orders().as_str()), (StepVerdict::AwaitsWindow, ""));
    world.advance_clock(100);
    world.open_window(&run, 0, &[0, 0, 0]);
    assert_eq!(world.orders(), "1@h2#1");
    // If no host is left, nothing waits for the window.
    let run = {
        world.report(&run, "1@h2#1", Changed);
        world.report(&run, "2@h3#1", Changed);
        world.start(vec![vec![within(action_step("1", &["h1", "h2"]), &[(500, 600)])], vec![action_step("2", &["h3"])]])
    };
    world.skip(&run, Some("1"), Some("h1"));
    world.skip(&run, Some("1"), Some("h2"));
    assert_eq!(world.orders(), "2@h3#1");
}

#[test]
fn skipping_host_in_one_step_leaves_other_steps_unchanged() {
    let mut world = EngineFixture::new();
    world.propose(LogCommand::RaiseLevel { level: FeatureLevel(2) });
    let night = |id| within(action_step(id, &["h1", "h2"]), &[(100, 200)]);
    let run = world.start(vec![vec![night("1"), night("2")], vec![action_step("3", &["h3"])]]);
    world.skip(&run, Some("1"), None);
    let skipped = world.run(&run).steps[&StepId("1".to_owned())].clone();
    world.advance_clock(1);
    assert_eq!(code(&world.skip(&run, Some("1"), Some("h1"))), "BTN-0119");
    assert_eq!(world.skip(&run, Some("2"), Some("h1")), ProposalResult::Done);
    assert_eq!(world.run(&run).steps[&StepId("1".to_owned())], skipped, "who left it out, when and why stays");
}

#[test]
fn step_skipped_on_all_hosts_needs_no_further_window() {
    let mut world = EngineFixture::new();
    world.propose(LogCommand::RaiseLevel { level: FeatureLevel(2) });
    let without_a_value = |id| {
        let mut step = within(action_step(id, &["h1", "h2"]), &[(0, 50), (500, 600)]);
        let StepOperation::Act { tasks } = &mut step.work else { unreachable!("an action") };
        for task in tasks {
            task.deferred = true;
            task.params = json!({ "port": "${nothing.there}" });
        }
        step
    };
    let run = world.start(vec![vec![without_a_value("1"), without_a_value("2")], vec![action_step("3", &["h3"])]]);
    world.open_window(&run, 0, &[0, 0, 0]);
    assert_eq!(world.phase(&run), "halted");
    world.advance_clock(100);
    world.skip(&run, Some("1"), Some("h1"));
    world.skip(&run, Some("1"), None);
    world.skip(&run, Some("2"), None);
    assert_eq!(world.orders(), "3@h3#1");
}

/// Each case gives the entry's timestamp, each coordinator's clock offset, and whether the step starts.
#[test]
fn window_opens_only_when_majority_of_clocks_agree() {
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
        // The other clocks are inside the window, but the entry's timestamp is not.
        (99, &[20, 20, 20], false),
    ] {
        let mut world = EngineFixture::new();
        let run = world.start(vec![vec![within(action_step("1", &["h1"]), &[(100, 200)])]]);
        world.advance_clock(at);
        let answer = world.open_window(&run, 0, off);
        assert_eq!((answer == ProposalResult::Done, world.orders() == "1@h1#1"), (opens, opens), "{at} {off:?}");
    }
}

#[test]
fn parallel_steps_start_only_when_all_windows_are_open() {
    let mut world = EngineFixture::new();
    let early = within(action_step("1", &["h1"]), &[(100, 200), (400, 500)]);
    let late = within(action_step("2", &["h2"]), &[(150, 300)]);
    let run = world.start(vec![vec![early, late]]);
    world.advance_clock(120);
    assert_eq!((world.due().openings, world.open_window(&run, 0, &[0, 0, 0])), (vec![], ProposalResult::Already));
    assert_eq!(world.due().wake, Some(Moment((BEGIN + 150) * 1000)));
    world.advance_clock(130);
    assert_eq!(world.open_window(&run, 0, &[0, 0, 0]), ProposalResult::Already, "the first has closed again");
    assert_eq!(
        (verdict(&world, &run, "1"), verdict(&world, &run, "2")),
        (StepVerdict::AwaitsWindow, StepVerdict::AwaitsWindow)
    );
}

#[test]
fn window_override_applies_to_all_steps_of_run() {
    let mut world = EngineFixture::new();
    let steps = || {
        vec![
            vec![within(action_step("1", &["h1"]), &[(100, 200)])],
            vec![within(action_step("2", &["h1"]), &[(100, 200)])],
        ]
    };
    let mut plan = world.plan(steps());
    plan.overrides.insert("window".to_owned(), "the manager said so".to_owned());
    let command = LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None };
    let ProposalResult::Started { run } = world.propose(command) else { panic!("not started") };
    assert_eq!(world.orders(), "1@h1#1");
    world.report(&run, "1@h1#1", Changed);
    world.report(&run, "2@h1#1", Changed);
    assert_eq!(world.phase(&run), "succeeded");
    let run = world.start(steps());
    assert_eq!(world.orders(), "");
    assert_eq!(code(&override_window(&mut world, &run, " ")), "BTN-0122");
    let guard = |guard: &str| LogCommand::OverrideGuard { run: run.clone(), guard: guard.to_owned() };
    assert_eq!(code(&world.propose(guard("windwo"))), "BTN-0138");
    assert_eq!(override_window(&mut world, &run, "the manager said so"), ProposalResult::Done);
    assert_eq!(world.orders(), "1@h1#1");
    assert_eq!(override_window(&mut world, &run, "again"), ProposalResult::Already);
    world.report(&run, "1@h1#1", Changed);
    assert_eq!(world.orders(), "2@h1#1");
    let event = world.run(&run).history.iter().find(|line| line.what == "override of window").expect("on the record");
    assert_eq!((event.author.why.as_str(), &event.author.who), ("the manager said so", &operator("ana")));
    world.report(&run, "2@h1#1", Changed);
    assert_eq!(code(&override_window(&mut world, &run, "too late")), "BTN-0127");
    let other = world.start(vec![vec![action_step("1", &["h1"])]]);
    assert_eq!(code(&override_window(&mut world, &other, "no window")), "BTN-0138");
}

#[test]
fn step_waiting_for_window_can_be_skipped_or_aborted() {
    let mut world = EngineFixture::new();
    let mut never = within(action_step("2", &["h1"]), &[(100, 200)]);
    never.condition = StepCondition::Deferred("found == 7".to_owned());
    let mut find = undoable("1", &["h1"]);
    find.register = Some("found".to_owned());
    let confirmation = within(step_with("3", StepOperation::Confirm { text: "ready?".to_owned() }), &[(100, 200)]);
    let run = world.start(vec![
        vec![find],
        vec![never],
        vec![confirmation],
        vec![within(transfer("4", false), &[(100, 200)])],
    ]);
    world.report_data(&run, "1@h1#1", Changed, json!(8));
    assert!(matches!(verdict(&world, &run, "2"), StepVerdict::Skipped { .. }), "left out without waiting");
    assert_eq!(verdict(&world, &run, "3"), StepVerdict::AwaitsWindow);
    let confirm = LogCommand::ConfirmStep { run: run.clone(), step: StepId("3".to_owned()) };
    assert_eq!(code(&world.propose(confirm.clone())), "BTN-0116", "a yes to the question does not open the window");
    assert_eq!(world.skip(&run, Some("3"), None), ProposalResult::Done);
    assert_eq!((verdict(&world, &run, "4"), world.primary().0.as_str()), (StepVerdict::AwaitsWindow, "db1"));
    assert_eq!(code(&world.skip(&run, Some("4"), None)), "BTN-0128");
    world.advance_clock(150);
    world.abort(&run);
    assert_eq!(world.orders(), "1/undo@h1#1");
    assert_eq!((world.due().openings, world.open_window(&run, 3, &[0, 0, 0])), (vec![], ProposalResult::Already));
    world.report(&run, "1/undo@h1#1", Changed);
    assert_eq!((world.phase(&run), world.primary().0.as_str()), ("rolled back", "db1"));
}

#[test]
fn retried_unstarted_step_waits_for_window_again() {
    let mut world = EngineFixture::new();
    let mut failing = within(action_step("1", &["h1"]), &[(100, 200), (500, 600)]);
    failing.condition = StepCondition::Deferred("found.deep".to_owned());
    let mut other = action_step("2", &["h2", "h3"]);
    other.parallel = Some(1);
    let run = world.start(vec![vec![failing, other]]);
    world.advance_clock(150);
    assert_eq!(world.open_window(&run, 0, &[0, 0, 0]), ProposalResult::Done);
    assert_eq!((world.phase(&run), world.orders().as_str()), ("halted", ""));
    world.advance_clock(100);
    assert_eq!(world.retry(&run, None, None), ProposalResult::Done);
    // The condition still cannot be evaluated. That is reported when the step starts, which only happens inside its
    // window.
    assert_eq!((world.phase(&run), verdict(&world, &run, "1")), ("running", StepVerdict::AwaitsWindow));
    assert_eq!(world.orders(), "2@h2#1");
    world.report(&run, "2@h2#1", Changed);
    assert_eq!(world.orders(), "2@h3#1");
    assert_eq!(world.open_window(&run, 0, &[0, 0, 0]), ProposalResult::Already);
    world.advance_clock(300);
    assert_eq!(world.open_window(&run, 0, &[0, 0, 0]), ProposalResult::Done);
    assert_eq!(world.phase(&run), "halted");
}

#[test]
fn step_reports_wait_when_window_has_no_further_opening() {
    let mut world = EngineFixture::new();
    let run = world.start(vec![vec![within(action_step("1", &["h1"]), &[(100, 200)])]]);
    world.advance_clock(300);
    assert_eq!((world.due().openings, world.due().wake), (vec![], None));
    let plan = &world.run(&run).plan;
    let window = plan.stages[0].steps[0].window.as_ref().expect("a window");
    assert_eq!(window.describe_wait(world.now), "window night, which does not open again in this plan");
    assert_eq!(
        window.describe_wait(Moment((BEGIN + 150) * 1000)),
        "window night, which is open: the coordinators compare their clocks"
    );
}
