//! Tests aborted runs: how they are undone, what they leave behind, and what they report.

use baton_engine::{
    command::{AutomaticFailoverAction, LogCommand, ProposalResult},
    state::MemberUnavailability,
};
use baton_model::{
    ids::{Epoch, RunId, StepId},
    outcome::TaskOutcome::*,
    plan::{PlanStep, UnreachableHostPolicy},
    time::TimeSpan,
};

use crate::{fixture::*, owed_steps::owed};

fn member_status(fixture: &EngineFixture, member: &str) -> Option<MemberUnavailability> {
    fixture.group().standings.get(member).cloned()
}

#[test]
fn undo_step_respects_parallel_limit_of_original_step() {
    let orders = |level| {
        let mut fixture = EngineFixture::at_level(level);
        let step = PlanStep { parallel: Some(1), ..undoable("1", &["h1", "h2"]) };
        let run = fixture.start_steps([step, action_step("2", &["h3"])]);
        fixture.report(&run, "1@h1#1", Changed);
        fixture.report(&run, "1@h2#1", Changed);
        fixture.report(&run, "2@h3#1", Failed);
        fixture.abort(&run);
        let timeout = fixture.run(&run).steps[&StepId("1/undo".to_owned())].tasks[0].timeout;
        let first = fixture.orders();
        fixture.report(&run, "1/undo@h1#1", Changed);
        let second = fixture.orders();
        fixture.report(&run, "1/undo@h2#1", Changed);
        assert_eq!(fixture.phase(&run), "rolled back");
        (first, second, timeout)
    };
    let one = |host: &str| format!("1/undo@{host}#1");
    // The undo gets the action's own five-minute timeout for starting a service, not the step's one-minute timeout.
    assert_eq!(orders(4), (one("h1"), one("h2"), TimeSpan::from_secs(300)));
    assert_eq!(orders(3), (format!("{} {}", one("h1"), one("h2")), one("h2"), TimeSpan::from_secs(60)));
}

#[test]
fn abort_undoes_nothing_on_host_that_never_received_its_task() {
    let mut fixture = EngineFixture::new();
    let step = PlanStep { unreachable: UnreachableHostPolicy::Skip, ..undoable("1", &["h1", "h2"]) };
    let run = fixture.start_steps([step, action_step("2", &["h3"])]);
    let task = fixture.task(&run, "1@h1#1");
    fixture.propose(LogCommand::SkipUnreachable { task, evidence: "no session".to_owned(), at_rest: false });
    let task = fixture.task(&run, "1@h2#1");
    fixture.propose(LogCommand::RecordDispatch { tasks: vec![task] });
    fixture.report(&run, "1@h2#1", Changed);
    fixture.report(&run, "2@h3#1", Failed);
    fixture.abort(&run);
    assert_eq!(fixture.orders(), "1/undo@h2#1");
    fixture.report(&run, "1/undo@h2#1", Changed);
    assert_eq!(fixture.phase(&run), "rolled back");
}

/// If the run rejoined a member as a standby, the abort must mark that member as out of replication again. The primary
/// keeps accepting writes after the abort, so the member's data becomes stale.
#[test]
fn abort_before_role_transfer_marks_rejoined_standby_as_detached_again() {
    let after = |level| {
        let mut fixture = EngineFixture::at_level(level);
        fixture.start_steps([transfer("1", true)]);
        let before = member_status(&fixture, "db1");
        assert!(matches!(before, Some(MemberUnavailability::Detached { .. })));
        let back = rejoin_step("1", "db1");
        let run = fixture.start_steps([back, action_step("2", &["h1"]), transfer("3", false)]);
        assert_eq!(member_status(&fixture, "db1"), None);
        fixture.report(&run, "2@h1#1", Failed);
        fixture.abort(&run);
        assert_eq!(fixture.phase(&run), "aborted");
        member_status(&fixture, "db1") == before
    };
    assert!(after(4));
    assert!(!after(3), "old logs must replay unchanged");
}

#[test]
fn abort_reattaches_standby_only_if_all_other_changes_were_undone() {
    let detached = |first: PlanStep| {
        let mut fixture = EngineFixture::new();
        let check = acting("3", "h3", "service.running");
        let run = fixture.start_steps([first, detach("2", "db2", "paused"), check]);
        fixture.report(&run, "1@h1#1", Changed);
        fixture.report(&run, "3@h3#1", Failed);
        fixture.abort(&run);
        fixture.report(&run, "1/undo@h1#1", Changed);
        assert!(fixture.run(&run).phase.is_finished());
        member_status(&fixture, "db2").is_some()
    };
    assert!(!detached(undoable("1", &["h1"])));
    assert!(detached(action_step("1", &["h1"])), "the member stays detached if a step was not undone");
}

/// If an aborted run changed a host in a step that has no undo action, the run must list that step instead of reporting
/// a full rollback.
#[test]
fn abort_lists_steps_that_it_could_not_undo() {
    let ends = |level, steps: [PlanStep; 2], outcome| {
        let mut fixture = EngineFixture::at_level(level);
        let run = fixture.start_steps(steps.into_iter().chain([action_step("3", &["h3"])]));
        fixture.report(&run, "1@h1#1", Changed);
        fixture.report(&run, "2@h2#1", outcome);
        fixture.skip(&run, Some("2"), None);
        fixture.report(&run, "3@h3#1", Failed);
        fixture.abort(&run);
        fixture.report(&run, "1/undo@h1#1", Changed);
        match fixture.phase(&run) {
            "aborted" => fixture.halt_reason(&run),
            phase => phase.to_owned(),
        }
    };
    let steps = || [undoable("1", &["h1"]), action_step("2", &["h2"])];
    let stays = "still in effect (no undo action): step 2 \"step 2\" on h2";
    assert_eq!(ends(4, steps(), Changed), format!("undone: 1; {stays}"));
    assert_eq!(ends(4, steps(), Unknown), format!("undone: 1; {stays}"), "the outcome is unknown");
    assert_eq!(ends(4, steps(), Unchanged), "rolled back");
    assert_eq!(ends(3, steps(), Changed), "rolled back", "old logs must replay unchanged");
    let bare = [action_step("1", &["h1"]), action_step("2", &["h2"])];
    let both = "undone: 0; still in effect (no undo action): step 1 \"step 1\" on h1, step 2 \"step 2\" on h2";
    assert_eq!(ends(4, bare, Changed), both);
}

#[test]
fn abort_after_role_transfer_lists_unfinished_steps() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([transfer("1", false), action_step("2", &["h1"]), action_step("3", &["h2"])]);
    fixture.report(&run, "2@h1#1", Failed);
    fixture.abort(&run);
    let why = fixture.halt_reason(&run);
    assert!(why.contains("db2 is primary. Steps not completed: step 2 \"step 2\", step 3 \"step 3\""), "{why}");
    assert_eq!(unresolved_run(&fixture), Some(run));
    assert_eq!(owed(&fixture), "2@h1 3@h2");
}

fn unresolved_run(fixture: &EngineFixture) -> Option<RunId> {
    fixture.state.unresolved_aborted_run(&group()).map(|run| run.id.clone())
}

#[test]
fn operator_or_later_successful_run_marks_aborted_run_as_resolved() {
    let rearm = |fixture: &mut EngineFixture| fixture.set_automatic(AutomaticFailoverAction::Rearm);
    let aborted = |steps: Vec<Vec<PlanStep>>, done: &str, failed: &str| {
        let mut fixture = EngineFixture::new();
        let run = fixture.start(steps);
        fixture.report(&run, done, Changed);
        fixture.report(&run, failed, Failed);
        fixture.abort(&run);
        (fixture, run)
    };
    // Case 1: the run is aborted after the primary role has moved. The changes that it left behind still need attention
    // after an unrelated run. They count as resolved once an operator re-enables automatic failover (`rearm`).
    let (mut fixture, run) = aborted(
        vec![vec![transfer("1", false)], vec![action_step("2", &["h1"])], vec![action_step("3", &["h2"])]],
        "2@h1#1",
        "3@h2#1",
    );
    fixture.start(vec![]);
    assert_eq!(unresolved_run(&fixture), Some(run.clone()));
    assert_eq!((rearm(&mut fixture), unresolved_run(&fixture)), (ProposalResult::Done, None));
    assert_eq!(
        fixture.run(&run).history.back().map(|line| line.what.as_str()),
        Some("the changes left by this run were marked as resolved")
    );
    assert_eq!(rearm(&mut fixture), ProposalResult::Already);
    // Case 2: the run is aborted before the primary role has moved, and leaves a service stopped. This counts as
    // resolved once the same runbook succeeds or the primary role moves.
    let stopped = || vec![vec![action_step("1", &["h1"])], vec![action_step("2", &["h2"])]];
    let (mut fixture, run) = aborted(stopped(), "1@h1#1", "2@h2#1");
    assert_eq!(unresolved_run(&fixture), Some(run.clone()));
    let mut again = fixture.clone();
    again.start(vec![]);
    assert_eq!(unresolved_run(&again), None, "the same runbook, to the same member");
    fixture.start_steps([transfer("1", false)]);
    assert_eq!(unresolved_run(&fixture), None);
    // Case 3: the abort undoes every change, so there is nothing to resolve.
    let (mut fixture, run) =
        aborted(vec![vec![undoable("1", &["h1"])], vec![action_step("2", &["h2"])]], "1@h1#1", "2@h2#1");
    fixture.report(&run, "1/undo@h1#1", Changed);
    assert_eq!((fixture.phase(&run), unresolved_run(&fixture)), ("rolled back", None));
}

#[test]
fn abort_before_role_transfer_undoes_steps_in_reverse_order() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([
        undoable("1", &["h1", "h2"]),
        undoable("2", &["h2"]),
        undoable("3", &["h3"]),
        transfer("4", false),
    ]);
    fixture.report(&run, "1@h1#1", Changed);
    fixture.report(&run, "1@h2#1", Unchanged);
    fixture.report(&run, "2@h2#1", Changed);
    assert_eq!(
        code(&fixture.propose_as(operator("anna"), " ", None, LogCommand::AbortRun { run: run.clone() })),
        "BTN-0122"
    );
    assert_eq!(fixture.abort(&run), ProposalResult::Done);
    assert_eq!((fixture.phase(&run), fixture.orders().as_str(), fixture.due().fences.len()), ("aborting", "", 1));
    assert_eq!(fixture.abort(&run), ProposalResult::Already);
    let index = fixture.due().fences[0].index;
    let early = LogCommand::AcknowledgeFence { run: run.clone(), host: name("h3"), index: index - 1 };
    assert_eq!(fixture.propose(early), ProposalResult::Already, "an older fence does not count");
    fixture.acknowledge(&run, "h3");
    // Step 3 has an unknown outcome, so it is undone too.
    assert_eq!(fixture.orders(), "3/undo@h3#1");
    fixture.report(&run, "3/undo@h3#1", Unchanged);
    assert_eq!(fixture.orders(), "2/undo@h2#1");
    fixture.report(&run, "2/undo@h2#1", Changed);
    assert_eq!(fixture.orders(), "1/undo@h1#1");
    fixture.report(&run, "1/undo@h1#1", Changed);
    assert_eq!((fixture.phase(&run), fixture.primary().1), ("rolled back", Epoch(1)));
}

#[test]
fn failed_undo_halts_abort_until_operator_retries() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([undoable("1", &["h1"]), action_step("2", &["h2"])]);
    fixture.report(&run, "1@h1#1", Changed);
    fixture.report(&run, "2@h2#1", Failed);
    fixture.abort(&run);
    fixture.report(&run, "1/undo@h1#1", Failed);
    assert_eq!(fixture.phase(&run), "abort halted");

    assert_eq!(fixture.retry(&run, None, None), ProposalResult::Done);
    assert_eq!(fixture.orders(), "1/undo@h1#2");
    fixture.report(&run, "1/undo@h1#2", Changed);
    assert_eq!(fixture.phase(&run), "rolled back");
}

#[test]
fn abandoned_undo_is_not_reported_as_rolled_back() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([undoable("1", &["h1"]), undoable("2", &["h2"]), action_step("3", &["h3"])]);
    fixture.report(&run, "1@h1#1", Changed);
    fixture.report(&run, "2@h2#1", Changed);
    fixture.report(&run, "3@h3#1", Failed);
    fixture.abort(&run);
    fixture.report(&run, "2/undo@h2#1", Changed);
    fixture.report(&run, "1/undo@h1#1", Failed);
    assert_eq!(fixture.phase(&run), "abort halted");
    fixture.abort(&run);
    assert_eq!(fixture.phase(&run), "aborted");
    assert_eq!(fixture.halt_reason(&run), "undone: 1; not undone: 1/undo on h1");
}

/// A task that timed out without a report may still be running on its host, even after an operator has skipped it. The
/// task must be cancelled before its undo action starts.
#[test]
fn undoing_skipped_task_cancels_it_if_it_may_still_run() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([undoable("1", &["h1"]), action_step("2", &["h2"])]);
    let first = fixture.due().orders.remove(0);
    assert!(!first.fences_older_orders());
    fixture.advance_clock(90);
    fixture.propose(LogCommand::ExpireTask { task: first.task });
    assert_eq!(fixture.skip(&run, None, None), ProposalResult::Done);
    fixture.report(&run, "2@h2#1", Failed);
    fixture.abort(&run);
    let work = fixture.due();
    assert!(work.fences.is_empty(), "the log asks for no fence");
    let undo = &work.orders[0];
    assert_eq!(undo.task, fixture.task(&run, "1/undo@h1#1"));
    assert!(undo.fences_older_orders() && undo.index > first.index);
}

#[test]
fn abort_undoes_failed_task_even_if_its_retry_changed_nothing() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([undoable("1", &["h1"]), action_step("2", &["h2"])]);
    fixture.report(&run, "1@h1#1", Failed);
    fixture.retry(&run, None, None);
    fixture.report(&run, "1@h1#2", Unchanged);
    fixture.report(&run, "2@h2#1", Failed);
    fixture.abort(&run);
    assert_eq!(fixture.orders(), "1/undo@h1#1");
}

#[test]
fn abort_after_role_transfer_undoes_nothing() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([undoable("1", &["h1"]), transfer("2", true), action_step("3", &["h3"])]);
    fixture.report(&run, "1@h1#1", Changed);
    fixture.report(&run, "3@h3#1", Failed);
    fixture.abort(&run);
    let why = "the role has moved: db2 is primary. Steps not completed: step 3 \"step 3\"";
    assert_eq!((fixture.phase(&run), fixture.halt_reason(&run).as_str()), ("aborted", why));
}

#[test]
fn abort_reports_saved_evidence_as_a_change_only_below_level_8() {
    let leaves_changes = |level| {
        let mut fixture = EngineFixture::at_level(level);
        let step = acting("1", "h1", "slony.evidence");
        let run = fixture.start_steps([step, action_step("2", &["h3"])]);
        fixture.report(&run, "1@h1#1", Failed);
        fixture.retry(&run, None, None);
        fixture.report(&run, "1@h1#2", Unchanged);
        fixture.report(&run, "2@h3#1", Failed);
        fixture.abort(&run);
        baton_engine::progress::left_changes(fixture.run(&run), fixture.state.level)
    };
    assert_eq!([7, 8].map(leaves_changes), [true, false]);
}
