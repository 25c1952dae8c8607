use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

const NOW: Moment = Moment(1_000_000_000);

fn ag() -> SampleName {
    SampleName::new("ag").expect("a name")
}

fn host(name: &str) -> HostName {
    HostName::new(name).expect("a name")
}

fn ago(seconds: u64) -> Moment {
    Moment(NOW.0 - seconds * 1000)
}

/// Builds a replication status row for one database on `replica`, with the given LSN and a last commit `commit` seconds
/// after 10:00.
fn row(name: &str, replica: &str, local: bool, log: u64, commit: &str) -> Value {
    json!({
        "name": name, "replica": replica, "is_local": local, "synchronization_state": "SYNCHRONIZING",
        "is_failover_ready": false, "is_suspended": false, "end_of_log_lsn": log.to_string(),
        "last_hardened_lsn": log.to_string(), "last_commit_time": format!("2026-11-21T10:00:{commit}"),
        "recovery_lsn": null, "log_send_queue_kb": null,
    })
}

fn host_samples(replica: &str, role: &str, rows: Vec<Value>, seen: Moment) -> HostSamples {
    let data = json!({ "taken_ms": 1, "replica": replica, "role": role, "databases": rows });
    HostSamples::new(TimestampedHostSample::new(seen, data))
}

fn failover_hosts() -> FailoverHosts {
    FailoverHosts {
        sampled_hosts: BTreeMap::from([(ag(), vec![host("db1"), host("db2")])]),
        databases: BTreeMap::new(),
        old: BTreeSet::from([host("db1")]),
        target: BTreeSet::from([host("db2")]),
    }
}

fn group_samples(of: &[(&str, &HostSamples)]) -> GroupSamples {
    let hosts = of.iter().map(|(name, samples)| (host(name), (*samples).clone())).collect();
    BTreeMap::from([(ag(), hosts)])
}

fn estimate_from(samples: &[(&str, &HostSamples)]) -> DataLossEstimate {
    DataLossEstimate::from_samples(&group_samples(samples), &failover_hosts(), NOW)
}

fn estimate_for(primary: Vec<Value>, target: Vec<Value>) -> DataLossEstimate {
    let primary = host_samples("SQL1", "PRIMARY", primary, ago(14));
    let target = host_samples("SQL2", "SECONDARY", target, ago(1));
    estimate_from(&[("db1", &primary), ("db2", &target)])
}

fn with_field(mut row: Value, key: &str, value: Value) -> Value {
    row[key] = value;
    row
}

#[test]
fn loss_estimate_adds_replication_lag_and_time_since_last_sample() {
    let estimate = estimate_for(vec![row("a", "SQL1", true, 900, "07.500")], vec![row("a", "SQL2", true, 800, "05")]);
    let database = &estimate.databases[0];
    assert_eq!(database.loss, EstimatedLoss::AtMost { commits: TimeSpan(2500), since: TimeSpan(14_000) });
    assert_eq!(database.old.log, ObservedOrUnknown::Known { value: Lsn(900), seen: ago(14) });
    assert_eq!(database.target.log, ObservedOrUnknown::Known { value: Lsn(800), seen: ago(1) });
    assert_eq!(database.fitness, FailoverTargetEligibility::Fit);
    let expected = "a: at most 3 s of commits, plus any made in the 14 s since the last sample";
    assert_eq!(estimate.verdict(), expected);
}

#[test]
fn worst_database_determines_overall_data_loss_estimate() {
    let unfit = with_field(row("d", "SQL2", true, 900, "07"), "synchronization_state", json!("INITIALIZING"));
    let ready = with_field(row("b", "SQL2", true, 900, "07"), "is_failover_ready", json!(true));
    let of_primary: Vec<Value> = ["a", "b", "c", "d", "e"].map(|name| row(name, "SQL1", true, 900, "07")).into();
    let late = row("a", "SQL2", true, 100, "01");
    let incomplete = with_field(row("e", "SQL2", true, 100, "01"), "last_commit_time", Value::Null);
    let estimate = estimate_for(of_primary, vec![late, ready, row("c", "SQL2", true, 899, "06"), unfit, incomplete]);
    let order: Vec<&str> = estimate.databases.iter().map(|database| database.name.as_str()).collect();
    assert_eq!(order, ["d", "e", "a", "c", "b"]);
    assert!(
        estimate.verdict().starts_with("d: target not usable: it is INITIALIZING on SQL2; "),
        "{}",
        estimate.verdict()
    );
    assert!(estimate.verdict().ends_with("(the 4 other databases are no worse)"), "{}", estimate.verdict());
}

#[test]
fn idle_primary_is_distinguished_from_lagging_target() {
    // Equal LSNs: no sampled commit is missing, regardless of the commit times.
    let same = estimate_for(vec![row("a", "SQL1", true, 900, "07")], vec![row("a", "SQL2", true, 900, "01")]);
    assert_eq!(same.databases[0].loss, EstimatedLoss::AtMost { commits: TimeSpan(0), since: TimeSpan(14_000) });
    assert_eq!(same.databases[0].cautions, Vec::<String>::new());
    // The last commit is the same, but the primary has more log. The estimate warns about this, because the commit
    // times alone suggest no loss.
    let ahead = estimate_for(vec![row("a", "SQL1", true, 950, "07")], vec![row("a", "SQL2", true, 900, "07")]);
    assert_eq!(ahead.databases[0].loss, EstimatedLoss::AtMost { commits: TimeSpan(0), since: TimeSpan(14_000) });
    assert!(ahead.databases[0].cautions[0].contains("is ahead of the target's"), "{:?}", ahead.databases[0].cautions);
    // The target has received the log but not yet hardened it, so there is no warning.
    let received = with_field(row("a", "SQL2", true, 900, "07"), "end_of_log_lsn", json!("950"));
    let received = estimate_for(vec![row("a", "SQL1", true, 950, "07")], vec![received]);
    assert_eq!(received.databases[0].cautions, Vec::<String>::new());
    let blind = with_field(row("a", "SQL2", true, 0, "07"), "last_hardened_lsn", Value::Null);
    let blind = estimate_for(vec![row("a", "SQL1", true, 950, "07")], vec![blind]);
    assert!(blind.databases[0].cautions[0].contains("could not be compared"), "{:?}", blind.databases[0].cautions);
    assert!(
        blind.verdict().starts_with("a: no sampled commit is lost, but those made in the 14 s"),
        "{}",
        blind.verdict()
    );
}

#[test]
fn lsns_are_compared_numerically_not_lexically() {
    let primary = with_field(row("a", "SQL1", true, 0, "09"), "end_of_log_lsn", json!("99000000012300001"));
    let target = with_field(row("a", "SQL2", true, 0, "01"), "last_hardened_lsn", json!("340000000012300001"));
    let estimate = estimate_for(vec![primary], vec![target]);
    assert_eq!(estimate.databases[0].loss, EstimatedLoss::AtMost { commits: TimeSpan(0), since: TimeSpan(14_000) });
}

#[test]
fn suspended_database_ahead_of_primary_has_unknown_loss() {
    let suspended = |log: u64| with_field(row("a", "SQL2", true, log, "07"), "is_suspended", json!(true));
    let primary = || vec![row("a", "SQL1", true, 900, "09")];
    let fork = estimate_for(primary(), vec![suspended(950)]);
    assert!(matches!(fork.databases[0].loss, EstimatedLoss::Unknown { .. }), "{fork:?}");
    let whole = estimate_for(primary(), vec![suspended(900)]);
    assert_eq!(whole.databases[0].loss, EstimatedLoss::AtMost { commits: TimeSpan(0), since: TimeSpan(14_000) });
}

#[test]
fn failover_ready_flag_is_ignored_when_stale_or_suspended() {
    let ready = |seen: u64, suspended: bool| {
        let primary = host_samples("SQL1", "PRIMARY", vec![row("a", "SQL1", true, 900, "07")], ago(14));
        let row = with_field(row("a", "SQL2", true, 800, "05"), "is_failover_ready", json!(true));
        let target =
            host_samples("SQL2", "SECONDARY", vec![with_field(row, "is_suspended", json!(suspended))], ago(seen));
        estimate_from(&[("db1", &primary), ("db2", &target)])
    };
    let good = ready(2, false);
    assert_eq!(good.databases[0].loss, EstimatedLoss::NothingIfReady { seen: ago(2) });
    let expected = "a: nothing, if SQL2 was up when SQL1 failed (it reported ready for failover 2 s ago)";
    assert_eq!(good.verdict(), expected);
    for (seen, suspended) in [(60, false), (2, true)] {
        let estimate = ready(seen, suspended);
        assert_eq!(
            estimate.databases[0].loss,
            EstimatedLoss::AtMost { commits: TimeSpan(2000), since: TimeSpan(14_000) }
        );
        assert!(
            estimate.databases[0].cautions.iter().any(|caution| caution.contains("may no longer be true")),
            "{estimate:?}"
        );
    }
}

#[test]
fn loss_estimate_uses_last_primary_status_sampled_before_quorum_loss() {
    let mut primary = host_samples("SQL1", "PRIMARY", vec![row("a", "SQL1", true, 900, "07")], ago(40));
    let nulls = with_field(
        with_field(row("a", "SQL1", true, 0, "07"), "last_commit_time", Value::Null),
        "end_of_log_lsn",
        Value::Null,
    );
    for seen in [30, 20] {
        primary.update(host_samples("SQL1", "RESOLVING", vec![nulls.clone()], ago(seen)).latest);
    }
    let target = host_samples("SQL2", "RESOLVING", vec![row("a", "SQL2", true, 800, "05")], ago(1));
    let estimate = estimate_from(&[("db1", &primary), ("db2", &target)]);
    assert_eq!(estimate.databases[0].loss, EstimatedLoss::AtMost { commits: TimeSpan(2000), since: TimeSpan(40_000) });
    assert_eq!(
        estimate.cautions,
        ["SQL1 (db1) was RESOLVING when last sampled 20 s ago; its last sample as PRIMARY is older"]
    );
    primary.update(host_samples("SQL1", "PRIMARY", vec![], ago(10)).latest);
    assert_eq!(primary.as_primary, None, "the newest sample as primary replaces the older one");
}

#[test]
fn estimate_uses_primary_report_if_target_position_is_missing() {
    let of_target = with_field(row("a", "SQL2", false, 700, "04"), "log_send_queue_kb", json!(512));
    let incomplete = with_field(row("a", "SQL2", true, 0, "05"), "last_commit_time", Value::Null);
    let incomplete = with_field(incomplete, "last_hardened_lsn", Value::Null);
    let estimate = estimate_for(vec![row("a", "SQL1", true, 900, "07"), of_target], vec![incomplete]);
    let database = &estimate.databases[0];
    assert_eq!(database.loss, EstimatedLoss::AtMost { commits: TimeSpan(3000), since: TimeSpan(14_000) });
    assert_eq!(database.target.log, ObservedOrUnknown::Known { value: Lsn(700), seen: ago(14) });
    assert_eq!(database.unsent_kb, ObservedOrUnknown::Known { value: 512, seen: ago(14) });
    assert!(
        database.cautions.iter().any(|caution| caution.contains("last position known to SQL1 (db1)")),
        "{database:?}"
    );
}

#[test]
fn missing_samples_yield_unknown_loss_with_reason() {
    let target = host_samples("SQL2", "RESOLVING", vec![row("a", "SQL2", true, 800, "05")], ago(1));
    let alone = estimate_from(&[("db2", &target)]);
    assert_eq!(alone.verdict(), "a: unknown: the primary was never sampled");
    assert!(alone.cautions.contains(&"sample ag: no data from db1".to_owned()), "{:?}", alone.cautions);
    let primary = host_samples("SQL1", "PRIMARY", vec![row("a", "SQL1", true, 900, "07")], ago(14));
    let missing = estimate_from(&[("db1", &primary)]);
    assert_eq!(missing.verdict(), "a: unknown: the target was never sampled");
    let elsewhere = estimate_for(vec![row("a", "SQL1", true, 900, "07")], vec![]);
    assert!(elsewhere.verdict().starts_with("a: unknown: the database has not joined"), "{}", elsewhere.verdict());
    let nothing = DataLossEstimate::from_samples(&BTreeMap::new(), &failover_hosts(), NOW);
    assert_eq!(nothing.verdict(), "unknown: sample ag: no data from db1");
    let unsampled = DataLossEstimate::from_samples(&BTreeMap::new(), &FailoverHosts::default(), NOW);
    assert!(
        unsampled.verdict().starts_with("unknown: the group has no sample for estimating data loss"),
        "{}",
        unsampled.verdict()
    );
    let mut garbled = host_samples("SQL1", "PRIMARY", vec![], ago(14));
    garbled.latest.data = json!({ "databases": [{}] });
    let garbled = estimate_from(&[("db1", &garbled), ("db2", &target)]);
    assert!(garbled.cautions.iter().any(|caution| caution.contains("cannot parse the result from db1")), "{garbled:?}");
}

#[test]
fn malformed_sample_values_are_treated_as_unknown() {
    for (key, value) in [
        ("end_of_log_lsn", json!("00000022:00000060:0001")),
        ("end_of_log_lsn", json!(900)),
        ("last_commit_time", json!("yesterday")),
        ("last_commit_time", json!("")),
    ] {
        let estimate = estimate_for(
            vec![with_field(row("a", "SQL1", true, 900, "07"), key, value)],
            vec![row("a", "SQL2", true, 800, "05")],
        );
        let old = &estimate.databases[0].old;
        let missing = if key == "end_of_log_lsn" {
            old.log == ObservedOrUnknown::Unknown
        } else {
            old.last_commit == ObservedOrUnknown::Unknown
        };
        assert!(missing, "{old:?}");
    }
    let of_target = with_field(row("a", "SQL2", false, 700, "04"), "log_send_queue_kb", json!(-1));
    let estimate =
        estimate_for(vec![row("a", "SQL1", true, 900, "07"), of_target], vec![row("a", "SQL2", true, 800, "05")]);
    assert_eq!(estimate.databases[0].unsent_kb, ObservedOrUnknown::Unknown);
}

#[test]
fn multiple_or_unexpected_primaries_produce_warnings() {
    let row = || vec![row("a", "SQL1", true, 900, "07")];
    let primary = host_samples("SQL1", "PRIMARY", row(), ago(14));
    let target = host_samples("SQL2", "PRIMARY", vec![super::tests::row("a", "SQL2", true, 950, "08")], ago(1));
    let both = estimate_from(&[("db1", &primary), ("db2", &target)]);
    assert!(both.cautions.contains(&"SQL2 (db2) reported the PRIMARY role 1 s ago".to_owned()), "{:?}", both.cautions);
    let mut three = failover_hosts();
    three.sampled_hosts.insert(ag(), vec![host("db1"), host("db2"), host("db3")]);
    let third = host_samples("SQL3", "PRIMARY", row(), ago(3));
    let foreign = DataLossEstimate::from_samples(&group_samples(&[("db3", &third), ("db2", &target)]), &three, NOW);
    assert!(
        foreign.cautions.iter().any(|caution| caution.contains("is not part of the group's primary")),
        "{foreign:?}"
    );
    let several = DataLossEstimate::from_samples(
        &group_samples(&[("db1", &primary), ("db3", &third), ("db2", &target)]),
        &three,
        NOW,
    );
    assert!(several.cautions.iter().any(|caution| caution.starts_with("several replicas reported")), "{several:?}");
    assert_eq!(several.databases[0].old.host, Some(host("db1")), "the group's recorded primary takes precedence");
    // A host that was primary before the role moved does not count as primary now.
    let mut former = third.clone();
    former.update(host_samples("SQL3", "SECONDARY", row(), ago(2)).latest);
    let former = DataLossEstimate::from_samples(
        &group_samples(&[("db1", &primary), ("db3", &former), ("db2", &target)]),
        &three,
        NOW,
    );
    assert!(!former.cautions.iter().any(|caution| caution.contains("several")), "{former:?}");
}

#[test]
fn only_significantly_worse_loss_estimate_requires_reconfirmation() {
    let primary = || vec![row("a", "SQL1", true, 900, "07")];
    let shown = estimate_for(primary(), vec![row("a", "SQL2", true, 800, "05")]);
    let mut later = shown.clone();
    later.made = Moment(NOW.0 + 60_000);
    assert_eq!(later.worse_than(&shown), Vec::<String>::new());
    let ahead = |commit: &str| {
        let late =
            with_field(row("a", "SQL1", true, 990, "07"), "last_commit_time", json!(format!("2026-11-21T10:{commit}")));
        estimate_for(vec![late], vec![row("a", "SQL2", true, 800, "05")]).worse_than(&shown)
    };
    assert_eq!(ahead("01:07"), Vec::<String>::new(), "one extra minute is tolerated");
    assert_eq!(ahead("01:08"), ["a: the loss is now 1 min 3 s of commits, up from 2 s"]);
    let back = estimate_for(primary(), vec![row("a", "SQL2", true, 799, "05")]);
    assert_eq!(back.worse_than(&shown), ["a: the target's LSN went back from 800 to 799"]);
    assert_eq!(shown.worse_than(&back), Vec::<String>::new());
    let two = estimate_for(
        vec![row("a", "SQL1", true, 900, "07"), row("b", "SQL1", true, 900, "07")],
        vec![row("a", "SQL2", true, 800, "05")],
    );
    assert_eq!(two.worse_than(&shown), ["b was not in the earlier estimate"]);
    assert_eq!(shown.worse_than(&two), ["b: no longer reported by any sample"]);
    let incomplete = with_field(
        with_field(row("a", "SQL2", true, 0, "05"), "last_commit_time", Value::Null),
        "last_hardened_lsn",
        Value::Null,
    );
    let incomplete = estimate_for(primary(), vec![with_field(incomplete, "synchronization_state", json!("SUSPECT"))]);
    assert_eq!(incomplete.worse_than(&shown).len(), 3, "{:?}", incomplete.worse_than(&shown));
}

#[test]
fn data_loss_estimate_round_trips_through_json() {
    let estimate = estimate_for(vec![row("a", "SQL1", true, 900, "07")], vec![row("a", "SQL2", true, 800, "05")]);
    let text = serde_json::to_string(&estimate).expect("json");
    assert!(text.contains(r#""log":{"known":{"value":"900""#) && text.contains(r#""unsent_kb":"unknown""#), "{text}");
    assert_eq!(serde_json::from_str::<DataLossEstimate>(&text).expect("read"), estimate);
}

#[test]
fn oversized_replication_sample_keeps_only_local_replica_rows() {
    let rows = |number: usize, local: bool| {
        (0..number).map(move |n| row(&format!("database{n}"), "SQL1", local, 900, "07")).collect::<Vec<Value>>()
    };
    let limited = |mut own: Vec<Value>, others: usize| {
        own.extend(rows(others, false));
        let mut data = json!({ "role": "PRIMARY", "databases": own });
        <dyn crate::database::Database>::shrink_if_too_large(&crate::database::AvailabilityGroup, &mut data);
        data["databases"].as_array().expect("rows").len()
    };
    assert_eq!(limited(rows(20, true), 20), 40);
    assert_eq!(limited(rows(30, true), 60), 30);
}

#[test]
fn formatted_durations_are_never_rounded_down() {
    let shown =
        [0, 1, 14_000, 14_001, 125_000, 3_780_000, 3_600_000, 187_200_001].map(|ms| format_duration(TimeSpan(ms)));
    assert_eq!(shown, ["0 s", "1 s", "14 s", "15 s", "2 min 5 s", "1 h 3 min", "1 h", "2 d 5 h"]);
}

/// Chooses which fields of a row are null.
fn null_mask() -> impl Strategy<Value = Vec<bool>> {
    proptest::collection::vec(any::<bool>(), 5)
}

const NULLABLE_FIELDS: [&str; 5] =
    ["last_commit_time", "end_of_log_lsn", "last_hardened_lsn", "is_failover_ready", "synchronization_state"];

fn with_nulls(mut row: Value, nulls: &[bool]) -> Value {
    for (key, missing) in NULLABLE_FIELDS.iter().zip(nulls) {
        if *missing {
            row[*key] = Value::Null;
        }
    }
    row
}

proptest! {
    /// A numeric loss may only be reported if both replicas' last commit times, or both log positions, were observed.
    #[test]
    fn missing_sample_fields_never_produce_numeric_loss(target_nulls in null_mask(), primary_nulls in null_mask(), ready: bool, same: bool, log in 1..2000u64) {
        let log = if same { 900 } else { log };
        let target = with_field(row("a", "SQL2", true, log, "05"), "is_failover_ready", json!(ready));
        let primary = with_nulls(row("a", "SQL1", true, 900, "07"), &primary_nulls);
        let estimate = estimate_for(vec![primary], vec![with_nulls(target, &target_nulls)]);
        let database = &estimate.databases[0];
        let commits = !target_nulls[0] && !primary_nulls[0];
        let logs = !primary_nulls[1] && !target_nulls[2] && log >= 900;
        match &database.loss {
            EstimatedLoss::NothingIfReady { .. } => prop_assert!(ready && !target_nulls[3]),
            EstimatedLoss::AtMost { .. } => prop_assert!(commits || logs, "{database:?}"),
            EstimatedLoss::Unknown { .. } => prop_assert!(!commits && !logs, "{database:?}"),
        }
        prop_assert_eq!(database.old.last_commit == ObservedOrUnknown::Unknown, primary_nulls[0]);
        prop_assert_eq!(database.old.log == ObservedOrUnknown::Unknown, primary_nulls[1]);
        prop_assert_eq!(database.target.log == ObservedOrUnknown::Unknown, target_nulls[2]);
        prop_assert_eq!(database.fitness == FailoverTargetEligibility::Unknown, target_nulls[4]);
    }

    /// Any agent input yields a non-empty verdict without panicking.
    #[test]
    fn data_loss_estimate_never_panics_on_arbitrary_input(text in "\\PC*", lsn in "\\PC*", number: i64) {
        let row = json!({ "name": text, "is_local": true, "end_of_log_lsn": lsn, "last_hardened_lsn": number, "last_commit_time": text });
        let estimate = estimate_for(vec![row.clone(), json!(number)], vec![row]);
        prop_assert!(!estimate.verdict().is_empty());
    }
}
