//! Tests detached members, which cannot serve as standbys until they rejoin: the recorded reason, how long the status
//! lasts, and what it blocks.

use baton_engine::{
    command::{LogCommand, ProposalResult},
    state::MemberUnavailability,
};
use baton_model::{
    outcome::TaskOutcome::*,
    plan::{PlanDisplayText, StepMaintenanceWindow, StepOperation},
    time::Moment,
};
use serde_json::json;

use crate::fixture::*;

fn member_status(fixture: &EngineFixture, member: &str) -> MemberUnavailability {
    let member: baton_model::ids::MemberName = name(member);
    fixture.group().standings[&member].clone()
}

#[test]
fn member_detached_from_replication_blocks_role_transfer_until_it_rejoins() {
    let mut fixture = EngineFixture::new();
    let mut find = action_step("1", &["h1"]);
    find.register = Some("found".to_owned());
    let because = PlanDisplayText { text: "data movement paused\n on ${found.name}".to_owned(), deferred: true };
    let after = step_with("3", StepOperation::Detach { member: name("db1"), because, maintenance: false });
    let run = fixture.start_steps([find, transfer("2", false), after]);
    fixture.report_data(&run, "1@h1#1", Changed, json!({ "name": "pomdb1" }));
    assert_eq!((fixture.phase(&run), fixture.primary().0.as_str()), ("succeeded", "db2"));
    let because = "data movement paused on pomdb1".to_owned();
    let paused = MemberUnavailability::Detached { by: run, since: fixture.now, because };
    assert_eq!(member_status(&fixture, "db1"), paused);
    let back = fixture.plan(vec![vec![transfer("1", false)]]);
    let fault = refusal(fixture.try_start(back));
    assert_eq!(
        (fault.code.as_str(), fault.message.as_str()),
        ("BTN-0103", "db1 has been detached since pom-1 and has not rejoined: data movement paused on pomdb1.")
    );
    let rejoin = fixture.start_steps([rejoin_step("1", "db1")]);
    assert_eq!(fixture.phase(&rejoin), "succeeded");
    assert!(fixture.group().standings.is_empty());
    let back = fixture.plan(vec![vec![transfer("1", false)]]);
    assert_eq!(code(&fixture.try_start(back)), "started");
}

#[test]
fn role_transfer_to_detached_member_is_rejected() {
    let mut fixture = EngineFixture::new();
    let because = Some(PlanDisplayText { text: "site west is gone".to_owned(), deferred: false });
    let run = fixture.start_steps([step_with("1", StepOperation::Transfer { detach_old: true, because })]);
    assert_eq!(
        member_status(&fixture, "db1"),
        MemberUnavailability::Detached { by: run, since: fixture.now, because: "site west is gone".to_owned() }
    );
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([detach("1", "db2", "paused"), transfer("2", false)]);
    assert!(fixture.halt_reason(&run).ends_with("this run has detached db2: paused"), "{}", fixture.halt_reason(&run));
    assert_eq!(fixture.primary().0, "db1");
    fixture.abort(&run);
    let run = fixture.start_steps([detach("1", "db1", "paused")]);
    assert!(fixture.halt_reason(&run).contains("cannot detach db1: it is the primary or not a member"));
}

#[test]
fn transfer_to_detached_member_requires_earlier_rejoin_step() {
    let with_db1_detached = || {
        let mut fixture = EngineFixture::new();
        fixture.start_steps([transfer("1", true)]);
        fixture
    };
    let back = || vec![vec![rejoin_step("1", "db1")], vec![transfer("2", false)]];
    let mut fixture = with_db1_detached();
    let run = fixture.start(back());
    assert_eq!((fixture.phase(&run), fixture.primary().0.as_str()), ("succeeded", "db1"));
    assert!(fixture.group().standings.is_empty());

    let refused = |stages: Vec<Vec<baton_model::plan::PlanStep>>| {
        let mut fixture = with_db1_detached();
        let plan = fixture.plan(stages);
        code(&fixture.try_start(plan)).to_owned()
    };
    assert_eq!(refused(vec![vec![transfer("1", false)], vec![rejoin_step("2", "db1")]]), "BTN-0103");
    assert_eq!(refused(vec![vec![rejoin_step("1", "db2")], vec![transfer("2", false)]]), "BTN-0103");
    let mut conditional_rejoin = back();
    conditional_rejoin[0][0].condition = baton_model::plan::StepCondition::Deferred("found.ok".to_owned());
    assert_eq!(refused(conditional_rejoin), "BTN-0103");
}

#[test]
fn role_transfer_halts_if_operator_skips_rejoin_of_detached_member() {
    let mut fixture = EngineFixture::new();
    let three = definition(&["db1", "db2", "db3"]);
    fixture.define(three);
    fixture.start_steps([detach("1", "db3", "paused")]);
    let mut back = rejoin_step("1", "db3");
    back.window =
        Some(StepMaintenanceWindow { name: "night".to_owned(), definition: String::new(), openings: Vec::new() });
    let run = fixture.start_steps([back, transfer("2", false)]);
    assert_eq!(fixture.skip(&run, Some("1"), None), ProposalResult::Done);
    assert!(fixture.halt_reason(&run).contains("db3 has been detached since pom-1"), "{}", fixture.halt_reason(&run));
    assert_eq!(fixture.primary().0, "db1");
}

#[test]
fn member_declared_lost_stays_lost_after_detach_step() {
    let mut fixture = EngineFixture::new();
    fixture.start_steps([detach("1", "db2", &"ä ".repeat(4000))]);
    let MemberUnavailability::Detached { because, .. } = member_status(&fixture, "db2") else { panic!("not detached") };
    assert!(because.len() <= 1024 && because.ends_with('…'), "{} bytes", because.len());
    fixture.propose(LogCommand::DeclareLost { group: group(), member: name("db2") });
    let run = fixture.start_steps([detach("1", "db2", "paused")]);
    assert_eq!(fixture.phase(&run), "succeeded");
    assert!(matches!(member_status(&fixture, "db2"), MemberUnavailability::Lost { .. }));
}

#[test]
fn detached_member_status_deserializes_without_reason_field() {
    let old: MemberUnavailability =
        serde_json::from_str(r#"{"standing":"detached","by":"pom-1","since":7}"#).expect("old bytes");
    assert_eq!(old, MemberUnavailability::Detached { by: name("pom-1"), since: Moment(7), because: String::new() });
}
