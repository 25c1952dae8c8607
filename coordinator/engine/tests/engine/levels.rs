//! The cluster's level: what it changes, what it never changes, and which coordinators it stops.

use std::{fs, path::PathBuf};

use baton_engine::{
    codec::{self, CodecError},
    command::{Answer, Command, Proposal},
    level::{self, Level},
};
use baton_model::{
    author::{Actor, Author},
    digest::Digest,
    time::Span,
};

use crate::golden::same;
use crate::world::{World, code, name, operator, transfer};

/// Golden files with something that came after the first release, by the level that they need.
const NEWER: [(Level, &[&str]); 4] = [
    (Level(2), &["raise_level.json", "state_level.json"]),
    (
        Level(3),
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
        Level(5),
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
    (Level(7), &["dispute_group.json"]),
];

fn proposal(world: &World, level: Level) -> Proposal {
    let author = Author { who: Actor::Coordinator("c1".to_owned()), when: world.now, why: "all know it".to_owned() };
    Proposal { author, request: None, command: Command::RaiseLevel { level } }
}

#[test]
fn the_level_rises_once_and_never_falls() {
    let mut world = World::new();
    assert_eq!(world.state.level, Level::FIRST);
    let answers =
        [Level::FIRST, Level(2), Level(2), Level::FIRST].map(|level| world.tell(Command::RaiseLevel { level }));
    assert_eq!(answers, [Answer::Already, Answer::Done, Answer::Already, Answer::Already]);
    assert_eq!(world.state.level, Level(2));
}

#[test]
fn a_raised_level_keeps_its_form_and_the_first_one_is_not_written() {
    let mut world = World::new();
    assert!(!String::from_utf8_lossy(&codec::encode_state(&world.state)).contains("level"));
    let bytes = codec::encode_proposal(&proposal(&world, Level(2)));
    same("raise_level.json", &bytes);
    assert_eq!(codec::encode_proposal(&codec::decode_proposal(&bytes).expect("own bytes")), bytes);
    world.tell(Command::RaiseLevel { level: Level(2) });
    let bytes = codec::encode_state(&world.state);
    same("state_level.json", &bytes);
    assert_eq!(codec::decode_state(&bytes).expect("own bytes"), world.state);
}

#[test]
fn who_changes_the_coordinators_is_kept_and_changes_nothing_else() {
    let mut world = World::at(5);
    let before = world.state.clone();
    let command = Command::ChangeMembers { what: "replace c2".to_owned() };
    let author = Author { who: operator("anna"), when: world.now, why: "because".to_owned() };
    let bytes = codec::encode_proposal(&Proposal { author, request: None, command: command.clone() });
    same("change_members.json", &bytes);
    assert_eq!(codec::encode_proposal(&codec::decode_proposal(&bytes).expect("own bytes")), bytes);
    assert_eq!(world.tell(command), Answer::Done);
    assert_eq!(world.state.audit.entries, before.audit.entries + 1);
    assert_eq!((&world.state.groups, &world.state.runs), (&before.groups, &before.runs));
}

/// The role was moved without Baton. The run that records this has no file in the group.
#[test]
fn every_group_can_adopt_once_every_coordinator_knows_that() {
    let started = |level: u32, runbook: &str| {
        let mut world = World::at(level);
        let mut plan = world.plan(vec![vec![transfer("1", false)]]);
        (plan.runbook, plan.runbook_digest) = (name(runbook), Digest::of_bytes(b"of no file"));
        let digest = plan.digest();
        let start = Command::StartRun { plan: Box::new(plan), digest, acceptance: None, cause: None };
        let answer = code(&world.tell(start)).to_owned();
        (answer, world.primary().0)
    };
    let refused = ("BTN-0102".to_owned(), "db1".to_owned());
    assert_eq!(started(3, "adopt"), refused);
    assert_eq!(started(4, "gone"), refused);
    assert_eq!(started(4, "adopt"), ("started".to_owned(), "db2".to_owned()));
}

#[test]
fn whose_key_was_stolen_has_no_certificate_of_before() {
    let mut world = World::at(5);
    let author = Author { who: operator("anna"), when: world.now, why: "stolen".to_owned() };
    let command = Command::Revoke { identity: "agent/db1".to_owned(), id: None };
    let bytes = codec::encode_proposal(&Proposal { author, request: None, command: command.clone() });
    same("revoke.json", &bytes);
    let first = world.now;
    assert_eq!(world.tell(command.clone()), Answer::Done);
    assert_eq!(world.state.revoked.get("agent/db1"), Some(&first));
    world.now = first.plus(Span::from_secs(60));
    world.tell(command);
    assert_eq!(world.state.revoked["agent/db1"], world.now);
    assert_eq!(codec::decode_state(&codec::encode_state(&world.state)).expect("own bytes"), world.state);
}

#[test]
fn revocation_with_the_same_id_changes_nothing() {
    let mut world = World::at(7);
    let revoke = |id: &str| Command::Revoke { identity: "agent/db1".to_owned(), id: Some(id.to_owned()) };
    let answers = ["0000000a", "0000000a", "0000000b"].map(|id| world.tell(revoke(id)));
    assert_eq!(answers, [Answer::Done, Answer::Already, Answer::Done]);
    assert_eq!(world.state.revocation_ids["agent/db1"], "0000000b");
    assert_eq!(codec::decode_state(&codec::encode_state(&world.state)).expect("own bytes"), world.state);
}

/// From that entry on other coordinators may compute what this program does not, even if it knows every field.
#[test]
fn a_level_above_ours_is_not_understood() {
    let mut world = World::new();
    let found = Level(Level::OURS.0 + 1);
    let expected = CodecError::Level { found };
    assert_eq!(codec::decode_proposal(&codec::encode_proposal(&proposal(&world, found))), Err(expected.clone()));
    world.state.level = found;
    assert_eq!(codec::decode_state(&codec::encode_state(&world.state)), Err(expected));
}

#[test]
fn whatever_the_first_release_wrote_needs_no_level() {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let mut seen = 0;
    for file in fs::read_dir(folder).expect("golden files") {
        let path = file.expect("a file").path();
        let name = path.file_name().expect("a name").to_string_lossy().into_owned();
        if path.is_dir() {
            continue;
        }
        let bytes = fs::read(&path).expect("it is read");
        let needed = match name.starts_with("state") {
            true => level::of_state(&codec::decode_state(&bytes).expect(&name)),
            false => level::of_proposal(&codec::decode_proposal(&bytes).expect(&name)),
        };
        let brought_by = NEWER.iter().find(|(_, files)| files.contains(&name.as_str()));
        assert_eq!(needed, brought_by.map_or(Level::FIRST, |(level, _)| *level), "{name}");
        seen += 1;
    }
    assert!(seen > 30, "only {seen}");
}
