//! Tests scheduled runs: at most one per group, started once, and never forced.

use baton_engine::{
    codec,
    command::{LogCommand, ProposalResult},
    state::DrillFailback,
};
use baton_model::{
    ids::RunId,
    outcome::TaskOutcome,
    plan::{ExecutionPlan, RunbookKind},
    time::TimeSpan,
};

use crate::{fixture::*, golden::assert_golden};

fn plan(fixture: &EngineFixture) -> ExecutionPlan {
    fixture.plan(vec![vec![transfer("1", false)]])
}

fn schedule(fixture: &mut EngineFixture, seconds: u64, plan: &ExecutionPlan) -> ProposalResult {
    let at = fixture.now.plus(TimeSpan::from_secs(seconds));
    let inputs = [("why".to_owned(), "patch".to_owned())].into();
    fixture.propose(LogCommand::BookRun { at, inputs, plan: Box::new(plan.clone()) })
}

fn scheduled_run_id(fixture: &EngineFixture) -> u64 {
    fixture.group().booking.as_ref().expect("a run is scheduled").number
}

fn start(fixture: &mut EngineFixture, schedule_id: u64) -> ProposalResult {
    let plan = plan(fixture);
    let digest = plan.digest();
    fixture.propose(LogCommand::StartBooked { booking: schedule_id, plan: Box::new(plan), digest })
}

#[test]
fn scheduled_run_starts_once_and_records_when_it_was_scheduled() {
    let mut fixture = EngineFixture::at_level(5);
    let shown = plan(&fixture);
    assert_eq!(schedule(&mut fixture, 60, &shown), ProposalResult::Done);
    assert_eq!(code(&schedule(&mut fixture, 90, &shown)), "BTN-0352");
    let scheduled = scheduled_run_id(&fixture);
    fixture.advance_clock(60);
    let ProposalResult::Started { run } = start(&mut fixture, scheduled) else { panic!("it does not start") };
    let expected = "started as scheduled (requested at 2023-11-14 22:13 UTC)";
    assert!(fixture.run(&run).history.iter().any(|line| line.what == expected));
    assert_eq!(fixture.group().booking, None);
    assert_eq!(code(&start(&mut fixture, scheduled)), "BTN-0353");
}

#[test]
fn canceled_or_missed_scheduled_run_does_not_start() {
    let mut fixture = EngineFixture::new();
    let shown = plan(&fixture);
    schedule(&mut fixture, 60, &shown);
    let first = scheduled_run_id(&fixture);
    assert_eq!(fixture.propose(LogCommand::Unbook { group: group() }), ProposalResult::Done);
    assert_eq!(fixture.propose(LogCommand::Unbook { group: group() }), ProposalResult::Already);
    schedule(&mut fixture, 60, &shown);
    assert_eq!(code(&start(&mut fixture, first)), "BTN-0353", "the first scheduled run was canceled");
    let miss =
        |schedule_id| LogCommand::MissBooking { group: group(), booking: schedule_id, why: "db2 is lost".to_owned() };
    assert_eq!(fixture.propose(miss(first)), ProposalResult::Already);
    let second = scheduled_run_id(&fixture);
    assert_eq!(fixture.propose(miss(second)), ProposalResult::Done);
    assert_eq!(code(&start(&mut fixture, second)), "BTN-0353");
    assert_eq!(schedule(&mut fixture, 60, &shown), ProposalResult::Done, "a missed run can be replaced");
}

#[test]
fn scheduling_rejects_forced_runs_and_past_times() {
    let mut fixture = EngineFixture::new();
    let shown = plan(&fixture);
    assert_eq!(code(&schedule(&mut fixture, 0, &shown)), "BTN-0351");
    for forced in
        [ExecutionPlan { kind: RunbookKind::Forced, ..shown.clone() }, ExecutionPlan { loses_data: true, ..shown }]
    {
        assert_eq!(code(&schedule(&mut fixture, 60, &forced)), "BTN-0350");
    }
}

fn start_scheduled(fixture: &mut EngineFixture, plan: ExecutionPlan) -> RunId {
    let (booking, digest) = (scheduled_run_id(fixture), plan.digest());
    started(fixture.propose(LogCommand::StartBooked { booking, plan: Box::new(plan), digest }))
}

fn schedule_drill(fixture: &mut EngineFixture) -> ProposalResult {
    let back = DrillFailback { runbook: name("move"), stay: TimeSpan::from_secs(1800) };
    fixture.propose(LogCommand::BookDrill { group: group(), at: fixture.now, there: name("move"), back })
}

#[test]
fn successful_drill_schedules_and_completes_failback() {
    let mut fixture = EngineFixture::new();
    assert_eq!(schedule_drill(&mut fixture), ProposalResult::Done);
    assert_eq!(schedule_drill(&mut fixture), ProposalResult::Done, "a new drill replaces the scheduled one");
    let there = scheduled_run_id(&fixture);
    assert_eq!(code(&start(&mut fixture, there)), "started");
    let back = fixture.group().booking.clone().expect("the failback is scheduled");
    assert_eq!((back.at, back.to), (fixture.now.plus(TimeSpan::from_secs(1800)), Some(name("db1"))));
    fixture.advance_clock(1800);
    assert_eq!(code(&start(&mut fixture, back.number)), "started");
    let group = fixture.group();
    assert_eq!((group.primary.as_str(), &group.booking), ("db1", &None));
    assert!(
        group.ended.iter().all(|run| run.drill)
            && group.ended.len() == 2
            && group.last_successful_transfer() == fixture.now
    );
}

#[test]
fn failed_drill_schedules_no_failback() {
    let mut fixture = EngineFixture::new();
    schedule_drill(&mut fixture);
    let mut plan = fixture.plan(vec![vec![transfer("1", false)], vec![action_step("2", &["h1"])]]);
    plan.reason = "a drill".to_owned();
    let run = start_scheduled(&mut fixture, plan);
    fixture.report(&run, "2@h1#1", TaskOutcome::Failed);
    assert_eq!(fixture.phase(&run), "halted");
    fixture.abort(&run);
    assert!(fixture.run_to_completion());
    assert_eq!(fixture.group().booking, None);
}

#[test]
fn running_drill_blocks_other_scheduled_runs() {
    let mut fixture = EngineFixture::new();
    schedule_drill(&mut fixture);
    let shown = plan(&fixture);
    let there = fixture.plan(vec![vec![action_step("1", &["h1"])], vec![transfer("2", false)]]);
    let run = start_scheduled(&mut fixture, there);
    assert_eq!(
        [code(&schedule(&mut fixture, 60, &shown)), code(&schedule_drill(&mut fixture))],
        ["BTN-0352", "BTN-0101"]
    );
    fixture.report(&run, "1@h1#1", TaskOutcome::Changed);
    let back = fixture.group().booking.as_ref().expect("the failback is scheduled");
    assert_eq!(back.to, Some(name("db1")));
}

#[test]
fn drill_that_succeeds_after_halting_schedules_no_failback() {
    let mut fixture = EngineFixture::new();
    schedule_drill(&mut fixture);
    let plan = fixture.plan(vec![vec![action_step("1", &["h1"])], vec![transfer("2", false)]]);
    let run = start_scheduled(&mut fixture, plan);
    fixture.report(&run, "1@h1#1", TaskOutcome::Failed);
    assert_eq!((fixture.phase(&run), fixture.retry(&run, None, None)), ("halted", ProposalResult::Done));
    fixture.report(&run, "1@h1#2", TaskOutcome::Changed);
    assert_eq!((fixture.phase(&run), fixture.primary().0.as_str()), ("succeeded", "db2"));
    assert_eq!(fixture.group().booking, None);
}

#[test]
fn role_transfer_cancels_scheduled_drill_failback() {
    for is_missed in [false, true] {
        let mut fixture = EngineFixture::new();
        schedule_drill(&mut fixture);
        let there = scheduled_run_id(&fixture);
        assert_eq!(code(&start(&mut fixture, there)), "started");
        let back = scheduled_run_id(&fixture);
        if is_missed {
            fixture.propose(LogCommand::MissBooking { group: group(), booking: back, why: "db1 is lost".to_owned() });
        }
        // Move the primary role again before the scheduled failback starts. This simulates a failover after the primary
        // that the drill promoted has failed.
        fixture.start_steps([transfer("1", false)]);
        assert_eq!(fixture.group().booking, None);
    }
    let mut fixture = EngineFixture::new();
    let shown = plan(&fixture);
    schedule(&mut fixture, 60, &shown);
    fixture.start_steps([transfer("1", false)]);
    assert!(fixture.group().booking.is_some());
}

#[test]
fn postponing_or_canceling_drill_suspends_automatic_drills_for_one_week() {
    for command in [LogCommand::PutOffDrill { group: group() }, LogCommand::Unbook { group: group() }] {
        let mut fixture = EngineFixture::new();
        schedule_drill(&mut fixture);
        assert_eq!(fixture.propose(command), ProposalResult::Done);
        let group = fixture.group();
        let week = fixture.now.plus(TimeSpan::from_secs(7 * 86_400));
        assert_eq!((&group.booking, group.drill_put_off), (&None, Some(week)));
    }
}

#[test]
fn coordinator_cancels_only_automatically_scheduled_drills() {
    let back = DrillFailback { runbook: name("move"), stay: TimeSpan::from_secs(1800) };
    let mut fixture = EngineFixture::new();
    for (who, expected) in [(coordinator(), "done"), (operator("anna"), "already")] {
        let drill = LogCommand::BookDrill { group: group(), at: fixture.now, there: name("move"), back: back.clone() };
        fixture.propose_as(who, "", None, drill);
        let answer = fixture.propose_as_leader(LogCommand::Unbook { group: group() });
        assert_eq!(code(&answer), expected);
        assert_eq!(fixture.group().drill_put_off, None);
    }
}

#[test]
fn scheduling_commands_match_golden_files() {
    let mut fixture = EngineFixture::at_level(5);
    let shown = plan(&fixture);
    schedule(&mut fixture, 60, &shown);
    assert_golden("book_run.json", &fixture.log.last().expect("an entry").1);
    let schedule_id = scheduled_run_id(&fixture);
    fixture.propose(LogCommand::MissBooking { group: group(), booking: schedule_id, why: "db2 is lost".to_owned() });
    assert_golden("miss_booking.json", &fixture.log.last().expect("an entry").1);
    let bytes = codec::encode_state(&fixture.state);
    assert_golden("state_booking.json", &bytes);
    assert_eq!(codec::decode_state(&bytes).expect("the encoded value decodes"), fixture.state);
    fixture.propose(LogCommand::Unbook { group: group() });
    assert_golden("unbook.json", &fixture.log.last().expect("an entry").1);
    start(&mut fixture, 1);
    assert_golden("start_booked.json", &fixture.log.last().expect("an entry").1);
    schedule_drill(&mut fixture);
    assert_golden("book_drill.json", &fixture.log.last().expect("an entry").1);
    fixture.propose(LogCommand::PutOffDrill { group: group() });
    assert_golden("put_off_drill.json", &fixture.log.last().expect("an entry").1);
    schedule_drill(&mut fixture);
    let scheduled = scheduled_run_id(&fixture);
    start(&mut fixture, scheduled);
    let bytes = codec::encode_state(&fixture.state);
    assert_eq!(codec::decode_state(&bytes).expect("the encoded value decodes"), fixture.state);
}
