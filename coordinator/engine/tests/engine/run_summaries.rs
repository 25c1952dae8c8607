//! Tests the summaries of pruned runs, and the recorded client outage during a role transfer.

use baton_engine::{
    codec,
    command::{LogCommand, ProposalResult},
    state::{ENDED_RUNS_MAX, RUN_SUMMARIES_MAX, ReplicatedState},
};
use baton_model::{
    ended_run::{RunResult, RunResultCounts},
    ids::RunId,
    outage::Outage,
    outcome::TaskOutcome,
    plan::StepOperation,
    runbook::ADOPT,
    time::{Moment, TimeSpan},
};

use crate::{fixture::*, golden::assert_golden};

fn record_outage(fixture: &mut EngineFixture, run: &RunId, from: u64, to: Option<u64>) -> ProposalResult {
    let outage = Outage { from: Moment(from), to: to.map(Moment), within: TimeSpan::from_secs(10) };
    let command = LogCommand::RecordServing { run: run.clone(), outage };
    fixture.propose_as_leader(command)
}

#[test]
fn run_summaries_and_counters_outlive_pruned_runs() {
    let mut fixture = EngineFixture::new();
    for _ in 0..RUN_SUMMARIES_MAX + 5 {
        fixture.start_steps([transfer("1", false)]);
    }
    assert_eq!(fixture.state.runs.len(), ENDED_RUNS_MAX);
    let group = fixture.group();
    assert_eq!((group.ended.len(), group.ended[0].number), (RUN_SUMMARIES_MAX, 6));
    assert_eq!(group.ends["move"], RunResultCounts { succeeded: 125, ..RunResultCounts::default() });
    let last = group.ended.back().expect("a line");
    assert_eq!((last.moved_to.as_ref(), last.loss), (Some(&group.primary), Some(TimeSpan(0))));
    assert!(last.is_successful_transfer());
}

#[test]
fn rolled_back_run_summary_shows_no_role_transfer() {
    let mut fixture = EngineFixture::new();
    let asked = step_with("2", StepOperation::Confirm { text: "ready?".to_owned() });
    let run = fixture.start_steps([undoable("1", &["h1"]), asked, transfer("3", false)]);
    fixture.report(&run, "1@h1#1", TaskOutcome::Changed);
    fixture.abort(&run);
    assert!(fixture.run_to_completion());
    let line = fixture.group().ended.back().cloned().expect("a line");
    assert_eq!((line.end, line.moved_to.clone(), line.loss), (RunResult::RolledBack, None, None));
    assert!(!line.is_successful_transfer());
}

#[test]
fn repeated_outage_reports_do_not_change_recorded_start_or_end() {
    let mut fixture = EngineFixture::at_level(5);
    let run = fixture.start_steps([transfer("1", false)]);
    let known = |state: &ReplicatedState| state.groups[&group()].ended.back().and_then(|line| line.outage);
    assert_eq!(record_outage(&mut fixture, &run, 5_000, None), ProposalResult::Done);
    assert_eq!(record_outage(&mut fixture, &run, 6_000, None), ProposalResult::Already);
    // A newly elected leader knows the outage's start time less precisely, so the start time recorded first is kept.
    assert_eq!(record_outage(&mut fixture, &run, 7_000, Some(9_000)), ProposalResult::Done);
    assert_eq!(record_outage(&mut fixture, &run, 7_000, Some(9_500)), ProposalResult::Already);
    let expected = Outage { from: Moment(5_000), to: Some(Moment(9_000)), within: TimeSpan::from_secs(10) };
    assert_eq!((known(&fixture.state), fixture.run(&run).outage), (Some(expected), Some(expected)));
    assert_eq!(record_outage(&mut fixture, &name("pom-9"), 1, None), ProposalResult::Already, "there is no such run");

    let mut old = EngineFixture::at_level(4);
    let run = old.start_steps([transfer("1", false)]);
    assert_eq!(record_outage(&mut old, &run, 5_000, None), ProposalResult::Already);
    assert!(old.state.groups[&group()].ended.is_empty() && old.state.groups[&group()].ends.is_empty());
}

#[test]
fn lookup_finds_run_that_promoted_primary_but_ignores_adopt_runs() {
    let mut fixture = EngineFixture::new();
    let mover = |fixture: &EngineFixture| fixture.state.promoting_run(&group()).map(|run| run.id.number);
    assert_eq!(mover(&fixture), None);
    fixture.start_steps([transfer("1", false)]);
    fixture.start(vec![]);
    assert_eq!(mover(&fixture), Some(1));
    let mut plan = fixture.plan(vec![vec![transfer("1", false)]]);
    plan.runbook = name(ADOPT);
    fixture.try_start(plan);
    assert_eq!((mover(&fixture), fixture.primary().1.0), (None, 3));
}

#[test]
fn run_summary_encoding_matches_golden_files() {
    let mut fixture = EngineFixture::at_level(5);
    let run = fixture.start(vec![vec![transfer("1", false)]]);
    let now = fixture.now.0;
    assert_eq!(record_outage(&mut fixture, &run, now - 5_000, Some(now + 9_000)), ProposalResult::Done);
    assert_golden("record_serving.json", &fixture.log.last().expect("an entry").1);
    let bytes = codec::encode_state(&fixture.state);
    assert_golden("state_ended.json", &bytes);
    assert_eq!(codec::decode_state(&bytes).expect("the encoded value decodes"), fixture.state);
}
