//! Tests the cluster's feature level: which features it enables, that older formats stay unchanged, and that an
//! unsupported feature level is rejected.

use baton_engine::{
    codec::{self, StateCodecError},
    command::{LogCommand, Proposal, ProposalResult},
    level::FeatureLevel,
};
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    digest::Digest,
    time::TimeSpan,
};

use crate::fixture::*;
use crate::golden::assert_golden;

fn proposal(fixture: &EngineFixture, level: FeatureLevel) -> Proposal {
    let author = ChangeAuthor {
        who: ChangeActor::Coordinator("c1".to_owned()),
        when: fixture.now,
        why: "all know it".to_owned(),
    };
    Proposal { author, request: None, command: LogCommand::RaiseLevel { level } }
}

#[test]
fn feature_level_never_decreases() {
    let mut fixture = EngineFixture::at_level(1);
    assert_eq!(fixture.state.level, FeatureLevel::FIRST);
    let answers = [FeatureLevel::FIRST, FeatureLevel(2), FeatureLevel(2), FeatureLevel::FIRST]
        .map(|level| fixture.propose(LogCommand::RaiseLevel { level }));
    assert_eq!(
        answers,
        [ProposalResult::Already, ProposalResult::Done, ProposalResult::Already, ProposalResult::Already]
    );
    assert_eq!(fixture.state.level, FeatureLevel(2));
}

#[test]
fn feature_level_1_is_omitted_from_serialized_state() {
    let mut fixture = EngineFixture::at_level(1);
    assert!(!String::from_utf8_lossy(&codec::encode_state(&fixture.state)).contains("level"));
    let bytes = codec::encode_proposal(&proposal(&fixture, FeatureLevel(2)));
    assert_golden("raise_level.json", &bytes);
    assert_eq!(codec::encode_proposal(&codec::decode_proposal(&bytes).expect("the encoded value decodes")), bytes);
    fixture.propose(LogCommand::RaiseLevel { level: FeatureLevel(2) });
    let bytes = codec::encode_state(&fixture.state);
    assert_golden("state_level.json", &bytes);
    assert_eq!(codec::decode_state(&bytes).expect("the encoded value decodes"), fixture.state);
}

#[test]
fn membership_change_is_audited_without_changing_groups() {
    let mut fixture = EngineFixture::new();
    let before = fixture.state.clone();
    let command = LogCommand::ChangeMembers { what: "replace c2".to_owned() };
    let author = ChangeAuthor { who: operator("anna"), when: fixture.now, why: "because".to_owned() };
    let bytes = codec::encode_proposal(&Proposal { author, request: None, command: command.clone() });
    assert_golden("change_members.json", &bytes);
    assert_eq!(codec::encode_proposal(&codec::decode_proposal(&bytes).expect("the encoded value decodes")), bytes);
    assert_eq!(fixture.propose(command), ProposalResult::Done);
    assert_eq!(fixture.state.audit.entries, before.audit.entries + 1);
    assert_eq!((&fixture.state.groups, &fixture.state.runs), (&before.groups, &before.runs));
}

/// The `adopt` runbook records a change of primary made outside Baton. It is built in, so the group has no file for it.
#[test]
fn builtin_adopt_runbook_requires_feature_level_4() {
    let started = |level: u32, runbook: &str| {
        let mut fixture = EngineFixture::at_level(level);
        let mut plan = fixture.plan(vec![vec![transfer("1", false)]]);
        (plan.runbook, plan.runbook_digest) = (name(runbook), Digest::of_bytes(b"of no file"));
        let answer = code(&fixture.try_start(plan)).to_owned();
        (answer, fixture.primary().0)
    };
    let refused = ("BTN-0102".to_owned(), "db1".to_owned());
    assert_eq!(started(3, "adopt"), refused);
    assert_eq!(started(4, "gone"), refused);
    assert_eq!(started(4, "adopt"), ("started".to_owned(), "db2".to_owned()));
}

#[test]
fn revoking_certificates_again_moves_cutoff_time_forward() {
    let mut fixture = EngineFixture::new();
    let author = ChangeAuthor { who: operator("anna"), when: fixture.now, why: "stolen".to_owned() };
    let command = LogCommand::Revoke { identity: "agent/db1".to_owned(), id: None, replaced_until: None };
    let bytes = codec::encode_proposal(&Proposal { author, request: None, command: command.clone() });
    assert_golden("revoke.json", &bytes);
    let first = fixture.now;
    assert_eq!(fixture.propose(command.clone()), ProposalResult::Done);
    assert_eq!(fixture.state.revoked.get("agent/db1"), Some(&first));
    fixture.now = first.plus(TimeSpan::from_secs(60));
    fixture.propose(command);
    assert_eq!(fixture.state.revoked["agent/db1"], fixture.now);
    assert_eq!(
        codec::decode_state(&codec::encode_state(&fixture.state)).expect("the encoded value decodes"),
        fixture.state
    );
}

#[test]
fn revocation_is_idempotent_until_it_is_superseded() {
    let mut fixture = EngineFixture::new();
    let revoke = |id: &str| LogCommand::Revoke {
        identity: "agent/db1".to_owned(),
        id: Some(id.to_owned()),
        replaced_until: None,
    };
    let results = ["0000000a", "0000000a", "0000000b", "0000000a"].map(|id| fixture.propose(revoke(id)));
    assert_eq!(results.each_ref().map(code), ["done", "already", "done", "BTN-0345"]);
    assert_eq!(fixture.state.revocation_ids["agent/db1"], "0000000b");
    assert_eq!(
        codec::decode_state(&codec::encode_state(&fixture.state)).expect("the encoded value decodes"),
        fixture.state
    );
}

#[test]
fn revocation_cutoff_is_the_later_of_now_and_the_last_replacement() {
    let mut fixture = EngineFixture::new();
    let (past, future) = (fixture.now, fixture.now.plus(TimeSpan::from_secs(600)));
    fixture.now = past.plus(TimeSpan::from_secs(60));
    for (until, cutoff) in [(past, fixture.now), (future, future)] {
        let command = LogCommand::Revoke { identity: "agent/db1".to_owned(), id: None, replaced_until: Some(until) };

        assert_eq!(fixture.propose(command), ProposalResult::Done);
        assert_eq!(fixture.state.revoked["agent/db1"], cutoff);
    }
}

/// A coordinator must reject data from a feature level that it does not support. Even if it knows every field, it might
/// compute different results from the other coordinators.
#[test]
fn unsupported_feature_level_is_rejected_on_decode() {
    let mut fixture = EngineFixture::at_level(1);
    let found = FeatureLevel(FeatureLevel::SUPPORTED.0 + 1);
    let expected = StateCodecError::Level { found };
    assert_eq!(codec::decode_proposal(&codec::encode_proposal(&proposal(&fixture, found))), Err(expected.clone()));
    fixture.state.level = found;
    assert_eq!(codec::decode_state(&codec::encode_state(&fixture.state)), Err(expected));
}
