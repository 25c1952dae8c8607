//! Tests aborted runs: how they are undone, what they leave behind, and what they report.

use baton_engine::{
    command::{AutomaticFailoverAction, LogCommand, ProposalResult},
    state::MemberUnavailability,
};
use baton_model::{
    ids::{Epoch, RunId, StepId},
    outcome::TaskOutcome::*,
    plan::{PlanDisplayText, PlanStep, StepOperation, UnreachableHostPolicy},
    time::TimeSpan,
};

use crate::fixture::{EngineFixture, action_step, code, group, name, operator, step_with, transfer, undoable};

fn member_status(world: &EngineFixture, member: &str) -> Option<MemberUnavailability> {
    world.state.groups[&group()].standings.get(member).cloned()
}

#[test]
fn undo_step_respects_parallel_limit_of_original_step() {
    let orders = |level| {
        let mut world = EngineFixture::at_level(level);
        let mut step = undoable("1", &["h1", "h2"]);
        step.parallel = Some(1);
        let run = world.start(vec![vec![step], vec![action_step("2", &["h3"])]]);
        world.report(&run, "1@h1#1", Changed);
        world.report(&run, "1@h2#1", Changed);
        world.report(&run, "2@h3#1", Failed);
        world.abort(&run);
        let timeout = world.run(&run).steps[&StepId("1/undo".to_owned())].tasks[0].timeout;
        let first = world.orders();
        world.report(&run, "1/undo@h1#1", Changed);
        let second = world.orders();
        world.report(&run, "1/undo@h2#1", Changed);
        assert_eq!(world.phase(&run), "rolled back");
        (first, second, timeout)
    };
    let one = |host: &str| format!("1/undo@{host}#1");
    // The undo gets the action's own five-minute timeout for starting a service, not the step's one-minute timeout.
    assert_eq!(orders(4), (one("h1"), one("h2"), TimeSpan::from_secs(300)));
    assert_eq!(orders(3), (format!("{} {}", one("h1"), one("h2")), one("h2"), TimeSpan::from_secs(60)));
}

#[test]
fn host_skipped_before_dispatch_gets_no_undo() {
    let mut world = EngineFixture::at_level(4);
    let mut step = undoable("1", &["h1", "h2"]);
    step.unreachable = UnreachableHostPolicy::Skip;
    let run = world.start(vec![vec![step], vec![action_step("2", &["h3"])]]);
    let task = world.task(&run, "1@h1#1");
    world.propose(LogCommand::SkipUnreachable { task, evidence: "no session".to_owned(), at_rest: false });
    let task = world.task(&run, "1@h2#1");
    world.propose(LogCommand::RecordDispatch { tasks: vec![task] });
    world.report(&run, "1@h2#1", Changed);
    world.report(&run, "2@h3#1", Failed);
    world.abort(&run);
    assert_eq!(world.orders(), "1/undo@h2#1");
    world.report(&run, "1/undo@h2#1", Changed);
    assert_eq!(world.phase(&run), "rolled back");
}

/// After the abort, the old primary keeps accepting writes, so the rejoined member's data is stale again.
#[test]
fn abort_before_role_transfer_detaches_rejoined_member_again() {
    let after = |level| {
        let mut world = EngineFixture::at_level(level);
        world.start(vec![vec![transfer("1", true)]]);
        let before = member_status(&world, "db1");
        assert!(matches!(before, Some(MemberUnavailability::Detached { .. })));
        let back = step_with("1", StepOperation::Rejoin { member: name("db1") });
        let run = world.start(vec![vec![back], vec![action_step("2", &["h1"])], vec![transfer("3", false)]]);
        assert_eq!(member_status(&world, "db1"), None);
        world.report(&run, "2@h1#1", Failed);
        world.abort(&run);
        assert_eq!(world.phase(&run), "aborted");
        member_status(&world, "db1") == before
    };
    assert!(after(4));
    assert!(!after(3), "old logs must replay unchanged");
}

#[test]
fn abort_clears_detached_status_only_after_full_undo() {
    let detached = |first: PlanStep| {
        let mut world = EngineFixture::at_level(4);
        let because = PlanDisplayText { text: "paused".to_owned(), deferred: false };
        let detach = step_with("2", StepOperation::Detach { member: name("db2"), because });
        let mut check = action_step("3", &["h3"]);
        let StepOperation::Act { tasks } = &mut check.work else { panic!("an action") };
        tasks[0].action = "service.running".to_owned();
        let run = world.start(vec![vec![first], vec![detach], vec![check]]);
        world.report(&run, "1@h1#1", Changed);
        world.report(&run, "3@h3#1", Failed);
        world.abort(&run);
        world.report(&run, "1/undo@h1#1", Changed);
        assert!(world.run(&run).phase.is_finished());
        member_status(&world, "db2").is_some()
    };
    assert!(!detached(undoable("1", &["h1"])));
    assert!(detached(action_step("1", &["h1"])), "it may be paused still");
}

/// Scenario: the database has failed over, and a service that depends on it is restarted on its old host.
#[test]
fn abort_lists_steps_that_it_could_not_undo() {
    let ends = |level, steps: [PlanStep; 2], outcome| {
        let mut world = EngineFixture::at_level(level);
        let run =
            world.start(steps.into_iter().map(|step| vec![step]).chain([vec![action_step("3", &["h3"])]]).collect());
        world.report(&run, "1@h1#1", Changed);
        world.report(&run, "2@h2#1", outcome);
        world.skip(&run, Some("2"), None);
        world.report(&run, "3@h3#1", Failed);
        world.abort(&run);
        world.report(&run, "1/undo@h1#1", Changed);
        match world.phase(&run) {
            "aborted" => world.halt_reason(&run),
            phase => phase.to_owned(),
        }
    };
    let steps = || [undoable("1", &["h1"]), action_step("2", &["h2"])];
    let stays = "stays done, since it has no undo: step 2 \"step 2\" on h2";
    assert_eq!(ends(4, steps(), Changed), format!("undone: 1; {stays}"));
    assert_eq!(ends(4, steps(), Unknown), format!("undone: 1; {stays}"), "the outcome is unknown");
    assert_eq!(ends(4, steps(), Unchanged), "rolled back");
    assert_eq!(ends(3, steps(), Changed), "rolled back", "old logs must replay unchanged");
    let bare = [action_step("1", &["h1"]), action_step("2", &["h2"])];
    let both = "undone: 0; stays done, since it has no undo: step 1 \"step 1\" on h1, step 2 \"step 2\" on h2";
    assert_eq!(ends(4, bare, Changed), both);
}

#[test]
fn abort_after_role_transfer_lists_unfinished_steps() {
    let mut world = EngineFixture::at_level(4);
    let run =
        world.start(vec![vec![transfer("1", false)], vec![action_step("2", &["h1"])], vec![action_step("3", &["h2"])]]);
    world.report(&run, "2@h1#1", Failed);
    world.abort(&run);
    let why = world.halt_reason(&run);
    assert!(why.contains("db2 is primary. Not done: step 2 \"step 2\", step 3 \"step 3\"."), "{why}");
    assert_eq!(unresolved_run(&world), Some(run));
}

fn unresolved_run(world: &EngineFixture) -> Option<RunId> {
    world.state.unresolved_aborted_run(&group()).map(|run| run.id.clone())
}

#[test]
fn aborted_run_is_resolved_by_operator_or_later_successful_run() {
    let rearm = |world: &mut EngineFixture| {
        world.propose(LogCommand::SetAutomatic { group: group(), word: AutomaticFailoverAction::Rearm })
    };
    let aborted = |steps: Vec<Vec<PlanStep>>, done: &str, failed: &str| {
        let mut world = EngineFixture::at_level(4);
        let run = world.start(steps);
        world.report(&run, done, Changed);
        world.report(&run, failed, Failed);
        world.abort(&run);
        (world, run)
    };
    // The role has moved, and a different kind of run does not resolve the unfinished steps.
    let (mut world, run) = aborted(
        vec![vec![transfer("1", false)], vec![action_step("2", &["h1"])], vec![action_step("3", &["h2"])]],
        "2@h1#1",
        "3@h2#1",
    );
    world.start(vec![]);
    assert_eq!(unresolved_run(&world), Some(run.clone()));
    assert_eq!((rearm(&mut world), unresolved_run(&world)), (ProposalResult::Done, None));
    assert_eq!(world.run(&run).history.back().map(|line| line.what.as_str()), Some("what it left is settled"));
    assert_eq!(rearm(&mut world), ProposalResult::Already);
    // The role has not moved, and the service is down.
    let stopped = || vec![vec![action_step("1", &["h1"])], vec![action_step("2", &["h2"])]];
    let (mut world, run) = aborted(stopped(), "1@h1#1", "2@h2#1");
    assert_eq!(unresolved_run(&world), Some(run.clone()));
    let mut again = world.clone();
    again.start(vec![]);
    assert_eq!(unresolved_run(&again), None, "the same runbook, to the same member");
    world.start(vec![vec![transfer("1", false)]]);
    assert_eq!(unresolved_run(&world), None);
    // Everything was undone.
    let (mut world, run) =
        aborted(vec![vec![undoable("1", &["h1"])], vec![action_step("2", &["h2"])]], "1@h1#1", "2@h2#1");
    world.report(&run, "1/undo@h1#1", Changed);
    assert_eq!((world.phase(&run), unresolved_run(&world)), ("rolled back", None));
}

#[test]
fn abort_before_role_transfer_undoes_steps_in_reverse_order() {
    let mut world = EngineFixture::new();
    let run = world.start(vec![
        vec![undoable("1", &["h1", "h2"])],
        vec![undoable("2", &["h2"])],
        vec![undoable("3", &["h3"])],
        vec![transfer("4", false)],
    ]);
    world.report(&run, "1@h1#1", Changed);
    world.report(&run, "1@h2#1", Unchanged);
    world.report(&run, "2@h2#1", Changed);
    assert_eq!(
        code(&world.propose_as(operator("anna"), " ", None, LogCommand::AbortRun { run: run.clone() })),
        "BTN-0122"
    );
    assert_eq!(world.abort(&run), ProposalResult::Done);
    assert_eq!((world.phase(&run), world.orders().as_str(), world.due().fences.len()), ("aborting", "", 1));
    assert_eq!(world.abort(&run), ProposalResult::Already);
    let index = world.due().fences[0].index;
    let early = LogCommand::AcknowledgeFence { run: run.clone(), host: name("h3"), index: index - 1 };
    assert_eq!(world.propose(early), ProposalResult::Already, "an older fence does not count");
    world.acknowledge(&run, "h3");
    // Step 3 has an unknown outcome, so it is undone too.
    assert_eq!(world.orders(), "3/undo@h3#1");
    world.report(&run, "3/undo@h3#1", Unchanged);
    assert_eq!(world.orders(), "2/undo@h2#1");
    world.report(&run, "2/undo@h2#1", Changed);
    assert_eq!(world.orders(), "1/undo@h1#1");
    world.report(&run, "1/undo@h1#1", Changed);
    assert_eq!((world.phase(&run), world.primary().1), ("rolled back", Epoch(1)));
}

#[test]
fn abandoned_undo_is_not_reported_as_rolled_back() {
    let mut world = EngineFixture::new();
    let run =
        world.start(vec![vec![undoable("1", &["h1"])], vec![undoable("2", &["h2"])], vec![action_step("3", &["h3"])]]);
    world.report(&run, "1@h1#1", Changed);
    world.report(&run, "2@h2#1", Changed);
    world.report(&run, "3@h3#1", Failed);
    world.abort(&run);
    world.report(&run, "2/undo@h2#1", Changed);
    world.report(&run, "1/undo@h1#1", Failed);
    assert_eq!(world.phase(&run), "abort halted");
    world.abort(&run);
    assert_eq!(world.phase(&run), "aborted");
    assert_eq!(world.halt_reason(&run), "undone: 1; not undone: 1/undo on h1");
}

/// The host was unreachable when the step started, so its attempt outlasts the coordinators' deadline.
#[test]
fn undo_first_cancels_skipped_attempt_with_unknown_outcome() {
    let mut world = EngineFixture::at_level(4);
    let run = world.start(vec![vec![undoable("1", &["h1"])], vec![action_step("2", &["h2"])]]);
    let first = world.due().orders.remove(0);
    assert!(!first.fences_older_orders());
    world.advance_clock(90);
    world.propose(LogCommand::ExpireTask { task: first.task });
    assert_eq!(world.skip(&run, None, None), ProposalResult::Done);
    world.report(&run, "2@h2#1", Failed);
    world.abort(&run);
    let work = world.due();
    assert!(work.fences.is_empty(), "the log asks for no fence");
    let undo = &work.orders[0];
    assert_eq!(undo.task, world.task(&run, "1/undo@h1#1"));
    assert!(undo.fences_older_orders() && undo.index > first.index);
}

#[test]
fn retried_task_reporting_unchanged_is_still_undone() {
    let mut world = EngineFixture::new();
    let run = world.start(vec![vec![undoable("1", &["h1"])], vec![action_step("2", &["h2"])]]);
    world.report(&run, "1@h1#1", Failed);
    world.retry(&run, None, None);
    world.report(&run, "1@h1#2", Unchanged);
    world.report(&run, "2@h2#1", Failed);
    world.abort(&run);
    assert_eq!(world.orders(), "1/undo@h1#1");
}

#[test]
fn abort_after_role_transfer_undoes_nothing() {
    let mut world = EngineFixture::new();
    let run =
        world.start(vec![vec![undoable("1", &["h1"])], vec![transfer("2", true)], vec![action_step("3", &["h3"])]]);
    world.report(&run, "1@h1#1", Changed);
    world.report(&run, "3@h3#1", Failed);
    world.abort(&run);
    let why = "the role has moved: db2 is primary; to go back, run a switchover to db1";
    assert_eq!((world.phase(&run), world.halt_reason(&run).as_str()), ("aborted", why));
}
