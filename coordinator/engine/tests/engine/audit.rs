//! Tests the audit trail lines, which every coordinator must compute identically.

use baton_engine::{
    apply::{LogPosition, apply_with_audit},
    audit, codec,
    command::{AutomaticFailoverAction, DefinitionSource, LogCommand, ProposalResult},
    level::FeatureLevel,
    state::{DrillFailback, ReplicatedState},
};
use baton_model::{
    audit::{AuditRecord, AuditTrailVerifier},
    outcome::TaskOutcome,
    time::TimeSpan,
};

use crate::fixture::*;
use crate::golden::assert_golden;

/// Returns the audit lines that a coordinator computes by replaying the whole log.
fn lines(fixture: &EngineFixture) -> Vec<AuditRecord> {
    let mut state = ReplicatedState::default();
    let line = |(position, bytes): &(LogPosition, Vec<u8>)| {
        apply_with_audit(&mut state, *position, &codec::decode_proposal(bytes).expect("the encoded value decodes")).1
    };
    fixture.log.iter().filter_map(line).collect()
}

#[test]
fn operator_changes_and_role_transfers_form_verifiable_audit_trail() {
    let mut fixture = EngineFixture::at_level(5);
    let run = fixture.start_steps([action_step("1", &["h1"]), transfer("2", false)]);
    fixture.report(&run, "1@h1#1", TaskOutcome::Changed);
    assert_eq!(code(&fixture.propose(LogCommand::RaiseGeneration { generation: 0 })), "BTN-0125");
    let lines = lines(&fixture);
    let actual: Vec<(u64, &str, &str)> = lines.iter().map(|line| (line.entry, &*line.who, &*line.what)).collect();
    let started = format!("start run pom-1: move from db1 to db2, plan {}", fixture.run(&run).digest.short());
    let expected = [
        (4, "anna", "raise level: level 5"),
        (6, "anna", started.as_str()),
        (8, "agent h1", "the role of pom has moved to db2, epoch 2"),
    ];
    assert_eq!(actual, expected);
    let mut check = AuditTrailVerifier::new(fixture.state.audit.trail.clone());
    lines.iter().for_each(|line| check.read(line.text().as_bytes()).expect("the line continues the hash chain"));
    assert_eq!(check.finish().expect("the trail is intact").0, 1);
}

#[test]
fn automatic_drill_is_recorded_in_audit_trail() {
    let mut fixture = EngineFixture::new();
    let propose = |fixture: &mut EngineFixture, command: LogCommand| {
        fixture.propose_as_leader(command);
        fixture.state.index
    };
    let back = DrillFailback { runbook: name("move"), stay: TimeSpan::from_secs(60) };
    let drill = LogCommand::BookDrill { group: group(), at: fixture.now, there: name("move"), back };
    let booking = propose(&mut fixture, drill);
    let plan = Box::new(fixture.plan(vec![vec![action_step("1", &["h1"])], vec![transfer("2", false)]]));
    propose(&mut fixture, LogCommand::StartBooked { booking, digest: plan.digest(), plan });
    let lines = lines(&fixture);
    let actual = lines.iter().skip(1).map(|line| (&*line.who, line.what.split(':').next().unwrap_or_default()));
    let expected = [("coordinator c1", "book drill"), ("coordinator c1", "start run pom-1")];
    assert_eq!(actual.collect::<Vec<_>>(), expected);
}

#[test]
fn audit_line_and_replicated_state_keep_their_serialized_format() {
    let fixture = EngineFixture::at_level(5);
    let expected = r#"{"line":1,"at":"2023-11-14T22:13:20.000Z","who":"anna","why":"because","what":"raise level: level 5","entry":4,"log":"f773daf8ed282628d6b27eeab21feb67f97bf5f340b63863b9fd171ad7b3f969","before":"e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"}"#;
    assert_eq!(lines(&fixture).iter().map(AuditRecord::text).collect::<Vec<_>>(), [expected]);
    let bytes = codec::encode_state(&fixture.state);
    assert_golden("state_audit.json", &bytes);
    assert_eq!(codec::decode_state(&bytes).expect("the encoded value decodes"), fixture.state);
    // There is no audit trail at feature level 4. Such a cluster may contain older coordinators, which cannot maintain
    // the trail's hash chain.
    assert_eq!((EngineFixture::at_level(4).state.audit.trail, lines(&EngineFixture::at_level(4)).len()), (None, 0));
}

#[test]
fn audit_line_describes_log_command_by_name_and_arguments() {
    let fixture = EngineFixture::new();
    let run = || name("pom-1");
    let plan = fixture.plan(vec![vec![transfer("1", false)]]);
    let start = format!("start run pom-1: move from db1 to db2, plan {}", plan.digest().short());
    let definition = definition(&["db1", "db2"]);
    let long = "x".repeat(5_000);
    let notifications =
        DefinitionSource { path: "notices.yaml".to_owned(), text: "webhook: https://a/hunter2".to_owned() };
    let expected_text = format!("define notices: notices.yaml {}", notifications.digest().short());
    let cases = [
        (
            LogCommand::DefineGroup { group: group(), definition, as_before: None },
            "define group pom: pom.yaml b43ebcd2803f, move.yaml 548bece39516",
        ),
        (
            LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None },
            start.as_str(),
        ),
        (
            LogCommand::RetryTasks { run: run(), target: EngineFixture::target(Some("4"), Some("h1")) },
            "retry tasks: host h1, run pom-1, step 4",
        ),
        (LogCommand::ResumeRun { run: run() }, "resume run: run pom-1"),
        (LogCommand::DefineNotices { source: notifications, events: true }, expected_text.as_str()),
        (
            LogCommand::SetAutomatic { group: group(), word: AutomaticFailoverAction::Rearm },
            "set automatic: group pom, word rearm",
        ),
        (LogCommand::RaiseGeneration { generation: 2 }, "raise generation: generation 2"),
    ];
    for (command, expected) in cases {
        assert_eq!(
            audit::describe_command(&command, &ProposalResult::Started { run: run() }, FeatureLevel(6)),
            expected
        );
    }
    let cut = audit::describe_command(
        &LogCommand::OverrideGuard { run: run(), guard: long },
        &ProposalResult::Done,
        FeatureLevel(6),
    );
    assert!(cut.starts_with("override guard: guard xxx") && cut.ends_with("x…") && cut.len() < 3_000, "{cut}");
}
