use baton_model::{
    database::{AvailabilityGroup, PostgreSql, Reported, SampledDatabase},
    replication::ReplicationProgress,
};
use serde_json::{Value, json};

use super::*;

mod reported;

/// One round of replication status queries: the time in seconds, the primary's result and the standby's result. Each
/// result lists only the fields that differ from a healthy one, or is null if the host does not respond.
type ReplicationSamplingRound = (u64, Value, Value);

/// Feeds the query results of each round into the sample history, as the coordinator leader does. Returns the resulting
/// assessment of the standby.
fn assess_standby(
    database: &(dyn Database + 'static),
    healthy: [&Value; 2],
    rounds: &[ReplicationSamplingRound],
) -> MemberReplicationStatus {
    assess_with_limit(database, None, healthy, rounds)
}

fn assess_with_limit(
    database: &(dyn Database + 'static),
    max_lag: Option<TimeSpan>,
    healthy: [&Value; 2],
    rounds: &[ReplicationSamplingRound],
) -> MemberReplicationStatus {
    let members = ["a", "b"].map(|name| MemberName::new(name).expect("a name"));
    let hosts = ["pg1", "pg2"].map(|name| HostName::new(name).expect("a name"));
    let timeout_error = Fault::new("BTN-0141", "no answer", "");
    let (mut history, mut failed): ([Option<HostSamples>; 2], _) = ([None, None], [false; 2]);
    for (second, primary, standby) in rounds {
        let seen = Moment(second * 1000);
        for (index, changes) in [primary, standby].into_iter().enumerate() {
            failed[index] = changes.is_null();
            let Some(changes) = changes.as_object() else { continue };
            let mut data = healthy[index].clone();
            changes.iter().for_each(|(key, value)| data[key] = value.clone());
            let status = database.status(&hosts[index], &data, None).expect("a status");
            let baseline = history[0].as_ref().and_then(HostSamples::primary);
            let baseline =
                baseline.map(|last| (database.status(&hosts[0], &last.data, None).expect("a status"), last.seen));
            let (before, before_seen) = history[index]
                .as_ref()
                .map(|history| (history.latest.progress.clone(), history.latest.seen))
                .unwrap_or_default();
            let progress = match status.role {
                ReplicationRole::Primary => ReplicationProgress::of_primary(),
                _ => {
                    before.advance(before_seen, &status, baseline.as_ref().map(|(status, seen)| (status, *seen)), seen)
                }
            };
            let sampled = TimestampedHostSample { seen, data, progress };
            match &mut history[index] {
                Some(history) => history.update(sampled),
                none => *none = Some(HostSamples::new(sampled)),
            }
        }
    }
    let host = |index: usize| HostReplicationSample {
        member: &members[index],
        host: &hosts[index],
        results: history[index].as_ref(),
        failure: failed[index].then_some(&timeout_error),
        virtual_ip: "10.0.0.10".parse().ok(),
    };
    let name = SampleName::new("replication").expect("a name");
    let stale_after = TimeSpan::from_secs(30);
    let evidence = GroupReplicationSamples {
        name: &name,
        database,
        max_lag,
        databases: &[],
        stale_after,
        hosts: vec![host(0), host(1)],
    };
    let now = Moment(rounds.last().expect("a round").0 * 1000);
    assess(&[evidence], &members[0], Moment(0), now).remove(&members[1]).expect("the standby")
}

#[test]
fn only_a_failing_promotion_is_a_problem_of_the_standby() {
    let primary = json!({ "role": "primary", "system": "7", "timeline": 1, "synchronous": "" });
    let standby = json!({ "role": "standby", "system": "7", "timeline": 1, "synchronous": "", "upstream": "pg1:5432" });
    for (findings, expected) in [
        (json!({ "drawbacks": ["all connection slots are in use"] }), (None, true, 0)),
        (json!({ "cannot_take_over": "its tablespace is missing" }), (Some(StandbyProblem::Broken), false, 0)),
        (json!({ "low_setting": "max_connections is 50" }), (Some(StandbyProblem::Broken), false, 0)),
        (json!({ "not_checked": { "frozen disks": "it timed out" } }), (None, false, 1)),
    ] {
        let member = assess_standby(&PostgreSql, [&primary, &standby], &[(1, json!({}), findings)]);
        assert_eq!((member.problem, member.would_serve_worse(), member.status.warnings.len()), expected, "{member:?}");
    }
}

#[test]
fn standby_that_misses_an_address_only_prevents_switchover() {
    let primary = json!({ "role": "primary", "system": "7", "timeline": 1, "synchronous": "" });
    let standby = json!({ "role": "standby", "system": "7", "timeline": 1, "synchronous": "", "upstream": "pg1:5432" });
    for (key, of_primary, of_standby, expected) in [
        ("listens_at", json!(["0.0.0.0"]), json!(["10.0.0.12"]), (true, 1)),
        ("listens_at", json!(["10.0.0.11"]), json!(["10.0.0.12"]), (false, 1)),
        ("listens_at", json!(["0.0.0.0"]), json!(["10.0.0.10", "10.0.0.12"]), (false, 0)),
        ("listens_at", json!(["0.0.0.0"]), json!(["::"]), (false, 0)),
        ("listens_at", json!(["0.0.0.0"]), json!([]), (false, 0)),
        ("unbound_addresses", json!([]), json!(["10.0.0.12"]), (true, 1)),
        ("unbound_addresses", json!(["172.17.0.1"]), json!(["172.17.0.1"]), (false, 1)),
        ("unbound_addresses", json!(["10.0.0.11"]), json!([]), (false, 0)),
    ] {
        let case = format!("{key}: {of_primary}, {of_standby}");
        let round = (1, json!({ key: of_primary }), json!({ key: of_standby }));
        let member = assess_standby(&PostgreSql, [&primary, &standby], &[round]);
        assert_eq!(member.problem, None, "{case}");
        assert_eq!((member.would_serve_worse(), member.status.database_problems.len()), expected, "{case}");
    }
}

#[test]
fn postgresql_standby_problems_are_detected_from_successive_status_checks() {
    use StandbyProblem::*;
    let primary = json!({ "role": "primary", "system": "7", "timeline": 2, "wal": 100 });
    let standby = json!({ "role": "standby", "system": "7", "timeline": 2, "replayed": 100, "upstream": "pg1:5432" });
    let (same, no_response, disconnected) = (|| json!({}), || Value::Null, || json!({ "upstream": null }));
    let (ahead, synchronous) = (|| json!({ "wal": 900 }), || json!({ "synchronous": "pg2" }));
    let crashed_on = |timeline: u32| json!({ "role": "dead", "timeline": timeline });
    let disconnected_on = |timeline: u32| json!({ "upstream": null, "timeline": timeline });
    let cases: [(&str, Vec<ReplicationSamplingRound>, Option<StandbyProblem>); 19] = [
        (
            "primary crashed after another promotion",
            vec![(1, same(), same()), (11, crashed_on(3), disconnected_on(3))],
            None,
        ),
        (
            "diverged from that primary",
            vec![(1, same(), same()), (11, crashed_on(3), disconnected_on(4))],
            Some(Broken),
        ),
        (
            "constantly behind",
            vec![
                (1, ahead(), same()),
                (61, json!({ "wal": 2000 }), same()),
                (71, json!({ "wal": 2100 }), json!({ "replayed": 900 })),
            ],
            Some(Lagging),
        ),
        (
            "back after the primary was lost",
            vec![
                (1, same(), same()),
                (61, ahead(), no_response()),
                (71, no_response(), disconnected()),
                (81, no_response(), disconnected()),
            ],
            Some(Lagging),
        ),
        (
            "back without missing a write",
            vec![(1, same(), same()), (61, same(), no_response()), (71, no_response(), disconnected())],
            None,
        ),
        ("healthy", vec![(1, same(), same())], None),
        (
            "primary lost",
            vec![(1, same(), same()), (11, no_response(), disconnected()), (500, no_response(), disconnected())],
            None,
        ),
        ("primary crashed", vec![(1, same(), same()), (11, json!({ "role": "dead" }), disconnected())], None),
        ("just disconnected", vec![(1, same(), same()), (11, same(), disconnected())], Some(Disconnected)),
        (
            "disconnected first",
            vec![(1, same(), disconnected()), (11, same(), disconnected()), (21, no_response(), disconnected())],
            Some(Stale),
        ),
        (
            "synchronous",
            vec![
                (1, synchronous(), disconnected()),
                (11, synchronous(), disconnected()),
                (21, no_response(), disconnected()),
            ],
            None,
        ),
        ("stopped", vec![(1, same(), json!({ "role": "ended" }))], Some(Down)),
        ("paused", vec![(1, same(), json!({ "paused": true }))], Some(Paused)),
        ("delayed", vec![(1, same(), json!({ "delay_ms": 5000 }))], Some(Delayed)),
        ("frozen", vec![(1, same(), same()), (11, same(), no_response())], Some(NoAnswer)),
        ("stuck", vec![(1, ahead(), same()), (41, ahead(), json!({ "replayed": 200 }))], Some(Lagging)),
        ("busy", vec![(1, ahead(), same()), (41, json!({ "wal": 2000 }), json!({ "replayed": 1900 }))], None),
        ("promoted", vec![(1, same(), json!({ "role": "primary" }))], Some(Writable)),
        ("diverged", vec![(1, same(), json!({ "timeline": 3, "upstream": null }))], Some(Broken)),
    ];
    for (case, rounds, expected) in cases {
        let member = assess_standby(&PostgreSql, [&primary, &standby], &rounds);
        assert_eq!(member.problem, expected, "{case}: {member:?}");
        assert_eq!(member.assessment == Some(StandbyPromotionReadiness::Ready), expected.is_none(), "{case}");
    }
}

#[test]
fn standby_lag_accumulated_during_primary_outage_is_ignored() {
    let database = Reported { identifies_primary: true };
    let primary = json!({ "replication": { "role": "primary", "objects": ["table a"] } });
    let standby = |lag: &str, objects: &[&str]| json!({ "replication": { "role": "standby", "state": "replicating", "lag": lag, "objects": objects } });
    let healthy = standby("1s", &["table a"]);
    let assessed = |rounds: &[ReplicationSamplingRound]| assess_standby(&database, [&primary, &healthy], rounds);
    assert_eq!(assessed(&[(1, json!({}), json!({})), (601, Value::Null, standby("601s", &["table a"]))]).problem, None);
    assert_eq!(assessed(&[(1, json!({}), standby("601s", &["table a"]))]).problem, Some(StandbyProblem::Lagging));
    assert_eq!(assessed(&[(1, json!({}), standby("1s", &[]))]).status.reason, "not replicated: table a");
}

#[test]
fn standby_whose_objects_are_not_checked_is_ready() {
    let primary = json!({ "replication": { "role": "primary", "objects": ["table a"] } });
    let standby = json!({ "replication": { "role": "standby", "state": "replicating", "objects_unknown": true } });
    let rounds = [(1, json!({}), json!({}))];
    assert_eq!(assess_standby(&Reported { identifies_primary: true }, [&primary, &standby], &rounds).problem, None);
}

#[test]
fn user_defined_expressions_determine_whether_standby_is_ready() {
    use StandbyProblem::*;
    let sample: baton_model::group::HostSampleDefinition = serde_json::from_value(json!({
        "on": "db", "action": { "exec.check": {} }, "max_lag": "5s",
        "primary": "fields.role == 'primary'", "healthy": "fields.error == ''", "connected": "fields.link == 'up'",
        "reason": "fields.error", "lag": "fields.lag", "position": "fields.at", "objects": "lines.filter(line, line.startsWith('table'))",
    }))
    .expect("a sample");
    let database = SampledDatabase::of(&sample).expect("a replication sample");
    let healthy = "role: standby\nerror:\nlink: up\nlag: 0\nat: 7\ntable a";
    let primary = json!({ "output": healthy.replace("standby", "primary") });
    for (from, to, problem, reason) in [
        ("lag: 0", "lag: 4", None, ""),
        ("lag: 0", "lag: 6", Some(Lagging), "limit is 5 s"),
        ("lag: 0", "lag: NULL", Some(NoAnswer), "lag must be a number"),
        ("lag: 0", "lag: -1", Some(NoAnswer), "lag is -1"),
        ("lag: 0", "lag: NaN", Some(NoAnswer), "lag is NaN"),
        ("error:\nlink: up\nlag: 0", "error: disk full\nlag:", Some(Broken), "disk full"),
        ("error:", "error: duplicate key", Some(Broken), "duplicate key"),
        ("link: up", "link: down", Some(Stale), "not connected"),
        ("at: 7", "at: 6", Some(Lagging), "lag is 10 s"),
        ("table a", "", Some(MissingObjects), "table a"),
        ("link: up", "", Some(NoAnswer), "link"),
    ] {
        let standby = json!({ "output": healthy.replace(from, to) });
        let rounds = [1, 11].map(|second| (second, json!({}), json!({})));
        let member = assess_with_limit(&*database, sample.max_lag, [&primary, &standby], &rounds);
        assert!(member.problem == problem && member.status.reason.contains(reason), "{to}: {member:?}");
    }
    let standby = json!({ "output": healthy });
    let without_position = json!({ "output": "role: primary" });
    for (of_primary, of_standby, reason) in [
        (without_position, json!({}), "cannot be compared with a"),
        (json!({ "left_out": 9 }), json!({}), "cannot be compared with a: the sample's output is longer"),
        (json!({}), json!({ "left_out": 9 }), "the sample's output is longer"),
    ] {
        let member = assess_standby(&*database, [&primary, &standby], &[(1, of_primary, of_standby)]);
        assert!(member.problem == Some(NoAnswer) && member.status.reason.contains(reason), "{member:?}");
    }
}

#[test]
fn standby_reporting_null_lag_stays_ready_while_primary_is_down() {
    let sample: baton_model::group::HostSampleDefinition = serde_json::from_value(json!({
        "on": "db", "action": { "exec.check": {} }, "primary": "writable", "healthy": "true", "lag": "lag", "position": "at",
    }))
    .expect("a sample");
    let database = SampledDatabase::of(&sample).expect("a replication sample");
    let [primary, standby] = [true, false].map(|writable| json!({ "writable": writable, "lag": 0, "at": 7 }));
    let (same, nulls) = (|| json!({}), || json!({ "lag": null, "at": null }));
    for (rounds, expected) in [
        (vec![(1, same(), json!({ "lag": null }))], None),
        (vec![(1, same(), json!({ "at": null }))], None),
        (vec![(1, same(), nulls())], Some(StandbyProblem::Disconnected)),
        (vec![(1, same(), same()), (11, Value::Null, nulls())], None),
        (vec![(1, same(), nulls()), (11, same(), nulls()), (21, Value::Null, nulls())], Some(StandbyProblem::Stale)),
    ] {
        assert_eq!(assess_standby(&*database, [&primary, &standby], &rounds).problem, expected, "{rounds:?}");
    }
}

#[test]
fn blocked_log_truncation_in_sample_reaches_primary_status() {
    let (member, host) = (MemberName::new("a").expect("a name"), HostName::new("db1").expect("a name"));
    let blocked = json!({ "replicas": ["S2"], "databases": ["orders"] });
    let data = json!({ "role": "PRIMARY", "databases": [], "log_truncation_blocked": blocked });
    let history =
        HostSamples::new(TimestampedHostSample { seen: Moment(1), data, progress: ReplicationProgress::of_primary() });
    let samples = GroupReplicationSamples {
        name: &SampleName::new("replication").expect("a name"),
        database: &AvailabilityGroup,
        max_lag: None,
        databases: &[],
        stale_after: TimeSpan::from_secs(30),
        hosts: vec![HostReplicationSample {
            member: &member,
            host: &host,
            results: Some(&history),
            failure: None,
            virtual_ip: None,
        }],
    };
    let primary = assess(&[samples], &member, Moment(0), Moment(1)).remove(&member).expect("the primary");
    let expected = "data movement of orders to S2 is suspended or disconnected";
    assert_eq!(primary.blocked_log_truncation.as_deref(), Some(expected));
}
