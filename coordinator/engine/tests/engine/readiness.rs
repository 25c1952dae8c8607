//! Tests how a group records whether each runbook is ready to run: the stored result, its timestamp, and the required
//! feature level.

use baton_engine::{
    codec,
    command::{LogCommand, ProposalResult},
};
use baton_model::{
    outcome::Fault,
    readiness::{LatestRunbookReadiness, RunbookReadiness},
    time::Moment,
};

use crate::{fixture::*, golden::assert_golden};

fn not_ready(message: &str) -> RunbookReadiness {
    RunbookReadiness::NotReady { because: Fault::new("BTN-0260", message, "Make it.") }
}

fn record_readiness(fixture: &mut EngineFixture, runbook: &str, found: &RunbookReadiness) -> ProposalResult {
    fixture.propose(LogCommand::RecordReadiness { group: group(), found: [(name(runbook), found.clone())].into() })
}

fn stored_readiness(fixture: &EngineFixture) -> Vec<(String, Moment, RunbookReadiness)> {
    let known = fixture.group().readiness.iter();
    known
        .map(|(name, LatestRunbookReadiness { since, readiness })| (name.to_string(), *since, readiness.clone()))
        .collect()
}

#[test]
fn not_ready_since_time_is_kept_when_only_the_reason_changes() {
    let mut fixture = EngineFixture::new();
    let (revision, begun) = (fixture.group().revision, fixture.now);
    assert_eq!(record_readiness(&mut fixture, "move", &not_ready("no login.")), ProposalResult::Done);
    fixture.advance_clock(60);
    assert_eq!(record_readiness(&mut fixture, "move", &not_ready("no login.")), ProposalResult::Already);
    assert_eq!(record_readiness(&mut fixture, "move", &not_ready("no room.")), ProposalResult::Done);
    assert_eq!(stored_readiness(&fixture), [("move".to_owned(), begun, not_ready("no room."))]);
    assert_eq!(record_readiness(&mut fixture, "move", &RunbookReadiness::Ready), ProposalResult::Done);
    assert_eq!(stored_readiness(&fixture), [("move".to_owned(), fixture.now, RunbookReadiness::Ready)]);
    assert_eq!(record_readiness(&mut fixture, "gone", &RunbookReadiness::Ready), ProposalResult::Already);
    assert_eq!(fixture.group().revision, revision, "existing plans stay valid");
}

#[test]
fn runbook_readiness_is_dropped_when_runbook_is_removed() {
    let mut fixture = EngineFixture::new();
    record_readiness(&mut fixture, "move", &RunbookReadiness::Ready);
    let mut without = definition(&["db1", "db2"]);
    without.runbooks.clear();
    fixture.define(without);
    assert!(stored_readiness(&fixture).is_empty());
}

#[test]
fn runbook_readiness_is_not_recorded_below_feature_level_5() {
    let mut fixture = EngineFixture::at_level(4);
    assert_eq!(record_readiness(&mut fixture, "move", &RunbookReadiness::Ready), ProposalResult::Already);
    assert!(stored_readiness(&fixture).is_empty());
}

#[test]
fn runbook_readiness_encoding_matches_golden_files() {
    let mut fixture = EngineFixture::at_level(5);
    record_readiness(&mut fixture, "move", &not_ready("no login."));
    assert_golden("record_readiness.json", &fixture.log.last().expect("an entry").1);
    let bytes = codec::encode_state(&fixture.state);
    assert_golden("state_ready.json", &bytes);
    assert_eq!(codec::decode_state(&bytes).expect("the encoded value decodes"), fixture.state);
}
