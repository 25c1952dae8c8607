//! Failsafe mode: which standbys the primary's agent may depend on, and when a run has fenced it.

use baton_engine::{
    command::{GroupDefinition, GroupLeaseSettings, LogCommand, ProposalResult},
    lease::lease_holders,
    state::{FailsafeFence, ReplicationRule},
};
use baton_model::{
    data_loss::TimestampedHostSample,
    group::Lease,
    ids::{HostName, RunId},
    outcome::TaskOutcome,
    time::TimeSpan,
};
use serde_json::{Value, json};

use crate::fixture::*;

const MEMBERS: [(&str, &str); 3] = [("db1", "h1"), ("db2", "h2"), ("db3", "h3")];

fn failsafe_definition(failsafe_mode: bool) -> GroupDefinition {
    let lease = Lease { lasts: TimeSpan::from_secs(5), stop_within: TimeSpan::from_secs(2) };
    let rule = ReplicationRule {
        keeps_count: false,
        sites: Default::default(),
        hosts: MEMBERS.map(|(member, host)| (name(member), name(host))).into(),
        synchronous: Default::default(),
        fencing: Default::default(),
        failsafe_mode,
        unreachable_after: None,
    };
    let holders = MEMBERS.map(|(member, host)| (name(member), [name(host)].into())).into();
    GroupDefinition {
        replication: Some(Box::new(rule)),
        lease: Some(GroupLeaseSettings { lease, holders }),
        ..definition(&["db1", "db2", "db3"])
    }
}

fn failsafe_group() -> EngineFixture {
    let mut fixture = EngineFixture::new();
    assert_eq!(code(&fixture.define(failsafe_definition(true))), "defined");
    fixture
}

/// The standbys without which the primary cannot extend its lease, or `None` if it cannot extend it at all.
fn required(fixture: &EngineFixture) -> Option<String> {
    let standbys = fixture.group().replication.failsafe.get(&name::<HostName>("h1"))?.required()?;
    Some(standbys.iter().map(HostName::as_str).collect::<Vec<_>>().join(" "))
}

fn confirm(fixture: &mut EngineFixture, index: u64) {
    let epoch = fixture.group().epoch;
    fixture.propose(LogCommand::RecordHolding { group: group(), host: name("h1"), epoch, index: Some(index) });
}

fn confirm_latest(fixture: &mut EngineFixture) {
    confirm(fixture, fixture.state.index);
}

fn declare_lost(fixture: &mut EngineFixture, member: &str) {
    assert_eq!(fixture.propose(LogCommand::DeclareLost { group: group(), member: name(member) }), ProposalResult::Done);
}

fn rejoin(fixture: &mut EngineFixture, member: &str) {
    let mut plan = fixture.plan(vec![vec![rejoin_step("1", member)]]);
    plan.new = None;
    started(fixture.try_start(plan));
    assert!(fixture.run_to_completion());
}

/// Starts a move to `db2` whose first step stops replication there, and reports that step.
fn stop_target(fixture: &mut EngineFixture, is_final: bool) -> RunId {
    let stages = [
        acting("1", "h2", "replica.stop_replication"),
        action_step("2", &["h3"]),
        acting("3", "h2", "pg.follow"),
        transfer("4", true),
    ];
    let run = fixture.start(stages.map(|step| vec![step]).into());
    assert!(matches!(fence(fixture, &run), FailsafeFence::Missing(_)));
    let position = json!({ "system_id": "1", "streams": { "wal": { "timeline": 1, "offset": 100 } } });
    let data = json!({ "replica": { "position": position, "is_final": is_final } });
    fixture.report_data(&run, "1@h2#1", TaskOutcome::Changed, data);
    run
}

fn fence(fixture: &EngineFixture, run: &RunId) -> FailsafeFence {
    fixture.group().failsafe_fence(&name("h1"), Some(fixture.run(run)))
}

fn record_sample(fixture: &mut EngineFixture, host: &str, replica: Value) {
    fixture.advance_clock(1);
    let sampled = TimestampedHostSample::new(fixture.now, json!({ "replica": replica }));
    fixture.propose(LogCommand::RecordSample { group: group(), sample: name("lag"), host: name(host), sampled });
}

#[test]
fn group_without_failsafe_mode_has_no_failsafe_state() {
    let mut fixture = EngineFixture::new();
    assert_eq!(code(&fixture.define(failsafe_definition(false))), "defined");
    assert_eq!(fixture.group().replication, Default::default());
    assert_eq!(fixture.group().failsafe_fence(&name("h1"), None), FailsafeFence::NotNeeded);
}

#[test]
fn rejoined_standby_counts_only_after_agent_confirms_longer_list() {
    let mut fixture = failsafe_group();
    assert_eq!(required(&fixture).as_deref(), Some("h2 h3"));
    declare_lost(&mut fixture, "db2");
    assert_eq!(required(&fixture).as_deref(), Some("h3"));
    let before_rejoin = fixture.state.index;
    rejoin(&mut fixture, "db2");
    confirm(&mut fixture, before_rejoin);
    assert_eq!(required(&fixture).as_deref(), Some("h3"));
    let run = stop_target(&mut fixture, true);
    assert!(matches!(fence(&fixture, &run), FailsafeFence::Missing(_)));
    confirm_latest(&mut fixture);
    assert!(matches!(fence(&fixture, &run), FailsafeFence::TargetStopped(_)));
}

#[test]
fn primary_without_standbys_cannot_extend_once_its_agent_confirms() {
    let mut fixture = failsafe_group();
    declare_lost(&mut fixture, "db2");
    declare_lost(&mut fixture, "db3");
    assert_eq!(required(&fixture).as_deref(), Some("h3"));
    confirm_latest(&mut fixture);
    assert_eq!(required(&fixture), None);
}

#[test]
fn disabled_failsafe_mode_applies_until_agent_confirms() {
    let without_section = GroupDefinition { replication: None, ..failsafe_definition(true) };
    for definition in [failsafe_definition(false), without_section] {
        let mut fixture = failsafe_group();
        assert_eq!(code(&fixture.define(definition)), "defined");
        assert_eq!(required(&fixture).as_deref(), Some("h2 h3"));
        confirm_latest(&mut fixture);
        assert_eq!(fixture.group().replication, Default::default());
    }
}

#[test]
fn removed_lease_is_not_forgotten_while_agent_may_extend_it() {
    let mut fixture = failsafe_group();
    assert_eq!(code(&fixture.define(GroupDefinition { lease: None, ..failsafe_definition(false) })), "defined");
    let forget = LogCommand::ForgetLease { group: group(), defined: fixture.group().defined };
    assert_eq!(fixture.propose(forget.clone()), ProposalResult::Already);
    confirm_latest(&mut fixture);
    fixture.propose(forget);
    assert_eq!(lease_holders(fixture.group()).count(), 0);
}

#[test]
fn target_without_final_position_does_not_fence_primary() {
    let mut fixture = failsafe_group();
    let run = stop_target(&mut fixture, false);
    assert!(matches!(fence(&fixture, &run), FailsafeFence::Missing(_)));
}

#[test]
fn target_that_follows_again_no_longer_fences_primary() {
    let mut fixture = failsafe_group();
    let run = stop_target(&mut fixture, true);
    assert!(matches!(fence(&fixture, &run), FailsafeFence::TargetStopped(_)));
    fixture.report(&run, "2@h3#1", TaskOutcome::Changed);
    assert!(matches!(fence(&fixture, &run), FailsafeFence::Missing(_)));
}

#[test]
fn cascading_standby_is_not_a_failsafe_standby() {
    let mut fixture = failsafe_group();
    record_sample(&mut fixture, "h2", json!({ "is_primary": true, "downstreams": ["h3"] }));
    assert_eq!(required(&fixture).as_deref(), Some("h2 h3"), "the sample is from when h2 was primary");
    record_sample(&mut fixture, "h2", json!({ "downstreams": ["h3"] }));
    assert_eq!(required(&fixture).as_deref(), Some("h2"));
}
