//! Tests that a standby is judged by its data, and not by its process or its agent.

use super::*;

/// Records a sample of a standby that has replayed up to `replayed`, and has a durable log of `identity` up to `end`.
fn sample(fixture: &mut EngineFixture, incarnation: Option<&str>, replayed: Value, log: Option<(&str, u64)>) {
    sample_replica(fixture, json!({ "incarnation": incarnation, "position": replayed }), log);
}

/// The log says that the first incarnation reached 150.
fn sample_replica(fixture: &mut EngineFixture, replica: Value, log: Option<(&str, u64)>) {
    let own = replica["incarnation"].as_str().unwrap_or_default();
    let log = log.map(|(identity, end)| durable_log(identity, &[(own, end), ("first", 150)]));
    sample_log(fixture, replica, json!(log));
}

fn durable_log(identity: &str, ends: &[(&str, u64)]) -> Value {
    let ends = ends.iter().map(|(incarnation, end)| json!({ "incarnation": incarnation, "end": position(*end) }));
    json!({ "identity": identity, "ends": ends.collect::<Vec<_>>() })
}

fn sample_log(fixture: &mut EngineFixture, replica: Value, log: Value) {
    fixture.advance_clock(1);
    let data = json!({ "role": "standby", "system": "1", "timeline": 1, "replica": replica, "durable_log": log });
    let sampled = TimestampedHostSample::new(fixture.now, data);
    fixture.propose(LogCommand::RecordSample { group: group(), sample: name("wal"), host: name("h2"), sampled });
}

fn trusted_incarnation(fixture: &EngineFixture) -> Option<&str> {
    replication(fixture).set.standbys[&name::<baton_model::ids::HostName>("h2")].as_deref()
}

#[test]
fn restarted_standby_is_trusted_only_with_its_whole_durable_log() {
    let other_timeline = json!({ "system_id": "1", "streams": { "wal": { "timeline": 2, "offset": 300 } } });
    for (case, level, before, replayed, after, expected) in [
        ("whole", 10, Some(("a", 150)), position(150), Some(("a", 150)), "second"),
        ("lacks received WAL", 10, Some(("a", 150)), position(149), Some(("a", 149)), "first"),
        ("restored", 10, Some(("a", 150)), position(200), Some(("b", 200)), "first"),
        ("fsync was off", 10, None, position(200), Some(("a", 200)), "first"),
        ("fsync is off", 10, Some(("a", 150)), position(200), None, "first"),
        ("promoted meanwhile", 10, Some(("a", 150)), other_timeline, Some(("a", 300)), "first"),
        ("replay of an earlier release", 9, Some(("a", 150)), position(150), Some(("a", 150)), "first"),
    ] {
        let mut fixture = with_replicated_group(EngineFixture::at_level(level), "quorum", 0);
        sample(&mut fixture, Some("first"), position(120), before);
        sample(&mut fixture, None, Value::Null, None);
        sample(&mut fixture, Some("second"), position(110), after.map(|(identity, _)| (identity, 110)));
        assert_eq!(trusted_incarnation(&fixture), Some("first"), "{case}: it is still replaying");

        sample(&mut fixture, Some("second"), replayed, after);
        assert_eq!(trusted_incarnation(&fixture), Some(expected), "{case}");
    }
}

#[test]
fn restarted_standby_that_may_have_lost_commits_cannot_earn_trust_later() {
    for (case, is_streaming, log, later) in [
        ("fetches lost WAL again", true, Some(("a", 100)), "second"),
        ("ran without fsync in between", false, None, "third"),
        ("ran on another copy in between", false, Some(("b", 100)), "third"),
    ] {
        let mut fixture = replicated("quorum", 0);
        sample(&mut fixture, Some("first"), position(150), Some(("a", 150)));
        let second = json!({ "incarnation": "second", "position": position(100), "is_streaming": is_streaming });
        sample_replica(&mut fixture, second, log);

        sample(&mut fixture, Some(later), position(150), Some(("a", 150)));
        assert_eq!(trusted_incarnation(&fixture), Some("first"), "{case}");
    }
}

#[test]
fn caught_up_standby_is_trusted_only_with_its_earlier_log() {
    for (case, earlier, expected) in [
        ("restarted", vec![("first", 150)], "last"),
        ("restarted twice", vec![("second", 155), ("first", 152)], "last"),
        ("reverted", vec![("first", 140)], "first"),
        ("reverted, and restarted again", vec![("second", 155), ("first", 140)], "first"),
        ("lost its WAL volume", vec![], "first"),
    ] {
        let mut fixture = replicated("quorum", 0);
        sample(&mut fixture, Some("first"), position(150), Some(("a", 150)));

        let replica = json!({ "incarnation": "last", "position": position(160), "is_streaming": true });
        sample_log(&mut fixture, replica, durable_log("a", &[vec![("last", 160)], earlier].concat()));
        assert_eq!(trusted_incarnation(&fixture), Some(expected), "{case}");
    }
}

#[test]
fn failover_after_power_cut_is_proven_by_restarted_standby() {
    let mut fixture = replicated("quorum", 0);
    sample(&mut fixture, Some("first"), position(120), Some(("a", 120)));
    sample(&mut fixture, Some("second"), position(150), Some(("a", 150)));

    let restarted = json!({ "incarnation": "second", "position": position(150), "is_final": true });
    fail_over(&mut fixture, &[("h2", Some(restarted)), ("h3", stopped(110))]);
    assert_eq!(fixture.primary().0, "db2");
}

#[test]
fn standby_without_agent_stays_synchronous_only_while_needed() {
    for (streaming, downstreams, expected) in
        [(false, vec!["h2"], "1 of h2"), (true, vec!["h2", "h3"], "1 of h3"), (false, vec![], "0 of")]
    {
        let mut fixture = replicated("quorum", 0);
        let set = replica_step("2", "replica.set_synchronous", &["h1"], json!({}));
        fixture.start_steps([query_step("1", "replica.status", &HOSTS), set]);
        answer(&mut fixture, "h1", Some(json!({ "is_primary": true, "downstreams": downstreams })));
        answer(&mut fixture, "h2", None);
        answer(&mut fixture, "h3", Some(json!({ "incarnation": "first", "is_streaming": streaming })));
        apply_setting(&mut fixture);
        assert_eq!(recorded_set(&fixture), expected);
    }
}
