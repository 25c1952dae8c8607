//! Tests the stored results of periodic host queries (samples), and the acceptance of data loss.

use baton_engine::{
    codec,
    command::{LogCommand, ProposalResult},
};
use baton_model::{
    data_loss::{DataLossAcceptance, DataLossEstimate, FailoverHosts, TimestampedHostSample},
    group::{SAMPLE_BYTES_MAX, SAMPLED_HOSTS_MAX, STORED_SAMPLE_BYTES_MAX},
    plan::{ExecutionPlan, RunbookKind},
    time::Moment,
};
use serde_json::{Value, json};

use crate::{fixture::*, golden::assert_golden};

fn sample(fixture: &mut EngineFixture, sample: &str, host: &str, role: &str) -> ProposalResult {
    let data = json!({ "role": role, "taken_ms": 1, "databases": [], "weight": 0.1 });
    let sampled = TimestampedHostSample::new(fixture.now, data);
    fixture.propose(LogCommand::RecordSample { group: group(), sample: name(sample), host: name(host), sampled })
}

pub fn data_loss_estimate(fixture: &EngineFixture) -> DataLossEstimate {
    let parties = FailoverHosts {
        sampled_hosts: [(name("ag"), vec![name("h1")])].into(),
        databases: [].into(),
        old: [name("h1")].into(),
        target: [name("h2")].into(),
    };
    DataLossEstimate::from_samples(&fixture.group().samples, &parties, fixture.now)
}

#[test]
fn demoted_host_keeps_last_status_that_it_reported_as_primary() {
    let mut fixture = EngineFixture::new();
    let revision = fixture.group().revision;
    assert_eq!(sample(&mut fixture, "ag", "h1", "PRIMARY"), ProposalResult::Done);
    let first = fixture.now;
    // A sample with the same timestamp as the stored one is ignored. Such duplicates come from a retry or from a new
    // leader.
    assert_eq!(sample(&mut fixture, "ag", "h1", "RESOLVING"), ProposalResult::Already);
    for role in ["RESOLVING", "RESOLVING"] {
        fixture.advance_clock(10);
        assert_eq!(sample(&mut fixture, "ag", "h1", role), ProposalResult::Done);
    }
    assert_eq!(sample(&mut fixture, "ag", "h2", "SECONDARY"), ProposalResult::Done);
    let stored = &fixture.group().samples[&name::<baton_model::ids::SampleName>("ag")];
    let h1 = &stored[&name::<baton_model::ids::HostName>("h1")];
    assert_eq!((h1.latest.seen, h1.as_primary.as_ref().map(|stored| stored.seen)), (fixture.now, Some(first)));
    assert_eq!(fixture.group().revision, revision, "existing plans stay valid");
    // A replication sample is ignored if its timestamp is older than the stored one.
    fixture.now = first;
    assert_eq!(sample(&mut fixture, "ag", "h1", "PRIMARY"), ProposalResult::Already);
}

#[test]
fn new_replication_samples_do_not_invalidate_plans() {
    let mut fixture = EngineFixture::new();
    let plan = fixture.plan(vec![vec![action_step("1", &["h1"])]]);
    sample(&mut fixture, "ag", "h1", "PRIMARY");
    assert_eq!(code(&fixture.try_start(plan)), "started");
}

#[test]
fn large_sample_is_stored_from_level_10() {
    for (level, is_stored) in [(9, false), (10, true)] {
        let mut fixture = EngineFixture::at_level(level);
        let sampled = TimestampedHostSample::new(fixture.now, Value::String("x".repeat(SAMPLE_BYTES_MAX)));
        let large = LogCommand::RecordSample { group: group(), sample: name("ag"), host: name("h1"), sampled };
        assert_eq!(fixture.propose(large) == ProposalResult::Done, is_stored);
    }
}

#[test]
fn invalid_replication_samples_are_rejected() {
    let mut fixture = EngineFixture::new();
    assert_eq!(code(&sample(&mut fixture, "ag", "elsewhere", "PRIMARY")), "BTN-0173");
    let big = TimestampedHostSample::new(fixture.now, Value::String("x".repeat(STORED_SAMPLE_BYTES_MAX)));
    let big = LogCommand::RecordSample { group: group(), sample: name("ag"), host: name("h1"), sampled: big };
    assert_eq!(code(&fixture.propose(big)), "BTN-0173");
    let nowhere = LogCommand::RecordSample {
        group: name("no"),
        sample: name("ag"),
        host: name("h1"),
        sampled: TimestampedHostSample::new(Moment(1), Value::Null),
    };
    assert_eq!(code(&fixture.propose(nowhere)), "BTN-0110");
    for number in 0..SAMPLED_HOSTS_MAX + 3 {
        fixture.advance_clock(1);
        assert_eq!(sample(&mut fixture, &format!("ag{number}"), "h1", "PRIMARY"), ProposalResult::Done);
    }
    let stored = &fixture.group().samples;
    assert_eq!(stored.len(), SAMPLED_HOSTS_MAX);
    assert!(!stored.contains_key("ag2") && stored.contains_key("ag3"), "the oldest samples were evicted");
}

#[test]
fn replication_samples_are_dropped_when_host_leaves_group() {
    let mut fixture = EngineFixture::new();
    sample(&mut fixture, "ag", "h1", "PRIMARY");
    sample(&mut fixture, "ag", "h3", "SECONDARY");
    let mut smaller = definition(&["db1", "db2"]);
    smaller.hosts.remove("h3");
    fixture.define(smaller);
    assert_eq!(fixture.group().samples["ag"].len(), 1);
    fixture.propose(LogCommand::RemoveGroup { group: group() });
    fixture.define(definition(&["db1", "db2"]));
    assert!(fixture.group().samples.is_empty());
}

fn data_loss_plan(fixture: &EngineFixture) -> ExecutionPlan {
    let step = acting("1", "h2", "mssql.ag.force_failover");
    let plan = fixture.plan(vec![vec![step], vec![transfer("2", true)]]);
    ExecutionPlan { kind: RunbookKind::Forced, loses_data: true, supersedes: None, ..plan }
}

fn start(fixture: &mut EngineFixture, typed: Option<&str>) -> ProposalResult {
    let plan = data_loss_plan(fixture);
    let acceptance =
        typed.map(|typed| Box::new(DataLossAcceptance { typed: typed.to_owned(), bill: data_loss_estimate(fixture) }));
    fixture.propose(LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance, cause: None })
}

#[test]
fn each_run_that_may_lose_data_requires_operator_acceptance() {
    let mut fixture = EngineFixture::new();
    sample(&mut fixture, "ag", "h1", "PRIMARY");
    assert_eq!(code(&start(&mut fixture, None)), "BTN-0170");
    for wrong in ["", "POM", "pom ", "yes"] {
        let ProposalResult::Refused { fault } = start(&mut fixture, Some(wrong)) else { panic!("{wrong:?} was taken") };
        assert_eq!(fault.code, "BTN-0171");
        assert!(fault.message.contains(&format!("{wrong:?}")) && fault.message.contains("\"pom\""), "{fault}");
    }
    let run = started(start(&mut fixture, Some("pom")));
    let stored = fixture.run(&run).accepted_loss.clone().expect("the acceptance is stored");
    assert_eq!((stored.typed.as_str(), stored.bill), ("pom", data_loss_estimate(&fixture)));
    assert_eq!(fixture.run(&run).started.who, operator("anna"));
    let event = &fixture.run(&run).history[1];
    assert_eq!(event.author, fixture.run(&run).started);
    assert!(event.what.starts_with("accepted the loss of data by typing \"pom\": unknown: "), "{}", event.what);
    // Accepting data loss is valid for one run only, so the next run needs a new acceptance.
    fixture.abort(&run);
    fixture.report(&run, "1@h2#1", baton_model::outcome::TaskOutcome::Failed);
    assert!(fixture.run_to_completion());
    assert_eq!(code(&start(&mut fixture, None)), "BTN-0170");
}

#[test]
fn data_loss_acceptance_is_not_stored_for_lossless_plan() {
    let mut fixture = EngineFixture::at_level(1);
    let plan = fixture.plan(vec![vec![action_step("1", &["h1"])]]);
    let acceptance = Some(Box::new(DataLossAcceptance { typed: "pom".to_owned(), bill: data_loss_estimate(&fixture) }));
    let started =
        fixture.propose(LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance, cause: None });
    let ProposalResult::Started { run } = started else { panic!("{started:?}") };
    assert_eq!(fixture.run(&run).accepted_loss, None);
}

/// Query results and data-loss acceptance have their own golden files, so that the older golden files stay unchanged.
#[test]
fn replication_sample_and_loss_acceptance_encodings_match_golden_files() {
    let mut fixture = EngineFixture::at_level(1);
    sample(&mut fixture, "ag", "h1", "PRIMARY");
    assert_golden("record_sample.json", &fixture.log.last().expect("an entry").1);
    fixture.advance_clock(10);
    sample(&mut fixture, "ag", "h1", "RESOLVING");
    // Hard-code the warnings in the data-loss estimate, to keep the golden file stable. Their wording is not part of
    // the format, because the leader writes them before it proposes the log entry.
    let mut bill = data_loss_estimate(&fixture);
    bill.cautions = vec![
        "sample ag asks no host that would take over".to_owned(),
        "h1 was RESOLVING when it was last seen, 0 s ago; what it had as PRIMARY is older".to_owned(),
    ];
    let plan = data_loss_plan(&fixture);
    let acceptance = Some(Box::new(DataLossAcceptance { typed: "pom".to_owned(), bill }));
    let start = LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance, cause: None };
    assert_eq!(code(&fixture.propose(start)), "started");
    assert_golden("start_run_accepted.json", &fixture.log.last().expect("an entry").1);
    let bytes = codec::encode_state(&fixture.state);
    assert_golden("state_samples.json", &bytes);
    assert_eq!(codec::decode_state(&bytes).expect("the encoded value decodes"), fixture.state);
}
