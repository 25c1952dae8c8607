//! Tests the cluster's feature level: what it gates, what stays compatible, and which coordinators it stops.

use std::{fs, path::PathBuf};

use baton_engine::{
    codec::{self, StateCodecError},
    command::{LogCommand, Proposal, ProposalResult},
    level::{self, FeatureLevel},
};
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    digest::Digest,
    time::TimeSpan,
};

use crate::fixture::{EngineFixture, code, name, operator, transfer};
use crate::golden::assert_golden;

/// Golden files that use features added after the first release, by required level.
const NEWER: [(FeatureLevel, &[&str]); 4] = [
    (FeatureLevel(2), &["raise_level.json", "state_level.json"]),
    (
        FeatureLevel(3),
        &[
            "define_group_as_before.json",
            "record_holding_heard.json",
            "doubt_holding.json",
            "reopen_lease.json",
            "forget_lease.json",
            "state_doubted.json",
        ],
    ),
    (
        FeatureLevel(5),
        &[
            "change_members.json",
            "revoke.json",
            "state_audit.json",
            "define_access.json",
            "state_access.json",
            "define_notices.json",
            "note_matters.json",
            "record_told.json",
            "state_notices.json",
            "record_readiness.json",
            "state_ready.json",
            "begin_anew.json",
            "confirm_primary.json",
            "record_serving.json",
            "state_ended.json",
            "book_run.json",
            "miss_booking.json",
            "unbook.json",
            "start_booked.json",
            "state_booking.json",
            "book_drill.json",
            "put_off_drill.json",
        ],
    ),
    (FeatureLevel(7), &["dispute_group.json"]),
];

fn proposal(world: &EngineFixture, level: FeatureLevel) -> Proposal {
    let author =
        ChangeAuthor { who: ChangeActor::Coordinator("c1".to_owned()), when: world.now, why: "all know it".to_owned() };
    Proposal { author, request: None, command: LogCommand::RaiseLevel { level } }
}

#[test]
fn feature_level_never_decreases() {
    let mut world = EngineFixture::new();
    assert_eq!(world.state.level, FeatureLevel::FIRST);
    let answers = [FeatureLevel::FIRST, FeatureLevel(2), FeatureLevel(2), FeatureLevel::FIRST]
        .map(|level| world.propose(LogCommand::RaiseLevel { level }));
    assert_eq!(
        answers,
        [ProposalResult::Already, ProposalResult::Done, ProposalResult::Already, ProposalResult::Already]
    );
    assert_eq!(world.state.level, FeatureLevel(2));
}

#[test]
fn feature_level_1_is_omitted_from_serialized_state() {
    let mut world = EngineFixture::new();
    assert!(!String::from_utf8_lossy(&codec::encode_state(&world.state)).contains("level"));
    let bytes = codec::encode_proposal(&proposal(&world, FeatureLevel(2)));
    assert_golden("raise_level.json", &bytes);
    assert_eq!(codec::encode_proposal(&codec::decode_proposal(&bytes).expect("own bytes")), bytes);
    world.propose(LogCommand::RaiseLevel { level: FeatureLevel(2) });
    let bytes = codec::encode_state(&world.state);
    assert_golden("state_level.json", &bytes);
    assert_eq!(codec::decode_state(&bytes).expect("own bytes"), world.state);
}

#[test]
fn membership_change_is_audited_without_changing_groups() {
    let mut world = EngineFixture::at_level(5);
    let before = world.state.clone();
    let command = LogCommand::ChangeMembers { what: "replace c2".to_owned() };
    let author = ChangeAuthor { who: operator("anna"), when: world.now, why: "because".to_owned() };
    let bytes = codec::encode_proposal(&Proposal { author, request: None, command: command.clone() });
    assert_golden("change_members.json", &bytes);
    assert_eq!(codec::encode_proposal(&codec::decode_proposal(&bytes).expect("own bytes")), bytes);
    assert_eq!(world.propose(command), ProposalResult::Done);
    assert_eq!(world.state.audit.entries, before.audit.entries + 1);
    assert_eq!((&world.state.groups, &world.state.runs), (&before.groups, &before.runs));
}

/// The `adopt` runbook records a change of primary made outside Baton. It is built in, so the group has no file for it.
#[test]
fn builtin_adopt_runbook_requires_feature_level_4() {
    let started = |level: u32, runbook: &str| {
        let mut world = EngineFixture::at_level(level);
        let mut plan = world.plan(vec![vec![transfer("1", false)]]);
        (plan.runbook, plan.runbook_digest) = (name(runbook), Digest::of_bytes(b"of no file"));
        let digest = plan.digest();
        let start = LogCommand::StartRun { plan: Box::new(plan), digest, acceptance: None, cause: None };
        let answer = code(&world.propose(start)).to_owned();
        (answer, world.primary().0)
    };
    let refused = ("BTN-0102".to_owned(), "db1".to_owned());
    assert_eq!(started(3, "adopt"), refused);
    assert_eq!(started(4, "gone"), refused);
    assert_eq!(started(4, "adopt"), ("started".to_owned(), "db2".to_owned()));
}

#[test]
fn repeated_revocation_advances_revocation_time() {
    let mut world = EngineFixture::at_level(5);
    let author = ChangeAuthor { who: operator("anna"), when: world.now, why: "stolen".to_owned() };
    let command = LogCommand::Revoke { identity: "agent/db1".to_owned(), id: None };
    let bytes = codec::encode_proposal(&Proposal { author, request: None, command: command.clone() });
    assert_golden("revoke.json", &bytes);
    let first = world.now;
    assert_eq!(world.propose(command.clone()), ProposalResult::Done);
    assert_eq!(world.state.revoked.get("agent/db1"), Some(&first));
    world.now = first.plus(TimeSpan::from_secs(60));
    world.propose(command);
    assert_eq!(world.state.revoked["agent/db1"], world.now);
    assert_eq!(codec::decode_state(&codec::encode_state(&world.state)).expect("own bytes"), world.state);
}

#[test]
fn revocation_with_same_id_is_idempotent() {
    let mut world = EngineFixture::at_level(7);
    let revoke = |id: &str| LogCommand::Revoke { identity: "agent/db1".to_owned(), id: Some(id.to_owned()) };
    let answers = ["0000000a", "0000000a", "0000000b"].map(|id| world.propose(revoke(id)));
    assert_eq!(answers, [ProposalResult::Done, ProposalResult::Already, ProposalResult::Done]);
    assert_eq!(world.state.revocation_ids["agent/db1"], "0000000b");
    assert_eq!(codec::decode_state(&codec::encode_state(&world.state)).expect("own bytes"), world.state);
}

/// Once the feature level is raised above what this binary supports, other coordinators may compute different results,
/// even if this binary knows every field.
#[test]
fn unsupported_feature_level_is_rejected_on_decode() {
    let mut world = EngineFixture::new();
    let found = FeatureLevel(FeatureLevel::SUPPORTED.0 + 1);
    let expected = StateCodecError::Level { found };
    assert_eq!(codec::decode_proposal(&codec::encode_proposal(&proposal(&world, found))), Err(expected.clone()));
    world.state.level = found;
    assert_eq!(codec::decode_state(&codec::encode_state(&world.state)), Err(expected));
}

#[test]
fn golden_files_require_their_expected_feature_level() {
    let directory = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let mut count = 0;
    for file in fs::read_dir(directory).expect("golden files") {
        let path = file.expect("a file").path();
        let name = path.file_name().expect("a name").to_string_lossy().into_owned();
        if path.is_dir() {
            continue;
        }
        let bytes = fs::read(&path).expect("it is read");
        let needed = match name.starts_with("state") {
            true => level::required_for_state(&codec::decode_state(&bytes).expect(&name)),
            false => level::required_for_proposal(&codec::decode_proposal(&bytes).expect(&name)),
        };
        let introduced_in = NEWER.iter().find(|(_, files)| files.contains(&name.as_str()));
        assert_eq!(needed, introduced_in.map_or(FeatureLevel::FIRST, |(level, _)| *level), "{name}");
        count += 1;
    }
    assert!(count > 30, "only {count}");
}
