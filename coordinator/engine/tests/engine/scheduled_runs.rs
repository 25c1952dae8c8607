//! Tests scheduled runs: at most one per group, started once, and never forced.

use baton_engine::{
    codec,
    command::{LogCommand, ProposalResult},
    state::DrillFailback,
};
use baton_model::{
    author::ChangeActor,
    outcome::TaskOutcome,
    plan::{ExecutionPlan, RunbookKind},
    time::TimeSpan,
};

use crate::{
    fixture::{EngineFixture, action_step, code, group, name, operator, transfer},
    golden::assert_golden,
};

fn plan(world: &EngineFixture) -> ExecutionPlan {
    world.plan(vec![vec![transfer("1", false)]])
}

fn schedule(world: &mut EngineFixture, seconds: u64, plan: &ExecutionPlan) -> ProposalResult {
    let at = world.now.plus(TimeSpan::from_secs(seconds));
    let inputs = [("why".to_owned(), "patch".to_owned())].into();
    world.propose(LogCommand::BookRun { at, inputs, plan: Box::new(plan.clone()) })
}

fn number(world: &EngineFixture) -> u64 {
    world.state.groups[&group()].booking.as_ref().expect("it is booked").number
}

fn start(world: &mut EngineFixture, schedule_id: u64) -> ProposalResult {
    let plan = plan(world);
    let digest = plan.digest();
    world.propose(LogCommand::StartBooked { booking: schedule_id, plan: Box::new(plan), digest })
}

#[test]
fn scheduled_run_starts_once_and_records_its_schedule() {
    let mut world = EngineFixture::at_level(5);
    let shown = plan(&world);
    assert_eq!(schedule(&mut world, 60, &shown), ProposalResult::Done);
    assert_eq!(code(&schedule(&mut world, 90, &shown)), "BTN-0352");
    let scheduled = number(&world);
    world.advance_clock(60);
    let ProposalResult::Started { run } = start(&mut world, scheduled) else { panic!("it does not start") };
    assert!(world.run(&run).history.iter().any(|line| line.what == "it was booked at 2023-11-14 22:13 UTC"));
    assert_eq!(world.state.groups[&group()].booking, None);
    assert_eq!(code(&start(&mut world, scheduled)), "BTN-0353");
}

#[test]
fn canceled_or_missed_scheduled_run_does_not_start() {
    let mut world = EngineFixture::at_level(5);
    let shown = plan(&world);
    schedule(&mut world, 60, &shown);
    let first = number(&world);
    assert_eq!(world.propose(LogCommand::Unbook { group: group() }), ProposalResult::Done);
    assert_eq!(world.propose(LogCommand::Unbook { group: group() }), ProposalResult::Already);
    schedule(&mut world, 60, &shown);
    assert_eq!(code(&start(&mut world, first)), "BTN-0353", "that was another one");
    let miss =
        |schedule_id| LogCommand::MissBooking { group: group(), booking: schedule_id, why: "db2 is lost".to_owned() };
    assert_eq!(world.propose(miss(first)), ProposalResult::Already);
    let second = number(&world);
    assert_eq!(world.propose(miss(second)), ProposalResult::Done);
    assert_eq!(code(&start(&mut world, second)), "BTN-0353");
    assert_eq!(schedule(&mut world, 60, &shown), ProposalResult::Done, "another one takes its place");
}

#[test]
fn scheduling_rejects_forced_runs_and_past_times() {
    let mut world = EngineFixture::at_level(5);
    let shown = plan(&world);
    assert_eq!(code(&schedule(&mut world, 0, &shown)), "BTN-0351");
    for forced in
        [ExecutionPlan { kind: RunbookKind::Forced, ..shown.clone() }, ExecutionPlan { loses_data: true, ..shown }]
    {
        assert_eq!(code(&schedule(&mut world, 60, &forced)), "BTN-0350");
    }
}

fn schedule_drill(world: &mut EngineFixture) -> ProposalResult {
    let back = DrillFailback { runbook: name("move"), stay: TimeSpan::from_secs(1800) };
    world.propose(LogCommand::BookDrill { group: group(), at: world.now, there: name("move"), back })
}

#[test]
fn successful_drill_schedules_and_completes_failback() {
    let mut world = EngineFixture::at_level(5);
    assert_eq!(schedule_drill(&mut world), ProposalResult::Done);
    assert_eq!(schedule_drill(&mut world), ProposalResult::Done, "a new drill replaces the scheduled one");
    let there = number(&world);
    assert_eq!(code(&start(&mut world, there)), "started");
    let back = world.state.groups[&group()].booking.clone().expect("the way back is booked");
    assert_eq!((back.at, back.to), (world.now.plus(TimeSpan::from_secs(1800)), Some(name("db1"))));
    world.advance_clock(1800);
    assert_eq!(code(&start(&mut world, back.number)), "started");
    let group = &world.state.groups[&group()];
    assert_eq!((group.primary.as_str(), &group.booking), ("db1", &None));
    assert!(
        group.ended.iter().all(|run| run.drill)
            && group.ended.len() == 2
            && group.last_successful_transfer() == world.now
    );
}

#[test]
fn failed_drill_schedules_no_failback() {
    let mut world = EngineFixture::at_level(5);
    schedule_drill(&mut world);
    let mut plan = world.plan(vec![vec![transfer("1", false)], vec![action_step("2", &["h1"])]]);
    plan.reason = "a drill".to_owned();
    let (schedule_id, digest) = (number(&world), plan.digest());
    let started = world.propose(LogCommand::StartBooked { booking: schedule_id, plan: Box::new(plan), digest });
    let ProposalResult::Started { run } = started else { panic!("{started:?}") };
    world.report(&run, "2@h1#1", TaskOutcome::Failed);
    assert_eq!(world.phase(&run), "halted");
    world.abort(&run);
    assert!(world.run_to_completion());
    assert_eq!(world.state.groups[&group()].booking, None);
}

#[test]
fn running_drill_reserves_schedule_slot_for_failback() {
    let mut world = EngineFixture::at_level(5);
    schedule_drill(&mut world);
    let shown = plan(&world);
    let there = world.plan(vec![vec![action_step("1", &["h1"])], vec![transfer("2", false)]]);
    let (schedule_id, digest) = (number(&world), there.digest());
    let started = world.propose(LogCommand::StartBooked { booking: schedule_id, plan: Box::new(there), digest });
    let ProposalResult::Started { run } = started else { panic!("{started:?}") };
    assert_eq!([code(&schedule(&mut world, 60, &shown)), code(&schedule_drill(&mut world))], ["BTN-0352", "BTN-0101"]);
    world.report(&run, "1@h1#1", TaskOutcome::Changed);
    let back = world.state.groups[&group()].booking.as_ref().expect("the way back is booked");
    assert_eq!(back.to, Some(name("db1")));
}

#[test]
fn drill_that_halted_schedules_no_failback() {
    let mut world = EngineFixture::at_level(5);
    schedule_drill(&mut world);
    let plan = world.plan(vec![vec![action_step("1", &["h1"])], vec![transfer("2", false)]]);
    let (schedule_id, digest) = (number(&world), plan.digest());
    let started = world.propose(LogCommand::StartBooked { booking: schedule_id, plan: Box::new(plan), digest });
    let ProposalResult::Started { run } = started else { panic!("{started:?}") };
    world.report(&run, "1@h1#1", TaskOutcome::Failed);
    assert_eq!((world.phase(&run), world.retry(&run, None, None)), ("halted", ProposalResult::Done));
    world.report(&run, "1@h1#2", TaskOutcome::Changed);
    assert_eq!((world.phase(&run), world.primary().0.as_str()), ("succeeded", "db2"));
    assert_eq!(world.state.groups[&group()].booking, None);
}

#[test]
fn role_transfer_cancels_scheduled_drill_failback() {
    for is_missed in [false, true] {
        let mut world = EngineFixture::at_level(5);
        schedule_drill(&mut world);
        let there = number(&world);
        assert_eq!(code(&start(&mut world, there)), "started");
        let back = number(&world);
        if is_missed {
            world.propose(LogCommand::MissBooking { group: group(), booking: back, why: "db1 is lost".to_owned() });
        }
        // For example, the new primary fails before the failback is due.
        world.start(vec![vec![transfer("1", false)]]);
        assert_eq!(world.state.groups[&group()].booking, None);
    }
    let mut world = EngineFixture::at_level(5);
    let shown = plan(&world);
    schedule(&mut world, 60, &shown);
    world.start(vec![vec![transfer("1", false)]]);
    assert!(world.state.groups[&group()].booking.is_some());
}

#[test]
fn postponed_or_canceled_drill_waits_one_week() {
    for command in [LogCommand::PutOffDrill { group: group() }, LogCommand::Unbook { group: group() }] {
        let mut world = EngineFixture::at_level(5);
        schedule_drill(&mut world);
        assert_eq!(world.propose(command), ProposalResult::Done);
        let group = &world.state.groups[&group()];
        let week = world.now.plus(TimeSpan::from_secs(7 * 86_400));
        assert_eq!((&group.booking, group.drill_put_off), (&None, Some(week)));
    }
}

#[test]
fn coordinator_cancels_only_automatically_scheduled_drills() {
    let coordinator = || ChangeActor::Coordinator("c1".to_owned());
    let back = DrillFailback { runbook: name("move"), stay: TimeSpan::from_secs(1800) };
    let mut world = EngineFixture::at_level(5);
    for (who, expected) in [(coordinator(), "done"), (operator("anna"), "already")] {
        let drill = LogCommand::BookDrill { group: group(), at: world.now, there: name("move"), back: back.clone() };
        world.propose_as(who, "", None, drill);
        let answer = world.propose_as(coordinator(), "", None, LogCommand::Unbook { group: group() });
        assert_eq!(code(&answer), expected);
        assert_eq!(world.state.groups[&group()].drill_put_off, None);
    }
}

#[test]
fn scheduling_commands_match_golden_files() {
    let mut world = EngineFixture::at_level(5);
    let shown = plan(&world);
    schedule(&mut world, 60, &shown);
    assert_golden("book_run.json", &world.log.last().expect("an entry").1);
    let schedule_id = number(&world);
    world.propose(LogCommand::MissBooking { group: group(), booking: schedule_id, why: "db2 is lost".to_owned() });
    assert_golden("miss_booking.json", &world.log.last().expect("an entry").1);
    let bytes = codec::encode_state(&world.state);
    assert_golden("state_booking.json", &bytes);
    assert_eq!(codec::decode_state(&bytes).expect("own bytes"), world.state);
    world.propose(LogCommand::Unbook { group: group() });
    assert_golden("unbook.json", &world.log.last().expect("an entry").1);
    start(&mut world, 1);
    assert_golden("start_booked.json", &world.log.last().expect("an entry").1);
    schedule_drill(&mut world);
    assert_golden("book_drill.json", &world.log.last().expect("an entry").1);
    world.propose(LogCommand::PutOffDrill { group: group() });
    assert_golden("put_off_drill.json", &world.log.last().expect("an entry").1);
    schedule_drill(&mut world);
    let scheduled = number(&world);
    start(&mut world, scheduled);
    let bytes = codec::encode_state(&world.state);
    assert_eq!(codec::decode_state(&bytes).expect("own bytes"), world.state);
}
