//! Tests runbook readiness: what the group records, since when, and from which feature level.

use baton_engine::{
    codec,
    command::{LogCommand, ProposalResult},
};
use baton_model::{
    outcome::Fault,
    readiness::{LatestRunbookReadiness, RunbookReadiness},
    time::Moment,
};

use crate::{
    fixture::{EngineFixture, definition, group, name},
    golden::assert_golden,
};

fn not_ready(message: &str) -> RunbookReadiness {
    RunbookReadiness::NotReady { because: Fault::new("BTN-0260", message, "Make it.") }
}

fn record_readiness(world: &mut EngineFixture, runbook: &str, found: &RunbookReadiness) -> ProposalResult {
    world.propose(LogCommand::RecordReadiness { group: group(), found: [(name(runbook), found.clone())].into() })
}

fn stored_readiness(world: &EngineFixture) -> Vec<(String, Moment, RunbookReadiness)> {
    let known = world.state.groups[&group()].readiness.iter();
    known
        .map(|(name, LatestRunbookReadiness { since, readiness })| (name.to_string(), *since, readiness.clone()))
        .collect()
}

#[test]
fn runbook_not_ready_timestamp_is_kept_when_reason_changes() {
    let mut world = EngineFixture::at_level(5);
    let (revision, begun) = (world.state.groups[&group()].revision, world.now);
    assert_eq!(record_readiness(&mut world, "move", &not_ready("no login.")), ProposalResult::Done);
    world.advance_clock(60);
    assert_eq!(record_readiness(&mut world, "move", &not_ready("no login.")), ProposalResult::Already);
    assert_eq!(record_readiness(&mut world, "move", &not_ready("no room.")), ProposalResult::Done);
    assert_eq!(stored_readiness(&world), [("move".to_owned(), begun, not_ready("no room."))]);
    assert_eq!(record_readiness(&mut world, "move", &RunbookReadiness::Ready), ProposalResult::Done);
    assert_eq!(stored_readiness(&world), [("move".to_owned(), world.now, RunbookReadiness::Ready)]);
    assert_eq!(record_readiness(&mut world, "gone", &RunbookReadiness::Ready), ProposalResult::Already);
    assert_eq!(world.state.groups[&group()].revision, revision, "existing plans stay valid");
}

#[test]
fn runbook_readiness_is_dropped_when_runbook_is_removed() {
    let mut world = EngineFixture::at_level(5);
    record_readiness(&mut world, "move", &RunbookReadiness::Ready);
    let mut without = definition(&["db1", "db2"]);
    without.runbooks.clear();
    world.propose(LogCommand::DefineGroup { group: group(), definition: without, as_before: None });
    assert!(stored_readiness(&world).is_empty());
}

#[test]
fn runbook_readiness_is_not_recorded_below_feature_level_5() {
    let mut world = EngineFixture::at_level(4);
    assert_eq!(record_readiness(&mut world, "move", &RunbookReadiness::Ready), ProposalResult::Already);
    assert!(stored_readiness(&world).is_empty());
}

#[test]
fn runbook_readiness_encoding_matches_golden_files() {
    let mut world = EngineFixture::at_level(5);
    record_readiness(&mut world, "move", &not_ready("no login."));
    assert_golden("record_readiness.json", &world.log.last().expect("an entry").1);
    let bytes = codec::encode_state(&world.state);
    assert_golden("state_ready.json", &bytes);
    assert_eq!(codec::decode_state(&bytes).expect("own bytes"), world.state);
}
