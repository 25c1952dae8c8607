//! Golden tests for the on-disk encoding. Changing it requires raising [`codec::VERSION`] and converting old data.
//!
//! `BATON_GOLDEN=write` regenerates the files.

use std::{fs, path::PathBuf};

use baton_engine::{
    codec::{self, StateCodecError},
    command::{
        AutomaticFailoverAction, AutomaticFailoverRule, GroupLeaseSettings, HostsWithUnchangedLeaseRequirements,
        LogCommand, Proposal, ProposalResult,
    },
    level::FeatureLevel,
};
use baton_model::{
    access::AccessRules,
    assignment::AgentIntervention,
    author::ChangeAuthor,
    group::Lease,
    ids::{Epoch, RunId, StepId},
    outcome::{Fault, TaskOutcome},
    plan::{PlanDisplayText, StepOperation},
    time::TimeSpan,
};
use serde_json::json;

use crate::connection_checks::{connection_checks, probe, report};
use crate::fixture::{EngineFixture, action_step, definition, group, name, operator, step_with, transfer, undoable};
use crate::leases::{confirm_holder, leased_at, unconfirm_holder};
use crate::windows::window;

pub fn assert_golden(file: &str, bytes: &[u8]) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(file);
    if std::env::var_os("BATON_GOLDEN").is_some() {
        fs::create_dir_all(path.parent().expect("the path has a parent directory"))
            .expect("create the golden file directory");
        fs::write(&path, bytes).expect("write the golden file");
    }
    let golden = fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    if file.starts_with("state") && codec::decode_state(&golden).expect(file).level < FeatureLevel(7) {
        // These levels have stored their messages in another wording.
        let [mut actual, mut golden] = [bytes, &golden].map(|text| serde_json::from_slice(text).expect(file));
        [&mut actual, &mut golden].into_iter().for_each(baton_test_kit::json::blank_sentences);
        return assert_eq!(actual, golden, "{file}");
    }
    assert_eq!(String::from_utf8_lossy(bytes), String::from_utf8_lossy(&golden), "{file}");
}

#[test]
fn core_log_commands_serialize_to_their_golden_files() {
    let mut fixture = EngineFixture::at_level(1);
    let plan = fixture.plan(vec![
        vec![undoable("1", &["h1", "h2"]), step_with("2", StepOperation::Confirm { text: "ready?".to_owned() })],
        vec![transfer("3", true)],
    ]);
    let run = fixture.start(vec![vec![action_step("1", &["h1"])]]);
    let task = fixture.task(&run, "1@h1#1");
    let step = StepId("1".to_owned());
    let target = EngineFixture::target(Some("1"), None);
    let report = Box::new(fixture.build_report(TaskOutcome::Failed, json!({ "rows": 0.1 })));
    let fault = Fault::new("BTN-0435", "stale.", "");
    let commands = vec![
        (
            "define_group",
            LogCommand::DefineGroup { group: group(), definition: definition(&["db1", "db2"]), as_before: None },
        ),
        ("remove_group", LogCommand::RemoveGroup { group: group() }),
        (
            "start_run",
            LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None },
        ),
        ("report_task", LogCommand::ReportTask { task: task.clone(), report }),
        ("decline_task", LogCommand::DeclineTask { task: task.clone(), fault }),
        ("expire_task", LogCommand::ExpireTask { task: task.clone() }),
        ("record_dispatch", LogCommand::RecordDispatch { tasks: vec![task.clone()] }),
        (
            "skip_unreachable_at_rest",
            LogCommand::SkipUnreachable { task: task.clone(), evidence: "2 of 3".to_owned(), at_rest: true },
        ),
        ("skip_unreachable", LogCommand::SkipUnreachable { task, evidence: "2 of 3".to_owned(), at_rest: false }),
        ("acknowledge_fence", LogCommand::AcknowledgeFence { run: run.clone(), host: name("h1"), index: 7 }),
        ("confirm_step", LogCommand::ConfirmStep { run: run.clone(), step }),
        (
            "open_window",
            LogCommand::OpenWindow {
                run: run.clone(),
                stage: 1,
                clocks: [("c1".to_owned(), fixture.now)].into(),
                coordinators: 3,
            },
        ),
        (
            "report_sightings",
            LogCommand::ReportSightings {
                run: run.clone(),
                step: StepId("1".to_owned()),
                index: 7,
                sightings: connection_checks("-+?"),
                coordinators: 3,
            },
        ),
        ("override_guard", LogCommand::OverrideGuard { run: run.clone(), guard: "window".to_owned() }),
        ("retry_tasks", LogCommand::RetryTasks { run: run.clone(), target: target.clone() }),
        ("skip_tasks", LogCommand::SkipTasks { run: run.clone(), target }),
        ("resume_run", LogCommand::ResumeRun { run: run.clone() }),
        ("abort_run", LogCommand::AbortRun { run }),
        ("declare_lost", LogCommand::DeclareLost { group: group(), member: name("db2") }),
        ("raise_generation", LogCommand::RaiseGeneration { generation: 2 }),
    ];
    for (file, command) in commands {
        let author = ChangeAuthor { who: operator("anna"), when: fixture.now, why: "because".to_owned() };
        let bytes = codec::encode_proposal(&Proposal { author, request: Some("r1".to_owned()), command });
        assert_golden(&format!("{file}.json"), &bytes);
        assert_eq!(codec::encode_proposal(&codec::decode_proposal(&bytes).expect("the encoded value decodes")), bytes);
    }
}

#[test]
fn replicated_state_matches_golden_file() {
    let mut fixture = EngineFixture::at_level(1);
    fixture.start(vec![vec![transfer("1", true)]]);
    let mut step = undoable("1", &["h1", "h2", "h3"]);
    step.register = Some("found".to_owned());
    let run = fixture.start(vec![vec![step.clone()], vec![undoable("2", &["h1", "h2", "h3"])]]);
    for task in ["1@h1#1", "1@h2#1", "1@h3#1"] {
        fixture.report_data(&run, task, TaskOutcome::Changed, json!(0.30000000000000004));
    }
    fixture.report(&run, "2@h1#1", TaskOutcome::Unknown);
    fixture.retry(&run, None, None);
    fixture.skip(&run, Some("2"), Some("h2"));
    fixture.propose_as(operator("anna"), "", Some("r1"), LogCommand::RaiseGeneration { generation: 2 });
    let bytes = codec::encode_state(&fixture.state);
    assert_golden("state.json", &bytes);
    assert_eq!(codec::decode_state(&bytes).expect("the encoded value decodes"), fixture.state);
}

/// Lease and automatic failover commands have their own golden files, so that the older golden files stay unchanged.
#[test]
fn lease_and_automatic_failover_commands_match_golden_files() {
    let fixture = EngineFixture::at_level(1);
    let run: RunId = name("pom-1");
    let step = StepId("1".to_owned());
    let intervention = AgentIntervention {
        number: 7,
        group: group(),
        component: Some(name("daemon")),
        at: fixture.now,
        what: "stopped daemon: it ran on h2, which is not primary".to_owned(),
        failed: false,
    };
    let mut leased = definition(&["db1", "db2"]);
    let lease = Lease { lasts: TimeSpan::from_secs(10), stop_within: TimeSpan::from_secs(5) };
    let holders = [(name("db1"), [name("h1")].into()), (name("db2"), [name("h2")].into())].into();
    leased.lease = Some(GroupLeaseSettings { lease, holders });
    leased.automatic = Some(AutomaticFailoverRule {
        repairs: Default::default(),
        runbook: name("move"),
        cooldown: TimeSpan::from_secs(600),
    });
    let plan = fixture.plan(vec![vec![transfer("1", true)]]);
    let cause = Some("daemon on h1: dead".to_owned());
    let commands = vec![
        ("define_group_leased", LogCommand::DefineGroup { group: group(), definition: leased, as_before: None }),
        (
            "start_run_cause",
            LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause },
        ),
        ("confirm_cause", LogCommand::ConfirmCause { run: run.clone(), evidence: "still dead".to_owned() }),
        ("call_off_run", LogCommand::CallOffRun { run: run.clone(), why: "it lives".to_owned() }),
        (
            "end_lease",
            LogCommand::EndLease {
                run: run.clone(),
                step: step.clone(),
                index: 7,
                host: name("h1"),
                how: "ran out".into(),
            },
        ),
        ("give_up_lease", LogCommand::GiveUpLease { run, step, index: 7, why: "it runs".to_owned() }),
        (
            "record_holding",
            LogCommand::RecordHolding { group: group(), host: name("h1"), epoch: Epoch(1), index: None },
        ),
        ("set_automatic", LogCommand::SetAutomatic { group: group(), word: AutomaticFailoverAction::Rearm }),
        ("record_judgement", LogCommand::RecordJudgement { group: group(), what: "would have".to_owned() }),
        ("record_deeds", LogCommand::RecordDeeds { host: name("h1"), deeds: vec![intervention] }),
    ];
    for (file, command) in commands {
        let author = ChangeAuthor { who: operator("anna"), when: fixture.now, why: "because".to_owned() };
        let bytes = codec::encode_proposal(&Proposal { author, request: None, command });
        assert_golden(&format!("{file}.json"), &bytes);
        assert_eq!(codec::encode_proposal(&codec::decode_proposal(&bytes).expect("the encoded value decodes")), bytes);
    }
}

/// Detached members have their own golden file, so that the older golden files stay unchanged.
#[test]
fn detached_member_state_matches_golden_file() {
    let mut fixture = EngineFixture::at_level(1);
    let because = PlanDisplayText { text: "data movement paused on pomdb1".to_owned(), deferred: false };
    let transfer = step_with("1", StepOperation::Transfer { detach_old: true, because: Some(because.clone()) });
    fixture.start(vec![
        vec![transfer],
        vec![step_with("2", StepOperation::Detach { member: name("db1"), because, maintenance: false })],
    ]);
    let bytes = codec::encode_state(&fixture.state);
    assert_golden("state_detached.json", &bytes);
    assert_eq!(codec::decode_state(&bytes).expect("the encoded value decodes"), fixture.state);
    assert_golden("start_run_detached.json", &fixture.log.last().expect("an entry").1);
}

#[test]
fn maintenance_window_state_matches_golden_file() {
    let mut fixture = EngineFixture::at_level(1);
    let mut steps = ["1", "2"].map(|id| action_step(id, &["h1"]));
    steps.iter_mut().for_each(|step| step.window = Some(window("night", &[(0, 60), (300, 900)])));
    let run = fixture.start(steps.into_iter().map(|step| vec![step]).collect());
    fixture.open_window(&run, 0, &[0, 1, 2]);
    fixture.report(&run, "1@h1#1", TaskOutcome::Changed);
    fixture.propose(LogCommand::OverrideGuard { run, guard: "window".to_owned() });
    let mut other = action_step("1", &["h1"]);
    other.window = Some(window("night", &[(300, 900)]));
    fixture.report(&name("pom-1"), "2@h1#1", TaskOutcome::Changed);
    fixture.start(vec![vec![other]]);
    let bytes = codec::encode_state(&fixture.state);
    assert_golden("state_window.json", &bytes);
    assert_eq!(codec::decode_state(&bytes).expect("the encoded value decodes"), fixture.state);
}

#[test]
fn connection_check_state_matches_golden_file() {
    let mut fixture = EngineFixture::at_level(1);
    fixture.start(vec![vec![probe("1", 2, Some("alive")), probe("2", 1, None)]]);
    let asked = fixture.due().probes;
    report(&mut fixture, &asked[1].run, "2", asked[1].index, "--");
    let bytes = codec::encode_state(&fixture.state);
    assert_golden("state_probing.json", &bytes);
    assert_eq!(codec::decode_state(&bytes).expect("the encoded value decodes"), fixture.state);
}

/// Lease holder commands have their own golden files, so that the older golden files stay unchanged.
#[test]
fn lease_holder_commands_match_golden_files() {
    let mut fixture = leased_at(FeatureLevel(3));
    let (run, step): (RunId, _) = (name("pom-1"), StepId("1".to_owned()));
    let definition = definition(&["db1", "db2"]);
    let as_before = Some(HostsWithUnchangedLeaseRequirements { defined: 7, hosts: [name("h1")].into() });
    let why = "it ran still".to_owned();
    let commands = vec![
        ("define_group_as_before", LogCommand::DefineGroup { group: group(), definition, as_before }),
        (
            "record_holding_heard",
            LogCommand::RecordHolding { group: group(), host: name("h1"), epoch: Epoch(1), index: Some(6) },
        ),
        ("doubt_holding", LogCommand::DoubtHolding { group: group(), host: name("h1"), epoch: Epoch(1), why }),
        (
            "reopen_lease",
            LogCommand::ReopenLease { run, step, index: 7, host: name("h1"), why: "it runs again".to_owned() },
        ),
        ("forget_lease", LogCommand::ForgetLease { group: group(), defined: 7 }),
    ];
    for (file, command) in commands {
        let author = ChangeAuthor { who: operator("anna"), when: fixture.now, why: "because".to_owned() };
        let bytes = codec::encode_proposal(&Proposal { author, request: None, command });
        assert_golden(&format!("{file}.json"), &bytes);
        assert_eq!(codec::encode_proposal(&codec::decode_proposal(&bytes).expect("the encoded value decodes")), bytes);
    }
    for host in ["h1", "h2"] {
        confirm_holder(&mut fixture, host, 6);
    }
    unconfirm_holder(&mut fixture, "h1");
    let bytes = codec::encode_state(&fixture.state);
    assert_golden("state_doubted.json", &bytes);
    assert_eq!(codec::decode_state(&bytes).expect("the encoded value decodes"), fixture.state);
}

#[test]
fn access_rules_encoding_matches_golden_files() {
    let mut fixture = EngineFixture::at_level(5);
    let access = json!({
        "access": {
            "ana": { "role": "admin" },
            "ci": { "role": "operator", "groups": ["test-*"], "runbooks": ["patch"], "person": false, "same_as": "ana" },
        },
        "others": "viewer",
    });
    let access: AccessRules = serde_json::from_value(access).expect("valid access rules");
    assert_eq!(fixture.propose(LogCommand::DefineAccess { access: access.clone() }), ProposalResult::Done);
    assert_eq!(fixture.propose(LogCommand::DefineAccess { access }), ProposalResult::Already);
    assert_golden("define_access.json", &fixture.log.last().expect("an entry").1);
    let bytes = codec::encode_state(&fixture.state);
    assert_golden("state_access.json", &bytes);
    assert_eq!(codec::decode_state(&bytes).expect("the encoded value decodes"), fixture.state);
    assert_eq!(fixture.propose(LogCommand::DefineAccess { access: AccessRules::default() }), ProposalResult::Done);
    assert_eq!(fixture.state.access, None);
}

#[test]
fn newer_encoding_version_is_rejected() {
    let newer = br#"{"version":2,"body":{"whatever":1}}"#;
    assert_eq!(codec::decode_proposal(newer), Err(StateCodecError::Version { found: 2 }));
    assert!(matches!(codec::decode_state(b"{}"), Err(StateCodecError::Malformed(_))));
}
