//! Tests which WAL an order may discard. The permits never depend on `possibly_diverged`.

use baton_model::outcome::{Fault, TaskReport};

use super::*;

fn current() -> EngineFixture {
    let mut fixture = replicated("quorum", 0);
    fixture.propose(LogCommand::RaiseLevel { level: FeatureLevel(10) });
    fixture
}

fn position_on(timeline: u64, offset: u64) -> Value {
    json!({ "system_id": "1", "streams": { "wal": { "timeline": timeline, "offset": offset } } })
}

/// Starts a run whose only step is a `pg.follow` on `host`.
fn start_follow(fixture: &mut EngineFixture, host: &str, at_worst: &str, is_accepted: bool) -> RunId {
    let mut plan = fixture.plan(vec![vec![replica_step("1", "pg.follow", &[host], json!({ "at_worst": at_worst }))]]);
    plan.scope.insert("accepted_data_loss".to_owned(), json!(is_accepted));
    started(fixture.try_start(plan))
}

/// Returns the permits of an order to follow the primary, or null if nothing limits it.
fn permits_of(fixture: &mut EngineFixture, at_worst: &str, is_accepted: bool) -> Value {
    start_follow(fixture, "h3", at_worst, is_accepted);
    let permits = json!(fixture.due().orders[0].discard_permits);
    answer(fixture, "h3", Some(json!({})));
    permits
}

fn permits(fixture: &mut EngineFixture) -> Value {
    permits_of(fixture, "copy", false)
}

fn fail_over_at_120(fixture: &mut EngineFixture) {
    fail_over(fixture, &[("h2", stopped(120)), ("h3", stopped(110))]);
    apply_setting(fixture);
}

fn sample(fixture: &mut EngineFixture, host: &str, state: Value, forked_from: Option<Value>) {
    sample_with(fixture, host, state, json!({ "forked_from": forked_from }));
}

fn sample_with(fixture: &mut EngineFixture, host: &str, state: Value, mut data: Value) {
    fixture.advance_clock(1);
    (data["role"], data["system"], data["timeline"]) = (json!("primary"), json!("1"), json!(1));
    data["replica"] = state;
    let is_primary = data["replica"]["is_primary"] == true;
    let mut sampled = TimestampedHostSample::new(fixture.now, data);
    sampled.progress.primary = is_primary;
    fixture.propose(LogCommand::RecordSample { group: group(), sample: name("wal"), host: name(host), sampled });
}

#[test]
fn failover_proven_by_standbys_grants_a_permit() {
    let mut fixture = current();
    assert_eq!(permits(&mut fixture), json!([]));
    fail_over_at_120(&mut fixture);
    assert_eq!(permits(&mut fixture), json!([position(120)]));
}

#[test]
fn forced_failover_grants_no_permit_under_any_member_name() {
    let mut fixture = current();
    let earlier = serde_json::from_value(position(50)).expect("a position");
    fixture.state.groups.get_mut(&group()).expect("the group").replication.discard_permits.push(earlier);
    assert_eq!(permits(&mut fixture), json!([position(50)]));

    force(&mut fixture);
    assert_eq!(replication(&fixture).discard_permits, []);
    let original = GroupDefinition::clone(&fixture.group().definition);
    redefine_h1(&mut fixture, &original, Some("east"));
    assert_eq!(permits(&mut fixture), json!([]));
}

#[test]
fn restart_of_the_primary_grants_no_permit() {
    let mut fixture = current();
    restart_primary(&mut fixture, 120, 110);
    apply_setting(&mut fixture);
    assert_eq!(permits(&mut fixture), json!([]));
}

#[test]
fn failover_from_outdated_primary_grants_no_permit() {
    let mut fixture = current();
    sample_primary_after_200(&mut fixture, "second", 150);
    fail_over(&mut fixture, &[("h2", stopped(200)), ("h3", stopped(200))]);
    apply_setting(&mut fixture);
    assert_eq!((fixture.primary().0.as_str(), permits(&mut fixture)), ("db2", json!([])));
}

#[test]
fn timeline_that_no_standby_followed_gets_a_permit() {
    let mut fixture = current();
    let run = restart_primary(&mut fixture, 120, 110);
    answer(&mut fixture, "h1", None);
    fixture.abort(&run);
    fail_over_at_120(&mut fixture);
    assert_eq!(permits(&mut fixture), json!([position(120), position_on(2, 120)]));
}

#[test]
fn only_the_newest_permits_are_kept() {
    let mut fixture = current();
    let old = (2..=33).map(|timeline| serde_json::from_value(position_on(timeline, 1)).expect("a position"));
    fixture.state.groups.get_mut(&group()).expect("the group").replication.discard_permits.extend(old);
    fail_over_at_120(&mut fixture);

    let kept = permits(&mut fixture);
    assert_eq!((&kept[0], &kept[31], &kept[32]), (&position_on(3, 1), &position(120), &Value::Null));
}

#[test]
fn primary_confirmed_after_disaster_recovery_revokes_permits() {
    let mut fixture = current();
    fail_over_at_120(&mut fixture);
    let generation = fixture.state.generation + 1;
    fixture.propose(LogCommand::BeginAnew { generation, leap: 100, what: "a backup".to_owned(), provisional: false });
    fixture.propose(LogCommand::ConfirmPrimary { group: group(), member: name("db1") });
    assert_eq!(replication(&fixture).discard_permits, []);
}

#[test]
fn accepted_loss_lifts_the_limit_only_for_an_overwrite() {
    let mut fixture = current();
    assert_eq!(permits_of(&mut fixture, "rewind", true), Value::Null);
    assert_eq!(permits_of(&mut fixture, "follow", true), json!([]));
}

#[test]
fn promotion_that_checks_its_own_proof_grants_the_permit_that_it_reports() {
    let mut fixture = EngineFixture::at_level(10);
    let definition = definition(&["db1", "db2", "db3"]);
    fixture.define(definition.clone());
    let run = fixture.start_steps([transfer("1", true), replica_step("2", "pg.promote", &["h2"], json!({}))]);
    let task = fixture.due().orders[0].task.clone();
    let report = Box::new(fixture.build_report(Changed, json!({ "discard_permit": position(120) })));
    fixture.propose(LogCommand::ReportTask { task, report });
    assert_eq!(fixture.phase(&run), "succeeded");

    fixture.define(GroupDefinition { first_primary: name("db2"), ..definition });
    assert_eq!(permits(&mut fixture), json!([position(120)]));
}

#[test]
fn failover_before_the_upgrade_grants_its_permit_afterwards() {
    let mut fixture = with_replicated_group(EngineFixture::at_level(9), "quorum", 0);
    let mut stages = failover_stages(&["h2", "h3"], "replica.promote");
    stages[0][0].register = Some("proof".to_owned());
    fixture.start(stages);
    answer(&mut fixture, "h2", stopped(120));
    answer(&mut fixture, "h3", stopped(110));
    apply_setting(&mut fixture);
    assert_eq!(permits(&mut fixture), Value::Null);

    fixture.propose(LogCommand::RaiseLevel { level: FeatureLevel(10) });
    assert_eq!(permits(&mut fixture), json!([position(120)]));
}

#[test]
fn refusal_is_recorded_until_the_member_replays_the_primarys_timeline() {
    let mut fixture = current();
    start_follow(&mut fixture, "h3", "copy", false);
    let fault = Some(Fault::new(btn::PG_DISCARD_NOT_PERMITTED, "it has diverged", ""));
    let report = Box::new(TaskReport { fault, ..fixture.build_report(Failed, Value::Null) });
    fixture.propose(LogCommand::ReportTask { task: fixture.due().orders[0].task.clone(), report });
    assert_eq!(possibly_diverged(&fixture), ["db3"]);

    sample(&mut fixture, "h1", json!({ "is_primary": true, "position": position_on(2, 150) }), None);
    for (timeline, offset, is_refused) in [(1, 150, true), (2, 160, true), (2, 150, false)] {
        sample(&mut fixture, "h3", json!({ "is_streaming": true, "position": position_on(timeline, offset) }), None);
        assert_eq!(fixture.group().has_refused_discard(&name("db3")), is_refused);
    }
}

#[test]
fn primary_that_forked_too_early_is_outdated() {
    for (fork, standby, is_outdated) in [(150, 100, true), (200, 250, true), (250, 250, false)] {
        let mut fixture = current();
        let primary =
            |incarnation, position| json!({ "is_primary": true, "incarnation": incarnation, "position": position });
        sample(&mut fixture, "h1", primary("first", position(200)), None);
        sample(&mut fixture, "h2", json!({ "position": position(standby) }), None);
        sample(&mut fixture, "h1", primary("second", position_on(2, 900)), Some(position(fork)));
        assert_eq!(replication(&fixture).is_primary_outdated, is_outdated, "{fork} and {standby}");
    }
}

fn with_asynchronous_subscription() -> EngineFixture {
    let mut fixture = current();
    let state = json!({ "is_primary": true, "position": position(100) });
    sample_with(&mut fixture, "h1", state, json!({ "asynchronous_subscription": "feed in shop" }));
    fixture
}

/// Starts a failover to `db2` that accepts data loss, and answers the orders to stop replication.
fn force_with(fixture: &mut EngineFixture, h2: Option<Value>, h3: Option<Value>) {
    let plan = fixture.plan(failover_stages(&["h2", "h3"], "replica.force_promote"));
    let plan = Box::new(ExecutionPlan { kind: RunbookKind::Forced, loses_data: true, ..plan });
    let acceptance = Some(Box::new(DataLossAcceptance { typed: "pom".to_owned(), bill: data_loss_estimate(fixture) }));
    started(fixture.propose(LogCommand::StartRun { digest: plan.digest(), plan, acceptance, cause: None }));
    answer(fixture, "h2", h2);
    answer(fixture, "h3", h3);
}

#[test]
fn asynchronous_subscription_needs_the_old_primarys_wal() {
    let mut fixture = with_asynchronous_subscription();
    let run = fail_over(&mut fixture, &[("h2", stopped(120)), ("h3", stopped(110))]);
    assert_halted(&fixture, &run, "a subscription did not wait");

    let mut fixture = with_asynchronous_subscription();
    let run = fail_over(&mut fixture, &[("h1", stopped(130)), ("h2", stopped(120)), ("h3", stopped(110))]);
    assert_halted(&fixture, &run, "has not reached the final position of db1");
}

#[test]
fn accepted_loss_of_subscribed_rows_is_fenced_but_grants_no_permit() {
    let mut fixture = with_asynchronous_subscription();
    force_with(&mut fixture, stopped(120), stopped(110));
    assert_eq!(fixture.primary().0, "db2", "the run waits for the lease");

    apply_setting(&mut fixture);
    assert_eq!(possibly_diverged(&fixture), ["db1"]);
    assert_eq!(permits(&mut fixture), json!([]));
}

#[test]
fn standby_that_followed_a_restored_primary_proves_nothing() {
    let restored = || {
        let mut fixture = current();
        sample(&mut fixture, "h1", json!({ "is_primary": true, "position": position(200) }), None);
        sample(&mut fixture, "h1", json!({ "is_primary": true, "position": position_on(2, 160) }), Some(position(150)));
        fixture
    };
    let followed = || Some(json!({ "incarnation": "first", "position": position_on(2, 160), "is_final": true }));

    let mut fixture = restored();
    let run = fail_over(&mut fixture, &[("h2", followed()), ("h3", stopped(200))]);
    assert_halted(&fixture, &run, "cannot prove");

    let mut fixture = restored();
    force_with(&mut fixture, stopped(200), followed());
    end_lease(&mut fixture);
    assert_eq!(fixture.primary().0, "db2");
}

#[test]
fn only_a_planned_run_with_a_transfer_orders_a_planned_move() {
    use RunbookKind::{Forced, Maintenance, Planned};

    for (kind, stages, is_planned_move) in [(Planned, 2, true), (Forced, 2, false), (Maintenance, 1, false)] {
        let mut fixture = current();
        let all = [vec![replica_step("1", "pg.stop", &["h1"], json!({}))], vec![transfer("2", true)]];
        let plan = ExecutionPlan { kind, ..fixture.plan(all[..stages].to_vec()) };
        started(fixture.try_start(plan));
        assert_eq!(fixture.due().orders[0].is_planned_move, is_planned_move, "{kind:?}");
    }
}
