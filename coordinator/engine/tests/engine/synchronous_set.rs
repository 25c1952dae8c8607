//! Tests the synchronous standby set, and the proof that a role transfer needs. Member `dbN` runs on host `hN`.

use baton_engine::{
    command::{GroupDefinition, GroupLeaseSettings, LogCommand},
    level::FeatureLevel,
    state::ReplicationState,
};
use baton_model::{
    data_loss::{DataLossAcceptance, TimestampedHostSample},
    group::Lease,
    ids::RunId,
    outcome::TaskOutcome::{Changed, Failed},
    plan::{ExecutionPlan, PlanStep, RunbookKind, StepFailurePolicy},
    time::TimeSpan,
};
use serde_json::{Value, json};

use crate::fixture::*;
use crate::repairs::{start_failover, with_repairs};
use crate::samples::data_loss_estimate;

mod discard_permits;
mod kept_setting;
mod standby_data;

const HOSTS: [&str; 3] = ["h1", "h2", "h3"];

/// Returns a group with a lease, in which `h2` and `h3` have been the synchronous standbys since offset 100.
fn replicated(fencing: &str, min: u8) -> EngineFixture {
    with_replicated_group(EngineFixture::new(), fencing, min)
}

fn with_replicated_group(mut fixture: EngineFixture, fencing: &str, min: u8) -> EngineFixture {
    let hosts = json!({ "db1": "h1", "db2": "h2", "db3": "h3" });
    let rule = json!({ "hosts": hosts, "synchronous": { "min": min }, "fencing": fencing });
    let lease = Lease { lasts: TimeSpan::from_secs(10), stop_within: TimeSpan::from_secs(5) };
    let definition = GroupDefinition {
        replication: Some(serde_json::from_value(rule).expect("a valid rule")),
        lease: Some(GroupLeaseSettings { lease, holders: [(name("db1"), [name("h1")].into())].into() }),
        ..with_repairs(definition(&["db1", "db2", "db3"]))
    };
    assert_eq!(code(&fixture.define(definition)), "defined");
    change_set(&mut fixture, json!({}), &["h2", "h3"]);
    assert_eq!(recorded_set(&fixture), "1 of h2 h3");
    fixture
}

fn replica_step(id: &str, action: &str, hosts: &[&str], params: Value) -> PlanStep {
    with_action(action_step(id, hosts), action, params)
}

/// A step that may fail on any host.
fn query_step(id: &str, action: &str, hosts: &[&str]) -> PlanStep {
    PlanStep { on_failure: StepFailurePolicy::Continue, ..replica_step(id, action, hosts, json!({})) }
}

fn position(offset: u64) -> Value {
    json!({ "system_id": "1", "streams": { "wal": { "timeline": 1, "offset": offset } } })
}

fn quorum(required_acks: u8, standbys: &[&str]) -> Value {
    json!({ "required_acks": required_acks, "standbys": standbys })
}

fn stopped(offset: u64) -> Option<Value> {
    Some(json!({ "incarnation": "first", "position": position(offset), "is_final": true }))
}

fn replication(fixture: &EngineFixture) -> &ReplicationState {
    &fixture.group().replication
}

/// Formats the set, such as `1 of h2 h3`.
fn recorded_set(fixture: &EngineFixture) -> String {
    let set = &replication(fixture).set;
    set.standbys.keys().fold(format!("{} of", set.required_acks), |text, host| format!("{text} {host}"))
}

fn possibly_diverged(fixture: &EngineFixture) -> Vec<&str> {
    replication(fixture).possibly_diverged.iter().map(|member| member.as_str()).collect()
}

/// Answers the host's order with the state of its server, or with a failure.
fn answer(fixture: &mut EngineFixture, host: &str, state: Option<Value>) {
    let order = fixture.due().orders.into_iter().find(|order| order.task.host.as_str() == host);
    let task = order.unwrap_or_else(|| panic!("{host} has no order")).task;
    let report = fixture.build_report(if state.is_some() { Changed } else { Failed }, json!({ "replica": state }));
    fixture.propose(LogCommand::ReportTask { task, report: Box::new(report) });
}

fn ordered(fixture: &EngineFixture, parameter: &str) -> Value {
    fixture.due().orders[0].params[parameter].clone()
}

/// Reports that the primary has applied the setting that it was ordered to.
fn apply_setting(fixture: &mut EngineFixture) {
    let state = json!({ "is_primary": true, "position": position(100), "quorum": ordered(fixture, "quorum") });
    let host = fixture.due().orders[0].task.host.clone();
    answer(fixture, host.as_str(), Some(state));
}

/// Advances a change of the set until the primary's order is due. The other standbys are connected, but have diverged.
fn begin_change(fixture: &mut EngineFixture, params: Value, streaming: &[&str]) -> RunId {
    let primary = fixture.primary().0.replace("db", "h");
    let set = replica_step("2", "replica.set_synchronous", &[&primary], params);
    let run = fixture.start_steps([query_step("1", "replica.status", &HOSTS), set]);
    for host in HOSTS {
        let state = match host == primary {
            true => json!({ "is_primary": true, "downstreams": HOSTS }),
            false => json!({ "incarnation": "first", "is_streaming": streaming.contains(&host) }),
        };
        answer(fixture, host, Some(state));
    }
    run
}

fn change_set(fixture: &mut EngineFixture, params: Value, streaming: &[&str]) {
    begin_change(fixture, params, streaming);
    apply_setting(fixture);
}

fn failover_stages(stopped_hosts: &[&str], promote: &str) -> Vec<Vec<PlanStep>> {
    vec![
        vec![query_step("1", "replica.stop_replication", stopped_hosts)],
        vec![transfer("2", true)],
        vec![replica_step("3", promote, &["h2"], json!({}))],
    ]
}

/// Starts an operator's failover to `db2`, and answers the orders to stop replication.
fn fail_over(fixture: &mut EngineFixture, answers: &[(&str, Option<Value>)]) -> RunId {
    let hosts: Vec<&str> = answers.iter().map(|(host, _)| *host).collect();
    let run = fixture.start(failover_stages(&hosts, "replica.promote"));
    for (host, state) in answers {
        answer(fixture, host, state.clone());
    }
    run
}

fn end_lease(fixture: &mut EngineFixture) {
    let wait = fixture.due().leases.pop().expect("the transfer waits for the lease");
    let (host, how) = (name("h1"), "it has expired".to_owned());
    fixture.propose(LogCommand::EndLease { run: wait.run, step: wait.step, index: wait.index, host, how });
}

/// Forces a failover to `db2` while the other hosts are unreachable. Returns the setting of the promotion.
fn force(fixture: &mut EngineFixture) -> Value {
    let plan = fixture.plan(failover_stages(&["h2"], "replica.force_promote"));
    let plan = Box::new(ExecutionPlan { kind: RunbookKind::Forced, loses_data: true, ..plan });
    let acceptance = Some(Box::new(DataLossAcceptance { typed: "pom".to_owned(), bill: data_loss_estimate(fixture) }));
    started(fixture.propose(LogCommand::StartRun { digest: plan.digest(), plan, acceptance, cause: None }));
    answer(fixture, "h2", stopped(100));
    end_lease(fixture);
    let setting = ordered(fixture, "quorum");
    apply_setting(fixture);
    setting
}

/// Starts the primary's server again, after it and `h2` have reported these offsets. `h3` is unreachable.
fn restart_primary(fixture: &mut EngineFixture, own: u64, standby: u64) -> RunId {
    let run = fixture.start(vec![
        vec![query_step("1", "replica.stop_replication", &["h1"]), query_step("2", "replica.status", &["h2", "h3"])],
        vec![replica_step("3", "replica.promote", &["h1"], json!({}))],
    ]);
    answer(fixture, "h1", stopped(own));
    answer(fixture, "h2", Some(json!({ "incarnation": "first", "position": position(standby) })));
    answer(fixture, "h3", None);
    run
}

#[track_caller]
fn assert_halted(fixture: &EngineFixture, run: &RunId, reason: &str) {
    assert!(fixture.halt_reason(run).contains(reason), "{}", fixture.halt_reason(run));
    assert_eq!(fixture.primary().0, "db1");
}

#[test]
fn set_is_weakened_before_order_and_replaced_by_report() {
    let mut fixture = replicated("lease", 0);
    change_set(&mut fixture, json!({}), &["h2"]);
    begin_change(&mut fixture, json!({}), &["h3"]);
    assert_eq!((recorded_set(&fixture).as_str(), ordered(&fixture, "quorum")), ("1 of h2 h3", quorum(1, &["h3"])));
    apply_setting(&mut fixture);
    assert_eq!(recorded_set(&fixture), "1 of h3");
}

#[test]
fn runbook_cannot_choose_setting() {
    let mut fixture = replicated("lease", 0);
    begin_change(&mut fixture, json!({ "quorum": quorum(0, &[]) }), &["h2"]);
    assert_eq!(ordered(&fixture, "quorum"), quorum(1, &["h2"]));
}

#[test]
fn parameters_that_are_no_map_fail_step() {
    let mut fixture = replicated("lease", 0);
    let run = begin_change(&mut fixture, json!("on"), &["h2"]);
    assert_halted(&fixture, &run, "must be a map");
}

#[test]
fn synchronous_replication_stays_off_until_operator_enables_it() {
    let mut fixture = replicated("lease", 1);
    for params in [json!({ "enabled": false }), json!({})] {
        change_set(&mut fixture, params, &["h2", "h3"]);
        assert_eq!(recorded_set(&fixture), "0 of");
    }
    change_set(&mut fixture, json!({ "enabled": true }), &["h2", "h3"]);
    assert_eq!(recorded_set(&fixture), "1 of h2 h3");
}

#[test]
fn only_newer_contradicting_sample_of_primary_weakens_set() {
    let required_acks_after = |host: &str, seconds: u64, setting: Value| {
        let mut fixture = replicated("lease", 0);
        fixture.advance_clock(seconds);
        let sampled = TimestampedHostSample::new(fixture.now, json!({ "replica": { "quorum": setting } }));
        fixture.propose(LogCommand::RecordSample { group: group(), sample: name("wal"), host: name(host), sampled });
        replication(&fixture).set.required_acks
    };
    assert_eq!(required_acks_after("h1", 1, quorum(0, &[])), 0);
    assert_eq!(required_acks_after("h1", 1, quorum(1, &["h2", "barman"])), 0);
    assert_eq!(required_acks_after("h1", 1, quorum(1, &["h2"])), 1);
    assert_eq!(required_acks_after("h1", 0, quorum(0, &[])), 1);
    assert_eq!(required_acks_after("h2", 1, quorum(0, &[])), 1);
}

/// Returns a group at this feature level, after a sample of its primary with these WAL senders.
fn with_senders(level: u32, senders: &[(&str, u64)]) -> EngineFixture {
    let mut fixture = replicated("quorum", 0);
    fixture.state.level = FeatureLevel(level);
    fixture.advance_clock(1);
    let sender = |(name, replayed): &(&str, u64)| {
        let is_shared = senders.iter().filter(|(other, _)| other == name).count() > 1;
        json!({ "name": name, "state": "streaming", "sync": "quorum", "replayed": replayed, "name_is_shared": is_shared })
    };
    let data = json!({
        "role": "primary", "system": "1", "timeline": 1, "synchronous": "ANY 1 (h2, h3)",
        "standbys": senders.iter().map(sender).collect::<Vec<_>>(),
        "replica": { "is_primary": true, "position": position(200), "quorum": quorum(1, &["h2", "h3"]) },
    });
    let mut sampled = TimestampedHostSample::new(fixture.now, data);
    baton_model::database::Database::carry_over(&baton_model::database::PostgreSql, &mut sampled.data, None);
    sampled.progress.primary = true;
    fixture.propose(LogCommand::RecordSample { group: group(), sample: name("wal"), host: name("h1"), sampled });
    fixture
}

#[test]
fn second_sender_under_synchronous_name_weakens_set() {
    let required_acks = |level, name| replication(&with_senders(level, &[(name, 100), (name, 100)])).set.required_acks;
    assert_eq!([required_acks(8, "h2"), required_acks(8, "walreceiver"), required_acks(7, "h2")], [0, 1, 1]);
}

#[test]
fn standbys_behind_last_confirmed_position_prove_nothing() {
    let primary_after = |level, senders: &[(&str, u64)]| {
        let mut fixture = with_senders(level, senders);
        fail_over(&mut fixture, &[("h2", stopped(120)), ("h3", stopped(110))]);
        fixture.primary().0
    };
    assert_eq!(primary_after(8, &[("h2", 150), ("h3", 110)]), "db1");
    assert_eq!(primary_after(8, &[("h2", 120), ("h3", 110), ("barman", 200)]), "db2");
    assert_eq!(primary_after(7, &[("h2", 150), ("h3", 110)]), "db2");
}

#[test]
fn promotion_is_synchronous_from_proven_position() {
    let mut fixture = replicated("quorum", 0);
    fail_over(&mut fixture, &[("h2", stopped(120)), ("h3", stopped(110))]);
    assert_eq!((ordered(&fixture, "quorum"), ordered(&fixture, "until")), (quorum(1, &["h3"]), position(120)));
    assert!(possibly_diverged(&fixture).is_empty());
}

#[test]
fn transfer_without_proof_is_refused() {
    let restarted = Some(json!({ "incarnation": "second", "position": position(110), "is_final": true }));
    for (h2, h3, reason) in [
        (stopped(120), restarted, "h3 has restarted"),
        (stopped(120), None, "has not stopped replication"),
        (stopped(110), stopped(120), "has not reached the final position of db3"),
        (stopped(90), stopped(80), "lack the last recorded position"),
    ] {
        let mut fixture = replicated("quorum", 0);
        let run = fail_over(&mut fixture, &[("h2", h2), ("h3", h3)]);
        assert_halted(&fixture, &run, reason);
    }
}

#[test]
fn only_quorum_fencing_skips_wait_for_lease() {
    let answers = [("h2", stopped(120)), ("h3", stopped(110))];
    let mut fixture = replicated("quorum", 0);
    let run = fail_over(&mut fixture, &answers);
    assert_eq!((fixture.primary().0.as_str(), fixture.run(&run).replication.fenced_by.len()), ("db2", 2));

    let mut fixture = replicated("lease", 0);
    fail_over(&mut fixture, &answers);
    assert_eq!(fixture.primary().0, "db1");
    end_lease(&mut fixture);
    assert_eq!(fixture.primary().0, "db2");
}

#[test]
fn proof_from_old_primary_still_waits_for_lease() {
    let mut fixture = replicated("quorum", 0);
    fail_over(&mut fixture, &[("h1", stopped(120)), ("h2", stopped(120)), ("h3", None)]);
    end_lease(&mut fixture);
    assert_eq!((fixture.primary().0.as_str(), recorded_set(&fixture).as_str()), ("db2", "0 of"));
}

#[test]
fn detached_member_leaves_set_and_does_not_block_failover() {
    let mut fixture = replicated("quorum", 0);
    fixture.start_steps([detach("1", "db3", "it stopped replicating")]);
    change_set(&mut fixture, json!({}), &["h2", "h3"]);
    assert_eq!(recorded_set(&fixture), "1 of h2");
    fail_over(&mut fixture, &[("h2", stopped(120))]);
    assert_eq!(fixture.primary().0, "db2");
}

#[test]
fn automatic_failover_without_proof_ends_and_stays_armed() {
    let mut fixture = replicated("quorum", 0);
    let run = start_failover(&mut fixture, failover_stages(&["h2"], "replica.promote"));
    answer(&mut fixture, "h2", stopped(120));
    assert_eq!(fixture.phase(&run), "aborted");
    assert!(fixture.group().automatic.limited.is_none());
}

#[test]
fn forced_failover_flags_members_until_they_replicate() {
    let mut fixture = replicated("quorum", 0);
    force(&mut fixture);
    assert_eq!(possibly_diverged(&fixture), ["db1", "db3"]);
    change_set(&mut fixture, json!({}), &["h3"]);
    assert_eq!(possibly_diverged(&fixture), ["db1"]);
    fixture.start_steps([rejoin_step("1", "db1")]);
    assert!(possibly_diverged(&fixture).is_empty());
}

/// Applies the `original` definition with another name for the member on `h1`, or without that member.
fn redefine_h1(fixture: &mut EngineFixture, original: &GroupDefinition, member: Option<&str>) {
    let mut definition = GroupDefinition { first_primary: name("db2"), lease: None, ..original.clone() };
    let rule = definition.replication.as_mut().expect("the group is replicated");
    rule.hosts.retain(|_, host| host.as_str() != "h1");
    rule.hosts.extend(member.map(|member| (name(member), name("h1"))));
    definition.members = rule.hosts.keys().cloned().collect();

    let result = fixture.define(definition);
    assert_eq!(code(&result), "defined");
}

#[test]
fn host_stays_possibly_diverged_under_any_member_name() {
    let mut fixture = replicated("quorum", 0);
    force(&mut fixture);
    fixture.propose(LogCommand::RaiseLevel { level: FeatureLevel(9) });
    let original = GroupDefinition::clone(&fixture.state.groups[&group()].definition);

    redefine_h1(&mut fixture, &original, Some("east"));
    assert_eq!(possibly_diverged(&fixture), ["db3", "east"]);

    redefine_h1(&mut fixture, &original, None);
    assert_eq!(possibly_diverged(&fixture), ["db3"]);
    redefine_h1(&mut fixture, &original, Some("west"));
    assert_eq!(possibly_diverged(&fixture), ["db3", "west"]);

    fixture.propose(LogCommand::RemoveGroup { group: group() });
    assert!(fixture.state.groups.is_empty());
    redefine_h1(&mut fixture, &original, Some("db1"));
    assert_eq!(possibly_diverged(&fixture), ["db1", "db3"]);
}

/// Without a baseline, a lagging standby would count as a proof from the moment that a change adds it to the set.
#[test]
fn forced_promotion_with_blocked_commits_records_baseline() {
    let mut fixture = replicated("lease", 1);
    assert_eq!(force(&mut fixture), quorum(1, &[]));
    begin_change(&mut fixture, json!({}), &["h3"]);
    assert_eq!(recorded_set(&fixture), "1 of h3");
    assert_eq!(json!(replication(&fixture).set.baseline), position(100));
}

#[test]
fn primary_confirmed_after_disaster_recovery_flags_other_members() {
    let mut fixture = replicated("lease", 1);
    let generation = fixture.state.generation + 1;
    fixture.propose(LogCommand::BeginAnew { generation, leap: 100, what: "a backup".to_owned(), provisional: false });
    fixture.propose(LogCommand::ConfirmPrimary { group: group(), member: name("db2") });
    assert_eq!((possibly_diverged(&fixture), recorded_set(&fixture).as_str()), (vec!["db1", "db3"], "0 of"));
}

#[test]
fn restarted_primary_drops_and_flags_absent_standby() {
    let mut fixture = replicated("lease", 0);
    restart_primary(&mut fixture, 120, 110);
    assert_eq!((ordered(&fixture, "quorum"), possibly_diverged(&fixture)), (quorum(1, &["h2"]), vec!["db3"]));
}

#[test]
fn restarted_primary_drops_and_flags_paused_standby() {
    let mut fixture = replicated("lease", 0);
    fixture.propose(LogCommand::RaiseLevel { level: FeatureLevel(9) });
    fixture.start(vec![
        vec![query_step("1", "replica.stop_replication", &["h1"]), query_step("2", "replica.status", &["h2", "h3"])],
        vec![replica_step("3", "replica.promote", &["h1"], json!({}))],
    ]);

    answer(&mut fixture, "h1", stopped(120));
    for (host, is_paused) in [("h2", false), ("h3", true)] {
        let state = json!({ "incarnation": "first", "position": position(110), "is_paused": is_paused });
        answer(&mut fixture, host, Some(state));
    }
    assert_eq!((ordered(&fixture, "quorum"), possibly_diverged(&fixture)), (quorum(1, &["h2"]), vec!["db3"]));
}

#[test]
fn paused_standby_is_synchronous_only_if_commits_would_block() {
    for (min, expected) in [(0, quorum(0, &[])), (1, quorum(1, &["h2"]))] {
        let mut fixture = replicated("lease", min);
        fixture.propose(LogCommand::RaiseLevel { level: FeatureLevel(9) });
        let set = replica_step("2", "replica.set_synchronous", &["h1"], json!({}));
        fixture.start(vec![vec![query_step("1", "replica.status", &HOSTS)], vec![set]]);

        answer(&mut fixture, "h1", Some(json!({ "is_primary": true, "downstreams": HOSTS })));
        for host in ["h2", "h3"] {
            answer(
                &mut fixture,
                host,
                Some(json!({ "incarnation": "first", "is_streaming": true, "is_paused": true })),
            );
        }
        assert_eq!(ordered(&fixture, "quorum"), expected, "min {min}");
    }
}

#[test]
fn restored_primary_is_not_promoted_again() {
    for (own, standby, reason) in [(90, 90, "may come from an old copy"), (110, 120, "h2 has data that h1 lacks")] {
        let mut fixture = replicated("lease", 0);
        let run = restart_primary(&mut fixture, own, standby);
        assert_halted(&fixture, &run, reason);
    }
}

#[test]
fn set_follows_count_and_candidates_of_group() {
    for (synchronous, streaming, expected) in [
        (json!({ "count": 2 }), &["h2", "h3"][..], "2 of h2 h3"),
        (json!({ "count": 2 }), &["h3"][..], "1 of h3"),
        (json!({ "count": 2, "min": 2 }), &["h3"][..], "2 of h3"),
        (json!({ "candidates": ["db1", "db2"] }), &["h2", "h3"][..], "1 of h2"),
    ] {
        let mut fixture = replicated("lease", 0);
        let definition = &mut fixture.state.groups.get_mut(&group()).expect("the group").definition;
        let rule = std::sync::Arc::make_mut(definition).replication.as_mut().expect("a rule");
        rule.synchronous = serde_json::from_value(synchronous).expect("valid settings");
        change_set(&mut fixture, json!({}), streaming);
        assert_eq!(recorded_set(&fixture), expected);
    }
}

#[test]
fn promotion_skips_timeline_of_unreported_promotion() {
    let mut fixture = replicated("quorum", 0);
    restart_primary(&mut fixture, 120, 110);
    assert_eq!(ordered(&fixture, "last_timeline"), 1);
    let run = fixture.group().open_run.clone().expect("the promotion is due");
    answer(&mut fixture, "h1", None);
    fixture.abort(&run);
    fail_over(&mut fixture, &[("h2", stopped(120)), ("h3", stopped(110))]);
    assert_eq!(ordered(&fixture, "last_timeline"), 2);
}

#[test]
fn restored_old_primary_is_no_proof_while_standby_is_missing() {
    let mut fixture = replicated("quorum", 0);
    let run = fail_over(&mut fixture, &[("h1", stopped(110)), ("h2", stopped(120)), ("h3", None)]);
    assert_halted(&fixture, &run, "the old primary is behind a standby");
}

#[test]
fn sample_past_baseline_clears_possible_divergence() {
    let mut fixture = replicated("quorum", 0);
    force(&mut fixture);
    for (offset, is_streaming, flagged) in [(90, true, 2), (110, false, 2), (110, true, 1)] {
        fixture.advance_clock(1);
        let data = json!({ "replica": { "position": position(offset), "is_streaming": is_streaming } });
        let sampled = TimestampedHostSample::new(fixture.now, data);
        fixture.propose(LogCommand::RecordSample { group: group(), sample: name("wal"), host: name("h3"), sampled });
        assert_eq!(possibly_diverged(&fixture).len(), flagged);
    }
}

/// Records two samples of the primary: one at offset 200, and then this one.
fn sample_primary_after_200(fixture: &mut EngineFixture, incarnation: &str, offset: u64) {
    for (incarnation, offset) in [("first", 200), (incarnation, offset)] {
        fixture.advance_clock(1);
        let state = json!({ "is_primary": true, "incarnation": incarnation, "position": position(offset) });
        let mut sampled = TimestampedHostSample::new(fixture.now, json!({ "replica": state }));
        sampled.progress.primary = true;
        fixture.propose(LogCommand::RecordSample { group: group(), sample: name("wal"), host: name("h1"), sampled });
    }
}

#[test]
fn primary_is_outdated_only_if_it_went_back_in_a_restart() {
    for (incarnation, offset, is_outdated) in [("second", 150, true), ("second", 200, false), ("first", 150, false)] {
        let mut fixture = replicated("lease", 0);
        sample_primary_after_200(&mut fixture, incarnation, offset);
        assert_eq!(replication(&fixture).is_primary_outdated, is_outdated, "{incarnation} at {offset}");
    }
}

#[test]
fn outdated_primary_neither_changes_set_nor_proves_failover() {
    let outdated = || {
        let mut fixture = replicated("quorum", 0);
        sample_primary_after_200(&mut fixture, "second", 150);
        fixture
    };
    let mut fixture = outdated();
    let run = begin_change(&mut fixture, json!({}), &[]);
    assert_halted(&fixture, &run, "h1 was restarted on an old copy");
    assert_eq!(recorded_set(&fixture), "1 of h2 h3");

    let mut fixture = outdated();
    let run = fail_over(&mut fixture, &[("h1", stopped(160)), ("h2", stopped(160)), ("h3", None)]);
    assert_halted(&fixture, &run, "h1 was restarted on an old copy");

    let mut fixture = outdated();
    fail_over(&mut fixture, &[("h2", stopped(200)), ("h3", stopped(200))]);
    assert_eq!((replication(&fixture).is_primary_outdated, possibly_diverged(&fixture)), (false, vec!["db1"]));
}
